//! RocksDB and the journal together: both get the same batches in the same order.
//!
//! A batch enters the journal at once, and its rows wait in the [`Buffer`] for a drain. A batch that the buffer does not
//! take is written *through*: its writer drains the buffer, and then writes to RocksDB itself. Either way, RocksDB holds a
//! prefix of the batches, with the checkpoint of the last one.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use latitude_storage::key::Span;
use latitude_storage::{Batch, Column, Error, Kind, Result};
use parking_lot::Mutex;
use rocksdb::{DB, DEFAULT_COLUMN_FAMILY_NAME, ErrorKind, WriteBatch, properties};

use crate::buffer::{BatchRows, Buffer, Generation};
use crate::database::{self, Conversion, convert};
use crate::directory::Directory;
use crate::journal::{Draft, Journal, Pointer, Prepared, Stored};
use crate::reserve::Reserve;
use crate::status::Status;
use crate::{Options, Wait, checkpoint};

/// The first and the longest pause between attempts at a stalled write. The pause doubles each time.
const PAUSE: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(128));
/// A writer blocks its thread for this long before it waits for the turn through [`Wait`].
const WRITER_PATIENCE: Duration = Duration::from_millis(1);
/// [`Store::try_drain`] waits this long for the turn: longer than a drain or a pause takes.
const DRAIN_PATIENCE: Duration = Duration::from_millis(250);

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
    pub(crate) buffer: Buffer,
    pub(crate) reserve: Arc<Reserve>,
    options: Options,
    /// The write lock, which gives the batches their order.
    order: Mutex<()>,
    /// Held for each write to RocksDB, also while it is stalled. Lock it before `order`.
    pub(crate) turn: Mutex<()>,
    /// Whether RocksDB's last write found the disk full. The buffer then takes no batch, so that writers get the error.
    is_full: AtomicBool,
    /// Whether a write waits for RocksDB to accept it.
    pub(crate) is_stalled: AtomicBool,
    /// The number of stalls that have begun.
    pub(crate) stalls: AtomicU64,
    /// Set when the engine is dropped, so that its threads stop waiting for a stall to end.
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
        reserve: Arc<Reserve>,
        options: &Options,
    ) -> Self {
        Self {
            db,
            journal,
            status,
            buffer: Buffer::new(options.row_buffer_bytes),
            reserve,
            options: options.clone(),
            order: Mutex::new(()),
            turn: Mutex::new(()),
            is_full: AtomicBool::new(false),
            is_stalled: AtomicBool::new(false),
            stalls: AtomicU64::new(0),
            is_closing: AtomicBool::new(false),
            directory,
        }
    }

    /// Writes a batch to memory, without a system call. Returns whether the caller must start a drain.
    pub(crate) fn write(&self, batch: &Batch, wait: Wait) -> Result<bool> {
        self.status.check()?;
        let draft = self.journal.encode(batch);
        let (committed, is_drain_due) = if !self.is_full.load(Ordering::Relaxed)
            && let Some(rows) = self.buffer.reserve(batch, &draft.pointers)
        {
            let _order = self.order.lock();
            self.write_locked(batch, draft, rows)?
        } else {
            (self.write_through(batch, draft, wait)?, false)
        };
        self.journal.share(batch, committed);
        Ok(is_drain_due)
    }

    /// The part of a write that runs under the lock. It is never inlined, so that a profile shows its cost.
    #[inline(never)]
    fn write_locked(
        &self,
        batch: &Batch,
        draft: Draft,
        rows: BatchRows,
    ) -> Result<(Prepared, bool)> {
        self.status.check()?;
        let prepared = self.journal.prepare(batch, draft);
        // The record is committed first, so that a sync covers every row that a reader or a drain has seen.
        self.journal.commit(prepared.end);
        let is_drain_due = self.buffer.add(rows, &prepared);
        Ok((prepared, is_drain_due))
    }

    /// Writes a batch to RocksDB, after all buffered rows. It enters the journal only if RocksDB accepts it.
    #[inline(never)]
    fn write_through(&self, batch: &Batch, draft: Draft, wait: Wait) -> Result<Prepared> {
        let mut draft = Some(draft);
        self.in_turn(wait, || {
            // Other writers continue during the first drain, which leaves few rows for the second.
            self.drain_in_turn()?;
            // A stalled attempt consumes the draft.
            let draft = draft.take().unwrap_or_else(|| self.journal.encode(batch));
            let conversion = Conversion::begin(&self.db, batch, &draft.pointers);
            let _order = self.order.lock();
            self.drain_in_turn()?;
            let prepared = self.journal.prepare(batch, draft);
            let writes = conversion.finish(prepared.end, &prepared.pointers);
            self.insert(writes).inspect_err(|_| self.journal.abort())?;
            self.journal.commit(prepared.end);
            Ok(prepared)
        })
    }

    /// Writes the rows of all earlier batches to RocksDB. Blocks during a write stall.
    pub(crate) fn drain(&self) -> Result<()> {
        self.in_turn(|drain| drain(), || self.drain_in_turn())
    }

    /// Like [`Self::drain`], but gives up during a write stall. Returns whether it succeeded.
    pub(crate) fn try_drain(&self) -> bool {
        let Some(_turn) = self.turn.try_lock_for(DRAIN_PATIENCE) else { return false };
        self.attempt(|| self.drain_in_turn()) == Ok(Some(()))
    }

    /// Drains the buffer only if it has rows in a span, so that other rows cannot keep a full disk from being freed.
    pub(crate) fn drain_span(&self, column: Column, span: &Span) -> Result<()> {
        let is_drained = self.buffer.current().scans(column, &span.clone().scan()).is_empty();
        if is_drained { Ok(()) } else { self.drain() }
    }

    /// Drains the generation that RocksDB has refused before, and then the open one. After an error, the rows stay in the
    /// buffer. Their segments stay too, because the checkpoint is before them.
    #[inline(never)]
    fn drain_in_turn(&self) -> Result<(), rocksdb::Error> {
        let drain = |generation: Generation| {
            self.insert(database::drained(&self.db, &generation)).map(|()| self.buffer.release())
        };
        self.buffer.sealed().map_or(Ok(()), drain)?;
        self.buffer.seal().map_or(Ok(()), drain)
    }

    /// Moves values from the journal into RocksDB, unless their rows have changed. Only a flush makes that durable.
    ///
    /// A change that is still in the buffer hides the moved value, and its drain overwrites it.
    pub(crate) fn inline(&self, column: Column, rows: &[PointerRow]) -> Result<()> {
        let family = database::family(&self.db, column);
        self.in_turn(
            |write| write(),
            || {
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
                self.insert(writes)
            },
        )
    }

    /// Syncs every batch that a reader may have seen. Returns the sequence number of the last one.
    pub(crate) fn sync(&self) -> Result<u64> {
        self.status.check()?;
        // A batch that is written through is visible a moment before its writer commits the record.
        let visible = match self.journal.has_pending() {
            true => checkpoint::newest(&self.db).map_err(|error| self.status.fail(error))?,
            false => None,
        };
        let sequence = visible.unwrap_or_default().sequence.max(self.journal.end().sequence);
        self.journal.sync(sequence).map(|()| sequence)
    }

    /// Whether the disk is short of inodes, and a memtable is so large that the next write may start a flush.
    pub(crate) fn may_flush_without_inodes(&self) -> bool {
        self.reserve.is_needed() && self.has_half_full_memtable()
    }

    fn has_half_full_memtable(&self) -> bool {
        let db = &self.db;
        // The checkpoint's family has the options of `Node`.
        let checkpoints = db.cf_handle(DEFAULT_COLUMN_FAMILY_NAME).map(|it| (it, Column::Node));
        let columns = Column::ALL.into_iter().map(|column| (database::family(db, column), column));
        columns.chain(checkpoints).any(|(family, column)| {
            let bytes = db.property_int_value_cf(family, properties::CUR_SIZE_ACTIVE_MEM_TABLE);
            bytes.ok().flatten() > Some(self.options.memtable_bytes(column) as u64 / 2)
        })
    }

    /// Whether RocksDB runs a flush or a compaction, or has one to start or to retry.
    pub(crate) fn is_busy(&self) -> bool {
        let jobs = [
            properties::NUM_IMMUTABLE_MEM_TABLE,
            properties::COMPACTION_PENDING,
            properties::NUM_RUNNING_COMPACTIONS,
        ];
        let has = |family, job| matches!(self.db.property_int_value_cf(family, job), Ok(Some(1..)));
        self.is_stalled.load(Ordering::Relaxed)
            || database::families(&self.db).any(|family| jobs.iter().any(|job| has(family, *job)))
    }

    /// Runs `write` while no other write to RocksDB runs. During a write stall, retries it through `wait`.
    #[expect(clippy::disallowed_methods, reason = "this is the adapter behind the port")]
    fn in_turn<T>(
        &self,
        wait: Wait,
        mut write: impl FnMut() -> Result<T, rocksdb::Error>,
    ) -> Result<T> {
        let mut attempt = || {
            if self.is_closing.load(Ordering::Relaxed) {
                return Err(Error::new(Kind::Fatal, "the store is being closed"));
            }
            let written = self.attempt(&mut write)?;
            if written.is_none() && !self.is_stalled.swap(true, Ordering::Relaxed) {
                self.stalls.fetch_add(1, Ordering::Relaxed);
            }
            Ok(written)
        };
        if !self.is_stalled.load(Ordering::Relaxed)
            && let Some(_turn) = self.turn.try_lock_for(WRITER_PATIENCE)
            && let Some(written) = attempt()?
        {
            return Ok(written);
        }
        let mut outcome = None;
        wait(&mut || {
            let (_turn, mut pause) = (self.turn.lock(), PAUSE.0);
            outcome = attempt().transpose();
            while outcome.is_none() {
                std::thread::sleep(pause);
                pause = PAUSE.1.min(pause * 2);
                outcome = attempt().transpose();
            }
            self.is_stalled.store(false, Ordering::Relaxed);
        });
        outcome.expect("`wait` runs its operation")
    }

    /// Runs `write` once. `None`: RocksDB is stalled until it has flushed or compacted. Every error but a full disk stops
    /// the store.
    fn attempt<T>(&self, write: impl FnOnce() -> Result<T, rocksdb::Error>) -> Result<Option<T>> {
        self.status.check()?;
        let error = match write() {
            Ok(written) => return Ok(Some(written)),
            Err(error) if error.kind() == ErrorKind::Incomplete => return Ok(None),
            Err(error) => convert(&error),
        };
        if database::lacks_inode(&error) {
            // RocksDB retries its flush, and the reserve frees inodes for it. The journal still has space.
            return Ok(None);
        }
        if error.kind != Kind::Full {
            return Err(self.status.fail(error));
        }
        self.is_full.store(true, Ordering::Relaxed);
        Err(error)
    }

    /// Writes to RocksDB's memtables. The caller holds the turn.
    ///
    /// HAZARD: no write may wait inside RocksDB. Its recovery from a full disk would queue behind that write
    /// forever.
    fn insert(&self, writes: WriteBatch) -> Result<(), rocksdb::Error> {
        // If this write starts a flush, the store is busy when the loan ends, so the inodes stay free.
        let _loan = self.may_flush_without_inodes().then(|| self.reserve.lend());
        self.db.write_opt(writes, &database::without_waiting())?;
        self.is_full.store(false, Ordering::Relaxed);
        Ok(())
    }
}
