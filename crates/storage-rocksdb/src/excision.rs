//! Repairs a closed store with a damaged table, so that RocksDB can open and compact again.
//!
//! The table is read again first ([`reread`]). If its rows are intact, a compaction rewrites it, and nothing is lost.
//! Otherwise the caller decides whether to remove it:
//!
//! ```text
//!   1  keep     a copy of the store in damaged/N, whose file LOST names the table's span
//!   2  delete   all rows in that span
//!   3  remove   the table from RocksDB's manifest
//!   4  settle   the caller opens the store and disables the replicas in the span; then LOST is deleted
//! ```
//!
//! *Why no last copy is lost.* Step 1 is durable first, and `latitude salvage` can read that copy.
//!
//! *Why no old row returns.* The table hid older rows, but only in its span, which step 2 deletes.
//!
//! *Why no replica serves without its rows.* Every start runs step 4 while LOST exists. After a crash before step 3,
//! the table fails the store again, and all steps repeat with the same copy.
//!
//! HAZARD: releases up to 9d5d9c35 ignore LOST. They must not open a store that has this file.

mod copies;
mod manifest;
mod reread;
mod unnamed;

use std::fs::File;
use std::path::{Path, PathBuf};

use latitude_storage::key::Span;
use latitude_storage::{Column, Error, Kind, Result, View};
use latitude_types::RangeId;
use rocksdb::{
    BottommostLevelCompaction, ColumnFamily, ColumnFamilyDescriptor, CompactOptions, DB, LiveFile,
    WriteBatch, WriteOptions,
};

pub use self::copies::{Copies, StoreCopy};
use self::reread::Extent;
pub use self::reread::has_intact_rows;
pub(crate) use self::unnamed::convert_opening;
use crate::checkpoint::{self, Gate};
use crate::database::convert;
use crate::directory::{self, DATABASE, io_error};
use crate::scrub::has_direct_reads;
use crate::{Options, SalvagedStore};

/// The columns whose rows all belong to replicas. The other columns have rows that no other node can restore.
const REPLICATED: [Column; 2] = [Column::Log, Column::Base];
const OPEN_FILES_MAX: u32 = 64;

/// Whether the text of a failure blames the content of a table. RocksDB names the table only there.
pub fn blames_table(failure: &str) -> bool {
    failure.contains(".sst")
        && failure.contains("Corruption")
        // A failed read may succeed later, and shared storage fails on several nodes at once.
        && !failure.contains("IO error")
        // A missing file may only be unmounted.
        && !failure.contains("No such file")
}

/// The file name of the first table in a text, such as `000012.sst`.
pub fn table_in(text: &str) -> Option<&str> {
    text.match_indices(".sst").find_map(|(end, extension)| {
        let before = text[..end].trim_end_matches(|digit: char| digit.is_ascii_digit());
        (before.len() < end).then(|| &text[before.len()..end + extension.len()])
    })
}

/// The table of `db` that a failure blames.
pub(crate) fn blamed_table(db: &DB, failure: &str) -> Option<LiveFile> {
    let mut tables = db.live_files().ok()?.into_iter();
    tables.find(|table| blames_table(failure) && failure.contains(&table.name))
}

/// A table whose rows have failed two reads. Its store stays locked.
pub struct DamagedTable {
    store: PathBuf,
    lock: File,
    table: LiveFile,
}

impl DamagedTable {
    /// Reads a table again that has failed a read, and rewrites it if its rows are intact. Otherwise returns that
    /// table, or another damaged one that prevents the rewrite. No row is lost.
    ///
    /// # Errors
    /// The store is open, has no such table, or cannot be read or written.
    pub fn rewrite_or_find(store: &Path, name: &str) -> Result<Option<Self>> {
        let lock = directory::lock_for_salvage(store)?;
        let mut damaged = reread::find_damage(store, name, Extent::Table, &|| true)?;
        if damaged.is_none() && !rewrite(store, name)? {
            // A compaction also reads neighbouring tables, and RocksDB's C interface does not return its error.
            let neighbour = reread::find_damage(store, name, Extent::Column, &|| true)?;
            let message = format!("the table {name} cannot be rewritten: is the disk full?");
            damaged = Some(neighbour.ok_or_else(|| Error::new(Kind::Io, message))?);
        }
        Ok(damaged.map(|table| Self { store: store.into(), lock, table }))
    }

    /// The file name.
    pub fn name(&self) -> &str {
        self.table.name.trim_start_matches('/')
    }

    /// The rows that a removal deletes.
    ///
    /// # Errors
    /// They belong to no replica, so the table must stay.
    pub fn rows(&self) -> Result<(Column, Span)> {
        let family = &self.table.column_family_name;
        let column = REPLICATED.into_iter().find(|column| column.name() == family);
        let message = format!("no other node can restore the rows of the table {}", self.name());
        Ok((column.ok_or_else(|| Error::new(Kind::Corrupt, message))?, span_of(&self.table)))
    }

    /// Reads the store as it is before the removal.
    ///
    /// # Errors
    /// `read` fails, or one of its scans has skipped a record of the node.
    pub fn read_store<T>(&self, read: impl FnOnce(&dyn View) -> Result<T>) -> Result<T> {
        let lock = self.lock.try_clone();
        let lock = lock.map_err(|error| io_error(&self.store, "cannot be locked", &error))?;
        let db = open_read_only(&self.store)?;
        let rows = SalvagedStore::over(db, &self.store, lock, None, Vec::new());
        let result = read(&rows);
        match rows.take_unreadable().into_iter().find(|skipped| skipped.column == Column::Node) {
            Some(skipped) => Err(Error::new(Kind::Corrupt, skipped.cause)),
            None => result,
        }
    }

    /// Runs steps 1 to 3. Call [`Copies::settle`] after the next opening. `ranges` lose rows, and `is_kept` leaves the
    /// deletion of the copy to an operator.
    ///
    /// # Errors
    /// The store has too many copies already, or cannot be written.
    pub fn remove(self, ranges: &[RangeId], is_kept: bool) -> Result<()> {
        self.copy_store(ranges, is_kept)?;
        let (edit, path) = (self.delete_rows()?, self.store.join(DATABASE));
        manifest::append(&path, &edit)
            .map_err(|error| io_error(&path, "has a manifest that cannot be changed", &error))
    }

    /// Step 1.
    pub(crate) fn copy_store(&self, ranges: &[RangeId], is_kept: bool) -> Result<()> {
        let ((column, span), segment) = (self.rows()?, checkpoint_segment(&self.store)?);
        Copies::of(&self.store).add(segment, column, &span, ranges, is_kept)
    }

    /// Step 2. Returns the edit for step 3. The opening also writes a new manifest, which has no torn record at its end.
    pub(crate) fn delete_rows(&self) -> Result<Vec<u8>> {
        let (db, span) = (open(&self.store)?, span_of(&self.table));
        let (family, mut batch) = (family_of(&db, &self.table), WriteBatch::default());
        batch.delete_range_cf(family, &span.start, &span.end);
        // This uses RocksDB's own write-ahead log. With these options, the wait for a failed flush would never end.
        let mut synced = WriteOptions::default();
        synced.set_sync(true);
        db.write_opt(batch, &synced).map_err(|error| convert(&error))?;
        manifest::removal(family, &self.table).ok_or_else(|| {
            Error::new(Kind::Format, format!("the table {} has no number", self.name()))
        })
    }
}

/// Compacts a table without reading any filter. Returns whether it was replaced.
///
/// A compaction verifies its input and replaces it atomically, so a failure or a crash loses nothing.
fn rewrite(store: &Path, name: &str) -> Result<bool> {
    Copies::of(store).add_before_rewrite(checkpoint_segment(store)?)?;
    let db = open(store)?;
    if let Some(table) = table_named(&db, name)? {
        let mut options = CompactOptions::default();
        // Otherwise RocksDB may only move the file to the last level.
        options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
        // One key selects the whole table. The span of a recent table would select the whole column.
        let key = table.start_key.as_deref();
        db.compact_range_cf_opt(family_of(&db, &table), key, key, &options);
    }
    Ok(table_named(&db, name)?.is_none())
}

/// The segment of the journal at which a replay starts.
fn checkpoint_segment(store: &Path) -> Result<u64> {
    let checkpoint = checkpoint::newest(&open_read_only(store)?)?;
    let missing = || Error::new(Kind::Format, "a store without a journal cannot be repaired");
    Ok(checkpoint.ok_or_else(missing)?.location.segment)
}

fn table_named(db: &DB, name: &str) -> Result<Option<LiveFile>> {
    let mut tables = db.live_files().map_err(|error| convert(&error))?.into_iter();
    Ok(tables.find(|table| table.name.trim_start_matches('/') == name))
}

fn family_of<'a>(db: &'a DB, table: &LiveFile) -> &'a ColumnFamily {
    db.cf_handle(&table.column_family_name).expect("every family was opened with the database")
}

fn span_of(table: &LiveFile) -> Span {
    Span {
        start: table.start_key.clone().unwrap_or_default(),
        end: [table.end_key.as_deref().unwrap_or_default(), &[0]].concat(),
    }
}

fn open(store: &Path) -> Result<DB> {
    let path = store.join(DATABASE);
    let (options, families) = tolerant_options(&path);
    DB::open_cf_descriptors(&options, &path, families).map_err(|error| convert(&error))
}

fn open_read_only(store: &Path) -> Result<DB> {
    let path = store.join(DATABASE);
    let (options, families) = tolerant_options(&path);
    DB::open_cf_descriptors_read_only(&options, &path, families, false)
        .map_err(|error| convert(&error))
}

/// Options with which RocksDB opens despite a damaged table, and moves no table of a column to another level.
fn tolerant_options(path: &Path) -> (rocksdb::Options, Vec<ColumnFamilyDescriptor>) {
    let options = Options { open_files_max: Some(OPEN_FILES_MAX), ..Options::default() };
    let mut database = options.database();
    database.set_paranoid_checks(false);
    database.set_skip_stats_update_on_db_open(true);
    // The page cache would repeat a bad read.
    database.set_use_direct_reads(has_direct_reads(path));
    let mut families = options.damaged_columns();
    families.push(checkpoint::family(&options, Gate::default()));
    (database, families)
}
