//! Removes a damaged table from a closed store, so that RocksDB can open and compact again.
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
//! the table fails the store again, and all steps repeat.
//!
//! HAZARD: releases up to 9d5d9c35 ignore LOST. They must not open a store that has this file.

mod copies;
mod manifest;
mod unnamed;

use std::path::Path;

use latitude_storage::key::Span;
use latitude_storage::{Column, Error, Kind, Result, View};
use rocksdb::{ColumnFamilyDescriptor, DB, LiveFile, WriteBatch, WriteOptions};

pub use self::copies::Copies;
pub(crate) use self::unnamed::convert_opening;
use crate::checkpoint::{self, Gate};
use crate::database::{self, convert};
use crate::directory::{self, io_error};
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

/// The table of `db` that a failure blames.
pub(crate) fn blamed_table(db: &DB, failure: &str) -> Option<LiveFile> {
    let mut tables = db.live_files().ok()?.into_iter();
    tables.find(|table| blames_table(failure) && failure.contains(&table.name))
}

/// Runs steps 1 to 3 for the table that `failure` blames. Call [`Copies::settle`] after the next opening.
///
/// Returns `false` and changes nothing if no table of replicas is blamed, or if `can_rebuild` rejects the store.
///
/// # Errors
/// The store is open, has too many copies already, or cannot be written.
pub fn excise_table(
    store: &Path,
    failure: &str,
    can_rebuild: impl FnOnce(&dyn View) -> bool,
) -> Result<bool> {
    let lock = directory::lock_for_salvage(store)?;
    let path = store.join(directory::DATABASE);
    let (options, families) = tolerant_options();
    let db = DB::open_cf_descriptors_read_only(&options, &path, families, false);
    let db = db.map_err(|error| convert(&error))?;
    let Some((table, checkpoint)) = blamed_table(&db, failure).zip(checkpoint::newest(&db)?) else {
        return Ok(false);
    };
    let column = REPLICATED.into_iter().find(|column| column.name() == table.column_family_name);
    // This holds the lock until the function returns.
    let rows = SalvagedStore::over(db, store, lock, None, Vec::new());
    let Some(column) = column.filter(|_| can_rebuild(&rows)) else { return Ok(false) };
    let span = Span {
        start: table.start_key.clone().unwrap_or_default(),
        end: [table.end_key.as_deref().unwrap_or_default(), &[0]].concat(),
    };

    Copies::of(store).add(checkpoint.location.segment, column, &span)?;
    let edit = delete_rows(&path, column, &span, &table)?;
    manifest::append(&path, &edit)
        .map_err(|error| io_error(&path, "has a manifest that cannot be changed", &error))?;
    Ok(true)
}

/// Step 2. Returns the edit for step 3. The opening also writes a new manifest, which has no torn record at its end.
fn delete_rows(path: &Path, column: Column, span: &Span, table: &LiveFile) -> Result<Vec<u8>> {
    let (options, families) = tolerant_options();
    let db = DB::open_cf_descriptors(&options, path, families).map_err(|error| convert(&error))?;
    let (family, mut batch) = (database::family(&db, column), WriteBatch::default());
    batch.delete_range_cf(family, &span.start, &span.end);
    // This uses RocksDB's own write-ahead log. With these options, the wait for a failed flush would never end.
    let mut synced = WriteOptions::default();
    synced.set_sync(true);
    db.write_opt(batch, &synced).map_err(|error| convert(&error))?;
    manifest::removal(family, table)
        .ok_or_else(|| Error::new(Kind::Format, format!("the table {} has no number", table.name)))
}

/// Options with which RocksDB opens despite a damaged table, and moves no table of a column to another level.
fn tolerant_options() -> (rocksdb::Options, Vec<ColumnFamilyDescriptor>) {
    let options = Options { open_files_max: Some(OPEN_FILES_MAX), ..Options::default() };
    let mut database = options.database();
    database.set_paranoid_checks(false);
    database.set_skip_stats_update_on_db_open(true);
    let mut families = options.damaged_columns();
    families.push(checkpoint::family(&options, Gate::default()));
    (database, families)
}
