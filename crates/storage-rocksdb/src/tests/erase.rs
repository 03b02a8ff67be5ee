//! An erasure leaves no deleted row in any file.
//!
//! The markers are random. LZ4 and the journal replace only repeats, so the first copy in a block or a segment is plain.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

use latitude_storage::key::Span;
use latitude_storage::scrub::Step;
use latitude_storage::{Batch, Column, Engine, Result, View};

use super::files::{SEGMENT_BYTES, STORE, killed, noise};
use crate::{Options, RocksEngine};

const LIMIT: Duration = Duration::from_secs(60);

/// Opens a store whose collector runs, keeps logs and reuses files.
fn open(path: &Path) -> RocksEngine {
    let options = Options { segment_bytes: SEGMENT_BYTES, reserve_files: 0, ..Options::default() };
    RocksEngine::open_or_create(path, STORE, &options).unwrap()
}

fn marker(name: &str) -> String {
    noise(name, 40)
}

/// The files that have the middle of a marker. Compression can take its ends.
fn files_with(directory: &Path, name: &str) -> Vec<PathBuf> {
    let (marker, mut found) = (marker(name), Vec::new());
    let middle = &marker.as_bytes()[10..30];
    for path in fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            found.extend(files_with(&path, name));
        } else if fs::read(&path).unwrap_or_default().windows(middle.len()).any(|it| it == middle) {
            found.push(path);
        }
    }
    found
}

fn write(engine: &RocksEngine, fill: impl Fn(&mut Batch, Column)) {
    let mut batch = Batch::new();
    [Column::Log, Column::Base, Column::Stream, Column::Node]
        .into_iter()
        .for_each(|it| fill(&mut batch, it));
    engine.write(batch).unwrap();
    engine.sync().unwrap();
}

const REMOVED: [&str; 4] = ["overwritten", "deleted key", "deleted value", "span"];

/// The deleted keys are the bounds of their tables, so the manifest has them too.
fn fill(engine: &RocksEngine) {
    let long = |name| marker(name) + &noise(&name.repeat(2), 300);
    write(engine, |batch, column| {
        batch.put(column, format!("a{}", marker("deleted key")), long("deleted value"));
        batch.put(column, "b", long("overwritten"));
        batch.put(column, "c", long("live"));
        batch.put(column, format!("y{}", marker("span")), "v");
    });
    for number in 0..30 {
        write(engine, |batch, column| {
            batch.put(column, format!("f{number}"), noise(&number.to_string(), 900))
        });
    }
    engine.flush();
    let (now, interval) = (Duration::from_secs(9), Duration::from_secs(1));
    engine.scrub(&Step { now, interval, replicas_in: &|_, _| Default::default() });
}

fn remove(engine: &RocksEngine) {
    let deleted = format!("a{}", marker("deleted key"));
    write(engine, |batch, column| {
        batch.delete(column, deleted.clone());
        batch.put(column, "b", "new");
        batch.delete_range(column, format!("y{}", marker("span")), "z");
    });
    engine.release(vec![deleted.into()]);
    engine.compactor.measure();
    engine.compactor.save();
}

fn start(engine: &RocksEngine, spared: Vec<Span>) -> Receiver<Result<()>> {
    let (done, erased) = mpsc::channel();
    engine.erase(spared, Box::new(move |result| drop(done.send(result))));
    erased
}

fn assert_erased(engine: &RocksEngine) {
    let path = engine.store.directory.path();
    assert_eq!(REMOVED.map(|name| files_with(path, name)), [const { Vec::<PathBuf>::new() }; 4]);
    assert!(!files_with(path, "live").is_empty());
    assert_intact(engine);
}

fn assert_intact(engine: &RocksEngine) {
    assert_eq!(engine.damage(), None);
    for column in [Column::Log, Column::Base] {
        assert_eq!(engine.get(column, b"b").unwrap().unwrap(), "new");
        assert!(engine.get(column, b"c").unwrap().unwrap().starts_with(marker("live").as_bytes()));
    }
}

#[test]
fn no_file_keeps_a_removed_row_that_an_older_snapshot_could_read() {
    let directory = tempfile::tempdir().unwrap();
    let engine = open(directory.path());
    fill(&engine);
    let snapshot = engine.lasting_snapshot();
    remove(&engine);
    assert!(REMOVED.iter().all(|name| files_with(directory.path(), name).len() > 1));
    let erased = start(&engine, Vec::new());
    assert!(erased.recv_timeout(Duration::from_secs(2)).is_err());
    assert!(snapshot.get(Column::Base, b"b").unwrap().unwrap().len() > 300);
    // The erasure waits for the snapshot, after it has replaced the journal.
    let crashed = killed(&engine);
    drop(snapshot);
    erased.recv_timeout(LIMIT).unwrap().unwrap();
    assert_erased(&engine);
    assert_erased(&open(killed(&engine).path()));

    let engine = open(crashed.path());
    assert_intact(&engine);
    start(&engine, Vec::new()).recv_timeout(LIMIT).unwrap().unwrap();
    assert_erased(&engine);
}

#[test]
fn writes_continue_and_survive_a_kill_and_reuse_no_old_file() {
    let directory = tempfile::tempdir().unwrap();
    let engine = open(directory.path());
    fill(&engine);
    remove(&engine);
    let (erased, mut count) = (start(&engine, Vec::new()), 0);
    let result = loop {
        count += 1;
        write(&engine, |batch, column| batch.put(column, "count", format!("{count:0300}")));
        if let Ok(result) = erased.recv_timeout(Duration::from_millis(5)) {
            break result;
        }
    };
    result.unwrap();
    assert_erased(&engine);
    drop(engine);
    assert_eq!(
        open(directory.path()).get(Column::Log, b"count").unwrap().unwrap(),
        format!("{count:0300}")
    );
}

#[test]
fn the_tables_of_a_spared_span_stay_as_they_are() {
    let directory = tempfile::tempdir().unwrap();
    let engine = open(directory.path());
    write(&engine, |batch, _| batch.put(Column::Base, "zz", marker("spared")));
    start(&engine, Vec::new()).recv_timeout(LIMIT).unwrap().unwrap();
    let table = files_with(directory.path(), "spared");
    fill(&engine);
    remove(&engine);
    let spared = Span { start: b"za".into(), end: b"zzz".into() };
    start(&engine, vec![spared]).recv_timeout(LIMIT).unwrap().unwrap();
    assert_erased(&engine);
    assert_eq!((table.len(), files_with(directory.path(), "spared")), (1, table));
}

#[test]
fn a_table_may_reach_across_an_empty_piece_between_two_spared_spans() {
    let directory = tempfile::tempdir().unwrap();
    let engine = open(directory.path());
    write(&engine, |batch, _| {
        ["a", "k", "p"].into_iter().for_each(|key| batch.put(Column::Base, key, "v"))
    });
    let spared =
        [("j", "l"), ("o", "q")].map(|(start, end)| Span { start: start.into(), end: end.into() });
    start(&engine, spared.into()).recv_timeout(LIMIT).unwrap().unwrap();
}

#[test]
fn a_file_that_no_step_rewrites_blocks_the_erasure_and_stays() {
    let directory = tempfile::tempdir().unwrap();
    let engine = open(directory.path());
    for name in ["damaged", "db/000007.sst.bak", "journal/copy", "db/000099.log"] {
        let path = directory.path().join(name);
        fs::write(&path, "rows").unwrap();
        let error = start(&engine, Vec::new()).recv_timeout(LIMIT).unwrap().unwrap_err();
        assert!(error.message.contains(name), "{error}");
        fs::remove_file(path).unwrap();
    }
    start(&engine, Vec::new()).recv_timeout(LIMIT).unwrap().unwrap();
}
