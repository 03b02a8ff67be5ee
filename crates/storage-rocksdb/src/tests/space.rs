//! The space of deleted rows returns without further writes, at a bounded cost.

use std::ops::Range;
use std::sync::Arc;

use latitude_storage::key::Span;
use latitude_storage::{Batch, Column, Engine, Scan, Tier, View};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::files;
use crate::{RocksEngine, database, reclaim};

pub(super) const ROOMY: u64 = 1 << 40;

/// Writes rows that do not compress.
pub(super) fn fill(engine: &RocksEngine, keys: Range<u32>, len: u64) {
    let mut batch = Batch::new();
    for key in keys.map(u32::to_be_bytes) {
        let value = (0..len / 8).flat_map(|at| xxh3_64_with_seed(&key, at).to_be_bytes());
        batch.put(Column::Base, key.to_vec(), value.collect::<Vec<_>>());
    }
    engine.write(batch).unwrap();
    engine.flush();
}

/// Replaces rows by tombstones, as a range does.
fn delete(engine: &RocksEngine, keys: Range<u32>) {
    let keys: Vec<_> = keys.map(|key| key.to_be_bytes().to_vec()).collect();
    let mut batch = Batch::new();
    keys.iter().for_each(|key| batch.put(Column::Base, key.clone(), "deleted"));
    engine.write(batch).unwrap();
    engine.release(keys);
    engine.compactor.measure();
}

/// The names of the base's files, and their total size.
pub(super) fn tables(engine: &RocksEngine) -> (Vec<String>, usize) {
    let mut files = engine.store.db.live_files().unwrap();
    files.retain(|file| file.column_family_name == Column::Base.name());
    (files.iter().map(|file| file.name.clone()).collect(), files.iter().map(|file| file.size).sum())
}

#[test]
fn deleted_rows_free_their_space_once_the_disk_has_room_even_after_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    let engine = files::open(directory.path());
    fill(&engine, 0..500, 2_000);
    delete(&engine, 0..450);
    engine.compactor.save();
    drop(engine);
    let engine = files::open(directory.path());
    engine.compactor.compact(0);
    assert!(tables(&engine).1 > 1_000_000);
    engine.compactor.compact(ROOMY);
    assert!(tables(&engine).1 < 150_000);
    assert_eq!(engine.scan(Column::Base, Scan::all()).count(), 500);
}

#[test]
fn a_file_is_rewritten_only_if_a_quarter_of_its_bytes_is_deleted() {
    let directory = tempfile::tempdir().unwrap();
    let engine = files::open(directory.path());
    fill(&engine, 0..100, 40_000);
    let before = tables(&engine);
    delete(&engine, 0..20);
    // Keys without rows free nothing.
    delete(&engine, 1_000..5_000);
    engine.compactor.compact(ROOMY);
    assert_eq!(tables(&engine), before);
    delete(&engine, 20..30);
    engine.compactor.compact(ROOMY);
    assert!(tables(&engine).1 < 3_000_000);
}

/// Writes 500 rows to a file below level 0, where RocksDB can delete it as a whole.
pub(super) fn fill_lowest_level(engine: &RocksEngine) {
    fill(engine, 0..500, 2_000);
    let db = &engine.store.db;
    db.compact_range_cf(database::family(db, Column::Base), None::<&[u8]>, None::<&[u8]>);
}

fn delete_all(engine: &RocksEngine) -> Span {
    let (mut batch, span) = (Batch::new(), Span { start: vec![0], end: vec![9] });
    batch.delete_range(Column::Base, span.start.clone(), span.end.clone());
    engine.write(batch).unwrap();
    engine.sync().unwrap();
    span
}

#[test]
fn a_snapshot_keeps_the_rows_of_a_reclaimed_span_and_their_space_returns_after_it() {
    let directory = tempfile::tempdir().unwrap();
    let engine = files::open(directory.path());
    fill_lowest_level(&engine);
    let snapshots = [Tier::Disk, Tier::Bulk].map(|tier| engine.snapshot_in(tier));
    let compaction = reclaim::start(Arc::clone(&engine.store), Column::Base, delete_all(&engine));
    // A new replica gets the same keys.
    fill(&engine, 0..10, 8);
    for snapshot in snapshots {
        assert!(snapshot.get(Column::Base, &250u32.to_be_bytes()).unwrap().is_some());
        assert_eq!(snapshot.scan(Column::Base, Scan::all()).flatten().count(), 500);
    }
    compaction.unwrap().join().unwrap();
    assert!(tables(&engine).1 < 10_000);
    assert_eq!(engine.scan(Column::Base, Scan::all()).flatten().count(), 10);
}

#[test]
fn a_snapshot_from_after_the_deletion_does_not_delay_the_space() {
    let directory = tempfile::tempdir().unwrap();
    let engine = files::open(directory.path());
    fill_lowest_level(&engine);
    let span = delete_all(&engine);
    let _later = engine.snapshot();
    let compaction = reclaim::start(Arc::clone(&engine.store), Column::Base, span);
    assert!(tables(&engine).1 < 10_000);
    compaction.unwrap().join().unwrap();
}
