//! Dependencies on transactions that were acknowledged before their Finish.
//!
//! The coordinator stores the *decision* of such a transaction in its stream. But the commit does not need that stream,
//! so a dependency on it must not either. It is therefore listed under a node id of its own.

use super::{Dependencies, OriginTimestamps};
use crate::{CommitTimestamp, NodeId, Timestamp};

/// The offset of the ids for decisions. It is part of the stored format.
const DECISIONS: u32 = 1 << 30;

impl NodeId {
    /// The id under which dependencies list this node's decisions. Nodes below feature level 10 reject it.
    pub const fn decisions(self) -> Self {
        Self(self.0 | DECISIONS)
    }

    /// The node whose stream an id in a dependency refers to.
    pub const fn origin(self) -> Self {
        Self(self.0 & !DECISIONS)
    }
}

impl OriginTimestamps {
    /// The listed coordinators, each with the origin timestamp of its last listed decision.
    pub fn decisions(&self) -> impl Iterator<Item = (NodeId, Timestamp)> {
        let listed = self.by_node.iter().filter(|(node, _)| node.origin() != *node);
        listed.map(|(node, origin_ts)| (node.origin(), *origin_ts))
    }
}

impl Dependencies {
    /// A time by which all the decided transactions have taken effect. Zero if there are none.
    pub fn decided_by(&self) -> CommitTimestamp {
        let time = self.seen.decisions().map(|(_, origin_ts)| origin_ts).max().unwrap_or_default();
        CommitTimestamp { time, ..CommitTimestamp::ZERO }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(node: NodeId, time: u64) -> OriginTimestamps {
        OriginTimestamps::only(node, Timestamp(time))
    }

    #[test]
    fn a_stream_covers_its_decisions_but_a_decision_covers_no_write() {
        let (node, decisions) = (NodeId(3), NodeId(3).decisions());
        assert_eq!(decisions, NodeId(1_073_741_827));
        assert!(of(decisions, 7).decisions().eq([(node, Timestamp(7))]));
        assert!(of(decisions, 7).drop_up_to(&of(node, 7)));
        assert!(!of(decisions, 7).drop_up_to(&of(node, 6)));
        assert!(!of(node, 7).drop_up_to(&of(decisions, 7)));
    }
}
