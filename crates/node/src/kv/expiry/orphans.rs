//! Deletes the hints of keys that have left this node with their replica. A hint contains its key.
//!
//! Hints are sorted by time, so a pass reads all of them. A row in the store marks a complete pass, and the deletion of
//! a replica removes that row. So a pass begins again after a crash, and runs once in the store of an older release.

use std::sync::Arc;
use std::time::Duration;

use latitude_consensus::Work;
use latitude_storage::key::{self, Span};
use latitude_storage::{Batch, Column, Engine, Lane, Result, Tier, offload};
use latitude_types::{Key, KeyspaceId, Timestamp};
use tokio::time::Instant;

use crate::kv::Kv;

/// The pause after a pass, so that the next one serves many deleted replicas.
const REST: Duration = Duration::from_secs(10);
/// The most hints in one chunk.
const CHUNK_LEN: usize = 2048;
/// A pass compacts the hints if it has deleted one part in this many.
const COMPACT_DIVISOR: usize = 4;

/// The progress of the removal.
#[derive(Default)]
pub(super) struct Orphans {
    /// The number of deletions that the last complete pass covers.
    covered: Option<u64>,
    rests_until: Option<Instant>,
    pass: Option<Pass>,
}

struct Pass {
    /// The number of deletions before its start.
    deletions: u64,
    unread: Option<Span>,
    read_bytes: usize,
    deleted_bytes: usize,
}

impl Orphans {
    pub(super) fn is_in_pass(&self) -> bool {
        self.pass.is_some()
    }

    /// Examines one chunk, if a pass is due.
    ///
    /// Only the task that writes the hints of snapshots may call this. If a replica returns during a chunk, that task
    /// then writes its hints afterwards.
    pub(super) async fn step(&mut self, kv: &Kv) -> Result<()> {
        let (engine, bases) = (&kv.host.engine, kv.replicas.snapshots.bases());
        let is_due = self.covered != Some(bases.deletions())
            && self.rests_until.is_none_or(|until| until <= Instant::now());
        if !is_due && !self.is_in_pass() {
            return Ok(());
        }
        self.rests_until = Some(Instant::now() + REST);
        let mut pass = match self.pass.take() {
            Some(pass) => pass,
            None => {
                let _unchanged = bases.lock().await;
                if engine.get(Column::Node, &key::node::hints_checked())?.is_some() {
                    (self.covered, self.rests_until) = (Some(bases.deletions()), None);
                    return Ok(());
                }
                Pass::new(bases.deletions())
            }
        };
        let (of_thread, read_before) = (kv.clone(), pass.read_bytes);
        let examine = move || {
            let is_here = |keyspace, key: &Key| has_replica(&of_thread, keyspace, key);
            pass.examine(&*of_thread.host.engine, is_here).map(|()| pass)
        };
        let pass = offload(&**engine, Lane::Background, examine).await?;
        if pass.unread.is_some() {
            kv.replicas.shared.background().spend(Work::Sweep, pass.read_bytes - read_before).await;
            self.pass = Some(pass);
            return Ok(());
        }
        if pass.is_worth_a_compaction() {
            let store = Arc::clone(engine);
            let compact = move || store.compact(Column::Node, all_hints());
            offload(&**engine, Lane::Background, compact).await;
        }
        let _unchanged = bases.lock().await;
        if pass.deletions == bases.deletions() {
            let mut batch = Batch::new();
            batch.put(Column::Node, key::node::hints_checked(), Vec::new());
            engine.write(batch)?;
            self.covered = Some(pass.deletions);
        }
        Ok(())
    }
}

impl Pass {
    fn new(deletions: u64) -> Self {
        Self { deletions, unread: Some(all_hints()), read_bytes: 0, deleted_bytes: 0 }
    }

    /// Deletes those of the next hints whose rows are gone. `is_here` only saves reads: a replica that is not open, or
    /// that the directory lacks, still needs its hints.
    fn examine(
        &mut self,
        engine: &dyn Engine,
        is_here: impl Fn(KeyspaceId, &Key) -> bool,
    ) -> Result<()> {
        let Some(hints) = self.unread.take() else { return Ok(()) };
        let (view, mut batch) = (engine.snapshot_in(Tier::Bulk), Batch::new());
        for (count, found) in view.scan(Column::Node, hints.scan()).enumerate() {
            let (hint, _) = found?;
            if count == CHUNK_LEN {
                self.unread = Some(Span { start: hint.to_vec(), ..all_hints() });
                break;
            }
            self.read_bytes += hint.len();
            if let Some((_, keyspace, key)) = key::node::decode_expiry(&hint)
                && !is_here(keyspace, &key)
                && matches!(view.get(Column::Base, &key::base::value_key(keyspace, &key)), Ok(None))
            {
                self.deleted_bytes += hint.len();
                batch.delete(Column::Node, hint.to_vec());
            }
        }
        if batch.is_empty() { Ok(()) } else { engine.write(batch) }
    }

    fn is_worth_a_compaction(&self) -> bool {
        self.deleted_bytes * COMPACT_DIVISOR > self.read_bytes
    }
}

fn all_hints() -> Span {
    key::node::expiries_from(Timestamp::ZERO)
}

fn has_replica(kv: &Kv, keyspace: KeyspaceId, key: &Key) -> bool {
    let range = kv.cluster.catalog.current().range_of(keyspace, key).map(|range| range.id);
    let handle = range.and_then(|range| kv.replicas.get(range));
    handle.is_some_and(|handle| handle.group.span().contains(key.as_bytes()))
}

#[cfg(test)]
mod tests {
    use latitude_storage::View;
    use latitude_storage::memory::{MemoryDisk, MemoryEngine};

    use super::*;

    #[test]
    fn a_pass_keeps_the_hints_of_stored_rows_although_no_replica_is_open() {
        for (orphans, compacts) in [(CHUNK_LEN / 2, false), (CHUNK_LEN / 2 + 1, true)] {
            let (engine, mut batch) =
                (MemoryEngine::open(&MemoryDisk::new()).unwrap(), Batch::new());
            let (keyspace, kept) = (KeyspaceId(16), 2 * CHUNK_LEN - orphans);
            for number in 0..kept + orphans {
                let key = Key::new(&number.to_be_bytes()).unwrap();
                batch.put(Column::Node, key::node::expiry(Timestamp(1), keyspace, &key), "");
                if number < kept {
                    batch.put(Column::Base, key::base::value_key(keyspace, &key), "row");
                }
            }
            engine.write(batch).unwrap();
            let mut pass = Pass::new(0);
            for is_last in [false, true] {
                pass.examine(&engine, |_, _| false).unwrap();
                assert_eq!(pass.unread.is_none(), is_last);
            }
            assert_eq!(engine.scan(Column::Node, all_hints().scan()).count(), kept);
            assert_eq!(pass.is_worth_a_compaction(), compacts);
        }
    }
}
