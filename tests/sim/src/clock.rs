//! The hosts' clocks: simulated time, counted from a fixed date.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use latitude_clock::{PhysicalClock, Uptime};

/// The start time of every simulation: 2026-01-01 00:00:00 UTC, in microseconds since 1970.
const BEGIN_US: u64 = 1_767_225_600_000_000;

/// Simulated time. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct SimClock {
    /// Elapsed time at the end of the last step, for readers outside of any host.
    stepped_us: Arc<AtomicU64>,
    /// Time that has passed for all clocks without being simulated.
    skipped_us: Arc<AtomicU64>,
}

impl SimClock {
    /// Records the elapsed time at the end of a step.
    pub(crate) fn stepped(&self, elapsed_us: u64) {
        self.stepped_us.store(elapsed_us, Ordering::Relaxed);
    }

    /// Moves true time and the clocks of all nodes ahead.
    pub(crate) fn skip(&self, us: u64) {
        self.skipped_us.fetch_add(us, Ordering::Relaxed);
    }

    /// Simulated microseconds since the simulation began.
    pub(crate) fn elapsed_us(&self) -> u64 {
        match turmoil::in_simulation().then(turmoil::sim_elapsed).flatten() {
            Some(elapsed) => elapsed.as_micros() as u64,
            None => self.stepped_us.load(Ordering::Relaxed),
        }
    }
}

impl PhysicalClock for SimClock {
    fn wall_us(&self) -> u64 {
        BEGIN_US + self.monotonic_us()
    }

    fn monotonic_us(&self) -> u64 {
        self.elapsed_us() + self.skipped_us.load(Ordering::Relaxed)
    }
}

/// The clocks of one node before they are skewed: simulated time, which can be stopped. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct NodeClock {
    sim: SimClock,
    /// The time at which the clocks were stopped; [`RUNNING`] while they run.
    stopped_at_us: Arc<AtomicU64>,
    /// The sum of the stops that have ended.
    stopped_for_us: Arc<AtomicU64>,
    /// How often the host has rebooted.
    reboots: Arc<AtomicU64>,
}

const RUNNING: u64 = u64::MAX;

impl NodeClock {
    pub(crate) fn new(sim: SimClock) -> Self {
        Self {
            sim,
            stopped_at_us: Arc::new(AtomicU64::new(RUNNING)),
            stopped_for_us: Arc::default(),
            reboots: Arc::default(),
        }
    }

    /// Makes the uptime incomparable with all earlier ones.
    pub(crate) fn reboot(&self) {
        self.reboots.fetch_add(1, Ordering::Relaxed);
    }

    /// Stops both clocks.
    pub(crate) fn stop(&self) {
        self.stopped_at_us.store(self.sim.monotonic_us(), Ordering::Relaxed);
    }

    /// Restarts both clocks, at the present time.
    pub(crate) fn resume(&self) {
        let stopped_at = self.stopped_at_us.swap(RUNNING, Ordering::Relaxed);
        self.stopped_for_us
            .fetch_add(self.sim.monotonic_us().saturating_sub(stopped_at), Ordering::Relaxed);
    }

    /// The sum of the stops that have ended. A stopped process cannot measure the current one.
    pub(crate) fn stopped_for(&self) -> Duration {
        Duration::from_micros(self.stopped_for_us.load(Ordering::Relaxed))
    }

    fn elapsed_us(&self) -> u64 {
        match self.stopped_at_us.load(Ordering::Relaxed) {
            RUNNING => self.sim.monotonic_us(),
            stopped_at => stopped_at,
        }
    }
}

impl PhysicalClock for NodeClock {
    fn wall_us(&self) -> u64 {
        BEGIN_US + self.elapsed_us()
    }

    fn monotonic_us(&self) -> u64 {
        self.elapsed_us()
    }

    /// A simulated host keeps counting while its node is down.
    fn uptime(&self) -> Option<Uptime> {
        Some(Uptime {
            boot: 1 + u128::from(self.reboots.load(Ordering::Relaxed)),
            us: self.elapsed_us(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stopped_clock_jumps_to_the_present_when_resumed() {
        let sim = SimClock::default();
        let clock = NodeClock::new(sim.clone());
        sim.stepped(5);
        clock.stop();
        sim.stepped(9);
        assert_eq!((clock.monotonic_us(), clock.wall_us()), (5, BEGIN_US + 5));
        clock.resume();
        assert_eq!((clock.monotonic_us(), clock.wall_us()), (9, BEGIN_US + 9));
    }
}
