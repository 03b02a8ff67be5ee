//! The dependencies on a sealed origin that is about to be admitted again.
//!
//! ```text
//!   o's stream:  ────────┬──────────────────┬───────●────●──▶
//!                 waived │ awaited          m: r readmits o
//!                        c: this node confirms the readmission
//! ```
//!
//! A node ignores dependencies on an origin that is sealed in all its ranges. The readmission makes them count, and
//! must not block a session that this node has served:
//!
//! 1. The leader proposes the readmission after this node's confirmation, so c < m.
//! 2. Dependencies up to c stay waived. The readmission waives those up to m, because the base has their deltas.
//! 3. Dependencies above c wait for V, which waits for W in r.
//!
//! Only availability relies on these steps. A confirmation adds waits, and changes neither W nor V.

use latitude_types::{NodeId, RangeId, Timestamp};

use super::Watermarks;

impl Watermarks {
    /// Makes dependencies above `clock` wait for an origin, even while it is sealed in the range. This replica may not
    /// have applied the seal yet.
    ///
    /// `clock` is an upper bound on the dependencies of the sessions served so far.
    pub fn expect_readmission(&mut self, range: RangeId, origin: NodeId, clock: Timestamp) {
        if self.watermark(range, origin).is_some() {
            self.expected.insert((origin, range), clock);
        }
    }

    /// Records the time of an origin's latest admission. The base must have folded the origin up to that time.
    pub fn admitted(&mut self, range: RangeId, origin: NodeId, time: Timestamp) {
        self.change(range, origin, |watermark| watermark.waived = watermark.waived.max(time));
        self.stop_expecting(range, origin, time);
    }

    /// Ends the wait for a readmission that this node has confirmed before `time`.
    pub fn stop_expecting(&mut self, range: RangeId, origin: NodeId, time: Timestamp) {
        if self.expected.get(&(origin, range)).is_some_and(|confirmed| *confirmed < time) {
            self.expected.remove(&(origin, range));
        }
    }

    /// The expected readmissions, each with the clock of its confirmation.
    pub fn expected_readmissions(&self) -> impl Iterator<Item = (RangeId, NodeId, Timestamp)> {
        self.expected.iter().map(|((origin, range), confirmed)| (*range, *origin, *confirmed))
    }

    /// Whether the readmission of an origin is expected, and may be earlier than `time`.
    pub(super) fn may_be_readmitted_below(&self, origin: NodeId, time: Timestamp) -> bool {
        let mut of_origin = self.expected.range((origin, RangeId(0))..=(origin, RangeId(u64::MAX)));
        of_origin.any(|(_, confirmed)| *confirmed < time)
    }
}

#[cfg(test)]
mod tests {
    use latitude_types::OriginTimestamps;

    use super::*;
    use crate::Visible;

    const HERE: NodeId = NodeId(1);
    const SEALED: NodeId = NodeId(4);
    const RANGE: RangeId = RangeId(7);
    const OTHER: RangeId = RangeId(8);

    /// The origin is sealed in two ranges, and its stream has arrived up to 10. The clock was at 40.
    fn confirmed() -> Watermarks {
        let mut watermarks = Watermarks::default();
        for range in [RANGE, OTHER] {
            watermarks.folded(range, SEALED, Timestamp(10));
            watermarks.seal(range, SEALED, true);
        }
        assert_eq!(served_up_to(&watermarks, None), Some(99));
        watermarks.expect_readmission(RANGE, SEALED, Timestamp(40));
        watermarks
    }

    fn admit(watermarks: &mut Watermarks, time: u64) {
        watermarks.folded(RANGE, SEALED, Timestamp(time));
        watermarks.seal(RANGE, SEALED, false);
        watermarks.admitted(RANGE, SEALED, Timestamp(time));
    }

    /// The highest dependency on `SEALED` that a session may have, up to 99.
    fn served_up_to(watermarks: &Watermarks, range: Option<RangeId>) -> Option<u64> {
        let mut visible = Visible::default();
        visible.advance(HERE, watermarks, |_| true, |_, _| true);
        (1..100).rfind(|up_to| {
            let mut seen = OriginTimestamps::default();
            seen.advance(SEALED, Timestamp(*up_to));
            visible.unreadable(HERE, range, &seen, watermarks).is_none()
        })
    }

    #[test]
    fn a_readmission_keeps_serving_all_that_was_served_after_its_confirmation() {
        let mut watermarks = confirmed();
        assert_eq!(served_up_to(&watermarks, None), Some(40));
        assert_eq!(watermarks.least(SEALED), Some(Timestamp(10)), "V has no waiver");
        admit(&mut watermarks, 50);
        assert_eq!(watermarks.expected_readmissions().count(), 0);
        for range in [None, Some(RANGE)] {
            assert_eq!(served_up_to(&watermarks, range), Some(50));
        }
    }

    #[test]
    fn later_dependencies_wait_for_the_stream_before_a_readmission() {
        let mut watermarks = confirmed();
        for range in [RANGE, OTHER] {
            assert!(watermarks.advance(range, SEALED, Timestamp(10), Timestamp(60)));
        }
        assert_eq!(served_up_to(&watermarks, None), Some(60));
        admit(&mut watermarks, 50);
        assert_eq!(served_up_to(&watermarks, Some(RANGE)), Some(60));
    }

    /// The confirmation is late, or the replica has yet to apply an earlier readmission and seal.
    #[test]
    fn a_readmission_below_the_confirmation_waives_nothing_above_itself() {
        let mut watermarks = confirmed();
        admit(&mut watermarks, 30);
        for range in [None, Some(RANGE)] {
            assert_eq!(served_up_to(&watermarks, range), Some(30));
        }
        watermarks.seal(RANGE, SEALED, true);
        assert_eq!(served_up_to(&watermarks, None), Some(40));
    }

    #[test]
    fn a_range_that_leaves_expects_no_readmission() {
        let mut watermarks = confirmed();
        watermarks.forget(RANGE);
        watermarks.expect_readmission(RANGE, SEALED, Timestamp(40));
        assert_eq!(served_up_to(&watermarks, None), Some(99));
    }
}
