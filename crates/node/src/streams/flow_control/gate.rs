//! Admits the local writes of one range in order, as folds give credit for them. It reads no clock.
//!
//! A fold gives `bytes × lag_target / lag` of credit. So the backlog shrinks while folds are late and grows while they
//! are early, and settles at the amount that the range folds within `lag_target`.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::Instant;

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
}

/// The credit of a range, and the writes that wait for more. Dropping it releases them.
pub(super) struct Gate {
    /// In bytes. A write may overdraw it, so that a large one cannot starve. Never positive while writes wait.
    credit: isize,
    waiting: VecDeque<(usize, oneshot::Sender<()>)>,
    last_fold: Instant,
    /// Twice the longest recent interval between folds, within [`STALL`].
    stalls_after: Duration,
}

impl Gate {
    pub(super) fn new(now: Instant) -> Self {
        Self { credit: 0, waiting: VecDeque::new(), last_fold: now, stalls_after: STALL.0 }
    }

    /// The time from which all writes pass, unless another fold is applied.
    pub(super) fn opens_at(&self) -> Instant {
        self.last_fold + self.stalls_after
    }

    /// Admits a write, or queues it and returns a receiver that resolves at its turn.
    pub(super) fn enter(&mut self, bytes: usize, now: Instant) -> Option<oneshot::Receiver<()>> {
        if now >= self.opens_at() {
            return None;
        }
        if self.credit > 0 {
            self.credit -= bytes as isize;
            return None;
        }
        let (grant, granted) = oneshot::channel();
        self.waiting.push_back((bytes, grant));
        Some(granted)
    }

    /// Passes the credit of a fold to the waiting writes. Returns `None` if the folds have caught up.
    pub(super) fn after(mut self, fold: Fold, now: Instant) -> Option<Self> {
        if self.waiting.is_empty() && !fold.needs_gate() {
            return None;
        }
        let interval = now - std::mem::replace(&mut self.last_fold, now);
        self.stalls_after = (interval * 2).max(self.stalls_after * 7 / 8).clamp(STALL.0, STALL.1);

        let gain = fold.lag_target.div_duration_f64(fold.lag).clamp(GAIN.0, GAIN.1);
        self.credit += (fold.bytes as f64 * gain) as isize;
        if fold.room > 0 {
            self.credit = self.credit.max(fold.room as isize);
        }
        while self.credit > 0
            && let Some((bytes, grant)) = self.waiting.pop_front()
        {
            if grant.send(()).is_ok() {
                self.credit -= bytes as isize;
            }
        }
        Some(self)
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

    /// How many of 20 waiting writes of 100 bytes the fold admits.
    fn admitted_by(fold: Fold) -> usize {
        let now = Instant::now();
        let mut gate = Gate::new(now);
        // An abandoned write takes no credit.
        drop(gate.enter(100, now));
        let mut writes: Vec<_> = (0..20).map(|_| gate.enter(100, now).unwrap()).collect();
        let _gate = gate.after(fold, now).unwrap();
        writes.iter_mut().map_while(|granted| granted.try_recv().ok()).count()
    }

    #[test]
    fn a_later_fold_admits_fewer_writes_in_their_order() {
        let admitted = [0, 200, 250, 60_000].map(|lag_ms| admitted_by(fold(1_000, lag_ms)));
        assert_eq!(admitted, [15, 10, 8, 5]);
    }

    #[test]
    fn a_small_backlog_is_allowed_at_any_lag() {
        let small = Fold { room: 1_200, ..fold(100, 60_000) };
        assert!(!small.needs_gate());
        assert_eq!(admitted_by(small), 12);
    }

    #[test]
    fn a_gate_ends_once_folds_are_on_time_and_no_write_waits() {
        let now = Instant::now();
        let gate = Gate::new(now).after(fold(100, 201), now).unwrap();
        assert!(gate.after(fold(100, 200), now).is_none());
    }

    #[test]
    fn a_gate_stays_closed_longer_between_slow_folds() {
        let began = Instant::now();
        let closed_ms = [10, 400, 60_000].map(|interval_ms| {
            let now = began + Duration::from_millis(interval_ms);
            (Gate::new(began).after(fold(100, 900), now).unwrap().opens_at() - now).as_millis()
        });
        assert_eq!(closed_ms, [500, 800, 2_000]);
    }
}
