//! The row buffer: the rows of batches that are in the journal, but not yet in RocksDB.
//!
//! ```text
//!   reserve, add ──▶ open generation ──seal──▶ sealed generation ──one write to RocksDB──▶ release
//! ```
//!
//! A generation only grows, and keeps every version of a row. So a reader needs no copy: it remembers the number of
//! rows, and ignores later ones. This module does not depend on RocksDB.

mod generation;
mod rows;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use latitude_storage::{Batch, Column, Scan};
use parking_lot::Mutex;

pub(crate) use self::generation::Generation;
pub(crate) use self::rows::{BatchRows, Content, Row};
use crate::journal::{Pointer, Prepared};

/// Rows may take one part in this many of the buffer's memory. A drain needs the rest for its copy of them.
const ROWS_DIVISOR: usize = 2;
/// A drain is due when the open generation takes one part in this many of the buffer's memory.
const DRAIN_DIVISOR: usize = 8;

pub(crate) struct Buffer {
    bytes_max: usize,
    /// The size of all rows in memory, including drained ones that readers still hold.
    held_bytes: Arc<AtomicUsize>,
    current: Mutex<Buffered>,
    /// The number of seals and releases. It changes only while `current` is locked.
    epoch: AtomicU64,
}

/// The content of the buffer at one moment. A clone is cheap, and later writes do not change it.
#[derive(Clone, Default)]
pub(crate) struct Buffered {
    open: Option<Generation>,
    sealed: Option<Generation>,
}

impl Buffer {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self {
            bytes_max,
            held_bytes: Arc::default(),
            current: Mutex::default(),
            epoch: AtomicU64::new(0),
        }
    }

    pub(crate) fn held_bytes(&self) -> usize {
        self.held_bytes.load(Ordering::Relaxed)
    }

    /// Reserves memory for the rows of a batch, and copies them. `None`: they do not fit, or the batch deletes a range.
    pub(crate) fn reserve(&self, batch: &Batch, pointers: &[Option<Pointer>]) -> Option<BatchRows> {
        BatchRows::copy(batch, pointers, |bytes| {
            let grow = |held: usize| {
                (held + bytes <= self.bytes_max / ROWS_DIVISOR).then_some(held + bytes)
            };
            self.held_bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, grow).is_ok()
        })
    }

    /// Shows the rows of the journal's next batch to readers. Returns whether they have made a drain due.
    pub(crate) fn add(&self, rows: BatchRows, committed: &Prepared) -> bool {
        let mut current = self.current.lock();
        let open = current.open.get_or_insert_with(|| Generation::new(&self.held_bytes));
        let before = open.bytes();
        open.push(rows, committed);
        (before..open.bytes()).contains(&(self.bytes_max / DRAIN_DIVISOR))
    }

    /// The generation that an unfinished drain has sealed.
    pub(crate) fn sealed(&self) -> Option<Generation> {
        self.current.lock().sealed.clone()
    }

    /// Ends the open generation, and returns it. `None`: it has no rows.
    pub(crate) fn seal(&self) -> Option<Generation> {
        let mut current = self.current.lock();
        assert!(current.sealed.is_none(), "generations are drained in order");
        current.sealed = Some(current.open.take()?);
        self.epoch.fetch_add(1, Ordering::SeqCst);
        current.sealed.clone()
    }

    /// Hides the sealed generation from new readers. RocksDB must have its rows.
    pub(crate) fn release(&self) {
        let mut current = self.current.lock();
        current.sealed = None;
        self.epoch.fetch_add(1, Ordering::SeqCst);
    }

    pub(crate) fn current(&self) -> Buffered {
        self.current.lock().clone()
    }

    /// Takes a view of RocksDB, together with the rows that complete it.
    ///
    /// The rows are taken first, so the view has all batches before them. A batch after them reaches RocksDB only after
    /// a seal or a release, unless there are no rows. The view may have the sealed rows too, which changes no result.
    pub(crate) fn over<T>(&self, view: impl Fn() -> T) -> (Buffered, T) {
        loop {
            let epoch = self.epoch.load(Ordering::SeqCst);
            let taken = (self.current(), view());
            if epoch == self.epoch.load(Ordering::SeqCst) {
                return taken;
            }
        }
    }
}

impl Buffered {
    /// The content of a row. `None`: RocksDB has its latest version, if any.
    pub(crate) fn get(&self, column: Column, key: &[u8]) -> Option<Content> {
        self.open.iter().chain(&self.sealed).find_map(|generation| generation.get(column, key))
    }

    /// The rows of each generation that has any in a span. The older generation comes first.
    pub(crate) fn scans(
        &self,
        column: Column,
        scan: &Scan,
    ) -> Vec<impl Iterator<Item = Row> + Send + use<>> {
        let generations = self.sealed.iter().chain(&self.open);
        generations.filter_map(|generation| generation.scan(column, scan)).collect()
    }
}
