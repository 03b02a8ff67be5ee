//! Simulates a power cut that keeps only the journal data that `fsync` and `fdatasync` have made durable.
//!
//! The test program defines both functions in place of the C library's. So it sees the real calls of the journal, and
//! can inject a bug by ignoring some of them. It can also make them fail.

#![expect(unsafe_code, reason = "it replaces two functions of the C library")]

use std::collections::BTreeMap;
use std::ffi::{c_int, c_long};
use std::fs;
use std::path::{Path, PathBuf};

use latitude_storage::{Batch, Column, Engine, Kind, View};
use parking_lot::Mutex;

use super::buffer::{DRAIN_STEPS, wait_until};
use super::files::{keys, killed, open, put, segments, try_open};
use crate::database;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Bug {
    NoFileSync,
    NoDirectorySync,
}

/// The durable state of one journal.
#[derive(Clone, Default)]
struct Disk {
    bug: Option<Bug>,
    /// The files at the last sync of the directory.
    files: Vec<PathBuf>,
    /// The content of each file at its last sync.
    contents: BTreeMap<PathBuf, Vec<u8>>,
}

/// The journals under test, by their directories.
static DISKS: Mutex<BTreeMap<PathBuf, Disk>> = Mutex::new(BTreeMap::new());
/// The directories whose files cannot be synced, each with its error number.
static FAILING: Mutex<BTreeMap<PathBuf, c_int>> = Mutex::new(BTreeMap::new());

#[unsafe(no_mangle)]
extern "C" fn fsync(file: c_int) -> c_int {
    sync(libc::SYS_fsync, file)
}

#[unsafe(no_mangle)]
extern "C" fn fdatasync(file: c_int) -> c_int {
    sync(libc::SYS_fdatasync, file)
}

fn sync(call: c_long, file: c_int) -> c_int {
    if let Ok(path) = fs::read_link(format!("/proc/self/fd/{file}")) {
        if let Some(error) = path.parent().and_then(|parent| FAILING.lock().get(parent).copied()) {
            // SAFETY: the C library returns the address of this thread's `errno`.
            unsafe { *libc::__errno_location() = error };
            return -1;
        }
        record(&path);
    }
    // SAFETY: both system calls take one file descriptor, and access no memory of the process.
    unsafe { libc::syscall(call, file) as c_int }
}

fn record(path: &Path) {
    for (journal, disk) in DISKS.lock().iter_mut() {
        if path == journal && disk.bug != Some(Bug::NoDirectorySync) {
            disk.files = segments(journal.parent().unwrap());
        }
        if path.parent() == Some(journal.as_path()) && disk.bug != Some(Bug::NoFileSync) {
            disk.contents.insert(path.to_owned(), fs::read(path).unwrap());
        }
    }
}

/// Cuts the power after each of several syncs, across two segments and at each step of a drain. Returns the first loss.
fn first_loss(bug: Option<Bug>) -> Option<String> {
    let directory = tempfile::tempdir().unwrap();
    let journal = directory.path().canonicalize().unwrap().join("journal");
    let engine = open(directory.path());
    let files = segments(journal.parent().unwrap());
    DISKS.lock().insert(journal.clone(), Disk { bug, files, ..Disk::default() });
    for written in 1..=10 {
        put(&engine, &written.to_string());
        engine.sync().unwrap();
        if written > 2 && bug.is_none() {
            DRAIN_STEPS[written % DRAIN_STEPS.len()].reach(&engine);
        }

        let (left, disk) = (killed(&engine), DISKS.lock()[&journal].clone());
        segments(left.path()).iter().for_each(|file| fs::remove_file(file).unwrap());
        for file in &disk.files {
            let content = disk.contents.get(file).cloned().unwrap_or_default();
            fs::write(left.path().join("journal").join(file.file_name().unwrap()), content)
                .unwrap();
        }
        match try_open(left.path()).map(|found| keys(&found).len()) {
            Ok(found) if found == written => {}
            Ok(found) => return Some(format!("{found} of {written} rows are left")),
            Err(error) => return Some(error.to_string()),
        }
    }
    None
}

#[test]
fn a_synced_write_survives_the_loss_of_all_unsynced_files_and_bytes() {
    assert_eq!(first_loss(None), None);
}

#[test]
fn a_journal_without_its_fdatasync_is_caught() {
    assert_eq!(first_loss(Some(Bug::NoFileSync)).as_deref(), Some("0 of 1 rows are left"));
}

#[test]
fn a_journal_without_its_directory_sync_is_caught() {
    let loss = first_loss(Some(Bug::NoDirectorySync)).expect("the second segment is lost");
    assert!(loss.contains("000000000002.seg is missing"), "{loss}");
}

#[test]
fn after_a_failed_sync_no_unsynced_row_reaches_a_table() {
    let directory = tempfile::tempdir().unwrap();
    let journal = directory.path().canonicalize().unwrap().join("journal");
    let engine = open(directory.path());
    put(&engine, "a");
    engine.sync().unwrap();
    let segment = segments(directory.path()).remove(0);
    let synced = fs::read(&segment).unwrap();
    put(&engine, "drained");
    engine.store.drain().unwrap();
    put(&engine, "buffered");

    FAILING.lock().insert(journal.clone(), libc::EIO);
    assert_eq!(engine.sync().unwrap_err().kind, Kind::Io);
    FAILING.lock().remove(&journal);
    assert_eq!(engine.store.drain().unwrap_err().kind, Kind::Fatal);
    assert_eq!(keys(&engine), ["a", "buffered", "drained"], "reads go on");
    drop(engine);

    // The kernel has dropped the dirty pages.
    fs::write(segment, synced).unwrap();
    let found = open(directory.path());
    assert_eq!(keys(&found), ["a"]);
    assert_eq!(found.damage(), None);
}

#[test]
fn a_full_disk_keeps_the_buffered_rows_and_refuses_a_batch_before_the_journal() {
    let directory = tempfile::tempdir().unwrap();
    let tables = directory.path().canonicalize().unwrap().join("db");
    let mut engine = open(directory.path());
    let written: Vec<_> = (10..40).map(|key| key.to_string()).collect();
    put(&engine, &written[0]);
    engine.store.drain().unwrap();
    written[1..].iter().for_each(|key| put(&engine, key));

    FAILING.lock().insert(tables.clone(), libc::ENOSPC);
    assert_eq!(database::flush(&engine.store.db).unwrap_err().kind, Kind::Full);
    assert_eq!(engine.store.drain().unwrap_err().kind, Kind::Full);
    let (sequence, mut refused) = (engine.sequence(), Batch::new());
    refused.put(Column::Node, "refused", "1");
    assert_eq!(engine.write(refused).unwrap_err().kind, Kind::Full);
    assert_eq!(engine.sequence(), sequence);
    engine.sync().unwrap();
    engine.take_collector().round_with(0).unwrap();
    assert_eq!(keys(&engine), written);

    FAILING.lock().remove(&tables);
    wait_until("RocksDB resumes", || engine.store.try_drain());
    put(&engine, "unsynced");
    assert!(engine.store.buffer.held_bytes() > 0, "the buffer takes batches again");
    let left = killed(&engine);
    let found = open(left.path());
    assert_eq!(keys(&found)[..written.len()], written);
    assert_eq!((found.get(Column::Node, b"refused"), found.damage()), (Ok(None), None));
}
