//! The journal stays small, and loses no value that a row or a reader needs.

use std::os::unix::fs::MetadataExt;

use latitude_storage::{Batch, Column, Engine, Kind, Scan, Tier, View};

use super::files::{
    SEGMENT_BYTES, SEGMENTS_MAX, entry, keys, killed, live_log, open, put, segments,
};
use crate::database;
use crate::store::PointerRow;

fn fill(engine: &dyn Engine, numbers: std::ops::Range<u32>) {
    numbers.for_each(|number| put(engine, &format!("{number:04}")));
    engine.sync().unwrap();
}

fn delete_all(engine: &dyn Engine) {
    let mut batch = Batch::new();
    batch.delete_range(Column::Log, "0", "9");
    batch.delete_range(Column::Base, "0", "9");
    engine.write(batch).unwrap();
}

#[test]
fn values_that_stay_move_into_rocksdb() {
    let directory = tempfile::tempdir().unwrap();
    let mut engine = open(directory.path());
    let mut collector = engine.take_collector();
    for round in 0..20 {
        fill(&engine, round * 10..round * 10 + 10);
        collector.round().unwrap();
        assert!(segments(directory.path()).len() as u64 <= SEGMENTS_MAX);
        assert_eq!(keys(&open(killed(&engine).path())).len() as u32, round * 10 + 10);
    }
}

#[test]
fn a_row_that_changes_while_its_value_moves_keeps_the_change() {
    let directory = tempfile::tempdir().unwrap();
    let engine = open(directory.path());
    fill(&engine, 0..2);
    engine.store.drain().unwrap();
    let rows = database::pointers(&engine.store.db, Column::Log, Scan::all(), Tier::Bulk)
        .map(Result::unwrap);
    let rows: Vec<_> =
        rows.map(|(key, pointer)| PointerRow { key, pointer, value: Some("old".into()) }).collect();
    assert_eq!(rows.len(), 2);
    delete_all(&engine);
    fill(&engine, 0..1);
    engine.store.inline(Column::Log, &rows).unwrap();
    assert_eq!(keys(&engine), ["0000"]);
    engine.store.drain().unwrap();
    engine.store.inline(Column::Log, &rows).unwrap();
    assert_eq!(keys(&engine), ["0000"]);
}

#[test]
fn a_file_is_reused_only_after_its_last_reader() {
    let directory = tempfile::tempdir().unwrap();
    fill(&open(directory.path()), 0..2);
    let mut engine = open(directory.path());
    let mut collector = engine.take_collector();
    let file = || live_log(directory.path()).metadata().unwrap().ino();
    let first = file();
    let (snapshot, mut scan) = (engine.snapshot(), engine.scan(Column::Log, Scan::all()));
    delete_all(&engine);
    collector.round().unwrap();
    assert!(keys(&open(killed(&engine).path())).is_empty(), "the deletion is durable first");
    fill(&engine, 10..17);
    assert_eq!(snapshot.get(Column::Log, b"0000").unwrap().unwrap(), entry("0000"));
    drop(snapshot);
    collector.round().unwrap();
    fill(&engine, 17..24);
    assert_eq!(scan.next().unwrap().unwrap().1, entry("0000"));
    drop(scan);
    collector.round().unwrap();
    fill(&engine, 24..25);
    assert_eq!(file(), first);
    assert_eq!(keys(&open(killed(&engine).path())).len(), 15);
}

#[test]
fn an_idle_store_deletes_the_files_that_it_does_not_need() {
    let directory = tempfile::tempdir().unwrap();
    let mut engine = open(directory.path());
    let mut collector = engine.take_collector();
    fill(&engine, 0..45);
    delete_all(&engine);
    (0..100).for_each(|_| collector.round().unwrap());
    assert_eq!(segments(directory.path()).len(), 2);
}

#[test]
fn writers_readers_and_the_collector_run_side_by_side() {
    let directory = tempfile::tempdir().unwrap();
    let mut engine = open(directory.path());
    let (mut collector, engine) = (engine.take_collector(), &engine);
    std::thread::scope(|scope| {
        let writers = [0, 1000, 2000].map(|from| {
            scope.spawn(move || {
                for from in (from..from + 600).step_by(20) {
                    fill(engine, from..from + 20);
                    for (key, value) in engine.scan(Column::Log, Scan::all()).map(Result::unwrap) {
                        assert_eq!(value, entry(str::from_utf8(&key).unwrap()));
                    }
                }
            })
        });
        while !writers.iter().all(|writer| writer.is_finished()) {
            collector.round().unwrap();
        }
    });
    assert_eq!(keys(&open(killed(engine).path())).len(), 1800);
}

#[test]
fn values_move_only_as_far_as_the_disk_has_room() {
    let directory = tempfile::tempdir().unwrap();
    let mut engine = open(directory.path());
    let mut collector = engine.take_collector();
    fill(&engine, 0..70);
    for (free, left) in [(3, 10), (4, 9), (8, 7)] {
        collector.round_with(free * SEGMENT_BYTES).unwrap();
        assert_eq!(segments(directory.path()).len(), left);
    }
}

#[test]
fn moving_a_damaged_value_affects_only_its_row() {
    let directory = tempfile::tempdir().unwrap();
    fill(&open(directory.path()), 0..2);
    let first = live_log(directory.path());
    let mut bytes = std::fs::read(&first).unwrap();
    bytes[300] ^= 1;
    std::fs::write(&first, bytes).unwrap();
    let mut engine = open(directory.path());
    fill(&engine, 2..70);
    engine.take_collector().round().unwrap();
    assert!(!engine.store.journal.segments().contains_key(&1));
    let left = killed(&engine);
    let found = open(left.path());
    assert_eq!(found.damage(), None);
    assert_eq!(found.get(Column::Log, b"0000").unwrap_err().kind, Kind::Corrupt);
    assert_eq!(found.get(Column::Log, b"0001").unwrap().unwrap(), entry("0001"));
}
