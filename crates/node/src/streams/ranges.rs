//! Tracks the replicas of this node: each has an overlay while it is open, and its folds prune that overlay.

use std::sync::Arc;

use latitude_consensus::Origins;
use latitude_range::{Origin, OriginState, Overlay, Reader};
use latitude_types::{NodeId, OriginTimestamps, RangeId, Timestamp};

use super::{Inner, State, Streams, folded_of, receiving};
use crate::replica::Replicas;
use crate::replica::handle::Replica;

impl Streams {
    /// Registers a replica that has opened with the base `origins`.
    ///
    /// The replica joins the streams immediately if this node is an origin of the range, or if `is_new`.
    /// Otherwise it joins when this node becomes an origin or [the leader](Streams::on_leader). Until then
    /// its outdated base would hold back V for all ranges.
    ///
    /// The caller has called [`Streams::track_members`], and clients cannot write to the replica yet.
    pub(crate) fn open_range(&self, range: RangeId, origins: &Arc<Origins>, is_new: bool) {
        self.open_in(&mut self.state(), range, origins, is_new);
    }

    pub(super) fn open_in(
        &self,
        state: &mut State,
        range: RangeId,
        origins: &Arc<Origins>,
        is_new: bool,
    ) {
        state.claim(range, origins.keyspace, &origins.span);
        state.passive.insert(range);
        if is_new || self.is_origin(origins) {
            // An earlier incarnation may have deleted any folded delta.
            state.holdings.keep_own_above(range, folded_of(origins, self.inner.node));
            self.join_streams(state, range, origins);
        } else {
            // The other members follow this node as a newcomer. The deltas of its earlier admissions are below its base.
            state.holdings.keep_own_above(range, origins.commit_ts.time);
        }
    }

    /// Records the range's members according to the replica's log, and follows the newcomers among them.
    pub(crate) fn track_members(&self, replicas: &Replicas, handle: &Replica) {
        let configuration = Arc::clone(&handle.group.configuration().borrow());
        let members = configuration.members();
        if !handle.has_streams() {
            self.ignore_members(handle.id());
        } else if members.is_empty() {
            // The replica has not applied the range's first entry yet.
            self.set_members_unknown(handle.id());
        } else {
            let nodes = members.into_iter().map(|member| member.node);
            self.set_members(handle.id(), configuration.at(), nodes);
            self.track_newcomers(replicas, handle);
        }
    }

    fn is_origin(&self, origins: &[Origin]) -> bool {
        origins.iter().any(|origin| origin.node == self.inner.node)
    }

    /// Whether the range's replica has yet to join the streams.
    pub(crate) fn is_passive(&self, range: RangeId) -> bool {
        self.state().passive.contains(&range)
    }

    /// Joins the streams because this node leads the range, and must fold the deltas of its origins.
    pub(crate) fn on_leader(&self, range: RangeId, origins: &Arc<Origins>) {
        self.join_streams(&mut self.state(), range, origins);
    }

    /// Starts to store and expose the deltas of a range. Does nothing if the range has already joined.
    fn join_streams(&self, state: &mut State, range: RangeId, origins: &Arc<Origins>) {
        let here = self.inner.node;
        if !state.passive.remove(&range) {
            return;
        }
        origins.span.end().into_iter().for_each(|end| state.shrink(range, end));
        let State {
            overlays,
            visible,
            unclaimed,
            folded,
            row_index,
            last_write,
            last_decision,
            removed,
            keys,
            ..
        } = state;
        let overlay = overlays.open(range);
        let claimed = keys.get(&range).map(|(keyspace, span)| unclaimed.take(*keyspace, span));
        let mut stored = OriginTimestamps::default();
        for delta in claimed.unwrap_or_default() {
            row_index.stored(delta.origin, range, delta.origin_ts);
            let is_known = origins.iter().any(|origin| origin.node == delta.origin);
            if !is_known && delta.admitted <= origins.commit_ts {
                // The origin was removed, so the base already includes this delta.
                removed.insert((range, delta.origin));
                continue;
            }
            if delta.origin != here {
                stored.advance(delta.origin, delta.origin_ts);
                visible.hold(
                    range,
                    delta.origin,
                    delta.origin_ts,
                    receiving::deps_of(&delta, origins),
                );
            }
            overlay.insert(delta);
        }
        // This node's future writes in the range are above its last write in any range.
        row_index.expect(here, range, (*last_write).max(*last_decision).next());
        folded.remove(&range);
        state.grown.insert(range);
        self.fold(state, range, origins);
        // An earlier incarnation may have confirmed the members, so the clock may be above an admission.
        let reported = state.checkpoint.persisted.clone();
        self.follow_newcomers(state, range, origins.commit_ts.time, |node| reported.of(node));
        // Every delta up to a restored watermark was synced before the watermark was persisted. Deltas
        // deleted since then are in the base, because a deletion follows its fold in the same write-ahead
        // log.
        let State { watermarks, checkpoint, .. } = state;
        // A node reports a delta as held before it persists the watermark, so the last stored row also counts
        // as a watermark. This is safe because stretches are stored in order and only folded rows are
        // deleted. Rows of an earlier replica are below the fold of this node's admission.
        let unsealed = origins.iter().filter(|origin| origin.state < OriginState::Sealed);
        let newcomers = watermarks.newcomers_in(range).map(|(node, _)| node);
        let proving = unsealed.map(|origin| origin.node).chain(newcomers);
        let proved: Vec<_> = proving
            .filter(|_| self.is_origin(origins))
            .map(|node| (node, stored.of(node)))
            .collect();
        for (origin, persisted) in checkpoint.take_restored(range).into_iter().chain(proved) {
            let folded = watermarks.of(range, origin).unwrap_or_default();
            watermarks.advance(range, origin, folded, persisted);
        }
        self.notify();
    }

    /// Keeps this node's stream available for a range whose replica failed to open.
    ///
    /// The node accepts no writes in the range, but the store has all its earlier writes that the base lacks.
    /// If it stopped sending them, its V would stall on all peers, for all ranges (B13).
    pub(crate) fn on_open_failed(&self, range: RangeId) {
        match Reader::new(range, &*self.inner.engine) {
            Ok(base) => {
                let folded = folded_of(&base.meta().origins, self.inner.node);
                let mut state = self.state();
                state.claim(range, base.meta().keyspace, &base.meta().span);
                state.holdings.keep_own_above(range, folded);
                self.notify();
            }
            Err(error) => {
                tracing::error!(%range, %error, "cannot read the range's metadata, so peers will not receive this node's local writes in it");
            }
        }
    }

    /// Discards the state of a replica that has left this node. Its deltas stay until [`Self::on_deleted`], because
    /// the replica could open again after a crash.
    pub(crate) fn close_range(&self, range: RangeId) {
        self.close_in(&mut self.state(), range);
        self.delete_watermarks(range);
        self.notify();
    }

    pub(super) fn close_in(&self, state: &mut State, range: RangeId) {
        state.undeleted.insert(range);
        state.overlays.close(range);
        state.flow_control.forget(range);
        state.locks.remove(&range);
        state.surveys.forget(range);
        state.passive.remove(&range);
        state.unready.remove(&range);
        state.removed.retain(|(of, _)| *of != range);
        state.release(range);
        state.folded.remove(&range);
        state.watermarks.forget(range);
        state.visible.forget(range);
        state.holdings.forget_own(range);
        state.stopped.forget(range);
        state.refused_below.retain(|(_, refused), _| *refused != range);
        state.checkpoint.take_restored(range);
        state.checkpoint.logs.leave(range);
        state.checkpoint.leave(range);
        let last = state.frontier.last();
        state.row_index.leave(self.inner.node, range, last);
    }

    /// Records that the deletion of a closed replica is in the write-ahead log.
    pub(crate) fn on_deleted(&self, range: RangeId) {
        self.state().undeleted.remove(&range);
    }

    /// Records the fold progress of a range's base. Every later snapshot includes those folds.
    ///
    /// [`follow_base`](super::follow_base) calls this. So does any request that relies on the set of origins:
    /// a reply that depends on an origin's admission must account for that origin (pitfall 12).
    pub(crate) fn on_folded(&self, range: RangeId, origins: &Arc<Origins>) {
        let mut state = self.state();
        match state.passive.contains(&range) && self.is_origin(origins) {
            true => self.join_streams(&mut state, range, origins),
            false => self.fold(&mut state, range, origins),
        }
        self.publish_has_deltas(&state);
    }

    fn fold(&self, state: &mut State, range: RangeId, origins: &Arc<Origins>) {
        if let Some(end) = origins.span.end() {
            state.shrink(range, end);
        }
        // Ignore an outdated base, which could make a sealed origin appear active.
        if state.folded.get(&range).is_some_and(|known| known.at >= origins.at) {
            return;
        }
        self.control_flow(state, range, origins);
        if origins.merging.is_some_and(|merging| merging.freeze().is_some()) {
            // No fold will bring credit before the merge ends.
            state.flow_control.forget(range);
        }
        let State { overlays, folded, stopped, removed, .. } = state;
        let Some(overlay) = overlays.get_mut(&range) else { return };
        let before = folded.insert(range, Arc::clone(origins));
        self.observe_folded(overlay, origins);
        stopped.retain(range, origins);
        overlay.prune(origins);
        let is_origin = |node: NodeId| origins.iter().any(|origin| origin.node == node);
        removed.retain(|(of, node)| *of != range || !is_origin(*node));
        let before = before.iter().flat_map(|before| before.iter());
        for gone in before.map(|origin| origin.node).filter(|node| !is_origin(*node)) {
            state.remove_stream(range, gone);
        }
        let State { watermarks, visible, checkpoint, .. } = state;
        let mut new_origins = Vec::new();
        for origin in origins.iter() {
            match watermarks.of(range, origin.node) {
                None => new_origins.push(origin.node),
                Some(held) if held < origin.folded => {
                    checkpoint.on_delta(range, origin.node, origin.folded);
                }
                Some(_) => {}
            }
            watermarks.folded(range, origin.node, origin.folded);
            watermarks.admitted(range, origin.node, origin.admitted.time);
            visible.folded(range, origin.node, origin.folded);
            watermarks.seal(range, origin.node, origin.state == OriginState::Sealed);
            if origin.node == self.inner.node && origin.state == OriginState::Sealing {
                self.inner.sealing.notify_one();
            }
        }
        if !new_origins.is_empty() {
            self.inner.origin_added.notify_waiters();
        }
        new_origins.into_iter().for_each(|origin| state.skip_unused(range, origin));
        self.notify();
    }

    /// Records the fold latency of this node's own deltas that `origins` has folded.
    fn observe_folded(&self, overlay: &Overlay, origins: &[Origin]) {
        let Inner { node, clock, metrics, .. } = &*self.inner;
        let Some(own) = origins.iter().find(|origin| origin.node == *node) else { return };
        let now_ms = clock.hybrid().physical_us() / 1_000;
        for delta in overlay.of_origin(*node, Timestamp::ZERO, own.folded) {
            let took_ms = now_ms.saturating_sub(delta.origin_ts.unix_ms());
            metrics.folded_after.observe(took_ms as f64 / 1_000.0);
        }
    }
}

impl State {
    /// Stops following a node that has left a range. The base has all its deltas.
    pub(super) fn remove_stream(&mut self, range: RangeId, node: NodeId) {
        if let Some(overlay) = self.overlays.get_mut(&range) {
            overlay.remove_origin(node);
        }
        self.watermarks.retain_origins(range, |origin| origin != node);
        self.visible.retain_origins(range, |origin| origin != node);
        self.removed.insert((range, node));
    }
}
