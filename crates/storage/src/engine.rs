//! The ports: the traits that a storage engine implements for a node.

use std::fmt;

use bytes::Bytes;

use crate::key::Span;
use crate::scrub::{Report, Step};
use crate::{Backlog, Batch, Column, Error, Kind, Result};

/// The keys and values of a scan, in the requested order. The iterator ends after an error.
pub type Rows<'a> = Box<dyn Iterator<Item = Result<(Bytes, Bytes)>> + Send + 'a>;

/// The keys to scan, and the direction.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Scan {
    /// The lower bound, included; empty is the start of the column.
    pub start: Vec<u8>,
    /// The upper bound, excluded; `None` is the end of the column.
    pub end: Option<Vec<u8>>,
    /// Whether to scan from the highest key down, instead of from the lowest up. The bounds do not change.
    pub reverse: bool,
}

impl Scan {
    /// Every key of the column, in ascending order.
    pub fn all() -> Self {
        Self::default()
    }

    /// The keys from `start` (included) to `end` (excluded), in ascending order.
    pub fn between(start: impl Into<Vec<u8>>, end: impl Into<Vec<u8>>) -> Self {
        Self { start: start.into(), end: Some(end.into()), reverse: false }
    }

    /// The same keys, in descending order.
    pub fn reversed(self) -> Self {
        Self { reverse: true, ..self }
    }

    /// Whether the span is empty.
    pub fn is_empty(&self) -> bool {
        self.end.as_ref().is_some_and(|end| *end <= self.start)
    }
}

/// A readable state of the store.
///
/// The engine itself is a view: each `get` sees the latest state, and each `scan` sees the state at its
/// start. To read the same state several times, take a snapshot.
pub trait View: Send + Sync {
    /// The value of a key, if it has one.
    fn get(&self, column: Column, key: &[u8]) -> Result<Option<Bytes>>;

    /// Like [`View::get`], but may return a clone of `likely` instead of a copy of the same bytes.
    fn get_likely(&self, column: Column, key: &[u8], _likely: &Bytes) -> Result<Option<Bytes>> {
        self.get(column, key)
    }

    /// The rows of a span. Drop it as soon as possible: an engine keeps files alive for it.
    fn scan(&self, column: Column, scan: Scan) -> Rows<'_>;
}

/// Stores rows in columns. See the crate's documentation for its guarantees.
///
/// Every call may block on the disk.
pub trait Engine: View + 'static {
    /// Writes a batch atomically, without syncing. The batch is visible at once, and durable once a `sync`
    /// that started afterwards has returned.
    ///
    /// An error of kind [`Full`](Kind::Full) means that nothing was written, and that a later write
    /// may succeed. Any other error is fatal, like an error of `sync`.
    fn write(&self, batch: Batch) -> Result<()>;

    /// Makes all earlier writes durable.
    ///
    /// An error of any kind is fatal: the node must stop. The state of the writes since the last successful
    /// sync is unknown, and a second sync would succeed without writing anything, because the kernel has
    /// dropped the dirty pages. Every later `write` and `sync` fails with kind [`Fatal`](Kind::Fatal).
    fn sync(&self) -> Result<()>;

    /// The current state, unaffected by later writes. Keep it only briefly, because it pins old versions of
    /// rows.
    fn snapshot(&self) -> Box<dyn View + '_>;

    /// A [snapshot](Engine::snapshot) whose reads use this tier.
    fn snapshot_in(&self, _tier: Tier) -> Box<dyn View + '_> {
        self.snapshot()
    }

    /// A snapshot of [`Column::Base`] in [`Tier::Bulk`] that may be kept for hours. It costs only the disk space of
    /// replaced rows. Taking it waits for the disk.
    fn lasting_snapshot(&self) -> Box<dyn View + '_> {
        self.snapshot_in(Tier::Bulk)
    }

    /// The latest value of a key, from [`Tier::Cache`].
    fn get_cached(&self, column: Column, key: &[u8]) -> Result<Option<Bytes>> {
        self.get(column, key)
    }

    /// Starts a set of rows that will [replace](Engine::replace) all rows in `spans` of `column`. The set is
    /// staged separately, and is not visible until then. The spans must ascend and must not touch. The column
    /// must not be `Log` or `Stream`.
    ///
    /// No set with this name may exist: [discard](Engine::discard) it first.
    fn stage(&self, set: SetName, column: Column, spans: Vec<Span>) -> Result<Box<dyn Staging>>;

    /// The existing sets, finished or not, in order. They include unfinished sets left by a crash or an
    /// earlier process, which can only be discarded.
    fn staged(&self) -> Result<Vec<SetName>>;

    /// Replaces the rows in the spans of a finished set with the set's rows. The change is atomic for
    /// readers, and durable when `done` is called. The set is kept, so the call can be repeated.
    ///
    /// The replacement is ordered with the other writes, but bypasses the write-ahead log: it survives a
    /// crash that loses earlier unsynced writes. A caller that needs those writes must sync first.
    fn replace(&self, set: SetName, done: Done);

    /// Removes a set, finished or not. No effect if it does not exist.
    fn discard(&self, set: SetName) -> Result<()>;

    /// Starts to free the disk space of deleted rows. Every row in the span must have been deleted durably,
    /// and nothing may write there during the call. Earlier snapshots keep their rows, and so delay the effect.
    fn reclaim(&self, column: Column, span: Span);

    /// Starts to free the disk space of the deleted rows in a span that has other rows too. The engine rewrites those,
    /// if the disk has room.
    fn compact(&self, _column: Column, _span: Span) {}

    /// Reports rows of the base that have just been deleted, or replaced by tombstones. The engine frees
    /// their disk space if they take enough of it.
    fn release(&self, _keys: Vec<Vec<u8>>) {}

    /// Like [`Engine::release`], for a span of the base that has just been [replaced](Engine::replace). Waits for
    /// the disk. The engine will read the old rows, so they must not be damaged.
    fn release_span(&self, _span: &Span) {}

    /// Tries to delete the tables inside a span of the base without reading them, so that their damage cannot fail a
    /// compaction. Waits for the disk. The span's content is undefined until it is [replaced](Engine::replace).
    fn delete_tables(&self, _span: &Span) {}

    /// Starts to rewrite the store, until no file has a row that was deleted or replaced before this call. The rows of the
    /// base in the `spared` spans are exempt. It waits for all snapshots that were taken before the call returns.
    ///
    /// The call waits for the disk. After an error or a crash, a new call begins again.
    fn erase(&self, _spared: Vec<Span>, done: Done) {
        done(Err(Error::new(Kind::Io, "this engine cannot erase rows")));
    }

    /// The damage that was found when the store was opened; `None` if it was intact.
    ///
    /// The store reports the damage each time it opens, at least until the first `sync`. A node must write
    /// its decision about the damage in a batch before that sync.
    fn damage(&self) -> Option<&Damage>;

    /// Checks whether the store's files were deleted or replaced, and sets [`Engine::removal`] if so. Call it about
    /// once a second. An error proves nothing.
    fn check_files(&self) -> Result<()> {
        Ok(())
    }

    /// The evidence that the store's files were deleted or replaced since it was opened. Cheap, and never cleared.
    ///
    /// HAZARD: from then on, `write` and `sync` succeed although nothing is durable, so that the rows stay readable.
    /// Check this after a sync, before acknowledging its writes.
    fn removal(&self) -> Option<&str> {
        None
    }

    /// The number of durable writes, as the engine counts them. It never decreases, even across restarts: a
    /// store that reports a lower number than before has lost writes, or is an older copy.
    fn durable(&self) -> u64;

    /// The creation time of the store's files, in nanoseconds since the Unix epoch. If it differs from an
    /// earlier run, the files were copied. `None`: the file system does not record it.
    fn created_at(&self) -> Option<u64>;

    /// The free space on the store's disk, in bytes.
    fn free_space(&self) -> Result<u64>;

    /// The capacity of the store's disk, used and free, in bytes; 0 if unknown.
    fn total_space(&self) -> Result<u64>;

    /// The free inodes on the store's disk, without those that the engine keeps in reserve or will take for it.
    /// `None`: the file system has no limit, or does not report it.
    fn free_inodes(&self) -> Result<Option<u64>> {
        Ok(None)
    }

    /// The approximate size of the rows in a span, in bytes. It may leave out the most recent writes.
    fn size_of(&self, column: Column, span: &Span) -> u64;

    /// The temporary space that the engine may need for flushes and compactions before it frees any, in
    /// bytes.
    fn room_needed(&self) -> u64;

    /// The size of the store and its backlog, for metrics. Cheap enough to call for each scrape.
    fn usage(&self) -> Usage {
        Usage::default()
    }

    /// The size of the batches that were written since the store was opened; 0 if unknown.
    fn written_bytes(&self) -> u64 {
        0
    }

    /// The flushes and compactions that are due. It reads no file but takes the engine's locks, so sample it
    /// instead of calling it for each request.
    fn backlog(&self) -> Backlog {
        Backlog::default()
    }

    /// Verifies the next few MiB of the store's tables, if they are due. The position survives restarts.
    fn scrub(&self, _step: &Step<'_>) -> Report {
        Report::default()
    }

    /// Registers a callback for the store's first fatal failure, in a write, a sync or background work. It
    /// runs at once if the store has already failed. An engine that fails only in `sync` need not call it.
    fn on_failure(&self, _report: OnFailure) {}

    /// Runs a job on a thread that may wait for the disk. See [`offload`](crate::offload). By default the job
    /// runs on the calling thread, which keeps a simulation deterministic.
    fn spawn(&self, _lane: Lane, job: Job) {
        job();
    }

    /// Runs work that may wait for the disk on the calling thread, after the runtime has moved the thread's
    /// other tasks away. The calling task stalls, so prefer [`offload`](crate::offload) if it has other work.
    fn block(&self, work: &mut dyn FnMut()) {
        work();
    }
}

/// The source of a read of the base.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Tier {
    /// Only memory. A read that needs the disk fails with [`Kind::Miss`].
    Cache,
    /// Memory or the disk, whose blocks are then cached. This is the default. A `get` that misses the cache
    /// waits as in [`Engine::block`].
    Disk,
    /// Memory or the disk, without a change to the cache. For passes over many rows.
    Bulk,
}

/// Work that may wait for the disk. It must not wait for a job that was spawned later.
pub type Job = Box<dyn FnOnce() + Send>;

/// The class of a job. Each lane has its own threads, so background work cannot delay a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Lane {
    /// Short reads that a request or a Raft log waits for.
    Foreground,
    /// Work that reads or writes much of a range: snapshots, sweeps and audits.
    Background,
}

/// The disk space that a store takes.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Usage {
    /// The size of its tables and its journal.
    pub data_bytes: u64,
    /// An estimate of the bytes that compactions must rewrite to catch up.
    pub compaction_pending_bytes: u64,
}

/// Receives the failure of a store, on any thread. It must not block or use the store.
pub type OnFailure = Box<dyn FnOnce(Error) + Send>;

/// The name of a set of staged rows, chosen by the caller.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct SetName(pub u64);

/// Called once with the result of an operation, on any thread.
pub type Done = Box<dyn FnOnce(Result<()>) + Send>;

/// Receives the rows of a set. If it is dropped before the end, the set can only be discarded.
pub trait Staging: Send {
    /// Adds rows: ascending, above all earlier ones, within the spans. `done` is called when the next rows
    /// may be added; callers that wait for it use bounded memory. After an error the set is lost.
    fn put(&mut self, rows: Vec<(Bytes, Bytes)>, done: Done);

    /// Finishes the set. It is complete and durable when `done` is called without an error.
    fn finish(self: Box<Self>, done: Done);
}

/// Writes that a `sync` had made durable are missing, because of a disk fault or an operator's mistake.
///
/// A node with a damaged store may have acknowledged writes that it no longer has. Its replicas must not vote
/// or acknowledge entries, and must be rebuilt.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Damage {
    /// The write-ahead log ends before the last write that is known to have been durable.
    WritesMissing {
        /// The number of writes that recovery found, as the engine counts them.
        recovered: u64,
        /// The number of writes that the marker recorded as durable.
        synced: u64,
    },
    /// A file of the write-ahead log is missing or truncated. The text is the engine's description.
    LogIncomplete(String),
    /// The marker, which records the number of durable writes, is missing or damaged. Writes may have been
    /// lost.
    MarkerUnreadable,
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::WritesMissing { recovered, synced } => write!(
                f,
                "the store ends at write {recovered}, though writes up to {synced} were durable"
            ),
            Self::LogIncomplete(detail) => {
                write!(f, "a synced part of the store's write-ahead log is missing ({detail})")
            }
            Self::MarkerUnreadable => {
                f.write_str("the store's record of its last synced write is missing or damaged")
            }
        }
    }
}
