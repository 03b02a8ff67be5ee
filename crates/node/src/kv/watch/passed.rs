//! Lets a barrier pass the locks of stuck transactions, and describes them for its client.
//!
//! Such a barrier is complete except for their writes. `docs/internals/backups.md` explains when a backup can omit them.

use latitude_range::Locks;
use latitude_rpc::pb::v1;
use latitude_types::{Key, KeySpan, KeyspaceId, OperationId, Timestamp};
use serde::{Deserialize, Serialize};

/// The age at which a lock counts as stuck. Safety does not depend on it.
const STUCK_AFTER_MS: u64 = 5_000;

/// The locks of a stuck transaction in one range. See [`v1::PassedTransaction`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Passed {
    id: OperationId,
    keyspace_ids: Vec<u32>,
    locked: Vec<u32>,
    writes: bool,
}

impl From<Passed> for v1::PassedTransaction {
    fn from(Passed { id, keyspace_ids, locked, writes }: Passed) -> Self {
        Self { id: id.to_string(), keyspace_ids, locked, writes }
    }
}

fn is_stuck(voted: Timestamp, now: Timestamp) -> bool {
    now.ms().saturating_sub(voted.ms()) >= STUCK_AFTER_MS
}

/// The time up to which only stuck transactions can still change these keys.
pub(super) fn unlocked_to(locks: &Locks, spans: &[&KeySpan], now: Timestamp) -> Timestamp {
    let votes = spans.iter().flat_map(|span| locks.exclusive(span)).map(|(_, lock)| lock.voted);
    votes.filter(|voted| !is_stuck(*voted, now)).min().unwrap_or(Timestamp::MAX)
}

/// The stuck transactions that lock any of these keys.
pub(super) fn list(
    locks: &Locks,
    keyspace: KeyspaceId,
    spans: &[&KeySpan],
    now: Timestamp,
) -> Vec<Passed> {
    let is_watched = |key: &Key| spans.iter().any(|span| span.contains(key.as_bytes()));
    let mut passed = Vec::new();
    for record in locks.records().filter(|record| is_stuck(record.voted.time, now)) {
        let (mut keyspace_ids, mut locked, mut writes) = (Vec::new(), Vec::new(), false);
        for (index, (owner, key)) in (0..).zip(&record.attempt.keys) {
            keyspace_ids.push(owner.0);
            let lock = locks.on(key.as_bytes()).find(|lock| lock.id == record.id);
            if let Some(lock) = lock.filter(|_| *owner == keyspace && is_watched(key)) {
                locked.push(index);
                writes |= lock.is_exclusive;
            }
        }
        // A span has no writes, so one locked piece can stand for it.
        for (owner, span) in &record.attempt.reads.spans {
            if *owner == keyspace && !record.spans.within(span).is_empty() {
                locked.push(keyspace_ids.len() as u32);
            }
            keyspace_ids.push(owner.0);
        }
        if !locked.is_empty() {
            passed.push(Passed { id: record.id, keyspace_ids, locked, writes });
        }
    }
    passed
}

#[cfg(test)]
mod tests {
    use latitude_range::{Attempt, Reads, Record};
    use latitude_storage::memory::{MemoryDisk, MemoryEngine};
    use latitude_storage::{Batch, Column, Engine, key};
    use latitude_types::{ClientId, NodeId, OperationKind, RangeId};

    use super::*;

    /// Otherwise a backup could not omit a transaction that has only scanned an excluded keyspace.
    #[test]
    fn spans_count_among_the_keys_of_a_stuck_transaction() {
        let (range, span) = (RangeId(1), KeySpan::prefix(b"k"));
        let spans = [16, 17].map(|id| (KeyspaceId(id), span.clone())).into();
        let (birth, client, reads) =
            (Timestamp::ZERO, ClientId([1; 16]), Reads { spans, is_read_only: false });
        let record = Record {
            id: OperationId { birth, client, sequence: 1, kind: OperationKind::Log },
            fingerprint: None,
            attempt: Attempt { coordinator: NodeId(1), incarnation: 1, keys: Vec::new(), reads },
            voted: Default::default(),
            committed: None,
            dropped: 0,
            writes: Vec::new(),
            shared: Vec::new(),
            spans: vec![span.clone()].into(),
            deps: Default::default(),
        };
        let (engine, mut batch) = (MemoryEngine::open(&MemoryDisk::new()).unwrap(), Batch::new());
        batch.put(Column::Base, key::local::record(range, &record.id), record.encode());
        engine.write(batch).unwrap();
        let locks = Locks::load(range, &engine).unwrap();
        let passed =
            list(&locks, KeyspaceId(17), &[&span], Timestamp::from_ms(STUCK_AFTER_MS)).remove(0);
        assert_eq!((passed.keyspace_ids, passed.locked), (vec![16, 17], vec![1]));
    }
}
