//! Translates the batches, scans and errors of the storage port to and from RocksDB.

use latitude_storage::{Batch, Column, Error, Kind, Result, Scan, Tier, Write};
use rocksdb::{
    ColumnFamily, DB, DBRawIterator, DEFAULT_COLUMN_FAMILY_NAME, ErrorKind, FlushOptions,
    ReadOptions, ReadTier, Snapshot, WriteBatch, WriteOptions,
};

use crate::buffer::{Content, Generation};
use crate::checkpoint;
use crate::journal::{Pointer, Position, Stored};
use crate::options::is_transient;

/// The maximum number of bytes that RocksDB adds to a batch for each write.
const FRAMING_LEN: usize = 12;
/// The maximum size of a batch's header and checkpoint, in bytes.
const FIXED_LEN: usize = 96;

pub(crate) fn family(db: &DB, column: Column) -> &ColumnFamily {
    db.cf_handle(column.name()).expect("every column was opened with the database")
}

/// The families of all columns, and that of the checkpoint.
pub(crate) fn families(db: &DB) -> impl Iterator<Item = &ColumnFamily> {
    let columns = Column::ALL.into_iter().map(|column| family(db, column));
    columns.chain(db.cf_handle(DEFAULT_COLUMN_FAMILY_NAME))
}

/// Converts the batch that ends at `end` to a RocksDB batch. A write with a pointer stores the pointer
/// instead of its value.
pub(crate) fn writes(
    db: &DB,
    batch: &Batch,
    end: Position,
    pointers: &[Option<Pointer>],
) -> WriteBatch {
    Conversion::begin(db, batch, pointers).finish(end, pointers)
}

/// Converts a sealed generation to a RocksDB batch, with one version of each row and one checkpoint.
pub(crate) fn drained(db: &DB, generation: &Generation) -> WriteBatch {
    let mut writes = WriteBatch::with_capacity_bytes(FIXED_LEN + generation.bytes());
    for column in Column::ALL {
        let family = family(db, column);
        generation.for_each(column, |key, content| match content {
            Content::Pointer(pointer) => writes.put_cf(family, key, pointer.encode()),
            Content::Value(value) if is_transient(column) => {
                writes.put_cf(family, key, Stored::inline(value));
            }
            Content::Value(value) => writes.put_cf(family, key, value),
            Content::Deleted => writes.delete_cf(family, key),
        });
    }
    checkpoint::stage(generation.end, &mut writes);
    writes
}

/// A batch that is partly converted to a RocksDB batch. The writes of each column keep their order.
pub(crate) struct Conversion<'a> {
    db: &'a DB,
    batch: &'a Batch,
    writes: WriteBatch,
}

impl<'a> Conversion<'a> {
    /// Converts the columns that do not depend on the batch's place in the journal. The pointers only size the buffer.
    pub(crate) fn begin(db: &'a DB, batch: &'a Batch, pointers: &[Option<Pointer>]) -> Self {
        let saved = batch.iter().zip(pointers).map(|pointed| match pointed {
            (Write::Put { value, .. }, Some(_)) => value.len() - Pointer::LEN,
            _ => 0,
        });
        let saved: usize = saved.sum();
        let writes = WriteBatch::with_capacity_bytes(
            FIXED_LEN + batch.len() * FRAMING_LEN + batch.byte_size() - saved,
        );
        let mut conversion = Self { db, batch, writes };
        conversion.add(|column| !is_transient(column), &[]);
        conversion
    }

    /// Adds the other columns and the checkpoint.
    pub(crate) fn finish(mut self, end: Position, pointers: &[Option<Pointer>]) -> WriteBatch {
        self.add(is_transient, pointers);
        checkpoint::stage(end, &mut self.writes);
        self.writes
    }

    fn add(&mut self, includes: impl Fn(Column) -> bool, pointers: &[Option<Pointer>]) {
        let (db, writes) = (self.db, &mut self.writes);
        let mut families = [None; Column::ALL.len()];
        for (at, write) in self.batch.iter().enumerate() {
            let (Write::Put { column, .. }
            | Write::Delete { column, .. }
            | Write::DeleteRange { column, .. }) = *write;
            if !includes(column) {
                continue;
            }
            let family = *families[column as usize].get_or_insert_with(|| family(db, column));
            match write {
                Write::Put { key, value, .. } => match pointers.get(at) {
                    Some(Some(pointer)) => writes.put_cf(family, key, pointer.encode()),
                    _ if is_transient(column) => writes.put_cf(family, key, Stored::inline(value)),
                    _ => writes.put_cf(family, key, value),
                },
                Write::Delete { key, .. } => writes.delete_cf(family, key),
                Write::DeleteRange { start, end, .. } => writes.delete_range_cf(family, start, end),
            }
        }
    }
}

/// Write options that skip RocksDB's write-ahead log, and fail with `Incomplete` instead of waiting during a
/// write stall.
pub(crate) fn without_waiting() -> WriteOptions {
    let mut options = WriteOptions::default();
    options.disable_wal(true);
    options.set_no_slowdown(true);
    options
}

/// Flushes all column families. A flush of only some would not persist a prefix of the batches.
pub(crate) fn flush(db: &DB) -> Result<()> {
    let families: Vec<_> = families(db).collect();
    db.flush_cfs_opt(&families, &FlushOptions::default()).map_err(|error| convert(&error))
}

pub(crate) fn read_options(tier: Tier) -> ReadOptions {
    let mut options = ReadOptions::default();
    match tier {
        Tier::Cache => options.set_read_tier(ReadTier::BlockCache),
        Tier::Disk => {}
        Tier::Bulk => options.fill_cache(false),
    }
    options
}

/// A scan of RocksDB's raw rows, which does not resolve pointers.
pub(crate) struct Cursor<'a> {
    /// `None`: the span is empty.
    rows: Option<DBRawIterator<'a>>,
    pub(crate) reverse: bool,
}

impl<'a> Cursor<'a> {
    pub(crate) fn new(
        db: &'a DB,
        snapshot: Option<&'a Snapshot<'a>>,
        column: Column,
        scan: Scan,
        tier: Tier,
    ) -> Self {
        let reverse = scan.reverse;
        if scan.is_empty() {
            return Self { rows: None, reverse };
        }
        let mut options = read_options(tier);
        // RocksDB gets the bounds so that it need not skip deleted rows beyond them.
        if !scan.start.is_empty() {
            options.set_iterate_lower_bound(scan.start);
        }
        if let Some(end) = scan.end {
            options.set_iterate_upper_bound(end);
        }
        if let Some(snapshot) = snapshot {
            options.set_snapshot(snapshot);
        }
        Self { rows: Some(db.raw_iterator_cf_opt(family(db, column), options)), reverse }
    }

    /// Converts each key and row. Ends after an error.
    pub(crate) fn map<T>(
        mut self,
        mut read: impl FnMut(&[u8], &[u8]) -> Result<T> + 'a,
    ) -> impl Iterator<Item = Result<T>> + 'a {
        let mut is_first = true;
        std::iter::from_fn(move || {
            let rows = self.rows.as_mut()?;
            match (std::mem::take(&mut is_first), self.reverse) {
                (true, false) => rows.seek_to_first(),
                (true, true) => rows.seek_to_last(),
                (false, false) => rows.next(),
                (false, true) => rows.prev(),
            }
            let next = match rows.item() {
                Some((key, row)) => Some(read(key, row)),
                None => rows.status().err().map(|error| Err(convert_read(&error))),
            };
            if !matches!(next, Some(Ok(_))) {
                self.rows = None;
            }
            next
        })
    }
}

/// The keys in a span of `Log` or `Stream` whose values are in the journal.
pub(crate) fn pointers(
    db: &DB,
    column: Column,
    scan: Scan,
    tier: Tier,
) -> impl Iterator<Item = Result<(Vec<u8>, Pointer)>> {
    let rows =
        Cursor::new(db, None, column, scan, tier).map(|key, row| match Stored::decode(row)? {
            Stored::Pointer(pointer) => Ok(Some((key.to_vec(), pointer))),
            Stored::Value(_) | Stored::Lost => Ok(None),
        });
    rows.filter_map(Result::transpose)
}

/// Whether RocksDB failed to open because the write-ahead log of a format 1 store is incomplete.
pub(crate) fn is_wal_incomplete(error: &rocksdb::Error) -> bool {
    // RocksDB's C interface passes no subcode, only text: that of `WalSet::CheckWals`.
    error.kind() == ErrorKind::Corruption && error.as_ref().contains("WAL")
}

/// Whether the disk had no room for a new file, as opposed to more bytes in an open one.
pub(crate) fn lacks_inode(error: &Error) -> bool {
    // RocksDB's C interface passes only text: that of `PosixFileSystem::OpenWritableFile`.
    error.kind == Kind::Full && error.message.contains("While open a file for appending")
}

pub(crate) fn convert(error: &rocksdb::Error) -> Error {
    Error::new(kind_of(error.kind(), error.as_ref()), format!("RocksDB: {error}"))
}

/// Converts the error of a read, for which `Incomplete` means a cache miss.
pub(crate) fn convert_read(error: &rocksdb::Error) -> Error {
    match error.kind() {
        ErrorKind::Incomplete => Error::new(Kind::Miss, "the row is on the disk"),
        _ => convert(error),
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_disk_is_distinguished_from_a_broken_one() {
        let full = "IO error: No space left on device: While appending to file: 000004.log";
        assert_eq!(kind_of(ErrorKind::IOError, full), Kind::Full);
        let broken = "IO error: While fdatasync: 000004.log: Input/output error";
        assert_eq!(kind_of(ErrorKind::IOError, broken), Kind::Io);
        assert_eq!(kind_of(ErrorKind::Corruption, "Corruption: block checksum"), Kind::Corrupt);
    }
}
