//! Tracks how far each stream has arrived at its subscribers, so that a burst of deltas crosses a slow link only once.
//!
//! ```text
//!   subscribers ── W, in each pull ──▶ origin ── the lowest W, in each stretch ──▶ leader folds up to there
//! ```
//!
//! The followers then have the deltas of each fold, and receive [thin](super::thin) entries. Safety does not depend on
//! these reports: a wrong one only delays a fold, or makes the leader send an entry again.

use std::collections::{BTreeMap, BTreeSet};

use latitude_types::{NodeId, RangeId, Timestamp};

use super::{State, Streams};

/// Folds do not wait for a subscriber that lags by more than this.
const LAG_MS_MAX: u64 = 30_000;
/// A range with at least this many bytes of unfolded deltas has a burst.
const BURST_BYTES_MIN: usize = 500 << 10;

/// The inputs of [`Streams::delivered`], apart from the reports of this node's own subscribers.
#[derive(Default)]
pub(super) struct Delivery {
    /// The nodes that were live at the folder's last poll.
    pub(super) live: BTreeSet<NodeId>,
    /// The value in the last stretch from each origin. Zero: the origin reported none.
    pub(super) reported: BTreeMap<NodeId, Timestamp>,
    /// The subscribers for which that value does not hold.
    pub(super) left_out: BTreeMap<NodeId, Vec<NodeId>>,
}

impl Streams {
    /// Returns the timestamp up to which the live subscribers of `origin` have confirmed its stream, if that is known.
    pub(super) fn delivered(&self, origin: NodeId) -> Option<Timestamp> {
        self.delivered_in(&self.state(), origin)
    }

    pub(super) fn delivered_in(&self, state: &State, origin: NodeId) -> Option<Timestamp> {
        let oldest_ms = self.inner.clock.hybrid().peek().ms().saturating_sub(LAG_MS_MAX);
        let is_recent = |held: &Timestamp| held.ms() > oldest_ms;
        let Delivery { live, reported, .. } = &state.delivery;
        if origin != self.inner.node {
            let held = reported.get(&origin).filter(|_| live.contains(&origin));
            return held.copied().filter(is_recent);
        }
        let subscribers = state.checkpoint.counted()?.filter(|node| live.contains(node));
        subscribers.map(|node| state.followers.held_by_all([node])).filter(is_recent).min()
    }

    /// The subscribers of `origin` that may lack its stream up to the timestamp that [`Self::delivered`] returned.
    pub(super) fn left_out(&self, origin: NodeId, delivered: Timestamp) -> Vec<NodeId> {
        let state = self.state();
        if origin != self.inner.node {
            return state.delivery.left_out.get(&origin).cloned().unwrap_or_default();
        }
        let subscribers = state.checkpoint.counted().into_iter().flatten();
        subscribers.filter(|node| state.followers.held_by_all([*node]) < delivered).collect()
    }

    /// Whether the folds of a range should wait until their deltas are [delivered](Self::delivered).
    pub(super) fn awaits_delivery(&self, range: RangeId) -> bool {
        let state = self.state();
        let bytes = state.overlays.get(&range).map_or(0, |overlay| overlay.bytes());
        is_burst_with_room(bytes, self.inner.quota)
            && is_burst_with_room(state.overlays.bytes(), self.inner.node_quota)
    }
}

/// Writes slow down at half of a quota. One slow subscriber must not cause that, so the wait ends earlier.
fn is_burst_with_room(unfolded_bytes: usize, quota: usize) -> bool {
    (BURST_BYTES_MIN..quota / 8 * 3).contains(&unfolded_bytes)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use latitude_storage::Engine;
    use latitude_storage::memory::{MemoryDisk, MemoryEngine};

    use super::super::testing::streams;
    use super::*;

    #[test]
    fn only_a_burst_waits_and_not_until_writes_slow_down() {
        let waits =
            [499, 500, 23 << 10, 24 << 10].map(|kib| is_burst_with_room(kib << 10, 64 << 20));
        assert_eq!(waits, [false, true, true, false]);
    }

    #[tokio::test]
    async fn a_report_counts_only_while_it_is_recent_and_its_origin_is_live() {
        let engine: Arc<dyn Engine> = Arc::new(MemoryEngine::open(&MemoryDisk::new()).unwrap());
        let (streams, origin) = (streams(&engine), NodeId(2));
        let now_ms = streams.inner.clock.hybrid().peek().ms();
        for (lag_ms, is_live, counts) in
            [(LAG_MS_MAX - 1, true, true), (LAG_MS_MAX, true, false), (0, false, false)]
        {
            let held = Timestamp::from_ms(now_ms - lag_ms);
            let live = is_live.then_some(origin).into_iter().collect();
            streams.state().delivery =
                Delivery { live, reported: [(origin, held)].into(), ..Delivery::default() };
            assert_eq!(streams.delivered(origin), counts.then_some(held));
        }
    }
}
