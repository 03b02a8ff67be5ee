//! Reads that must not wait for the disk, and reads that must not fill the cache.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Barrier, mpsc};

use latitude_storage::{Column, Engine, Kind, Lane, Result, Scan, Tier, View};

use super::files;
use super::space::fill;
use crate::database;

const KEY: [u8; 4] = 50u32.to_be_bytes();

#[test]
fn a_cached_read_reports_a_miss_until_a_request_has_read_the_row() {
    static WAITS: AtomicUsize = AtomicUsize::new(0);
    let directory = tempfile::tempdir().unwrap();
    let engine = files::open(directory.path()).with_wait(|read| {
        WAITS.fetch_add(1, Ordering::Relaxed);
        read();
    });
    fill(&engine, 0..100, 1_000);
    let cached = || engine.get_cached(Column::Base, &KEY).map_err(|error| error.kind);
    assert_eq!(cached(), Err(Kind::Miss));
    let bulk = engine.snapshot_in(Tier::Bulk);
    assert_eq!(bulk.scan(Column::Base, Scan::all()).count(), 100);
    let row = bulk.get(Column::Base, &KEY).unwrap();
    assert_eq!(cached(), Err(Kind::Miss), "a bulk read filled the cache");
    for _ in 0..3 {
        assert_eq!(engine.get(Column::Base, &KEY).unwrap(), row);
    }
    assert_eq!((cached(), WAITS.load(Ordering::Relaxed)), (Ok(row), 1));
}

#[test]
fn a_cached_scan_fails_at_a_missing_block_and_shows_no_older_row() {
    let directory = tempfile::tempdir().unwrap();
    let engine = files::open(directory.path());
    // When a snapshot ends, RocksDB rewrites the oldest file in the background. The new file would not be cached.
    let db = &engine.store.db;
    db.set_options_cf(database::family(db, Column::Base), &[("disable_auto_compactions", "true")])
        .unwrap();
    let scan = |tier, scan| -> Vec<Result<usize>> {
        let view = engine.snapshot_in(tier);
        view.scan(Column::Base, scan).map(|row| Ok(row?.1.len())).collect()
    };
    fill(&engine, 0..100, 800);
    scan(Tier::Disk, Scan::all());
    fill(&engine, 0..100, 1_000);
    // Only both ends of the newer file are cached.
    scan(Tier::Disk, Scan::between([], 20u32.to_be_bytes()));
    scan(Tier::Disk, Scan::between(80u32.to_be_bytes(), [1]));
    for all in [Scan::all(), Scan::all().reversed()] {
        let mut rows = scan(Tier::Cache, all);
        assert_eq!(rows.pop().unwrap().unwrap_err().kind, Kind::Miss);
        assert!(rows.len() > 10 && rows.iter().all(|row| *row == Ok(1_000)), "{rows:?}");
    }
    assert_eq!(scan(Tier::Disk, Scan::all()), vec![Ok(1_000); 100]);
    assert_eq!(scan(Tier::Cache, Scan::all()), vec![Ok(1_000); 100]);
}

#[test]
fn background_jobs_do_not_delay_a_read() {
    static RELEASE: Barrier = Barrier::new(2);
    let directory = tempfile::tempdir().unwrap();
    let engine = files::open(directory.path());
    let (sender, ran) = mpsc::channel();
    for _ in 0..32 {
        let sender = sender.clone();
        engine.spawn(
            Lane::Background,
            Box::new(move || {
                static TURN: std::sync::Once = std::sync::Once::new();
                TURN.call_once(|| _ = RELEASE.wait());
                sender.send(Lane::Background).unwrap();
            }),
        );
    }
    engine.spawn(Lane::Foreground, Box::new(move || sender.send(Lane::Foreground).unwrap()));
    assert_eq!(ran.recv(), Ok(Lane::Foreground));
    RELEASE.wait();
    assert_eq!(ran.iter().count(), 32);
}
