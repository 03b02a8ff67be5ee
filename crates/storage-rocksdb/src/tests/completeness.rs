//! A store with a missing part does not open, and stays unchanged. A store whose creation was interrupted
//! opens.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use latitude_storage::Engine;
use rocksdb::DB;

use super::files::{STORE, copied, keys, killed, open, put, segments, try_open};
use crate::Options;
use crate::directory::Directory;

const ROWS: usize = 32;

/// The contents of all files below a directory. A directory has `None`.
fn contents(directory: &Path) -> BTreeMap<PathBuf, Option<Vec<u8>>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(contents(&path));
        }
        found.insert(path.clone(), fs::read(path).ok());
    }
    found
}

/// A killed store with segments before and after its checkpoint.
fn store() -> tempfile::TempDir {
    let directory = tempfile::tempdir().unwrap();
    let engine = open(directory.path());
    for row in 0..ROWS {
        put(&engine, &format!("{row:02}"));
        if row == ROWS / 2 {
            engine.flush();
        }
    }
    engine.sync().unwrap();
    killed(&engine)
}

/// Moves a part away, and restores it after the store has failed to open. Returns the error. With
/// `leave_empty`, an empty directory replaces the part meanwhile.
fn refusal_without(store: &Path, part: &Path, leave_empty: bool) -> String {
    let (store, away) = (copied(store), tempfile::tempdir().unwrap());
    let (here, away) = (store.path().join(part), away.path().join("part"));
    fs::rename(&here, &away).unwrap();
    if leave_empty {
        fs::create_dir(&here).unwrap();
    }
    let before = contents(store.path());
    let Err(error) = try_open(store.path()) else { panic!("it opens without {part:?}") };
    assert!(contents(store.path()) == before, "the refusal for {part:?} changed a file");
    fs::rename(away, here).unwrap();
    let found = open(store.path());
    assert_eq!((keys(&found).len(), found.damage()), (ROWS, None), "{part:?}");
    error.message
}

#[test]
fn a_store_without_one_of_its_directories_is_refused() {
    let store = store();
    for name in ["db", "journal"] {
        for (leave_empty, state) in [(false, "missing"), (true, "empty")] {
            let refusal = refusal_without(store.path(), Path::new(name), leave_empty);
            assert!(refusal.contains(&format!("{name} is {state}")), "{refusal}");
        }
    }
}

#[test]
fn a_store_without_one_of_its_files_is_refused() {
    let store = store();
    assert!(segments(store.path()).len() >= 5);
    let needed = ["LATITUDE", "SYNCED", "CURRENT", "MANIFEST", ".sst", ".seg"];
    for path in contents(store.path()).into_keys() {
        let name = path.file_name().unwrap().to_str().unwrap();
        if needed.iter().any(|needed| name.contains(needed)) {
            let part = path.strip_prefix(store.path()).unwrap();
            let refusal = refusal_without(store.path(), part, false);
            assert!(refusal.contains(name), "{refusal}");
        }
    }
}

#[test]
fn a_closed_store_needs_its_journal_even_if_no_row_points_to_it() {
    let directory = tempfile::tempdir().unwrap();
    let mut batch = latitude_storage::Batch::new();
    batch.put(latitude_storage::Column::Base, "a", "1");
    open(directory.path()).write(batch).unwrap();
    segments(directory.path()).iter().for_each(|file| fs::remove_file(file).unwrap());
    let error = try_open(directory.path()).err().unwrap();
    assert!(error.message.contains("journal is empty"), "{error}");
}

#[test]
fn a_first_start_that_was_killed_at_any_step_is_completed() {
    let options = Options::default();
    let create = |directory: &Directory, families: usize| {
        let families = options.columns().into_iter().take(families);
        DB::open_cf_descriptors(&options.database(), directory.database(), families).unwrap();
    };
    let steps: [&dyn Fn(&Directory); 5] = [
        &|directory| fs::write(directory.database().join("MANIFEST-000001"), "").unwrap(),
        &|directory| create(directory, 2),
        &|directory| create(directory, usize::MAX),
        &|directory| assert!(!directory.upgrade().unwrap()),
        &|directory| fs::write(directory.journal().join("000000000001.seg"), "").unwrap(),
    ];
    for done in 0..=steps.len() {
        let path = tempfile::tempdir().unwrap();
        let directory = Directory::open_or_create(path.path(), STORE).unwrap();
        steps[..done].iter().for_each(|step| step(&directory));
        drop(directory);
        drop(open(path.path()));
        let engine = open(path.path());
        assert_eq!(engine.damage(), None, "after {done} steps");
        put(&engine, "a");
        engine.sync().unwrap();
        assert_eq!(keys(&open(killed(&engine).path())), ["a"]);
    }
}
