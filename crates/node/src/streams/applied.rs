//! Tracks how far every replica of this node's ranges has applied its log. Tokens and dependency sets omit
//! the entries that all replicas have applied.
//!
//! ```text
//!   applied ─▶ persisted ─▶ reported with each pull ─▶ minimum of all replicas = applied by all ─▶ tokens omit it
//!                  │
//!                  └─ after a restart, no session is served below the reported commit timestamp
//! ```
//!
//! The persisted rows share a write-ahead log with the applied state, so a restart never finds less than the
//! node reported. A replica that leaves the node and returns can be behind its reports. Sessions then wait
//! until it catches up.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use latitude_directory::{Directory, Retired};
use latitude_rpc::pb::peer as pb;
use latitude_storage::{Batch, Column, Engine, key};
use latitude_streams::{Applied, Members};
use latitude_types::{CommitTimestamp, NodeId, RangeId, Timestamp};

use super::Streams;
use super::checkpoint::Checkpoint;

/// The applied commit timestamps of this node and its peers.
#[derive(Default)]
pub(super) struct Logs {
    /// For each range on this node: the checkpoint that last changed it, and its persisted commit timestamp.
    persisted: BTreeMap<RangeId, (u64, CommitTimestamp)>,
    /// The number of the last checkpoint.
    number: u64,
    /// Commit timestamps that an earlier incarnation or replica reported, and that the current replica has
    /// not reached.
    behind: BTreeMap<RangeId, CommitTimestamp>,
    /// The commit timestamps that each node has reported.
    reported: Applied,
    by_all: Arc<AppliedByAll>,
    /// The directory version that `by_all` was computed for. `None`: reports or members have changed since.
    computed_for: Option<u64>,
}

/// For each range on this node, the commit timestamp that all its replicas have applied.
#[derive(Default)]
pub(crate) struct AppliedByAll(BTreeMap<RangeId, CommitTimestamp>);

impl AppliedByAll {
    /// Whether every replica of a range has applied its log up to this commit timestamp.
    pub(crate) fn have(&self, range: RangeId, at: CommitTimestamp) -> bool {
        self.0.get(&range).is_some_and(|commit_ts| at <= *commit_ts)
    }
}

impl Logs {
    pub(super) fn load(engine: &dyn Engine) -> Result<Self, String> {
        let mut logs = Self::default();
        for row in engine.scan(Column::Node, key::node::all_applied().into()) {
            let (row_key, row) = row.map_err(|error| error.to_string())?;
            let range = key::node::decode_applied(&row_key)
                .ok_or("the store has a corrupt key of an applied commit timestamp")?;
            logs.behind.insert(range, decode(&row)?);
        }
        Ok(logs)
    }

    /// Returns the commit timestamps in `applied` that need to be persisted. Removes ranges that have caught
    /// up from `behind`.
    pub(super) fn unpersisted(
        &mut self,
        mut applied: BTreeMap<RangeId, CommitTimestamp>,
    ) -> BTreeMap<RangeId, CommitTimestamp> {
        let Self { persisted, behind, .. } = self;
        behind
            .retain(|range, reported| applied.get(range).is_none_or(|applied| applied < reported));
        applied.retain(|range, applied| {
            let persisted =
                persisted.get(range).map(|(_, persisted)| *persisted).unwrap_or_default();
            // For a range that is behind, the store already has a higher timestamp.
            *applied > persisted && !behind.contains_key(range)
        });
        applied
    }

    /// Records that a checkpoint has persisted `updates`.
    pub(super) fn on_persisted(&mut self, updates: BTreeMap<RangeId, CommitTimestamp>) {
        if updates.is_empty() {
            return;
        }
        self.invalidate();
        self.number += 1;
        let number = self.number;
        self.persisted.extend(updates.into_iter().map(|(range, at)| (range, (number, at))));
    }

    /// Records that a range's replica has left this node. Its last report also binds a later replica.
    pub(super) fn leave(&mut self, range: RangeId) {
        self.invalidate();
        if let Some((_, reported)) = self.persisted.remove(&range) {
            self.behind.insert(range, reported);
        }
    }

    /// Forgets the reports about retired ranges. Any other range may return to this node.
    pub(super) fn forget_retired(&mut self, retired: &Retired) {
        self.invalidate();
        self.behind.retain(|range, _| !retired.has_range(*range));
        self.reported.retain_nodes(|node| !retired.has_node(node));
    }

    /// Marks `by_all` as outdated.
    pub(super) fn invalidate(&mut self) {
        self.computed_for = None;
    }

    /// Recomputes `by_all` from the reports and the members, if it is outdated.
    fn recompute(&mut self, here: NodeId, directory: &Directory, members: &Members) {
        if self.computed_for.replace(directory.version()) == Some(directory.version()) {
            return;
        }
        let Self { persisted, behind, reported, by_all, .. } = self;
        persisted.retain(|range, _| directory.range(*range).is_some());
        // Keep reports for ranges that are still behind, because peers send each report only once.
        reported.retain(|range| persisted.contains_key(&range) || behind.contains_key(&range));
        for (range, (_, persisted)) in &*persisted {
            reported.on_report(*range, here, *persisted);
        }
        let of = |range: &RangeId| {
            let replicas =
                members.of(*range)?.iter().copied().filter(|node| !directory.is_gone(*node));
            Some((*range, reported.by_all(*range, replicas)))
        };
        *by_all = Arc::new(AppliedByAll(persisted.keys().filter_map(of).collect()));
    }
}

impl Streams {
    /// Returns the commit timestamp that a replica must apply before it serves a session, because this node
    /// reported it earlier. Zero once the replica is known to have caught up.
    pub(crate) fn reported_commit_ts(&self, range: RangeId) -> CommitTimestamp {
        self.state().checkpoint.logs.behind.get(&range).copied().unwrap_or_default()
    }

    /// Returns [`Self::reported_commit_ts`] for every range that may still be behind.
    pub(super) fn reported_commit_timestamps(&self) -> Vec<(RangeId, CommitTimestamp)> {
        let state = self.state();
        state.checkpoint.logs.behind.iter().map(|(range, reported)| (*range, *reported)).collect()
    }

    /// Returns the nodes known to have synced and applied a range's log up to `at`. Always includes this
    /// node.
    pub(crate) fn nodes_applied(&self, range: RangeId, at: CommitTimestamp) -> Vec<NodeId> {
        let mut nodes = BTreeSet::from([self.inner.node]);
        nodes.extend(self.state().checkpoint.logs.reported.nodes_at(range, at));
        nodes.into_iter().collect()
    }

    /// Returns the commit timestamps that all replicas are known to have applied.
    pub(crate) fn applied_by_all(&self) -> Arc<AppliedByAll> {
        Arc::clone(&self.state().checkpoint.logs.by_all)
    }

    /// Recomputes [`Self::applied_by_all`].
    pub(crate) fn update_applied_by_all(&self, directory: &Directory) {
        let Checkpoint { logs, members, .. } = &mut self.state().checkpoint;
        logs.recompute(self.inner.node, directory, members);
    }

    /// Records a peer's report of its applied commit timestamps.
    pub(super) fn on_applied_report(&self, from: NodeId, logs: &[pb::AppliedLog]) {
        let mut state = self.state();
        for log in logs {
            let commit_ts = CommitTimestamp { time: Timestamp(log.time), node: NodeId(log.node) };
            state.checkpoint.logs.reported.on_report(RangeId(log.range_id), from, commit_ts);
            state.checkpoint.logs.invalidate();
        }
    }

    /// Returns the number of the last checkpoint, and the commit timestamps of `ranges` that were persisted
    /// after checkpoint `after`.
    pub(super) fn applied_to_report(
        &self,
        ranges: &BTreeSet<RangeId>,
        after: u64,
    ) -> (u64, Vec<pb::AppliedLog>) {
        let state = self.state();
        let Logs { persisted, number: last, .. } = &state.checkpoint.logs;
        if *last == after {
            return (after, Vec::new());
        }
        let updates = ranges.iter().filter_map(|range| {
            let (number, CommitTimestamp { time, node }) = *persisted.get(range)?;
            let log = pb::AppliedLog { range_id: range.0, time: time.0, node: node.0 };
            (number > after).then_some(log)
        });
        (*last, updates.collect())
    }
}

/// Adds the rows for `updates` to a batch.
pub(super) fn write(batch: &mut Batch, updates: &BTreeMap<RangeId, CommitTimestamp>) {
    for (range, applied) in updates {
        batch.put(Column::Node, key::node::applied(*range), encode(*applied));
    }
}

/// Encodes the time (8 bytes) and the node (4 bytes), big-endian.
fn encode(CommitTimestamp { time, node }: CommitTimestamp) -> Vec<u8> {
    time.0.to_be_bytes().into_iter().chain(node.0.to_be_bytes()).collect()
}

fn decode(row: &[u8]) -> Result<CommitTimestamp, String> {
    let commit_ts = row.split_first_chunk::<8>().and_then(|(time, node)| {
        let node = <[u8; 4]>::try_from(node).ok()?;
        let time = Timestamp(u64::from_be_bytes(*time));
        Some(CommitTimestamp { time, node: NodeId(u32::from_be_bytes(node)) })
    });
    commit_ts.ok_or_else(|| "a stored commit timestamp has the wrong length".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    const RANGE: RangeId = RangeId(4);

    fn commit_ts(at: u64) -> CommitTimestamp {
        CommitTimestamp { time: Timestamp(at), node: NodeId(3) }
    }

    fn applied(at: u64) -> BTreeMap<RangeId, CommitTimestamp> {
        BTreeMap::from([(RANGE, commit_ts(at))])
    }

    #[test]
    fn commit_timestamps_round_trip() {
        assert_eq!(decode(&encode(commit_ts(u64::MAX - 7))), Ok(commit_ts(u64::MAX - 7)));
        assert!(decode(&encode(commit_ts(1))[1..]).is_err());
    }

    #[test]
    fn a_returning_replica_persists_nothing_until_it_has_caught_up() {
        let mut logs = Logs::default();
        let updates = logs.unpersisted(applied(7));
        assert_eq!(updates, applied(7));
        logs.on_persisted(updates);
        assert_eq!(logs.unpersisted(applied(7)), BTreeMap::new(), "already persisted");
        logs.leave(RANGE);
        assert_eq!(logs.behind, applied(7));
        assert_eq!(logs.unpersisted(BTreeMap::new()), BTreeMap::new());
        assert_eq!(logs.behind, applied(7), "the replica is absent");
        assert_eq!(
            logs.unpersisted(applied(5)),
            BTreeMap::new(),
            "a higher timestamp was reported"
        );
        assert_eq!(logs.behind, applied(7), "sessions wait");
        assert_eq!(logs.unpersisted(applied(8)), applied(8));
        assert_eq!(logs.behind, BTreeMap::new());
    }
}
