//! Frees the disk space of a deleted span, without taking rows from a snapshot.
//!
//! Deleting whole table files is immediate and needs no free space. But RocksDB then ignores its snapshots, whose
//! reads would report the rows as absent. So files are deleted only if every snapshot sees the span as empty.
//! A compaction frees the rest.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::{self, Builder, JoinHandle};
use std::time::Duration;

use latitude_storage::Column;
use latitude_storage::key::Span;
use rocksdb::{DB, properties};

use crate::database::family;
use crate::store::Store;

/// The pause between two checks for older snapshots.
const PAUSE: Duration = Duration::from_millis(20);
/// The caller waits for this many pauses: long enough for a request to end, but not for an audit or a transfer.
const CALLER_PAUSES: u64 = 5;

/// See [`Engine::reclaim`](latitude_storage::Engine::reclaim). Returns the thread of the compaction.
pub(crate) fn start(store: Arc<Store>, column: Column, span: Span) -> Option<JoinHandle<()>> {
    store.drain_span(column, &span).ok()?;
    let deleted_at = store.db.latest_sequence_number();
    // Files cannot be deleted later, because the caller may then write new rows in the span.
    // In a log, the file with the deletion could go first, and uncover pointers to segments that are gone.
    if column != Column::Log && wait_for_snapshots(&store, deleted_at, CALLER_PAUSES) {
        delete_files(&store.db, column, &span);
    }
    start_compaction(store, column, span, deleted_at)
}

/// Compacts a span once no snapshot is older than the sequence number of its deletions.
pub(crate) fn start_compaction(
    store: Arc<Store>,
    column: Column,
    span: Span,
    deleted_at: u64,
) -> Option<JoinHandle<()>> {
    let compact = move || {
        // An earlier compaction would copy the rows for those snapshots.
        if wait_for_snapshots(&store, deleted_at, u64::MAX)
            && let Some(_loan) = store.reserve.lend()
        {
            store.db.compact_range_cf(
                family(&store.db, column),
                Some(&span.start),
                Some(&span.end),
            );
        }
    };
    // If this fails, a later compaction frees the space.
    Builder::new().name("storage-reclaim".into()).spawn(compact).ok()
}

/// See [`Engine::delete_tables`](latitude_storage::Engine::delete_tables).
pub(crate) fn delete_tables(store: &Store, span: &Span) {
    if store.drain_span(Column::Base, span).is_ok()
        && wait_for_snapshots(store, store.db.latest_sequence_number(), CALLER_PAUSES)
    {
        delete_files(&store.db, Column::Base, span);
    }
}

/// Returns whether all snapshots before a sequence number have ended. New snapshots are never before it.
#[expect(clippy::disallowed_methods, reason = "this is the adapter behind the port")]
fn wait_for_snapshots(store: &Store, sequence: u64, mut pauses: u64) -> bool {
    while has_snapshot_before(&store.db, sequence) {
        if pauses == 0 || store.is_closing.load(Ordering::Relaxed) {
            return false;
        }
        pauses -= 1;
        thread::sleep(PAUSE);
    }
    true
}

pub(crate) fn has_snapshot_before(db: &DB, sequence: u64) -> bool {
    let count = db.property_int_value(properties::NUM_SNAPSHOTS).ok().flatten();
    let oldest = db.property_int_value("rocksdb.oldest-snapshot-sequence").ok().flatten();
    count != Some(0) && oldest.is_none_or(|oldest| oldest < sequence)
}

/// Removes files that contain only rows of the span.
fn delete_files(db: &DB, column: Column, span: &Span) {
    // RocksDB's upper bound is inclusive here.
    let mut last = span.end.clone();
    match last.pop() {
        Some(0) | None => {}
        Some(byte) => last.extend([byte - 1, 0xff, 0xff]),
    }
    if span.start < last {
        // After a failure the rows are still deleted, but use space.
        let _ = db.delete_file_in_range_cf(family(db, column), &span.start, &last);
    }
}
