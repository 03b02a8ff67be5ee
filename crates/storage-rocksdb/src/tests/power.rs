//! Simulates a power cut that keeps only the journal data that `fsync` and `fdatasync` have made durable.
//!
//! The test program defines both functions in place of the C library's. So it sees the real calls of the journal, and
//! can inject a bug by ignoring some of them.

#![expect(unsafe_code, reason = "it replaces two functions of the C library")]

use std::collections::BTreeMap;
use std::ffi::{c_int, c_long};
use std::fs;
use std::path::{Path, PathBuf};

use latitude_storage::Engine;
use parking_lot::Mutex;

use super::files::{keys, killed, open, put, segments, try_open};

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

/// Cuts the power after each of several syncs, across two segments. Returns the first loss.
fn first_loss(bug: Option<Bug>) -> Option<String> {
    let directory = tempfile::tempdir().unwrap();
    let journal = directory.path().canonicalize().unwrap().join("journal");
    let engine = open(directory.path());
    let files = segments(journal.parent().unwrap());
    DISKS.lock().insert(journal.clone(), Disk { bug, files, ..Disk::default() });
    for written in 1..=10 {
        put(&engine, &written.to_string());
        engine.sync().unwrap();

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
