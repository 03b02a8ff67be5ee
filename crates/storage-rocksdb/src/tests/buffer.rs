//! Rows that are in the journal, but not yet in RocksDB.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use latitude_storage::key::Span;
use latitude_storage::{Batch, Column, Engine, Kind, Scan, Tier, View};

use super::files::{Sync, keys, killed, open, open_with_buffer, put};
use super::space::{fill, fill_lowest_level, tables};
use crate::{RocksEngine, database, reclaim};

/// About 35 calls of [`put`] fill a buffer of this size.
const SMALL_BYTES: usize = 28 << 10;

/// A moment in a drain.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum DrainStep {
    Sealed,
    Inserted,
    /// RocksDB has flushed the rows before their release.
    Flushed,
    Released,
}

pub(super) const DRAIN_STEPS: [DrainStep; 4] =
    [DrainStep::Sealed, DrainStep::Inserted, DrainStep::Flushed, DrainStep::Released];

impl DrainStep {
    /// Runs a drain up to this moment, and abandons it.
    pub(super) fn reach(self, engine: &RocksEngine) {
        let store = &engine.store;
        let _turn = store.turn.lock();
        let Some(sealed) = store.buffer.sealed().or_else(|| store.buffer.seal()) else { return };
        if self != Self::Sealed {
            store.db.write_without_wal(database::drained(&store.db, &sealed)).unwrap();
        }
        match self {
            Self::Flushed => database::flush(&store.db).unwrap(),
            Self::Released => store.buffer.release(),
            Self::Sealed | Self::Inserted => {}
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "the store's threads run in real time")]
pub(super) fn wait_until(event: &str, has_happened: impl Fn() -> bool) {
    for _ in 0..6_000 {
        if has_happened() {
            return;
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    panic!("timed out before this event: {event}");
}

fn set_stalled(engine: &RocksEngine, is_stalled: bool) {
    let (db, files) = (&engine.store.db, if is_stalled { "0" } else { "64" });
    let options = [("level0_stop_writes_trigger", files)];
    db.set_options_cf(database::family(db, Column::Base), &options).unwrap();
}

/// Sets the rows with these one-byte keys in one batch.
fn set(engine: &RocksEngine, keys: impl IntoIterator<Item = u8>, value: &[u8]) {
    let mut batch = Batch::new();
    keys.into_iter().for_each(|key| batch.put(Column::Base, vec![key], value.to_vec()));
    engine.write(batch).unwrap();
}

#[test]
fn a_drain_writes_one_version_of_a_row_and_one_checkpoint() {
    let directory = tempfile::tempdir().unwrap();
    let engine = open(directory.path());
    let before = engine.store.db.latest_sequence_number();
    // The longer values are not copied.
    for kib in 0..20 {
        let value = vec![kib; usize::from(kib) << 10];
        set(&engine, [1, 2], &value);
        assert_eq!(engine.get(Column::Base, &[2]).unwrap().unwrap(), value);
    }
    engine.store.drain().unwrap();
    assert_eq!(engine.store.db.latest_sequence_number() - before, 2 + 2);
    assert_eq!(engine.get(Column::Base, &[2]).unwrap().unwrap(), vec![19u8; 19 << 10]);
    assert_eq!(engine.store.buffer.held_bytes(), 0);
}

#[test]
fn a_crash_at_each_step_of_a_drain_loses_no_synced_write() {
    for step in DRAIN_STEPS {
        let directory = tempfile::tempdir().unwrap();
        let engine = open(directory.path());
        put(&engine, "a");
        engine.sync().unwrap();
        put(&engine, "b");
        step.reach(&engine);
        put(&engine, "c");
        let (sync, all) = (Sync::of(&engine), ["a", "b", "c"]);
        for (arrives, count) in [(false, 1 + usize::from(step == DrainStep::Flushed)), (true, 3)] {
            let left = sync.cut(|| arrives);
            let found = open(left.path());
            assert_eq!(keys(&found), all[..count], "{step:?}");
            assert_eq!(found.damage(), None, "{step:?}");
        }
    }
}

#[test]
fn a_sync_covers_buffered_rows_while_another_record_is_pending() {
    let directory = tempfile::tempdir().unwrap();
    let (engine, mut pending) = (open(directory.path()), Batch::new());
    put(&engine, "a");
    pending.put(Column::Node, "pending", "1");
    engine.store.journal.prepare(&pending, engine.store.journal.encode(&pending));
    engine.sync().unwrap();
    assert_eq!(keys(&open(killed(&engine).path())), ["a"]);
}

#[test]
fn a_stall_blocks_writers_only_at_a_full_buffer_and_never_readers() {
    static HAS_WAITED: AtomicBool = AtomicBool::new(false);
    let directory = tempfile::tempdir().unwrap();
    let engine = open_with_buffer(directory.path(), SMALL_BYTES).unwrap().with_wait(|write| {
        HAS_WAITED.store(true, Ordering::SeqCst);
        write();
    });
    set_stalled(&engine, true);
    let (accepted, synced) = std::thread::scope(|scope| {
        scope.spawn(|| (0..100).for_each(|key| put(&engine, &key.to_string())));
        wait_until("a writer waits", || HAS_WAITED.load(Ordering::SeqCst));
        wait_until("the backlog shows the stall", || engine.backlog().is_stalled);
        let during_stall = (keys(&engine).len(), engine.sync());
        set_stalled(&engine, false);
        during_stall
    });
    assert!((30..40).contains(&accepted) && synced.is_ok(), "{accepted}, {synced:?}");
    assert_eq!(keys(&engine).len(), 100);
}

#[test]
fn a_store_that_closes_during_a_stalled_drain_keeps_its_rows() {
    let directory = tempfile::tempdir().unwrap();
    let engine = open_with_buffer(directory.path(), SMALL_BYTES).unwrap();
    set_stalled(&engine, true);
    (0..20).for_each(|key| put(&engine, &key.to_string()));
    wait_until("a drain starts by itself", || engine.backlog().is_stalled);
    drop(engine);
    assert_eq!(keys(&open(directory.path())).len(), 20);
}

#[test]
fn the_collector_keeps_the_segments_of_rows_that_it_cannot_drain() {
    let directory = tempfile::tempdir().unwrap();
    let mut engine = open(directory.path());
    let mut collector = engine.take_collector();
    (0..100).for_each(|key| put(&engine, &key.to_string()));
    engine.sync().unwrap();
    let turn = engine.store.turn.lock();
    collector.round().unwrap();
    drop(turn);
    (0..3).for_each(|_| collector.round().unwrap());
    assert!(!engine.store.journal.segments().contains_key(&1));
    assert_eq!(keys(&engine).len(), 100);
    assert_eq!(keys(&open(killed(&engine).path())).len(), 100);
}

#[test]
fn rows_that_snapshots_hold_count_towards_the_limit_and_block_no_writer() {
    let directory = tempfile::tempdir().unwrap();
    let engine = open_with_buffer(directory.path(), SMALL_BYTES).unwrap();
    let mut snapshots = Vec::new();
    for version in 0..50 {
        set(&engine, [1], &[version; 1000]);
        snapshots.push((version, engine.snapshot()));
        engine.store.drain().unwrap();
    }
    assert!((SMALL_BYTES / 3..=SMALL_BYTES / 2).contains(&engine.store.buffer.held_bytes()));
    for (version, snapshot) in snapshots {
        assert_eq!(snapshot.get(Column::Base, &[1]).unwrap().unwrap()[0], version);
    }
    assert_eq!(engine.store.buffer.held_bytes(), 0);
}

#[test]
fn a_view_is_taken_again_if_rocksdb_may_have_overtaken_its_rows() {
    for step in [DrainStep::Inserted, DrainStep::Released] {
        let directory = tempfile::tempdir().unwrap();
        let (engine, views) = (open(directory.path()), Cell::new(0));
        put(&engine, "a");
        if step == DrainStep::Released {
            DrainStep::Sealed.reach(&engine);
        }
        engine.store.buffer.over(|| {
            if views.replace(views.get() + 1) == 0 {
                step.reach(&engine);
            }
        });
        assert_eq!(views.get(), 2, "{step:?}");
    }
}

#[test]
fn readers_see_a_growing_prefix_of_the_batches_during_drains() {
    const ROWS: u32 = 40;
    let directory = tempfile::tempdir().unwrap();
    let engine = &open_with_buffer(directory.path(), 2 * SMALL_BYTES).unwrap();
    let write = |number: u32| set(engine, [(number % ROWS) as u8], &number.to_be_bytes());
    (0..ROWS).for_each(write);
    std::thread::scope(|scope| {
        let writer = scope.spawn(move || (ROWS..20_000).for_each(write));
        let mut seen = 0;
        while !writer.is_finished() {
            let snapshot = engine.snapshot();
            let forwards = snapshot.scan(Column::Base, Scan::all());
            for rows in [forwards, engine.scan(Column::Base, Scan::all().reversed())] {
                let mut numbers: Vec<_> = rows
                    .map(|row| u32::from_be_bytes(row.unwrap().1[..].try_into().unwrap()))
                    .collect();
                numbers.sort_unstable();
                seen = numbers[0].max(seen);
                assert_eq!(numbers, Vec::from_iter(seen..seen + ROWS));
            }
        }
    });
}

#[test]
fn a_cached_scan_does_not_skip_a_missing_block_for_a_buffered_row() {
    let directory = tempfile::tempdir().unwrap();
    let engine = open(directory.path());
    fill(&engine, 0..100, 1_000);
    set(&engine, [9], b"last");
    let snapshot = engine.snapshot_in(Tier::Cache);
    let rows = snapshot.scan(Column::Base, Scan::all()).map(|row| row.map_err(|error| error.kind));
    assert_eq!(rows.collect::<Vec<_>>(), [Err(Kind::Miss)]);
}

#[test]
fn a_snapshot_keeps_reclaimed_rows_whose_deletion_is_buffered() {
    let directory = tempfile::tempdir().unwrap();
    let engine = open(directory.path());
    fill_lowest_level(&engine);
    let (snapshot, mut batch) = (engine.snapshot(), Batch::new());
    (0..500u32).for_each(|key| batch.delete(Column::Base, key.to_be_bytes().to_vec()));
    engine.write(batch).unwrap();
    engine.sync().unwrap();
    let span = Span { start: vec![0], end: vec![9] };
    let compaction = reclaim::start(Arc::clone(&engine.store), Column::Base, span);
    assert_eq!(snapshot.scan(Column::Base, Scan::all()).flatten().count(), 500);
    drop(snapshot);
    compaction.unwrap().join().unwrap();
    assert!(tables(&engine).1 < 10_000);
}
