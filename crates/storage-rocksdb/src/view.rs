//! Reads: rows come from RocksDB, and the values that they point to from the journal.

use bytes::Bytes;
use latitude_storage::{Column, Error, Kind, Result, Rows, Scan, Tier, View};
use rocksdb::{DBPinnableSlice, ReadOptions, Snapshot};

use crate::Wait;
use crate::database::{Cursor, convert_read, family, read_options};
use crate::journal::{Segments, Stored};
use crate::options::is_transient;
use crate::store::Store;

/// An immutable snapshot of the store.
pub(crate) struct StoreSnapshot<'a> {
    store: &'a Store,
    rows: Snapshot<'a>,
    segments: Segments,
    tier: Tier,
    wait: Wait,
}

impl Store {
    pub(crate) fn snapshot(&self, tier: Tier, wait: Wait) -> StoreSnapshot<'_> {
        let (rows, segments) = self.journal.pinned(|| self.db.snapshot());
        StoreSnapshot { store: self, rows, segments, tier, wait }
    }

    /// Reads the latest value of a key.
    pub(crate) fn get(
        &self,
        column: Column,
        key: &[u8],
        tier: Tier,
        wait: Wait,
    ) -> Result<Option<Bytes>> {
        if is_transient(column) {
            return self.snapshot(tier, wait).get(column, key);
        }
        let family = family(&self.db, column);
        let row = look_up(tier, wait, |options| self.db.get_pinned_cf_opt(family, key, &options))?;
        Ok(row.map(|row| Bytes::copy_from_slice(&row)))
    }

    /// Scans the latest state.
    pub(crate) fn scan(&self, column: Column, scan: Scan) -> Rows<'_> {
        let cursor =
            || Cursor::new(&self.db, None, column, scan.clone(), scan_tier(column, Tier::Disk));
        let (cursor, segments) = self.journal.pinned(cursor);
        self.rows(column, cursor, segments)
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

/// Looks up a row. In [`Tier::Disk`], only a cache miss goes through `wait`.
fn look_up<'a>(
    tier: Tier,
    wait: Wait,
    get: impl Fn(ReadOptions) -> Result<Option<DBPinnableSlice<'a>>, rocksdb::Error>,
) -> Result<Option<DBPinnableSlice<'a>>> {
    let get = |tier| get(read_options(tier)).map_err(|error| convert_read(&error));
    if tier != Tier::Disk {
        return get(tier);
    }
    let mut row = get(Tier::Cache);
    if row.as_ref().is_err_and(|error| error.kind == Kind::Miss) {
        wait(&mut || row = get(Tier::Disk));
    }
    row
}

/// Scans of logs and streams do not fill the cache.
fn scan_tier(column: Column, tier: Tier) -> Tier {
    if tier == Tier::Disk && is_transient(column) { Tier::Bulk } else { tier }
}

impl View for StoreSnapshot<'_> {
    fn get(&self, column: Column, key: &[u8]) -> Result<Option<Bytes>> {
        let family = family(&self.store.db, column);
        let get = |options| self.rows.get_pinned_cf_opt(family, key, options);
        let row = look_up(self.tier, self.wait, get)?;
        row.map(|row| self.store.value(column, &row, &self.segments)).transpose()
    }

    fn scan(&self, column: Column, scan: Scan) -> Rows<'_> {
        let tier = scan_tier(column, self.tier);
        let cursor = Cursor::new(&self.store.db, Some(&self.rows), column, scan, tier);
        self.store.rows(column, cursor, Segments::clone(&self.segments))
    }
}
