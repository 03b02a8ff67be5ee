//! Which replicas of which ranges to move next, and what stands in the way.
//!
//! ```text
//!   nodes, keyspaces, ranges ──▶ plan ──▶ next: changes to begin now
//!              ▲                      └─▶ blocked: what should change and cannot, in words
//!              └── carried out ◀── next   again and again, until there is nothing to change
//! ```
//!
//! | reason | proposal |
//! | --- | --- |
//! | repair | rebuild a damaged replica; replace one on a dead node, then one on a leaving node |
//! | policy | as many voters and learners in each region as the keyspace demands |
//! | spread | fewer replicas of a range in one region, then in one zone |
//! | space | off a disk that is nearly full |
//! | readers | a learner in a region that reads much and has no replica |
//! | load | the leader or a replica of a busy range, from a hot node to a cooler one |
//! | balance | from a node with many replicas and bytes to one with few |
//! | lead | leaders in the preferred region; fewer on the node that has the most |
//!
//! The reasons are asked in this order, and a later one never undoes an earlier one. Each proposal brings the cluster
//! nearer to what its reason asks for, so that the proposals end. Two planners at once do no harm: a change begins only
//! while there is none.

mod board;
mod cluster;
mod even;
mod explain;
mod heat;
mod lead;
mod quorum;
mod readers;
mod required;

use std::fmt;

use latitude_types::{NodeId, RangeId};

pub use cluster::{Cluster, Health, Keyspace, Node, Prefer, Range};
pub use explain::{Explanation, explain};
pub use quorum::meta_lacks_quorum;

use crate::Replicas;
use board::Board;

/// How much may change at once.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limits {
    /// Ranges whose replicas change.
    pub changes: usize,
    /// Replicas that a node gets or gives away.
    pub per_node: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self { changes: 16, per_node: 2 }
    }
}

/// What to do now.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Plan {
    /// The changes to begin, at most one of each range.
    pub next: Vec<Proposal>,
    /// What cannot be done.
    pub blocked: Vec<Blocked>,
}

/// A change worth making.
#[derive(Clone, PartialEq, Debug)]
pub struct Proposal {
    /// The range.
    pub range: RangeId,
    /// What for.
    pub reason: Reason,
    /// The change of the range's record.
    pub action: Action,
    /// The node that loses a replica, and the one that gets one.
    pub from: Option<NodeId>,
    /// See `from`.
    pub to: Option<NodeId>,
    /// What it wins, in the measure of its reason: replicas, bytes off a full disk, load or leaders that two nodes
    /// differ less by.
    pub gain: f64,
    /// The bytes to copy.
    pub bytes: u64,
    /// In a preview: proposals of one round happen together, after those of the rounds before. Else 0.
    pub round: usize,
}

/// A change of a range's record.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Action {
    /// Want these replicas. At most one is new; it has the range's next generation.
    Begin(Replicas),
    /// Take back the change that is under way.
    Cancel,
    /// Make the voter on this node the preferred leader.
    Prefer(NodeId),
}

/// Why a range changes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Reason {
    /// A replica is damaged, or on a node that is dead or leaving.
    Repair,
    /// The keyspace demands other replicas.
    Policy,
    /// Replicas are in one region or zone that could be in several.
    Spread,
    /// A disk is nearly full.
    Space,
    /// A region reads much and has no replica.
    Readers,
    /// A node serves many more operations than another.
    Load,
    /// A node holds much more than another.
    Balance,
    /// A node is the preferred leader of more ranges than another, or is in the wrong region.
    Lead,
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
        })
    }
}

/// A change that is needed and cannot begin.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Blocked {
    /// The range.
    pub range: RangeId,
    /// What the change is for.
    pub reason: Reason,
    /// What is missing, for an operator.
    pub why: String,
}

/// What to change now. The same cluster gives the same plan.
pub fn plan(cluster: &Cluster, limits: &Limits) -> Plan {
    let mut board = Board::new(cluster, limits);
    required::propose(&mut board);
    if meta_lacks_quorum(cluster) {
        // The remedies for other ranges need the meta range too.
        let mut blocked = board.into_plan().blocked;
        blocked.retain(|one| cluster.keyspaces[&cluster.ranges[&one.range].keyspace].is_meta);
        return Plan { next: Vec::new(), blocked };
    }
    even::spread(&mut board);
    even::space(&mut board);
    readers::propose(&mut board);
    heat::propose(&mut board);
    even::balance(&mut board);
    lead::propose(&mut board);
    board.into_plan()
}

/// Every change until the cluster is at rest, if nothing else happens; and what then is still blocked.
pub fn preview(mut cluster: Cluster, limits: &Limits) -> Plan {
    let mut all = Vec::new();
    let mut blocked = Vec::new();
    for round in 0..ROUNDS_MAX {
        cluster.finish_changes();
        let plan = plan(&cluster, limits);
        blocked = plan.blocked;
        if plan.next.is_empty() {
            break;
        }
        plan.next.iter().for_each(|proposal| cluster.apply(proposal));
        all.extend(plan.next.into_iter().map(|proposal| Proposal { round, ..proposal }));
    }
    Plan { next: all, blocked }
}

/// A preview ends after so many rounds: a cluster comes to rest long before.
const ROUNDS_MAX: usize = 10_000;

#[cfg(test)]
mod tests;
