//! RocksDB and the journal together: both get the same batches in the same order.

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use latitude_storage::{Batch, Column, Error, Kind, Result};
use rocksdb::{DB, ErrorKind, WriteBatch, WriteOptions};

use crate::database::{self, convert};
use crate::directory::Directory;
use crate::journal::{Journal, Pointer, Stored};
use crate::status::Status;
use crate::{Wait, checkpoint, lock};

/// A row whose value is in the journal.
pub(crate) struct Pointed {
    pub(crate) key: Vec<u8>,
    pub(crate) pointer: Pointer,
    pub(crate) value: Bytes,
}

pub(crate) struct Store {
    pub(crate) db: DB,
    pub(crate) journal: Arc<Journal>,
    pub(crate) status: Arc<Status>,
    /// The number of writers that wait for a stalled store. While it is 0, the holder of this lock writes.
    stalled: Mutex<usize>,
    /// Otherwise the holder of this one does.
    stalled_turn: Mutex<()>,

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
            directory,
        }
    }

    /// Writes a batch to memory, without a system call.
    pub(crate) fn write(&self, batch: &Batch, wait: Wait) -> Result<()> {
        self.in_turn(wait, |options| {
            let (end, pointers) = self.journal.prepare(batch);
            let written =
                self.db.write_opt(database::writes(&self.db, batch, end, &pointers), options);
            match written {
                Ok(()) => self.journal.commit(end),
                Err(_) => self.journal.abort(),
            }
            written
        })
    }

    /// Moves values from the journal into RocksDB, unless their rows have changed. Only a flush makes that durable.
    pub(crate) fn inline(&self, column: Column, rows: &[Pointed]) -> Result<()> {
        let family = database::family(&self.db, column);
        self.in_turn(
            |write| write(),
            |options| {
                let mut writes = WriteBatch::default();
                for Pointed { key, pointer, value } in rows {
                    if self.db.get_pinned_cf(family, key)?.as_deref() == Some(&pointer.encode()) {
                        writes.put_cf(family, key, Stored::inline(value));
                    }
                }
                self.db.write_opt(writes, options)
            },
        )
    }

    /// Makes durable every batch that a reader can have seen. Returns the sequence number of the last one.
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

    /// Runs `write` while no other write runs. If RocksDB is stalled, runs it again through `wait`.
    fn in_turn(
        &self,
        wait: Wait,
        write: impl Fn(&WriteOptions) -> Result<(), rocksdb::Error>,
    ) -> Result<()> {
        let mut options = WriteOptions::default();
        options.disable_wal(true);
        options.set_no_slowdown(true);
        let mut stalled = lock(&self.stalled);
        if *stalled == 0 {
            self.status.check()?;
            match write(&options) {
                // Nothing was written: the store is stalled until it has flushed its memory.
                Err(error) if error.kind() == ErrorKind::Incomplete => {}
                written => return written.map_err(|error| self.refused(&error)),
            }
        }
        *stalled += 1;
        drop(stalled);
        options.set_no_slowdown(false);
        let mut written = Ok(());
        wait(&mut || {
            let _turn = lock(&self.stalled_turn);
            written = self
                .status
                .check()
                .and_then(|()| write(&options).map_err(|error| self.refused(&error)));
        });
        *lock(&self.stalled) -= 1;
        written
    }

    fn refused(&self, error: &rocksdb::Error) -> Error {
        let error = convert(error);
        if error.kind == Kind::Full { error } else { self.status.fail(error) }
    }
}
