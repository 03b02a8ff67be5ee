//! Writers that encode at the same time, and writers that meet a backlog.

use latitude_storage::{Backlog, Batch, Column, Engine, View};
use rocksdb::properties::{self, PropName};
use rocksdb::{DB, ErrorKind, SstFileWriter, WaitForCompactOptions};

use super::files::{SEGMENT_BYTES, killed, noise, open};
use crate::{Options, database};

fn batch(column: Column, key: &str, value: &str) -> Batch {
    let mut batch = Batch::new();
    batch.put(column, key.to_string(), value.to_string());
    batch
}

#[test]
fn a_batch_is_intact_if_another_writer_overtakes_it_or_fills_its_segment() {
    for other_len in [300, SEGMENT_BYTES as usize] {
        let directory = tempfile::tempdir().unwrap();
        let (engine, value) = (open(directory.path()), noise("", 1000));
        engine.write(batch(Column::Stream, "delta", &value)).unwrap();
        let (store, entry) = (&engine.store, batch(Column::Log, "entry", &value));
        let draft = store.journal.encode(&entry);
        assert!(draft.pointers[0].unwrap().len < 500, "the entry refers to the delta");
        engine.write(batch(Column::Stream, "other", &noise("other", other_len))).unwrap();
        engine.store.drain().unwrap();

        let prepared = store.journal.prepare(&entry, draft);
        let writes = database::writes(&store.db, &entry, prepared.end, &prepared.pointers);
        store.db.write_without_wal(writes).unwrap();
        engine.sync().unwrap();
        assert_eq!(engine.get(Column::Log, b"entry").unwrap().unwrap(), value);
        let left = killed(&engine);
        assert_eq!(open(left.path()).get(Column::Log, b"entry").unwrap().unwrap(), value);
    }
}

#[test]
fn concurrent_writers_of_repeated_values_lose_nothing_in_a_crash() {
    const WRITERS: usize = 4;
    let rows = |writer: usize| {
        (0..25).flat_map(move |number| {
            let (key, value) = (format!("{writer}/{number}"), noise(&number.to_string(), 700));
            [Column::Stream, Column::Log, Column::Base]
                .map(|column| (column, key.clone(), value.clone()))
        })
    };
    let directory = tempfile::tempdir().unwrap();
    let engine = &open(directory.path());
    std::thread::scope(|scope| {
        for writer in 0..WRITERS {
            scope.spawn(move || {
                for (column, key, value) in rows(writer) {
                    engine.write(batch(column, &key, &value)).unwrap();
                    assert_eq!(engine.get(column, key.as_bytes()).unwrap().unwrap(), value);
                }
            });
        }
    });
    engine.sync().unwrap();
    let left = killed(engine);
    let recovered = open(left.path());
    assert_eq!(recovered.damage(), None);
    for (column, key, value) in (0..WRITERS).flat_map(rows) {
        assert_eq!(recovered.get(column, key.as_bytes()).unwrap().unwrap(), value);
    }
}

#[test]
fn writes_are_not_slowed_before_level_0_is_full_and_then_stop() {
    let directory = tempfile::tempdir().unwrap();
    let mut options = Options::default().staged(Column::Base);
    options.create_if_missing(true);
    // No thread runs compactions of this style, but RocksDB still applies the limits.
    let frozen = "compaction_style=kCompactionStyleNone;avoid_flush_during_shutdown=true";
    let options = options.get_options_from_string(frozen).unwrap();
    let db = DB::open(&options, directory.path()).unwrap();
    let put = || db.put_opt("a", "1", &database::without_waiting());
    let path = directory.path().join("rows");
    let mut file = SstFileWriter::create(&options);
    file.open(&path).unwrap();
    file.put("b", "1").unwrap();
    file.finish().unwrap();
    let number = |property: &PropName| db.property_int_value(property).unwrap().unwrap();
    while number(&properties::num_files_at_level(0)) < Backlog::LEVEL0_FILES_STOP {
        assert_eq!(number(properties::ACTUAL_DELAYED_WRITE_RATE), 0);
        put().unwrap();
        // Unlike a flush, an ingestion does not wait for room in level 0.
        db.ingest_external_file(vec![&path]).unwrap();
    }
    assert_eq!(put().unwrap_err().kind(), ErrorKind::Incomplete);
}

#[test]
fn the_backlog_shows_level_0_its_debt_and_a_stall() {
    let directory = tempfile::tempdir().unwrap();
    let engine = open(directory.path());
    let db = &engine.store.db;
    let set = |options: &[(&str, &str)]| {
        db.set_options_cf(database::family(db, Column::Base), options).unwrap();
    };
    let put = || engine.write(batch(Column::Base, "a", "1")).unwrap();
    set(&[("disable_auto_compactions", "true")]);
    for _ in 0..5 {
        put();
        engine.flush();
    }
    db.wait_for_compact(&WaitForCompactOptions::default()).unwrap();
    let backlog = engine.backlog();
    assert_eq!((backlog.level0_files, backlog.full_memtables, backlog.stalls), (5, 0, 0));
    assert!(backlog.debt_bytes > 0 && !backlog.is_stalled, "{backlog:?}");

    set(&[
        ("disable_auto_compactions", "false"),
        ("level0_file_num_compaction_trigger", "10"),
        ("level0_stop_writes_trigger", "0"),
    ]);
    std::thread::scope(|scope| {
        put();
        let writer = scope.spawn(|| engine.store.drain().unwrap());
        while !engine.backlog().is_stalled && !writer.is_finished() {
            std::thread::yield_now();
        }
        set(&[("level0_stop_writes_trigger", "64")]);
    });
    let backlog = engine.backlog();
    assert_eq!((backlog.stalls, backlog.is_stalled), (1, false));
}
