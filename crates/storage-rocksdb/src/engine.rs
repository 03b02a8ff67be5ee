//! The engine.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

use bytes::Bytes;
use latitude_storage::key::Span;
use latitude_storage::{
    Batch, Column, Damage, Done, Engine, Error, Kind, Result, Rows, Scan, SetName, Staging, View,
    Write,
};
use latitude_types::StoreId;
use rocksdb::{
    ColumnFamily, DB, ErrorKind, IteratorMode, ReadOptions, Snapshot, WriteBatch, WriteOptions,
    properties,
};

use crate::Options;
use crate::directory::{Directory, io_error};
use crate::marker::{Marker, Trail};
use crate::options::is_transient;
use crate::staging::StagingArea;

/// The longest time until a sync is noted in the marker.
const NOTE_INTERVAL: Duration = Duration::from_secs(1);

/// The most that RocksDB adds to a batch for each write, and for its header; bytes.
const FRAMING_LEN: usize = 12;

/// Runs an operation that may take long.
pub type Wait = fn(&mut dyn FnMut());

/// A store on disk. See the crate's documentation.
///
/// Dropping it notes how far it is synced and closes RocksDB; it syncs nothing. A running replacement keeps
/// RocksDB open until it ends.
pub struct RocksEngine {
    db: Arc<DB>,
    staging: StagingArea,
    options: Options,
    /// One sync at a time: the kernel reports a failure only once, so another sync of the same file just
    /// afterwards would succeed.
    syncing: Mutex<()>,
    noter: Noter,
    trail: Trail,
    /// The last write that was found when it was opened.
    recovered: u64,
    damage: Option<Damage>,
    wait: Wait,
    /// The last field, so that the lock is released after RocksDB is closed.
    directory: Arc<Directory>,
}

impl RocksEngine {
    /// Opens the store at `path`. If there is none: [`Kind::Format`].
    pub fn open(path: impl AsRef<Path>, options: &Options) -> Result<Self> {
        Self::open_in(Directory::open(path.as_ref())?, options)
    }

    /// Opens the store at `path`, or creates one with the id `new` in a directory that is missing or empty.
    /// [`Self::store_id`] tells which.
    pub fn open_or_create(path: impl AsRef<Path>, new: StoreId, options: &Options) -> Result<Self> {
        Self::open_in(Directory::open_or_create(path.as_ref(), new)?, options)
    }

    /// The store's id, chosen when it was created.
    pub fn store_id(&self) -> StoreId {
        self.directory.store()
    }

    /// The number of writes that the store ever received, in RocksDB's count: each write of a batch counts.
    pub fn sequence(&self) -> u64 {
        self.db.latest_sequence_number()
    }

    /// Uses `wait` to run writes that wait for a stalled store, which may take as long as the disk is full.
    /// By default they run on the calling thread.
    pub fn wait_by(self, wait: Wait) -> Self {
        Self { wait, ..self }
    }

    fn convert_batch(&self, batch: &Batch) -> WriteBatch {
        let framing = (batch.len() + 1) * FRAMING_LEN;
        let mut writes = WriteBatch::with_capacity_bytes(batch.byte_size() + framing);
        for write in batch {
            match write {
                Write::Put { column, key, value } => {
                    writes.put_cf(self.column(*column), key, value);
                }
                Write::Delete { column, key } => writes.delete_cf(self.column(*column), key),
                Write::DeleteRange { column, start, end } => {
                    writes.delete_range_cf(self.column(*column), start, end);
                }
            }
        }
        writes
    }

    /// Makes a column flush its memory, which starts a new log file.
    #[cfg(test)]
    pub(crate) fn begin_log_file(&self, column: Column) {
        self.db.flush_cf(self.column(column)).expect("the disk of the tests has room");
    }

    fn open_in(directory: Directory, options: &Options) -> Result<Self> {
        let (db, incomplete) = open_database(&directory, options)?;
        // Blocks of files that were compacted away leave the cache, which would else fill up even with little data.
        // The crate has no setter for this option.
        let base = db.cf_handle(Column::Base.name()).expect("it was opened with the database");
        // After a failure, on a full disk say, the store only uses more of its cache.
        let _ = db.set_options_cf(base, &[("uncache_aggressiveness", "300")]);
        let (marker, synced) = Marker::open(directory.path()).map_err(|error| {
            let path = directory.path().display();
            Error::new(Kind::Io, format!("{path}: the marker cannot be read: {error}"))
        })?;
        let recovered = db.latest_sequence_number();
        let damage = match synced {
            _ if incomplete.is_some() => incomplete,
            None => Some(Damage::MarkerUnreadable),
            Some(synced) if recovered < synced => Some(Damage::WritesMissing { recovered, synced }),
            Some(_) => None,
        };
        let trail = marker.trail();
        let noter = Noter::start(marker)?;
        let staging = StagingArea::new(directory.path());
        let (db, directory, options) = (Arc::new(db), Arc::new(directory), options.clone());
        Ok(Self {
            db,
            staging,
            options,
            syncing: Mutex::new(()),
            noter,
            trail,
            recovered,
            damage,
            wait: |write| write(),
            directory,
        })
    }

    fn column(&self, column: Column) -> &ColumnFamily {
        self.db.cf_handle(column.name()).expect("every column was opened with the database")
    }
}

impl View for RocksEngine {
    fn get(&self, column: Column, key: &[u8]) -> Result<Option<Bytes>> {
        let value = self.db.get_pinned_cf(self.column(column), key);
        Ok(value.map_err(|error| convert(&error))?.map(|value| Bytes::copy_from_slice(&value)))
    }

    fn scan(&self, column: Column, scan: Scan) -> Rows<'_> {
        let Some((bounds, mode)) = bounds(column, scan) else {
            return Box::new(std::iter::empty());
        };
        Box::new(self.db.iterator_cf_opt(self.column(column), bounds, mode).map(row))
    }
}

impl Engine for RocksEngine {
    fn write(&self, batch: Batch) -> Result<()> {
        self.noter.status.check()?;
        if batch.is_empty() {
            return Ok(());
        }
        // Writes to the log's buffer, without a system call: only `sync` makes it durable.
        let mut options = WriteOptions::default();
        options.set_sync(false);
        options.set_no_slowdown(true);
        let mut written = self.db.write_opt(self.convert_batch(&batch), &options);
        if written.as_ref().is_err_and(|error| error.kind() == ErrorKind::Incomplete) {
            // Nothing was written: the store is stalled until it has flushed its memory.
            options.set_no_slowdown(false);
            (self.wait)(&mut || {
                written = self.db.write_opt(self.convert_batch(&batch), &options);
            });
        }
        written.map_err(|error| {
            let error = convert(&error);
            if error.kind == Kind::Full { error } else { self.noter.status.fail(error) }
        })
    }

    fn sync(&self) -> Result<()> {
        let _one_at_a_time = self.syncing.lock().unwrap_or_else(PoisonError::into_inner);
        self.noter.status.check()?;
        // Read before the sync, which may miss later writes.
        let sequence = self.db.latest_sequence_number();
        self.db.flush_wal(true).map_err(|error| self.noter.status.fail(convert(&error)))?;
        self.noter.status.synced.fetch_max(sequence, Ordering::Release);
        // If this fails, the marker still has what was durable a second ago.
        let _ = self.trail.note(sequence);
        Ok(())
    }

    fn snapshot(&self) -> Box<dyn View + '_> {
        Box::new(RocksSnapshot { engine: self, snapshot: self.db.snapshot() })
    }

    fn stage(&self, set: SetName, column: Column, spans: Vec<Span>) -> Result<Box<dyn Staging>> {
        self.noter.status.check()?;
        let options = self.options.staged(column);
        self.staging.stage(set, column, spans, options, self.options.staged_file_bytes)
    }

    fn staged(&self) -> Result<Vec<SetName>> {
        self.staging.staged()
    }

    fn replace(&self, set: SetName, done: Done) {
        match self.noter.status.check() {
            Ok(()) => {
                let directory = Arc::clone(&self.directory);
                self.staging.replace(set, Arc::clone(&self.db), directory, done);
            }
            Err(error) => done(Err(error)),
        }
    }

    fn discard(&self, set: SetName) -> Result<()> {
        self.staging.discard(set)
    }

    fn reclaim(&self, column: Column, span: Span) {
        // Before this returns: the caller may write new rows in the span afterwards.
        delete_files(&self.db, column, &span);
        let (db, directory) = (Arc::clone(&self.db), Arc::clone(&self.directory));
        let reclaiming = move || {
            if let Some(column) = db.cf_handle(column.name()) {
                db.compact_range_cf(column, Some(&span.start), Some(&span.end));
            }
            drop((db, directory));
        };
        // If this fails, a later compaction does the same.
        let _ = Builder::new().name("storage-reclaim".into()).spawn(reclaiming);
    }

    fn damage(&self) -> Option<&Damage> {
        self.damage.as_ref()
    }

    fn durable(&self) -> u64 {
        self.recovered.max(self.noter.status.synced.load(Ordering::Acquire))
    }

    fn made_at(&self) -> Option<u64> {
        self.directory.made_at()
    }

    fn free_space(&self) -> Result<u64> {
        self.directory.free_space()
    }

    fn total_space(&self) -> Result<u64> {
        self.directory.total_space()
    }

    fn size_of(&self, column: Column, span: &Span) -> u64 {
        let range = rocksdb::Range::new(&span.start, &span.end);
        self.db.get_approximate_sizes_cf(self.column(column), &[range]).iter().sum()
    }

    /// The data in memory, and one compaction.
    fn room_needed(&self) -> u64 {
        let sum = |property| -> u64 {
            let columns = Column::ALL.into_iter().map(|column| self.column(column));
            let values = columns.filter_map(|c| self.db.property_int_value_cf(c, property).ok()?);
            values.sum()
        };
        let compacted = sum(properties::LIVE_SST_FILES_SIZE).min(Options::COMPACTION_BYTES_MAX);
        sum(properties::SIZE_ALL_MEM_TABLES) + compacted
    }
}

/// Removes files that contain only rows of the span.
fn delete_files(db: &DB, column: Column, span: &Span) {
    let Some(column) = db.cf_handle(column.name()) else { return };
    // For RocksDB the upper bound is a key that is deleted as well.
    let mut last = span.end.clone();
    match last.pop() {
        Some(0) | None => {}
        Some(byte) => last.extend([byte - 1, 0xff, 0xff]),
    }
    if span.start < last {
        // After a failure the rows are still deleted, but use space.
        let _ = db.delete_file_in_range_cf(column, &span.start, &last);
    }
}

/// Opens the database; if a part of its log is missing, without that part.
fn open_database(directory: &Directory, options: &Options) -> Result<(DB, Option<Damage>)> {
    let path = directory.database();
    let mut database = options.database();
    let error = match DB::open_cf_descriptors(&database, &path, options.columns()) {
        Ok(db) => return Ok((db, None)),
        Err(error) => error,
    };
    // RocksDB's C interface passes no subcode, only text: that of `WalSet::CheckWals`.
    if error.kind() != ErrorKind::Corruption || !error.as_ref().contains("WAL") {
        return Err(convert(&error));
    }
    // The next opening has nothing to compare the log with, so the marker must tell it.
    Marker::spoil(directory.path()).map_err(|error| {
        io_error(directory.path(), "does not let its marker be written", &error)
    })?;
    database.set_track_and_verify_wals_in_manifest(false);
    let db = DB::open_cf_descriptors(&database, &path, options.columns());
    let incomplete = Damage::LogIncomplete(error.to_string());
    Ok((db.map_err(|error| convert(&error))?, Some(incomplete)))
}

struct RocksSnapshot<'a> {
    engine: &'a RocksEngine,
    snapshot: Snapshot<'a>,
}

impl View for RocksSnapshot<'_> {
    fn get(&self, column: Column, key: &[u8]) -> Result<Option<Bytes>> {
        let value = self.snapshot.get_pinned_cf(self.engine.column(column), key);
        Ok(value.map_err(|error| convert(&error))?.map(|value| Bytes::copy_from_slice(&value)))
    }

    fn scan(&self, column: Column, scan: Scan) -> Rows<'_> {
        let Some((bounds, mode)) = bounds(column, scan) else {
            return Box::new(std::iter::empty());
        };
        Box::new(self.snapshot.iterator_cf_opt(self.engine.column(column), bounds, mode).map(row))
    }
}

/// Converts a scan for RocksDB; `None` if it is empty. RocksDB gets the bounds so that it need not skip
/// deleted rows beyond them.
fn bounds(column: Column, scan: Scan) -> Option<(ReadOptions, IteratorMode<'static>)> {
    if scan.is_empty() {
        return None;
    }
    let mut options = ReadOptions::default();
    options.fill_cache(!is_transient(column));
    if !scan.start.is_empty() {
        options.set_iterate_lower_bound(scan.start);
    }
    if let Some(end) = scan.end {
        options.set_iterate_upper_bound(end);
    }
    Some((options, if scan.reverse { IteratorMode::End } else { IteratorMode::Start }))
}

/// A row as RocksDB returns it.
type RocksRow = Result<(Box<[u8]>, Box<[u8]>), rocksdb::Error>;

fn row(row: RocksRow) -> Result<(Bytes, Bytes)> {
    row.map(|(key, value)| (key.into(), value.into())).map_err(|error| convert(&error))
}

pub(crate) fn convert(error: &rocksdb::Error) -> Error {
    Error::new(kind_of(error.kind(), error.as_ref()), format!("RocksDB: {error}"))
}

fn kind_of(kind: ErrorKind, message: &str) -> Kind {
    // RocksDB's C interface passes no subcode, only text: that of `Status::NoSpace`.
    if message.contains("No space left on device") {
        return Kind::Full;
    }
    match kind {
        ErrorKind::Corruption => Kind::Corrupt,
        _ => Kind::Io,
    }
}

/// The state of the store since it was opened; shared with the noting thread.
#[derive(Default)]
struct Status {
    /// Everything up to here is durable; 0 before the first sync.
    synced: AtomicU64,
    /// The failure after which no more writes or syncs are allowed.
    failure: OnceLock<Error>,
}

impl Status {
    fn check(&self) -> Result<()> {
        match self.failure.get() {
            None => Ok(()),
            Some(first) => {
                let message = format!("the store has failed and must be opened again ({first})");
                Err(Error::new(Kind::Fatal, message))
            }
        }
    }

    /// Stops the store because of `error`, which it returns.
    fn fail(&self, error: Error) -> Error {
        // Only the first failure counts.
        let _ = self.failure.set(error.clone());
        error
    }
}

/// A thread that notes in the marker, once a second, how far the store is synced. This includes the last sync
/// before an idle time, which no later sync would note.
struct Noter {
    status: Arc<Status>,
    /// Dropped to end the thread.
    end: Option<mpsc::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Noter {
    fn start(marker: Marker) -> Result<Self> {
        let status = Arc::new(Status::default());
        let (end, ended) = mpsc::channel();
        let shared = status.clone();
        // A tick each second, and one at the end.
        let mut over = false;
        let ticks = std::iter::from_fn(move || {
            if over {
                return None;
            }
            over = ended.recv_timeout(NOTE_INTERVAL) != Err(RecvTimeoutError::Timeout);
            Some(())
        });
        let run = move || note_at(ticks, &shared, marker);
        let thread = Builder::new().name("storage-marker".into()).spawn(run).map_err(|error| {
            Error::new(Kind::Io, format!("the marker's thread does not start: {error}"))
        })?;
        Ok(Self { status, end: Some(end), thread: Some(thread) })
    }
}

/// Notes at each tick what has been synced since the previous one.
fn note_at(ticks: impl Iterator<Item = ()>, status: &Status, mut marker: Marker) {
    let mut noted = 0;
    for () in ticks {
        let synced = status.synced.load(Ordering::Acquire);
        if synced <= noted || status.check().is_err() {
            continue;
        }
        noted = synced;
        if let Err(error) = marker.note(synced) {
            status.fail(Error::new(Kind::Io, format!("the marker cannot be written: {error}")));
        }
    }
}

impl Drop for Noter {
    fn drop(&mut self) {
        self.end = None;
        if let Some(thread) = self.thread.take() {
            // A panic of the thread was already reported, and there is nothing left to note.
            let _ = thread.join();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_disk_is_told_from_a_broken_one() {
        let full = "IO error: No space left on device: While appending to file: 000004.log";
        assert_eq!(kind_of(ErrorKind::IOError, full), Kind::Full);
        let broken = "IO error: While fdatasync: 000004.log: Input/output error";
        assert_eq!(kind_of(ErrorKind::IOError, broken), Kind::Io);
        assert_eq!(kind_of(ErrorKind::Corruption, "Corruption: block checksum"), Kind::Corrupt);
    }

    #[test]
    fn each_tick_notes_what_was_synced_before_it() {
        let directory = tempfile::tempdir().unwrap();
        Marker::create(directory.path()).unwrap();
        let noted = || Marker::open(directory.path()).unwrap().1;
        let status = Status::default();
        let mut tick = 0;
        let ticks = std::iter::from_fn(|| {
            assert_eq!(noted(), Some([0, 0, 5, 5][tick]));
            status.synced.store([0, 5, 5, 9][tick], Ordering::Release);
            tick += 1;
            (tick <= 3).then_some(())
        });
        note_at(ticks, &status, Marker::open(directory.path()).unwrap().0);
        assert_eq!(noted(), Some(5), "synced after the last tick");
    }

    #[test]
    fn a_marker_that_cannot_be_written_stops_the_store() {
        let directory = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink("/dev/full", directory.path().join(Marker::NAME)).unwrap();
        let (marker, synced) = Marker::open(directory.path()).unwrap();
        assert_eq!(synced, None);
        let status = Status::default();
        status.synced.store(5, Ordering::Release);
        note_at([()].into_iter(), &status, marker);
        assert_eq!(status.check().unwrap_err().kind, Kind::Fatal);
    }

    #[test]
    fn a_write_to_a_stalled_store_waits_where_it_is_told_to() {
        static STALLED: Mutex<Option<Arc<DB>>> = Mutex::new(None);
        fn set_files_max(db: &DB, files: &str) {
            let column = db.cf_handle(Column::Base.name()).unwrap();
            let options = ["level0_slowdown_writes_trigger", "level0_stop_writes_trigger"];
            db.set_options_cf(column, &options.map(|option| (option, files))).unwrap();
        }
        let directory = tempfile::tempdir().unwrap();
        let engine =
            RocksEngine::open_or_create(directory.path(), StoreId([1; 16]), &Options::default())
                .unwrap()
                .wait_by(|write| {
                    let db = STALLED.lock().unwrap().take().expect("one write waits");
                    set_files_max(&db, "36");
                    write();
                });
        let put = |key: &'static str| {
            let mut batch = Batch::new();
            batch.put(Column::Base, key, "1");
            engine.write(batch).unwrap();
        };
        put("a");
        engine.begin_log_file(Column::Base);
        set_files_max(&engine.db, "1");
        *STALLED.lock().unwrap() = Some(Arc::clone(&engine.db));
        put("b");
        assert!(STALLED.lock().unwrap().is_none(), "the write did not wait");
        assert!(engine.get(Column::Base, b"b").unwrap().is_some());
    }

    #[test]
    fn after_a_failure_the_store_refuses_writes_and_syncs_and_names_the_first_one() {
        let directory = tempfile::tempdir().unwrap();
        let engine =
            RocksEngine::open_or_create(directory.path(), StoreId([1; 16]), &Options::default())
                .unwrap();
        engine.noter.status.fail(Error::new(Kind::Io, "first"));
        engine.noter.status.fail(Error::new(Kind::Io, "second"));
        let mut batch = Batch::new();
        batch.put(Column::Base, "a", "1");
        for error in [engine.write(batch).unwrap_err(), engine.sync().unwrap_err()] {
            assert_eq!(error.kind, Kind::Fatal);
            assert!(error.message.contains("first"), "{error}");
        }
        assert_eq!(engine.get(Column::Base, b"a"), Ok(None), "reads go on");
    }

    #[test]
    fn logs_and_streams_are_neither_compressed_nor_cached() {
        const LEN: u64 = 1 << 20;
        let directory = tempfile::tempdir().unwrap();
        let engine =
            RocksEngine::open_or_create(directory.path(), StoreId([1; 16]), &Options::default())
                .unwrap();
        for column in [Column::Log, Column::Stream, Column::Base] {
            let mut batch = Batch::new();
            batch.put(column, "a", vec![0; LEN as usize]);
            engine.write(batch).unwrap();
            engine.begin_log_file(column);
            assert_eq!(engine.scan(column, Scan::all()).count(), 1);
            let of = |name| {
                engine.db.property_int_value_cf(engine.column(column), name).unwrap().unwrap()
            };
            let is_base = column == Column::Base;
            assert_eq!(of(properties::LIVE_SST_FILES_SIZE) < LEN, is_base, "{column:?}");
            assert_eq!(of(properties::BLOCK_CACHE_USAGE) > LEN, is_base, "{column:?}");
        }
    }

    #[test]
    fn blocks_of_a_file_that_is_compacted_away_leave_the_cache() {
        const LEN: u64 = 1 << 20;
        let directory = tempfile::tempdir().unwrap();
        let engine =
            RocksEngine::open_or_create(directory.path(), StoreId([1; 16]), &Options::default())
                .unwrap();
        let base = engine.column(Column::Base);
        let cached = || engine.db.property_int_value_cf(base, properties::BLOCK_CACHE_USAGE);
        // RocksDB compacts at the fourth file.
        for len in [LEN, 1, 1, 1, 1] {
            let mut batch = Batch::new();
            batch.put(Column::Base, "a", vec![0; len as usize]);
            batch.put(Column::Base, "b", "makes the files overlap");
            engine.write(batch).unwrap();
            engine.begin_log_file(Column::Base);
            engine.db.wait_for_compact(&rocksdb::WaitForCompactOptions::default()).unwrap();
            engine.get(Column::Base, b"a").unwrap();
            assert!(cached().unwrap() > Some(len));
        }
        assert!(cached().unwrap() < Some(LEN));
    }
}
