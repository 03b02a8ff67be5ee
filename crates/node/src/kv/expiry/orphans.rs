//! Deletes the hints of keys that have left this node with their replica. A hint contains its key. So does the index
//! row of a kept change, which also stays behind if a snapshot replaces its base.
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
    /// Whether it also deletes the hints of absent keys in open replicas. They would otherwise stay until they are due.
    is_thorough: bool,
    /// The next span is the last.
    unread: Vec<Span>,
    read_bytes: usize,
    deleted_bytes: usize,
}

impl Orphans {
    pub(super) fn is_in_pass(&self) -> bool {
        self.pass.is_some()
    }

    /// Examines one chunk, if a pass is due.
    pub(super) async fn step(&mut self, kv: &Kv) -> Result<()> {
        let (engine, bases) = (&kv.host.engine, kv.replicas.snapshots.bases());
        let is_due = self.covered != Some(bases.deletions())
            && self.rests_until.is_none_or(|until| until <= Instant::now());
        if !is_due && !self.is_in_pass() {
            return Ok(());
        }
        self.rests_until = Some(Instant::now() + REST);
        let pass = match self.pass.take() {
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
        let pass = pass.step(kv).await?;
        if !pass.unread.is_empty() {
            self.pass = Some(pass);
            return Ok(());
        }
        if pass.is_worth_a_compaction() {
            let store = Arc::clone(engine);
            let compact =
                move || all_rows().into_iter().for_each(|rows| store.compact(Column::Node, rows));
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
        Self { deletions, is_thorough: false, unread: all_rows(), read_bytes: 0, deleted_bytes: 0 }
    }

    /// Examines one chunk. If a replica returns meanwhile, its hints are written afterwards.
    async fn step(mut self, kv: &Kv) -> Result<Self> {
        let (of_thread, read_before) = (kv.clone(), self.read_bytes);
        let examine = move || {
            let applied = |keyspace, key: &Key| applied_here(&of_thread, keyspace, key);
            self.examine(&*of_thread.host.engine, applied).map(|()| self)
        };
        let hinting = kv.expirer.hinting.lock().await;
        let pass = offload(&*kv.host.engine, Lane::Background, examine).await?;
        drop(hinting);
        if !pass.unread.is_empty() {
            kv.replicas.shared.background().spend(Work::Sweep, pass.read_bytes - read_before).await;
        }
        Ok(pass)
    }

    /// Deletes those of the next hints and index rows whose rows in the base are gone. `applied` returns the time of the last
    /// entry of a key's open replica.
    fn examine(
        &mut self,
        engine: &dyn Engine,
        applied: impl Fn(KeyspaceId, &Key) -> Option<Timestamp>,
    ) -> Result<()> {
        let Some(rows) = self.unread.pop() else { return Ok(()) };
        let (view, mut batch) = (engine.snapshot_in(Tier::Bulk), Batch::new());
        let is_gone = |row: Vec<u8>| matches!(view.get(Column::Base, &row), Ok(None));
        for (count, found) in view.scan(Column::Node, rows.clone().scan()).enumerate() {
            let (row, content) = found?;
            if count == CHUNK_LEN {
                self.unread.push(Span { start: row.to_vec(), ..rows });
                break;
            }
            self.read_bytes += row.len() + content.len();
            let is_orphan = if let Some((_, keyspace, key)) = key::node::decode_expiry(&row) {
                // The first check only saves reads. A replica that is not open, or that the directory lacks, needs its hints.
                (self.is_thorough || applied(keyspace, &key).is_none())
                    && is_gone(key::base::value_key(keyspace, &key))
            } else if let Some((id, keyspace, key)) = key::node::decode_change(&row, &content) {
                let change = key::base::change_key(keyspace, &key, id);
                // A replica that is behind an earlier one may write the same two rows again at any moment.
                is_gone(change.clone())
                    && applied(keyspace, &key).is_none_or(|applied| applied >= id.time)
                    && matches!(engine.get(Column::Base, &change), Ok(None))
            } else {
                false
            };
            if is_orphan {
                self.deleted_bytes += row.len() + content.len();
                batch.delete(Column::Node, row.to_vec());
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

fn all_rows() -> Vec<Span> {
    vec![key::node::all_changes(), all_hints()]
}

fn applied_here(kv: &Kv, keyspace: KeyspaceId, key: &Key) -> Option<Timestamp> {
    let range = kv.cluster.catalog.current().range_of(keyspace, key)?.id;
    let handle = kv.replicas.get(range).filter(|it| it.group.span().contains(key.as_bytes()))?;
    Some(handle.group.applied_position().1.time)
}

/// Deletes every hint and index row whose row in the base is gone.
pub(crate) async fn drop_hints_of_absent_keys(kv: &Kv) -> Result<()> {
    let mut pass = Pass { is_thorough: true, ..Pass::new(0) };
    while !pass.unread.is_empty() {
        pass = pass.step(kv).await?;
    }
    Ok(())
}

/// Requests a pass if the node has index rows. Call it after the scan of a snapshot, which may lack the changes of some.
pub(super) async fn check_index_again(kv: &Kv) -> Result<()> {
    let (store, bases) = (Arc::clone(&kv.host.engine), kv.replicas.snapshots.bases());
    let first =
        move || store.scan(Column::Node, key::node::all_changes().scan()).next().transpose();
    if offload(&*kv.host.engine, Lane::Background, first).await?.is_some() {
        let (_changing, mut batch) = (bases.lock().await, Batch::new());
        bases.stage_deletion(&mut batch);
        kv.host.engine.write(batch)?;
    }
    Ok(())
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
            for is_last in [false, false, true] {
                pass.examine(&engine, |_, _| None).unwrap();
                assert_eq!(pass.unread.is_empty(), is_last);
            }
            assert_eq!(engine.scan(Column::Node, all_hints().scan()).count(), kept);
            assert_eq!(pass.is_worth_a_compaction(), compacts);
        }
    }
}
