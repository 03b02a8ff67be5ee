//! The causal dependencies of an operation: origin timestamps in the streams of local writes, and log commit
//! timestamps.
//!
//! ```text
//!   Dependencies ─┬─ seen:   {node: origin_ts} + floor         local writes
//!                 ├─ log:    {range: commit_ts}                log entries, exactly
//!                 └─ floors: {keyspace: commit_ts} + common    bounds for the log entries that are not listed
//! ```
//!
//! The result of [`Dependencies::join`] includes every dependency of both arguments. [`Dependencies::limit`] keeps a set
//! small however many ranges a session uses: a floor may overstate the dependencies, but never understates them.

mod decisions;
mod floors;
mod stored;

use serde::{Deserialize, Serialize};

pub use self::floors::Floors;
use crate::{CommitTimestamp, Epoch, KeyspaceId, NodeId, RangeId, Timestamp};

/// The most ranges that the dependencies of a row or a log write list exactly.
pub const EXACT_RANGES_MAX: usize = 16;

/// The most ranges that a node lists exactly in a token, or in the dependencies of a causal write.
pub const SESSION_RANGES_MAX: usize = 256;

/// The most ranges in any set. It is higher than [`SESSION_RANGES_MAX`], because a client that joins tokens knows no
/// keyspaces, and could only make a floor that covers all of them.
const JOINED_RANGES_MAX: usize = 2 * SESSION_RANGES_MAX;

/// An origin timestamp for each listed origin, and a floor for all other origins.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct OriginTimestamps {
    /// By origin, ascending; each above the floor.
    pub by_node: Vec<(NodeId, Timestamp)>,
    /// The origin timestamp for every other origin.
    pub floor: Timestamp,
}

impl OriginTimestamps {
    /// One origin timestamp of one origin.
    pub fn only(node: NodeId, origin_ts: Timestamp) -> Self {
        let mut only = Self::default();
        only.advance(node, origin_ts);
        only
    }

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
        self.by_node.retain(|(node, time)| *time > stable.of(*node).max(stable.of(node.origin())));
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

/// A dependency on the log of one range.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogDependency {
    /// The range.
    pub range: RangeId,
    /// Its epoch at the entry.
    pub epoch: Epoch,
    /// The commit timestamp of the entry.
    pub commit_ts: CommitTimestamp,
    /// The range's keyspace, if it is known: see [`Dependencies::name_keyspaces`].
    pub keyspace: Option<KeyspaceId>,
}

impl LogDependency {
    fn is_above(&self, floors: &Floors) -> bool {
        self.commit_ts > self.keyspace.map_or(floors.common(), |keyspace| floors.of(keyspace))
    }
}

/// The causal dependencies of an operation.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Dependencies {
    /// Local writes, and the [decisions](NodeId::decisions) of transactions.
    pub seen: OriginTimestamps,
    /// The exact log dependencies, sorted by range.
    pub log: Vec<LogDependency>,
    /// The bounds for all other log dependencies.
    pub floors: Floors,
}

impl Dependencies {
    /// The approximate memory of its lists, in bytes.
    pub fn size(&self) -> usize {
        size_of_val(&self.log[..])
            + size_of_val(self.floors.by_keyspace())
            + size_of_val(&self.seen.by_node[..])
    }

    /// The commit timestamp of a range's exact entry, or zero.
    pub fn exact(&self, range: RangeId) -> CommitTimestamp {
        let at = self.log.binary_search_by_key(&range, |entry| entry.range);
        at.map_or(CommitTimestamp::ZERO, |at| self.log[at].commit_ts)
    }

    /// Adds an entry of a range's log. The commit timestamp must be that of an entry that was seen: any other may block
    /// readers forever.
    pub fn add_log(&mut self, range: RangeId, epoch: Epoch, commit_ts: CommitTimestamp) {
        if range == stored::HEADING {
            // Only a forged token has this id. Like every unknown range, it counts for all ranges.
            return self.add_common_floor(commit_ts);
        }
        self.advance_log(LogDependency { range, epoch, commit_ts, keyspace: None });
        self.limit(JOINED_RANGES_MAX);
    }

    /// Adds all log entries of all keyspaces up to `floor`.
    pub fn add_common_floor(&mut self, floor: CommitTimestamp) {
        self.floors.raise_common(floor);
        self.drop_below_floors();
    }

    /// Adds the dependencies of `other`.
    pub fn join(&mut self, other: &Self) {
        self.seen.join(&other.seen);
        self.floors.join(&other.floors);
        other.log.iter().for_each(|entry| self.advance_log(*entry));
        self.drop_below_floors();
        self.limit(JOINED_RANGES_MAX);
    }

    /// Keeps at most `ranges_max` exact entries, and replaces the lowest ones with floors. A floor from the highest ones
    /// would make every reader wait for the current time (pitfall B15).
    pub fn limit(&mut self, ranges_max: usize) {
        let Some(last_excess) = self.log.len().checked_sub(ranges_max + 1) else { return };
        let mut timestamps: Vec<_> = self.log.iter().map(|entry| entry.commit_ts).collect();
        let cut = *timestamps.select_nth_unstable(last_excess).1;
        for entry in self.log.extract_if(.., |entry| entry.commit_ts <= cut) {
            match entry.keyspace {
                Some(keyspace) => self.floors.raise(keyspace, entry.commit_ts),
                None => self.floors.raise_common(entry.commit_ts),
            }
        }
        debug_assert!(self.log.len() <= ranges_max);
    }

    /// Records the keyspace of each exact entry, so that a floor which replaces it covers no other keyspace.
    pub fn name_keyspaces(&mut self, keyspace_of: impl Fn(RangeId) -> Option<KeyspaceId>) {
        for entry in &mut self.log {
            entry.keyspace = entry.keyspace.or_else(|| keyspace_of(entry.range));
        }
        self.drop_below_floors();
    }

    /// The dependencies that `known` does not include.
    pub fn beyond(&self, known: &Self) -> Self {
        let mut seen = self.seen.clone();
        seen.drop_up_to(&known.seen);
        let is_new = |entry: &&LogDependency| {
            entry.commit_ts > known.exact(entry.range) && entry.is_above(&known.floors)
        };
        let log = self.log.iter().filter(is_new).copied().collect();
        Self { seen, log, floors: self.floors.beyond(&known.floors) }
    }

    /// Drops local writes at or below `stable`, and entries for which `is_applied` returns true: every
    /// replica of the range at that epoch has applied them.
    pub fn forget_stable(
        &mut self,
        stable: &OriginTimestamps,
        is_applied: impl Fn(RangeId, Epoch, CommitTimestamp) -> bool,
    ) {
        self.seen.drop_up_to(stable);
        self.log.retain(|entry| !is_applied(entry.range, entry.epoch, entry.commit_ts));
    }

    /// The largest commit timestamp that it contains.
    pub fn log_highest(&self) -> CommitTimestamp {
        self.log.iter().map(|entry| entry.commit_ts).fold(self.floors.highest(), Ord::max)
    }

    fn advance_log(&mut self, entry: LogDependency) {
        if !entry.is_above(&self.floors) {
            return;
        }
        // Decoded entries arrive in order.
        if self.log.last().is_none_or(|last| last.range < entry.range) {
            return self.log.push(entry);
        }
        match self.log.binary_search_by_key(&entry.range, |known| known.range) {
            Ok(at) => {
                let known = &mut self.log[at];
                // A range's epoch rises with its commit timestamps, so the larger commit timestamp has the later epoch.
                (known.commit_ts, known.epoch) =
                    (known.commit_ts, known.epoch).max((entry.commit_ts, entry.epoch));
                known.keyspace = known.keyspace.or(entry.keyspace);
            }
            Err(at) => self.log.insert(at, entry),
        }
    }

    fn drop_below_floors(&mut self) {
        if !self.floors.is_empty() {
            self.log.retain(|entry| entry.is_above(&self.floors));
        }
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
            deps.limit(EXACT_RANGES_MAX);
            deps
        })
    }

    /// Spreads the ranges over more keyspaces than can have a floor.
    fn keyspace_of(range: RangeId) -> KeyspaceId {
        KeyspaceId(16 + range.0 as u32 % 11)
    }

    /// Generates sets with floors of keyspaces, in which only some entries name their keyspace.
    fn named_sets() -> impl Strategy<Value = Dependencies> {
        (dependency_sets(), 0u64..30, 0usize..16).prop_map(|(mut deps, known, ranges_max)| {
            deps.name_keyspaces(|range| (range.0 < known).then(|| keyspace_of(range)));
            deps.limit(ranges_max);
            deps
        })
    }

    /// One entry in each of these ranges, with rising commit timestamps from 101.
    fn in_ranges(count: u64) -> Dependencies {
        let mut deps = Dependencies::default();
        for range in 1..=count {
            let commit_ts = CommitTimestamp { time: Timestamp(100 + range), node: NodeId(1) };
            deps.add_log(RangeId(range), Epoch(1), commit_ts);
        }
        deps
    }

    fn joined(a: &Dependencies, b: &Dependencies) -> Dependencies {
        let mut joined = a.clone();
        joined.join(b);
        joined.limit(EXACT_RANGES_MAX);
        joined
    }

    /// The commit timestamp that a dependency set requires of a range.
    fn demand(deps: &Dependencies, range: RangeId) -> CommitTimestamp {
        deps.exact(range).max(deps.floors.of(keyspace_of(range)))
    }

    proptest! {
        #[test]
        fn dependency_sets_are_a_lattice(a in dependency_sets(), b in dependency_sets(), c in dependency_sets()) {
            prop_assert_eq!(joined(&a, &b), joined(&b, &a));
            prop_assert_eq!(joined(&joined(&a, &b), &c), joined(&a, &joined(&b, &c)));
            prop_assert_eq!(joined(&a, &a), a);
        }

        #[test]
        fn a_join_includes_the_dependencies_of_both(a in named_sets(), b in named_sets()) {
            let both = joined(&a, &b);
            for range in (1..26).map(RangeId) {
                prop_assert!(demand(&both, range) >= demand(&a, range).max(demand(&b, range)));
            }
            for node in (1..8).map(NodeId) {
                prop_assert_eq!(both.seen.of(node), a.seen.of(node).max(b.seen.of(node)));
            }
            prop_assert!(both.log.len() <= EXACT_RANGES_MAX);
            prop_assert!(both.log.iter().all(|entry| entry.is_above(&both.floors)));
        }

        #[test]
        fn a_shorter_form_loses_no_dependency(deps in named_sets(), ranges_max in 0usize..16) {
            let mut limited = deps.clone();
            limited.name_keyspaces(|range| Some(keyspace_of(range)));
            limited.limit(ranges_max);
            for range in (1..26).map(RangeId) {
                prop_assert!(demand(&limited, range) >= demand(&deps, range));
            }
        }

        #[test]
        fn each_dependency_is_known_or_beyond_the_known(deps in named_sets(), known in named_sets()) {
            let new = deps.beyond(&known);
            for range in (1..26).map(RangeId) {
                prop_assert!(demand(&new, range).max(demand(&known, range)) >= demand(&deps, range));
            }
            prop_assert_eq!(deps.beyond(&deps), Dependencies::default());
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
        let mut deps = in_ranges(20);
        deps.limit(EXACT_RANGES_MAX);
        assert_eq!(deps.floors.common().time, Timestamp(104));
        assert_eq!(deps.log.len(), EXACT_RANGES_MAX);
        assert_eq!(deps.log[0].range, RangeId(5));
    }

    #[test]
    fn only_the_ninth_keyspace_makes_a_floor_for_all() {
        for (keyspaces, common) in [(8, 0), (9, 101)] {
            let mut deps = in_ranges(keyspaces);
            deps.name_keyspaces(|range| Some(keyspace_of(range)));
            deps.limit(0);
            assert_eq!(deps.floors.of(keyspace_of(RangeId(8))).time, Timestamp(108));
            assert_eq!(deps.floors.of(KeyspaceId::DEFAULT).time, Timestamp(common));
            assert_eq!(deps.floors.of(KeyspaceId::META), CommitTimestamp::ZERO);
        }
    }

    #[test]
    fn no_set_lists_more_than_512_ranges() {
        assert!(in_ranges(512).floors.is_empty());
        let deps = in_ranges(513);
        assert_eq!((deps.log.len(), deps.floors.common().time), (512, Timestamp(101)));
    }
}
