//! Stores whose files are deleted, moved or replaced while they are open.

use std::fs;
use std::os::unix::fs::symlink;

use latitude_storage::{Batch, Column, Engine, Scan, View};

use super::files::{STORE, copied, keys, killed, open, put, segments};
use crate::removal::{CHECKS_PER_LISTING, SEGMENTS_PER_CHECK, open_tables};
use crate::{Options, RocksEngine, database};

/// Writes rows until the journal has begun this many more segments.
fn add_segments(engine: &RocksEngine, count: usize) {
    let last = || engine.store.journal.end().location.segment;
    let goal = last() + count as u64;
    while last() < goal {
        put(engine, &format!("{:08}", engine.sequence()));
    }
    engine.sync().unwrap();
}

fn delete_rows(engine: &RocksEngine) {
    let mut batch = Batch::new();
    batch.delete_range(Column::Log, "0", "9");
    batch.delete_range(Column::Base, "0", "9");
    engine.write(batch).unwrap();
}

#[test]
fn only_a_missing_or_different_part_proves_a_removal() {
    for part in ["LATITUDE", "SYNCED", "db", "db/CURRENT", "journal", "journal/000000000001.seg"] {
        let directory = tempfile::tempdir().unwrap();
        let (engine, path) = (open(directory.path()), directory.path().join(part));
        put(&engine, "a");
        engine.sync().unwrap();
        assert_eq!((engine.check_files(), engine.removal()), (Ok(()), None));

        fs::rename(&path, directory.path().join("away")).unwrap();
        // A link to itself fails the check with another error.
        symlink(&path, &path).unwrap();
        assert!(engine.check_files().is_err() && engine.removal().is_none(), "{part}");

        fs::remove_file(&path).unwrap();
        engine.check_files().unwrap();
        assert_eq!(engine.removal(), Some(&*format!("{} is missing", path.display())));
    }
}

#[test]
fn a_deleted_table_or_manifest_proves_a_removal() {
    for kind in [".sst", "MANIFEST"] {
        let directory = tempfile::tempdir().unwrap();
        let engine = open(directory.path());
        put(&engine, "a");
        engine.flush();
        assert_eq!((engine.check_files(), engine.removal()), (Ok(()), None));
        for file in fs::read_dir(directory.path().join("db")).unwrap().flatten() {
            if file.file_name().to_string_lossy().contains(kind) {
                fs::remove_file(file.path()).unwrap();
            }
        }
        (0..CHECKS_PER_LISTING).for_each(|_| engine.check_files().unwrap());
        assert!(engine.removal().unwrap().contains(kind));
        assert_eq!(keys(&engine), ["a"]);
    }
}

#[test]
fn the_next_check_notices_the_loss_of_any_segment() {
    // After a restart no replay needs the segments, but rows point into them.
    for (index, restarts, state) in
        [(0, false, "missing"), (1, false, "a different file"), (0, true, "missing")]
    {
        let directory = tempfile::tempdir().unwrap();
        let mut engine = open(directory.path());
        add_segments(&engine, 3);
        if restarts {
            drop(engine);
            engine = open(directory.path());
        }
        assert_eq!((engine.check_files(), engine.removal()), (Ok(()), None));
        let (rows, path) = (keys(&engine), &segments(directory.path())[index]);

        fs::remove_file(path).unwrap();
        if state != "missing" {
            fs::write(path, "").unwrap();
        }
        engine.check_files().unwrap();
        assert_eq!(engine.removal(), Some(&*format!("{} is {state}", path.display())));
        assert_eq!(keys(&engine), rows);
    }
}

#[test]
fn the_oldest_segment_of_a_long_journal_is_checked_with_the_tables() {
    let directory = tempfile::tempdir().unwrap();
    let engine = open(directory.path());
    add_segments(&engine, SEGMENTS_PER_CHECK);
    assert_eq!((engine.check_files(), engine.removal()), (Ok(()), None));
    let oldest = &segments(directory.path())[0];
    fs::remove_file(oldest).unwrap();
    (0..CHECKS_PER_LISTING).for_each(|_| engine.check_files().unwrap());
    assert_eq!(engine.removal(), Some(&*format!("{} is missing", oldest.display())));
}

#[test]
fn the_loss_of_a_retired_segment_is_no_removal() {
    let directory = tempfile::tempdir().unwrap();
    let mut engine = open(directory.path());
    let mut collector = engine.take_collector();
    add_segments(&engine, 3);
    delete_rows(&engine);
    engine.flush();
    collector.round().unwrap();
    assert_eq!(engine.store.journal.segments().len(), 1);

    let spares = &segments(directory.path())[..3];
    spares.iter().for_each(|spare| fs::remove_file(spare).unwrap());
    add_segments(&engine, 3);
    (0..CHECKS_PER_LISTING).for_each(|_| engine.check_files().unwrap());
    assert_eq!(engine.removal(), None);
    assert_eq!(keys(&open(killed(&engine).path())), keys(&engine));
}

#[test]
fn segments_that_the_store_deletes_or_reuses_during_a_check_are_no_removal() {
    let directory = tempfile::tempdir().unwrap();
    let mut engine = open(directory.path());
    let (mut collector, engine) = (engine.take_collector(), &engine);
    std::thread::scope(|scope| {
        let writer = scope.spawn(move || {
            // The files of a round are too many to reuse them all, so the collector deletes some.
            for _ in 0..20 {
                add_segments(engine, 12);
                delete_rows(engine);
                collector.round().unwrap();
                collector.round().unwrap();
            }
        });
        while !writer.is_finished() {
            assert_eq!((engine.check_files(), engine.removal()), (Ok(()), None));
        }
    });
    assert!(segments(directory.path()).len() < 100, "the checks keep the files of 240 segments");
}

#[test]
fn a_replaced_store_keeps_its_writes_in_flight_and_does_not_touch_the_replacement() {
    let directory = tempfile::tempdir().unwrap();
    let (path, away) = (directory.path().join("store"), directory.path().join("away"));
    let engine = open(&path);
    put(&engine, "a");
    engine.sync().unwrap();
    let copy = killed(&engine);
    fs::rename(&path, &away).unwrap();
    fs::rename(copy.path(), &path).unwrap();
    let files = || ["db", "journal"].map(|part| fs::read_dir(path.join(part)).unwrap().count());
    let before = files();

    engine.check_files().unwrap();
    assert!(engine.removal().unwrap().ends_with("LATITUDE is a different file"));
    put(&engine, "b");
    engine.check_files().unwrap();
    (0..20).for_each(|key| put(&engine, &key.to_string()));
    engine.sync().unwrap();
    let reported = engine.durable();
    drop(engine);

    assert_eq!(files(), before);
    let moved = copied(&away);
    let moved = open(moved.path());
    assert_eq!(keys(&moved), ["a", "b"]);
    assert!(moved.damage().is_none() && moved.durable() >= reported);
}

#[test]
fn a_deleted_store_outlives_a_failure_before_the_next_check() {
    for flushes in [false, true] {
        let directory = tempfile::tempdir().unwrap();
        let engine = open(directory.path());
        let (sender, failures) = std::sync::mpsc::channel();
        engine.on_failure(Box::new(move |error| sender.send(error).unwrap()));
        let written: Vec<_> = (10..30).map(|key| key.to_string()).collect();
        put(&engine, &written[0]);
        engine.sync().unwrap();
        directory.close().unwrap();
        if flushes {
            engine.store.drain().unwrap();
            assert!(database::flush(&engine.store.db).is_err());
        }
        // These need further segments.
        for key in &written[1..] {
            put(&engine, key);
            engine.sync().unwrap();
        }
        assert!(engine.removal().is_some() && failures.try_recv().is_err());
        assert!(engine.durable() > engine.sequence());
        assert_eq!(keys(&engine), written);

        let (snapshot, mut batch) = (engine.snapshot(), Batch::new());
        batch.delete_range(Column::Base, "0", "9");
        engine.write(batch).unwrap();
        assert_eq!(engine.get(Column::Base, b"10"), Ok(None));
        assert_eq!(snapshot.scan(Column::Base, Scan::all()).flatten().count(), written.len());
    }
}

#[test]
fn tables_that_no_request_has_read_outlast_their_deletion() {
    const TABLES: usize = 30;
    let directory = tempfile::tempdir().unwrap();
    let options = Options { open_files_max: Some(10_000), ..Options::default() };
    let open = || RocksEngine::open_or_create(directory.path(), STORE, &options).unwrap();
    let engine = open();
    for key in 0..TABLES {
        put(&engine, &format!("{key:02}"));
        engine.flush();
    }
    engine.store.db.wait_for_compact(&rocksdb::WaitForCompactOptions::default()).unwrap();
    drop(engine);

    let engine = open();
    assert!(engine.store.db.live_files().unwrap().len() > TABLES);
    open_tables(&engine.store, std::iter::repeat(()));
    engine.store.db.wait_for_compact(&rocksdb::WaitForCompactOptions::default()).unwrap();
    directory.close().unwrap();
    assert_eq!(keys(&engine).len(), TABLES);
}
