//! RocksDB and the journal together: both get the same batches in the same order.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use latitude_storage::{Batch, Column, Error, Kind, Result};
use parking_lot::Mutex;
use rocksdb::{DB, ErrorKind, WriteBatch, WriteOptions};

use crate::database::{self, Conversion, convert};
use crate::directory::Directory;
use crate::journal::{Draft, Journal, Pointer, Prepared, Stored};
use crate::status::Status;
use crate::{Wait, checkpoint};

/// The first and the longest pause between attempts at a stalled write. The pause doubles each time.
const PAUSE: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(128));

/// A row whose value is in the journal.
pub(crate) struct PointerRow {
    pub(crate) key: Vec<u8>,
    pub(crate) pointer: Pointer,
    /// `None`: it is damaged.
    pub(crate) value: Option<Bytes>,
}

pub(crate) struct Store {
    pub(crate) db: DB,
    pub(crate) journal: Arc<Journal>,
    pub(crate) status: Arc<Status>,
    /// The number of writers that wait for a write stall to end. While it is 0, this lock serializes the
    /// writes.
    stalled: Mutex<usize>,
    /// Serializes the writes during a stall.
    stalled_turn: Mutex<()>,
    /// Whether a write waits for RocksDB to accept it.
    pub(crate) is_stalled: AtomicBool,
    /// The number of stalls that have begun.
    pub(crate) stalls: AtomicU64,
    /// Set when the engine is dropped, so that the collector stops waiting for a stall to end.
    pub(crate) is_closing: AtomicBool,

    /// The last field, so that the lock is released after RocksDB is closed.
    pub(crate) directory: Directory,
}

impl Store {
    pub(crate) fn new(
        db: DB,
        journal: Arc<Journal>,
        status: Arc<Status>,
        directory: Directory,
    ) -> Self {
        Self {
            db,
            journal,
            status,
            stalled: Mutex::new(0),
            stalled_turn: Mutex::new(()),
            is_stalled: AtomicBool::new(false),
            stalls: AtomicU64::new(0),
            is_closing: AtomicBool::new(false),
            directory,
        }
    }

    /// Writes a batch to memory, without a system call.
    pub(crate) fn write(&self, batch: &Batch, wait: Wait) -> Result<()> {
        let encode = || {
            let draft = self.journal.encode(batch);
            let conversion = Conversion::begin(&self.db, batch, &draft.pointers);
            (draft, conversion)
        };
        let mut encoded = Some(encode());
        let committed = self.write_serialized(wait, |options| {
            // A stalled attempt consumes the encoding.
            let (draft, conversion) = encoded.take().unwrap_or_else(encode);
            self.write_locked(batch, draft, conversion, options)
        })?;
        self.journal.share(batch, committed);
        Ok(())
    }

    /// The part of a write that runs under the lock. It is never inlined, so that a profile shows its cost.
    #[inline(never)]
    fn write_locked(
        &self,
        batch: &Batch,
        draft: Draft,
        conversion: Conversion<'_>,
        options: &WriteOptions,
    ) -> Result<Prepared, rocksdb::Error> {
        let prepared = self.journal.prepare(batch, draft);
        let writes = conversion.finish(prepared.end, &prepared.pointers);
        self.db.write_opt(writes, options).inspect_err(|_| self.journal.abort())?;
        self.journal.commit(prepared.end);
        Ok(prepared)
    }

    /// Moves values from the journal into RocksDB, unless their rows have changed. Only a flush makes that durable.
    pub(crate) fn inline(&self, column: Column, rows: &[PointerRow]) -> Result<()> {
        let family = database::family(&self.db, column);
        self.write_serialized(
            |write| write(),
            |options| {
                let mut writes = WriteBatch::default();
                for PointerRow { key, pointer, value } in rows {
                    if self.db.get_pinned_cf(family, key)?.as_deref() == Some(&pointer.encode()) {
                        writes.put_cf(
                            family,
                            key,
                            value.as_deref().map_or_else(|| Stored::lost().into(), Stored::inline),
                        );
                    }
                }
                self.db.write_opt(writes, options)
            },
        )
    }

    /// Syncs every batch that a reader may have seen. Returns the sequence number of the last one.
    pub(crate) fn sync(&self) -> Result<u64> {
        self.status.check()?;
        // A batch is visible a moment before its writer commits the record.
        let visible = match self.journal.has_pending() {
            true => checkpoint::newest(&self.db).map_err(|error| self.status.fail(error))?,
            false => None,
        };
        let sequence = visible.unwrap_or_else(|| self.journal.end()).sequence;
        self.journal.sync(sequence).map(|()| sequence)
    }

    /// Runs `write` while no other write runs. During a write stall, retries it through `wait`.
    ///
    /// HAZARD: no write may wait inside RocksDB. Its recovery from a full disk would queue behind that write
    /// forever.
    #[expect(clippy::disallowed_methods, reason = "this is the adapter behind the port")]
    fn write_serialized<T>(
        &self,
        wait: Wait,
        mut write: impl FnMut(&WriteOptions) -> Result<T, rocksdb::Error>,
    ) -> Result<T> {
        let options = database::without_waiting();
        let mut attempt = || {
            self.status.check()?;
            if self.is_closing.load(Ordering::Relaxed) {
                return Err(Error::new(Kind::Fatal, "the store is being closed"));
            }
            match write(&options) {
                Ok(written) => Ok(Some(written)),
                // Nothing was written: the store is stalled until it has flushed or compacted.
                Err(error) if error.kind() == ErrorKind::Incomplete => {
                    let is_new = !self.is_stalled.swap(true, Ordering::Relaxed);
                    self.stalls.fetch_add(u64::from(is_new), Ordering::Relaxed);
                    Ok(None)
                }
                Err(error) => Err(self.refused(&error)),
            }
        };
        let mut stalled = self.stalled.lock();
        if *stalled == 0
            && let Some(written) = attempt()?
        {
            return Ok(written);
        }
        *stalled += 1;
        drop(stalled);
        let mut outcome = None;
        wait(&mut || {
            let (_turn, mut pause) = (self.stalled_turn.lock(), PAUSE.0);
            outcome = attempt().transpose();
            while outcome.is_none() {
                std::thread::sleep(pause);
                pause = PAUSE.1.min(pause * 2);
                outcome = attempt().transpose();
            }
            self.is_stalled.store(false, Ordering::Relaxed);
        });
        *self.stalled.lock() -= 1;
        outcome.expect("`wait` runs its operation")
    }

    fn refused(&self, error: &rocksdb::Error) -> Error {
        let error = convert(error);
        if error.kind == Kind::Full { error } else { self.status.fail(error) }
    }
}
