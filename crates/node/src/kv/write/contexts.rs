//! Lets a log write with a context follow the siblings that it replaces, with or without a session.
//!
//! Suppose that B has replaced A, and is not folded yet. A context that names only B would leave A in the base, beside
//! the new value. So the named siblings and their causes are folded first.

use latitude_range::{Content, Reader};
use latitude_types::{Error, Key, OperationId, OperationKind, OriginTimestamps, Timestamp};

use crate::kv::demand::Demand;
use crate::kv::serve::{Serving, internal};

/// The state of the keys with contexts in a snapshot of the base.
#[derive(Default)]
struct Stored {
    causes: OriginTimestamps,
    last_change: Timestamp,
    lacks_id: bool,
}

impl Serving<'_> {
    /// Whether a context of the request names a local write.
    pub(in crate::kv) fn has_local_context(&self) -> bool {
        self.local_context().next().is_some()
    }

    /// Adds the local writes that the contexts name to a demand, with their causes.
    pub(in crate::kv) async fn add_contexts(&self, demand: &mut Demand<'_>) -> Result<(), Error> {
        // The overlay comes first: a delta that leaves it is in the base by then.
        let mut ids = Vec::new();
        for (key, id) in self.local_context() {
            let Some(delta) = self.kv.streams.unfolded_copy(self.handle.id(), id) else {
                ids.push((key.clone(), *id));
                continue;
            };
            demand.causes.advance(delta.origin, delta.origin_ts);
            demand.causes.join(&delta.deps.seen);
            demand.stable_to = demand.stable_to.max(delta.origin_ts);
        }
        let stored = self.read_base(move |serving, pass| {
            let base = serving.base(pass);
            find(&base.reader().map_err(internal)?, &ids)
        });
        let Stored { causes, last_change, lacks_id } = stored.await?;
        demand.causes.join(&causes);
        demand.stable_to = demand.stable_to.max(last_change);
        if lacks_id {
            // An id does not name its origin, so each origin must send all that it has.
            demand.causes.floor = Timestamp::MAX;
        }
        Ok(())
    }

    fn local_context(&self) -> impl Iterator<Item = (&Key, &OperationId)> {
        let writes = self.request.operation.writes();
        let named = writes.flat_map(|(key, _, context)| context.iter().map(move |id| (key, id)));
        named.filter(|(key, id)| id.kind == OperationKind::Local && !self.request.has_read(key))
    }
}

fn find(reader: &Reader<'_>, ids: &[(Key, OperationId)]) -> Result<Stored, Error> {
    let mut stored = Stored::default();
    for of_key in ids.chunk_by(|a, b| a.0 == b.0) {
        let key = &of_key[0].0;
        // Apply refuses a key that a split has moved.
        if !reader.meta().span.contains(key.as_bytes()) {
            continue;
        }
        let row = reader.get_shared(key).map_err(internal)?;
        let mut siblings = &[][..];
        if let Some(row) = &row {
            stored.causes.join(&row.deps.seen);
            stored.last_change = stored.last_change.max(row.commit_ts.time);
            if let Content::Live(live) = &row.content {
                siblings = live;
            }
        }
        for (_, id) in of_key {
            let is_live = siblings.iter().any(|sibling| sibling.id == *id);
            stored.lacks_id |= !is_live && !reader.knows_id(key, id).map_err(internal)?;
        }
    }
    Ok(stored)
}
