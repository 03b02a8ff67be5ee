//! A long log stays in the journal while the disk has room for it.

use std::path::Path;
use std::sync::Arc;

use latitude_storage::{Batch, Column, Engine, Scan, Tier};

use super::files::{SEGMENT_BYTES, SEGMENTS_MAX, entry, keys, killed, open, put, segments};
use crate::collector::Collector;
use crate::{Options, RocksEngine, checkpoint, database};

const ENTRIES: usize = 200;
const PLENTY: u64 = 1 << 30;

fn options() -> Options {
    Options {
        segment_bytes: SEGMENT_BYTES,
        journal_bytes_max: SEGMENTS_MAX * SEGMENT_BYTES,
        ..Options::default()
    }
}

fn collect(collector: &mut Collector, free: u64) {
    (0..12).for_each(|_| collector.round_with(free).unwrap());
}

fn entries_in_journal(engine: &RocksEngine) -> usize {
    database::pointers(&engine.store.db, Column::Log, Scan::all(), Tier::Bulk).count()
}

/// A store whose log is several times as long as the journal's limit. Folded entries repeat a delta, and are packed.
fn long_log(path: &Path, is_folded: bool) -> (RocksEngine, Collector) {
    let engine = open(path);
    for key in (0..ENTRIES).map(|number| format!("{number:04}")) {
        if is_folded {
            let mut batch = Batch::new();
            batch.put(Column::Stream, "delta", entry(&key));
            engine.write(batch).unwrap();
        }
        put(&engine, &key);
    }
    engine.sync().unwrap();
    let mut collector = Collector::new(Arc::clone(&engine.store), options());
    collect(&mut collector, PLENTY);
    assert!(segments(path).len() as u64 > 3 * SEGMENTS_MAX);
    assert_eq!(entries_in_journal(&engine), ENTRIES);
    (engine, collector)
}

#[test]
fn a_long_log_is_not_copied_and_a_purge_frees_its_segments() {
    for is_folded in [false, true] {
        let directory = tempfile::tempdir().unwrap();
        let (engine, mut collector) = long_log(directory.path(), is_folded);
        assert_eq!(keys(&open(killed(&engine).path())).len(), ENTRIES);
        let mut batch = Batch::new();
        batch.delete_range(Column::Log, "0", "9");
        engine.write(batch).unwrap();
        collect(&mut collector, PLENTY);
        assert!(segments(directory.path()).len() as u64 <= SEGMENTS_MAX);
    }
}

#[test]
fn a_long_log_leaves_the_journal_when_the_disk_fills() {
    let directory = tempfile::tempdir().unwrap();
    let (engine, mut collector) = long_log(directory.path(), false);
    collect(&mut collector, 16 * SEGMENT_BYTES);
    assert!(segments(directory.path()).len() as u64 <= SEGMENTS_MAX);
    assert_eq!(keys(&open(killed(&engine).path())).len(), ENTRIES);
}

#[test]
fn an_idle_log_does_not_hold_the_segments_of_a_purged_one() {
    let directory = tempfile::tempdir().unwrap();
    let engine = open(directory.path());
    for number in 0..20 {
        let mut batch = Batch::new();
        let value = entry(&number.to_string());
        batch.put(Column::Log, format!("idle{number:08}"), value[..300].to_string());
        batch.put(Column::Log, format!("busy{number:08}"), vec![0; SEGMENT_BYTES as usize]);
        engine.write(batch).unwrap();
    }
    engine.sync().unwrap();
    let mut collector = Collector::new(Arc::clone(&engine.store), options());
    collect(&mut collector, PLENTY);
    assert_eq!(entries_in_journal(&engine), 40);
    let mut batch = Batch::new();
    batch.delete_range(Column::Log, "busy", "c");
    engine.write(batch).unwrap();
    collect(&mut collector, PLENTY);
    assert!(segments(directory.path()).len() as u64 <= SEGMENTS_MAX);
}

#[test]
fn larger_memtables_are_flushed_after_more_segments() {
    let directory = tempfile::tempdir().unwrap();
    let engine = open(directory.path());
    (0..60).for_each(|number| put(&engine, &format!("{number:04}")));
    let flushed = || checkpoint::flushed(&engine.store.db).unwrap();
    let before = flushed();
    for (write_buffer_bytes, is_flushed) in [(128 << 20, false), (32 << 20, true)] {
        let options = Options { write_buffer_bytes, journal_bytes_max: PLENTY, ..options() };
        Collector::new(Arc::clone(&engine.store), options).round_with(PLENTY).unwrap();
        assert_eq!(flushed() != before, is_flushed);
    }
}
