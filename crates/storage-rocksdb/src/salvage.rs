//! Reads a store that may be damaged, without changing it.
//!
//! RocksDB is opened read-only, and the journal is replayed into memory. Scans skip unreadable rows and record them,
//! so they never fail.

pub(crate) mod skip;

use std::fs::File;
use std::os::unix::fs::symlink;
use std::path::Path;

use bytes::Bytes;
use latitude_storage::{Column, Error, Kind, Layered, Result, Rows, Scan, Tier, View};
use parking_lot::Mutex;
use rocksdb::DB;
use tempfile::TempDir;

use crate::checkpoint::{self, Gate};
use crate::database::{Cursor, convert};
use crate::directory::{self, io_error};
use crate::journal::{self, Segment, Segments, Stored};
use crate::marker::Marker;
use crate::options::is_transient;
use crate::{Copies, Options};

/// A stopped store, open for reading. No node can start on it meanwhile.
pub struct SalvagedStore {
    rows: Layered<Tables>,
    problems: Vec<String>,
    _lock: File,
}

/// Adjacent rows that cannot be read.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Unreadable {
    /// Their column.
    pub column: Column,
    /// The last row of the scan before them.
    pub after: Option<Bytes>,
    /// Its first row after them.
    pub before: Option<Bytes>,
    /// The error.
    pub cause: String,
}

/// The rows that RocksDB has flushed.
struct Tables {
    db: DB,
    segments: Segments,
    unreadable: Mutex<Vec<Unreadable>>,
    /// The directory of `db`, if that had to be rebuilt.
    _rebuilt: Option<TempDir>,
}

impl SalvagedStore {
    /// Opens the store at `path`.
    ///
    /// # Errors
    /// It is not a store, a node runs on it, or none of its tables can be read.
    pub fn open(path: &Path) -> Result<Self> {
        let lock = directory::lock_for_salvage(path)?;
        let (options, mut problems) = (Options::default(), Vec::new());
        let copies = Copies::of(path);
        if !copies.list().is_empty() {
            problems.push(format!("the store has dropped damaged data, so whole ranges or recent writes may be missing: also salvage the stores in {}", copies.path().display()));
        }
        let database = path.join(directory::DATABASE);
        let (db, rebuilt) = match open_whole(&database, &options) {
            Ok(db) => (db, None),
            Err(error) => {
                let (db, rebuilt) = rebuild(&database, &options).map_err(|cause| {
                    let message = format!(
                        "{}; a repair in a temporary directory (TMPDIR) failed too: {cause}",
                        error.message
                    );
                    Error::new(error.kind, message)
                })?;
                problems.push(format!(
                    "the tables were read one by one, so any key may be missing or have an old value: {}",
                    error.message
                ));
                (db, Some(rebuilt))
            }
        };
        Ok(Self::over(db, path, lock, rebuilt, problems))
    }

    /// Replays the journal of the store at `path` over its tables, which `db` has open.
    pub(crate) fn over(
        db: DB,
        path: &Path,
        lock: File,
        rebuilt: Option<TempDir>,
        mut problems: Vec<String>,
    ) -> Self {
        // A store of format 1 has neither a checkpoint nor a journal.
        let (checkpoint, segments) =
            (checkpoint::newest(&db), Segment::list(&path.join(directory::JOURNAL)));
        let tables = Tables {
            db,
            segments: segments.clone().unwrap_or_default(),
            unreadable: Mutex::default(),
            _rebuilt: rebuilt,
        };
        let mut rows = Layered::new(tables);
        match (checkpoint, segments) {
            (Ok(Some(checkpoint)), Ok(segments)) => {
                let synced = Marker::read(path);
                let apply = |batch: &_| rows.write(Clone::clone(batch));
                problems.extend(journal::salvage(
                    &segments,
                    checkpoint,
                    synced,
                    Options::default().segment_bytes,
                    apply,
                ));
            }
            (Ok(None), Err(_)) => {}
            (Ok(None), Ok(segments)) if segments.is_empty() => {}
            (Ok(None), Ok(_)) => {
                problems.push("the newest writes are missing: the journal has no checkpoint".into())
            }
            (Err(error), _) | (_, Err(error)) => {
                problems.push(format!("the newest writes are missing: {}", error.message));
            }
        }
        Self { rows, problems, _lock: lock }
    }

    /// The damage that was found when the store was opened.
    pub fn problems(&self) -> &[String] {
        &self.problems
    }

    /// The rows that scans have skipped since the last call.
    pub fn take_unreadable(&self) -> Vec<Unreadable> {
        std::mem::take(&mut self.rows.below().unreadable.lock())
    }
}

impl View for SalvagedStore {
    fn get(&self, column: Column, key: &[u8]) -> Result<Option<Bytes>> {
        self.rows.get(column, key)
    }

    /// Only ascending scans are supported.
    fn scan(&self, column: Column, scan: Scan) -> Rows<'_> {
        assert!(!scan.reverse, "salvage scans in ascending order");
        self.rows.scan(column, scan)
    }
}

/// Opens the database read-only, if it has all its files.
fn open_whole(database: &Path, options: &Options) -> Result<DB> {
    let existing = DB::list_cf(&options.database(), database).map_err(|error| convert(&error))?;
    let families =
        options.damaged_columns().into_iter().chain([checkpoint::family(options, Gate::default())]);
    let families = families.filter(|family| existing.iter().any(|name| name == family.name()));
    let db = DB::open_cf_descriptors_read_only(&options.database(), database, families, false);
    let db = db.map_err(|error| convert(&error))?;
    for table in db.live_files().map_err(|error| convert(&error))? {
        let path = database.join(table.name.trim_start_matches('/'));
        path.metadata().map_err(|error| io_error(&path, "cannot be read", &error))?;
    }
    Ok(db)
}

/// Lets RocksDB build a new manifest from the readable tables, in a temporary directory with links to them.
fn rebuild(database: &Path, options: &Options) -> std::io::Result<(DB, TempDir)> {
    let links = tempfile::tempdir()?;
    for entry in database.canonicalize()?.read_dir()? {
        let entry = entry?;
        if entry
            .path()
            .extension()
            .is_some_and(|extension| extension == "sst" || extension == "log")
        {
            symlink(entry.path(), links.path().join(entry.file_name()))?;
        }
    }
    DB::repair(&options.database(), links.path()).map_err(std::io::Error::other)?;
    Ok((open_whole(links.path(), options).map_err(std::io::Error::other)?, links))
}

impl Tables {
    fn value(&self, column: Column, row: &[u8]) -> Result<Bytes> {
        match if is_transient(column) { Stored::decode(row)? } else { Stored::Value(row) } {
            Stored::Value(value) => Ok(Bytes::copy_from_slice(value)),
            Stored::Pointer(pointer) => journal::read_synced(&self.segments, &pointer),
            Stored::Lost => Err(Error::new(Kind::Corrupt, "a value was damaged in the journal")),
        }
    }

    /// The rows of a span, up to the first damaged block.
    fn rows(
        &self,
        column: Column,
        scan: Scan,
    ) -> impl Iterator<Item = Result<(Bytes, Result<Bytes>)>> {
        Cursor::new(&self.db, None, column, scan, Tier::Bulk)
            .map(move |key, row| Ok((Bytes::copy_from_slice(key), self.value(column, row))))
    }
}

impl View for Tables {
    fn get(&self, column: Column, key: &[u8]) -> Result<Option<Bytes>> {
        let Some(family) = self.db.cf_handle(column.name()) else { return Ok(None) };
        let row = self.db.get_pinned_cf(family, key).map_err(|error| convert(&error))?;
        row.map(|row| self.value(column, &row)).transpose()
    }

    fn scan(&self, column: Column, scan: Scan) -> Rows<'_> {
        if self.db.cf_handle(column.name()).is_none() {
            return Box::new(std::iter::empty());
        }
        let Scan { start, end, .. } = scan;
        let from = move |start: &[u8]| {
            self.rows(column, Scan { start: start.to_vec(), end: end.clone(), reverse: false })
        };
        let (mut rows, mut position, mut after) = (Some(from(&start)), start.clone(), None);
        Box::new(std::iter::from_fn(move || {
            let mut cause = None;
            let found = loop {
                let Some(next) = rows.as_mut().and_then(Iterator::next) else { break None };
                let error = match next {
                    Ok((key, value)) => {
                        position = [&key[..], &[0]].concat();
                        match value {
                            Ok(value) => break Some((key, value)),
                            Err(error) => error,
                        }
                    }
                    Err(error) => {
                        let is_readable =
                            |key: &[u8]| from(key).next().is_none_or(|row| row.is_ok());
                        rows = skip::first_readable(&position, is_readable).map(|key| from(&key));
                        error
                    }
                };
                cause.get_or_insert(error.message);
            };
            let before = found.as_ref().map(|(key, _)| key.clone());
            if let Some(cause) = cause {
                let (after, before) = (after.clone(), before.clone());
                self.unreadable.lock().push(Unreadable { column, after, before, cause });
            }
            after = before;
            found.map(Ok)
        }))
    }
}
