//! Finds the local writes that a watch has reported, and that were then lost with their node.
//!
//! ```text
//!   reported ─▶ kept in the position ─┬─ the log folds it ─────────────────────▶ dropped from the position
//!                                     └─ its node is gone, its origin is sealed ─▶ the keys are reset
//! ```
//!
//! No replica knows the key of a lost write, so the watch resets all keys that share its mark.

use latitude_range::{Origin, OriginState, Unfolded};
use latitude_types::{NodeId, OriginTimestamps, Timestamp};
use serde::{Deserialize, Serialize};

/// The deltas in the result of a causal or eventual poll, and the progress of their folds.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Folds {
    /// The result includes no unfolded delta above these origin timestamps.
    shown: OriginTimestamps,
    origins: Vec<Origin>,
}

impl Folds {
    pub(super) fn new(origins: &[Origin]) -> Self {
        Self { shown: OriginTimestamps::default(), origins: origins.to_vec() }
    }

    /// Records the deltas that a read has merged.
    pub(super) fn show(&mut self, merged: &Unfolded) {
        merged.iter().for_each(|(origin, (_, last))| self.shown.advance(*origin, *last));
    }

    /// For each origin, the last unfolded delta in the result.
    pub(super) fn shown(&self) -> impl Iterator<Item = (NodeId, Timestamp)> {
        self.shown.by_node.iter().copied()
    }

    /// Adds the poll's deltas to those that were reported earlier, and drops the folded ones.
    pub(super) fn update(&self, unfolded: &mut OriginTimestamps) {
        unfolded.join(&self.shown);
        let folded = |node| self.origin(node).map_or(Timestamp::ZERO, |origin| origin.folded);
        unfolded.by_node.retain(|(node, last)| *last > folded(*node));
    }

    /// Whether one of these deltas may be lost. Only a node that is gone is sealed below its last write. The log
    /// removes a sealed origin together with its replica, so a missing origin counts as sealed.
    pub(super) fn may_have_lost(
        &self,
        unfolded: &OriginTimestamps,
        is_gone: impl Fn(NodeId) -> bool,
    ) -> bool {
        let is_sealed =
            |node| self.origin(node).is_none_or(|origin| origin.state >= OriginState::Sealed);
        unfolded.by_node.iter().any(|(node, _)| is_sealed(*node) && is_gone(*node))
    }

    fn origin(&self, node: NodeId) -> Option<&Origin> {
        self.origins.iter().find(|origin| origin.node == node)
    }
}

#[cfg(test)]
mod tests {
    use latitude_types::CommitTimestamp;

    use super::*;
    use crate::kv::watch::poll::encode;

    #[test]
    fn the_layout_never_changes() {
        let mut folds = Folds::new(&[Origin {
            node: NodeId(3),
            state: OriginState::Sealed,
            admitted: CommitTimestamp { time: Timestamp(4), node: NodeId(1) },
            folded: Timestamp(6),
            last: Some(Timestamp(5)),
        }]);
        folds.show(&Unfolded::from([(NodeId(2), (1, Timestamp(9)))]));
        assert_eq!(encode(&folds)[..], [1, 2, 9, 0, 1, 3, 2, 4, 1, 6, 1, 5]);
    }
}
