//! The usual read times of a node, which decide when a read is hedged.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// The read times of one node.
#[derive(Debug, Default)]
pub(crate) struct Pace {
    pub(crate) gets: Median,
    pub(crate) pages: Median,
    /// One more than the frames that the node had sent when it last lost to a hedge.
    pub(crate) lost_after: AtomicU64,
}

/// An estimate of the median in microseconds, which takes a small step towards each sample. 0: unknown.
#[derive(Debug, Default)]
pub(crate) struct Median(AtomicU64);

impl Median {
    pub(crate) fn get(&self) -> Option<Duration> {
        Some(Duration::from_micros(self.0.load(Relaxed))).filter(|time| !time.is_zero())
    }

    pub(crate) fn observe(&self, sample: Duration) {
        let (sample, old) = ((sample.as_micros() as u64).max(1), self.0.load(Relaxed));
        let step = old / 16 + 1;
        let new =
            if old == 0 { sample } else { sample.clamp(old.saturating_sub(step), old + step) };
        self.0.store(new, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outliers_do_not_move_the_median() {
        let median = Median::default();
        for sample in [500, 1, 1, 1].into_iter().cycle().take(1_000) {
            median.observe(Duration::from_millis(sample));
        }
        assert_eq!(median.get(), Some(Duration::from_millis(1)));
    }
}
