//! Opens a store: migrates format 1, replays the journal, and begins a new chain of records.
//!
//! A store of format 1 has RocksDB's own write-ahead log and no pointers. RocksDB replays that log when it opens. The
//! rows are then those of a store with an empty journal, so the migration rewrites none. Format 3 reads the
//! journal of format 2 as it is.

use std::collections::BTreeMap;
use std::fs::File;
use std::hash::{BuildHasher, RandomState};
use std::os::unix::fs::OpenOptionsExt;
use std::sync::Arc;
use std::time::Duration;

use latitude_storage::{Batch, Column, Damage, Error, Kind, Result, Scan, Tier};
use rocksdb::{DB, ErrorKind, properties};

use crate::checkpoint::{self, Gate};
use crate::completeness::{self, Checked};
use crate::database::{self, convert};
use crate::directory::{Directory, io_error};
use crate::excision::convert_opening;
use crate::journal::{Journal, Location, Position, Segment, Segments, replay};
use crate::marker::Marker;
use crate::options::is_transient;
use crate::reserve::Reserve;
use crate::store::Store;
use crate::{Copies, Options};

/// The pause between attempts at a stalled write.
const STALLED_PAUSE: Duration = Duration::from_millis(5);

/// A store in which everything is durable.
pub(crate) struct Opened {
    pub(crate) store: Store,
    /// Set if files are missing or too short.
    pub(crate) incomplete: Option<Damage>,
    pub(crate) was_migrated: bool,
}

pub(crate) fn open(directory: Directory, options: &Options) -> Result<Opened> {
    let Checked { synced, salvageable_from } = completeness::check(&directory, options)?;
    let reserve = Arc::new(Reserve::open(directory.path(), options.reserve_files)?);
    reserve.release_for_start();
    if let Some(segment) = salvageable_from {
        // The new checkpoint lies past the writes after the damage, so the collector will retire their segments.
        Copies::of(directory.path()).add_before_replay(segment)?;
    }
    let gate = Gate::default();
    let (db, incomplete) = open_database(&directory, options, &gate)?;
    // Evict the blocks of files that were compacted away, or the cache would fill up even with little data.
    // The crate has no setter for this option. If this fails, for example on a full disk, the store only uses
    // more of its cache.
    let _ = db
        .set_options_cf(database::family(&db, Column::Base), &[("uncache_aggressiveness", "300")]);
    let checkpoint = checkpoint::flushed(&db)?;
    let was_migrated = directory.upgrade()?;

    // Store replayed values in RocksDB, not as pointers. After a failed sync the kernel may return bytes that
    // never reach the disk.
    let apply = |batch: &Batch, end| write(&db, batch, end);
    let segments = Segment::list(&directory.journal())?;
    let end = match checkpoint {
        Some(checkpoint) => replay(&segments, checkpoint, apply)?,
        // Other nodes remember the RocksDB sequence number of a format 1 store, so the journal continues from
        // it.
        None => Position { sequence: db.latest_sequence_number(), ..Position::default() },
    };
    let last = segments.keys().copied().fold(end.location.segment, u64::max);
    let start = Position {
        location: Location { segment: last + 1, offset: 0 },
        sequence: end.sequence,
        chain: RandomState::new().hash_one(last),
    };
    if checkpoint.is_none() || synced > Some(end.sequence) {
        // Without this file, the next opening would attribute writes that are already lost to a missing segment.
        let first = Segment::new(&directory.journal(), start.location.segment).path;
        let created = File::options().append(true).create(true).mode(0o600).open(&first);
        let durable = created.and_then(|_| File::open(directory.journal())?.sync_all());
        durable.map_err(|error| io_error(&first, "cannot be created", &error))?;
    }
    apply(&Batch::new(), start)?;
    database::flush(&db)?;
    let missing = record_pointers(&db, &segments)?;

    let status = Arc::default();
    let journal = Journal::new(
        directory.journal(),
        segments,
        start,
        options.segment_bytes,
        Arc::clone(&status),
        Arc::clone(&reserve),
    )?;
    let journal = Arc::clone(gate.get_or_init(|| Arc::new(journal)));
    let store = Store::new(db, journal, status, directory, reserve, options);
    Ok(Opened { store, incomplete: incomplete.or(missing), was_migrated })
}

/// Writes a replayed batch. During a write stall it waits outside RocksDB (see [`Store`]). Fails once a flush
/// or a compaction has failed.
#[expect(clippy::disallowed_methods, reason = "this is the adapter behind the port")]
fn write(db: &DB, batch: &Batch, end: Position) -> Result<()> {
    let options = database::without_waiting();
    loop {
        match db.write_opt(database::writes(db, batch, end, &[]), &options) {
            Err(error) if error.kind() == ErrorKind::Incomplete => {}
            written => return written.map_err(|error| convert(&error)),
        }
        if db.property_int_value(properties::BACKGROUND_ERRORS).map_err(|error| convert(&error))?
            > Some(0)
        {
            let message = "the journal cannot be replayed, because RocksDB cannot write its files: is the disk full?";
            return Err(Error::new(Kind::Io, message));
        }
        std::thread::sleep(STALLED_PAUSE);
    }
}

/// Records in each segment the rows that point into it. Returns the damage if a segment is missing or too
/// short.
fn record_pointers(db: &DB, segments: &Segments) -> Result<Option<Damage>> {
    let mut needed = BTreeMap::<u64, u64>::new();
    for column in Column::ALL.into_iter().filter(|column| is_transient(*column)) {
        for row in database::pointers(db, column, Scan::all(), Tier::Bulk) {
            let (key, pointer) = row?;
            let len = needed.entry(pointer.location.segment).or_default();
            *len = (pointer.location.offset + u64::from(pointer.len)).max(*len);
            if let Some(segment) = segments.get(&pointer.location.segment) {
                segment.record(column, &key);
            }
        }
    }
    let len = |number| Some(segments.get(&number)?.path.metadata().ok()?.len());
    let short = needed.into_iter().find(|(number, needed)| len(*number) < Some(*needed));
    Ok(short.map(|(number, _)| Damage::LogIncomplete(format!("segment {number} of the journal"))))
}

/// Opens the database. If a part of a format 1 write-ahead log is missing, opens it without that part.
fn open_database(
    directory: &Directory,
    options: &Options,
    gate: &Gate,
) -> Result<(DB, Option<Damage>)> {
    let path = directory.database();
    let families =
        || options.columns().into_iter().chain([checkpoint::family(options, Arc::clone(gate))]);
    let mut database = options.database();
    let error = match DB::open_cf_descriptors(&database, &path, families()) {
        Ok(db) => return Ok((db, None)),
        Err(error) => error,
    };
    if !database::is_wal_incomplete(&error) {
        return Err(convert_opening(&path, &error));
    }
    // The next recovery cannot detect the missing part, so invalidate the marker to keep reporting the
    // damage.
    Marker::invalidate(directory.path()).map_err(|error| {
        io_error(directory.path(), "has a file SYNCED that cannot be written", &error)
    })?;
    database.set_track_and_verify_wals_in_manifest(false);
    let db = DB::open_cf_descriptors(&database, &path, families());
    let incomplete = Damage::LogIncomplete(error.to_string());
    Ok((db.map_err(|error| convert(&error))?, Some(incomplete)))
}
