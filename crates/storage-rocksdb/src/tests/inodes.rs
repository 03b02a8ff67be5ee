//! A store on a small file system whose inodes other programs have taken. The tests need the right to mount.

#![expect(unsafe_code, reason = "it mounts with system calls")]

use std::ffi::CString;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use latitude_storage::key::Span;
use latitude_storage::{Batch, Column, Engine, Kind, Result, Scan, SetName, View};
use rocksdb::properties;
use tempfile::TempDir;

use super::buffer::wait_until;
use super::files::{self, STORE, keys, put};
use crate::{Options, RocksEngine, database, reserve};

const SEGMENT_BYTES: u64 = 256 << 10;

struct Disk(TempDir);

impl Disk {
    /// `None` if this machine cannot mount one. With 0 inodes, it has no limit and reports none.
    ///
    /// It does not run `mount`. Until its `exec`, a child process would hold the lock of every open store, so another
    /// test could not open its store again.
    fn mount(inodes: u32) -> Option<Self> {
        let at = tempfile::tempdir().unwrap();
        let (path, kind) = (c_path(&at), c"tmpfs".as_ptr());
        let options = CString::new(format!("size=1g,nr_inodes={inodes}")).unwrap();
        // SAFETY: each pointer is to a C string that outlives the call.
        if unsafe { libc::mount(kind, path.as_ptr(), kind, 0, options.as_ptr().cast()) } != 0 {
            let test = std::thread::current();
            let test = test.name().unwrap_or_default();
            // Not with `eprintln!`, because the output of a test that passes is not shown.
            writeln!(io::stderr(), "skipped: {test}: cannot mount a tmpfs").unwrap();
            return None;
        }
        fs::create_dir(at.path().join("other")).unwrap();
        Some(Self(at))
    }

    fn store(&self) -> PathBuf {
        self.0.path().join("store")
    }

    /// Opens the store without its threads.
    fn open(&self) -> Result<RocksEngine> {
        let options = Options {
            write_buffer_bytes: 1 << 20,
            segment_bytes: SEGMENT_BYTES,
            ..Options::default()
        };
        let mut engine = RocksEngine::open_or_create(self.store(), STORE, &options)?;
        engine.take_collector();
        Ok(engine)
    }

    fn take_inodes(&self) {
        let other = self.0.path().join("other");
        let first = fs::read_dir(&other).unwrap().count();
        let failure = (first..).find_map(|name| File::create(other.join(name.to_string())).err());
        assert_eq!(failure.unwrap().kind(), io::ErrorKind::StorageFull);
    }

    fn free_inodes(&self) {
        fs::remove_dir_all(self.0.path().join("other")).unwrap();
    }

    fn reserved(&self) -> u64 {
        fs::read_dir(self.store().join(reserve::NAME)).unwrap().count() as u64
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let path = c_path(&self.0);
        // SAFETY: the pointer is to a C string that outlives the call.
        unsafe { libc::umount2(path.as_ptr(), libc::MNT_DETACH) };
    }
}

fn c_path(directory: &TempDir) -> CString {
    CString::new(directory.path().as_os_str().as_bytes()).unwrap()
}

fn write_row(engine: &RocksEngine, key: u32, len: u64) {
    let mut batch = Batch::new();
    batch.put(Column::Base, key.to_be_bytes().to_vec(), vec![7; len as usize]);
    engine.write(batch).unwrap();
    engine.sync().unwrap();
}

#[test]
fn a_store_without_inodes_flushes_and_compacts_without_a_stall() {
    let Some(disk) = Disk::mount(400) else { return };
    let mut engine = disk.open().unwrap();
    let mut collector = engine.take_collector();
    disk.take_inodes();
    reserve::round(&engine.store);
    for key in 0..128 {
        write_row(&engine, key, 64 << 10);
        if key < 48 {
            // A burst fills memtables between two rounds of the collector.
            engine.store.drain().unwrap();
        } else {
            collector.round().unwrap();
            assert!(!engine.store.may_flush_without_inodes());
        }
        wait_until("RocksDB has no work", || {
            reserve::round(&engine.store);
            !engine.store.is_busy()
        });
        assert_eq!(engine.free_inodes(), Ok(Some(0)), "lent inodes do not count as free");
        // The other program takes whatever the store leaves.
        reserve::round(&engine.store);
        disk.take_inodes();
    }
    let failed_jobs = engine.store.db.property_int_value(properties::BACKGROUND_ERRORS);
    assert_eq!(failed_jobs.unwrap(), Some(0));
    assert!(engine.backlog().level0_files < 4, "{:?}", engine.backlog());
    assert_eq!(engine.scan(Column::Base, Scan::all()).flatten().count(), 128);
    let spans = vec![Span { start: vec![0], end: vec![9] }];
    let staged = engine.stage(SetName(1), Column::Base, spans);
    assert_eq!(staged.err().map(|error| error.kind), Some(Kind::Full));

    disk.free_inodes();
    reserve::round(&engine.store);
    assert_eq!(disk.reserved(), Options::default().reserve_files);
    assert!(engine.free_inodes().unwrap() > Some(200));
}

#[test]
fn a_store_without_inodes_restarts_from_its_reserve_and_otherwise_names_the_cause() {
    let Some(disk) = Disk::mount(400) else { return };
    let mut written = Vec::new();
    for key in ["a", "b", "c", "d", "e", "f"] {
        let engine = disk.open().unwrap();
        assert_eq!((&keys(&engine), engine.damage()), (&written, None));
        wait_until("RocksDB has no work", || !engine.store.is_busy());
        reserve::round(&engine.store);
        disk.take_inodes();
        put(&engine, key);
        engine.sync().unwrap();
        written.push(key.to_owned());
        drop(engine);
        disk.take_inodes();
    }
    fs::remove_dir_all(disk.store().join(reserve::NAME)).unwrap();
    disk.take_inodes();
    let Err(error) = disk.open() else { panic!("it opens without any inode") };
    assert!(error.kind == Kind::Full && error.message.contains("no free inodes"), "{error}");
    disk.free_inodes();
    assert_eq!(keys(&disk.open().unwrap()), written);
}

#[test]
fn a_program_that_takes_each_freed_inode_gets_only_three_and_the_journal_continues() {
    let Some(disk) = Disk::mount(400) else { return };
    let engine = disk.open().unwrap();
    disk.take_inodes();
    for _ in 0..10 {
        assert!(engine.store.reserve.lend_probing(|| disk.take_inodes()).is_none());
    }
    assert_eq!(disk.reserved(), Options::default().reserve_files - 3);
    (0..3).for_each(|key| write_row(&engine, key, SEGMENT_BYTES));
    assert_eq!(files::segments(&disk.store()).len(), 3);
    wait_until("the reserve lends again", || {
        reserve::round(&engine.store);
        engine.store.reserve.lend().is_some()
    });
}

#[test]
fn the_reserve_serves_on_a_disk_that_does_not_report_freed_inodes() {
    let Some(disk) = Disk::mount(400) else { return };
    drop(disk.open().unwrap());
    disk.take_inodes();
    let size = Options::default().reserve_files;
    let mut reserve = reserve::Reserve::open(&disk.store(), size).unwrap();
    reserve.report = |_| 0;
    assert!(reserve.lend().is_some());
    disk.take_inodes();
    assert!(reserve.lend().is_some());
    assert_eq!(disk.reserved(), size - 32);
    reserve.release_for_start();
    assert_eq!(disk.reserved(), 0);
}

#[test]
fn a_program_that_creates_a_file_now_and_then_prevents_no_loan() {
    let Some(disk) = Disk::mount(400) else { return };
    let engine = disk.open().unwrap();
    disk.take_inodes();
    let create = || drop(File::create(disk.0.path().join("late")).unwrap());
    assert!(engine.store.reserve.lend_probing(create).is_some());
}

#[test]
fn a_flush_that_finds_no_inode_stalls_the_store_until_the_reserve_frees_some() {
    let Some(disk) = Disk::mount(400) else { return };
    let engine = disk.open().unwrap();
    disk.take_inodes();
    put(&engine, "a");
    engine.store.drain().unwrap();
    assert_eq!(database::flush(&engine.store.db).unwrap_err().kind, Kind::Full);
    put(&engine, "b");
    assert!(!engine.store.try_drain());
    put(&engine, "c");
    engine.sync().unwrap();
    wait_until("RocksDB resumes", || {
        reserve::round(&engine.store);
        engine.store.try_drain()
    });
    assert_eq!(keys(&engine), ["a", "b", "c"]);
}

#[test]
fn a_file_system_that_reports_no_inodes_is_not_short_of_them() {
    let Some(disk) = Disk::mount(0) else { return };
    let engine = disk.open().unwrap();
    assert_eq!(engine.free_inodes(), Ok(None));
    assert!(!engine.store.reserve.is_needed() && engine.store.reserve.lend().is_some());
}
