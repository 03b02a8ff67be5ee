//! The versions of registers that were folded lately, so that the next fold of one need not read its row.
//!
//! A fold that wins replaces the value, and needs only the old version and dependencies. This is a cache: apply writes
//! the same rows with it and without it (INV-9). All replicas of a node share one table, in which a key has one slot.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use latitude_types::{Dependencies, WriteTime};
use xxhash_rust::xxh3::xxh3_64;

const SLOTS: usize = 1 << 16;
/// A register whose key and dependencies take more is not kept. So the table stays below 32 MiB.
const BYTES_MAX: usize = 256;

type Slot = Option<Box<Register>>;

struct Register {
    owner: u64,
    key: Vec<u8>,
    version: WriteTime,
    past: Dependencies,
}

/// The table of a node. It takes no memory before the first fold.
#[derive(Default)]
pub struct RecentTable {
    slots: OnceLock<Box<[Mutex<Slot>]>>,
    owners: AtomicU64,
}

/// The part of the table that one replica sees.
///
/// HAZARD: every write to the replica's base must go through a [`Staged`](crate::Staged) that has this, and be stored.
/// After any other change, such as a snapshot, the replica needs a new one.
pub struct Recent {
    table: Arc<RecentTable>,
    owner: u64,
}

impl Recent {
    /// Knows no register.
    pub fn new(table: &Arc<RecentTable>) -> Self {
        Self { table: Arc::clone(table), owner: table.owners.fetch_add(1, Ordering::Relaxed) }
    }

    /// Forgets a row, and returns its version and dependencies if they were known.
    pub(crate) fn take(&self, key: &[u8]) -> Option<(WriteTime, Dependencies)> {
        let found = slot(self.table.slots.get()?, key)
            .take_if(|found| found.owner == self.owner && found.key == key)?;
        Some((found.version, found.past))
    }

    pub(crate) fn insert(&self, key: &[u8], version: WriteTime, past: &Dependencies) {
        if key.len() + past.size() <= BYTES_MAX {
            let slots =
                self.table.slots.get_or_init(|| (0..SLOTS).map(|_| Mutex::default()).collect());
            *slot(slots, key) = Some(Box::new(Register {
                owner: self.owner,
                key: key.to_vec(),
                version,
                past: past.clone(),
            }));
        }
    }
}

fn slot<'a>(slots: &'a [Mutex<Slot>], key: &[u8]) -> MutexGuard<'a, Slot> {
    slots[xxh3_64(key) as usize % SLOTS].lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use latitude_crdt::{LogPlace, Op, ValueType};
    use latitude_storage::memory::{MemoryDisk, MemoryEngine};
    use latitude_storage::{Engine, key};
    use latitude_types::{
        ClientId, CommitTimestamp, Key, KeyspaceId, Level, NodeId, OperationId, OperationKind,
        RangeId, Timestamp,
    };
    use proptest::prelude::*;

    use super::*;
    use crate::merge::Place;
    use crate::{ApplyError, Delta, FOLDED, Staged};

    const KEYSPACE: KeyspaceId = KeyspaceId(16);

    fn row_key() -> Vec<u8> {
        key::base::value_key(KEYSPACE, &Key::new(b"k").unwrap())
    }

    /// Folds a write that was born at `ms`, and has a dependency of its own.
    fn fold(ms: u8, staged: &mut Staged<'_>) -> Result<(), ApplyError> {
        let (birth, mut past) = (Timestamp::from_ms(ms.into()), Dependencies::default());
        past.seen.raise(NodeId(ms.into()), birth);
        let delta = Delta {
            origin: NodeId(1),
            position: birth,
            range: RangeId(4),
            admitted: CommitTimestamp::ZERO,
            keyspace: KEYSPACE,
            key: Key::new(b"k").unwrap(),
            op: if ms == 5 { Op::Delete } else { Op::Put { value: vec![ms].into() } },
            id: OperationId {
                birth,
                client: ClientId([1; 16]),
                sequence: 1,
                kind: OperationKind::Local,
            },
            level: Level::Causal,
            named: vec![],
            extensions: vec![],
            past,
        };
        let at = LogPlace { stamp: CommitTimestamp::ZERO, ordinal: FOLDED };
        Place { keyspace: KEYSPACE, value_type: ValueType::Register, at }.fold(&delta, staged)
    }

    #[test]
    fn a_fold_that_wins_reads_no_row_unless_the_replica_is_new() {
        let (engine, table) = (MemoryEngine::open(&MemoryDisk::new()).unwrap(), Arc::default());
        let recent = Recent::new(&table);
        fold(1, &mut Staged::new(&engine).with(&recent)).unwrap();
        let mut damage = Staged::new(&engine);
        damage.put(row_key(), "unreadable");
        engine.write(damage.into_batch()).unwrap();
        fold(2, &mut Staged::new(&engine).with(&recent)).unwrap();
        fold(3, &mut Staged::new(&engine).with(&Recent::new(&table))).unwrap_err();
    }

    proptest! {
        #[test]
        fn rows_are_the_same_with_and_without(steps in prop::collection::vec(0u8..12, 0..40)) {
            let engine = MemoryEngine::open(&MemoryDisk::new()).unwrap();
            let recent = Recent::new(&Arc::default());
            let mut other = Staged::new(&engine);
            fold(7, &mut other).unwrap();
            let mut both = [Staged::new(&engine), Staged::new(&engine).with(&recent)];
            for step in steps {
                for staged in &mut both {
                    match step {
                        0 => staged.delete(row_key()),
                        1 => staged.put(row_key(), other.get(&row_key()).unwrap().unwrap()),
                        ms => fold(ms, staged).unwrap(),
                    }
                }
                prop_assert_eq!(both[0].get(&row_key()), both[1].get(&row_key()));
            }
        }
    }
}
