//! The ports: what a node needs from its storage engine.

use std::fmt;

use bytes::Bytes;

use crate::key::Span;
use crate::{Batch, Column, Error, Result};

/// The rows of a scan, key and value, in the order asked for. After an error it ends.
pub type Rows<'a> = Box<dyn Iterator<Item = Result<(Bytes, Bytes)>> + Send + 'a>;

/// The keys to scan, and the direction.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Scan {
    /// The lower bound, included; empty is the least.
    pub start: Vec<u8>,
    /// The upper bound, excluded; `None` is the end of the column.
    pub end: Option<Vec<u8>>,
    /// Whether to scan from the highest key down, instead of from the lowest up. The bounds do not change.
    pub reverse: bool,
}

impl Scan {
    /// Every key of the column, upwards.
    pub fn all() -> Self {
        Self::default()
    }

    /// The keys from `start` (included) to `end` (excluded), upwards.
    pub fn between(start: impl Into<Vec<u8>>, end: impl Into<Vec<u8>>) -> Self {
        Self { start: start.into(), end: Some(end.into()), reverse: false }
    }

    /// The same keys, downwards.
    pub fn reversed(self) -> Self {
        Self { reverse: true, ..self }
    }

    /// Whether the span is empty.
    pub fn is_empty(&self) -> bool {
        self.end.as_ref().is_some_and(|end| *end <= self.start)
    }
}

/// A state to read from.
///
/// The engine itself is one: each `get` sees the newest state, and a `scan` the state at its own beginning.
/// For several reads of the same state, take a snapshot.
pub trait View: Send + Sync {
    /// The value of a key, if it has one.
    fn get(&self, column: Column, key: &[u8]) -> Result<Option<Bytes>>;

    /// The rows of a span. Drop it as soon as possible: an engine keeps files alive for it.
    fn scan(&self, column: Column, scan: Scan) -> Rows<'_>;
}

/// Stores rows in columns. See the crate's documentation for its guarantees.
///
/// Every call may block on the disk.
pub trait Engine: View + 'static {
    /// Writes a batch: atomic, visible at once, and durable once a `sync` that began afterwards has
    /// returned. Never syncs by itself.
    ///
    /// An error of kind [`Full`](crate::Kind::Full) means that nothing was written and that a later
    /// write may succeed; any other is final, as an error of `sync` is.
    fn write(&self, batch: Batch) -> Result<()>;

    /// Makes durable everything written before the call.
    ///
    /// An error of any kind is final: the node must stop. The state of the writes since the last successful
    /// sync is unknown, and a second sync would succeed without writing anything, because the kernel has
    /// dropped the dirty pages. Every later `write` and `sync` fails with kind [`Fatal`](crate::Kind::Fatal).
    fn sync(&self) -> Result<()>;

    /// The current state, unaffected by later writes. Keep it only for a short time: it pins what it shows.
    fn snapshot(&self) -> Box<dyn View + '_>;

    /// Begins a set of rows that is to [replace](Engine::replace) everything in `spans` of `column`. It is
    /// stored beside the store's rows, not among them. The spans ascend and do not touch. The column is not
    /// `Log` or `Stream`.
    ///
    /// There must be no set with this name: [discard](Engine::discard) it first.
    fn stage(&self, set: SetName, column: Column, spans: Vec<Span>) -> Result<Box<dyn Staging>>;

    /// The existing sets, finished or not, in order. They include unfinished sets left by a crash or an
    /// earlier process, which can only be discarded.
    fn staged(&self) -> Result<Vec<SetName>>;

    /// Replaces the rows in the spans of a finished set by those of the set: for every reader at once, and
    /// durable when `done` is called. The set stays, so that this can be repeated.
    ///
    /// The replacement has its place in the order of writes, but not in the write-ahead log: it survives a
    /// crash that loses earlier writes that were not synced. A caller that needs those must sync first.
    fn replace(&self, set: SetName, done: Done);

    /// Removes a set, finished or not. No effect if it does not exist.
    fn discard(&self, set: SetName) -> Result<()>;

    /// Starts to free the disk space of deleted rows. Every row in the span must have been deleted durably,
    /// and nothing may read there any more, not even from an earlier snapshot.
    fn reclaim(&self, column: Column, span: Span);

    /// What was missing or damaged when the store was opened; `None` if it was complete.
    ///
    /// The damage is found again at every opening, at least until the first `sync`: a node must write its
    /// decision about the damage in a batch before that.
    fn damage(&self) -> Option<&Damage>;

    /// The number of durable writes, in the engine's own count. It never falls, across all openings: a store
    /// with a lower number than before has lost writes, or is an older copy of itself.
    fn durable(&self) -> u64;

    /// When the store's files were created at their place, in nanoseconds of the Unix epoch. If this differs
    /// from an earlier opening, the files were copied. `None`: the file system does not record it.
    fn made_at(&self) -> Option<u64>;

    /// The free space where the store is, in bytes.
    fn free_space(&self) -> Result<u64>;

    /// Bytes that the disk of the store can hold, used and free; 0: that is not known.
    fn total_space(&self) -> Result<u64>;

    /// About how many bytes the rows of a span take. Those written a while ago count; those of the last moment may not.
    fn size_of(&self, column: Column, span: &Span) -> u64;

    /// The space that the engine may use for its own work before it frees other space, in bytes.
    fn room_needed(&self) -> u64;

    /// The size of the store and its backlog, for metrics. Cheap enough to call for each scrape.
    fn usage(&self) -> Usage {
        Usage::default()
    }

    /// Registers a callback for the store's first final failure, be it in a write, a sync or background work. It runs
    /// at once if the store has already failed. An engine that fails only in `sync` need not call it.
    fn on_failure(&self, _report: OnFailure) {}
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

/// Writes that a `sync` had made durable are missing: the disk or a person lost them.
///
/// A node whose store is damaged may have acknowledged writes that it no longer has. It must neither vote nor
/// acknowledge with its replicas, but have them rebuilt.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Damage {
    /// The log of writes ends before the last write known to be durable.
    WritesMissing {
        /// How far the store reaches now, in the engine's own count of writes.
        recovered: u64,
        /// How far it was durable, when that was last noted.
        synced: u64,
    },
    /// A file of the log of writes is missing, or shorter than it was; what the engine says of it.
    LogIncomplete(String),
    /// The note of how far the store was durable is itself missing or damaged, so nothing is known.
    MarkerUnreadable,
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::WritesMissing { recovered, synced } => write!(
                f,
                "the store ends at write {recovered}, though writes up to {synced} were durable"
            ),
            Self::LogIncomplete(what) => {
                write!(f, "a part of the store's log that was durable is missing ({what})")
            }
            Self::MarkerUnreadable => {
                f.write_str("the store's note of how far it is durable is missing or damaged")
            }
        }
    }
}
