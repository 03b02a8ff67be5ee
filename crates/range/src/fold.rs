//! Chooses the deltas that the leader of a range folds next.
//!
//! ```text
//!   stream of o:  ──────F──────────●────●──────●────W──▶
//!                 folded │ proposed │  next segment │
//!                        └─ cursor ─┘ (from, to] ───┘
//! ```
//!
//! Apply skips a segment that begins above F, and the part of a segment that is below F. So no delta is
//! folded twice or left out, for any proposals (INV-8, pitfall 3). The cursor only keeps a leader from
//! proposing the same deltas again while an entry is in flight.

use std::collections::BTreeMap;

use latitude_probe::InjectedBug;
use latitude_types::{KeySpan, NodeId, OriginTimestamps, Timestamp};

use crate::entry::{Segment, SegmentDelta};
use crate::meta::{Origin, OriginState};
use crate::overlay::Overlay;

/// The origin timestamp up to which one leadership has proposed to fold each origin.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct FoldCursor {
    proposed: BTreeMap<NodeId, Timestamp>,
    /// The origin to begin with next time, so that no origin starves.
    turn: usize,
}

impl FoldCursor {
    /// Forgets all proposals. Call this when no entry in flight can be applied any more.
    pub fn reset(&mut self) {
        self.proposed.clear();
    }

    /// The first of these origins that is neither folded nor proposed as far as required. A sealed or lost
    /// origin is required only up to its last origin timestamp.
    pub fn behind(&self, origins: &[Origin], must_fold: &OriginTimestamps) -> Option<NodeId> {
        let is_behind = |origin: &&Origin| {
            let proposed = self.proposed.get(&origin.node).copied().unwrap_or_default();
            let needed = must_fold.of(origin.node);
            proposed.max(origin.folded) < origin.capped(needed)
        };
        origins.iter().find(is_behind).map(|origin| origin.node)
    }

    /// Returns the next segments, beginning with a different origin each time, and advances the cursor.
    ///
    /// - `watermarks`: W of an origin in this range.
    /// - `must_fold`: fold at least up to here, with an empty segment if there are no deltas.
    /// - `bytes_max`: the approximate limit: no delta is added once the segments have this size.
    pub fn next(
        &mut self,
        origins: &[Origin],
        span: &KeySpan,
        overlay: &Overlay,
        watermarks: impl Fn(NodeId) -> Option<Timestamp>,
        must_fold: &OriginTimestamps,
        bytes_max: usize,
    ) -> Vec<Segment> {
        let mut segments = Vec::new();
        let mut bytes = 0;
        let first = self.turn % origins.len().max(1);
        self.turn = self.turn.wrapping_add(1);
        for origin in origins[first..].iter().chain(&origins[..first]) {
            if bytes >= bytes_max {
                break;
            }
            if !matches!(origin.state, OriginState::Active | OriginState::Sealing) {
                continue;
            }
            let proposed = self.proposed.get(&origin.node).copied().unwrap_or_default();
            let from = proposed.max(origin.folded);
            let Some(watermark) = watermarks(origin.node).filter(|watermark| *watermark > from)
            else {
                continue;
            };
            let (mut deltas, mut to) = (Vec::new(), watermark);
            let mut held = overlay.of_origin(origin.node, from, watermark).peekable();
            while let Some(delta) = held.next() {
                let carried = delta.encode();
                bytes += carried.len();
                deltas.push(SegmentDelta::Whole(carried));
                if bytes >= bytes_max && held.peek().is_some() {
                    to = delta.origin_ts;
                    break;
                }
            }
            if deltas.is_empty() && must_fold.of(origin.node) <= from {
                continue;
            }
            if !InjectedBug::FoldTwice.is_on() {
                self.proposed.insert(origin.node, to);
            }
            segments.push(Segment { origin: origin.node, from, to, span: span.clone(), deltas });
        }
        segments
    }
}

/// Whether a base has folded each of these origins as far as required. A sealed or lost origin is required
/// only up to its last origin timestamp.
pub fn has_folded(origins: &[Origin], must_fold: &OriginTimestamps) -> bool {
    origins.iter().all(|origin| origin.folded >= origin.capped(must_fold.of(origin.node)))
}

/// The origins that were sealed or lost below the given origin timestamps, each with its last origin
/// timestamp.
pub fn capped<'a>(
    origins: &'a [Origin],
    origin_timestamps: &'a OriginTimestamps,
) -> impl Iterator<Item = (NodeId, Timestamp)> + 'a {
    origins.iter().filter_map(|origin| {
        let last = origin.last.filter(|last| origin_timestamps.of(origin.node) > *last)?;
        Some((origin.node, last))
    })
}
