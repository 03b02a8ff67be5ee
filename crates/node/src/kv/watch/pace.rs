//! Spaces the frames of a node's watches once they would use much of its CPU.
//!
//! A frame costs about the same for one event as for several. A watch that is delayed sends the events of that
//! time together, and leaves the CPU to the other watches and to the writes. Only the frame after one with events waits.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::time::Instant;

/// A watch with larger frames gains nothing from waiting.
pub(crate) const SMALL_FRAME_LEN: usize = 4 << 10;
/// The time that one core sets aside for a frame. A frame takes about an eighth of that.
const FRAME_TIME: Duration = Duration::from_micros(100);
/// The frames may be this far ahead of their rate before a watch waits.
const BURST: Duration = Duration::from_millis(50);
/// The longest wait. Clients expect a frame every second.
const WAIT_MAX: Duration = Duration::from_millis(500);

/// The time at which the frames so far have used up their share.
#[derive(Default)]
pub(super) struct Pace(Mutex<Option<Instant>>);

impl Pace {
    /// Counts small frames with events. Returns the earliest time for the next frames of their watches, if they must wait.
    pub(super) fn next_frame_at(&self, frames: usize) -> Option<Instant> {
        let (cores, now) = (Handle::current().metrics().num_workers(), Instant::now());
        let wait = self.count(frames, cores, now);
        (!wait.is_zero()).then(|| now + wait)
    }

    fn count(&self, frames: usize, cores: usize, now: Instant) -> Duration {
        let mut used_until = self.0.lock();
        let until = used_until.map_or(now, |until| until.max(now))
            + FRAME_TIME * frames as u32 / cores as u32;
        used_until.insert(until.min(now + BURST + WAIT_MAX)).saturating_duration_since(now + BURST)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn watches_wait_only_beyond_a_burst_and_at_most_half_a_second() {
        let (pace, now) = (Pace::default(), Instant::now());
        let waits: Vec<_> = (0..20_000).map(|_| pace.count(1, 2, now).as_millis()).collect();
        assert_eq!([waits[999], waits[1_999], waits[19_999]], [0, 50, 500]);
        assert_eq!(pace.count(1, 2, now + BURST + WAIT_MAX), Duration::ZERO);
        assert_eq!(Pace::default().count(2_000, 2, now), BURST);
    }
}
