//! Verifies the checksums of all tables once in an interval, at an even pace.
//!
//! A pass goes through the keys of each column, so its position stays valid when compactions replace tables.
//! [`reader`] reads them from the disk, and [`progress`] keeps the position and the findings across restarts.

mod progress;
mod reader;

use std::io;
use std::time::Duration;

use latitude_storage::key::Span;
use latitude_storage::scrub::{Report, Step};
use latitude_storage::{Column, Result};
use rocksdb::{ErrorKind, LiveFile};

pub(crate) use self::progress::NAME;
use self::progress::Progress;
pub(crate) use self::reader::has_direct_reads;
use self::reader::{End, Reader, SLICE_BYTES};
use crate::database::convert;
use crate::store::Store;

/// A reader is opened once this part of the interval is due, because opening it reads RocksDB's whole manifest.
const OPENINGS_PER_PASS: u32 = 1_000;

#[derive(Default)]
pub(crate) struct Scrub {
    /// `None` before the first step.
    progress: Option<Progress>,
    /// Open only while slices are due, because it keeps deleted tables on the disk.
    reader: Option<Reader>,
}

impl Scrub {
    /// See [`Engine::scrub`](latitude_storage::Engine::scrub).
    pub(crate) fn step(&mut self, store: &Store, step: &Step<'_>) -> Report {
        let stored = self.progress.take().or_else(|| Progress::load(store.directory.path()));
        let mut progress = stored.clone().unwrap_or_else(|| Progress::new(step.now));
        progress.set_time(step.now, step.interval);
        forget_deleted_tables(store, &mut progress);

        let reader = self.reader.take();
        let slack =
            if reader.is_some() { Duration::ZERO } else { step.interval / OPENINGS_PER_PASS };
        let verified = (progress.delay(step.now, step.interval) > slack)
            .then(|| self.verify_slice(reader, store, step, &mut progress));
        if stored.as_ref() != Some(&progress) {
            // If this fails, a restart repeats some work.
            let _ = progress.save(store.directory.path());
        }
        let progress = self.progress.insert(progress);
        Report {
            bytes: verified.clone().and_then(Result::ok),
            failure: verified.and_then(Result::err),
            delay: progress.delay(step.now, step.interval),
            damaged: progress.damaged.clone(),
        }
    }

    /// Returns to the start of the column, because the position may be a deleted key. The reader has old tables open.
    pub(crate) fn forget_position(&mut self, store: &Store) -> io::Result<()> {
        let path = store.directory.path();
        self.reader = None;
        // A damaged file is replaced too.
        let mut progress =
            self.progress.take().or_else(|| Progress::load(path)).unwrap_or_default();
        progress.key.clear();
        self.progress.insert(progress).save(path)
    }

    /// Returns the bytes that it has read.
    fn verify_slice(
        &mut self,
        reader: Option<Reader>,
        store: &Store,
        step: &Step<'_>,
        progress: &mut Progress,
    ) -> Result<usize> {
        let reader = reader.map_or_else(|| Reader::open(&store.directory.database()), Ok)?;
        let column = Column::ALL[progress.column];
        let slice = reader.read_slice(column, &progress.key);
        let next = match slice.end {
            End::Full => Some(slice.next),
            End::Column => None,
            End::Failed(error) => match damaged_table(store, &error)? {
                Some(table) => {
                    let next = reader.key_after_damage(column, &slice.next, &table.name);
                    let span = damaged_span(&table, slice.next, next.as_deref());
                    let replicas = progress.damaged.entry(table.name).or_default();
                    // The table may outlive a rebuild. The next pass must not blame the new replica.
                    for (range, generation) in (step.replicas_in)(column, &span) {
                        replicas.entry(range).or_insert(generation);
                    }
                    next
                }
                // A compaction has deleted the table. The next step opens a new reader.
                None if is_missing(&error) => return Ok(SLICE_BYTES),
                None => return Err(convert(&error)),
            },
        };
        let table_bytes = reader.table_bytes(column, &progress.key, next.as_deref());
        progress.advance(next, table_bytes as f64 / reader.total_bytes.max(1) as f64);
        self.reader = Some(reader);
        // Rows may be compressed, and tables may have rows that a scan does not return.
        Ok(slice.row_bytes.max(table_bytes as usize))
    }
}

fn forget_deleted_tables(store: &Store, progress: &mut Progress) {
    if !progress.damaged.is_empty()
        && let Ok(tables) = store.db.live_files()
    {
        progress.damaged.retain(|name, _| tables.iter().any(|table| table.name == *name));
    }
}

/// The table of the store that a failed read proves to be damaged. RocksDB names it only in the error's text.
fn damaged_table(store: &Store, error: &rocksdb::Error) -> Result<Option<LiveFile>> {
    let text: &str = error.as_ref();
    let is_damage = error.kind() == ErrorKind::Corruption
        || is_missing(error)
        || text.contains("Input/output error");
    let tables = store.db.live_files().map_err(|error| convert(&error))?;
    Ok(tables.into_iter().find(|table| is_damage && text.contains(&table.name)))
}

fn is_missing(error: &rocksdb::Error) -> bool {
    error.as_ref().contains("No such file or directory")
}

/// The keys of a table from the first unread key to the next readable one.
fn damaged_span(table: &LiveFile, unread: Vec<u8>, readable: Option<&[u8]>) -> Span {
    let table_end = [table.end_key.as_deref().unwrap_or_default(), &[0]].concat();
    Span {
        start: unread.max(table.start_key.clone().unwrap_or_default()),
        end: readable.filter(|key| **key < *table_end).map_or(table_end, <[u8]>::to_vec),
    }
}
