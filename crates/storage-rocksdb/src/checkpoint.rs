//! The checkpoint: the journal position up to which RocksDB's files contain every batch.
//!
//! Each write to RocksDB puts its position in one row of the column family `default`, and RocksDB flushes all families
//! atomically.
//!
//! HAZARD: a flush must not get ahead of the journal, or a crash leaves pointers to values that were never
//! written. RocksDB may flush at any time: for a full memtable, an ingestion or a manual compaction, after an
//! error, and on closing. Its merge operator is the only callback that runs in every flush and can fail it.
//! So the row is written as a put and a merge, and the merge operator syncs the journal.

use std::sync::{Arc, OnceLock};

use bytes::Buf;
use latitude_storage::{Error, Kind, Result};
use rocksdb::{
    ColumnFamilyDescriptor, DB, DEFAULT_COLUMN_FAMILY_NAME, MergeOperands, ReadOptions, ReadTier,
    WriteBatch,
};

use crate::Options;
use crate::database::convert;
use crate::journal::{Journal, Location, Position};

const KEY: &[u8] = b"checkpoint";

/// The journal that flushes wait for. It is not set during recovery, which writes no pointers.
pub(crate) type Gate = Arc<OnceLock<Arc<Journal>>>;

/// The column family that holds the checkpoint row.
pub(crate) fn family(options: &Options, gate: Gate) -> ColumnFamilyDescriptor {
    let sync = move |_: &[u8], _: Option<&[u8]>, operands: &MergeOperands| {
        let row = operands.iter().last()?;
        if let Some(journal) = gate.get() {
            let position = decode(row)?;
            journal.commit(position);
            journal.sync(position.sequence).ok()?;
        }
        Some(row.to_vec())
    };
    let mut family = options.checkpoints();
    family.set_merge_operator_associative("latitude.checkpoint", sync);
    ColumnFamilyDescriptor::new(DEFAULT_COLUMN_FAMILY_NAME, family)
}

/// Adds the position after a batch to its writes.
pub(crate) fn stage(position: Position, writes: &mut WriteBatch) {
    let Position { location: Location { segment, offset }, sequence, chain } = position;
    let row = [segment, offset, sequence, chain].map(u64::to_be_bytes);
    writes.put(KEY, []);
    writes.merge(KEY, row.as_flattened());
}

/// The checkpoint in RocksDB's files. `None`: the database is new, or of format 1.
pub(crate) fn flushed(db: &DB) -> Result<Option<Position>> {
    read(db, ReadTier::Persisted)
}

/// The position after the last batch in RocksDB. Reading it runs the merge operator, and so syncs the journal.
pub(crate) fn newest(db: &DB) -> Result<Option<Position>> {
    read(db, ReadTier::All)
}

fn read(db: &DB, tier: ReadTier) -> Result<Option<Position>> {
    let mut options = ReadOptions::default();
    options.set_read_tier(tier);
    let row = db.get_pinned_opt(KEY, &options).map_err(|error| convert(&error))?;
    let damaged = || Error::new(Kind::Corrupt, "the checkpoint of the journal is damaged");
    row.map(|row| decode(&row).ok_or_else(damaged)).transpose()
}

fn decode(mut row: &[u8]) -> Option<Position> {
    let mut next = || row.try_get_u64().ok();
    let location = Location { segment: next()?, offset: next()? };
    Some(Position { location, sequence: next()?, chain: next()? })
}
