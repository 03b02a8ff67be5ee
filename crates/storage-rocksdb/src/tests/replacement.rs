//! The files and the disk space of a replacement by staged rows.

use std::fs;
use std::os::unix::fs::MetadataExt;

use latitude_storage::key::Span;
use latitude_storage::{Backlog, Column, Engine, Scan, SetName, View, conformance};

use super::files;
use super::space::{ROOMY, fill, fill_lowest_level, tables};
use crate::{Options, RocksEngine};

const SET: SetName = SetName(1);

/// Replaces all rows by themselves.
fn replace_all(engine: &RocksEngine) {
    let span = Span { start: vec![0], end: vec![9] };
    let rows = engine.scan(Column::Base, Scan::all()).flatten();
    conformance::stage_rows(engine, SET, vec![span.clone()], rows).unwrap();
    conformance::replace(engine, SET).unwrap();
    engine.release_span(&span);
}

fn count(view: &dyn View) -> usize {
    view.scan(Column::Base, Scan::all()).flatten().count()
}

#[test]
fn replaced_rows_free_their_space_even_after_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    let engine = files::open(directory.path());
    // Three files in level 0 are too few for a compaction by RocksDB itself.
    fill(&engine, 0..200, 2_000);
    replace_all(&engine);
    drop(engine);
    let engine = files::open(directory.path());
    engine.compactor.compact(ROOMY);
    assert!(tables(&engine).1 < 500_000, "{:?}", tables(&engine));
    assert_eq!(count(&engine), 200);
}

#[test]
fn replaced_rows_that_a_reader_pins_free_their_space_after_it() {
    let directory = tempfile::tempdir().unwrap();
    let engine = files::open(directory.path());
    fill_lowest_level(&engine);
    let reader = engine.snapshot();
    replace_all(&engine);
    engine.compactor.compact(ROOMY);
    assert_eq!(count(&*reader), 500);
    // RocksDB rewrites a file once all readers are later than its newest row.
    fill(&engine, 500..501, 8);
    drop(reader);
    engine.store.db.wait_for_compact(&rocksdb::WaitForCompactOptions::default()).unwrap();
    assert!(tables(&engine).1 < 1_200_000, "{:?}", tables(&engine));
}

#[test]
fn a_staged_file_is_linked_even_after_an_interrupted_attempt() {
    let directory = tempfile::tempdir().unwrap();
    let engine = files::open(directory.path());
    let spans = [("a", "b"), ("k", "l"), ("x", "y")];
    conformance::stage(&engine, SET, &spans, &[("a", "1"), ("x", "2")]).unwrap();
    let set = directory.path().join("staging/0000000000000001");
    let (stale, name) = (set.with_extension("new"), "base-000000.sst");
    fs::create_dir(&stale).unwrap();
    fs::hard_link(set.join(name), stale.join(name)).unwrap();
    // A compaction would remove the database's links.
    engine.store.db.disable_file_deletions().unwrap();

    conformance::replace(&engine, SET).unwrap();
    let links = fs::read_dir(&set).unwrap().map(|file| file.unwrap().metadata().unwrap().nlink());
    assert_eq!(links.collect::<Vec<_>>(), [2]);
    engine.discard(SET).unwrap();
    drop(engine);
    let engine = files::open(directory.path());
    assert_eq!((count(&engine), engine.staged()), (2, Ok(vec![])));
}

/// The set has 256 times the first file's size, like a full range.
#[test]
fn a_large_set_has_too_few_files_to_stop_writes() {
    let directory = tempfile::tempdir().unwrap();
    let options = Options { staged_file_bytes: 32 << 10, ..Options::default() };
    let engine = RocksEngine::open_or_create(directory.path(), files::STORE, &options).unwrap();
    fill(&engine, 0..256, 32 << 10);
    replace_all(&engine);
    let staged = fs::read_dir(directory.path().join("staging/0000000000000001")).unwrap().count();
    assert!((16..Backlog::LEVEL0_FILES_STOP / 2).contains(&(staged as u64)), "{staged}");
    assert_eq!(count(&engine), 256);
}
