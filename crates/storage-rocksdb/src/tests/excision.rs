//! A damaged table is rewritten or removed, and the store works again.

use std::fs;
use std::path::Path;

use latitude_storage::key::Span;
use latitude_storage::{Batch, Column, Engine, Error, Kind, Scan, SetName, View, conformance};
use latitude_types::RangeId;

use super::files;
use super::scrub::{compact, damage, damage_filter, largest_table};
use super::space::fill;
use crate::{
    Copies, DamagedTable, RocksEngine, SalvagedStore, blames_table, has_intact_rows, table_in,
};

#[derive(PartialEq, Debug)]
enum Repair {
    Rewritten,
    Removed,
}

/// Repairs the table that a text names.
fn repair(store: &Path, text: &str) -> Result<Repair, Error> {
    match DamagedTable::rewrite_or_find(store, table_in(text).expect(text))? {
        Some(table) => table.remove(&[], false).map(|()| Repair::Removed),
        None => Ok(Repair::Rewritten),
    }
}

fn name(table: &Path) -> &str {
    table.file_name().unwrap().to_str().unwrap()
}

fn find(store: &Path, table: &Path) -> DamagedTable {
    DamagedTable::rewrite_or_find(store, name(table)).unwrap().expect("rows are damaged")
}

fn rows(view: &dyn View) -> usize {
    view.scan(Column::Base, Scan::all()).collect::<Result<Vec<_>, _>>().unwrap().len()
}

fn put(engine: &RocksEngine, column: Column) -> Result<(), Error> {
    let mut batch = Batch::new();
    batch.put(column, "key", vec![7; 1_000]);
    engine.write(batch).and_then(|()| engine.sync()).and_then(|()| engine.store.drain())
}

fn failed_opening(store: &Path) -> String {
    files::try_open(store).err().expect("the store is damaged").to_string()
}

fn lost_spans(store: &Path) -> Vec<(Column, Span)> {
    let mut spans = Vec::new();
    let record = |column, span: &Span, _: Option<&[RangeId]>| {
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
    assert!(blames_table(&failure), "{failure}");
    assert_eq!(repair(store, &failure).unwrap_err().kind, Kind::InUse);
    drop(engine);
    assert_eq!(repair(store, &failure), Ok(Repair::Removed));
    assert_eq!(repair(store, &failure).unwrap_err().kind, Kind::Format, "the table is gone");

    let engine = files::open(store);
    assert_eq!(engine.damage(), None);
    Copies::of(store).settle(|_, _, _| Err(Error::new(Kind::Io, "a crash"))).unwrap_err();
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
    assert_eq!(repair(directory.path(), &failure), Ok(Repair::Removed));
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
                let expected = match repair(directory.path(), &error.to_string()) {
                    Ok(Repair::Rewritten) => 500,
                    Ok(Repair::Removed) => 0,
                    Err(cause) => panic!("byte {from_end}: {error}: {cause}"),
                };
                assert_eq!(rows(&files::open(directory.path())), expected, "byte {from_end}");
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
    assert_eq!(repair(store, &failure), Ok(Repair::Removed), "{failure}");
    assert_eq!(rows(&files::open(store)), 200);
}

#[test]
fn an_io_error_blames_no_table() {
    for kind in ["IO error", "Corruption: IO error"] {
        let failure =
            format!("{kind}: While pread offset 9 len 53: a.sst/db/000012.sst: Input/output error");
        assert_eq!(table_in(&failure), Some("000012.sst"));
        assert!(!blames_table(&failure));
    }
}

#[test]
fn one_bad_read_of_an_intact_table_loses_no_row_of_any_column() {
    for column in [Column::Log, Column::Base, Column::Stream, Column::Node] {
        let directory = tempfile::tempdir().unwrap();
        let (store, engine) = (directory.path(), files::open(directory.path()));
        put(&engine, column).unwrap();
        engine.flush();
        let tables = engine.store.db.live_files().unwrap();
        let table = tables.iter().find(|table| table.column_family_name == column.name()).unwrap();
        drop(engine);
        assert_eq!(repair(store, &table.name), Ok(Repair::Rewritten));
        assert!(lost_spans(store).is_empty());
        assert_eq!(files::open(store).get(column, b"key").unwrap().unwrap(), vec![7u8; 1_000]);
    }
}

#[test]
fn a_table_with_a_damaged_filter_is_copied_and_rewritten_in_any_level() {
    for is_compacted in [false, true] {
        let directory = tempfile::tempdir().unwrap();
        let (store, engine) = (directory.path(), files::open(directory.path()));
        fill(&engine, 0..500, 100);
        if is_compacted {
            compact(&engine);
        }
        let table = largest_table(&engine);
        damage_filter(&engine);
        assert_eq!(has_intact_rows(store, name(&table), &|| true), Ok(true));
        has_intact_rows(store, name(&table), &|| false).unwrap_err();
        drop(engine);
        assert_eq!(repair(store, name(&table)), Ok(Repair::Rewritten));
        assert_eq!(rows(&files::open(store)), 500);
        assert!(!table.exists());
        assert_eq!(rows(&SalvagedStore::open(&store.join("damaged/rewritten")).unwrap()), 500);
        Copies::of(store).prune(|_| false).unwrap();
        assert!(!Copies::of(store).path().exists());
    }
}

#[test]
fn a_damaged_neighbour_is_blamed_instead_of_an_intact_table() {
    // The damage is inside the span of the intact table, or only the compaction reaches it.
    for keys in [0..500, 0..10] {
        let directory = tempfile::tempdir().unwrap();
        let (store, engine) = (directory.path(), files::open(directory.path()));
        fill(&engine, 0..500, 1_000);
        compact(&engine);
        let neighbour = largest_table(&engine);
        fill(&engine, keys, 8);
        let mut tables = engine.store.db.live_files().unwrap().into_iter();
        let intact = tables
            .find(|table| table.level == 0 && table.column_family_name == Column::Base.name());
        drop(engine);
        damage(&neighbour, 50);
        assert_eq!(find(store, Path::new(&intact.unwrap().name)).name(), name(&neighbour));
    }
}

#[test]
fn a_removal_that_crashes_after_any_step_is_repeated_with_its_first_copy() {
    for steps in 0..=2 {
        let directory = tempfile::tempdir().unwrap();
        let (store, engine) = (directory.path(), files::open(directory.path()));
        fill(&engine, 0..500, 1_000);
        let path = largest_table(&engine);
        drop(engine);
        damage(&path, 50);
        let table = find(store, &path);
        assert!(!Copies::of(store).path().exists(), "nothing changes before the decision");
        table.read_store(|_| Ok(())).unwrap();
        assert_eq!(files::try_open(store).err().unwrap().kind, Kind::InUse);
        fs::create_dir_all(store.join("damaged/new/db")).unwrap();
        if steps >= 1 {
            table.copy_store(&[RangeId(7)], false).unwrap();
        }
        if steps >= 2 {
            table.delete_rows().unwrap();
        }
        drop(table);

        find(store, &path).remove(&[RangeId(7)], true).unwrap();
        assert_eq!((rows(&files::open(store)), lost_spans(store).len()), (0, 1));
        let copy = &Copies::of(store).list()[0];
        assert!(copy.is_kept && copy.ranges == Some(vec![RangeId(7)]), "{copy:?}");
        assert!(rows(&SalvagedStore::open(&copy.path).unwrap()) > 450);
    }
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
        assert_eq!(repair(store, &failed_opening(store)).ok(), is_log.then_some(Repair::Removed));
        assert_eq!(files::try_open(store).is_ok(), is_log);
    }
}

#[test]
fn a_fifth_copy_is_refused_and_each_copy_goes_on_its_own() {
    let directory = tempfile::tempdir().unwrap();
    let (store, copies) = (directory.path(), Copies::of(directory.path()));
    for round in 1..=5 {
        let engine = files::open(store);
        lost_spans(store);
        compact(&engine);
        fill(&engine, 0..500, 100);
        let table = largest_table(&engine);
        drop(engine);
        damage(&table, 50);
        assert_eq!(find(store, &table).remove(&[RangeId(round)], round == 1).is_ok(), round <= 4);
    }
    let remaining =
        || -> Vec<_> { copies.list().into_iter().flat_map(|copy| copy.ranges.unwrap()).collect() };
    copies.prune(|copy| copy.ranges != Some(vec![RangeId(3)])).unwrap();
    assert_eq!(remaining(), [RangeId(1), RangeId(3)]);
    copies.keep().unwrap();
    copies.prune(|_| true).unwrap();
    assert_eq!(remaining(), [RangeId(1), RangeId(3)]);
}
