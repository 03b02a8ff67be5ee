//! Reads of damaged stores.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use latitude_storage::{Batch, Column, Engine, Kind, Scan, View};
use tempfile::TempDir;
use xxhash_rust::xxh3::xxh3_128;

use super::files;
use crate::{Copies, Options, RocksEngine, SalvagedStore};

fn key(number: usize) -> Vec<u8> {
    format!("key{number:05}").into_bytes()
}

/// Does not compress, so a table has many blocks.
fn value(number: usize) -> Vec<u8> {
    (0..80).flat_map(|part| xxh3_128(&[key(number), vec![part]].concat()).to_le_bytes()).collect()
}

/// The files of a running store with `flushed` rows in its tables, and `recent` ones that are each a record of the
/// journal.
fn crashed(column: Column, flushed: usize, recent: usize) -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    let engine =
        RocksEngine::open_or_create(directory.path(), files::STORE, &Options::default()).unwrap();
    for number in 0..flushed + recent {
        let mut batch = Batch::new();
        batch.put(column, key(number), value(number));
        engine.write(batch).unwrap();
        if number + 1 == flushed {
            engine.flush();
        }
    }
    engine.sync().unwrap();
    files::copied(directory.path())
}

fn contents(path: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path());
    paths
        .flat_map(|path| {
            if path.is_dir() {
                contents(&path)
            } else {
                [(path.clone(), fs::read(path).unwrap())].into()
            }
        })
        .collect()
}

/// The numbers below `count` whose rows are missing, and the number of reported problems. No file may change.
fn salvage(store: &TempDir, column: Column, count: usize) -> (Vec<usize>, usize) {
    let before = contents(store.path());
    let salvaged = SalvagedStore::open(store.path()).unwrap();
    let rows: BTreeMap<_, _> = salvaged.scan(column, Scan::all()).map(Result::unwrap).collect();
    let is_intact =
        |number: &usize| rows.get(&key(*number)[..]).is_some_and(|row| *row == value(*number));
    let (intact, missing): (Vec<_>, _) = (0..count).partition(is_intact);
    assert_eq!(intact.len(), rows.len(), "every row that comes out is right");
    let problems = salvaged.problems().len() + salvaged.take_unreadable().len();
    drop(salvaged);
    assert!(contents(store.path()) == before, "the store is unchanged");
    (missing, problems)
}

/// Flips a bit at a distance from the value of a row, in the file of a folder that has it.
fn flip(store: &TempDir, folder: &str, number: usize, distance: isize) {
    let needle = &value(number)[..16];
    let find = |(path, bytes): (PathBuf, Vec<u8>)| {
        Some((bytes.windows(16).position(|at| at == needle)?, path, bytes))
    };
    let (at, path, mut bytes) =
        contents(&store.path().join(folder)).into_iter().find_map(find).unwrap();
    bytes[at.strict_add_signed(distance)] ^= 4;
    fs::write(path, bytes).unwrap();
}

#[test]
fn an_intact_store_gives_the_rows_of_its_tables_and_its_journal() {
    for column in [Column::Base, Column::Stream] {
        assert_eq!(salvage(&crashed(column, 50, 50), column, 100), (vec![], 0));
    }
}

#[test]
fn a_flipped_bit_anywhere_in_a_record_loses_only_that_record() {
    // The value, the key, the lengths of the write, the length of the record and its checksum.
    for distance in [5, -1, -9, -13, -19, -24, -26, -27, -34] {
        let store = crashed(Column::Base, 5, 10);
        flip(&store, "journal", 8, distance);
        let (missing, problems) = salvage(&store, Column::Base, 15);
        assert!(missing == [8] && problems > 0, "{distance}: {missing:?}");
    }
}

#[test]
fn a_start_on_a_damaged_journal_keeps_one_copy_with_the_later_writes() {
    let store = crashed(Column::Base, 5, 10);
    flip(&store, "journal", 8, 0);
    let open = || RocksEngine::open(store.path(), &Options::default());

    // A file in place of the directory fails the copy, as a full disk does.
    let copies = Copies::of(store.path());
    fs::write(copies.path(), "").unwrap();
    let error = open().err().unwrap();
    assert!(error.message.contains("latitude salvage"), "{error}");
    fs::remove_file(copies.path()).unwrap();
    assert_eq!(salvage(&store, Column::Base, 15), (vec![8], 1));

    for _ in 0..3 {
        assert!(open().unwrap().damage().is_some());
    }
    copies.prune(|_| true).unwrap();
    let kept = copies.list();
    assert_eq!(kept.len(), 1);
    assert_eq!(salvage(&files::copied(&kept[0].path), Column::Base, 15), (vec![8], 1));
}

#[test]
fn a_start_keeps_no_copy_of_a_torn_tail_or_a_damaged_last_record() {
    for is_synced in [false, true] {
        let store = crashed(Column::Base, 5, 10);
        flip(&store, "journal", if is_synced { 14 } else { 8 }, 0);
        if !is_synced {
            let earlier = crashed(Column::Base, 5, 3);
            fs::copy(earlier.path().join("SYNCED"), store.path().join("SYNCED")).unwrap();
        }
        let engine = RocksEngine::open(store.path(), &Options::default()).unwrap();
        assert_eq!(engine.damage().is_some(), is_synced);
        assert!(!Copies::of(store.path()).path().exists());
    }
}

#[test]
fn a_damaged_last_record_is_reported() {
    let store = crashed(Column::Base, 5, 10);
    flip(&store, "journal", 14, 0);
    assert_eq!(salvage(&store, Column::Base, 15), (vec![14], 1));
}

#[test]
fn a_damaged_value_behind_a_pointer_is_skipped() {
    let store = crashed(Column::Stream, 10, 0);
    flip(&store, "journal", 3, 0);
    assert_eq!(salvage(&store, Column::Stream, 10), (vec![3], 1));
}

#[test]
fn damaged_blocks_of_a_table_lose_only_their_rows() {
    let store = crashed(Column::Base, 1_000, 10);
    [0, 500, 999].into_iter().for_each(|number| flip(&store, "db", number, 0));
    let (missing, problems) = salvage(&store, Column::Base, 1_010);
    assert!([0, 500, 999].iter().all(|number| missing.contains(number)), "{missing:?}");
    assert!(missing.len() <= 3 * 13 && problems == 3, "{missing:?}, {problems}");
}

#[test]
fn a_store_without_its_manifest_or_identity_gives_all_rows() {
    let store = crashed(Column::Base, 50, 50);
    let is_manifest = |path: &PathBuf| path.to_string_lossy().contains("MANIFEST");
    contents(store.path())
        .into_keys()
        .filter(is_manifest)
        .for_each(|path| fs::remove_file(path).unwrap());
    fs::write(store.path().join("LATITUDE"), "garbage").unwrap();
    assert_eq!(salvage(&store, Column::Base, 100), (vec![], 1));
}

#[test]
fn a_missing_or_truncated_table_loses_only_its_rows() {
    for damage in [fs::remove_file::<PathBuf>, |path| fs::write(path, "short")] {
        let store = crashed(Column::Base, 50, 50);
        let tables = contents(&store.path().join("db")).into_iter();
        let tables = tables.filter(|(path, _)| path.extension().is_some_and(|of| of == "sst"));
        damage(tables.max_by_key(|(_, bytes)| bytes.len()).unwrap().0).unwrap();
        assert_eq!(salvage(&store, Column::Base, 100), ((0..50).collect(), 1));
    }
}

#[test]
fn a_running_store_and_another_directory_are_refused() {
    let directory = tempfile::tempdir().unwrap();
    assert_eq!(SalvagedStore::open(directory.path()).err().unwrap().kind, Kind::Format);
    let _running = files::open(directory.path());
    assert_eq!(SalvagedStore::open(directory.path()).err().unwrap().kind, Kind::InUse);
}
