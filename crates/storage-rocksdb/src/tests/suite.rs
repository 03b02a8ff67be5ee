//! RocksDB as an engine: the suite for all engines, and tests that are specific to a store on disk.

use std::cell::Cell;
use std::fs;

use latitude_storage::{Column, Engine, Kind, Scan, View, conformance};
use latitude_types::StoreId;

use super::files;
use crate::{Options, RocksEngine};

#[test]
fn the_engine_passes_the_conformance_suite() {
    let directory = tempfile::tempdir().unwrap();
    let stores = Cell::new(0);
    conformance::check(|| {
        stores.set(stores.get() + 1);
        files::open(&directory.path().join(stores.get().to_string()))
    });
}

#[test]
fn the_engine_passes_the_reopening_suite() {
    let directory = tempfile::tempdir().unwrap();
    conformance::check_reopening(|| files::open(directory.path()));
    let directory = tempfile::tempdir().unwrap();
    conformance::check_staging_reopened(|| files::open(directory.path()));
}

#[test]
fn the_size_of_a_span_counts_flushed_rows() {
    let directory = tempfile::tempdir().unwrap();
    let engine = files::open(directory.path());
    let mut batch = latitude_storage::Batch::new();
    // Random values, which do not compress.
    let mut random = 1u64;
    for key in 0..100u8 {
        let mut value = Vec::with_capacity(8_000);
        for _ in 0..1_000 {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(99);
            value.extend((random ^ (random >> 29)).to_be_bytes());
        }
        batch.put(Column::Base, vec![b'm', key], value);
    }
    engine.write(batch).unwrap();
    engine.flush();
    let span = |start: u8| latitude_storage::key::Span { start: vec![start], end: vec![start + 1] };
    let size = engine.size_of(Column::Base, &span(b'm'));
    assert!((700_000..1_000_000).contains(&size), "{size}");
    assert_eq!(engine.size_of(Column::Base, &span(b'n')), 0);
}

#[test]
fn a_store_keeps_its_id_and_is_held_by_one_process() {
    let directory = tempfile::tempdir().unwrap();
    let engine = files::open(directory.path());
    assert_eq!(engine.store_id(), files::STORE);
    let second = RocksEngine::open(directory.path(), &Options::default()).err().unwrap();
    assert_eq!(second.kind, Kind::InUse);
    drop(engine);
    let other = StoreId([8; 16]);
    let engine = RocksEngine::open_or_create(directory.path(), other, &Options::default()).unwrap();
    assert_eq!(engine.store_id(), files::STORE);
}

#[test]
fn opening_a_directory_without_a_store_fails() {
    let directory = tempfile::tempdir().unwrap();
    let missing = directory.path().join("missing");
    for path in [directory.path(), &missing] {
        let error = RocksEngine::open(path, &Options::default()).err().unwrap();
        assert_eq!(error.kind, Kind::Format);
        assert!(error.message.contains("is not a Latitude store"), "{error}");
    }
    assert!(!missing.exists());
}

#[test]
fn a_damaged_table_is_reported_as_corrupt() {
    let directory = tempfile::tempdir().unwrap();
    let engine = files::open(directory.path());
    files::put(&engine, "a");
    engine.flush();
    let tables = engine.store.db.live_files().unwrap();
    drop(engine);

    for table in tables.iter().filter(|table| table.column_family_name == Column::Base.name()) {
        let table = directory.path().join(format!("db{}", table.name));
        let mut bytes = fs::read(&table).unwrap();
        bytes[3] ^= 1; // In the first block of rows.
        fs::write(&table, bytes).unwrap();
    }
    let engine = files::open(directory.path());
    assert_eq!(engine.get(Column::Base, b"a").unwrap_err().kind, Kind::Corrupt);
    let mut rows = engine.scan(Column::Base, Scan::all());
    assert_eq!(rows.next().map(|row| row.unwrap_err().kind), Some(Kind::Corrupt));
    assert!(rows.next().is_none(), "after an error a scan ends");
}

#[test]
fn the_usage_counts_the_tables_and_the_journal() {
    let directory = tempfile::tempdir().unwrap();
    let engine = files::open(directory.path());
    files::put(&engine, "a");
    engine.sync().unwrap();
    let unflushed = engine.usage().data_bytes;
    assert!(unflushed > files::live_log(directory.path()).metadata().unwrap().len() / 2);
    engine.flush();
    assert!(engine.usage().data_bytes > unflushed);
    assert!((1..=unflushed).contains(&engine.written_bytes()));
}

#[test]
fn a_background_error_is_reported_with_the_next_drain() {
    let directory = tempfile::tempdir().unwrap();
    let engine = files::open(directory.path());
    let (sender, reported) = std::sync::mpsc::channel();
    let watch = || {
        let sender = sender.clone();
        engine.on_failure(Box::new(move |error| sender.send(error).unwrap()));
    };
    watch();
    files::put(&engine, "a");
    engine.store.drain().unwrap();
    // Directories take the names of the next tables.
    for number in 0..100 {
        let _ = fs::create_dir(directory.path().join(format!("db/{number:06}.sst")));
    }
    assert!(crate::database::flush(&engine.store.db).is_err());

    let mut batch = latitude_storage::Batch::new();
    batch.put(Column::Base, "b", "1");
    engine.write(batch.clone()).unwrap();
    let error = engine.store.drain().unwrap_err();
    assert_eq!(engine.write(batch).unwrap_err().kind, Kind::Fatal);
    assert_eq!(reported.try_recv(), Ok(error.clone()));
    watch();
    assert_eq!(reported.try_recv(), Ok(error), "a late watcher gets the failure at once");
}
