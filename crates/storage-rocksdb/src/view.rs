//! Reads: rows come from RocksDB, and the values that they point to from the journal.

use bytes::Bytes;
use latitude_storage::{Column, Error, Kind, Result, Rows, Scan, View};
use rocksdb::Snapshot;

use crate::database::{Cursor, convert, family};
use crate::journal::{Segments, Stored};
use crate::options::is_transient;
use crate::store::Store;

/// An immutable snapshot of the store.
pub(crate) struct StoreSnapshot<'a> {
    store: &'a Store,
    rows: Snapshot<'a>,
    segments: Segments,
}

impl Store {
    pub(crate) fn snapshot(&self) -> StoreSnapshot<'_> {
        let (rows, segments) = self.journal.pinned(|| self.db.snapshot());
        StoreSnapshot { store: self, rows, segments }
    }

    fn value(&self, column: Column, row: &[u8], segments: &Segments) -> Result<Bytes> {
        match if is_transient(column) { Stored::decode(row)? } else { Stored::Value(row) } {
            Stored::Value(value) => Ok(Bytes::copy_from_slice(value)),
            Stored::Lost => Err(Error::new(Kind::Corrupt, "a value was damaged in the journal")),
            Stored::Pointer(pointer) => self.journal.read(segments, &pointer),
        }
    }

    fn rows<'a>(&'a self, column: Column, cursor: Cursor<'a>, segments: Segments) -> Rows<'a> {
        Box::new(cursor.map(move |key, row| {
            Ok((Bytes::copy_from_slice(key), self.value(column, row, &segments)?))
        }))
    }
}

impl View for Store {
    fn get(&self, column: Column, key: &[u8]) -> Result<Option<Bytes>> {
        if is_transient(column) {
            return self.snapshot().get(column, key);
        }
        let value = self.db.get_pinned_cf(family(&self.db, column), key);
        Ok(value.map_err(|error| convert(&error))?.map(|value| Bytes::copy_from_slice(&value)))
    }

    fn scan(&self, column: Column, scan: Scan) -> Rows<'_> {
        let (cursor, segments) =
            self.journal.pinned(|| Cursor::new(&self.db, None, column, scan.clone()));
        self.rows(column, cursor, segments)
    }
}

impl View for StoreSnapshot<'_> {
    fn get(&self, column: Column, key: &[u8]) -> Result<Option<Bytes>> {
        let row = self.rows.get_pinned_cf(family(&self.store.db, column), key);
        let row = row.map_err(|error| convert(&error))?;
        row.map(|row| self.store.value(column, &row, &self.segments)).transpose()
    }

    fn scan(&self, column: Column, scan: Scan) -> Rows<'_> {
        let cursor = Cursor::new(&self.store.db, Some(&self.rows), column, scan);
        self.store.rows(column, cursor, Segments::clone(&self.segments))
    }
}
