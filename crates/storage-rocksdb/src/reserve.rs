//! A reserve of empty files, whose inodes let the store continue on a disk that has no others.
//!
//! ```text
//!   reserve/ ── rename ──▶ a segment of the journal
//!       │ ▲
//!       │ └──── refill, once RocksDB needs no files ────┐
//!       └────── delete, just before it needs some ──▶ free inodes ──▶ flushes, compactions, a start
//! ```
//!
//! RocksDB creates its files itself, so their inodes must be free for a moment. The program that has used up the others
//! may take these too. So they are freed as late as possible, and only if it does not take a first few at once.
//!
//! XFS can exceed its limit of inodes. It then reports none as free, although those of deleted files can be used again. So
//! a report of none is checked by creating a file.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use latitude_storage::Result;
use parking_lot::Mutex;

use crate::directory::{free_inodes, io_error};
use crate::store::Store;
use crate::ticker::Ticker;

pub(crate) const NAME: &str = "reserve";
const INTERVAL: Duration = Duration::from_millis(250);
/// The files of a flush: a table for each column family, and a new manifest with its pointer.
const FLUSH_FILES: u64 = 8;
/// The files of a flush and a compaction that run at the same time.
const LOAN_FILES: u64 = 2 * FLUSH_FILES;
/// One part in this many of the reserve is never lent. It stays for the journal and the next start.
const KEPT_DIVISOR: u64 = 4;
/// This many inodes are freed first. A program that creates a file now and then may take one, but not all ...
const PROBE_FILES: u64 = 3;
/// ... within this time.
const PROBE: Duration = Duration::from_millis(20);
/// After another program has taken them all, none is freed for this many rounds.
const PAUSED_ROUNDS: u32 = 40;

pub(crate) struct Reserve {
    path: PathBuf,
    /// The store's directory, for the statistics of its file system.
    store: File,
    /// The number of files in a complete reserve.
    size: u64,
    /// Returns the free inodes that the file system of a directory reports.
    pub(crate) report: fn(&File) -> u64,
    /// See [`Self::is_needed`].
    is_needed: AtomicBool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The number of files. Their names are the numbers below it.
    held: u64,
    /// The number of files that were deleted and not replaced, since a file could last not be created.
    freed: u64,
    loans: u32,
    paused_rounds: u32,
}

/// The reserve leaves some inodes free until this is dropped.
pub(crate) struct Loan<'a>(&'a Reserve);

impl Drop for Loan<'_> {
    fn drop(&mut self) {
        self.0.state.lock().loans -= 1;
    }
}

impl Reserve {
    /// Finds the reserve of the store in a directory. Changes no file.
    pub(crate) fn open(store: &Path, size: u64) -> Result<Self> {
        let handle = File::open(store).map_err(|e| io_error(store, "cannot be opened", &e))?;
        let reserve = Self {
            path: store.join(NAME),
            store: handle,
            size,
            report: reported_inodes,
            is_needed: AtomicBool::new(false),
            state: Mutex::default(),
        };
        let held = (0..size).take_while(|number| reserve.file(*number).exists()).count();
        reserve.state.lock().held = held as u64;
        Ok(reserve)
    }

    /// The number of files that the reserve lacks.
    pub(crate) fn missing(&self) -> u64 {
        self.size - self.state.lock().held
    }

    /// Whether the last round found so few inodes that a flush may need a loan. Makes no system call.
    pub(crate) fn is_needed(&self) -> bool {
        self.is_needed.load(Ordering::Relaxed)
    }

    /// Frees inodes for a flush or a compaction, if the disk lacks them. `None`: that job would fail.
    pub(crate) fn lend(&self) -> Option<Loan<'_>> {
        self.lend_probing(wait_for_other_programs)
    }

    /// Like [`Self::lend`]. On a disk without any, `wait` runs after the first inodes are freed.
    pub(crate) fn lend_probing(&self, wait: impl FnOnce()) -> Option<Loan<'_>> {
        let mut state = self.state.lock();
        self.release(&mut state, LOAN_FILES, self.size / KEPT_DIVISOR, wait);
        (self.free(&mut state) >= FLUSH_FILES).then(|| {
            state.loans += 1;
            Loan(self)
        })
    }

    /// Frees up to the whole reserve, because the replay of the journal may flush several times.
    pub(crate) fn release_for_start(&self) {
        self.release(&mut self.state.lock(), self.size, 0, wait_for_other_programs);
    }

    /// Moves an empty file to `path`. No other program can take its inode.
    pub(crate) fn move_file_to(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        state.held = state.held.checked_sub(1).ok_or(io::ErrorKind::StorageFull)?;
        fs::rename(self.file(state.held), path)?;
        // If a crash brought the old name back, two segments could get the same file.
        File::open(&self.path)?.sync_all()
    }

    /// Leaves inodes free while there is a loan or RocksDB `is_busy`, and refills the reserve with all others.
    fn adjust(&self, is_busy: impl FnOnce() -> bool) {
        let mut state = self.state.lock();
        state.paused_rounds = state.paused_rounds.saturating_sub(1);
        let has_plenty = || (self.report)(&self.store) >= 2 * LOAN_FILES;
        if state.held == self.size && has_plenty() {
            return self.is_needed.store(false, Ordering::Relaxed);
        }
        // Under the lock, so that no loan can start a job and end in between.
        let wanted = if state.loans > 0 || is_busy() { LOAN_FILES } else { 0 };
        self.release(&mut state, wanted, self.size / KEPT_DIVISOR, wait_for_other_programs);
        while state.held < self.size
            && self.free(&mut state) > wanted
            && self.create(state.held).is_ok()
        {
            state.held += 1;
            state.freed = state.freed.saturating_sub(1);
        }
        self.is_needed.store(!has_plenty(), Ordering::Relaxed);
    }

    /// Deletes files until `wanted` inodes are free, or only `kept` files are left.
    fn release(&self, state: &mut State, wanted: u64, kept: u64, wait: impl FnOnce()) {
        let before = self.free(state);
        if before >= wanted || state.held <= kept || state.paused_rounds > 0 {
            return;
        }
        // A program that takes each inode at once would have left none.
        if before == 0 && self.delete(state, PROBE_FILES, kept) > 0 {
            wait();
            if self.free(state) == 0 {
                state.paused_rounds = PAUSED_ROUNDS;
                return;
            }
        }
        let missing = wanted.saturating_sub(self.free(state));
        self.delete(state, missing, kept);
    }

    /// Deletes up to `count` files, and leaves `kept`. Returns how many still existed: an operator may have deleted some.
    fn delete(&self, state: &mut State, count: u64, kept: u64) -> usize {
        let numbers = state.held.saturating_sub(count).max(kept)..state.held;
        state.held = numbers.start;
        let deleted =
            numbers.rev().filter(|number| fs::remove_file(self.file(*number)).is_ok()).count();
        state.freed += deleted as u64;
        deleted
    }

    fn create(&self, number: u64) -> io::Result<()> {
        // Not recursively, which would bring back a deleted store.
        match DirBuilder::new().mode(0o700).create(&self.path) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
        File::options().append(true).create(true).mode(0o600).open(self.file(number)).map(drop)
    }

    /// The free inodes of the disk. If it reports none but has some, these are taken to be the ones that the reserve has freed.
    fn free(&self, state: &mut State) -> u64 {
        let reported = (self.report)(&self.store);
        if reported > 0 || state.freed == 0 {
            return reported;
        }
        if self.create(state.held).and_then(|()| fs::remove_file(self.file(state.held))).is_err() {
            state.freed = 0;
        }
        state.freed
    }

    fn file(&self, number: u64) -> PathBuf {
        self.path.join(number.to_string())
    }
}

/// The maximum if the number is unknown.
fn reported_inodes(directory: &File) -> u64 {
    let stat = rustix::fs::fstatvfs(directory).ok();
    stat.and_then(|stat| free_inodes(stat.f_files, stat.f_favail)).unwrap_or(u64::MAX)
}

#[expect(clippy::disallowed_methods, reason = "this is the adapter behind the port")]
fn wait_for_other_programs() {
    std::thread::sleep(PROBE);
}

/// Starts a thread that runs one round per interval. The collector's thread may itself wait for a flush.
pub(crate) fn start(store: Arc<Store>) -> Result<Ticker> {
    Ticker::start("storage-reserve", INTERVAL, move |ticks| ticks.for_each(|()| round(&store)))
}

/// Deletes files of the reserve, so that RocksDB's background flushes and compactions find free inodes. Refills the
/// reserve later.
pub(crate) fn round(store: &Store) {
    // The path of a failed store may belong to another one.
    if store.status.check().is_ok() {
        store.reserve.adjust(|| store.is_busy());
    }
}
