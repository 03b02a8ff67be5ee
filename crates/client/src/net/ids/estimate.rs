//! Estimates the cluster's clock from the readings in replies. `docs/internals/clocks.md` explains the rules.
//!
//! HAZARD: a reply may be late, and one node's clock may be wrong. Nodes reject a birth that is too high, but
//! one that is too low silently loses to older writes. So the estimate rises at once and falls slowly.
//!
//! Every `now` is a time on the client's stopwatch.

use std::sync::Arc;
use std::time::Duration;

use latitude_types::Timestamp;

/// How far a session, or the clock of a single node, may be ahead of the estimate: twice the default maximum
/// clock offset.
const JUMP_MAX: Duration = Duration::from_secs(1);
/// A single node's jump is accepted if no reading has agreed with the estimate for this long.
const UNCONTESTED_AFTER: Duration = Duration::from_secs(10);
/// A reading further below the estimate comes from a late reply or a wrong clock.
const BEHIND_MAX: Duration = Duration::from_millis(500);
/// Any other lowers the estimate by at most this part of the elapsed time, and by at most [`STEP_MAX`].
const SLEW_DIVISOR: u32 = 32;
const STEP_MAX: Duration = Duration::from_millis(50);
/// After this time without a usable reading, the client reads the clock before it assigns an id.
const AGE_MAX: Duration = Duration::from_secs(300);
/// The stopwatch runs fast by at most one part in this many.
const DRIFT_DIVISOR: u32 = 2000;

#[derive(Debug)]
pub(super) struct Estimate {
    /// The cluster's clock at `at`, the time of the last usable reading.
    clock: Duration,
    at: Duration,
    /// The highest usable reading, with its counter.
    highest: Timestamp,
    /// The only node that supports the estimate, until a second one agrees or the client polls them.
    sole_source: Option<Arc<str>>,
    /// The node that reported a jump since the last usable reading. The jump needs a second node.
    jumped: Option<Arc<str>>,
    /// Whether a reading was far ahead of an estimate that has a sole source.
    is_disputed: bool,
}

impl Estimate {
    /// Starts from one node's clock. Without a node, the clock is the result of a poll.
    pub(super) fn new(node: Option<&str>, clock: Timestamp, now: Duration) -> Self {
        Self {
            clock: Duration::from_millis(clock.ms()),
            at: now,
            highest: clock,
            sole_source: node.map(Arc::from),
            jumped: None,
            is_disputed: false,
        }
    }

    pub(super) fn get(&self, now: Duration) -> Timestamp {
        Timestamp::from_ms(self.advanced_to(now).as_millis() as u64).max(self.highest)
    }

    pub(super) fn is_old(&self, now: Duration) -> bool {
        now.saturating_sub(self.at) > AGE_MAX
    }

    pub(super) fn is_disputed(&self) -> bool {
        self.is_disputed
    }

    pub(super) fn has_sole_source(&self) -> bool {
        self.sole_source.is_some()
    }

    /// Takes the clock of a reply from the node at this address.
    pub(super) fn observe(&mut self, node: &str, clock: Timestamp, now: Duration) {
        let (elapsed, estimate) = (now.saturating_sub(self.at), self.advanced_to(now));
        let reading = Duration::from_millis(clock.ms());
        let is_other =
            |known: &Option<Arc<str>>| known.as_deref().is_some_and(|known| known != node);
        if reading > estimate + JUMP_MAX {
            if is_other(&self.jumped) {
                *self = Self::new(None, clock, now);
            } else if elapsed > UNCONTESTED_AFTER {
                *self = Self::new(Some(node), clock, now);
            } else {
                self.jumped = Some(node.into());
                self.is_disputed = self.has_sole_source();
            }
        } else if reading + BEHIND_MAX >= estimate {
            let lowest = estimate.saturating_sub((elapsed / SLEW_DIVISOR).min(STEP_MAX));
            (self.clock, self.at) = (reading.max(lowest), now);
            (self.highest, self.jumped) = (self.highest.max(clock), None);
            if is_other(&self.sole_source) {
                (self.sole_source, self.is_disputed) = (None, false);
            }
        }
    }

    /// An old estimate allows for the largest drift, so that the next reading can only raise it.
    fn advanced_to(&self, now: Duration) -> Duration {
        let elapsed = now.saturating_sub(self.at);
        let drift = if self.is_old(now) { elapsed / DRIFT_DIVISOR } else { Duration::ZERO };
        self.clock + elapsed - drift
    }
}

/// The highest clock that is accepted from a session.
pub(super) fn jump_limit(estimate: Timestamp) -> Timestamp {
    estimate.plus_ms(JUMP_MAX.as_millis() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lower_reading_moves_the_estimate_only_a_little() {
        const START: u64 = 1_000_000;
        for (after, behind, lowered) in
            [(320, 500, 10), (60_000, 500, 50), (60_000, 501, 0), (400_000, 60_000, 200)]
        {
            let mut estimate = Estimate::new(Some("a"), Timestamp::from_ms(START), Duration::ZERO);
            let now = Duration::from_millis(after);
            estimate.observe("a", Timestamp::from_ms(START + after - behind), now);
            assert_eq!(estimate.get(now).ms(), START + after - lowered);
            assert_eq!(estimate.is_old(now), after > 300_000);
        }
    }
}
