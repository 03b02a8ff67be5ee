//! A stopwatch that keeps running while the machine sleeps.
//!
//! HAZARD: Tokio's clock stops while Linux or macOS sleeps, but a lock expires meanwhile. So the stopwatch also reads
//! the boot clock, and the faster of the two counts.

use std::time::{Duration, SystemTime};

use tokio::time::{Instant, sleep};

/// How often a wait reads the boot clock. Tokio's timers do not count the time of a suspension either.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, Clone, Copy)]
pub(crate) struct Stopwatch {
    started: Instant,
    /// The boot clock at the start. `None` in a simulation, and on a system without that clock.
    since_boot: Option<Duration>,
    /// The wall clock at the start, if that clock counts too.
    pub(crate) wall: Option<SystemTime>,
}

impl Stopwatch {
    pub(crate) fn new(is_simulated: bool) -> Self {
        let since_boot = if is_simulated { None } else { since_boot() };
        Self { started: Instant::now(), since_boot, wall: None }
    }

    /// A stopwatch that also reads the wall clock, which may be the only one to count the pause of a virtual machine.
    /// That clock can jump, so the time can be too long, and can fall again.
    #[expect(
        clippy::disallowed_methods,
        reason = "a simulated client does not read the wall clock"
    )]
    pub(crate) fn upper_bound(is_simulated: bool) -> Self {
        let wall = if is_simulated { None } else { Some(SystemTime::now()) };
        Self { wall, ..Self::new(is_simulated) }
    }

    pub(crate) fn elapsed(&self) -> Duration {
        let with_sleep = self.since_boot.and_then(|then| since_boot()?.checked_sub(then));
        let with_pauses = self.wall.and_then(|then| then.elapsed().ok());
        self.started.elapsed().max(with_sleep.max(with_pauses).unwrap_or_default())
    }

    /// The time until the stopwatch shows `time`.
    pub(crate) fn until(&self, time: Duration) -> Duration {
        time.saturating_sub(self.elapsed())
    }

    /// Waits until the stopwatch shows `time`.
    pub(crate) async fn reach(self, time: Duration) {
        loop {
            let left = self.until(time);
            if left.is_zero() {
                return;
            }
            sleep(if self.since_boot.is_some() { left.min(CHECK_INTERVAL) } else { left }).await;
        }
    }
}

#[cfg(target_os = "linux")]
fn since_boot() -> Option<Duration> {
    rustix::time::clock_gettime(rustix::time::ClockId::Boottime).try_into().ok()
}

/// On macOS, `CLOCK_MONOTONIC` includes sleep. `Instant` uses `CLOCK_UPTIME_RAW`, which does not.
#[cfg(target_os = "macos")]
fn since_boot() -> Option<Duration> {
    rustix::time::clock_gettime(rustix::time::ClockId::Monotonic).try_into().ok()
}

#[cfg(not(any(target_os = "linux", target_os = "macos")))]
fn since_boot() -> Option<Duration> {
    None
}

#[cfg(all(test, any(target_os = "linux", target_os = "macos")))]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn time_counts_that_only_the_boot_clock_has_seen() {
        let slept = Duration::from_secs(1);
        let mut stopwatch = Stopwatch::new(false);
        stopwatch.since_boot = Some(stopwatch.since_boot.unwrap() - slept);
        assert_eq!(stopwatch.started.elapsed(), Duration::ZERO);
        assert_eq!(stopwatch.until(slept), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn a_simulated_client_uses_only_the_clock_of_the_runtime() {
        let stopwatch = Stopwatch::upper_bound(true);
        sleep(Duration::from_secs(1)).await;
        assert_eq!((stopwatch.since_boot, stopwatch.wall), (None, None));
        assert_eq!(stopwatch.until(Duration::from_secs(3)), Duration::from_secs(2));
    }
}
