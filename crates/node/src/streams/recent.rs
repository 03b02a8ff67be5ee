//! Reads recent deltas of other origins from the store, which keeps them for relays after their fold.

use std::sync::Arc;

use latitude_range::{Delta, RangeMeta};
use latitude_streams::Spans;
use latitude_types::{KeySpan, NodeId, Timestamp};

use super::Streams;
use super::sending::stored;

impl Streams {
    /// Returns an origin's deltas of some keys for a prefix of (`from`, `to`], and the end of that prefix. `None` if the
    /// store cannot provide one for all keys of the range that `meta` describes. It may wait for the disk.
    pub(crate) fn stored_deltas(
        &self,
        meta: &RangeMeta,
        origin: NodeId,
        (from, to): (Timestamp, Timestamp),
        spans: &[KeySpan],
    ) -> Option<(Vec<Arc<Delta>>, Timestamp)> {
        let kept = || {
            let state = self.state();
            let is_unsplit = state.keys.get(&meta.id).is_some_and(|(_, span)| *span == meta.span);
            let is_remote = origin != self.inner.node;
            state.watermarks.stored(meta.id, origin).filter(|_| is_unsplit && is_remote)
        };
        // The snapshot has each row that was stored before it, and that is still kept after it.
        let to = to.min(kept()?.1);
        let view = self.inner.engine.snapshot();
        if to <= from || from < kept()?.0 {
            return None;
        }
        let mut wanted = Spans::default();
        for span in spans.iter().filter_map(|span| span.intersection(&meta.span)) {
            wanted.set(meta.keyspace, &span, meta.id);
        }
        let mut deltas = Vec::new();
        for row in stored(&*view, origin, from, to) {
            let (_, row) = row.ok()?;
            let (keyspace, key) = Delta::key_of(&row).ok()?;
            if wanted.at(keyspace, key).is_some() {
                let delta = Delta::decode(&row).ok()?;
                if delta.usable_from() > to {
                    return Some((deltas, Timestamp(delta.origin_ts.0 - 1)));
                }
                deltas.push(Arc::new(delta));
            }
        }
        Some((deltas, to))
    }
}
