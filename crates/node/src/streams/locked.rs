//! Tracks where the locks of transactions stop folds.
//!
//! A fold ends before the first delta of a locked key, and the origin's later deltas wait too. Until the key is
//! unlocked, the leader does not propose them, and the origin's local writes do not wait for their fold.

use std::sync::Arc;

use latitude_range::Locks;
use latitude_types::{NodeId, OperationId, RangeId, Timestamp};

use super::{State, Streams};

impl State {
    /// The highest origin timestamp that a range can fold of an origin. `None` if no lock limits it.
    pub(super) fn foldable_to(&mut self, range: RangeId, origin: NodeId) -> Option<Timestamp> {
        let locks = self.locks.get(&range)?;
        let overlay = self.overlays.get_mut(&range)?;
        let at_key = overlay.first_with_key(origin, locks.keys());
        let in_spans = locks.spans().filter_map(|(span, _)| overlay.first_in_span(origin, span));
        let first = in_spans.chain(at_key).min()?;
        Some(Timestamp(first.0.saturating_sub(1)))
    }
}

impl Streams {
    /// Records the locks of a range's base.
    pub(super) fn on_locks(&self, range: RangeId, locks: Arc<Locks>) {
        let mut state = self.state();
        let before = match locks.is_empty() {
            true => state.locks.remove(&range),
            false => state.locks.insert(range, locks),
        };
        self.open_gate_at_lock(&mut state, range);
        let has_deltas = state.overlays.get(&range).is_some_and(|overlay| !overlay.is_empty());
        drop(state);
        if before.is_some() && has_deltas {
            // The folder may continue.
            self.notify();
        }
    }

    /// The transaction with the first lock that stops a fold of an origin's deltas up to `needed`.
    pub(crate) fn stopping_transaction(
        &self,
        range: RangeId,
        origin: NodeId,
        needed: Timestamp,
    ) -> Option<OperationId> {
        let mut state = self.state();
        let State { locks, overlays, .. } = &mut *state;
        let (locks, overlay) = (locks.get(&range)?, overlays.get_mut(&range)?);
        let stops = locks.keys().filter_map(|key| {
            let first = overlay.first_with_key(origin, std::iter::once(key))?;
            Some((first, locks.on(key.as_bytes()).next()?.id))
        });
        let at_key = stops.min();
        let in_spans =
            locks.spans().filter_map(|(span, id)| Some((overlay.first_in_span(origin, span)?, id)));
        in_spans.chain(at_key).min().filter(|(first, _)| *first <= needed).map(|(_, id)| id)
    }

    /// The origins whose folds in a range wait at a lock.
    pub(crate) fn stopped_origins(&self, range: RangeId) -> Vec<NodeId> {
        let mut state = self.state();
        let origins = state.folded.get(&range).filter(|_| state.locks.contains_key(&range));
        let Some(origins) = origins.cloned() else { return Vec::new() };
        let nodes = origins.iter().map(|origin| origin.node);
        nodes.filter(|node| state.foldable_to(range, *node).is_some()).collect()
    }
}
