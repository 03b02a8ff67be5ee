//! Which nodes do not hear which, as each of them reports: whether a node is lost to most of the others.
//!
//! One node that does not hear a leader may be the one that is cut off. If it stood for election it would depose a
//! leader that serves the others well. So a leader counts as lost when a majority of the range's voters do not hear it.

use std::collections::{BTreeMap, BTreeSet};

use latitude_types::NodeId;

/// The reports of the nodes that were heard lately.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Silences {
    by: BTreeMap<NodeId, BTreeSet<NodeId>>,
}

impl Silences {
    /// A node reports all that it does not hear.
    pub fn report(&mut self, by: NodeId, silent: BTreeSet<NodeId>) {
        self.by.insert(by, silent);
    }

    /// A node is not heard any more: its last report is too old.
    pub fn forget(&mut self, by: NodeId) {
        self.by.remove(&by);
    }

    /// Whether a node reports that it does not hear another one.
    pub fn reports(&self, by: NodeId, silent: NodeId) -> bool {
        self.by.get(&by).is_some_and(|nodes| nodes.contains(&silent))
    }

    /// Whether no node reports another one.
    pub fn is_empty(&self) -> bool {
        self.by.values().all(BTreeSet::is_empty)
    }

    /// What a node has reported last.
    pub fn reported_by(&self, node: NodeId) -> BTreeSet<NodeId> {
        self.by.get(&node).cloned().unwrap_or_default()
    }

    /// Whether most of these voters report that they do not hear a node. It may be one of them itself.
    pub fn is_lost(&self, node: NodeId, voters: &BTreeSet<NodeId>) -> bool {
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
    fn a_leader_is_lost_if_most_voters_do_not_hear_it() {
        let mut silences = Silences::default();
        let is_lost =
            |silences: &Silences, voters: &[u32]| silences.is_lost(NodeId(1), &set(voters));
        silences.report(NodeId(2), set(&[1]));
        silences.report(NodeId(3), set(&[]));
        assert!(!is_lost(&silences, &[1, 2, 3]), "n2 may be cut off");
        silences.report(NodeId(3), set(&[1, 4]));
        assert!(is_lost(&silences, &[1, 2, 3]));
        assert!(!is_lost(&silences, &[1, 2, 3, 4]), "two of four are no majority");
        assert!(is_lost(&silences, &[2, 3, 4]), "also of a leader that does not vote");
        // What the lost node itself reports does not count.
        silences.report(NodeId(1), set(&[1, 2, 3]));
        assert!(!is_lost(&silences, &[1, 2, 4, 5]));
        silences.forget(NodeId(3));
        assert!(!is_lost(&silences, &[1, 2, 3]));
    }
}
