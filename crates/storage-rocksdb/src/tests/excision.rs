//! A damaged table is removed, and the store works again.

use std::fs;
use std::path::Path;

use latitude_storage::key::Span;
use latitude_storage::{Batch, Column, Engine, Error, Kind, Scan, SetName, View, conformance};

use super::files;
use super::scrub::{compact, damage, damage_filter, largest_table};
use super::space::fill;
use crate::{Copies, RocksEngine, SalvagedStore, excise_table};

fn rows(view: &dyn View) -> usize {
    view.scan(Column::Base, Scan::all()).collect::<Result<Vec<_>, _>>().unwrap().len()
}

fn put(engine: &RocksEngine, column: Column) -> Result<(), Error> {
    let mut batch = Batch::new();
    batch.put(column, "key", vec![7; 1_000]);
    engine.write(batch).and_then(|()| engine.sync())
}

fn failed_opening(store: &Path) -> String {
    files::try_open(store).err().expect("the store is damaged").to_string()
}

fn lost_spans(store: &Path) -> Vec<(Column, Span)> {
    let mut spans = Vec::new();
    let record = |column, span: &Span| {
        spans.push((column, span.clone()));
        Ok(())
    };
    Copies::of(store).settle(record).unwrap();
    spans
}

#[test]
fn a_table_that_fails_a_compaction_goes_without_uncovering_older_rows() {
    let directory = tempfile::tempdir().unwrap();
    let (store, engine) = (directory.path(), files::open(directory.path()));
    fill(&engine, 0..250, 8);
    compact(&engine);
    fill(&engine, 100..200, 1_000);
    damage(&largest_table(&engine), 50);
    compact(&engine);
    let failure = put(&engine, Column::Node).unwrap_err().to_string();
    assert_eq!(excise_table(store, &failure, |_| true).unwrap_err().kind, Kind::InUse);
    drop(engine);
    assert_eq!(excise_table(store, &failure, |_| false), Ok(false));
    assert!(!Copies::of(store).path().exists());
    assert_eq!(excise_table(store, &failure, |_| true), Ok(true));
    assert_eq!(excise_table(store, &failure, |_| true), Ok(false), "the table is gone");

    let engine = files::open(store);
    assert_eq!(engine.damage(), None);
    Copies::of(store).settle(|_, _| Err(Error::new(Kind::Io, "a crash"))).unwrap_err();
    let span = Span { start: vec![0, 0, 0, 100], end: vec![0, 0, 0, 199, 0] };
    assert_eq!(lost_spans(store), [(Column::Base, span)]);
    assert!(lost_spans(store).is_empty());
    compact(&engine);
    put(&engine, Column::Node).unwrap();
    assert_eq!(rows(&engine), 150);
    assert!(rows(&SalvagedStore::open(&store.join("damaged/1")).unwrap()) > 220);
}

#[test]
fn a_table_that_fails_an_ingestion_fails_the_store_and_goes() {
    let directory = tempfile::tempdir().unwrap();
    let engine = files::open(directory.path());
    fill(&engine, 0..100, 1_000);
    compact(&engine);
    damage(&largest_table(&engine), 1);
    let span = Span { start: vec![0], end: vec![9] };
    conformance::stage_rows(&engine, SetName(1), vec![span], [([1], "new")]).unwrap();
    conformance::replace(&engine, SetName(1)).unwrap_err();
    let failure = engine.sync().unwrap_err().to_string();
    drop(engine);
    assert_eq!(excise_table(directory.path(), &failure, |_| true), Ok(true));
    conformance::replace(&files::open(directory.path()), SetName(1)).unwrap();
}

#[test]
fn a_store_opens_after_damage_in_any_meta_block() {
    // From the footer through the list of blocks, the properties and the index to the filter.
    for from_end in [1, 10, 30, 45, 70].into_iter().chain((200..2_000).step_by(200)) {
        let directory = tempfile::tempdir().unwrap();
        let engine = files::open(directory.path());
        fill(&engine, 0..500, 400);
        let table = largest_table(&engine);
        drop(engine);
        let mut bytes = fs::read(&table).unwrap();
        *bytes.iter_mut().nth_back(from_end).unwrap() ^= 1;
        fs::write(table, bytes).unwrap();
        match files::try_open(directory.path()) {
            Ok(engine) => assert_eq!(rows(&engine), 500, "byte {from_end}"),
            Err(error) => {
                let excised = excise_table(directory.path(), &error.to_string(), |_| true);
                assert_eq!(excised, Ok(true), "byte {from_end}: {error}");
                assert_eq!(rows(&files::open(directory.path())), 0);
            }
        }
    }
}

/// RocksDB parses the properties before it verifies their checksum, and that error names no file.
#[test]
fn the_table_with_unsorted_properties_is_found_among_intact_ones() {
    let directory = tempfile::tempdir().unwrap();
    let (store, engine) = (directory.path(), files::open(directory.path()));
    fill(&engine, 0..100, 8);
    fill(&engine, 100..200, 1_000);
    fill(&engine, 200..300, 8);
    let table = largest_table(&engine);
    drop(engine);
    let mut bytes = fs::read(&table).unwrap();
    let name = bytes.windows(14).rposition(|text| text == b"merge.operands").unwrap();
    bytes[name] = b'a';
    fs::write(table, bytes).unwrap();
    let failure = failed_opening(store);
    assert!(failure.contains("properties unsorted"), "{failure}");
    assert_eq!(excise_table(store, &failure, |_| true), Ok(true), "{failure}");
    assert_eq!(rows(&files::open(store)), 200);
}

#[test]
fn a_failed_read_removes_no_table() {
    let directory = tempfile::tempdir().unwrap();
    let engine = files::open(directory.path());
    fill(&engine, 0..100, 100);
    let table = largest_table(&engine).display().to_string();
    drop(engine);
    for kind in ["IO error", "Corruption: IO error"] {
        let failure = format!("{kind}: While pread offset 9 len 53: {table}: Input/output error");
        assert_eq!(excise_table(directory.path(), &failure, |_| true), Ok(false));
    }
    assert_eq!(rows(&files::open(directory.path())), 100);
}

#[test]
fn only_tables_of_replicas_are_removed() {
    for column in [Column::Log, Column::Stream, Column::Node] {
        let directory = tempfile::tempdir().unwrap();
        let (store, engine) = (directory.path(), files::open(directory.path()));
        put(&engine, column).unwrap();
        engine.flush();
        let tables = engine.store.db.live_files().unwrap();
        let table = tables.iter().find(|table| table.column_family_name == column.name()).unwrap();
        drop(engine);
        damage(&store.join(format!("db{}", table.name)), 100);
        let is_log = column == Column::Log;
        assert_eq!(excise_table(store, &failed_opening(store), |_| true), Ok(is_log));
        assert_eq!(files::try_open(store).is_ok(), is_log);
    }
}

#[test]
fn a_copy_has_all_rows_despite_a_damaged_filter_and_a_fifth_copy_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let (store, copies) = (directory.path(), Copies::of(directory.path()));
    for round in 1..=5 {
        let engine = files::open(store);
        compact(&engine);
        fill(&engine, 0..500, 100);
        damage_filter(&engine);
        drop(engine);
        let excised = excise_table(store, &failed_opening(store), |_| true);
        assert_eq!(excised.ok(), (round <= 4).then_some(true));
    }
    assert_eq!(rows(&SalvagedStore::open(&store.join("damaged/1")).unwrap()), 500);
    assert!(copies.are_temporary());
    copies.keep().unwrap();
    assert!(!copies.are_temporary());
}
