//! Chooses the batching delay of the next stretch or fold from the size of the last one.
//!
//! Each stretch costs a message and a sync, and each fold a log entry. Large batches also keep the CPU caches
//! warm. A node with few writes has CPU time to spare, so it sends them early.

use std::time::Duration;

/// Ascending steps of (minimum number of deltas in the last batch, delay of the next batch).
#[derive(Clone, Copy)]
pub(super) struct Batching([(usize, Duration); 2]);

/// For the stream to one subscriber.
pub(super) const STRETCHES: Batching =
    Batching([(4, Duration::from_millis(10)), (32, Duration::from_millis(35))]);
/// For the folds of one range.
pub(super) const FOLDS: Batching =
    Batching([(4, Duration::from_millis(20)), (128, Duration::from_millis(60))]);

impl Batching {
    /// Returns the delay after a batch of this many deltas, or `None` after a small batch.
    pub(super) fn after(self, deltas: usize) -> Option<Duration> {
        self.0.into_iter().rfind(|(least, _)| deltas >= *least).map(|(_, time)| time)
    }

    /// The shortest delay that [`Self::after`] returns.
    pub(super) const fn least(self) -> Duration {
        self.0[0].1
    }

    /// The longest delay that [`Self::after`] returns.
    pub(super) const fn most(self) -> Duration {
        self.0[1].1
    }
}
