//! Exposes a node's watermarks to the invariant checks of the simulation.

use latitude_types::{NodeId, RangeId, Timestamp};

use super::Streams;

/// A node's D, W and V at one instant: the timestamps that INV-5 to INV-7 constrain.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LocalMarks {
    /// D: the node's own writes are durable up to this timestamp.
    pub durable: Timestamp,
    /// W: an origin's deltas in a range are stored up to this timestamp. Sorted by range and origin.
    pub held: Vec<(RangeId, NodeId, Timestamp)>,
    /// V: an origin's deltas are visible to causal reads up to this timestamp. Sorted by origin.
    pub shown: Vec<(NodeId, Timestamp)>,
}

impl Streams {
    /// Reads all watermarks under one lock.
    pub(crate) fn marks(&self) -> LocalMarks {
        let state = self.state();
        let of = |range: &RangeId| {
            let range = *range;
            state.marks.of_range(range).map(move |(origin, mark)| (range, origin, mark))
        };
        let held = state.overlays.keys().flat_map(of).collect();
        let origins = state.marks.origins().into_iter();
        let shown = origins.map(|origin| (origin, state.visible.of(origin))).collect();
        LocalMarks { durable: state.frontier.durable(), held, shown }
    }
}
