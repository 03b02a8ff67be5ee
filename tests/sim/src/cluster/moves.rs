//! The replicas of ranges and the progress of moves, as each node knows them.

use std::sync::Arc;

use latitude_consensus::inspect::{self, Applied};
use latitude_node::Node;
use latitude_range::{OriginState, RangeMeta};
use latitude_storage::{Column, View, key};
use latitude_types::{KeySpan, NodeId, RangeId, ReplicaId};

use super::{Cluster, NO_PANIC};

/// The move of a voter from one node to another.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Move {
    pub(crate) range: RangeId,
    pub(crate) old: u32,
    pub(crate) new: u32,
}

/// The steps of a move, in order. The meta range has no origins, so it skips their steps.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum MoveStep {
    /// The range's record lists the new replica.
    Recorded,
    /// The new replica is in the configuration.
    Learner,
    /// The configuration has two sets of voters.
    Joint,
    /// The new replica has the vote of the old one.
    Voter,
    /// The record lists the old replica as leaving.
    Leaving,
    /// The new node is among the origins.
    Admitted,
    /// The range has folded a write of the new origin.
    Folded,
    /// The old origin must stop.
    Sealing,
    /// The old origin has stopped.
    Sealed,
    /// The old replica has left the configuration.
    Removed,
    /// The old replica has left the record.
    Ended,
}

impl MoveStep {
    pub(crate) const ALL: [Self; 11] = [
        Self::Recorded,
        Self::Learner,
        Self::Joint,
        Self::Voter,
        Self::Leaving,
        Self::Admitted,
        Self::Folded,
        Self::Sealing,
        Self::Sealed,
        Self::Removed,
        Self::Ended,
    ];
}

impl Cluster {
    /// The version of a node's directory; `None` while it is down.
    pub fn directory_version(&self, node: u32) -> Option<u64> {
        Some(self.running(node)?.directory().version())
    }

    /// The first range of a keyspace, in a node's directory.
    pub(crate) fn first_range(&self, node: u32, keyspace: &str) -> Option<RangeId> {
        let directory = self.running(node)?.directory();
        Some(directory.range_at(directory.keyspace(keyspace, None).ok()?.id, b"")?.id)
    }

    /// Allows the deletion of all ranges that a keyspace has in a node's directory, and returns them.
    pub fn expect_drop(&self, node: u32, keyspace: &str) -> Option<Vec<RangeId>> {
        let directory = self.running(node)?.directory();
        let keyspace = directory.keyspace(keyspace, None).ok()?.id;
        let ranges: Vec<_> =
            directory.ranges_in(keyspace, &KeySpan::all()).map(|range| range.id).collect();
        ranges.iter().for_each(|range| self.range_dropped(*range));
        Some(ranges)
    }

    /// Whether a node's directory has retired a range and another node, and has no old rows left.
    pub(crate) fn has_retired(&self, node: u32, range: RangeId, departed: u32) -> bool {
        self.running(node).map(|node| node.directory()).is_some_and(|directory| {
            let retired = directory.retired();
            retired.has_range(range)
                && retired.has_node(NodeId(departed))
                && !directory.awaits_retirement()
        })
    }

    /// The voters of a range at its most advanced replica. The first is the leader.
    pub(crate) fn voters(&self, range: RangeId) -> Option<Vec<u32>> {
        let replicas = self.nodes.keys().filter_map(|node| self.applied(*node, range));
        let applied = replicas.max_by_key(|applied| applied.last.map(|last| last.index))?;
        let leader = applied.last?.leader.replica.node.0;
        let mut voters: Vec<u32> =
            applied.voters.last()?.iter().map(|voter| voter.node.0).collect();
        voters.sort_by_key(|node| *node != leader);
        Some(voters)
    }

    /// The last step of a move that a node has in its directory or its replica.
    pub(crate) fn progress(&self, node: u32, moving: Move) -> Option<MoveStep> {
        self.step_of_record(node, moving)
            .max(self.step_of_members(node, moving))
            .max(self.step_of_origins(node, moving))
    }

    /// Whether the newest directory lists only one replica of a move: it has ended, is cancelled, or has not begun.
    pub(crate) fn is_at_rest(&self, moving: Move) -> bool {
        let newest = self.nodes().into_iter().max_by_key(|node| self.directory_version(*node));
        matches!(
            newest.and_then(|node| self.step_of_record(node, moving)),
            None | Some(MoveStep::Ended)
        )
    }

    fn step_of_record(&self, node: u32, moving: Move) -> Option<MoveStep> {
        let directory = self.running(node)?.directory();
        let record = directory.range(moving.range)?;
        let held: Vec<ReplicaId> = record.held().collect();
        last_reached([
            (MoveStep::Recorded, has(&held, moving.new)),
            (MoveStep::Leaving, has(record.leaving(), moving.old)),
            (MoveStep::Ended, !has(&held, moving.old)),
        ])
    }

    fn step_of_members(&self, node: u32, moving: Move) -> Option<MoveStep> {
        let Applied { voters, members: (members, _), .. } = self.applied(node, moving.range)?;
        last_reached([
            (MoveStep::Learner, has(&members, moving.new)),
            (MoveStep::Joint, has(voters.iter().flatten(), moving.new)),
            (MoveStep::Voter, !has(voters.iter().flatten(), moving.old)),
            (MoveStep::Removed, !has(&members, moving.old)),
        ])
    }

    fn step_of_origins(&self, node: u32, moving: Move) -> Option<MoveStep> {
        let meta =
            RangeMeta::decode(&self.base_row(node, &key::local::meta(moving.range))?).ok()?;
        let origin = |node: u32| meta.origins.iter().find(|origin| origin.node.0 == node);
        let new = origin(moving.new).filter(|new| new.state != OriginState::Sealed)?;
        Some(match origin(moving.old)?.state {
            OriginState::Sealed => MoveStep::Sealed,
            OriginState::Sealing => MoveStep::Sealing,
            _ if new.folded > new.admitted.time => MoveStep::Folded,
            _ => MoveStep::Admitted,
        })
    }

    fn applied(&self, node: u32, range: RangeId) -> Option<Applied> {
        inspect::applied(&self.base_row(node, &key::local::applied(range))?).ok()
    }

    fn base_row(&self, node: u32, row_key: &[u8]) -> Option<Vec<u8>> {
        let engine = self.sim_node(node).engine.lock().expect(NO_PANIC).upgrade()?;
        Some(engine.get(Column::Base, row_key).ok()??.to_vec())
    }

    fn running(&self, node: u32) -> Option<Arc<Node>> {
        self.sim_node(node).node.lock().expect(NO_PANIC).upgrade()
    }
}

fn has<'a>(replicas: impl IntoIterator<Item = &'a ReplicaId>, node: u32) -> bool {
    replicas.into_iter().any(|replica| replica.node.0 == node)
}

/// The last step that is reached together with the first.
fn last_reached<const N: usize>(steps: [(MoveStep, bool); N]) -> Option<MoveStep> {
    let last = steps.iter().rfind(|(_, is_reached)| *is_reached)?;
    steps[0].1.then_some(last.0)
}
