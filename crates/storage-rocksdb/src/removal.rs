//! Notices that the store's files were deleted or replaced, and keeps its rows readable through the open files.
//!
//! ```text
//!   intact ── a file is missing or different ──▶ removed ── the next check, or a failure ──▶ writes go to memory
//! ```
//!
//! A node must write in order to read: it raises its clock bound, folds local writes and expires keys. But RocksDB
//! and the journal create files by path, so they would soon fail, or write into another store. The delay of one check
//! lets the writes in flight reach the journal, so that a store which was only moved can be put back.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use latitude_storage::{Batch, Column, Error, Kind, Layers, OnFailure, Result, Scan, Tier};
use parking_lot::Mutex;

use crate::Wait;
use crate::database::{Cursor, convert};
use crate::directory::{DATABASE, IDENTITY, JOURNAL, io_error};
use crate::journal::Journal;
use crate::marker::Marker;
use crate::status::Status;
use crate::store::Store;
use crate::ticker::Ticker;

/// RocksDB opens this many tables at its start, and the others at their first read (`kInitialLoadLimit`).
const TABLES_OPENED_AT_START: usize = 16;
/// A store can have thousands of tables and kept segments, so only one of this many checks looks for them all.
pub(crate) const CHECKS_PER_LISTING: u64 = 10;
/// The other checks cover this many segments, the newest. A journal has more only while it keeps logs for absent members.
pub(crate) const SEGMENTS_PER_CHECK: usize = 64;

pub(crate) struct Removal {
    /// Parts that keep their identity while the store is open. The handles prevent the reuse of their inodes.
    parts: Vec<(PathBuf, File)>,
    /// RocksDB replaces this file itself, so it only has to exist.
    current: PathBuf,
    journal: Arc<Journal>,
    status: Arc<Status>,
    checks: AtomicU64,
    evidence: OnceLock<String>,
    /// The journal got all writes that were in flight at the removal.
    is_settled: AtomicBool,
    in_memory: Mutex<Layers>,
}

impl Removal {
    pub(crate) fn new(store: &Store) -> Result<Self> {
        let open = |name: &str| {
            let path = store.directory.path().join(name);
            match File::open(&path) {
                Ok(file) => Ok((path, file)),
                Err(error) => Err(io_error(&path, "cannot be opened", &error)),
            }
        };
        Ok(Self {
            parts: [IDENTITY, Marker::NAME, DATABASE, JOURNAL]
                .into_iter()
                .map(open)
                .collect::<Result<_>>()?,
            current: store.directory.database().join("CURRENT"),
            journal: Arc::clone(&store.journal),
            status: Arc::clone(&store.status),
            checks: AtomicU64::new(0),
            evidence: OnceLock::new(),
            is_settled: AtomicBool::new(false),
            in_memory: Mutex::default(),
        })
    }

    /// See [`Engine::removal`](latitude_storage::Engine::removal).
    pub(crate) fn evidence(&self) -> Option<&str> {
        self.evidence.get().map(String::as_str)
    }

    /// See [`Engine::check_files`](latitude_storage::Engine::check_files).
    pub(crate) fn check(&self, store: &Store, wait: Wait) -> Result<()> {
        let Some(evidence) = self.evidence() else {
            let mut result = self.compare_files(SEGMENTS_PER_CHECK);
            if self.checks.fetch_add(1, Ordering::Relaxed).is_multiple_of(CHECKS_PER_LISTING)
                && result.is_ok()
                && self.evidence().is_none()
            {
                wait(&mut || {
                    result = self.find_missing_live_file(store).and(self.compare_files(usize::MAX));
                });
            }
            return result;
        };
        wait(&mut || {
            self.is_settled.fetch_or(store.sync().is_ok(), Ordering::SeqCst);
        });
        // This also stops the collector and the compactor.
        self.status.fail(Error::new(Kind::Io, evidence));
        Ok(())
    }

    /// Whether the store is removed, by a new look at its files. An operation may fail before the next check.
    pub(crate) fn is_proven(&self) -> bool {
        if self.evidence().is_none() {
            // The next check reports the error.
            let _ = self.compare_files(SEGMENTS_PER_CHECK);
        }
        self.evidence().is_some()
    }

    /// Filters out the failures that follow from a removal. They would end the process, and with it the open files.
    pub(crate) fn unless_removed(self: &Arc<Self>, report: OnFailure) -> OnFailure {
        let removal = Arc::downgrade(self);
        Box::new(move |error| {
            if !removal.upgrade().is_some_and(|removal| removal.is_proven()) {
                report(error);
            }
        })
    }

    /// Keeps a batch in memory that a removed store has rejected with `error`.
    pub(crate) fn absorb(&self, batch: Batch, error: Error) -> Result<()> {
        if !self.is_proven() {
            return Err(error);
        }
        // No later batch may reach RocksDB, where this one would hide it.
        self.status.fail(error);
        self.in_memory.lock().write(batch);
        Ok(())
    }

    /// The batches in memory. Take them before the view of RocksDB, which then has all earlier batches.
    pub(crate) fn layers(&self) -> Option<Layers> {
        self.evidence().map(|_| self.in_memory.lock().clone())
    }

    /// If the store failed with writes in flight, peers may rely on writes that its files lack. It then reports this
    /// count of durable writes, which the files never reach. So the peers reject them if they are put back.
    pub(crate) fn count_beyond_files(&self) -> Option<u64> {
        self.evidence()?;
        let lacks_writes = self.status.check().is_err() && !self.is_settled.load(Ordering::SeqCst);
        lacks_writes.then(|| self.journal.end().sequence + 1)
    }

    /// RocksDB deletes a table or manifest only after it has ceased to be live. So a missing one is proof only if it is
    /// still live afterwards.
    fn find_missing_live_file(&self, store: &Store) -> Result<()> {
        for path in live_files(store)? {
            let exists =
                path.try_exists().map_err(|error| io_error(&path, "cannot be checked", &error))?;
            if !exists && live_files(store)?.contains(&path) {
                self.evidence.get_or_init(|| format!("{} is missing", path.display()));
                break;
            }
        }
        Ok(())
    }

    /// Looks for the parts, and for this many of the newest segments.
    fn compare_files(&self, segments_max: usize) -> Result<()> {
        // A replay or a row may need each of these. The journal renames and deletes none of them while this is held,
        // even if it retires one meanwhile.
        let segments = self.journal.segments();
        let newest = segments.values().rev().take(segments_max);
        let newest = newest.filter_map(|segment| Some((&segment.path, segment.file.get()?)));
        let open = self.parts.iter().map(|(path, file)| (path, file)).chain(newest);
        let mut result = Ok(());
        for (path, file) in
            open.map(|(path, file)| (path, Some(file))).chain([(&self.current, None)])
        {
            match difference(path, file) {
                Ok(None) => {}
                Ok(Some(state)) => {
                    self.evidence.get_or_init(|| format!("{} is {state}", path.display()));
                    return Ok(());
                }
                Err(error) => result = Err(io_error(path, "cannot be checked", &error)),
            }
        }
        result
    }
}

/// The tables and the manifest that RocksDB uses now.
pub(crate) fn live_files(store: &Store) -> Result<Vec<PathBuf>> {
    let (manifest, database) = (current_manifest(store)?, store.directory.database());
    let tables = store.db.live_files().map_err(|error| convert(&error))?;
    let tables = tables.iter().map(|table| database.join(table.name.trim_start_matches('/')));
    Ok(tables.chain([manifest]).collect())
}

pub(crate) fn current_manifest(store: &Store) -> Result<PathBuf> {
    let current = store.directory.database().join("CURRENT");
    let name = fs::read_to_string(&current)
        .map_err(|error| io_error(&current, "cannot be read", &error))?;
    Ok(current.with_file_name(name.trim_end()))
}

/// How the file at `path` differs from the one that was opened there, if it does.
fn difference(path: &Path, opened: Option<&File>) -> io::Result<Option<&'static str>> {
    let found = match fs::metadata(path) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            return Ok(Some("missing"));
        }
        found => found?,
    };
    let Some(opened) = opened.map(File::metadata).transpose()? else { return Ok(None) };
    Ok(((found.dev(), found.ino()) != (opened.dev(), opened.ino())).then_some("a different file"))
}

/// Starts a thread that makes RocksDB open its tables, because only an open file outlasts its deletion.
pub(crate) fn start_opening_tables(store: Arc<Store>) -> Result<Ticker> {
    Ticker::start("storage-open", Duration::from_millis(1), move |ticks| open_tables(&store, ticks))
}

/// Reads the first and the last key of one table at each tick.
pub(crate) fn open_tables(store: &Store, ticks: impl Iterator<Item = ()>) {
    let tables = store.db.live_files().unwrap_or_default();
    if tables.len() <= TABLES_OPENED_AT_START {
        return;
    }
    for (table, ()) in tables.into_iter().zip(ticks) {
        let column =
            Column::ALL.into_iter().find(|column| column.name() == table.column_family_name);
        let Some(column) = column else { continue };
        for key in [table.start_key, table.end_key].into_iter().flatten() {
            let scan = Scan::between(&key[..], [&key[..], &[0]].concat());
            // Damage is left to the scrub.
            let _ =
                Cursor::new(&store.db, None, column, scan, Tier::Bulk).map(|_, _| Ok(())).next();
        }
    }
}
