//! Decides whether the split of a hot range would let the cluster serve more requests.
//!
//! Requests are batched only within a range, so a split makes each request more expensive, and ranges never
//! merge. A split pays only if CPU limits the range, and another node has the CPU to lead one half.

use std::collections::BTreeSet;
use std::fmt;

use latitude_types::NodeId;

use super::{Cluster, Node, Range, lead};
use crate::load::{Cpu, Kind};

/// A range applies its log on one core. That core is its limit from this share of the time.
const APPLYING_FULL: f64 = 0.8;

/// Why the split of a hot range would gain nothing.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum NoGain {
    /// The leader has not reported its CPU.
    Unmeasured(NodeId),
    /// CPU does not limit the leader.
    NotShort(NodeId, Cpu),
    /// No other node could lead a half.
    NoOtherLeader,
    /// None of the nodes that could lead a half has reported enough idle CPU.
    NoIdleCpu(NodeId, Cpu),
    /// The keyspace has a busy range for each node that could lead.
    EnoughBusyRanges,
    /// The range is small, and its keyspace has many ranges.
    EnoughRanges,
}

impl fmt::Display for NoGain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unmeasured(node) => {
                write!(f, "{node} has not measured its CPU for a whole window")
            }
            Self::NotShort(node, cpu) => {
                write!(f, "its leader {node} uses too little CPU for a split to help ({cpu})")
            }
            Self::NoOtherLeader => f.write_str("no other node could lead a half"),
            Self::NoIdleCpu(node, cpu) => write!(
                f,
                "CPU limits its leader {node} ({cpu}), but no other node that could lead reports enough idle CPU"
            ),
            Self::EnoughBusyRanges => {
                f.write_str("the keyspace has a busy range for each node that could lead")
            }
            Self::EnoughRanges => {
                f.write_str("the keyspace has enough ranges for this number of nodes")
            }
        }
    }
}

/// Whether CPU limits a range, given the CPU of its leader and the share of the time in which the leader applies
/// the range's entries. A process that uses less than one core waits for its disk instead.
pub fn is_cpu_bound(cpu: &Cpu, applying: f64) -> bool {
    cpu.is_short() || (applying >= APPLYING_FULL && cpu.used >= 1.0)
}

/// Checks that the split of a hot range would gain something. See [`is_cpu_bound`] for `applying`.
///
/// # Errors
///
/// Returns the first condition that does not hold.
pub fn split_gain(
    cluster: &Cluster,
    range: &Range,
    leader: NodeId,
    applying: f64,
) -> Result<(), NoGain> {
    let others = other_leaders(cluster, range, leader);
    if others.is_empty() {
        return Err(NoGain::NoOtherLeader);
    }
    let cpu = cluster.nodes.get(&leader).and_then(|node| node.cpu);
    let cpu = cpu.ok_or(NoGain::Unmeasured(leader))?;
    let ranges = || cluster.ranges.values().filter(|other| other.keyspace == range.keyspace);
    // The fast average also counts a range that has just split off.
    let is_busy =
        |range: &&Range| range.traffic.total(Kind::ALL).recent >= cluster.thresholds.busy();
    if !is_cpu_bound(&cpu, applying) {
        Err(NoGain::NotShort(leader, cpu))
    } else if !others.iter().any(|node| node.cpu.is_some_and(|other| other.can_relieve(&cpu))) {
        Err(NoGain::NoIdleCpu(leader, cpu))
    } else if ranges().filter(is_busy).count() > others.len() {
        Err(NoGain::EnoughBusyRanges)
    } else if !cluster.thresholds.may_split(range.bytes, ranges().count(), cluster.nodes.len()) {
        Err(NoGain::EnoughRanges)
    } else {
        Ok(())
    }
}

/// The other nodes that the planner could make the leader of a half: the voters that may lead, and the nodes of
/// their regions, to which a busy replica can move.
fn other_leaders<'a>(cluster: &'a Cluster, range: &'a Range, leader: NodeId) -> Vec<&'a Node> {
    let voters = lead::candidates(cluster, range).filter_map(|voter| cluster.nodes.get(&voter));
    let regions: BTreeSet<_> = voters.map(|node| &node.region).collect();
    let others = cluster.nodes.iter().filter(|(id, _)| **id != leader).map(|(_, node)| node);
    others
        .filter(|node| node.health.answers() && !node.is_leaving && regions.contains(&node.region))
        .collect()
}
