//! How far this node has the local writes of a range, and with them every copy of a retried write.

use latitude_types::{NodeId, RangeId, Timestamp};

use super::Streams;

impl Streams {
    /// Returns an origin timestamp up to which base and overlay have the deltas of all origins of a range. The streams
    /// must know every admission up to `log`.
    pub(crate) fn held_up_to(&self, range: RangeId, log: Timestamp) -> Timestamp {
        let state = self.state();
        let is_remote = |(origin, _): &(NodeId, Timestamp)| *origin != self.inner.node;
        // This node's deltas enter the overlay under the lock that assigns their timestamps.
        let own = self.inner.clock.hybrid().peek();
        let admitted = state.watermarks.unsealed_in(range).filter(is_remote).map(|(_, held)| held);
        // A newcomer or a sealed origin may have been admitted in an entry that this node lacks.
        let all = state.watermarks.of_range(range).filter(is_remote).map(|(_, held)| held.max(log));
        admitted.chain(all).fold(own, Timestamp::min)
    }

    /// Returns the admitted, remote origins of a range whose streams have not arrived up to `time`.
    pub(crate) fn origins_behind(&self, range: RangeId, time: Timestamp) -> Vec<NodeId> {
        let state = self.state();
        let behind = state.watermarks.unsealed_in(range).filter(|(_, held)| *held < time);
        behind.map(|(origin, _)| origin).filter(|origin| *origin != self.inner.node).collect()
    }
}
