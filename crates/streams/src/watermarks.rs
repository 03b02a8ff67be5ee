//! The prefix of each origin's stream that a node holds, for each range (INV-6).

mod column;

use std::collections::{BTreeMap, BTreeSet};

use column::Column;
use latitude_types::{NodeId, RangeId, Timestamp};

/// The watermark W of every range and origin at one node. The node durably holds, in base or overlay, every
/// delta of the origin in the range up to this origin timestamp.
///
/// A watermark advances in two ways: by a stretch of the stream that begins at or below it, and by folds,
/// because folded deltas are in the base.
///
/// ```text
///   stream of o in a range:  ────────┬──────────────┬───────────┬──▶
///                        by the log, │  stored      │  by the   W
///                        or dropped  │  whole       │  log
///                                  above        streamed
/// ```
///
/// Deltas from the stream are stored, so they can be relayed; deltas from the log are not. So the completely
/// stored part is tracked separately, and folds do not change it. A fold ahead of the stream, even an empty
/// one, raises W, and the stream continues from where it was. The log may be briefly ahead at each fold. A
/// relay that forgot its stored part each time would refuse the nodes that can reach neither the origin nor
/// the range's leader.
///
/// An origin that is sealed in a range accepts nothing there, so no read waits for it there. Its watermark
/// still advances: it may be admitted again, and accept more writes, before this node learns of that.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Watermarks {
    /// No column is empty.
    origins: BTreeMap<NodeId, Column>,
}

/// `above` ≤ `streamed` ≤ `up_to`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Mark {
    /// The store has every delta of (`above`, `streamed`].
    above: Timestamp,
    streamed: Timestamp,
    /// W.
    up_to: Timestamp,
    /// Whether the origin is sealed in the range, so that the base has all its deltas.
    sealed: bool,
}

impl Watermarks {
    /// Records that a range's base has folded an origin up to `up_to`. The first call for an origin adds it
    /// to the range.
    pub fn folded(&mut self, range: RangeId, origin: NodeId, up_to: Timestamp) {
        let column = self.origins.entry(origin).or_default();
        column.add(range, Mark { above: up_to, streamed: up_to, up_to, sealed: false });
        column.change(range, |mark| mark.up_to = mark.up_to.max(up_to));
    }

    /// Sets whether an origin of a range is sealed there.
    pub fn seal(&mut self, range: RangeId, origin: NodeId, sealed: bool) {
        self.change(range, origin, |mark| mark.sealed = sealed);
    }

    /// Records that the store may lack an origin's deltas in a range up to `up_to`, because they were folded
    /// and dropped.
    pub fn dropped(&mut self, range: RangeId, origin: NodeId, up_to: Timestamp) {
        self.change(range, origin, |mark| {
            // Only deltas that are held can have been dropped.
            mark.above = mark.above.max(up_to.min(mark.up_to));
            mark.streamed = mark.streamed.max(mark.above);
        });
    }

    /// Records that every delta of the origin in the range in (`from`, `to`] is held durably, and stored if
    /// it is above the end of [`Watermarks::kept`]. Returns `false`, without effect, if there is a gap
    /// between the watermark and `from`, or if the range does not have the origin.
    pub fn lift(&mut self, range: RangeId, origin: NodeId, from: Timestamp, to: Timestamp) -> bool {
        self.change(range, origin, |mark| mark.lift(from, to)).unwrap_or(false)
    }

    /// Advances the watermarks of all `ranges` that have the origin, in one pass. Returns `false` if one has
    /// a gap.
    pub fn lift_all(
        &mut self,
        ranges: &BTreeSet<RangeId>,
        origin: NodeId,
        from: Timestamp,
        to: Timestamp,
    ) -> bool {
        let (mut is_named, mut whole) = (among(ranges), true);
        if let Some(column) = self.origins.get_mut(&origin) {
            column.change_all(|range, mark| whole &= !is_named(range) || mark.lift(from, to));
        }
        whole
    }

    /// Skips the stream ahead to `from`, because the sender has dropped the part before it. The base must
    /// have that part. Returns `false`, without effect, if it does not.
    pub fn go_on_from(&mut self, range: RangeId, origin: NodeId, from: Timestamp) -> bool {
        let goes_on =
            self.mark(range, origin).is_some_and(|mark| mark.streamed < from && from <= mark.up_to);
        if goes_on {
            self.change(range, origin, |mark| mark.go_on_from(from));
        }
        goes_on
    }

    fn mark(&self, range: RangeId, origin: NodeId) -> Option<&Mark> {
        self.origins.get(&origin)?.get(range)
    }

    fn marks_in(&self, range: RangeId) -> impl Iterator<Item = (NodeId, &Mark)> {
        self.origins.iter().filter_map(move |(origin, column)| Some((*origin, column.get(range)?)))
    }

    fn change<T>(
        &mut self,
        range: RangeId,
        origin: NodeId,
        change: impl FnOnce(&mut Mark) -> T,
    ) -> Option<T> {
        self.origins.get_mut(&origin)?.change(range, change)
    }

    /// Drops the watermarks of origins that a range's log has removed. The base has all their deltas. Such a
    /// watermark would never advance, and would limit the visible part of the origin's stream in every range.
    pub fn retain_origins(&mut self, range: RangeId, is_origin: impl Fn(NodeId) -> bool) {
        self.origins.retain(|origin, column| {
            if !is_origin(*origin) {
                column.remove(range);
            }
            !column.all().is_empty()
        });
    }

    /// Drops the watermarks of a range that has left this node.
    pub fn forget(&mut self, range: RangeId) {
        self.retain_origins(range, |_| false);
    }

    /// W; `None` if the range is not served here, or does not have the origin.
    pub fn of(&self, range: RangeId, origin: NodeId) -> Option<Timestamp> {
        Some(self.mark(range, origin)?.up_to)
    }

    /// The part of an origin's stream in a range that is stored completely, and can be relayed: (`above`,
    /// `streamed`] (INV-6: nothing is sent from below a dropped delta). The subscription continues from its
    /// end. `None` if the range is not here, or does not have the origin.
    pub fn kept(&self, range: RangeId, origin: NodeId) -> Option<(Timestamp, Timestamp)> {
        let Mark { above, streamed, .. } = *self.mark(range, origin)?;
        Some((above, streamed))
    }

    /// The lowest watermark of an origin over all ranges here that have it. Its stream is complete up to
    /// there.
    pub fn least(&self, origin: NodeId) -> Option<Timestamp> {
        self.origins.get(&origin).map(Column::least)
    }

    /// The lowest watermark of every origin of any range here.
    pub fn all_least(&self) -> BTreeMap<NodeId, Timestamp> {
        self.origins.iter().map(|(origin, column)| (*origin, column.least())).collect()
    }

    /// The lowest watermark of an origin in these ranges; `None` if there are none, or one does not have the
    /// origin.
    pub fn least_in(&self, ranges: &BTreeSet<RangeId>, origin: NodeId) -> Option<Timestamp> {
        let (mut is_named, mut found) = (among(ranges), 0);
        let named = self.of_origin(origin).filter(|(range, _)| is_named(*range));
        let least = named.map(|(_, up_to)| up_to).inspect(|_| found += 1).min();
        least.filter(|_| found == ranges.len())
    }

    /// The ranges that have an origin, in order, with their watermarks.
    pub fn of_origin(&self, origin: NodeId) -> impl Iterator<Item = (RangeId, Timestamp)> {
        let marks = self.origins.get(&origin).map(Column::all).unwrap_or_default();
        marks.iter().map(|(range, mark)| (*range, mark.up_to))
    }

    /// The origins that are unsealed in at least one range here.
    pub fn taking(&self) -> BTreeSet<NodeId> {
        let takes = |column: &Column| column.all().iter().any(|(_, mark)| !mark.sealed);
        self.origins.iter().filter(|(_, column)| takes(column)).map(|(origin, _)| *origin).collect()
    }

    /// The unsealed origins of a range, with their watermarks.
    pub fn taking_in(&self, range: RangeId) -> impl Iterator<Item = (NodeId, Timestamp)> {
        self.marks_in(range)
            .filter(|(_, mark)| !mark.sealed)
            .map(|(origin, mark)| (origin, mark.up_to))
    }

    /// Every origin of any range here.
    pub fn origins(&self) -> BTreeSet<NodeId> {
        self.origins.keys().copied().collect()
    }

    /// The origins of a range, with their watermarks.
    pub fn of_range(&self, range: RangeId) -> impl Iterator<Item = (NodeId, Timestamp)> {
        self.marks_in(range).map(|(origin, mark)| (origin, mark.up_to))
    }
}

/// Returns a membership test for `ranges` that needs no search. It must be called in ascending order.
fn among(ranges: &BTreeSet<RangeId>) -> impl FnMut(RangeId) -> bool {
    let mut rest = ranges.iter().copied().peekable();
    move |range| {
        while rest.next_if(|next| *next < range).is_some() {}
        rest.peek() == Some(&range)
    }
}

impl Mark {
    fn lift(&mut self, from: Timestamp, to: Timestamp) -> bool {
        let follows = from <= self.up_to;
        if follows {
            self.go_on_from(from);
            self.streamed = self.streamed.max(to);
            self.up_to = self.up_to.max(to);
        }
        follows
    }

    /// Continues the stored part at `from`. If that leaves a gap, the deltas before the gap cannot be
    /// relayed.
    fn go_on_from(&mut self, from: Timestamp) {
        if self.streamed < from {
            (self.above, self.streamed) = (from, from);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const RANGE: RangeId = RangeId(4);
    const ORIGIN: NodeId = NodeId(1);

    #[derive(Clone, Debug)]
    enum Act {
        Stretch,
        Fold,
        Drop,
        GoOn,
    }

    fn act() -> impl Strategy<Value = Act> {
        prop_oneof![3 => Just(Act::Stretch), 2 => Just(Act::Fold), 1 => Just(Act::Drop), 1 => Just(Act::GoOn)]
    }

    proptest! {
        /// INV-6 by its definition, with stretches that arrive in any order, repeatedly, or not at all.
        #[test]
        fn every_delta_up_to_the_mark_is_held(
            deltas in prop::collection::btree_set(1u64..50, 0..20),
            messages in prop::collection::vec((0u64..50, 0u64..20, act()), 1..30),
        ) {
            let mut marks = Watermarks::default();
            marks.folded(RANGE, ORIGIN, Timestamp::ZERO);
            let mut base: BTreeSet<u64> = BTreeSet::new();
            let mut stored: BTreeSet<u64> = BTreeSet::new();
            for (at, len, act) in messages {
                let to = at + len;
                let mark = marks.of(RANGE, ORIGIN).unwrap().0;
                let streamed = marks.kept(RANGE, ORIGIN).unwrap().1.0;
                match act {
                    Act::Fold => {
                        // A base that has folded up to `at` has every delta up to there.
                        base.extend(deltas.range(..=at));
                        marks.folded(RANGE, ORIGIN, Timestamp(at));
                    }
                    Act::Drop => {
                        let folded = base.last().copied().unwrap_or_default();
                        stored.retain(|position| *position > at.min(folded));
                        marks.dropped(RANGE, ORIGIN, Timestamp(at));
                    }
                    Act::GoOn => {
                        let goes_on = marks.go_on_from(RANGE, ORIGIN, Timestamp(at));
                        prop_assert_eq!(goes_on, streamed < at && at <= mark);
                    }
                    Act::Stretch => {
                        // Deltas that already arrived by the stream are not stored again; those that arrived
                        // by the log are.
                        let new = |position: &&u64| (at + 1..=to).contains(*position) && **position > streamed;
                        stored.extend(deltas.iter().filter(new));
                        marks.lift(RANGE, ORIGIN, Timestamp(at), Timestamp(to));
                    }
                }
                let now = marks.of(RANGE, ORIGIN).unwrap().0;
                prop_assert!(now >= mark);
                let is_held = |position: &u64| base.contains(position) || stored.contains(position);
                prop_assert!(deltas.range(..=now).all(is_held));
                let (above, streamed) = marks.kept(RANGE, ORIGIN).unwrap();
                prop_assert!(above <= streamed && streamed.0 <= now);
                if above < streamed {
                    let mut relayed = deltas.range(above.0 + 1..=streamed.0);
                    prop_assert!(relayed.all(|position| stored.contains(position)));
                }
            }
        }
    }

    #[test]
    fn a_stretch_behind_a_gap_lifts_nothing() {
        let mut marks = Watermarks::default();
        assert!(
            !marks.lift(RANGE, ORIGIN, Timestamp(0), Timestamp(9)),
            "an origin that was not admitted"
        );
        marks.folded(RANGE, ORIGIN, Timestamp(10));
        assert!(!marks.lift(RANGE, ORIGIN, Timestamp(11), Timestamp(20)));
        assert!(marks.lift(RANGE, ORIGIN, Timestamp(5), Timestamp(20)));
        assert!(
            marks.lift(RANGE, ORIGIN, Timestamp(5), Timestamp(15)),
            "known already, and no gap"
        );
        assert_eq!(marks.of(RANGE, ORIGIN), Some(Timestamp(20)));
    }

    /// Pitfall B16: a relay does not offer deltas that it has dropped or never stored.
    #[test]
    fn b16_what_came_by_the_log_is_not_relayed() {
        let mut marks = Watermarks::default();
        marks.folded(RANGE, ORIGIN, Timestamp(10));
        marks.lift(RANGE, ORIGIN, Timestamp(10), Timestamp(30));
        let kept = |marks: &Watermarks| marks.kept(RANGE, ORIGIN).unwrap();
        assert_eq!(kept(&marks), (Timestamp(10), Timestamp(30)));
        marks.folded(RANGE, ORIGIN, Timestamp(20));
        assert_eq!(kept(&marks), (Timestamp(10), Timestamp(30)), "stored, folded or not");
        marks.dropped(RANGE, ORIGIN, Timestamp(15));
        assert_eq!(kept(&marks), (Timestamp(15), Timestamp(30)));
        assert!(marks.lift(RANGE, ORIGIN, Timestamp(10), Timestamp(35)));
        assert_eq!(kept(&marks), (Timestamp(15), Timestamp(35)), "dropped deltas do not come back");
        marks.dropped(RANGE, ORIGIN, Timestamp(36));
        assert_eq!(kept(&marks), (Timestamp(35), Timestamp(35)), "only held deltas are dropped");
        assert_eq!(marks.kept(RangeId(6), ORIGIN), None);
    }

    /// The log may be ahead of the stream at any fold, even an empty one.
    #[test]
    fn a_fold_that_is_ahead_of_the_stream_leaves_alone_what_can_be_relayed() {
        let mut marks = Watermarks::default();
        marks.folded(RANGE, ORIGIN, Timestamp(10));
        marks.lift(RANGE, ORIGIN, Timestamp(10), Timestamp(30));
        marks.folded(RANGE, ORIGIN, Timestamp(40));
        let both = |marks: &Watermarks| {
            (marks.kept(RANGE, ORIGIN).unwrap(), marks.of(RANGE, ORIGIN).unwrap())
        };
        let at = Timestamp;
        assert_eq!(both(&marks), ((at(10), at(30)), at(40)));
        assert!(marks.lift(RANGE, ORIGIN, at(30), at(35)));
        assert_eq!(both(&marks), ((at(10), at(35)), at(40)));
        assert!(marks.lift(RANGE, ORIGIN, at(35), at(50)));
        assert_eq!(both(&marks), ((at(10), at(50)), at(50)));
        // This stretch begins at the fold, above the end of the stream. The stored part before it is
        // incomplete.
        marks.folded(RANGE, ORIGIN, at(70));
        assert!(marks.lift(RANGE, ORIGIN, at(60), at(80)));
        assert_eq!(both(&marks), ((at(60), at(80)), at(80)));
    }

    #[test]
    fn a_stream_goes_on_where_a_sender_has_it_if_the_base_has_what_is_before() {
        let mut marks = Watermarks::default();
        assert!(!marks.go_on_from(RANGE, ORIGIN, Timestamp(1)));
        marks.folded(RANGE, ORIGIN, Timestamp(10));
        marks.lift(RANGE, ORIGIN, Timestamp(10), Timestamp(20));
        marks.folded(RANGE, ORIGIN, Timestamp(40));
        assert!(!marks.go_on_from(RANGE, ORIGIN, Timestamp(41)), "the base does not have it");
        assert!(!marks.go_on_from(RANGE, ORIGIN, Timestamp(20)), "the stream is there already");
        let kept = |marks: &Watermarks| marks.kept(RANGE, ORIGIN).unwrap();
        assert_eq!(kept(&marks), (Timestamp(10), Timestamp(20)));
        assert!(marks.go_on_from(RANGE, ORIGIN, Timestamp(30)));
        assert_eq!(kept(&marks), (Timestamp(30), Timestamp(30)));
        assert_eq!(marks.of(RANGE, ORIGIN), Some(Timestamp(40)));
    }

    #[test]
    fn a_stream_is_held_whole_as_far_as_every_range_holds_it() {
        let mut marks = Watermarks::default();
        marks.folded(RANGE, ORIGIN, Timestamp(10));
        marks.folded(RangeId(5), ORIGIN, Timestamp(7));
        marks.folded(RangeId(6), NodeId(2), Timestamp(3));
        assert_eq!(marks.least(ORIGIN), Some(Timestamp(7)));
        let all = BTreeMap::from([(ORIGIN, Timestamp(7)), (NodeId(2), Timestamp(3))]);
        assert_eq!(marks.all_least(), all);
        marks.forget(RangeId(5));
        assert_eq!(marks.least(ORIGIN), Some(Timestamp(10)));
        assert_eq!(marks.least(NodeId(3)), None);
        assert_eq!(marks.origins(), BTreeSet::from([ORIGIN, NodeId(2)]));
    }

    #[test]
    fn the_mark_of_a_removed_origin_holds_back_nothing_of_other_ranges() {
        let mut marks = Watermarks::default();
        marks.folded(RANGE, ORIGIN, Timestamp(10));
        marks.folded(RangeId(5), ORIGIN, Timestamp(30));
        marks.folded(RANGE, NodeId(2), Timestamp(20));
        marks.retain_origins(RANGE, |origin| origin != ORIGIN);
        assert_eq!(marks.least(ORIGIN), Some(Timestamp(30)));
        assert_eq!(marks.of_range(RANGE).collect::<Vec<_>>(), [(NodeId(2), Timestamp(20))]);
        marks.folded(RANGE, ORIGIN, Timestamp(40));
        assert_eq!(marks.kept(RANGE, ORIGIN), Some((Timestamp(40), Timestamp(40))), "a new origin");
    }

    #[test]
    fn a_sealed_origin_s_mark_rises_and_is_not_waited_for() {
        let mut marks = Watermarks::default();
        marks.folded(RANGE, ORIGIN, Timestamp(10));
        marks.folded(RangeId(5), ORIGIN, Timestamp(30));
        marks.seal(RANGE, ORIGIN, true);
        assert!(marks.lift(RANGE, ORIGIN, Timestamp(10), Timestamp(20)));
        assert_eq!(marks.least(ORIGIN), Some(Timestamp(20)), "it may have been admitted again");
        assert_eq!(marks.taking_in(RANGE).count(), 0);
        assert_eq!(marks.taking(), BTreeSet::from([ORIGIN]));
        marks.seal(RangeId(5), ORIGIN, true);
        assert_eq!(marks.taking(), BTreeSet::new());
        marks.folded(RANGE, ORIGIN, Timestamp(40));
        marks.seal(RANGE, ORIGIN, false);
        assert_eq!(marks.taking_in(RANGE).collect::<Vec<_>>(), [(ORIGIN, Timestamp(40))]);
    }

    proptest! {
        #[test]
        fn passes_over_many_ranges_agree_with_single_steps(
            steps in proptest::collection::vec((0..3u8, 0..32u64, 0..9u64, 0..9u64), 0..60),
        ) {
            let mut marks = Watermarks::default();
            for (kind, bits, from, to) in steps {
                let (from, to) = (Timestamp(from), Timestamp(to));
                let named: BTreeSet<_> = (0..5).filter(|at| (bits >> at) & 1 == 1).map(RangeId).collect();
                match kind {
                    0 => marks.folded(RangeId(bits % 5), ORIGIN, to),
                    1 => marks.forget(RangeId(bits % 9)),
                    _ => {
                        let (mut single, mut whole) = (marks.clone(), true);
                        for range in &named {
                            whole &= single.lift(*range, ORIGIN, from, to) || single.of(*range, ORIGIN).is_none();
                        }
                        assert_eq!(marks.lift_all(&named, ORIGIN, from, to), whole);
                        assert_eq!(marks, single);
                    }
                }
                let of = |range| marks.of(range, ORIGIN);
                assert_eq!(marks.least(ORIGIN), (0..5).map(RangeId).filter_map(of).min());
                assert_eq!(marks.least_in(&named, ORIGIN), named.iter().copied().map(of).min().flatten());
            }
        }
    }
}
