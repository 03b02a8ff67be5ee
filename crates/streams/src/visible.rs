//! The prefix of each origin's stream that is visible to causal reads at a node (INV-7).
//!
//! ```text
//!   o's stream as held here:   ●────●────●────●────●──────┤ W (minimum over the ranges here)
//!                              └ visible ┘    └ it has a dependency that is not here yet
//!                                     V
//! ```
//!
//! A delta of another node becomes visible once all its dependencies are visible here. So data that a session
//! has read from a node's overlays never makes it wait at that node (pitfall 18). V is a prefix: one
//! timestamp for each origin and node, over all ranges served here (pitfall B13).

use std::collections::{BTreeMap, BTreeSet};

use latitude_types::{Dependencies, NodeId, OriginTimestamps, RangeId, Timestamp};

use crate::watermarks::Watermarks;

/// The visible watermark V of every origin at one node.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Visible {
    by_origin: BTreeMap<NodeId, Timestamp>,
    /// Deltas that are held and not visible yet, with their dependencies.
    waiting: BTreeMap<NodeId, BTreeMap<Timestamp, Waiting>>,
}

/// A delta that is held and not visible yet.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Waiting {
    range: RangeId,
    deps: Dependencies,
}

/// A missing dependency.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MissingDependency {
    /// The origin whose stream is behind.
    pub origin: NodeId,
    /// The origin timestamp up to which its stream is needed.
    pub up_to: Timestamp,
}

impl Visible {
    /// Records that a delta of another node in this range is held, or about to be.
    pub fn hold(
        &mut self,
        range: RangeId,
        origin: NodeId,
        origin_ts: Timestamp,
        deps: Dependencies,
    ) {
        if origin_ts > self.of(origin) {
            self.waiting.entry(origin).or_default().insert(origin_ts, Waiting { range, deps });
        }
    }

    /// Records that a range's base has folded an origin up to `up_to`. Every read sees these deltas.
    pub fn folded(&mut self, range: RangeId, origin: NodeId, up_to: Timestamp) {
        if let Some(waiting) = self.waiting.get_mut(&origin) {
            waiting.retain(|origin_ts, delta| delta.range != range || *origin_ts > up_to);
        }
    }

    /// Drops the waiting deltas of origins that a range's log has removed. The base has all their deltas.
    pub fn retain_origins(&mut self, range: RangeId, is_origin: impl Fn(NodeId) -> bool) {
        self.waiting.retain(|origin, waiting| {
            waiting.retain(|_, delta| delta.range != range || is_origin(*origin));
            !waiting.is_empty()
        });
    }

    /// Drops the waiting deltas of a range that has left this node. Their dependencies do not matter any
    /// more.
    pub fn forget(&mut self, range: RangeId) {
        self.waiting.retain(|_, waiting| {
            waiting.retain(|_, delta| delta.range != range);
            !waiting.is_empty()
        });
    }

    /// Advances this node's own stream to its durable frontier. A local write is accepted only after its
    /// dependencies are visible, so it is visible as soon as it is durable.
    pub fn advance_own(&mut self, node: NodeId, durable: Timestamp) {
        let visible = self.by_origin.entry(node).or_default();
        *visible = (*visible).max(durable);
    }

    /// Makes every delta visible whose dependencies are met. Returns whether any V advanced.
    ///
    /// - `own`: this node, whose stream advances through [`Visible::advance_own`].
    /// - `logs_met`: whether every replica here has the log entries in these dependencies.
    /// - `is_finished`: whether they have finished a coordinator's transactions from before a time. A dependency on its
    ///   decisions then needs no stream.
    pub fn advance(
        &mut self,
        own: NodeId,
        watermarks: &Watermarks,
        mut logs_met: impl FnMut(&Dependencies) -> bool,
        is_finished: impl Fn(NodeId, Timestamp) -> bool,
    ) -> bool {
        // Computed once for all deltas, because there may be many deltas and many ranges.
        let (least, unsealed) = (watermarks.all_least(), watermarks.unsealed());
        let mut any = false;
        loop {
            let mut again = false;
            for (origin, held) in least.iter().filter(|(origin, _)| **origin != own) {
                let (origin, held) = (*origin, *held);
                let mut up_to = held;
                while let Some((origin_ts, delta)) = self.first_waiting(origin) {
                    if origin_ts > held {
                        break;
                    }
                    let is_visible = |seen: &OriginTimestamps| {
                        self.deps_visible(origin, origin_ts, seen, &unsealed, watermarks)
                    };
                    let is_decided = |(coordinator, time)| {
                        is_visible(&OriginTimestamps::only(coordinator, time))
                            || is_finished(coordinator, time)
                    };
                    // The logs come before the decisions, because they bring the records.
                    let Waiting { deps, .. } = delta;
                    if !(is_visible(&deps.seen)
                        && logs_met(deps)
                        && deps.seen.decisions().all(is_decided))
                    {
                        up_to = Timestamp(origin_ts.0 - 1);
                        break;
                    }
                    self.waiting.entry(origin).or_default().pop_first();
                }
                if up_to > self.of(origin) {
                    self.by_origin.insert(origin, up_to);
                    again = true;
                }
            }
            any |= again;
            if !again {
                return any;
            }
        }
    }

    fn first_waiting(&self, origin: NodeId) -> Option<(Timestamp, &Waiting)> {
        let (origin_ts, delta) = self.waiting.get(&origin)?.first_key_value()?;
        Some((*origin_ts, delta))
    }

    /// Whether all local writes that a delta depends on are visible. Earlier deltas of its own stream count
    /// as visible, because deltas are checked in order.
    fn deps_visible(
        &self,
        origin: NodeId,
        origin_ts: Timestamp,
        seen: &OriginTimestamps,
        unsealed: &BTreeSet<NodeId>,
        watermarks: &Watermarks,
    ) -> bool {
        let own_is_before =
            |unmet: &MissingDependency| unmet.origin == origin && unmet.up_to < origin_ts;
        self.unmet(seen, unsealed.iter().copied())
            .all(|unmet| own_is_before(&unmet) || watermarks.waives(unmet.origin, unmet.up_to))
    }

    /// The dependencies in `seen` that are not visible here, for the streams of these origins.
    pub fn unmet(
        &self,
        seen: &OriginTimestamps,
        origins: impl IntoIterator<Item = NodeId>,
    ) -> impl Iterator<Item = MissingDependency> {
        origins.into_iter().filter_map(|origin| {
            let up_to = seen.of(origin);
            (up_to > self.of(origin)).then_some(MissingDependency { origin, up_to })
        })
    }

    /// The first dependency in `seen` that is not visible or not held in `range`.
    ///
    /// V alone does not prove that a range holds a delta: a replica that opens after V has advanced, as at a
    /// restart, begins with only its base. If an origin is sealed in the range, the base has all its deltas.
    ///
    /// `None` checks only V, for all ranges here, as for a remote delta. That suffices to pass dependencies on to a
    /// write or a session, because each later read checks its own range. So one late range does not block the others.
    ///
    /// `own` is this node. Every range here holds the whole visible part of its stream.
    pub fn unreadable(
        &self,
        own: NodeId,
        range: Option<RangeId>,
        seen: &OriginTimestamps,
        watermarks: &Watermarks,
    ) -> Option<MissingDependency> {
        let origins: Vec<_> = match range {
            Some(range) => watermarks.unsealed_in(range).map(|(origin, _)| origin).collect(),
            None => watermarks.unsealed().into_iter().collect(),
        };
        let is_needed = |unmet: &MissingDependency| !watermarks.waives(unmet.origin, unmet.up_to);
        if let Some(unmet) = self.unmet(seen, origins.iter().copied()).find(is_needed) {
            return Some(unmet);
        }
        let range = range?;
        origins.into_iter().filter(|origin| *origin != own).find_map(|origin| {
            let up_to = seen.of(origin);
            (watermarks.of(range, origin)? < up_to).then_some(MissingDependency { origin, up_to })
        })
    }

    /// V: the origin's stream is visible up to this origin timestamp.
    pub fn of(&self, origin: NodeId) -> Timestamp {
        self.by_origin.get(&origin).copied().unwrap_or_default()
    }

    /// The first invisible delta of each origin, with its dependencies. If it is held, they block the rest of
    /// the stream.
    pub fn blocked(&self) -> impl Iterator<Item = (NodeId, Timestamp, &Dependencies)> {
        let first = |waiting: &BTreeMap<Timestamp, Waiting>| waiting.keys().next().copied();
        self.waiting.iter().filter_map(move |(origin, waiting)| {
            let origin_ts = first(waiting)?;
            Some((*origin, origin_ts, &waiting[&origin_ts].deps))
        })
    }
}

#[cfg(test)]
mod tests {
    use latitude_types::{CommitTimestamp, Epoch};
    use proptest::prelude::*;

    use super::*;

    const HERE: NodeId = NodeId(9);
    const X: NodeId = NodeId(1);
    const Y: NodeId = NodeId(2);

    fn deps(seen: &[(NodeId, u64)]) -> Dependencies {
        let mut deps = Dependencies::default();
        seen.iter().for_each(|(node, at)| deps.seen.advance(*node, Timestamp(*at)));
        deps
    }

    fn watermarks(of: &[(u64, NodeId, u64)]) -> Watermarks {
        let mut watermarks = Watermarks::default();
        for (range, node, at) in of {
            watermarks.folded(RangeId(*range), *node, Timestamp(*at));
        }
        watermarks
    }

    #[test]
    fn a_dependency_on_a_decision_is_met_by_its_stream_or_by_the_finish() {
        for (held, is_finished, expected) in [(5, false, 19), (5, true, 30), (10, false, 30)] {
            let mut visible = Visible::default();
            visible.hold(RangeId(1), Y, Timestamp(20), deps(&[(X.decisions(), 10)]));
            let watermarks = watermarks(&[(1, X, held), (1, Y, 30)]);
            visible.advance(HERE, &watermarks, |_| true, |_, _| is_finished);
            assert_eq!(visible.of(Y), Timestamp(expected));
        }
    }

    #[test]
    fn a_delta_is_visible_once_its_dependencies_are() {
        let mut visible = Visible::default();
        visible.hold(RangeId(1), Y, Timestamp(20), deps(&[(X, 10)]));
        visible.advance(HERE, &watermarks(&[(1, X, 5), (1, Y, 30)]), |_| true, |_, _| true);
        assert_eq!((visible.of(X), visible.of(Y)), (Timestamp(5), Timestamp(19)));
        // X's stream arrives: both advance, Y because of X.
        visible.advance(HERE, &watermarks(&[(1, X, 12), (1, Y, 30)]), |_| true, |_, _| true);
        assert_eq!((visible.of(X), visible.of(Y)), (Timestamp(12), Timestamp(30)));
    }

    #[test]
    fn a_delta_waits_for_the_log_entries_that_it_depends_on() {
        let mut visible = Visible::default();
        let mut after = deps(&[]);
        after.add_log(RangeId(1), Epoch(1), CommitTimestamp { time: Timestamp(50), node: X });
        visible.hold(RangeId(1), Y, Timestamp(60), after);
        let watermarks = watermarks(&[(1, Y, 70)]);
        visible.advance(HERE, &watermarks, |deps| deps.log.is_empty(), |_, _| true);
        assert_eq!(visible.of(Y), Timestamp(59));
        assert!(visible.advance(HERE, &watermarks, |_| true, |_, _| true));
        assert_eq!(visible.of(Y), Timestamp(70));
        assert_eq!(visible.blocked().count(), 0);
    }

    /// Pitfall B13: if a stream arrives by two paths, only the prefix that both have delivered is visible.
    #[test]
    fn b13_one_number_for_all_ranges_served_here() {
        let mut visible = Visible::default();
        visible.hold(RangeId(1), Y, Timestamp(85), deps(&[]));
        visible.advance(HERE, &watermarks(&[(1, Y, 85), (2, Y, 80)]), |_| true, |_, _| true);
        assert_eq!(
            visible.of(Y),
            Timestamp(80),
            "a session that read 85 could not read the other range"
        );
    }

    /// After a restart one range is open and up to date before the other, and V advances. The other range
    /// still lacks writes that a session has seen, even if V covers them.
    #[test]
    fn a_range_that_opens_late_is_not_read_below_the_session() {
        let mut visible = Visible::default();
        let (first, late) = (RangeId(1), RangeId(2));
        let mut watermarks = watermarks(&[(1, Y, 100)]);
        visible.advance(HERE, &watermarks, |_| true, |_, _| true);
        watermarks.folded(late, Y, Timestamp(50));
        let seen = deps(&[(Y, 80)]).seen;
        let unreadable =
            |watermarks: &Watermarks, range| visible.unreadable(HERE, range, &seen, watermarks);
        assert_eq!(visible.of(Y), Timestamp(100));
        assert_eq!(unreadable(&watermarks, Some(first)), None);
        let unmet = Some(MissingDependency { origin: Y, up_to: Timestamp(80) });
        assert_eq!(
            (unreadable(&watermarks, Some(late)), unreadable(&watermarks, None)),
            (unmet, None)
        );
        watermarks.advance(late, Y, Timestamp(50), Timestamp(100));
        assert_eq!(
            (unreadable(&watermarks, Some(late)), unreadable(&watermarks, None)),
            (None, None)
        );
    }

    #[test]
    fn a_range_that_is_passed_blocks_only_its_own_reads() {
        let (mut visible, old, new) = (Visible::default(), RangeId(1), RangeId(2));
        let mut watermarks = watermarks(&[(1, Y, 100), (2, Y, 50)]);
        watermarks.let_pass(new, Y, Timestamp(80));
        visible.advance(HERE, &watermarks, |_| true, |_, _| true);
        assert_eq!(visible.of(Y), Timestamp(80));
        let seen = deps(&[(Y, 80)]).seen;
        let is_readable = |range| visible.unreadable(HERE, range, &seen, &watermarks).is_none();
        assert_eq!([None, Some(old), Some(new)].map(is_readable), [true, true, false]);
    }

    #[test]
    fn a_folded_delta_stops_waiting() {
        let mut visible = Visible::default();
        visible.hold(RangeId(1), Y, Timestamp(20), deps(&[(X, 10)]));
        let watermarks = watermarks(&[(1, X, 5), (1, Y, 30)]);
        visible.folded(RangeId(2), Y, Timestamp(25));
        assert!(visible.advance(HERE, &watermarks, |_| true, |_, _| true));
        assert_eq!(visible.of(Y), Timestamp(19));
        visible.folded(RangeId(1), Y, Timestamp(25));
        visible.advance(HERE, &watermarks, |_| true, |_, _| true);
        assert_eq!(visible.of(Y), Timestamp(30));
    }

    /// A keyspace is dropped while one of its deltas waits here: its dependencies will not arrive, and no
    /// fold includes it.
    #[test]
    fn a_delta_of_a_range_that_has_left_holds_nothing_back() {
        let mut visible = Visible::default();
        let (dropped, rest) = (RangeId(1), RangeId(2));
        visible.hold(dropped, Y, Timestamp(20), deps(&[(X, 10)]));
        visible.hold(rest, Y, Timestamp(25), deps(&[(X, 4)]));
        let mut watermarks = watermarks(&[(1, X, 5), (1, Y, 30), (2, X, 5), (2, Y, 30)]);
        visible.advance(HERE, &watermarks, |_| true, |_, _| true);
        assert_eq!(visible.of(Y), Timestamp(19));
        watermarks.forget(dropped);
        visible.forget(dropped);
        assert!(visible.advance(HERE, &watermarks, |_| true, |_, _| true));
        assert_eq!((visible.of(Y), visible.blocked().count()), (Timestamp(30), 0));
    }

    /// The base came from a snapshot taken after the removal, so no fold reports that the delta is in it.
    #[test]
    fn a_delta_of_a_removed_origin_holds_nothing_back() {
        let mut visible = Visible::default();
        let (left, other) = (RangeId(1), RangeId(2));
        visible.hold(left, Y, Timestamp(20), deps(&[(X, 10)]));
        visible.hold(other, Y, Timestamp(25), deps(&[(X, 4)]));
        let mut watermarks = watermarks(&[(1, X, 5), (1, Y, 20), (2, X, 5), (2, Y, 30)]);
        visible.advance(HERE, &watermarks, |_| true, |_, _| true);
        assert_eq!(visible.of(Y), Timestamp(19));
        watermarks.retain_origins(left, |origin| origin != Y);
        visible.retain_origins(left, |origin| origin != Y);
        assert!(visible.advance(HERE, &watermarks, |_| true, |_, _| true));
        assert_eq!((visible.of(Y), visible.blocked().count()), (Timestamp(30), 0));
    }

    /// Any write that a session has seen from a sealed origin is in the base, or belongs to another range.
    #[test]
    fn a_sealed_origin_is_waited_for_only_where_it_is_not_sealed() {
        let mut visible = Visible::default();
        let (sealed, other) = (RangeId(1), RangeId(2));
        let mut watermarks = watermarks(&[(1, X, 10), (2, X, 20), (1, Y, 50)]);
        watermarks.seal(sealed, X, true);
        visible.advance(HERE, &watermarks, |_| true, |_, _| true);
        let seen = deps(&[(X, 30)]).seen;
        let unmet = Some(MissingDependency { origin: X, up_to: Timestamp(30) });
        let unreadable =
            |watermarks: &Watermarks, range| visible.unreadable(HERE, range, &seen, watermarks);
        assert_eq!(unreadable(&watermarks, Some(sealed)), None);
        assert_eq!(
            (unreadable(&watermarks, Some(other)), unreadable(&watermarks, None)),
            (unmet, unmet)
        );
        watermarks.seal(other, X, true);
        assert_eq!(
            (unreadable(&watermarks, Some(other)), unreadable(&watermarks, None)),
            (None, None)
        );
        let mut follower = visible.clone();
        follower.hold(sealed, Y, Timestamp(40), deps(&[(X, 30)]));
        follower.advance(HERE, &watermarks, |_| true, |_, _| true);
        assert_eq!(follower.of(Y), Timestamp(50), "nothing of X can be missing");
        watermarks.folded(sealed, X, Timestamp(25));
        watermarks.seal(sealed, X, false);
        assert_eq!(unreadable(&watermarks, Some(sealed)), unmet, "it was admitted again");
    }

    /// A node that shares no range with this one sends nothing here, and no delta waits for its writes.
    #[test]
    fn an_origin_of_no_range_here_is_not_waited_for() {
        let mut visible = Visible::default();
        visible.hold(RangeId(1), Y, Timestamp(20), deps(&[(NodeId(7), 15)]));
        visible.advance(HERE, &watermarks(&[(1, Y, 30)]), |_| true, |_, _| true);
        assert_eq!(visible.of(Y), Timestamp(30));
    }

    proptest! {
        /// INV-7 by its definition: for any order of arrival, the dependencies of a visible delta are
        /// visible. Once all deltas are held, all are visible.
        #[test]
        fn visible_deltas_are_closed_over_their_dependencies(
            // Each delta: its origin, and the earlier ones that it depends on.
            deltas in prop::collection::vec((1u32..4, any::<u16>()), 1..16),
            arrivals in prop::collection::vec((1u32..4, 0u64..18), 1..20),
        ) {
            let mut writes: Vec<(NodeId, Timestamp, Dependencies)> = Vec::new();
            for (i, (origin, follows)) in deltas.iter().enumerate() {
                let mut deps = Dependencies::default();
                for (j, (of, at, earlier)) in writes.iter().enumerate() {
                    if follows >> j & 1 == 1 {
                        deps.join(earlier);
                        deps.seen.advance(*of, *at);
                    }
                }
                writes.push((NodeId(*origin), Timestamp(i as u64 + 1), deps));
            }
            let mut visible = Visible::default();
            let mut watermarks = Watermarks::default();
            (1..4).for_each(|node| watermarks.folded(RangeId(1), NodeId(node), Timestamp::ZERO));
            let all = arrivals.into_iter().chain((1..4).map(|node| (node, 18)));
            for (origin, to) in all {
                let (origin, to) = (NodeId(origin), Timestamp(to));
                let from = watermarks.of(RangeId(1), origin).unwrap();
                for (of, at, deps) in &writes {
                    if *of == origin && *at > from && *at <= to {
                        visible.hold(RangeId(1), origin, *at, deps.clone());
                    }
                }
                watermarks.advance(RangeId(1), origin, from, to);
                visible.advance(HERE, &watermarks, |_| true, |_, _| true);
                for (of, at, deps) in &writes {
                    if *at <= visible.of(*of) {
                        prop_assert!(visible.unmet(&deps.seen, watermarks.origins()).next().is_none());
                    }
                    prop_assert!(visible.of(*of) <= watermarks.of(RangeId(1), *of).unwrap());
                }
            }
            prop_assert!((1..4).all(|node| visible.of(NodeId(node)) == Timestamp(18)));
        }
    }
}
