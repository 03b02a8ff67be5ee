//! How long the next stretch or fold gathers deltas, by the size of the last one.
//!
//! Each stretch costs a message and a sync, and each fold a log entry. Large batches also keep the processor's caches
//! warm. A node with few writes has CPU time to spare, so it passes them on early.

use std::time::Duration;

/// Steps in ascending order: after a batch of at least so many deltas, the next one gathers for so long.
#[derive(Clone, Copy)]
pub(super) struct Batching([(usize, Duration); 2]);

/// For the stream to one subscriber.
pub(super) const STRETCHES: Batching =
    Batching([(4, Duration::from_millis(10)), (32, Duration::from_millis(35))]);
/// For the folds of one range.
pub(super) const FOLDS: Batching =
    Batching([(4, Duration::from_millis(20)), (128, Duration::from_millis(60))]);

impl Batching {
    /// The time to gather after a batch of so many deltas. `None`: they were few.
    pub(super) fn after(self, deltas: usize) -> Option<Duration> {
        self.0.into_iter().rfind(|(least, _)| deltas >= *least).map(|(_, time)| time)
    }

    /// The shortest time that [`Self::after`] returns.
    pub(super) const fn least(self) -> Duration {
        self.0[0].1
    }

    /// The longest.
    pub(super) const fn most(self) -> Duration {
        self.0[1].1
    }
}
