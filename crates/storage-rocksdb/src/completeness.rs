//! Refuses to open a store with a missing file or directory, before anything is written to it.
//!
//! The missing part may just be unmounted or moved. A recovery without it would start a new chain of records
//! and delete segments, and restoring the part would then not help. So this module opens RocksDB read-only
//! and replays the journal without applying it. A file that is present but damaged is left to
//! [`recovery`](crate::recovery).

use std::collections::BTreeMap;
use std::path::Path;

use bytes::Bytes;
use latitude_storage::{Batch, Column, Error, Kind, Result, Scan, Tier, Write};
use rocksdb::DB;

use crate::Options;
use crate::checkpoint::{self, Gate};
use crate::database::{self, convert};
use crate::directory::{Directory, io_error};
use crate::excision::convert_opening;
use crate::journal::{self, Position, Segment, Segments, replay};
use crate::marker::Marker;
use crate::options::is_transient;

/// A store that has all its files.
pub(crate) struct Checked {
    /// The marker's value, or `None` if the marker is damaged.
    pub(crate) synced: Option<u64>,
    /// The segment with the checkpoint, if a replay ends at damage after which salvage finds more writes.
    pub(crate) salvageable_from: Option<u64>,
}

/// Checks that no file of the store is missing.
pub(crate) fn check(directory: &Directory, options: &Options) -> Result<Checked> {
    require(&directory.path().join(Marker::NAME))?;
    let (_, synced) = Marker::open(directory.path()).map_err(|error| {
        io_error(&directory.path().join(Marker::NAME), "cannot be read", &error)
    })?;
    let mut checked = Checked { synced, salvageable_from: None };
    let (database, journal) = (directory.database(), directory.journal());
    let segments = if journal.exists() { Segment::list(&journal)? } else { Segments::default() };
    let has_records =
        segments.values().any(|segment| segment.path.metadata().is_ok_and(|file| file.len() > 0));

    // A first start that was killed may have created only a part of RocksDB.
    let is_new = synced == Some(0) && !has_records;
    let has_all_families = || {
        DB::list_cf(&options.database(), &database).is_ok_and(|all| all.len() > Column::ALL.len())
    };
    if is_new && !has_all_families() {
        return Ok(checked);
    }

    require(&database.join("CURRENT"))?;
    let families =
        options.columns().into_iter().chain([checkpoint::family(options, Gate::default())]);
    let opened = DB::open_cf_descriptors_read_only(&options.database(), &database, families, false);
    let db = match opened {
        Ok(db) => db,
        Err(error) if database::is_wal_incomplete(&error) && !has_records => return Ok(checked),
        Err(error) => return Err(convert_opening(&database, &error)),
    };
    // RocksDB opens most tables only when it first reads them.
    for table in db.live_files().map_err(|error| convert(&error))? {
        require(&database.join(table.name.trim_start_matches('/')))?;
    }
    match checkpoint::newest(&db)? {
        Some(checkpoint) => {
            require(&journal)?;
            let (end, missing) = dry_replay(&db, &segments, checkpoint, synced, options)?;
            if let Some(number) = missing {
                require(&Segment::new(&journal, number).path)?;
            }
            if synced > Some(end.sequence) {
                let found =
                    |_: &Batch| checked.salvageable_from = Some(checkpoint.location.segment);
                journal::salvage(&segments, end, synced, options.segment_bytes, found);
            }
        }
        None if has_records => return Err(refusal(&database, "older than the journal")),
        // The store is new, or has format 1.
        None => {}
    }
    Ok(checked)
}

/// Returns the end of a replay, and the number of a segment that the store needs and lacks.
fn dry_replay(
    db: &DB,
    segments: &Segments,
    checkpoint: Position,
    synced: Option<u64>,
    options: &Options,
) -> Result<(Position, Option<u64>)> {
    let is_missing = |number: &u64| !segments.contains_key(number);
    if checkpoint.location.offset > 0 && is_missing(&checkpoint.location.segment) {
        return Ok((checkpoint, Some(checkpoint.location.segment)));
    }
    // Rows that point to a missing segment. That is harmless if the journal deletes or overwrites them.
    let mut dangling = BTreeMap::new();
    for column in Column::ALL.into_iter().filter(|column| is_transient(*column)) {
        for row in database::pointers(db, column, Scan::all(), Tier::Bulk) {
            let (key, pointer) = row?;
            if is_missing(&pointer.location.segment) {
                dangling.insert((column, Bytes::from(key)), pointer.location.segment);
            }
        }
    }
    let end = replay(segments, checkpoint, |batch, _| {
        remove_written(&mut dangling, batch);
        Ok(())
    })?;
    if synced > Some(end.sequence) {
        let next = end.location.segment + u64::from(end.location.offset >= options.segment_bytes);
        return Ok((end, Some(next).filter(is_missing)));
    }
    Ok((end, dangling.into_values().min()))
}

/// Removes the rows that a batch overwrites or deletes.
fn remove_written(rows: &mut BTreeMap<(Column, Bytes), u64>, batch: &Batch) {
    if rows.is_empty() {
        return;
    }
    for write in batch.iter() {
        match write {
            Write::Put { column, key, .. } | Write::Delete { column, key } => {
                rows.remove(&(*column, key.clone()));
            }
            Write::DeleteRange { column, start, end } => {
                let span = (*column, start.clone())..(*column, end.clone());
                rows.extract_if(span, |_, _| true).for_each(drop);
            }
        }
    }
}

/// Fails if `path` does not exist. The error names its directory if that is missing or empty.
fn require(path: &Path) -> Result<()> {
    if path.try_exists().map_err(|error| io_error(path, "cannot be read", &error))? {
        return Ok(());
    }
    let parent = path.parent().unwrap_or(path);
    let Ok(entries) = parent.read_dir() else { return Err(refusal(parent, "missing")) };
    let is_empty = entries.flatten().all(|entry| entry.file_name() == "lost+found");
    Err(if is_empty { refusal(parent, "empty") } else { refusal(path, "missing") })
}

fn refusal(path: &Path, state: &str) -> Error {
    let message = format!(
        "{} is {state}: mount it, or put it back. If it is lost, replace the store as after a lost disk",
        path.display()
    );
    Error::new(Kind::Io, message)
}
