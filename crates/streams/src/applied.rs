//! Tracks the applied commit timestamp that each replica of a range reports, and the minimum over all
//! replicas.
//!
//! A token can omit an entry that every replica of its range has applied, because every read comes after it.
//! This holds across restarts: a replica persists each report before it sends it, and never serves a session
//! from an older state.

use std::collections::BTreeMap;

use latitude_types::{CommitTimestamp, NodeId, RangeId};

/// The reports of replicas about their logs.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Applied {
    reports: BTreeMap<RangeId, BTreeMap<NodeId, CommitTimestamp>>,
}

impl Applied {
    /// Records that a replica has applied everything up to this commit timestamp. A late older report has no
    /// effect.
    pub fn on_report(&mut self, range: RangeId, node: NodeId, commit_ts: CommitTimestamp) {
        let known = self.reports.entry(range).or_default().entry(node).or_default();
        *known = commit_ts.max(*known);
    }

    /// The nodes that have reported applying a range's log up to `at`.
    pub fn nodes_at(&self, range: RangeId, at: CommitTimestamp) -> impl Iterator<Item = NodeId> {
        let reports = self.reports.get(&range).into_iter().flatten();
        reports.filter(move |(_, applied)| **applied >= at).map(|(node, _)| *node)
    }

    /// The commit timestamp up to which all these replicas have applied the range's log;
    /// [`CommitTimestamp::ZERO`] until each has reported.
    pub fn by_all(
        &self,
        range: RangeId,
        replicas: impl IntoIterator<Item = NodeId>,
    ) -> CommitTimestamp {
        let reports = self.reports.get(&range);
        let of = |node| reports.and_then(|reports| reports.get(&node)).copied().unwrap_or_default();
        replicas.into_iter().map(of).min().unwrap_or_default()
    }

    /// Drops the reports of nodes that have left.
    pub fn retain_nodes(&mut self, stays: impl Fn(NodeId) -> bool) {
        self.reports.values_mut().for_each(|reports| reports.retain(|node, _| stays(*node)));
    }

    /// Drops the reports about ranges that are not on this node.
    pub fn retain(&mut self, is_here: impl Fn(RangeId) -> bool) {
        self.reports.retain(|range, _| is_here(*range));
    }
}

#[cfg(test)]
mod tests {
    use latitude_types::Timestamp;

    use super::*;

    fn commit_ts(at: u64) -> CommitTimestamp {
        CommitTimestamp { time: Timestamp(at), node: NodeId(1) }
    }

    #[test]
    fn an_entry_is_applied_by_all_once_the_last_replica_has_reported() {
        let (range, replicas) = (RangeId(1), [NodeId(1), NodeId(2), NodeId(3)]);
        let mut applied = Applied::default();
        applied.on_report(range, NodeId(1), commit_ts(9));
        applied.on_report(range, NodeId(2), commit_ts(7));
        assert_eq!(applied.by_all(range, replicas), CommitTimestamp::ZERO, "one has not reported");
        applied.on_report(range, NodeId(3), commit_ts(8));
        assert_eq!(applied.by_all(range, replicas), commit_ts(7));
        applied.on_report(range, NodeId(2), commit_ts(5));
        assert_eq!(applied.by_all(range, replicas), commit_ts(7), "an old report came late");
        assert_eq!(applied.by_all(range, []), CommitTimestamp::ZERO, "no replica is known");
        assert_eq!(applied.by_all(RangeId(2), replicas), CommitTimestamp::ZERO, "another range");
        applied.retain(|_| false);
        assert_eq!(applied.by_all(range, replicas), CommitTimestamp::ZERO, "forgotten");
    }
}
