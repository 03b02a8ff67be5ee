//! Detects that this machine may have been paused.
//!
//! HAZARD: a virtual machine's monotonic and boot clocks may not count a pause, so only the jump of its wall clock
//! shows one. The wall clock may also be wrong, so a jump only makes the client read the cluster's clock.

use std::time::{Duration, Instant, SystemTime};

/// A larger difference between the advances of the two clocks is a jump.
const JITTER_MAX: Duration = Duration::from_millis(100);

/// The number of a jump of the wall clock.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Pause(u64);

#[derive(Debug)]
pub(super) struct Pauses {
    /// Both clocks at the last check.
    checked: (Instant, SystemTime),
    detected: u64,
    /// The last pause after which the client has read the cluster's clock.
    resolved: u64,
}

impl Pauses {
    pub(super) fn new(now: (Instant, SystemTime)) -> Self {
        Self { checked: now, detected: 0, resolved: 0 }
    }

    /// Returns the last pause, unless it is resolved. A jump backwards counts too, because it can hide a pause.
    pub(super) fn check(&mut self, (monotonic, wall): (Instant, SystemTime)) -> Option<Pause> {
        let expected = self.checked.1 + monotonic.duration_since(self.checked.0);
        let jump = wall.duration_since(expected).unwrap_or_else(|behind| behind.duration());
        self.checked = (monotonic, wall);
        self.detected += u64::from(jump > JITTER_MAX);
        (self.detected > self.resolved).then_some(Pause(self.detected))
    }

    pub(super) fn resolve(&mut self, pause: Pause) {
        self.resolved = self.resolved.max(pause.0);
    }
}

#[expect(clippy::disallowed_methods, reason = "a simulated client detects no pauses")]
pub(super) fn system_clocks() -> (Instant, SystemTime) {
    (Instant::now(), SystemTime::now())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_jump_counts_until_a_later_reading_resolves_it() {
        let (start, ms) = (system_clocks(), Duration::from_millis);
        let clocks = |monotonic, wall| (start.0 + ms(monotonic), start.1 + ms(wall));
        let mut pauses = Pauses::new(start);
        assert!(pauses.check(clocks(1000, 1100)).is_none());
        let forwards = pauses.check(clocks(2000, 2201)).unwrap();
        let backwards = pauses.check(clocks(3000, 3100)).unwrap();
        pauses.resolve(forwards);
        assert!(pauses.check(clocks(4000, 4100)).is_some());
        pauses.resolve(backwards);
        pauses.resolve(forwards);
        assert!(pauses.check(clocks(5000, 5100)).is_none());
    }
}
