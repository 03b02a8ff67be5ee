//! Exposes a node's watermarks to the invariant checks of the simulation.

use latitude_types::{NodeId, RangeId, Timestamp};

use super::Streams;

/// A node's D, W and V at one instant: the timestamps that INV-5 to INV-7 constrain.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LocalWatermarks {
    /// D: the node's own writes are durable up to this timestamp.
    pub durable: Timestamp,
    /// W: an origin's deltas in a range are stored up to this timestamp. Sorted by range and origin. It omits
    /// members that are not admitted yet, and streams in which a restart has left a new replica below V.
    pub held: Vec<(RangeId, NodeId, Timestamp)>,
    /// V: an origin's deltas are visible to causal reads up to this timestamp. Sorted by origin.
    pub visible: Vec<(NodeId, Timestamp)>,
}

impl Streams {
    /// Reads all watermarks under one lock.
    pub(crate) fn watermarks(&self) -> LocalWatermarks {
        let state = self.state();
        let of = |range: &RangeId| {
            let range = *range;
            state.watermarks.limiting_in(range).map(move |(origin, mark)| (range, origin, mark))
        };
        let held = state.overlays.keys().flat_map(of).collect();
        let origins = state.watermarks.origins().into_iter();
        let visible = origins.map(|origin| (origin, state.visible.of(origin))).collect();
        LocalWatermarks { durable: state.frontier.durable(), held, visible }
    }
}
