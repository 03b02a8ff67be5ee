//! Reads and maintains the expiry hints in the store. A hint names a key and a time at which it may be due.
//!
//! The scan after a snapshot also writes the index rows of its kept changes.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use latitude_consensus::{Hints, Work};
use latitude_range::{EXPIRE_KEYS_MAX, HIDDEN_HINT, ValueRow};
use latitude_storage::key::base::RowKind;
use latitude_storage::key::{self, Span};
use latitude_storage::{Batch, Column, Engine, Lane, Tier, offload};
use latitude_types::{Key, KeyspaceId, Timestamp};
use tokio::time::sleep;

use super::orphans::{self, Orphans};
use crate::kv::Kv;

/// The most bytes of rows in one chunk. The entry that expires them reads them again.
const CHUNK_BYTES_MAX: usize = 4 << 20;
/// The size of a row in addition to its bytes, so that a chunk of small rows is limited too.
const ROW_LEN: usize = 256;
/// How often to check for installed snapshots.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The pause after each chunk of a snapshot's keys.
const PACE: Duration = Duration::from_millis(10);

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

/// A key with a due hint. Its row has that expiry, or was not read.
pub(super) struct Due {
    pub(super) expires: Timestamp,
    pub(super) keyspace: KeyspaceId,
    pub(super) key: Key,
    /// Whether the log has ended this life already, so that only its hidden content is left to drop.
    pub(super) is_hidden: bool,
}

/// The time and the value of each hint that a row needs.
fn hints_of(row: &ValueRow) -> impl Iterator<Item = (Timestamp, Bytes)> + use<> {
    let hidden = row.hidden_since().map(|time| (time, Bytes::from_static(HIDDEN_HINT)));
    row.expires().map(|time| (time, Bytes::new())).into_iter().chain(hidden)
}

/// The most rows that one chunk may read.
#[derive(Clone, Copy)]
pub(super) struct Budget {
    /// Rows of any range. The chunk ends after them.
    pub(super) rows: usize,
    /// Due rows of the ranges that this node does not lead. Further keys of such ranges count as due.
    pub(super) followed: usize,
}

/// The result of examining some hints.
pub(super) struct Chunk {
    /// In the order of their expiries.
    pub(super) due: Vec<Due>,
    /// The earliest hint that was written, or [`Timestamp::MAX`].
    pub(super) first_written: Timestamp,
    /// The time and the row key of the first hint that was not examined.
    pub(super) next: Option<(Timestamp, Vec<u8>)>,
    /// The unused part of [`Budget::followed`].
    pub(super) followed: usize,
    /// The rows that were read, and their cost in bytes.
    pub(super) rows: usize,
    pub(super) bytes: usize,
}

/// Examines the first hints of a span, up to the time `last`. Replaces the hint of a key that has another expiry
/// now, and deletes that of a key without one.
pub(super) fn examine(
    engine: &dyn Engine,
    hints: Span,
    last: Timestamp,
    Budget { rows, followed }: Budget,
    leads: impl Fn(KeyspaceId, &Key) -> bool,
) -> Result<Chunk> {
    let mut chunk = Chunk {
        due: Vec::new(),
        first_written: Timestamp::MAX,
        next: None,
        followed,
        rows: 0,
        bytes: 0,
    };
    let mut batch = Batch::new();
    for (count, found) in engine.scan(Column::Node, hints.scan()).enumerate() {
        let (hint, value) = found?;
        let (expires, keyspace, key) =
            key::node::decode_expiry(&hint).ok_or("a hint has an unknown format")?;
        let is_full = chunk.rows == rows || chunk.bytes >= CHUNK_BYTES_MAX;
        if expires > last || count == EXPIRE_KEYS_MAX || is_full {
            chunk.next = Some((expires, hint.to_vec()));
            break;
        }
        let (is_followed, is_hidden) = (!leads(keyspace, &key), value == HIDDEN_HINT);
        if is_followed && chunk.followed == 0 {
            chunk.due.push(Due { expires, keyspace, key, is_hidden });
            continue;
        }
        chunk.rows += 1;
        let row = engine.get(Column::Base, &key::base::value_key(keyspace, &key));
        chunk.bytes += ROW_LEN + row.iter().flatten().map(Bytes::len).sum::<usize>();
        let needed: Vec<_> = match row.map(|row| row.map(|row| ValueRow::decode(&row))) {
            Ok(None) => Vec::new(),
            Ok(Some(Ok(row))) => hints_of(&row).collect(),
            // A damaged row must not stop the expiry of other keys. Applying the entry reports the damage.
            Ok(Some(Err(_))) | Err(_) => vec![(expires, value.clone())],
        };
        if needed.iter().any(|(time, value)| (*time, *value == HIDDEN_HINT) == (expires, is_hidden))
        {
            chunk.followed -= usize::from(is_followed);
            chunk.due.push(Due { expires, keyspace, key, is_hidden });
            continue;
        }
        batch.delete(Column::Node, hint.to_vec());
        for (expires, value) in needed {
            batch.put(Column::Node, key::node::expiry(expires, keyspace, &key), value);
            chunk.first_written = chunk.first_written.min(expires);
        }
    }
    if !batch.is_empty() {
        engine.write(batch)?;
    }
    Ok(chunk)
}

/// Writes the hints for the keys of installed snapshots, and deletes those of deleted replicas, until the node stops.
pub(super) async fn hint_snapshots(kv: &Kv) {
    let (mut done, mut orphans) = (None, Orphans::default());
    loop {
        let installed = Some(kv.replicas.shared.expiry_hints().installed());
        if done != installed {
            match hint_all(kv).await {
                Ok(()) => done = installed,
                Err(error) => {
                    tracing::error!(%error, "cannot scan a snapshot's keys for their expiries");
                    sleep(40 * POLL_INTERVAL).await;
                }
            }
        }
        if let Err(error) = orphans.step(kv).await {
            tracing::error!(%error, "cannot delete the expiry hints of deleted replicas");
        }
        sleep(if orphans.is_in_pass() { PACE } else { POLL_INTERVAL }).await;
    }
}

async fn hint_all(kv: &Kv) -> Result<()> {
    let (engine, shared) = (&kv.host.engine, &kv.replicas.shared);
    let store = Arc::clone(engine);
    let mut result = Ok(());
    for keys in offload(&**engine, Lane::Background, move || Hints::unhinted(&*store)).await? {
        let hinted = async {
            let mut rest = Some(key::base::value_span(keys.keyspace, &keys.span));
            while let Some(rows) = rest {
                let store = Arc::clone(engine);
                let hint = move || hint_rows(&*store, rows);
                let (first, bytes);
                let hinting = kv.expirer.hinting.lock().await;
                (first, bytes, rest) = offload(&**engine, Lane::Background, hint).await?;
                drop(hinting);
                shared.expiry_hints().written(first);
                // As expiry, these large chunks would delay the keys that are due.
                shared.background().spend(Work::Snapshot, bytes).await;
                sleep(PACE).await;
            }
            orphans::check_index_again(kv).await?;
            let (store, shared) = (Arc::clone(engine), shared.clone());
            let finish = move || shared.expiry_hints().hinted(&*store, keys);
            Ok(offload(&**engine, Lane::Background, finish).await?)
        };
        result = result.and(hinted.await);
    }
    result
}

/// Writes the hints for the first rows of a span. Returns the earliest expiry, the bytes read, and the remaining rows.
fn hint_rows(engine: &dyn Engine, rows: Span) -> Result<(Timestamp, usize, Option<Span>)> {
    let (mut batch, mut bytes, mut first, mut rest) = (Batch::new(), 0, Timestamp::MAX, None);
    let view = engine.snapshot_in(Tier::Bulk);
    for found in view.scan(Column::Base, rows.clone().scan()) {
        let (row_key, row) = found?;
        if bytes >= CHUNK_BYTES_MAX {
            rest = Some(Span { start: row_key.to_vec(), ..rows });
            break;
        }
        bytes += ROW_LEN + row.len();
        let Some(of) = key::base::decode(&row_key) else { continue };
        if let RowKind::Change(id) = of.kind {
            batch.put(
                Column::Node,
                key::node::change(id),
                key::node::changed_key(of.keyspace, &of.key),
            );
        }
        if of.kind != RowKind::Value {
            continue;
        }
        for (expires, value) in hints_of(&ValueRow::decode(&row)?) {
            batch.put(Column::Node, key::node::expiry(expires, of.keyspace, &of.key), value);
            first = first.min(expires);
        }
    }
    if !batch.is_empty() {
        engine.write(batch)?;
    }
    Ok((first, bytes, rest))
}

#[cfg(test)]
mod tests {
    use latitude_storage::View;
    use latitude_storage::memory::{MemoryDisk, MemoryEngine};

    use super::*;

    /// Examines ten hints whose rows are gone. A hint is deleted if its row was read.
    fn examine_stale(budget: Budget, leads: bool) -> (Chunk, usize) {
        let (engine, mut batch) = (MemoryEngine::open(&MemoryDisk::new()).unwrap(), Batch::new());
        let at = Timestamp::default().plus_ms(1);
        for byte in 0..10 {
            let hint = key::node::expiry(at, KeyspaceId(16), &Key::new(&[b'a' + byte]).unwrap());
            batch.put(Column::Node, hint, Bytes::new());
        }
        engine.write(batch).unwrap();
        let all = || key::node::expiries_from(at);
        let chunk = examine(&engine, all(), at, budget, |_, _| leads).unwrap();
        (chunk, engine.scan(Column::Node, all().scan()).count())
    }

    #[test]
    fn a_chunk_ends_after_its_rows() {
        let (chunk, left) = examine_stale(Budget { rows: 4, followed: 0 }, true);
        assert_eq!((chunk.due.len(), chunk.next.is_some(), left), (0, true, 6));
    }

    #[test]
    fn a_follower_without_a_budget_reads_no_row_and_keeps_the_hints() {
        let (chunk, left) = examine_stale(Budget { rows: 4, followed: 0 }, false);
        assert_eq!((chunk.due.len(), chunk.next.is_some(), left), (10, false, 10));
    }

    #[test]
    fn stale_hints_do_not_use_up_the_budget_of_a_follower() {
        let (chunk, left) = examine_stale(Budget { rows: 100, followed: 1 }, false);
        assert_eq!((chunk.followed, left), (1, 0));
    }
}
