//! The watermarks of *newcomers*: the members of a range that its base does not list as origins yet (pitfall M40).
//!
//! ```text
//!   o's stream:  ────────┬──────────────────┬───────●────●──▶
//!                 waived │ followed         m: r admits o
//!                        c: this node applies the configuration with o
//! ```
//!
//! An admission must not block a session that this node has served. So r must hold o's stream as far as any such
//! session depends on it:
//!
//! 1. Earlier dependencies are at most c, this node's clock. The leader admits o only after this node has confirmed
//!    the configuration, so c < m. These dependencies are *waived*.
//! 2. Later dependencies wait for V, and V waits for the newcomer's W.
//!
//! Only availability relies on c < m. W never includes a waiver, and the admission cuts the waiver to the base.

use latitude_types::{NodeId, RangeId, Timestamp};

use super::{Standing, Watermark, Watermarks};

impl Watermarks {
    /// Follows the stream of a newcomer. Returns whether this call has started that.
    ///
    /// - `complete`: the base has every entry up to this time. INV-6 holds up to there: the base has all deltas of an
    ///   earlier admission, and the next admission is later.
    /// - `waived`: an upper bound on the dependencies of the sessions served so far. Only the first call sets it,
    ///   because a later clock may be above the admission.
    pub fn follow_newcomer(
        &mut self,
        range: RangeId,
        node: NodeId,
        complete: Timestamp,
        waived: Timestamp,
    ) -> bool {
        let column = self.origins.entry(node).or_default();
        let is_new = column.get(range).is_none();
        column.add(range, Watermark { waived, ..Watermark::new(complete, Standing::Newcomer) });
        column.change(range, |watermark| watermark.up_to = watermark.up_to.max(complete));
        is_new
    }

    /// Whether a node is followed as a newcomer of the range.
    pub fn is_newcomer(&self, range: RangeId, node: NodeId) -> bool {
        self.watermark(range, node)
            .is_some_and(|watermark| watermark.standing == Standing::Newcomer)
    }

    /// The newcomers of a range, with their watermarks.
    pub fn newcomers_in(&self, range: RangeId) -> impl Iterator<Item = (NodeId, Timestamp)> {
        self.of_range(range).filter(move |(node, _)| self.is_newcomer(range, *node))
    }

    /// Whether no range here needs an origin's stream for a dependency. V may still be below it, because V also waits
    /// for the ranges in which the origin is sealed.
    pub(crate) fn waives(&self, origin: NodeId, up_to: Timestamp) -> bool {
        let mut watermarks = self.origins.get(&origin).into_iter().flat_map(|column| column.all());
        if self.may_be_readmitted_below(origin, up_to) {
            return false;
        }
        watermarks.all(|(_, watermark)| {
            watermark.standing == Standing::Sealed || up_to <= watermark.waived
        })
    }
}

impl Watermark {
    /// Turns a newcomer into an origin, whose deltas up to `folded` are in the base.
    pub(super) fn admit(&mut self, folded: Timestamp) {
        self.standing = Standing::Unsealed;
        self.waived = self.waived.min(folded);
    }
}

#[cfg(test)]
mod tests {
    use latitude_types::OriginTimestamps;

    use super::*;
    use crate::Visible;

    const HERE: NodeId = NodeId(1);
    const NEW: NodeId = NodeId(4);
    const MOVED: RangeId = RangeId(7);
    const OTHER: RangeId = RangeId(8);

    /// The log is complete up to 10, and the clock is at 40.
    fn following() -> Watermarks {
        let mut watermarks = Watermarks::default();
        assert!(watermarks.follow_newcomer(MOVED, NEW, Timestamp(10), Timestamp(40)));
        watermarks
    }

    /// The highest dependency on `NEW` that a session may have, up to 99.
    fn served_up_to(watermarks: &Watermarks, range: Option<RangeId>) -> Option<u64> {
        let mut visible = Visible::default();
        visible.advance(HERE, watermarks, |_| true, |_, _| true);
        (1..100).rfind(|up_to| {
            let mut seen = OriginTimestamps::default();
            seen.advance(NEW, Timestamp(*up_to));
            visible.unreadable(HERE, range, &seen, watermarks).is_none()
        })
    }

    #[test]
    fn only_later_dependencies_wait_for_the_stream_of_a_newcomer() {
        let mut watermarks = following();
        assert!(!watermarks.follow_newcomer(MOVED, NEW, Timestamp(20), Timestamp(70)));
        assert_eq!(watermarks.of(MOVED, NEW), Some(Timestamp(20)));
        assert_eq!(served_up_to(&watermarks, None), Some(40));
        watermarks.folded(OTHER, NEW, Timestamp(90));
        assert_eq!(served_up_to(&watermarks, None), Some(40));
        assert!(watermarks.advance(MOVED, NEW, Timestamp(10), Timestamp(60)));
        assert_eq!(served_up_to(&watermarks, None), Some(60));
        watermarks.folded(MOVED, NEW, Timestamp(50));
        assert_eq!(served_up_to(&watermarks, Some(MOVED)), Some(60));
    }

    #[test]
    fn an_admission_below_the_waiver_cuts_it() {
        let mut watermarks = following();
        watermarks.folded(MOVED, NEW, Timestamp(30));
        assert_eq!(served_up_to(&watermarks, None), Some(30));
        assert_eq!(served_up_to(&watermarks, Some(MOVED)), Some(30));
    }

    #[test]
    fn a_waiver_holds_only_if_no_other_range_needs_the_stream() {
        let mut watermarks = following();
        watermarks.folded(OTHER, NEW, Timestamp(5));
        assert_eq!(served_up_to(&watermarks, None), Some(5));
        watermarks.seal(OTHER, NEW, true);
        assert_eq!(served_up_to(&watermarks, None), Some(40));
        watermarks.folded(MOVED, NEW, Timestamp(50));
        assert_eq!(served_up_to(&watermarks, Some(MOVED)), Some(40));
    }
}
