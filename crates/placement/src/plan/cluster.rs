//! The planner's model of the cluster, and the simulation of changes in that model.

use std::collections::{BTreeMap, BTreeSet};

use latitude_types::{Generation, KeyspaceId, NodeId, RangeId, ReplicaId};

use super::{Action, Proposal};
use crate::geography::RoundTrips;
use crate::load::{Cpu, Thresholds, Traffic};
use crate::{Desired, PerRegion, Policy, Replicas};

/// The nodes, keyspaces and ranges. Nodes that have left permanently are not included.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Cluster {
    /// The nodes.
    pub nodes: BTreeMap<NodeId, Node>,
    /// The placement requirements of each keyspace.
    pub keyspaces: BTreeMap<KeyspaceId, Keyspace>,
    /// The ranges that may move.
    pub ranges: BTreeMap<RangeId, Range>,
    /// The thresholds for large and hot ranges, and for hot nodes.
    pub thresholds: Thresholds,
    /// Whether a range may split so that its halves can move.
    pub splits_for_moves: bool,
    /// The measured round trips between regions.
    pub round_trips: RoundTrips,
    /// The neighbours that are due to merge. No two pairs share a range.
    pub due_pairs: Vec<super::Pair>,
}

/// A node.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Node {
    /// The region.
    pub region: String,
    /// The zone within the region.
    pub zone: String,
    /// Whether the node is reachable.
    pub health: Health,
    /// Whether it runs with a quarantined store. A restart does not help, and loses the rows of a deleted store.
    pub is_quarantined: bool,
    /// Whether an operator has requested that the node leave.
    pub is_leaving: bool,
    /// The used disk space, in bytes.
    pub disk_used: u64,
    /// The disk capacity in bytes, or 0 if it is unknown.
    pub disk_size: u64,
    /// The CPU in the last window, if the node has reported it.
    pub cpu: Option<Cpu>,
}

/// The reachability of a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Health {
    /// The node is reachable.
    #[default]
    Reachable,
    /// The node has been unreachable for longer than a restart takes. Nothing is moved to it.
    Unreachable,
    /// The node has been unreachable for so long that its replicas must be replaced.
    Dead,
    /// The node was dead and has just returned. Its replicas need no replacement.
    Returned,
}

/// The placement requirements of a keyspace.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Keyspace {
    /// Whether this is the keyspace of the meta range, which has more voters in a cluster of five or more
    /// nodes.
    pub is_meta: bool,
    /// The policy for voters. Leaders should be in its first region.
    pub voters: Policy,
    /// The number of learners per region.
    pub learners: PerRegion,
    /// The preferred location of leaders. Overrides the first region of `voters`.
    pub prefer: Option<Prefer>,
    /// Whether ranges get learners in regions with many reads.
    pub follows_readers: bool,
}

/// The preferred location of leaders.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Prefer {
    /// In this region.
    Region(String),
    /// For each range, in the region that sends most of the operations that need the leader.
    FollowLoad,
}

/// A range.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Range {
    /// The range's keyspace.
    pub keyspace: KeyspaceId,
    /// The requirements of the range's home, which replace those of its keyspace.
    pub home: Option<Box<Keyspace>>,
    /// The desired state, from the range's record.
    pub record: Desired,
    /// The generation of the next new replica.
    pub next_generation: Generation,
    /// Replicas whose data cannot be used.
    pub damaged: BTreeSet<ReplicaId>,
    /// The size of one replica, in bytes.
    pub bytes: u64,
    /// Whether the leader has reported its size. Otherwise `bytes` may be far too low.
    pub is_size_known: bool,
    /// The operation rates, summed over all replicas.
    pub traffic: Traffic,
    /// Whether `traffic` may be far too low, because the range has just split off or a node has not reported.
    pub is_unmeasured: bool,
    /// Whether only required changes are allowed, because the range has just moved or is about to split.
    pub in_cooldown: bool,
}

impl Cluster {
    /// The requirements for a range: those of its home, or else those of its keyspace.
    pub fn placement<'a>(&'a self, range: &'a Range) -> &'a Keyspace {
        range.home.as_deref().unwrap_or_else(|| &self.keyspaces[&range.keyspace])
    }

    pub(super) fn is_in(&self, node: NodeId, region: &str) -> bool {
        self.nodes.get(&node).is_some_and(|node| node.region == region)
    }

    /// Writes a proposal into the range's record.
    pub fn apply(&mut self, proposal: &Proposal) {
        let Some(range) = self.ranges.get_mut(&proposal.range) else { return };
        match &proposal.action {
            Action::Begin(next) => {
                range.record.next = Some(next.clone());
                range.next_generation.0 += 1;
            }
            Action::Cancel => {
                let next = range.record.next.take().unwrap_or_default();
                let old = &range.record.current;
                let new = next.iter().filter(|new| old.iter().all(|old| old != *new));
                range.record.leaving.extend(new);
            }
            Action::Prefer(node) => range.record.current = range.led_by(*node),
        }
    }

    /// Completes every change in progress, except those whose new node is unreachable.
    pub fn finish_changes(&mut self) {
        for range in self.ranges.values_mut() {
            let answers = |replica: ReplicaId| {
                self.nodes.get(&replica.node).is_some_and(|node| node.health.answers())
            };
            let Some(next) = &range.record.next else {
                range.record.leaving.clear();
                continue;
            };
            let is_new = |new: &ReplicaId| range.record.current.iter().all(|old| old != *new);
            if !next.iter().filter(is_new).all(answers) {
                continue;
            }
            let (new, old) = (next.clone(), range.record.current.clone());
            for (from, to, sign) in [(&old, &new, -1), (&new, &old, 1)] {
                for moved in from.iter().filter(|replica| to.iter().all(|other| other != *replica))
                {
                    if let Some(node) = self.nodes.get_mut(&moved.node) {
                        let bytes = range.bytes as i64 * sign;
                        node.disk_used = node.disk_used.saturating_add_signed(bytes);
                    }
                }
            }
            range.record =
                Desired { current: new, log_only: range.record.log_only, ..Desired::default() };
        }
    }
}

impl Health {
    pub(super) fn answers(self) -> bool {
        matches!(self, Self::Reachable | Self::Returned)
    }
}

impl Range {
    /// The target replicas of the change in progress, or else the current replicas.
    pub(super) fn target(&self) -> &Replicas {
        self.record.next.as_ref().unwrap_or(&self.record.current)
    }

    /// The current replicas with `old` replaced by `new`. The new replica comes last, so that an existing
    /// voter leads.
    pub(super) fn with_moved(&self, old: ReplicaId, new: ReplicaId) -> Replicas {
        let mut next = self.record.current.clone();
        for kind in [&mut next.voters, &mut next.learners] {
            if let Some(at) = kind.iter().position(|replica| *replica == old) {
                kind.remove(at);
                kind.push(new);
            }
        }
        next
    }

    /// The current replicas with the one on `old` replaced by one on `new`. The new replica takes the same
    /// position, so it leads if the old one did.
    pub(super) fn with_replaced(&self, old: NodeId, new: NodeId) -> Replicas {
        let mut next = self.record.current.clone();
        let all = next.voters.iter_mut().chain(&mut next.learners);
        all.filter(|replica| replica.node == old).for_each(|replica| *replica = self.new_on(new));
        next
    }

    /// The current replicas with `node` as the preferred leader.
    pub(super) fn led_by(&self, node: NodeId) -> Replicas {
        let mut next = self.record.current.clone();
        next.voters.sort_by_key(|voter| voter.node != node);
        next
    }

    /// The node of the preferred leader.
    pub(super) fn leader(&self) -> Option<NodeId> {
        self.record.current.voters.first().map(|leader| leader.node)
    }

    pub(super) fn new_on(&self, node: NodeId) -> ReplicaId {
        ReplicaId { node, generation: self.next_generation }
    }
}
