//! Reads a table again that has failed one read. Only its filter may be damaged, or the disk may be intact.
//!
//! The `rocksdb` crate cannot read a single table, so this scans the table's span in all tables.

use std::collections::BTreeSet;
use std::path::Path;

use latitude_storage::{Error, Kind, Result, Tier};
use rocksdb::{DB, LiveFile};

use super::{blamed_table, convert_opening, family_of, open_read_only, span_of, table_named};
use crate::database::read_options;
use crate::directory::DATABASE;

/// The keys to read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Extent {
    Table,
    Column,
}

/// Whether all rows in the span of a table pass their checksums. The store may be open.
///
/// # Errors
/// The store has no such table or cannot be read, or `is_wanted` has returned `false`.
pub fn has_intact_rows(store: &Path, name: &str, is_wanted: &dyn Fn() -> bool) -> Result<bool> {
    Ok(find_damage(store, name, Extent::Table, is_wanted)?.is_none())
}

/// The first table that fails two scans. `None` once a scan has passed.
///
/// The failure that led here does not count, because it may concern only the filter.
pub(super) fn find_damage(
    store: &Path,
    name: &str,
    extent: Extent,
    is_wanted: &dyn Fn() -> bool,
) -> Result<Option<LiveFile>> {
    let mut failed_once = BTreeSet::new();
    loop {
        // A new instance has an empty cache.
        let db = open_read_only(store)?;
        let missing = || Error::new(Kind::Format, format!("the store has no table {name}"));
        let table = table_named(&db, name)?.ok_or_else(missing)?;
        let Err(error) = scan(&db, store, &table, extent, is_wanted) else { return Ok(None) };
        let blamed = blamed_table(&db, &error.message).ok_or(error)?;
        if !failed_once.insert(blamed.name.clone()) {
            return Ok(Some(blamed));
        }
    }
}

fn scan(
    db: &DB,
    store: &Path,
    table: &LiveFile,
    extent: Extent,
    is_wanted: &dyn Fn() -> bool,
) -> Result<()> {
    let mut options = read_options(Tier::Bulk);
    #[expect(
        deprecated,
        reason = "no other option makes a scan read the blocks in a deleted span"
    )]
    options.set_ignore_range_deletions(true);
    if extent == Extent::Table {
        let span = span_of(table);
        options.set_iterate_lower_bound(span.start);
        options.set_iterate_upper_bound(span.end);
    }
    let mut rows = db.raw_iterator_cf_opt(family_of(db, table), options);
    rows.seek_to_first();
    while rows.valid() {
        if !is_wanted() {
            return Err(Error::new(Kind::Io, "the read was cancelled"));
        }
        rows.next();
    }
    rows.status().map_err(|error| convert_opening(&store.join(DATABASE), &error))
}
