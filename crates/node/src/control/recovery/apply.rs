//! Turns a recovery plan into the writes to one store.
//!
//! It deletes no local write. The rows of a removed replica stay as a gap until the restarted range sends a snapshot.
//! Only the meta range and unreadable replicas lose their rows.

use std::io;

use latitude_consensus::{Bases, LeaderToken, inspect, offline};
use latitude_range::{Content, Range, RangeMeta, Staged, ValueRow};
use latitude_recovery::{Restart, Source, StorePlan};
use latitude_storage::{Batch, Column, View, key};
use latitude_types::{Key, KeyspaceId, RangeId, WriteTime};

use crate::cluster::stored_directory;
use crate::replica::stored::{StoredReplicas, stage_replica};

/// The store must be as it was surveyed.
pub(super) fn stage(view: &dyn View, plan: &StorePlan) -> io::Result<Batch> {
    let stored = StoredReplicas::load(view, plan.node).map_err(io::Error::other)?;
    let restarted: Vec<_> = plan.restarts.iter().map(|restart| &restart.meta).collect();
    let (mut staged, mut removals) = (Staged::new(view), Batch::new());
    let mut leftovers = Bases::gaps(view)?;
    let mut additions = Batch::new();
    delete(&mut removals, Column::Node, key::node::gaps());
    for (range, replica) in stored.iter().filter(|(range, _)| !plan.kept.contains(range)) {
        if plan.restarts.iter().any(|restart| restart.source == Source::Log(range)) {
            let replayed = offline::replay(view, range, replica.generation, &mut staged)?;
            for restart in
                plan.restarts.iter().filter(|restart| restart.source == Source::Log(range))
            {
                stage_records(&replayed.ranges, &restart.meta, &mut additions);
            }
            leftovers.extend(replayed.split_off.into_iter().chain([replayed.meta]));
        } else if let Ok((meta, _)) = Bases::read(view, range) {
            leftovers.push(meta);
        }
        if !plan.restarts.iter().any(|of| of.meta.id == range && of.source == Source::Log(range)) {
            delete(&mut removals, Column::Base, key::local::span_of(range));
        }
        delete(&mut removals, Column::Log, key::log::span_of_range(range));
        for row in
            [key::node::replica, key::node::garbage, key::node::installing, key::node::closed]
        {
            removals.delete(Column::Node, row(range));
        }
    }
    for before in &leftovers {
        match before.keyspace {
            KeyspaceId::META if restarted.iter().any(|meta| meta.id == RangeId::META) => {}
            KeyspaceId::META => {
                delete(
                    &mut removals,
                    Column::Base,
                    key::base::value_span(before.keyspace, &before.span),
                );
            }
            _ => offline::stage_leftovers(before, &restarted, &mut additions),
        }
    }
    for restart in &plan.restarts {
        stage_restart(restart, &staged, &mut additions)?;
        if let Source::Base(from) = restart.source {
            let source = Range::open(from, view).map_err(io::Error::other)?;
            stage_records(&[source], &restart.meta, &mut additions);
        }
        if restart.meta.id == RangeId::META {
            stage_directory(restart, plan, &mut additions)?;
        }
    }
    stored_directory::stage(plan.meta_record.clone(), &plan.nodes, &mut additions);
    let mut batch = staged.into_batch();
    batch.append(removals);
    batch.append(additions);
    Ok(batch)
}

fn delete(batch: &mut Batch, column: Column, span: key::Span) {
    batch.delete_range(column, span.start, span.end);
}

fn stage_restart(restart: &Restart, staged: &Staged<'_>, batch: &mut Batch) -> io::Result<()> {
    let Restart { source, meta, at, learners } = restart;
    match *source {
        // A retried write must find its first result in the range that now has its key.
        Source::Log(from) | Source::Base(from) if from != meta.id => {
            for row in staged.scan(key::local::id_windows(from)) {
                let (row_key, row) = row.map_err(io::Error::other)?;
                if let Some((_, client)) = key::local::decode_id_window(&row_key) {
                    batch.put(Column::Base, key::local::id_window(meta.id, client), row);
                }
            }
        }
        // An unreadable replica may have left rows.
        Source::Empty => {
            delete(batch, Column::Base, key::base::value_span(meta.keyspace, &meta.span))
        }
        Source::Log(_) | Source::Base(_) | Source::Gap => {}
    }
    batch.delete(Column::Base, key::local::keeping(meta.id));
    let leader = LeaderToken { term: at.term, replica: at.leader };
    offline::stage_restart(meta, inspect::EntryId { leader, index: at.index }, learners, batch);
    stage_replica(meta.id, at.leader, batch);
    Ok(())
}

/// Gives a restarted range its part of the records of transactions. Without its vote, a transaction that has committed
/// elsewhere would lose its writes here.
fn stage_records(sources: &[Range], meta: &RangeMeta, batch: &mut Batch) {
    for source in sources.iter().filter(|source| source.meta().overlaps(meta)) {
        for record in source.locks().records() {
            let row_key = key::local::record(meta.id, &record.id);
            match record.within(meta) {
                Some(part) => batch.put(Column::Base, row_key, part.encode()),
                None => batch.delete(Column::Base, row_key),
            }
        }
    }
}

fn stage_directory(meta: &Restart, plan: &StorePlan, batch: &mut Batch) -> io::Result<()> {
    let commit_ts = meta.meta.last_commit_ts;
    for (name, value) in &plan.meta_edits {
        let row_key =
            key::base::value_key(KeyspaceId::META, &Key::new(name).map_err(io::Error::other)?);
        let Some(value) = value else {
            batch.delete(Column::Base, row_key);
            continue;
        };
        let row = ValueRow {
            commit_ts,
            ordinal: 0,
            version: WriteTime::of_log_write(commit_ts, 0),
            content: Content::Plain(value.clone().into()),
            extensions: Vec::new(),
            deps: Default::default(),
        };
        batch.put(Column::Base, row_key, row.encode());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use latitude_range::{Attempt, Locks, Record};
    use latitude_storage::Engine;
    use latitude_storage::memory::{MemoryDisk, MemoryEngine};
    use latitude_types::{ClientId, KeySpan, NodeId, OperationId, OperationKind, Timestamp};

    use super::*;

    #[test]
    fn a_range_that_restarts_from_its_parent_gets_the_locks_of_its_keys() {
        let meta = |id, span| RangeMeta::new(RangeId(id), KeyspaceId::DEFAULT, span, 1024, false);
        let (parent, child) = (meta(2, KeySpan::all()), meta(3, KeySpan::prefix(b"x")));
        let shared = vec![Key::new(b"a").unwrap(), Key::new(b"x").unwrap()];
        let keys = shared.iter().map(|key| (KeyspaceId::DEFAULT, key.clone())).collect();
        let (birth, client) = (Timestamp::from_ms(1), ClientId([1; 16]));
        let record = Record {
            id: OperationId { birth, client, sequence: 1, kind: OperationKind::Log },
            fingerprint: None,
            attempt: Attempt {
                coordinator: NodeId(1),
                incarnation: 1,
                keys,
                reads: Default::default(),
            },
            voted: Default::default(),
            committed: None,
            dropped: 0,
            writes: Vec::new(),
            shared,
            spans: Default::default(),
            deps: Default::default(),
        };
        let engine = MemoryEngine::open(&MemoryDisk::new()).unwrap();
        let mut batch = Batch::new();
        batch.put(Column::Base, key::local::meta(parent.id), parent.encode());
        batch.put(Column::Base, key::local::record(parent.id, &record.id), record.encode());
        engine.write(batch).unwrap();

        let mut batch = Batch::new();
        stage_records(&[Range::open(parent.id, &engine).unwrap()], &child, &mut batch);
        engine.write(batch).unwrap();
        assert!(Locks::load(child.id, &engine).unwrap().keys().eq(&record.shared[1..]));
    }
}
