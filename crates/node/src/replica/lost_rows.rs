//! Disables the replicas that have lost rows with a damaged table. This happens before the node starts.
//!
//! Such a replica gets an applied position that no release can decode. So it never opens, and no recovery builds on
//! it. It is quarantined and rebuilt like any replica that cannot be opened.

use latitude_range::Reader;
use latitude_storage::key::{self, Span};
use latitude_storage::{Batch, Column, Engine, Error, Kind, Result, View};
use latitude_types::{NodeId, RangeId, ReplicaId};

use super::stored::StoredReplicas;

/// The applied position of a disabled replica.
const DISABLED: &[u8] = b"lost with a damaged table";

/// The replicas that may have rows in `lost`.
///
/// `planned` is the result from before the removal, if known. The peers have confirmed only those ranges, so a later
/// failed read adds no other.
pub(crate) fn replicas_in(
    view: &dyn View,
    column: Column,
    lost: &Span,
    planned: Option<&[RangeId]>,
) -> Result<Vec<(RangeId, ReplicaId)>> {
    let overlaps = |rows: Span| rows.start < lost.end && lost.start < rows.end;
    let had_rows = |(range, replica): &(RangeId, ReplicaId)| match column {
        Column::Log => overlaps(key::log::span_of(*range, replica.generation)),
        // The base knows the replica's keys. The directory may be ahead of a split, or behind it.
        _ => {
            overlaps(key::local::span_of(*range))
                || match Reader::new(*range, view) {
                    Ok(base) => {
                        overlaps(key::base::value_span(base.meta().keyspace, &base.meta().span))
                    }
                    Err(_) => planned.is_none_or(|planned| planned.contains(range)),
                }
        }
    };
    Ok(stored(view)?.iter().filter(had_rows).collect())
}

/// Durably disables every replica that may have had rows in `lost`, and returns their ranges.
pub fn disable_replicas(
    engine: &dyn Engine,
    column: Column,
    lost: &Span,
    planned: Option<&[RangeId]>,
) -> Result<Vec<RangeId>> {
    let ranges: Vec<_> =
        replicas_in(engine, column, lost, planned)?.into_iter().map(|(range, _)| range).collect();
    let mut batch = Batch::new();
    for range in &ranges {
        batch.put(Column::Base, key::local::applied(*range), DISABLED);
        // A resumed installation would open the replica, although its vote may be lost.
        batch.delete(Column::Node, key::node::installing(*range));
    }
    engine.write(batch)?;
    engine.sync()?;
    Ok(ranges)
}

/// The ranges whose disabled replicas are neither rebuilt nor removed yet.
pub fn disabled_ranges(view: &dyn View) -> Result<Vec<RangeId>> {
    let mut disabled = Vec::new();
    for (range, _) in stored(view)?.iter() {
        if is_disabled(view, range)? {
            disabled.push(range);
        }
    }
    Ok(disabled)
}

pub(crate) fn is_disabled(view: &dyn View, range: RangeId) -> Result<bool> {
    Ok(view.get(Column::Base, &key::local::applied(range))?.as_deref() == Some(DISABLED))
}

pub(crate) fn stored(view: &dyn View) -> Result<StoredReplicas> {
    StoredReplicas::load(view, NodeId::default())
        .map_err(|error| Error::new(Kind::Corrupt, error.to_string()))
}

#[cfg(test)]
mod tests {
    use latitude_consensus::Bases;
    use latitude_range::RangeMeta;
    use latitude_storage::memory::{MemoryDisk, MemoryEngine};
    use latitude_types::{KeySpan, KeyspaceId};

    use super::*;
    use crate::replica::stored::stage_replica;

    #[test]
    fn only_replicas_with_rows_in_the_lost_span_are_disabled() {
        let (hit, replica) = (RangeId(8), ReplicaId::default());
        for (column, lost) in [
            (Column::Base, key::base::value_span(KeyspaceId(8), &KeySpan::prefix(b"k"))),
            (Column::Base, key::local::id_windows(hit)),
            (Column::Log, key::log::span_of(hit, replica.generation)),
        ] {
            let (engine, mut batch) =
                (MemoryEngine::open(&MemoryDisk::new()).unwrap(), Batch::new());
            for id in 7..=9u32 {
                let meta =
                    RangeMeta::new(RangeId(id.into()), KeyspaceId(id), KeySpan::all(), 100, false);
                batch.put(Column::Base, key::local::meta(meta.id), meta.encode());
                stage_replica(meta.id, replica, &mut batch);
            }
            // Its metadata cannot be read, but was readable when the removal was planned.
            stage_replica(RangeId(10), replica, &mut batch);
            batch.put(Column::Node, key::node::installing(hit), "a marker");
            engine.write(batch).unwrap();
            assert!(Bases::read(&engine, hit).is_ok());
            assert_eq!(disabled_ranges(&engine), Ok(Vec::new()));

            assert_eq!(disable_replicas(&engine, column, &lost, Some(&[hit])), Ok(vec![hit]));
            assert!(Bases::read(&engine, hit).is_err());
            assert_eq!(engine.get(Column::Node, &key::node::installing(hit)), Ok(None));
            assert_eq!(disabled_ranges(&engine), Ok(vec![hit]));
        }
    }
}
