//! The cluster as the planner sees it, and what becomes of it on paper.

use std::collections::{BTreeMap, BTreeSet};

use latitude_types::{Generation, KeyspaceId, NodeId, RangeId, ReplicaId};

use super::{Action, Proposal};
use crate::load::{Thresholds, Traffic};
use crate::{Desired, PerRegion, Policy, Replicas};

/// Nodes, keyspaces and ranges. A node that has left for ever is not among them.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Cluster {
    /// The nodes.
    pub nodes: BTreeMap<NodeId, Node>,
    /// What is asked of the places of replicas.
    pub keyspaces: BTreeMap<KeyspaceId, Keyspace>,
    /// The ranges that may move.
    pub ranges: BTreeMap<RangeId, Range>,
    /// What counts as hot.
    pub thresholds: Thresholds,
}

/// A node.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Node {
    /// Its region.
    pub region: String,
    /// Its zone within the region.
    pub zone: String,
    /// Whether it answers.
    pub health: Health,
    /// Whether an operator wants it to leave.
    pub is_leaving: bool,
    /// The bytes in use on its disk.
    pub disk_used: u64,
    /// The bytes its disk can hold; 0 if that is not known.
    pub disk_size: u64,
}

/// Whether a node answers.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Health {
    /// It does.
    #[default]
    Answers,
    /// It has not answered for longer than a restart takes. Nothing is moved to it.
    Silent,
    /// It has been silent for so long that its replicas are to be replaced.
    Dead,
    /// It was dead and has just returned: its replicas need not be replaced.
    Back,
}

/// What a keyspace asks of the places of its replicas.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Keyspace {
    /// It is that of the meta range, which has more voters in a cluster of five nodes.
    pub is_meta: bool,
    /// Its voters. Leaders should be in the region that is named first.
    pub voters: Policy,
    /// Its learners.
    pub learners: PerRegion,
    /// Where its leaders should be, in place of the first region of `voters`.
    pub prefer: Option<Prefer>,
    /// Whether its ranges get learners in regions that read much.
    pub follows_readers: bool,
}

/// Where leaders should be.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Prefer {
    /// In this region.
    Region(String),
    /// For each range, in the region that sends most of what needs the leader.
    FollowLoad,
}

/// A range.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Range {
    /// Its keyspace.
    pub keyspace: KeyspaceId,
    /// What its record asks for.
    pub record: Desired,
    /// The generation of its next new replica.
    pub next_generation: Generation,
    /// Replicas whose data cannot be used.
    pub damaged: BTreeSet<ReplicaId>,
    /// The bytes of a replica.
    pub bytes: u64,
    /// Its operations at all replicas together.
    pub traffic: Traffic,
    /// Whether `traffic` may lack much: the range has just split off, or a node has not reported.
    pub is_unmeasured: bool,
    /// Whether it is changed only if it must be: it has just moved, or is about to split.
    pub rests: bool,
}

impl Cluster {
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
                let old = &range.record.at_rest;
                let new = next.iter().filter(|new| old.iter().all(|old| old != *new));
                range.record.leaving.extend(new);
            }
            Action::Prefer(node) => range.record.at_rest = range.led_by(*node),
        }
    }

    /// Carries out every change that is under way, unless its new node does not answer.
    pub fn finish_changes(&mut self) {
        for range in self.ranges.values_mut() {
            let answers = |replica: ReplicaId| {
                self.nodes.get(&replica.node).is_some_and(|node| node.health.answers())
            };
            let Some(next) = &range.record.next else {
                range.record.leaving.clear();
                continue;
            };
            let is_new = |new: &ReplicaId| range.record.at_rest.iter().all(|old| old != *new);
            if !next.iter().filter(is_new).all(answers) {
                continue;
            }
            let (new, old) = (next.clone(), range.record.at_rest.clone());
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
                Desired { at_rest: new, log_only: range.record.log_only, ..Desired::default() };
        }
    }
}

impl Health {
    pub(super) fn answers(self) -> bool {
        matches!(self, Self::Answers | Self::Back)
    }
}

impl Range {
    /// The replicas wanted.
    pub(super) fn target(&self) -> &Replicas {
        self.record.next.as_ref().unwrap_or(&self.record.at_rest)
    }

    /// The replicas at rest with a new one in place of an old one: the last, so that a voter that is there leads.
    pub(super) fn with_moved(&self, old: ReplicaId, new: ReplicaId) -> Replicas {
        let mut next = self.record.at_rest.clone();
        for kind in [&mut next.voters, &mut next.learners] {
            if let Some(at) = kind.iter().position(|replica| *replica == old) {
                kind.remove(at);
                kind.push(new);
            }
        }
        next
    }

    /// The replicas at rest with a new one at the very place of an old one, so it leads if that did.
    pub(super) fn with_replaced(&self, old: NodeId, new: NodeId) -> Replicas {
        let mut next = self.record.at_rest.clone();
        let all = next.voters.iter_mut().chain(&mut next.learners);
        all.filter(|replica| replica.node == old).for_each(|replica| *replica = self.new_on(new));
        next
    }

    /// The replicas at rest with another preferred leader.
    pub(super) fn led_by(&self, node: NodeId) -> Replicas {
        let mut next = self.record.at_rest.clone();
        next.voters.sort_by_key(|voter| voter.node != node);
        next
    }

    /// The node of the preferred leader.
    pub(super) fn leader(&self) -> Option<NodeId> {
        self.record.at_rest.voters.first().map(|leader| leader.node)
    }

    pub(super) fn new_on(&self, node: NodeId) -> ReplicaId {
        ReplicaId { node, generation: self.next_generation }
    }
}
