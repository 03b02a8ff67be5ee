//! The deltas that causal and eventual watches report.

use std::sync::Arc;

use latitude_range::{Delta, VisibleDeltas};
use latitude_types::{KeySpan, Level, NodeId, OriginTimestamps, RangeId, Timestamp};

use super::{State, Streams};

/// The most deltas of one origin that one call examines and returns. It holds the lock of all streams.
const EXAMINED_MAX: usize = 4096;
const RETURNED_MAX: usize = 512;

/// The deltas that have become visible in a range.
#[derive(Default)]
pub(crate) struct NewDeltas {
    /// The requested `seen`, lowered to the deltas that are visible here. A watch that comes from another node may
    /// get an older state of a key here, and must then get the later deltas again.
    pub(crate) from: OriginTimestamps,
    /// The wanted ones, by origin and then in order.
    pub(crate) deltas: Vec<Arc<Delta>>,
    /// No wanted delta up to these origin timestamps is missing, unless it was folded.
    pub(crate) examined: OriginTimestamps,
    /// Whether all visible deltas were examined.
    pub(crate) is_complete: bool,
}

impl Streams {
    /// Returns the visible deltas above `seen` that are wanted.
    pub(crate) fn new_deltas(
        &self,
        range: RangeId,
        level: Level,
        seen: &OriginTimestamps,
        is_wanted: impl Fn(&Delta) -> bool,
    ) -> NewDeltas {
        let mut new = NewDeltas { is_complete: true, ..NewDeltas::default() };
        let state = self.state();
        // A read ignores the deltas of a newcomer, so the watch must not pass them.
        let visible_to = |origin| match state.watermarks.is_newcomer(range, origin) {
            true => Timestamp::ZERO,
            false => self.visible_to(&state, range, level, origin),
        };
        for (origin, seen) in &seen.by_node {
            new.from.advance(*origin, visible_to(*origin).min(*seen));
        }
        let Some(overlay) = state.overlays.get(&range) else { return new };
        for (origin, ..) in overlay.origins() {
            let (visible, before) = (visible_to(origin), new.deltas.len());
            for (count, delta) in
                overlay.of_origin(origin, new.from.of(origin), visible).enumerate()
            {
                if count == EXAMINED_MAX || new.deltas.len() - before == RETURNED_MAX {
                    new.is_complete = false;
                    break;
                }
                if delta.usable_from() > visible {
                    break;
                }
                new.examined.advance(origin, delta.origin_ts);
                if is_wanted(delta) {
                    new.deltas.push(Arc::clone(delta));
                }
            }
        }
        new
    }

    /// Returns the deltas in these spans that a read at the level sees. Call this before taking the snapshot of
    /// the base.
    pub(crate) fn deltas_in<'a>(
        &self,
        range: RangeId,
        level: Level,
        spans: impl Iterator<Item = &'a KeySpan>,
    ) -> VisibleDeltas {
        let (mut state, mut deltas) = (self.state(), VisibleDeltas::default());
        for span in spans {
            let limit = |state: &State, origin| self.visible_to(state, range, level, origin);
            deltas.extend(state.shown(range, span, limit));
        }
        deltas
    }

    /// The origin timestamp up to which a causal or an eventual read sees an origin's deltas.
    fn visible_to(&self, state: &State, range: RangeId, level: Level, origin: NodeId) -> Timestamp {
        match level {
            Level::Causal => state.visible.of(origin),
            _ if origin == self.inner.node => state.frontier.durable(),
            _ => state.watermarks.of(range, origin).unwrap_or_default(),
        }
    }
}
