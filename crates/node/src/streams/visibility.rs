//! The deltas that a read may see, and the deltas that a session still lacks on this node.

use latitude_probe::InjectedBug;
use latitude_range::{Origin, Shown};
use latitude_streams::Unmet;
use latitude_types::{
    Dependencies, KeySpan, KeyspaceId, NodeId, OperationId, OriginTimestamps, RangeId, RoutingKey,
    Timestamp,
};

use super::ownership::Owner;
use super::{State, Streams};

impl Streams {
    /// Shows what may be shown by now.
    pub(crate) fn advance(&self, logs_met: impl FnMut(&Dependencies) -> bool) {
        let mut state = self.state();
        let State { marks, visible, .. } = &mut *state;
        let changed = visible.advance(self.inner.node, marks, logs_met);
        drop(state);
        if changed {
            self.tell();
        }
    }

    /// Whether a delta is held and not shown.
    pub(crate) fn is_blocked(&self) -> bool {
        self.state().visible.blocked().next().is_some()
    }

    /// The dependencies that keep the first hidden delta of each origin from being shown.
    pub(crate) fn blocked(&self) -> Vec<Dependencies> {
        self.state().visible.blocked().map(|(_, _, past)| past.clone()).collect()
    }

    /// What of these origin timestamps, and of what tokens need not say, cannot be read here yet: in one range or,
    /// without one, in every range here.
    pub(crate) fn unreadable(
        &self,
        range: Option<RangeId>,
        seen: &OriginTimestamps,
    ) -> Option<Unmet> {
        let seen = self.with_unsaid(seen);
        let state = self.state();
        state.visible.unreadable(self.inner.node, range, &seen, &state.marks)
    }

    /// Of which other origin of a range local writes up to such an origin timestamp are not held here.
    pub(crate) fn lacked(&self, range: RangeId, positions: &OriginTimestamps) -> Option<NodeId> {
        let state = self.state();
        let is_lacked = |(origin, held): &(NodeId, Timestamp)| {
            *origin != self.inner.node && *held < positions.of(*origin)
        };
        state.marks.taking_in(range).find(is_lacked).map(|(origin, _)| origin)
    }

    /// How far the streams of a range's origins are held and shown here, at least.
    pub(crate) fn readable(&self, range: RangeId) -> OriginTimestamps {
        let state = self.state();
        let own = self.inner.node;
        let mut readable = OriginTimestamps::default();
        for (origin, held) in state.marks.taking_in(range) {
            let shown = state.visible.of(origin);
            readable.raise(origin, if origin == own { shown } else { shown.min(held) });
        }
        readable
    }

    /// Whether a copy of the write is held here and not folded yet.
    pub(crate) fn holds(&self, range: RangeId, id: &OperationId) -> bool {
        self.state().overlays.get(&range).is_some_and(|overlay| overlay.of_id(id).is_some())
    }

    /// The other origins of a range that may take more.
    pub(crate) fn origins_of(&self, range: RangeId) -> Vec<NodeId> {
        let state = self.state();
        let origins = state.marks.taking_in(range).map(|(origin, _)| origin);
        origins.filter(|origin| *origin != self.inner.node).collect()
    }

    /// The deltas that a causal read of these keys shows: of each origin those whose causes are met here. To be
    /// asked before the read takes its snapshot of the base.
    pub(crate) fn causal_look(&self, range: RangeId, span: &KeySpan) -> Shown {
        self.state().shown(range, span, |state, origin| state.visible.of(origin))
    }

    /// The same for an eventual read: everything that is durable here.
    pub(crate) fn eventual_look(&self, range: RangeId, span: &KeySpan) -> Shown {
        self.state().shown(range, span, |state, origin| match origin == self.inner.node {
            true => state.frontier.durable(),
            false => state.marks.of(range, origin).unwrap_or_default(),
        })
    }

    /// Whether a base that has folded so far, or this node's overlay beside it, shows that none of the session's
    /// own writes in the range is missing from the base (contract 1.2 rule 4). If not: of which origin
    /// something is, or may be.
    pub(crate) fn own_unfolded(
        &self,
        range: RangeId,
        span: &KeySpan,
        origins: &[Origin],
        own: &OriginTimestamps,
    ) -> Option<NodeId> {
        let cut = InjectedBug::OwnCut.is_on().then(|| self.state().visible.clone());
        let behind = |origin: &&Origin| {
            let needed = own.of(origin.node);
            let is_cut = cut.as_ref().is_some_and(|cut| needed <= cut.of(origin.node));
            !is_cut && origin.folded < origin.capped(needed)
        };
        let mut behind = origins.iter().filter(behind).peekable();
        behind.peek().filter(|_| !InjectedBug::OwnIgnored.is_on())?;
        let state = self.state();
        let first = behind.peek().map(|origin| origin.node);
        // After a later split the overlay lacks deltas of that base's keys.
        let is_same = state.keys.get(&range).is_some_and(|(_, now)| now == span);
        let Some(overlay) = state.overlays.get(&range).filter(|_| is_same) else { return first };
        let here = self.inner.node;
        behind
            .find(|origin| {
                let held = if origin.node == here {
                    state.frontier.durable()
                } else {
                    state.marks.of(range, origin.node).unwrap_or_default()
                };
                let needed = origin.capped(own.of(origin.node));
                held < needed || !overlay.has_none(origin.node, origin.folded, needed)
            })
            .map(|origin| origin.node)
    }

    /// Up to where this node has taken local writes of these keys that the base may lack: of those that are durable,
    /// and may be acknowledged.
    pub(crate) fn own_beside(
        &self,
        keyspace: KeyspaceId,
        at: RoutingKey<'_>,
        span: impl FnOnce() -> KeySpan,
    ) -> Option<Timestamp> {
        let mut state = self.state();
        let own = self.inner.node;
        let Owner::Range(range) = *state.owner(keyspace, at)? else {
            return Some(state.frontier_of_writes()).filter(|last| *last > Timestamp::ZERO);
        };
        // Nearly always there is none.
        state.overlays.get(&range)?.first_of(own)?;
        let durable = |state: &State, origin| match origin == own {
            true => state.frontier.durable(),
            false => Timestamp::ZERO,
        };
        let unfolded = state.shown(range, &span(), durable).unfolded(state.folded.get(&range)?);
        unfolded.get(&own).map(|(_, highest)| *highest)
    }
}

impl State {
    /// The deltas of these keys, of each origin up to the origin timestamp that `limit` returns.
    fn shown(
        &mut self,
        range: RangeId,
        span: &KeySpan,
        limit: impl Fn(&Self, NodeId) -> Timestamp,
    ) -> Shown {
        let Some(overlay) = self.overlays.get_mut(&range) else { return Shown::default() };
        overlay.index();
        self.overlays[&range].shown(span, |origin| limit(self, origin))
    }
}
