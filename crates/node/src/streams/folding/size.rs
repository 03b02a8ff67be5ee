//! Sizes the folds of a range by the time that they take.
//!
//! A strict read waits until every committed fold is applied, but for a delta in the overlay only if it needs that
//! delta. So when folds are slow, as on cold rows, the backlog should wait in the overlay and not in the log.

use std::time::Duration;

use super::BYTES_MAX;

/// The smallest limit. It preserves some throughput if commits are slow at any size.
const BYTES_MIN: usize = 48 << 10;
/// The acceptable time from proposing a fold to applying it, in addition to round trips.
const DURATION_TARGET: Duration = Duration::from_millis(100);
/// A fold may wait for the commit of an earlier entry, and then needs its own.
const ROUND_TRIPS: u32 = 2;
/// The lowest and the highest ratio of a new limit to the size of the last fold.
const STEP: (f64, f64) = (0.5, 1.25);

/// The approximate size limit of a range's next proposal.
#[derive(Clone, Copy, Debug)]
pub(super) struct SizeLimit(usize);

impl Default for SizeLimit {
    fn default() -> Self {
        Self(BYTES_MAX)
    }
}

impl SizeLimit {
    pub(super) fn bytes(self) -> usize {
        self.0
    }

    /// Lowers the limit after a slow fold, and raises it after a fast one that came close to it.
    pub(super) fn observe(&mut self, bytes: usize, took: Duration, round_trip: Duration) {
        if bytes < BYTES_MIN {
            return;
        }
        let target = DURATION_TARGET + ROUND_TRIPS * round_trip;
        let step = target.div_duration_f64(took).clamp(STEP.0, STEP.1);
        let fitting = ((bytes as f64 * step) as usize).clamp(BYTES_MIN, BYTES_MAX);
        self.0 = if took > target { self.0.min(fitting) } else { self.0.max(fitting) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_folds_shrink_and_fast_ones_grow() {
        let mut limit = SizeLimit::default();
        let kib = [125, 900, 900, 900, 900, 0].map(|took_ms| {
            limit.observe(limit.bytes(), Duration::from_millis(took_ms), Duration::ZERO);
            limit.bytes().div_ceil(1 << 10)
        });
        assert_eq!(kib, [400, 200, 100, 50, 48, 60]);
    }

    #[test]
    fn neither_distance_nor_a_small_fold_lowers_the_limit() {
        let (mut limit, took) = (SizeLimit::default(), Duration::from_millis(400));
        limit.observe(BYTES_MAX / 2, took, took / 2);
        limit.observe(BYTES_MIN - 1, took, Duration::ZERO);
        assert_eq!(limit.bytes(), BYTES_MAX);
    }
}
