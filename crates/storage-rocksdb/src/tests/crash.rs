//! Synced writes survive a crash, and the engine detects a disk that loses them.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use latitude_storage::{Batch, Column, Damage, Engine, Kind, Scan, SetName, View, conformance};

use super::files::{Sync, copied, end, keys, killed, live_log, open, put, segments, truncate};
use crate::{Options, RocksEngine, database};

const KEYS: [&str; 16] =
    ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k", "l", "m", "n", "o", "p"];

/// The sync ends one segment and begins the next. Every subset of its sectors is tried.
#[test]
fn a_power_cut_keeps_the_synced_writes_and_a_prefix_of_the_rest() {
    let directory = tempfile::tempdir().unwrap();
    let engine = open(directory.path());
    KEYS[..5].iter().for_each(|key| put(&engine, key));
    engine.sync().unwrap();
    KEYS[5..8].iter().for_each(|key| put(&engine, key));
    let (sync, mut sectors) = (Sync::of(&engine), 0);
    assert_eq!(segments(directory.path()).len(), 2);
    sync.cut(|| {
        sectors += 1;
        true
    });
    let mut counts = BTreeSet::new();
    for subset in 0..1u32 << sectors {
        let mut bits = (0..sectors).map(|at| subset >> at & 1 == 1);
        let left = sync.cut(|| bits.next().unwrap());
        let found = open(left.path());
        let count = keys(&found).len();
        assert_eq!(keys(&found), KEYS[..count]);
        assert_eq!(found.damage(), None, "unsynced writes may be lost");
        counts.insert(count);

        put(&found, KEYS[count]);
        found.sync().unwrap();
        assert_eq!(
            keys(&open(killed(&found).path())),
            KEYS[..=count],
            "records after a hole stay lost"
        );
    }
    assert_eq!(counts, [5, 6, 7, 8].into());
}

#[test]
fn a_flush_syncs_the_journal_first() {
    let directory = tempfile::tempdir().unwrap();
    let engine = open(directory.path());
    put(&engine, "a");
    engine.store.drain().unwrap();
    let _older = engine.snapshot();
    put(&engine, "b");
    engine.store.drain().unwrap();
    put(&engine, "buffered");
    // RocksDB flushes automatically before it compacts.
    let db = &engine.store.db;
    db.compact_range_cf(database::family(db, Column::Base), None::<&[u8]>, None::<&[u8]>);
    assert_eq!(keys(&open(killed(&engine).path())), ["a", "b", "buffered"]);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /dev/full")]
fn nothing_is_flushed_after_the_journal_failed() {
    for flushes_first in [false, true] {
        let directory = tempfile::tempdir().unwrap();
        let engine = open(directory.path());
        KEYS[..7].iter().for_each(|key| put(&engine, key));
        engine.sync().unwrap();
        let next = directory.path().join("journal/000000000002.seg");
        std::os::unix::fs::symlink("/dev/full", &next).unwrap();
        put(&engine, "lost");
        engine.store.drain().unwrap();
        match flushes_first {
            true => assert!(database::flush(&engine.store.db).is_err()),
            false => assert_eq!(engine.sync().unwrap_err().kind, Kind::Full),
        }
        assert_eq!(engine.sync().unwrap_err().kind, Kind::Fatal);
        fs::remove_file(next).unwrap();
        drop(engine);
        let found = open(directory.path());
        assert_eq!(keys(&found), KEYS[..7]);
        assert_eq!(found.damage(), None);
    }
}

#[test]
fn a_sync_covers_a_batch_that_is_visible_before_its_write_returns() {
    let directory = tempfile::tempdir().unwrap();
    let engine = open(directory.path());
    let (store, mut batch) = (&engine.store, Batch::new());
    batch.put(Column::Node, "a", "1");
    let survives = || {
        engine.sync().unwrap();
        open(killed(&engine).path()).get(Column::Node, b"a").unwrap().is_some()
    };
    let prepared = store.journal.prepare(&batch, store.journal.encode(&batch));
    assert!(!survives(), "RocksDB may still refuse it");
    let writes = database::writes(&store.db, &batch, prepared.end, &prepared.pointers);
    store.db.write_without_wal(writes).unwrap();
    assert!(survives());
}

#[test]
fn a_refused_batch_leaves_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let (engine, mut batch) = (open(directory.path()), Batch::new());
    batch.put(Column::Log, "refused", vec![1; 2000]);
    engine.store.journal.prepare(&batch, engine.store.journal.encode(&batch));
    engine.store.journal.abort();
    put(&engine, "a");
    engine.sync().unwrap();
    assert_eq!(keys(&engine), ["a"]);
    assert_eq!(keys(&open(killed(&engine).path())), ["a"]);
}

#[test]
fn damage_before_the_checkpoint_is_noticed() {
    let directory = tempfile::tempdir().unwrap();
    put(&open(directory.path()), "a");
    let log = live_log(directory.path());
    let found = || {
        let engine = open(directory.path());
        assert_eq!(engine.get(Column::Log, b"a").unwrap_err().kind, Kind::Corrupt);
        engine.damage().cloned()
    };
    let mut bytes = fs::read(&log).unwrap();
    bytes[300] ^= 1;
    fs::write(&log, bytes).unwrap();
    found();
    truncate(&log, 300);
    assert!(matches!(found(), Some(Damage::LogIncomplete(_))));
    fs::remove_file(&log).unwrap();
    assert!(refusal(directory.path()).contains("journal is empty"));
    fs::write(log.with_file_name("000000000099.seg"), "").unwrap();
    assert!(refusal(directory.path()).contains("000000000001.seg is missing"));
}

#[test]
fn a_process_killed_without_closing_has_every_synced_write() {
    let directory = tempfile::tempdir().unwrap();
    let engine = open(directory.path());
    put(&engine, "a");
    engine.sync().unwrap();
    put(&engine, "b");
    // Copy the files, which lack the buffer in memory.
    let copy = copied(directory.path());
    let found = open(copy.path());
    assert_eq!(keys(&found), ["a"]);
    assert_eq!(found.damage(), None);
}

#[test]
fn a_log_that_lost_synced_writes_is_reported_until_the_next_sync() {
    let directory = tempfile::tempdir().unwrap();
    let engine = open(directory.path());
    put(&engine, "a");
    engine.sync().unwrap();
    let first = end(&engine);
    put(&engine, "b");
    engine.sync().unwrap();
    let directory = killed(&engine);
    truncate(&live_log(directory.path()), first);

    for _ in 0..2 {
        let engine = open(directory.path());
        assert_eq!(keys(&engine), ["a"]);
        assert_eq!(
            engine.damage(),
            Some(&Damage::WritesMissing { recovered: 2, synced: 4 }),
            "two rows to a batch"
        );
    }
    let engine = open(directory.path());
    put(&engine, "rebuilt");
    engine.sync().unwrap();
    drop(engine);
    assert_eq!(open(directory.path()).damage(), None);
}

#[test]
fn a_bit_flipped_in_the_synced_log_is_noticed() {
    let directory = tempfile::tempdir().unwrap();
    let engine = open(directory.path());
    put(&engine, "a");
    engine.sync().unwrap();
    let first = end(&engine) as usize;
    put(&engine, "b");
    put(&engine, "c");
    engine.sync().unwrap();
    let directory = killed(&engine);
    let log = live_log(directory.path());
    let mut bytes = fs::read(&log).unwrap();
    bytes[first + 10] ^= 1;
    fs::write(&log, bytes).unwrap();

    let engine = open(directory.path());
    assert_eq!(keys(&engine), ["a"], "recovery ends at the first bad checksum");
    assert_eq!(engine.damage(), Some(&Damage::WritesMissing { recovered: 2, synced: 6 }));
}

#[test]
fn a_log_that_was_emptied_is_noticed() {
    let directory = tempfile::tempdir().unwrap();
    let engine = open(directory.path());
    put(&engine, "a");
    engine.sync().unwrap();
    let directory = killed(&engine);
    truncate(&live_log(directory.path()), 0);
    let engine = open(directory.path());
    assert_eq!(engine.damage(), Some(&Damage::WritesMissing { recovered: 0, synced: 2 }));
}

/// The process is killed, so neither closing nor the timer writes the marker's slots.
#[test]
fn a_log_cut_off_right_after_the_last_sync_is_noticed() {
    let directory = tempfile::tempdir().unwrap();
    let engine = open(directory.path());
    put(&engine, "a");
    engine.sync().unwrap();
    let first = end(&engine);
    put(&engine, "b");
    engine.sync().unwrap();
    let left = copied(directory.path());
    truncate(&live_log(left.path()), first);
    let found = open(left.path());
    assert_eq!(keys(&found), ["a"]);
    assert_eq!(found.damage(), Some(&Damage::WritesMissing { recovered: 2, synced: 4 }));
}

#[test]
fn a_log_file_that_is_emptied_between_others_is_noticed_until_the_next_sync() {
    let directory = tempfile::tempdir().unwrap();
    let engine = open(directory.path());
    KEYS.iter().for_each(|key| put(&engine, key));
    engine.sync().unwrap();
    let left = killed(&engine);
    truncate(&segments(left.path())[1], 0);

    let found = open(left.path());
    assert_eq!(found.damage(), Some(&Damage::WritesMissing { recovered: 14, synced: 32 }));
    drop(found);
    assert!(open(left.path()).damage().is_some(), "nothing was synced since");
    let found = open(left.path());
    put(&found, "rebuilt");
    found.sync().unwrap();
    drop(found);
    assert_eq!(open(left.path()).damage(), None);
}

#[test]
fn writes_reported_as_durable_survive_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    let engine = open(directory.path());
    assert_eq!(engine.durable(), 0);
    put(&engine, "a");
    assert_eq!(engine.durable(), 0);
    engine.sync().unwrap();
    assert_eq!(engine.durable(), 2);
    put(&engine, "b");
    assert_eq!(open(copied(directory.path()).path()).durable(), 2);
}

#[test]
fn a_copied_store_is_distinguished_from_a_moved_one() {
    let parent = tempfile::tempdir().unwrap();
    let (here, there) = (parent.path().join("here"), parent.path().join("there"));
    let created_at =
        |path: &Path| open(path).created_at().expect("the file system records creation times");
    let made = created_at(&here);
    fs::rename(&here, &there).unwrap();
    assert_eq!(created_at(&there), made);
    assert_ne!(created_at(copied(&there).path()), made);
}

#[test]
fn a_marker_that_is_emptied_is_damage_too() {
    let directory = tempfile::tempdir().unwrap();
    drop(open(directory.path()));
    truncate(&directory.path().join("SYNCED"), 0);
    assert_eq!(open(directory.path()).damage(), Some(&Damage::MarkerUnreadable));
    let engine = open(directory.path());
    assert_eq!(engine.damage(), Some(&Damage::MarkerUnreadable));
    put(&engine, "rebuilt");
    engine.sync().unwrap();
    drop(engine);
    assert_eq!(open(directory.path()).damage(), None);
}

#[test]
fn a_replacement_survives_a_crash_that_loses_earlier_writes_to_other_columns() {
    let directory = tempfile::tempdir().unwrap();
    let engine = open(directory.path());
    put(&engine, "a");
    put(&engine, "b");
    engine.sync().unwrap();

    let mut batch = Batch::new();
    batch.put(Column::Log, "lost", "entry");
    engine.write(batch).unwrap();
    let rows = [("b", "new")];
    conformance::stage(&engine, SetName(3), &[("b", "c")], &rows).unwrap();
    conformance::replace(&engine, SetName(3)).unwrap();
    let left = killed(&engine);
    let engine = open(left.path());
    let base = conformance::rows(&engine, Column::Base, Scan::all());
    assert_eq!(base, [("a".into(), "value".into()), ("b".into(), "new".into())]);
    assert_eq!(engine.damage(), None);
    assert_eq!(engine.staged(), Ok(vec![SetName(3)]));
    conformance::replace(&engine, SetName(3)).expect("it can be repeated");
    assert_eq!(conformance::rows(&engine, Column::Base, Scan::all()), base);
}

#[test]
fn a_journal_that_was_moved_away_can_be_put_back() {
    let directory = tempfile::tempdir().unwrap();
    let engine = open(directory.path());
    put(&engine, "a");
    engine.sync().unwrap();
    let left = killed(&engine);
    let (here, away) = (left.path().join("journal"), left.path().join("away"));
    fs::rename(&here, &away).unwrap();
    assert!(refusal(left.path()).contains("journal is missing"));
    // A mount point that is not mounted.
    fs::create_dir(&here).unwrap();
    assert!(refusal(left.path()).contains("journal is empty"));
    fs::rename(away, here).unwrap();
    assert_eq!(keys(&open(left.path())), ["a"]);
}

/// The error of a store that does not open.
fn refusal(path: &Path) -> String {
    let error = RocksEngine::open(path, &Options::default()).err().unwrap();
    assert_eq!(error.kind, Kind::Io);
    error.to_string()
}

#[test]
fn a_replay_that_stalls_rocksdb_is_complete() {
    let directory = tempfile::tempdir().unwrap();
    let engine = open(directory.path());
    for key in 0..40 {
        let mut batch = Batch::new();
        batch.put(Column::Base, vec![key], vec![key; 100 << 10]);
        engine.write(batch).unwrap();
    }
    engine.sync().unwrap();
    let left = killed(&engine);
    // Each batch fills a memtable.
    let options = Options { write_buffer_bytes: 64 << 10, ..Options::default() };
    let found = RocksEngine::open(left.path(), &options).unwrap();
    assert_eq!((found.scan(Column::Base, Scan::all()).count(), found.damage()), (40, None));
}
