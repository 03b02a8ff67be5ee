//! The prefix of each origin's stream that a node holds, for each range (INV-6).

mod column;
mod newcomers;
mod readmissions;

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
/// still advances: it may be admitted again, and accept more writes, before this node learns of that. For the same
/// reason, a member has a watermark before its first admission: see [`Watermarks::follow_newcomer`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Watermarks {
    /// No column is empty.
    origins: BTreeMap<NodeId, Column>,
    /// The readmissions that this node has confirmed and not applied, each with its clock at that time.
    expected: BTreeMap<(NodeId, RangeId), Timestamp>,
}

/// `above` ≤ `streamed` ≤ `up_to`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Watermark {
    /// The store has every delta of (`above`, `streamed`].
    above: Timestamp,
    streamed: Timestamp,
    /// W.
    up_to: Timestamp,
    standing: Standing,
    /// Dependencies up to here need nothing from the stream in this range. Above W only for a newcomer.
    waived: Timestamp,
    /// The stream may become visible up to here without waiting for this range. Unlike with `waived`, a dependency on
    /// the stream in this range is still unmet.
    passed: Timestamp,
}

/// The role of a stream's node in a range, according to the base.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Standing {
    /// A member that is not admitted yet.
    Newcomer,
    Unsealed,
    /// The base has all its deltas.
    Sealed,
}

impl Watermarks {
    /// Records that a range's base has folded an origin up to `up_to`. The first call for an origin adds it
    /// to the range, or ends its time as a newcomer.
    pub fn folded(&mut self, range: RangeId, origin: NodeId, up_to: Timestamp) {
        let column = self.origins.entry(origin).or_default();
        column.add(range, Watermark::new(up_to, Standing::Unsealed));
        column.change(range, |watermark| {
            watermark.up_to = watermark.up_to.max(up_to);
            if watermark.standing == Standing::Newcomer {
                watermark.admit(up_to);
            }
        });
    }

    /// Sets whether an origin of a range is sealed there.
    pub fn seal(&mut self, range: RangeId, origin: NodeId, sealed: bool) {
        let standing = if sealed { Standing::Sealed } else { Standing::Unsealed };
        self.change(range, origin, |watermark| watermark.standing = standing);
    }

    /// Lets V pass a range up to `up_to`, as it did before a restart because the range opened late. Reads in the range
    /// still wait for W.
    pub fn let_pass(&mut self, range: RangeId, origin: NodeId, up_to: Timestamp) {
        self.change(range, origin, |watermark| watermark.passed = up_to);
    }

    /// The origins whose V cannot pass their W in a range, with that W. It omits newcomers, and origins whose W is
    /// below the time of [`Watermarks::let_pass`].
    pub fn limiting_in(&self, range: RangeId) -> impl Iterator<Item = (NodeId, Timestamp)> {
        self.watermarks_in(range)
            .filter(|(_, mark)| mark.standing != Standing::Newcomer && mark.passed <= mark.up_to)
            .map(|(origin, watermark)| (origin, watermark.up_to))
    }

    /// Records that the store may lack an origin's deltas in a range up to `up_to`, because they were folded
    /// and dropped.
    pub fn dropped(&mut self, range: RangeId, origin: NodeId, up_to: Timestamp) {
        self.change(range, origin, |watermark| {
            // Only deltas that are held can have been dropped.
            watermark.above = watermark.above.max(up_to.min(watermark.up_to));
            watermark.streamed = watermark.streamed.max(watermark.above);
        });
    }

    /// Records that every delta of the origin in the range in (`from`, `to`] is held durably, and stored if
    /// it is above the end of [`Watermarks::stored`]. Returns `false`, without effect, if there is a gap
    /// between the watermark and `from`, or if the range does not have the origin.
    pub fn advance(
        &mut self,
        range: RangeId,
        origin: NodeId,
        from: Timestamp,
        to: Timestamp,
    ) -> bool {
        self.change(range, origin, |watermark| watermark.advance(from, to)).unwrap_or(false)
    }

    /// Advances the watermarks of all `ranges` that have the origin, in one pass. Returns `false` if one has
    /// a gap.
    pub fn advance_all(
        &mut self,
        ranges: &BTreeSet<RangeId>,
        origin: NodeId,
        from: Timestamp,
        to: Timestamp,
    ) -> bool {
        let (mut is_listed, mut whole) = (among(ranges), true);
        if let Some(column) = self.origins.get_mut(&origin) {
            column.change_all(|range, watermark| {
                whole &= !is_listed(range) || watermark.advance(from, to)
            });
        }
        whole
    }

    /// Skips the stream ahead to `from`, because the sender has dropped the part before it. The base must
    /// have that part. Returns `false`, without effect, if it does not.
    pub fn skip_to(&mut self, range: RangeId, origin: NodeId, from: Timestamp) -> bool {
        let skips = self
            .watermark(range, origin)
            .is_some_and(|watermark| watermark.streamed < from && from <= watermark.up_to);
        if skips {
            self.change(range, origin, |watermark| watermark.skip_to(from));
        }
        skips
    }

    fn watermark(&self, range: RangeId, origin: NodeId) -> Option<&Watermark> {
        self.origins.get(&origin)?.get(range)
    }

    fn watermarks_in(&self, range: RangeId) -> impl Iterator<Item = (NodeId, &Watermark)> {
        self.origins.iter().filter_map(move |(origin, column)| Some((*origin, column.get(range)?)))
    }

    fn change<T>(
        &mut self,
        range: RangeId,
        origin: NodeId,
        change: impl FnOnce(&mut Watermark) -> T,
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
        self.expected.retain(|(origin, of), _| *of != range || is_origin(*origin));
    }

    /// Drops the watermarks of a range that has left this node.
    pub fn forget(&mut self, range: RangeId) {
        self.retain_origins(range, |_| false);
    }

    /// W; `None` if the range is not served here, or does not have the origin.
    pub fn of(&self, range: RangeId, origin: NodeId) -> Option<Timestamp> {
        Some(self.watermark(range, origin)?.up_to)
    }

    /// The part of an origin's stream in a range that is stored completely, and can be relayed: (`above`,
    /// `streamed`] (INV-6: nothing is sent from below a dropped delta). The subscription continues from its
    /// end. `None` if the range is not here, or does not have the origin.
    pub fn stored(&self, range: RangeId, origin: NodeId) -> Option<(Timestamp, Timestamp)> {
        let Watermark { above, streamed, .. } = *self.watermark(range, origin)?;
        Some((above, streamed))
    }

    /// The lowest watermark of an origin over all ranges here that have it. That limits its V. The waived
    /// part of a newcomer's stream counts as held.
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
        let (mut is_listed, mut found) = (among(ranges), 0);
        let listed = self.of_origin(origin).filter(|(range, _)| is_listed(*range));
        let least = listed.map(|(_, up_to)| up_to).inspect(|_| found += 1).min();
        least.filter(|_| found == ranges.len())
    }

    /// The ranges that have an origin, in order, with their watermarks.
    pub fn of_origin(&self, origin: NodeId) -> impl Iterator<Item = (RangeId, Timestamp)> {
        let watermarks = self.origins.get(&origin).map(Column::all).unwrap_or_default();
        watermarks.iter().map(|(range, watermark)| (*range, watermark.up_to))
    }

    /// The origins that are unsealed, newcomers or about to be readmitted in at least one range here.
    pub fn unsealed(&self) -> BTreeSet<NodeId> {
        let is_unsealed = |column: &Column| {
            column.all().iter().any(|(_, watermark)| watermark.standing != Standing::Sealed)
        };
        self.origins
            .iter()
            .filter(|(_, column)| is_unsealed(column))
            .map(|(origin, _)| *origin)
            .chain(self.expected.keys().map(|(origin, _)| *origin))
            .collect()
    }

    /// The unsealed origins of a range, with their watermarks.
    pub fn unsealed_in(&self, range: RangeId) -> impl Iterator<Item = (NodeId, Timestamp)> {
        self.watermarks_in(range)
            .filter(|(_, watermark)| watermark.standing == Standing::Unsealed)
            .map(|(origin, watermark)| (origin, watermark.up_to))
    }

    /// Every origin of any range here.
    pub fn origins(&self) -> BTreeSet<NodeId> {
        self.origins.keys().copied().collect()
    }

    /// The origins and newcomers of a range, with their watermarks.
    pub fn of_range(&self, range: RangeId) -> impl Iterator<Item = (NodeId, Timestamp)> {
        self.watermarks_in(range).map(|(origin, watermark)| (origin, watermark.up_to))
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

impl Watermark {
    fn new(up_to: Timestamp, standing: Standing) -> Self {
        let (waived, passed) = (Timestamp::ZERO, Timestamp::ZERO);
        Self { above: up_to, streamed: up_to, up_to, standing, waived, passed }
    }

    /// The highest V that this range allows.
    fn limit(&self) -> Timestamp {
        self.up_to.max(self.waived).max(self.passed)
    }

    fn advance(&mut self, from: Timestamp, to: Timestamp) -> bool {
        let follows = from <= self.up_to;
        if follows {
            self.skip_to(from);
            self.streamed = self.streamed.max(to);
            self.up_to = self.up_to.max(to);
        }
        follows
    }

    /// Continues the stored part at `from`. If that leaves a gap, the deltas before the gap cannot be
    /// relayed.
    fn skip_to(&mut self, from: Timestamp) {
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
        Skip,
    }

    fn act() -> impl Strategy<Value = Act> {
        prop_oneof![3 => Just(Act::Stretch), 2 => Just(Act::Fold), 1 => Just(Act::Drop), 1 => Just(Act::Skip)]
    }

    proptest! {
        /// INV-6 by its definition, with stretches that arrive in any order, repeatedly, or not at all.
        #[test]
        fn every_delta_up_to_the_watermark_is_held(
            deltas in prop::collection::btree_set(1u64..50, 0..20),
            messages in prop::collection::vec((0u64..50, 0u64..20, act()), 1..30),
        ) {
            let mut watermarks = Watermarks::default();
            watermarks.folded(RANGE, ORIGIN, Timestamp::ZERO);
            let mut base: BTreeSet<u64> = BTreeSet::new();
            let mut stored: BTreeSet<u64> = BTreeSet::new();
            for (at, len, act) in messages {
                let to = at + len;
                let watermark = watermarks.of(RANGE, ORIGIN).unwrap().0;
                let streamed = watermarks.stored(RANGE, ORIGIN).unwrap().1.0;
                match act {
                    Act::Fold => {
                        // A base that has folded up to `at` has every delta up to there.
                        base.extend(deltas.range(..=at));
                        watermarks.folded(RANGE, ORIGIN, Timestamp(at));
                    }
                    Act::Drop => {
                        let folded = base.last().copied().unwrap_or_default();
                        stored.retain(|origin_ts| *origin_ts > at.min(folded));
                        watermarks.dropped(RANGE, ORIGIN, Timestamp(at));
                    }
                    Act::Skip => {
                        let skips = watermarks.skip_to(RANGE, ORIGIN, Timestamp(at));
                        prop_assert_eq!(skips, streamed < at && at <= watermark);
                    }
                    Act::Stretch => {
                        // Deltas that already arrived by the stream are not stored again; those that arrived
                        // by the log are.
                        let new = |origin_ts: &&u64| (at + 1..=to).contains(*origin_ts) && **origin_ts > streamed;
                        stored.extend(deltas.iter().filter(new));
                        watermarks.advance(RANGE, ORIGIN, Timestamp(at), Timestamp(to));
                    }
                }
                let now = watermarks.of(RANGE, ORIGIN).unwrap().0;
                prop_assert!(now >= watermark);
                let is_held = |origin_ts: &u64| base.contains(origin_ts) || stored.contains(origin_ts);
                prop_assert!(deltas.range(..=now).all(is_held));
                let (above, streamed) = watermarks.stored(RANGE, ORIGIN).unwrap();
                prop_assert!(above <= streamed && streamed.0 <= now);
                if above < streamed {
                    let mut relayed = deltas.range(above.0 + 1..=streamed.0);
                    prop_assert!(relayed.all(|origin_ts| stored.contains(origin_ts)));
                }
            }
        }
    }

    #[test]
    fn a_stretch_after_a_gap_does_not_advance_the_watermark() {
        let mut watermarks = Watermarks::default();
        assert!(
            !watermarks.advance(RANGE, ORIGIN, Timestamp(0), Timestamp(9)),
            "an origin that was not admitted"
        );
        watermarks.folded(RANGE, ORIGIN, Timestamp(10));
        assert!(!watermarks.advance(RANGE, ORIGIN, Timestamp(11), Timestamp(20)));
        assert!(watermarks.advance(RANGE, ORIGIN, Timestamp(5), Timestamp(20)));
        assert!(
            watermarks.advance(RANGE, ORIGIN, Timestamp(5), Timestamp(15)),
            "known already, and no gap"
        );
        assert_eq!(watermarks.of(RANGE, ORIGIN), Some(Timestamp(20)));
    }

    /// Pitfall B16: a relay does not offer deltas that it has dropped or never stored.
    #[test]
    fn b16_deltas_from_the_log_are_not_relayed() {
        let mut watermarks = Watermarks::default();
        watermarks.folded(RANGE, ORIGIN, Timestamp(10));
        watermarks.advance(RANGE, ORIGIN, Timestamp(10), Timestamp(30));
        let kept = |watermarks: &Watermarks| watermarks.stored(RANGE, ORIGIN).unwrap();
        assert_eq!(kept(&watermarks), (Timestamp(10), Timestamp(30)));
        watermarks.folded(RANGE, ORIGIN, Timestamp(20));
        assert_eq!(kept(&watermarks), (Timestamp(10), Timestamp(30)), "stored, folded or not");
        watermarks.dropped(RANGE, ORIGIN, Timestamp(15));
        assert_eq!(kept(&watermarks), (Timestamp(15), Timestamp(30)));
        assert!(watermarks.advance(RANGE, ORIGIN, Timestamp(10), Timestamp(35)));
        assert_eq!(
            kept(&watermarks),
            (Timestamp(15), Timestamp(35)),
            "dropped deltas do not come back"
        );
        watermarks.dropped(RANGE, ORIGIN, Timestamp(36));
        assert_eq!(
            kept(&watermarks),
            (Timestamp(35), Timestamp(35)),
            "only held deltas are dropped"
        );
        assert_eq!(watermarks.stored(RangeId(6), ORIGIN), None);
    }

    /// The log may be ahead of the stream at any fold, even an empty one.
    #[test]
    fn a_fold_ahead_of_the_stream_keeps_the_stored_part() {
        let mut watermarks = Watermarks::default();
        watermarks.folded(RANGE, ORIGIN, Timestamp(10));
        watermarks.advance(RANGE, ORIGIN, Timestamp(10), Timestamp(30));
        watermarks.folded(RANGE, ORIGIN, Timestamp(40));
        let both = |watermarks: &Watermarks| {
            (watermarks.stored(RANGE, ORIGIN).unwrap(), watermarks.of(RANGE, ORIGIN).unwrap())
        };
        let at = Timestamp;
        assert_eq!(both(&watermarks), ((at(10), at(30)), at(40)));
        assert!(watermarks.advance(RANGE, ORIGIN, at(30), at(35)));
        assert_eq!(both(&watermarks), ((at(10), at(35)), at(40)));
        assert!(watermarks.advance(RANGE, ORIGIN, at(35), at(50)));
        assert_eq!(both(&watermarks), ((at(10), at(50)), at(50)));
        // This stretch begins at the fold, above the end of the stream. The stored part before it is
        // incomplete.
        watermarks.folded(RANGE, ORIGIN, at(70));
        assert!(watermarks.advance(RANGE, ORIGIN, at(60), at(80)));
        assert_eq!(both(&watermarks), ((at(60), at(80)), at(80)));
    }

    #[test]
    fn a_stream_skips_ahead_only_if_the_base_covers_the_gap() {
        let mut watermarks = Watermarks::default();
        assert!(!watermarks.skip_to(RANGE, ORIGIN, Timestamp(1)));
        watermarks.folded(RANGE, ORIGIN, Timestamp(10));
        watermarks.advance(RANGE, ORIGIN, Timestamp(10), Timestamp(20));
        watermarks.folded(RANGE, ORIGIN, Timestamp(40));
        assert!(!watermarks.skip_to(RANGE, ORIGIN, Timestamp(41)), "the base does not have it");
        assert!(!watermarks.skip_to(RANGE, ORIGIN, Timestamp(20)), "the stream is there already");
        let kept = |watermarks: &Watermarks| watermarks.stored(RANGE, ORIGIN).unwrap();
        assert_eq!(kept(&watermarks), (Timestamp(10), Timestamp(20)));
        assert!(watermarks.skip_to(RANGE, ORIGIN, Timestamp(30)));
        assert_eq!(kept(&watermarks), (Timestamp(30), Timestamp(30)));
        assert_eq!(watermarks.of(RANGE, ORIGIN), Some(Timestamp(40)));
    }

    #[test]
    fn a_stream_is_complete_up_to_its_lowest_watermark() {
        let mut watermarks = Watermarks::default();
        watermarks.folded(RANGE, ORIGIN, Timestamp(10));
        watermarks.folded(RangeId(5), ORIGIN, Timestamp(7));
        watermarks.folded(RangeId(6), NodeId(2), Timestamp(3));
        assert_eq!(watermarks.least(ORIGIN), Some(Timestamp(7)));
        let all = BTreeMap::from([(ORIGIN, Timestamp(7)), (NodeId(2), Timestamp(3))]);
        assert_eq!(watermarks.all_least(), all);
        watermarks.forget(RangeId(5));
        assert_eq!(watermarks.least(ORIGIN), Some(Timestamp(10)));
        assert_eq!(watermarks.least(NodeId(3)), None);
        assert_eq!(watermarks.origins(), BTreeSet::from([ORIGIN, NodeId(2)]));
    }

    #[test]
    fn the_watermark_of_a_removed_origin_does_not_block_other_ranges() {
        let mut watermarks = Watermarks::default();
        watermarks.folded(RANGE, ORIGIN, Timestamp(10));
        watermarks.folded(RangeId(5), ORIGIN, Timestamp(30));
        watermarks.folded(RANGE, NodeId(2), Timestamp(20));
        watermarks.retain_origins(RANGE, |origin| origin != ORIGIN);
        assert_eq!(watermarks.least(ORIGIN), Some(Timestamp(30)));
        assert_eq!(watermarks.of_range(RANGE).collect::<Vec<_>>(), [(NodeId(2), Timestamp(20))]);
        watermarks.folded(RANGE, ORIGIN, Timestamp(40));
        assert_eq!(
            watermarks.stored(RANGE, ORIGIN),
            Some((Timestamp(40), Timestamp(40))),
            "a new origin"
        );
    }

    #[test]
    fn the_watermark_of_a_sealed_origin_advances_and_is_not_waited_for() {
        let mut watermarks = Watermarks::default();
        watermarks.folded(RANGE, ORIGIN, Timestamp(10));
        watermarks.folded(RangeId(5), ORIGIN, Timestamp(30));
        watermarks.seal(RANGE, ORIGIN, true);
        assert!(watermarks.advance(RANGE, ORIGIN, Timestamp(10), Timestamp(20)));
        assert_eq!(
            watermarks.least(ORIGIN),
            Some(Timestamp(20)),
            "it may have been admitted again"
        );
        assert_eq!(watermarks.unsealed_in(RANGE).count(), 0);
        assert_eq!(watermarks.unsealed(), BTreeSet::from([ORIGIN]));
        watermarks.seal(RangeId(5), ORIGIN, true);
        assert_eq!(watermarks.unsealed(), BTreeSet::new());
        watermarks.folded(RANGE, ORIGIN, Timestamp(40));
        watermarks.seal(RANGE, ORIGIN, false);
        assert_eq!(watermarks.unsealed_in(RANGE).collect::<Vec<_>>(), [(ORIGIN, Timestamp(40))]);
    }

    proptest! {
        #[test]
        fn passes_over_many_ranges_agree_with_single_steps(
            steps in proptest::collection::vec((0..3u8, 0..32u64, 0..9u64, 0..9u64), 0..60),
        ) {
            let mut watermarks = Watermarks::default();
            for (kind, bits, from, to) in steps {
                let (from, to) = (Timestamp(from), Timestamp(to));
                let listed: BTreeSet<_> = (0..5).filter(|at| (bits >> at) & 1 == 1).map(RangeId).collect();
                match kind {
                    0 => watermarks.folded(RangeId(bits % 5), ORIGIN, to),
                    1 => watermarks.forget(RangeId(bits % 9)),
                    _ => {
                        let (mut single, mut whole) = (watermarks.clone(), true);
                        for range in &listed {
                            whole &= single.advance(*range, ORIGIN, from, to) || single.of(*range, ORIGIN).is_none();
                        }
                        assert_eq!(watermarks.advance_all(&listed, ORIGIN, from, to), whole);
                        assert_eq!(watermarks, single);
                    }
                }
                let of = |range| watermarks.of(range, ORIGIN);
                assert_eq!(watermarks.least(ORIGIN), (0..5).map(RangeId).filter_map(of).min());
                assert_eq!(watermarks.least_in(&listed, ORIGIN), listed.iter().copied().map(of).min().flatten());
            }
        }
    }
}
