//! Decides how much credit a fold gives, and how long writes wait for the next one. It reads no clock.
//!
//! A fold gives `bytes × lag_target / lag` of credit. So the backlog shrinks while folds are late and grows while they
//! are early, and settles at the amount that the range folds within `lag_target`.

use std::time::Duration;

use tokio::time::Instant;

use crate::host::write_queue::Grant;

/// An origin may always have this many unfolded bytes in a range.
pub(super) const BACKLOG_BYTES_MIN: usize = 512 << 10;
/// The least and the most credit for a folded byte. Writes keep half of the fold rate while a backlog drains.
const GAIN: (f64, f64) = (0.5, 1.5);
/// The shortest and the longest time without a fold after which a gate opens, because the quorum may be lost.
const STALL: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(2));

/// A fold of this node's deltas, as it is applied here.
#[derive(Clone, Copy, Debug)]
pub(super) struct Fold {
    pub(super) bytes: usize,
    /// By how much the remaining backlog is below [`BACKLOG_BYTES_MIN`].
    pub(super) room: usize,
    /// How long its newest delta has waited.
    pub(super) lag: Duration,
    pub(super) lag_target: Duration,
}

impl Fold {
    /// Whether the fold is late and leaves a large backlog.
    pub(super) fn needs_gate(self) -> bool {
        self.lag > self.lag_target && self.room == 0
    }

    pub(super) fn credit(self) -> Grant {
        let gain = self.lag_target.div_duration_f64(self.lag).clamp(GAIN.0, GAIN.1);
        let at_least = (self.room > 0).then_some(self.room as u64);
        Grant { at_least, ..Grant::of((self.bytes as f64 * gain) as u64) }
    }
}

/// The rhythm of a range's late folds.
pub(super) struct Gate {
    last_fold: Instant,
    /// Twice the longest recent interval between folds, within [`STALL`].
    stalls_after: Duration,
}

impl Gate {
    pub(super) fn new(now: Instant) -> Self {
        Self { last_fold: now, stalls_after: STALL.0 }
    }

    /// The time from which all writes pass, unless another fold is applied.
    pub(super) fn opens_at(&self) -> Instant {
        self.last_fold + self.stalls_after
    }

    pub(super) fn on_fold(&mut self, now: Instant) {
        let interval = now - std::mem::replace(&mut self.last_fold, now);
        self.stalls_after = (interval * 2).max(self.stalls_after * 7 / 8).clamp(STALL.0, STALL.1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TARGET: Duration = Duration::from_millis(200);

    /// A fold that leaves a large backlog.
    fn fold(bytes: usize, lag_ms: u64) -> Fold {
        Fold { bytes, room: 0, lag: Duration::from_millis(lag_ms), lag_target: TARGET }
    }

    #[test]
    fn a_later_fold_gives_less_credit() {
        let credits = [0, 200, 250, 60_000].map(|lag_ms| fold(1_000, lag_ms).credit());
        assert_eq!(credits, [1_500, 1_000, 800, 500].map(Grant::of));
        assert_eq!([200, 201].map(|lag_ms| fold(1_000, lag_ms).needs_gate()), [false, true]);
    }

    #[test]
    fn a_small_backlog_is_allowed_at_any_lag() {
        let small = Fold { room: 1_200, ..fold(100, 60_000) };
        assert!(!small.needs_gate());
        assert_eq!(small.credit().at_least, Some(1_200));
    }

    #[test]
    fn a_gate_stays_closed_longer_between_slow_folds() {
        let began = Instant::now();
        let closed_ms = [10, 400, 60_000].map(|interval_ms| {
            let now = began + Duration::from_millis(interval_ms);
            let mut gate = Gate::new(began);
            gate.on_fold(now);
            (gate.opens_at() - now).as_millis()
        });
        assert_eq!(closed_ms, [500, 800, 2_000]);
    }
}
