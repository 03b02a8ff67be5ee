//! Counts the deltas that are not folded yet.

use std::collections::BTreeMap;
use std::sync::Arc;

use latitude_directory::RangeRecord;
use latitude_range::Overlay;
use latitude_types::{KeySpan, NodeId, RangeId, Timestamp};

use super::Streams;
use crate::replica::handle::Replica;

/// How long a fold counts as recent.
const RECENT_MS: u64 = 3_000;

/// The totals over all ranges on this node.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Unfolded {
    pub(crate) count: usize,
    pub(crate) bytes: usize,
    /// The age of the oldest delta, or 0 if there is none.
    pub(crate) oldest_ms: u64,
}

/// The totals for one origin in one range on this node.
pub(crate) struct OfOrigin {
    pub(crate) origin: NodeId,
    pub(crate) count: usize,
    pub(crate) first: Timestamp,
    pub(crate) bytes: usize,
}

impl Streams {
    /// Counts the unfolded deltas on this node.
    pub(crate) fn unfolded_total(&self) -> Unfolded {
        let now_ms = self.now_ms();
        let state = self.state();
        let overlays = || state.overlays.values();
        let first = overlays().flat_map(Overlay::origins).map(|(_, _, first)| first.ms()).min();
        Unfolded {
            count: overlays().map(Overlay::len).sum(),
            bytes: overlays().map(Overlay::bytes).sum(),
            oldest_ms: first.map_or(0, |first| now_ms.saturating_sub(first)),
        }
    }

    /// A cheap check that rules out unfolded local writes of this node in all ranges.
    pub(crate) fn may_have_own_unfolded(&self) -> bool {
        self.may_have_deltas() && self.last_own_write() > Timestamp::ZERO
    }

    /// An upper bound on the origin timestamps of the local writes that this node has acknowledged.
    pub(crate) fn last_own_write(&self) -> Timestamp {
        self.state().frontier_of_writes()
    }

    /// Whether a replica has unfolded writes, or has folded any in the last seconds.
    pub(crate) fn has_recent_deltas(&self, handle: &Replica) -> bool {
        handle.group.feed().last_fold().ms() > self.now_ms().saturating_sub(RECENT_MS)
            || self.state().overlays.get(&handle.id()).is_some_and(Overlay::has_writes)
    }

    /// Whether the unfolded deltas of the range, or of the node, have reached their quota.
    pub(crate) fn is_at_quota(&self, range: RangeId) -> bool {
        let overlays = &self.state().overlays;
        overlays.bytes() >= self.inner.node_quota
            || overlays.get(&range).is_some_and(|overlay| overlay.bytes() >= self.inner.quota)
    }

    /// Returns the physical time, because the hybrid clock of an idle node does not advance.
    pub(crate) fn now_ms(&self) -> u64 {
        Timestamp::from_unix_ms(self.inner.clock.hybrid().physical_us() / 1000).ms()
    }

    /// The stored deltas of a replica that is not open. Other replicas may have folded them.
    pub(crate) fn stored_for(&self, record: &RangeRecord) -> Vec<OfOrigin> {
        let in_overlay = self.unfolded_of(record.id).into_iter();
        let mut totals: BTreeMap<_, _> = in_overlay.map(|total| (total.origin, total)).collect();
        let state = self.state();
        for delta in
            state.unclaimed.in_span(record.keyspace, &record.span).flat_map(|(_, deltas)| deltas)
        {
            let (origin, first) = (delta.origin, delta.origin_ts);
            let total =
                totals.entry(origin).or_insert(OfOrigin { origin, count: 0, first, bytes: 0 });
            total.count += 1;
            total.first = total.first.min(first);
            total.bytes += delta.size();
        }
        totals.into_values().collect()
    }

    /// For each origin with unfolded deltas in a span up to its limit, the origin timestamp of the last one.
    pub(crate) fn last_unfolded(
        &self,
        handle: &Replica,
        span: &KeySpan,
        limit: impl Fn(NodeId) -> Timestamp,
    ) -> BTreeMap<NodeId, Timestamp> {
        let origins = Arc::clone(&handle.group.origins().borrow());
        let deltas = self.state().shown(handle.id(), span, |_, origin| limit(origin));
        deltas.unfolded(&origins).into_iter().map(|(origin, (_, last))| (origin, last)).collect()
    }

    pub(crate) fn unfolded_of(&self, range: RangeId) -> Vec<OfOrigin> {
        let state = self.state();
        let Some(overlay) = state.overlays.get(&range) else { return Vec::new() };
        let of_origin = |(origin, count, first): (NodeId, usize, Timestamp)| {
            let all = overlay.of_origin(origin, Timestamp::ZERO, Timestamp(u64::MAX));
            let bytes = all.map(|delta| delta.size()).sum();
            OfOrigin { origin, count, first, bytes }
        };
        overlay.origins().map(of_origin).collect()
    }
}
