//! Finds the local writes that a request must see, and that the base of its range lacks.
//!
//! ```text
//!   stream of o:  ──────F───●───○───●───○───needed───W──▶     ● a delta of the request's keys
//!                                   └ fold up to here         ○ a delta of another key
//! ```
//!
//! A request names only one timestamp for each origin. Once W has reached it, the overlay shows which of the earlier
//! deltas have the request's keys. Until then any of them may, so the request must wait for the stream.

use std::cell::OnceCell;
use std::sync::atomic::Ordering;

use latitude_probe::InjectedBug;
use latitude_range::Origin;
use latitude_types::{KeySpan, NodeId, OriginTimestamps, RangeId, Timestamp};
use tokio::time::Instant;

use super::{State, Streams};

/// The local writes that a request must see if they have its keys.
pub(crate) trait Demand {
    /// Without an origin's writes up to here, the request fails.
    fn writes(&self, origin: NodeId) -> Timestamp;
    /// It needs the writes up to here only if a reachable node has them. They were durable before it began.
    fn causes(&self, origin: NodeId) -> Timestamp;
    /// Tokens omit stable writes, so those up to this time count as causes too.
    fn stable_to(&self) -> Timestamp;
    fn keys(&self) -> Vec<KeySpan>;
    fn began(&self) -> Instant;
}

/// The unmet part of a [`Demand`].
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Missing {
    /// The base must fold up to here.
    pub(crate) folds: OriginTimestamps,
    /// The streams that have not arrived as far as [`Demand::writes`].
    pub(crate) writes: OriginTimestamps,
    /// The streams that have not arrived as far as [`Demand::causes`].
    pub(crate) causes: OriginTimestamps,
}

impl Missing {
    /// The origins whose streams the request waits for.
    pub(crate) fn late_origins(&self) -> impl Iterator<Item = NodeId> {
        self.writes.by_node.iter().chain(&self.causes.by_node).map(|(node, _)| *node)
    }

    /// A fold up to here meets the demand.
    pub(crate) fn all(&self) -> OriginTimestamps {
        let mut all = self.folds.clone();
        all.join(&self.writes);
        all.join(&self.causes);
        all
    }
}

impl Streams {
    /// Whether this node may hold an unfolded delta. It takes no lock, so that the usual request pays nothing.
    pub(crate) fn may_have_deltas(&self) -> bool {
        self.inner.may_have_deltas.load(Ordering::Acquire)
    }

    /// Call this before releasing the lock under which deltas were added or folded.
    pub(super) fn publish_has_deltas(&self, state: &State) {
        let has_deltas = state.overlays.bytes() > 0 || !state.unclaimed.is_empty();
        self.inner.may_have_deltas.store(has_deltas, Ordering::Release);
    }

    /// Compares a demand with a base that has these keys and origins. `None`: that base meets it, as far as it lists
    /// its writes. Stable causes are certain to be only in a snapshot that is taken after this call.
    pub(crate) fn missing(
        &self,
        range: RangeId,
        span: &KeySpan,
        origins: &[Origin],
        demand: &impl Demand,
    ) -> Option<Missing> {
        let (here, stable_to) = (self.inner.node, demand.stable_to());
        // An origin holds all stable writes (INV-12). Any other replica knows only that they are below `stable_to`.
        let is_origin = origins.iter().any(|origin| origin.node == here);
        let unlisted = if is_origin { Timestamp::ZERO } else { stable_to };
        let causes = |node| demand.causes(node).max(unlisted);
        let held_causes = if self.may_have_deltas() { stable_to } else { Timestamp::ZERO };
        let is_behind = |origin: &&Origin| {
            let most = demand.writes(origin.node).max(causes(origin.node)).max(held_causes);
            origin.folded < origin.capped(most)
        };
        let mut behind = origins.iter().filter(is_behind).peekable();
        behind.peek().filter(|_| !InjectedBug::OwnIgnored.is_on())?;

        let (mut state, mut missing, keys) = (self.state(), Missing::default(), OnceCell::new());
        for origin @ &Origin { node, folded, .. } in behind {
            let held = self.held(&state, range, node).max(folded);
            let writes = origin.capped(demand.writes(node));
            let obtainable = self.obtainable(&state, range, node, demand.began()).max(held);
            let causes = origin.capped(causes(node)).min(obtainable);
            let stable = origin.capped(self.maybe_stable(&state, node).min(stable_to)).min(held);
            let needed = writes.max(causes).max(stable);
            if needed <= folded || InjectedBug::OwnCut.is_on() && needed <= state.visible.of(node) {
                continue;
            }
            if writes > held {
                missing.writes.advance(node, writes);
            }
            if causes > held {
                missing.causes.advance(node, causes);
            }
            let interval = (folded, needed.min(held));
            let keys = || &keys.get_or_init(|| demand.keys())[..];
            missing.folds.advance(node, state.last_of_keys(range, span, node, interval, keys));
        }
        (missing != Missing::default()).then_some(missing)
    }

    /// W of an origin in a range, or D for this node.
    pub(super) fn held(&self, state: &State, range: RangeId, origin: NodeId) -> Timestamp {
        match origin == self.inner.node {
            true => state.frontier.durable(),
            false => state.watermarks.of(range, origin).unwrap_or_default(),
        }
    }

    /// An upper bound on the writes of an origin that were durable at `began`, and that this node can still get.
    fn obtainable(
        &self,
        state: &State,
        range: RangeId,
        origin: NodeId,
        began: Instant,
    ) -> Timestamp {
        if origin == self.inner.node {
            return state.frontier.durable();
        }
        let at_origin = state.freshness.frontier_since(origin, began);
        let at_relays = || state.surveys.most_since(range, origin, began);
        at_origin.or_else(at_relays).unwrap_or(Timestamp::MAX)
    }

    /// An upper bound on the writes of an origin that any token omits.
    fn maybe_stable(&self, state: &State, origin: NodeId) -> Timestamp {
        match origin == self.inner.node {
            _ if InjectedBug::StableCausesIgnored.is_on() => Timestamp::ZERO,
            true => state.frontier_of_writes(),
            false => state.checkpoint.implied(origin),
        }
    }
}

impl State {
    /// An upper bound on an origin's deltas in (`from`, `to`] that have one of the keys. Zero if there are none.
    fn last_of_keys<'a>(
        &mut self,
        range: RangeId,
        span: &KeySpan,
        origin: NodeId,
        (from, to): (Timestamp, Timestamp),
        keys: impl FnOnce() -> &'a [KeySpan],
    ) -> Timestamp {
        if to <= from {
            return Timestamp::ZERO;
        }
        // If the range has split since the base was read, the overlay lacks the deltas of some of its keys.
        let is_same = self.keys.get(&range).is_some_and(|(_, now)| now == span);
        let Some(overlay) = self.overlays.get_mut(&range).filter(|_| is_same) else { return to };
        // The deltas that were folded since then may have had any key.
        let dropped = Some(overlay.dropped(origin).min(to)).filter(|dropped| *dropped > from);
        let has_deltas = overlay.of_origin(origin, from, to).next().is_some();
        let keys = if has_deltas { keys() } else { &[] };
        let lasts = keys.iter().filter_map(|keys| overlay.last_in_span(origin, keys, (from, to)));
        lasts.chain(dropped).max().unwrap_or_default()
    }
}
