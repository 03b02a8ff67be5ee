//! The causal dependencies of an operation: origin timestamps in the streams of local writes, and log commit
//! timestamps.
//!
//! ```text
//!   Dependencies ─┬─ seen: {node: origin_ts} + floor                local writes
//!                 └─ log:  (range, epoch, commit_ts) × 16 + floor   log entries: exact, or one bound for the rest
//! ```
//!
//! Both are lattices: [`Dependencies::join`] is commutative, associative and idempotent, and its result
//! includes every dependency of both arguments. A floor may overstate the dependencies, but never understates
//! them. This keeps the set small however many ranges a session uses.

use serde::{Deserialize, Serialize};

use crate::{CommitTimestamp, Epoch, NodeId, RangeId, Timestamp};

/// The maximum number of ranges that a dependency set tracks exactly.
pub const EXACT_RANGES_MAX: usize = 16;

/// An origin timestamp for each listed origin, and a floor for all other origins.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct OriginTimestamps {
    /// By origin, ascending; each above the floor.
    pub by_node: Vec<(NodeId, Timestamp)>,
    /// The origin timestamp for every other origin.
    pub floor: Timestamp,
}

impl OriginTimestamps {
    /// The origin timestamp in this origin's stream.
    pub fn of(&self, node: NodeId) -> Timestamp {
        match self.by_node.binary_search_by_key(&node, |(node, _)| *node) {
            Ok(at) => self.by_node[at].1.max(self.floor),
            Err(_) => self.floor,
        }
    }

    /// Advances the origin timestamp in this origin's stream to at least `origin_ts`.
    pub fn advance(&mut self, node: NodeId, origin_ts: Timestamp) {
        if origin_ts <= self.floor {
            return;
        }
        match self.by_node.binary_search_by_key(&node, |(node, _)| *node) {
            Ok(at) => self.by_node[at].1 = self.by_node[at].1.max(origin_ts),
            Err(at) => self.by_node.insert(at, (node, origin_ts)),
        }
    }

    /// Takes the maximum with `other` for every origin.
    pub fn join(&mut self, other: &Self) {
        self.floor = self.floor.max(other.floor);
        for (node, origin_ts) in &other.by_node {
            self.advance(*node, *origin_ts);
        }
        let floor = self.floor;
        self.by_node.retain(|(_, origin_ts)| *origin_ts > floor);
    }

    /// Drops origin timestamps at or below `stable`, which every node has. Returns whether anything was dropped.
    ///
    /// The floor is dropped only if every origin is stable up to it, including those that `stable` does not
    /// list.
    pub fn drop_up_to(&mut self, stable: &Self) -> bool {
        let before = (self.by_node.len(), self.floor);
        self.by_node.retain(|(node, origin_ts)| *origin_ts > stable.of(*node));
        if self.floor <= stable.floor {
            self.floor = Timestamp::ZERO;
        }
        before != (self.by_node.len(), self.floor)
    }

    /// The highest origin timestamp.
    pub fn highest(&self) -> Timestamp {
        self.by_node.iter().map(|(_, origin_ts)| *origin_ts).fold(self.floor, Timestamp::max)
    }
}

/// The causal dependencies of an operation.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Dependencies {
    /// Local writes.
    pub seen: OriginTimestamps,
    /// The exact log dependencies as (range, epoch, commit timestamp), sorted by range. All are above the
    /// floor.
    pub log: Vec<(RangeId, Epoch, CommitTimestamp)>,
    /// The commit timestamp for every other range.
    pub log_floor: CommitTimestamp,
}

impl Dependencies {
    /// The approximate memory of its lists, in bytes.
    pub fn size(&self) -> usize {
        self.log.len() * 24 + self.seen.by_node.len() * 16
    }

    /// Adds an entry of a range's log. The commit timestamp must be that of an entry that was seen: any other may block
    /// readers forever.
    pub fn add_log(&mut self, range: RangeId, epoch: Epoch, commit_ts: CommitTimestamp) {
        self.advance_log(range, epoch, commit_ts);
        self.trim_log();
    }

    /// Adds the dependencies of `other`.
    pub fn join(&mut self, other: &Self) {
        self.seen.join(&other.seen);
        self.log_floor = self.log_floor.max(other.log_floor);
        for (range, epoch, commit_ts) in &other.log {
            self.advance_log(*range, *epoch, *commit_ts);
        }
        self.trim_log();
    }

    /// Drops local writes at or below `stable`, and entries for which `is_applied` returns true: every
    /// replica of the range at that epoch has applied them.
    pub fn forget_stable(
        &mut self,
        stable: &OriginTimestamps,
        is_applied: impl Fn(RangeId, Epoch, CommitTimestamp) -> bool,
    ) {
        self.seen.drop_up_to(stable);
        self.log.retain(|(range, epoch, commit_ts)| !is_applied(*range, *epoch, *commit_ts));
    }

    /// The largest commit timestamp that it contains.
    pub fn log_highest(&self) -> CommitTimestamp {
        self.log
            .iter()
            .map(|(_, _, commit_ts)| *commit_ts)
            .fold(self.log_floor, CommitTimestamp::max)
    }

    fn advance_log(&mut self, range: RangeId, epoch: Epoch, commit_ts: CommitTimestamp) {
        if commit_ts <= self.log_floor {
            return;
        }
        match self.log.binary_search_by_key(&range, |(range, _, _)| *range) {
            Ok(at) => {
                let (_, known_epoch, known) = &mut self.log[at];
                // A range's epoch rises with its commit timestamps, so the larger commit timestamp has the later epoch.
                (*known, *known_epoch) = (*known, *known_epoch).max((commit_ts, epoch));
            }
            Err(at) => self.log.insert(at, (range, epoch, commit_ts)),
        }
    }

    /// Replaces the lowest commit timestamps with the floor. Using the highest ones would make every reader
    /// wait for the current time.
    fn trim_log(&mut self) {
        if self.log.len() > EXACT_RANGES_MAX {
            let mut timestamps: Vec<_> =
                self.log.iter().map(|(_, _, commit_ts)| *commit_ts).collect();
            timestamps.sort_unstable();
            self.log_floor =
                self.log_floor.max(timestamps[timestamps.len() - 1 - EXACT_RANGES_MAX]);
        }
        let floor = self.log_floor;
        self.log.retain(|(_, _, commit_ts)| *commit_ts > floor);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn origin_timestamps() -> impl Strategy<Value = OriginTimestamps> {
        (prop::collection::vec((1u32..6, 1u64..20), 0..6), 0u64..10).prop_map(|(raised, floor)| {
            let mut origin_timestamps =
                OriginTimestamps { by_node: vec![], floor: Timestamp(floor) };
            raised
                .iter()
                .for_each(|(node, at)| origin_timestamps.advance(NodeId(*node), Timestamp(*at)));
            origin_timestamps
        })
    }

    /// Generates sets in which some ranges repeat and the number of ranges can exceed the limit.
    fn dependency_sets() -> impl Strategy<Value = Dependencies> {
        let entry = (1u64..24, 1u32..3, 1u64..200, 1u32..4);
        (origin_timestamps(), prop::collection::vec(entry, 0..40)).prop_map(|(seen, entries)| {
            let mut deps = Dependencies { seen, ..Dependencies::default() };
            for (range, epoch, time, node) in entries {
                let commit_ts = CommitTimestamp { time: Timestamp(time), node: NodeId(node) };
                deps.add_log(RangeId(range), Epoch(epoch), commit_ts);
            }
            deps
        })
    }

    fn joined(a: &Dependencies, b: &Dependencies) -> Dependencies {
        let mut joined = a.clone();
        joined.join(b);
        joined
    }

    /// The commit timestamp that a dependency set requires of a range.
    fn demand(deps: &Dependencies, range: RangeId) -> CommitTimestamp {
        let exact = deps.log.iter().find(|(known, _, _)| *known == range);
        exact.map_or(deps.log_floor, |(_, _, commit_ts)| *commit_ts)
    }

    proptest! {
        #[test]
        fn dependency_sets_are_a_lattice(a in dependency_sets(), b in dependency_sets(), c in dependency_sets()) {
            prop_assert_eq!(joined(&a, &b), joined(&b, &a));
            prop_assert_eq!(joined(&joined(&a, &b), &c), joined(&a, &joined(&b, &c)));
            prop_assert_eq!(joined(&a, &a), a);
        }

        #[test]
        fn a_join_includes_the_dependencies_of_both(a in dependency_sets(), b in dependency_sets()) {
            let both = joined(&a, &b);
            for range in (1..26).map(RangeId) {
                prop_assert!(demand(&both, range) >= demand(&a, range).max(demand(&b, range)));
            }
            for node in (1..8).map(NodeId) {
                prop_assert_eq!(both.seen.of(node), a.seen.of(node).max(b.seen.of(node)));
            }
            prop_assert!(both.log.len() <= EXACT_RANGES_MAX);
            prop_assert!(both.log.iter().all(|(_, _, commit_ts)| *commit_ts > both.log_floor));
        }

        #[test]
        fn only_stable_timestamps_are_dropped(deps in origin_timestamps(), stable in origin_timestamps()) {
            let mut left = deps.clone();
            let dropped = left.drop_up_to(&stable);
            prop_assert_eq!(dropped, left != deps);
            for node in (1..8).map(NodeId) {
                let (before, after) = (deps.of(node), left.of(node));
                prop_assert!(after == before || before <= stable.of(node) && after <= before);
            }
            prop_assert!(left.by_node.iter().all(|(node, at)| *at > stable.of(*node)));
            prop_assert!(!left.drop_up_to(&stable), "there is nothing more to drop");
        }

        #[test]
        fn a_join_keeps_the_highest_commit_timestamp(a in dependency_sets(), b in dependency_sets()) {
            prop_assert_eq!(joined(&a, &b).log_highest(), a.log_highest().max(b.log_highest()));
        }
    }

    /// Pitfall B15: with the highest commit timestamps in the floor, every later reader would wait for the present.
    #[test]
    fn the_lowest_stamps_go_into_the_floor() {
        let mut deps = Dependencies::default();
        for range in 1..=20 {
            let commit_ts = CommitTimestamp { time: Timestamp(100 + range), node: NodeId(1) };
            deps.add_log(RangeId(range), Epoch(1), commit_ts);
        }
        assert_eq!(deps.log_floor.time, Timestamp(104));
        assert_eq!(deps.log.len(), EXACT_RANGES_MAX);
        assert_eq!(deps.log[0].0, RangeId(5));
    }
}
