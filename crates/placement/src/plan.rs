//! Plans the next replica moves, and reports the changes that are blocked.
//!
//! ```text
//!   nodes, keyspaces, ranges ──▶ plan ──▶ next: changes to start now
//!              ▲                      ├─▶ split: a range that is too large for a move
//!              │                      ├─▶ merges: neighbours that become one range
//!              │                      └─▶ blocked: required changes that cannot start, with explanations
//!              └─── executed ◀─── next   repeated until there is nothing to change
//! ```
//!
//! | reason | proposal |
//! | --- | --- |
//! | repair | rebuild a damaged replica; replace a replica on a dead node, then one on a leaving node |
//! | policy | reach the number of voters and learners that the keyspace requires in each region |
//! | spread | reduce the replicas of a range that share a region, then those that share a zone |
//! | space | move a replica off a disk that is nearly full |
//! | readers | add a learner in a region with many reads and no replica |
//! | load | move the leader or a replica of a busy range from a hot node to a cooler one |
//! | balance | move a replica from a node with many replicas and bytes to one with few |
//! | lead | move leaders to the preferred or the central region, and off the node that has the most; move the voters of a home nearer to it |
//! | merge | move a replica to the nodes of a neighbour with which its range is due to merge |
//!
//! The planner considers the reasons in this order, and a later reason never undoes an earlier one. Each
//! proposal brings the cluster closer to the goal of its reason, so planning converges. Two concurrent
//! planners are harmless, because a change starts only if its range has none in progress.

mod balance;
mod central;
mod cluster;
mod explain;
mod gain;
mod heat;
mod lead;
mod merge;
mod nearby;
mod pieces;
mod planner;
mod quorum;
mod readers;
mod required;
mod slots;

use std::fmt;

use latitude_types::{NodeId, RangeId};

pub use central::{central_region, leader_region};
pub use cluster::{Cluster, Health, Keyspace, Node, Prefer, Range};
pub use explain::{Explanation, explain};
pub use gain::{NoGain, is_cpu_bound, split_gain};
pub use merge::{Bound, Demand, Judge, NoMerge, Pair, plan_merges, preview_merges};
pub use quorum::meta_lacks_quorum;

use crate::Replicas;
use planner::Planner;

/// Limits on concurrent changes. Required changes of [small](Range::is_small) ranges have a multiple of their own.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limits {
    /// The maximum number of ranges whose replicas are changing.
    pub changes: usize,
    /// The maximum number of replicas that are moving to or from one node.
    pub per_node: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self { changes: 16, per_node: 2 }
    }
}

/// The result of one planning round.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Plan {
    /// The changes to start, at most one per range.
    pub next: Vec<Proposal>,
    /// The required changes that cannot start.
    pub blocked: Vec<Blocked>,
    /// A range that must split before a change can start.
    pub split: Option<Split>,
    /// The neighbours to merge now, the smallest first.
    pub merges: Vec<Pair>,
}

/// A range that is too large for a move.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Split {
    /// The range.
    pub range: RangeId,
    /// The reason for the move.
    pub reason: Reason,
}

/// A proposed change.
#[derive(Clone, PartialEq, Debug)]
pub struct Proposal {
    /// The range.
    pub range: RangeId,
    /// The reason for the change.
    pub reason: Reason,
    /// The update to the range's record.
    pub action: Action,
    /// The node that loses a replica.
    pub from: Option<NodeId>,
    /// The node that gets a replica.
    pub to: Option<NodeId>,
    /// The benefit, in the unit of the reason: replicas, bytes moved off a full disk, or the reduction of the
    /// difference in load or leaders between two nodes.
    pub gain: f64,
    /// The bytes to copy.
    pub bytes: u64,
    /// The round in a preview, otherwise 0. The proposals of a round run concurrently, after those of earlier
    /// rounds.
    pub round: usize,
}

/// An update to a range's record.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Action {
    /// Start a change to these replicas. At most one is new, and it has the range's next generation.
    Begin(Replicas),
    /// Cancel the change in progress.
    Cancel,
    /// Make the voter on this node the preferred leader.
    Prefer(NodeId),
}

/// Why a range changes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Reason {
    /// A replica is damaged, or on a node that is dead or leaving.
    Repair,
    /// The keyspace's policy requires different replicas.
    Policy,
    /// Replicas share a region or zone, and could be spread over several.
    Spread,
    /// A disk is nearly full.
    Space,
    /// A region has many reads and no replica.
    Readers,
    /// A node serves many more operations than another.
    Load,
    /// A node holds many more replicas or bytes than another.
    Balance,
    /// A node is the preferred leader of more ranges than another, or a preferred leader is in the wrong
    /// region, or the leader of a home is too far from its voters.
    Lead,
    /// A range is due to merge with a neighbour on other nodes.
    Merge,
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Repair => "repair",
            Self::Policy => "policy",
            Self::Spread => "spread",
            Self::Space => "space",
            Self::Readers => "readers",
            Self::Load => "load",
            Self::Balance => "balance",
            Self::Lead => "lead",
            Self::Merge => "merge",
        })
    }
}

/// A required change that cannot start.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Blocked {
    /// The range.
    pub range: RangeId,
    /// The reason for the change.
    pub reason: Reason,
    /// The obstacle, explained for an operator.
    pub why: String,
}

/// Plans the changes to start now. The same cluster always gives the same plan.
pub fn plan(cluster: &Cluster, limits: &Limits) -> Plan {
    let mut planner = Planner::new(cluster, limits);
    required::propose(&mut planner);
    if meta_lacks_quorum(cluster) {
        // The remedies for other ranges need the meta range too.
        let mut blocked = planner.into_plan().blocked;
        blocked.retain(|one| cluster.keyspaces[&cluster.ranges[&one.range].keyspace].is_meta);
        return Plan { blocked, ..Plan::default() };
    }
    let is_repairing = planner.has_required_work();
    balance::spread(&mut planner);
    balance::space(&mut planner);
    let pairs = merge::hold(&mut planner);
    readers::propose(&mut planner);
    heat::propose(&mut planner);
    balance::balance(&mut planner);
    lead::propose(&mut planner);
    if !is_repairing {
        merge::propose(&mut planner, pairs);
    }
    Plan { split: pieces::choose(&planner), ..planner.into_plan() }
}

/// Simulates all changes until the cluster is stable, assuming that nothing else happens. The result also
/// lists the changes that remain blocked at the end, and the split that follows. It does not simulate splits.
pub fn preview(mut cluster: Cluster, limits: &Limits) -> Plan {
    let mut all = Vec::new();
    let (mut blocked, mut split) = (Vec::new(), None);
    for round in 0..ROUNDS_MAX {
        cluster.finish_changes();
        let plan = plan(&cluster, limits);
        (blocked, split) = (plan.blocked, plan.split);
        if plan.next.is_empty() {
            break;
        }
        plan.next.iter().for_each(|proposal| cluster.apply(proposal));
        all.extend(plan.next.into_iter().map(|proposal| Proposal { round, ..proposal }));
    }
    Plan { next: all, blocked, split, merges: Vec::new() }
}

/// The maximum number of rounds in a preview. A cluster becomes stable much sooner.
const ROUNDS_MAX: usize = 10_000;

#[cfg(test)]
mod tests;
