//! The scrub finds damaged tables on the disk.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use latitude_storage::key::Span;
use latitude_storage::scrub::{Replicas, Report, Step};
use latitude_storage::{Column, Engine, Scan, SetName, View, conformance};
use latitude_types::{Generation, RangeId};
use rocksdb::properties;

use super::files;
use super::space::fill;
use crate::{RocksEngine, database};

/// One step of a scrub with an interval of 100 s. Range N has the 100 rows from N * 100.
fn step(engine: &RocksEngine, second: u64, generation: u32) -> Report {
    let replicas_in = |_: Column, span: &Span| -> Replicas {
        let rows = (0..500u32).filter(|row| span.contains(&row.to_be_bytes()));
        rows.map(|row| (RangeId((row / 100).into()), Generation(generation))).collect()
    };
    let (now, interval) = (Duration::from_secs(second), Duration::from_secs(100));
    let report = engine.scrub(&Step { now, interval, replicas_in: &replicas_in });
    assert_eq!(report.failure, None);
    report
}

/// Runs the steps that are due. Returns their bytes, and the ranges and generations of the damaged replicas.
fn catch_up(engine: &RocksEngine, second: u64, generation: u32) -> (usize, Vec<(u64, u32)>) {
    let bytes = std::iter::from_fn(|| step(engine, second, generation).bytes).sum();
    let replicas = step(engine, second, generation).damaged.into_values().flatten();
    (bytes, replicas.map(|(range, generation)| (range.0, generation.0)).collect())
}

/// A store with one table of 500 KB, whose pass begins at second 0.
fn filled(path: &Path) -> (RocksEngine, PathBuf) {
    let engine = files::open(path);
    fill(&engine, 0..500, 1_000);
    assert_eq!(step(&engine, 0, 1).bytes, None);
    let table = largest_table(&engine);
    (engine, table)
}

pub(super) fn largest_table(engine: &RocksEngine) -> PathBuf {
    let tables = engine.store.db.live_files().unwrap();
    let table = tables.iter().max_by_key(|table| table.size).unwrap();
    engine.store.directory.database().join(&table.name[1..])
}

pub(super) fn damage(table: &Path, percent: u64) {
    let file = File::options().write(true).open(table).unwrap();
    file.write_all_at(b"damage", (file.metadata().unwrap().len() - 6) * percent / 100).unwrap();
}

pub(super) fn compact(engine: &RocksEngine) {
    let db = &engine.store.db;
    db.compact_range_cf(database::family(db, Column::Base), None::<&[u8]>, None::<&[u8]>);
}

#[test]
fn damage_behind_cached_blocks_is_found_and_blamed_on_its_replicas_once() {
    let directory = tempfile::tempdir().unwrap();
    let (engine, table) = filled(directory.path());
    let readable_rows = || engine.scan(Column::Base, Scan::all()).flatten().count();
    assert_eq!(readable_rows(), 500);
    damage(&table, 30);
    damage(&table, 70);
    assert_eq!(readable_rows(), 500, "the blocks are cached");
    assert_eq!(catch_up(&engine, 101, 1).1, [(1, 1), (3, 1)]);
    drop(engine);

    let engine = files::open(directory.path());
    let (bytes, damaged) = catch_up(&engine, 202, 2);
    assert!(bytes > 400_000);
    assert_eq!(damaged, [(1, 1), (3, 1)]);
}

#[test]
fn a_rebuild_removes_a_damaged_table_inside_its_range() {
    let directory = tempfile::tempdir().unwrap();
    let (engine, _) = filled(directory.path());
    let rows: Vec<_> = engine.scan(Column::Base, Scan::all()).flatten().collect();
    // RocksDB does not delete tables of level 0.
    compact(&engine);
    damage(&largest_table(&engine), 50);
    assert_eq!(catch_up(&engine, 101, 1).1, [(2, 1)]);

    let span = Span { start: vec![0], end: vec![9] };
    conformance::stage_rows(&engine, SetName(1), vec![span.clone()], rows.iter().cloned()).unwrap();
    engine.delete_tables(&span);
    conformance::replace(&engine, SetName(1)).unwrap();
    compact(&engine);
    assert!(catch_up(&engine, 202, 2).1.is_empty());
    assert!(engine.scan(Column::Base, Scan::all()).flatten().eq(rows));
}

/// Changes a byte of the filter of the base's only table. The filter follows the rows.
pub(super) fn damage_filter(engine: &RocksEngine) {
    let (db, base) = (&engine.store.db, database::family(&engine.store.db, Column::Base));
    let sizes =
        db.property_value_cf(base, properties::AGGREGATED_TABLE_PROPERTIES).unwrap().unwrap();
    let rows_len = sizes.split("; ").find_map(|size| size.strip_prefix("data block size="));
    let mut bytes = fs::read(largest_table(engine)).unwrap();
    bytes[rows_len.unwrap().parse::<usize>().unwrap() + 20] ^= 1;
    fs::write(largest_table(engine), bytes).unwrap();
}

#[test]
fn damage_in_a_filter_is_found_in_any_level() {
    for is_compacted in [false, true] {
        let directory = tempfile::tempdir().unwrap();
        let (engine, _) = filled(directory.path());
        if is_compacted {
            compact(&engine);
        }
        damage_filter(&engine);
        assert_eq!(catch_up(&engine, 101, 1).1.len(), 5);
    }
}

#[test]
fn damage_in_overwritten_rows_is_found() {
    let directory = tempfile::tempdir().unwrap();
    let (engine, table) = filled(directory.path());
    fill(&engine, 0..500, 8);
    damage(&table, 50);
    assert_eq!(catch_up(&engine, 101, 1).1, [(2, 1)]);
}

#[test]
fn a_table_that_cannot_be_opened_is_damaged_as_a_whole_until_it_is_replaced() {
    let faults: [fn(&Path); 2] =
        [|table| damage(table, 100), |table| fs::remove_file(table).unwrap()];
    for fault in faults {
        let directory = tempfile::tempdir().unwrap();
        let (engine, table) = filled(directory.path());
        fault(&table);
        assert_eq!(catch_up(&engine, 101, 1).1.len(), 5);
        // The running database still has the table open.
        fill(&engine, 0..500, 8);
        compact(&engine);
        assert!(step(&engine, 101, 1).damaged.is_empty());
    }
}

#[test]
fn a_pass_is_spread_over_its_interval_and_continues_after_restarts() {
    let directory = tempfile::tempdir().unwrap();
    let table = filled(directory.path()).1;
    damage(&table, 90);
    for second in [25, 50, 75, 100] {
        let (bytes, damaged) = catch_up(&files::open(directory.path()), second, 1);
        assert!((50_000..250_000).contains(&bytes), "{bytes} bytes at second {second}");
        assert!(second > 50 || damaged.is_empty());
        assert!(second < 100 || damaged == [(4, 1)]);
    }
    fs::write(directory.path().join("SCRUB"), "damaged").unwrap();
    let engine = files::open(directory.path());
    assert_eq!(catch_up(&engine, 200, 1).0, 0);
    assert_eq!(catch_up(&engine, 300, 1).1, [(4, 1)]);
}

#[test]
fn a_scrub_beside_compactions_reports_no_damage_and_leaves_tables_and_cache_alone() {
    let directory = tempfile::tempdir().unwrap();
    let (engine, _) = filled(directory.path());
    // More tables than a reader opens at its start.
    for row in 500..540 {
        fill(&engine, row..row + 1, 8);
    }
    assert!(step(&engine, 101, 1).bytes.is_some());
    fill(&engine, 0..540, 1_000);
    compact(&engine);
    let (db, base) = (&engine.store.db, database::family(&engine.store.db, Column::Base));
    let cached = || db.property_int_value_cf(base, properties::BLOCK_CACHE_USAGE).unwrap();
    let cached_before = cached();
    assert!(catch_up(&engine, 101, 1).0 > 400_000);
    assert!(step(&engine, 101, 1).damaged.is_empty());
    assert!(cached() <= cached_before);
    drop(engine);
    let engine = files::open(directory.path());
    assert_eq!(engine.scan(Column::Base, Scan::all()).flatten().count(), 540);
}
