//! The deltas that a read may see on this node.

use std::sync::Arc;

use latitude_range::{Delta, VisibleDeltas};
use latitude_streams::MissingDependency;
use latitude_types::{
    Dependencies, Key, KeySpan, KeyspaceId, NodeId, OperationId, OriginTimestamps, RangeId,
    RoutingKey, Timestamp, WriteTime,
};

use super::ownership::{NOWHERE, Owner};
use super::{State, Streams};

impl Streams {
    /// Advances V over the deltas whose dependencies are met. `logs_met` checks their dependencies on Raft
    /// logs, and `is_finished` those on [decisions](super::decisions).
    pub(crate) fn advance(
        &self,
        logs_met: impl FnMut(&Dependencies) -> bool,
        is_finished: impl Fn(NodeId, Timestamp) -> bool,
    ) {
        let mut state = self.state();
        let State { watermarks, visible, .. } = &mut *state;
        let changed = visible.advance(self.inner.node, watermarks, logs_met, is_finished);
        drop(state);
        if changed {
            self.notify();
        }
    }

    /// Whether a stored delta is hidden because of unmet dependencies.
    pub(crate) fn is_blocked(&self) -> bool {
        self.state().visible.blocked().next().is_some()
    }

    /// Returns the dependencies of each origin's first hidden delta.
    pub(crate) fn blocked(&self) -> Vec<Dependencies> {
        self.state().visible.blocked().map(|(_, _, deps)| deps.clone()).collect()
    }

    /// Returns a dependency that is not readable yet in `range`, or not visible on this node if `range` is
    /// `None`. Checks `seen` and the dependencies that tokens omit.
    pub(crate) fn unreadable(
        &self,
        range: Option<RangeId>,
        seen: &OriginTimestamps,
    ) -> Option<MissingDependency> {
        let seen = self.with_implied(seen);
        let state = self.state();
        state.visible.unreadable(self.inner.node, range, &seen, &state.watermarks)
    }

    /// Returns a remote origin whose watermark in `range` is below the required timestamp.
    pub(crate) fn lagging_origin(
        &self,
        range: RangeId,
        origin_timestamps: &OriginTimestamps,
    ) -> Option<NodeId> {
        let state = self.state();
        let is_lagging = |(origin, held): &(NodeId, Timestamp)| {
            *origin != self.inner.node && *held < origin_timestamps.of(*origin)
        };
        state.watermarks.unsealed_in(range).find(is_lagging).map(|(origin, _)| origin)
    }

    /// Returns the timestamp up to which each unsealed origin's deltas are both stored and visible in
    /// `range`.
    pub(crate) fn readable(&self, range: RangeId) -> OriginTimestamps {
        let state = self.state();
        let own = self.inner.node;
        let mut readable = OriginTimestamps::default();
        for (origin, held) in state.watermarks.unsealed_in(range) {
            let shown = state.visible.of(origin);
            readable.advance(origin, if origin == own { shown } else { shown.min(held) });
        }
        readable
    }

    /// Whether the range's overlay has an unfolded copy of the write.
    pub(crate) fn holds(&self, range: RangeId, id: &OperationId) -> bool {
        self.state().overlays.get(&range).is_some_and(|overlay| overlay.of_id(id).is_some())
    }

    /// The unfolded copy of a write in the range's overlay.
    pub(crate) fn unfolded_copy(&self, range: RangeId, id: &OperationId) -> Option<Arc<Delta>> {
        self.state().overlays.get(&range)?.of_id(id).cloned()
    }

    /// The time of the youngest unfolded write to this key, visible or not, if it was born at `birth` or later.
    pub(crate) fn youngest_write_since(
        &self,
        range: RangeId,
        key: &Key,
        birth: Timestamp,
    ) -> Option<WriteTime> {
        let mut state = self.state();
        state.overlays.get_mut(&range)?.youngest_since(key, birth)
    }

    /// Whether the range's overlay has a write of another request with the client id of a new write.
    pub(crate) fn holds_rival(&self, range: RangeId, id: &OperationId) -> bool {
        id.tag().is_some()
            && self.state().overlays.get(&range).is_some_and(|overlay| overlay.has_rival(id))
    }

    /// Returns the remote origins of a range that are not sealed.
    pub(crate) fn origins_of(&self, range: RangeId) -> Vec<NodeId> {
        let state = self.state();
        let origins = state.watermarks.unsealed_in(range).map(|(origin, _)| origin);
        origins.filter(|origin| *origin != self.inner.node).collect()
    }

    /// Returns an upper bound on the origin timestamps of this node's own writes in `span` that the base may
    /// lack. Only durable writes count, since no others are acknowledged.
    pub(crate) fn last_own_unfolded(
        &self,
        keyspace: KeyspaceId,
        at: RoutingKey<'_>,
        span: impl FnOnce() -> KeySpan,
    ) -> Option<Timestamp> {
        if !self.may_have_deltas() {
            return None;
        }
        let mut state = self.state();
        let own = self.inner.node;
        let range = match state.owner(keyspace, at) {
            Some(Owner::Range(range)) => *range,
            Some(Owner::Gap { .. }) => {
                return Some(state.frontier_of_writes()).filter(|last| *last > Timestamp::ZERO);
            }
            None => NOWHERE,
        };
        let durable = state.frontier.durable();
        let Some(overlay) = state.overlays.get_mut(&range) else {
            // The replica is not open, or has not joined the streams yet.
            return state.unclaimed.last_of(own, keyspace, &span());
        };
        // Fast path: the overlay rarely has any of this node's own deltas.
        overlay.first_of(own)?;
        overlay.last_in_span(own, &span(), (Timestamp::ZERO, durable))
    }
}

impl State {
    /// Returns the deltas in `span`, for each origin up to the timestamp that `limit` returns.
    pub(super) fn shown(
        &mut self,
        range: RangeId,
        span: &KeySpan,
        limit: impl Fn(&Self, NodeId) -> Timestamp,
    ) -> VisibleDeltas {
        let Some(overlay) = self.overlays.get_mut(&range) else { return VisibleDeltas::default() };
        overlay.index();
        self.overlays[&range].visible(span, |origin| limit(self, origin))
    }
}
