//! Stores of format 1. `tests/tests/released.rs` opens those that the releases themselves wrote.

use std::fs;
use std::path::Path;

use latitude_storage::{Column, Damage, Engine};
use rocksdb::DB;

use super::files::{STORE, entry, keys, killed, open, put};
use crate::directory::{Directory, identity};
use crate::marker::Marker;
use crate::{Options, database};

/// A store whose rows are only in RocksDB's write-ahead log.
fn format_1(path: &Path) -> Directory {
    let directory = Directory::open_or_create(path, STORE).unwrap();
    fs::write(path.join("LATITUDE"), identity(1, STORE)).unwrap();
    let mut options = Options::default().database();
    options.set_atomic_flush(false);
    let db = DB::open_cf_descriptors(&options, directory.database(), Options::default().columns())
        .unwrap();
    for column in [Column::Log, Column::Base] {
        db.put_cf(database::family(&db, column), "a", entry("a")).unwrap();
    }
    Marker::open(path).unwrap().0.record(2).unwrap();
    directory
}

#[test]
fn a_store_keeps_its_rows_its_count_and_its_identity() {
    for was_interrupted in [false, true] {
        let path = tempfile::tempdir().unwrap();
        let directory = format_1(path.path());
        let created_at = directory.created_at();
        if was_interrupted {
            directory.upgrade().unwrap();
        }
        drop(directory);
        let engine = open(path.path());
        assert_eq!((engine.damage(), engine.durable(), engine.created_at()), (None, 2, created_at));
        assert_eq!(engine.was_migrated(), !was_interrupted);
        assert_eq!(fs::read_to_string(path.path().join("LATITUDE")).unwrap(), identity(3, STORE));
        put(&engine, "b");
        engine.sync().unwrap();
        assert_eq!(keys(&open(killed(&engine).path())), ["a", "b"]);
    }
}

#[test]
fn the_migration_does_not_hide_lost_writes() {
    let path = tempfile::tempdir().unwrap();
    let database = format_1(path.path()).database();
    for file in fs::read_dir(database).unwrap().map(|file| file.unwrap().path()) {
        if file.extension().is_some_and(|kind| kind == "log") {
            fs::write(file, "").unwrap();
        }
    }
    for _ in 0..2 {
        assert_eq!(
            open(path.path()).damage(),
            Some(&Damage::WritesMissing { recovered: 0, synced: 2 })
        );
    }
}
