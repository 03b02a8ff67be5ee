//! Tracks the reports of other nodes about this node's stream, and derives the stable prefix.
//!
//! ```text
//!   stream of this node:  ───────────●──────●──────●──────▶ D
//!   n2 has reported              visible  held
//!   n3 has reported      visible    held
//!                          │          └ held by all: no node needs it from here any more
//!                          └ Stable: every read at any node sees it, with any token
//! ```
//!
//! A token can omit stable writes. They are visible at every node that shares a range with this one, each of
//! these nodes has persisted its report, and a restarted node serves no session from an older state. A node
//! may hold more on its disk than is visible.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use latitude_types::{NodeId, RangeId, Timestamp};

/// A node's report about another node's stream.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Report {
    /// The ranges that the report is about.
    pub ranges: Arc<BTreeSet<RangeId>>,
    /// The node durably holds every delta of these ranges up to this origin timestamp.
    pub held: Timestamp,
    /// Every delta up to this origin timestamp is visible at the node, and the node has persisted that fact.
    pub visible: Timestamp,
}

/// The reports of other nodes about this node's stream.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Followers {
    reports: BTreeMap<NodeId, Report>,
}

impl Followers {
    /// Records a node's report. The visible watermark never falls, so a late older report does not change it.
    /// The held watermark depends on the node's current ranges, so the latest report counts.
    pub fn on_report(&mut self, node: NodeId, report: Report) {
        let known = self.reports.entry(node).or_default();
        let visible = known.visible.max(report.visible);
        *known = Report { visible, ..report };
    }

    /// The nodes that durably hold this node's local write in a range at that origin timestamp.
    pub fn holders(
        &self,
        range: RangeId,
        origin_ts: Timestamp,
    ) -> impl Iterator<Item = NodeId> + '_ {
        let holds =
            move |report: &Report| report.held >= origin_ts && report.ranges.contains(&range);
        self.reports.iter().filter(move |(_, report)| holds(report)).map(|(node, _)| *node)
    }

    /// The origin timestamp up to which all these nodes hold the stream, each for the ranges that it follows.
    pub fn held_by_all(&self, nodes: impl IntoIterator<Item = NodeId>) -> Timestamp {
        self.least(nodes, |report| report.held)
    }

    /// The stable timestamp: the stream is visible up to here at all these nodes, which share a range with
    /// this one.
    pub fn stable(&self, nodes: impl IntoIterator<Item = NodeId>) -> Timestamp {
        self.least(nodes, |report| report.visible)
    }

    /// The minimum over `nodes`, or the largest timestamp if there are none. A node without a report counts
    /// as zero.
    fn least(
        &self,
        nodes: impl IntoIterator<Item = NodeId>,
        of: impl Fn(&Report) -> Timestamp,
    ) -> Timestamp {
        let reported = |node| self.reports.get(&node).map_or(Timestamp::ZERO, &of);
        nodes.into_iter().map(reported).min().unwrap_or(Timestamp(u64::MAX))
    }

    /// Drops the reports of nodes that have left.
    pub fn retain(&mut self, stays: impl Fn(&NodeId) -> bool) {
        self.reports.retain(|node, _| stays(node));
    }

    /// Each node with its report.
    pub fn iter(&self) -> impl Iterator<Item = (NodeId, &Report)> {
        self.reports.iter().map(|(node, report)| (*node, report))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const R: RangeId = RangeId(4);
    const X: NodeId = NodeId(2);
    const Y: NodeId = NodeId(3);

    fn report(ranges: &[RangeId], held: u64, visible: u64) -> Report {
        let ranges = Arc::new(ranges.iter().copied().collect());
        Report { ranges, held: Timestamp(held), visible: Timestamp(visible) }
    }

    /// Pitfalls 23 and B2: a write is not stable while it is held but not visible, or while a node has not
    /// reported.
    #[test]
    fn a_stable_write_is_visible_at_every_node_that_shares_a_range() {
        let mut followers = Followers::default();
        followers.on_report(X, report(&[R], 30, 20));
        assert_eq!(followers.stable([X]), Timestamp(20));
        assert_eq!(followers.stable([X, Y]), Timestamp::ZERO, "one has not reported yet");
        followers.on_report(Y, report(&[R], 9, 7));
        assert_eq!(followers.stable([X, Y]), Timestamp(7));
        assert_eq!(followers.held_by_all([X, Y]), Timestamp(9));
    }

    #[test]
    fn a_reported_visible_watermark_never_falls() {
        let mut followers = Followers::default();
        followers.on_report(X, report(&[R], 30, 20));
        followers.on_report(X, report(&[R], 30, 10));
        assert_eq!(followers.stable([X]), Timestamp(20));
    }

    #[test]
    fn a_report_covers_only_the_ranges_that_it_lists() {
        let mut followers = Followers::default();
        followers.on_report(X, report(&[R], 30, 20));
        followers.on_report(Y, report(&[RangeId(5)], 90, 20));
        let holders = |origin_ts| followers.holders(R, Timestamp(origin_ts)).collect::<Vec<_>>();
        assert_eq!(holders(30), [X]);
        assert_eq!(holders(31), []);
    }
}
