//! Collects each node's report of unreachable peers, and decides whether a node is lost.
//!
//! A single node that cannot reach a leader may itself be cut off. If it started an election, it would depose
//! a healthy leader. So a leader counts as lost only when a majority of the range's voters cannot reach it.

use std::collections::{BTreeMap, BTreeSet};

use latitude_types::NodeId;

/// The latest reports of the nodes that are currently reachable.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Reachability {
    by: BTreeMap<NodeId, BTreeSet<NodeId>>,
}

impl Reachability {
    /// Replaces a node's report with the full set of peers that it cannot reach.
    pub fn report(&mut self, by: NodeId, silent: BTreeSet<NodeId>) {
        self.by.insert(by, silent);
    }

    /// Drops the report of a node that has become unreachable, because that report is stale.
    pub fn forget(&mut self, by: NodeId) {
        self.by.remove(&by);
    }

    /// Whether `by` reports `silent` as unreachable.
    pub fn reports(&self, by: NodeId, silent: NodeId) -> bool {
        self.by.get(&by).is_some_and(|nodes| nodes.contains(&silent))
    }

    /// Whether no node is reported as unreachable.
    pub fn is_empty(&self) -> bool {
        self.by.values().all(BTreeSet::is_empty)
    }

    /// The unreachable peers in a node's latest report.
    pub fn reported_by(&self, node: NodeId) -> BTreeSet<NodeId> {
        self.by.get(&node).cloned().unwrap_or_default()
    }

    /// Whether a majority of these voters report `node` as unreachable. `node` may be one of the voters.
    pub fn is_suspected_by_most(&self, node: NodeId, voters: &BTreeSet<NodeId>) -> bool {
        let misses = |voter: &&NodeId| {
            **voter != node && self.by.get(voter).is_some_and(|silent| silent.contains(&node))
        };
        voters.iter().filter(misses).count() * 2 > voters.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(nodes: &[u32]) -> BTreeSet<NodeId> {
        nodes.iter().map(|node| NodeId(*node)).collect()
    }

    #[test]
    fn a_leader_is_suspected_if_a_majority_cannot_reach_it() {
        let mut silences = Reachability::default();
        let is_suspected = |silences: &Reachability, voters: &[u32]| {
            silences.is_suspected_by_most(NodeId(1), &set(voters))
        };
        silences.report(NodeId(2), set(&[1]));
        silences.report(NodeId(3), set(&[]));
        assert!(!is_suspected(&silences, &[1, 2, 3]), "n2 may be cut off");
        silences.report(NodeId(3), set(&[1, 4]));
        assert!(is_suspected(&silences, &[1, 2, 3]));
        assert!(!is_suspected(&silences, &[1, 2, 3, 4]), "two of four are no majority");
        assert!(is_suspected(&silences, &[2, 3, 4]), "also of a leader that does not vote");
        // The lost node's own report does not count.
        silences.report(NodeId(1), set(&[1, 2, 3]));
        assert!(!is_suspected(&silences, &[1, 2, 4, 5]));
        silences.forget(NodeId(3));
        assert!(!is_suspected(&silences, &[1, 2, 3]));
    }
}
