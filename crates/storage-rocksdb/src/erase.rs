//! Rewrites the files of a store, so that none has a row that was deleted or replaced before.
//!
//! ```text
//!   check for other files ─▶ journal ─▶ wait for older snapshots ─▶ tables ─▶ manifest ─▶ small files ─▶ check again
//! ```
//!
//! Each step removes the keys that the one before it leaves behind. The journal's values move into tables. A compaction
//! adds the bounds of its deleted tables to the manifest.

mod files;
mod manifest;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;

use latitude_storage::key::Span;
use latitude_storage::{Batch, Column, Done, Error, Kind, Result};
use parking_lot::Mutex;
use rocksdb::{BottommostLevelCompaction, CompactOptions, LiveFile, properties};

use crate::Options;
use crate::compactor::Compactor;
use crate::database::{self, convert};
use crate::directory::io_error;
use crate::reclaim::has_snapshot_before;
use crate::scrub::Scrub;
use crate::store::Store;

/// The pause between two checks of a condition.
const PAUSE: Duration = Duration::from_millis(50);

/// See [`Engine::erase`](latitude_storage::Engine::erase).
pub(crate) struct Erasure {
    pub(crate) store: Arc<Store>,
    pub(crate) compactor: Arc<Compactor>,
    pub(crate) scrub: Arc<Mutex<Scrub>>,
    pub(crate) spared: Vec<Span>,
}

impl Erasure {
    /// Fixes the moment of the erasure, and continues on a thread of its own.
    pub(crate) fn start(self, done: Done) {
        if let Err(error) = files::check_all_known(&self.store.directory).and(self.store.drain()) {
            return done(Err(error));
        }
        let deleted_at = self.store.db.latest_sequence_number();
        let run = move || {
            let erased = self.run(deleted_at);
            // The caller may close the store as soon as it has the result.
            drop(self);
            done(erased);
        };
        thread::Builder::new().name("storage-erase".into()).spawn(run).expect("a thread can start");
    }

    fn run(&self, deleted_at: u64) -> Result<()> {
        let Store { db, directory, .. } = &*self.store;
        self.replace_journal()?;
        // A compaction keeps each row that a snapshot can read.
        self.wait_until(|| Ok(!has_snapshot_before(db, deleted_at)))?;
        self.flush()?;
        Column::ALL.into_iter().try_for_each(|column| self.rewrite_tables(column))?;
        manifest::replace(&self.store, || self.flush())?;
        self.wait_for_deletions()?;
        let (compactor, mut scrub) = (&self.compactor, self.scrub.lock());
        let forgotten =
            compactor.forget_all_but(&self.spared).and(scrub.forget_position(&self.store));
        forgotten.map_err(|error| {
            io_error(directory.path(), "has a file that cannot be written", &error)
        })?;
        drop(scrub);
        files::clear_info_logs(directory)?;
        files::check_all_known(directory)?;
        files::sync(directory)
    }

    /// Begins a new segment, and waits until the collector has deleted all others.
    fn replace_journal(&self) -> Result<()> {
        let first_new = self.store.journal.erase();
        // A segment is needed until the checkpoint has passed it.
        self.flush()?;
        self.wait_until(|| {
            Ok(files::segments(&self.store.directory)?.iter().all(|it| *it >= first_new))
        })
    }

    /// Writes a batch without an effect, and flushes. So the checkpoint advances, and the manifest gets an entry.
    fn flush(&self) -> Result<()> {
        let mut batch = Batch::new();
        batch.delete(Column::Overlay, "erase");
        self.store.write(&batch, |write| write())?;
        self.store.drain()?;
        let _loan = self.store.reserve.lend().ok_or_else(no_inodes)?;
        database::flush(&self.store.db)
    }

    /// Compacts a column down to the last level, in pieces that bound the temporary space.
    fn rewrite_tables(&self, column: Column) -> Result<()> {
        let spared = if column == Column::Base { &self.spared[..] } else { &[] };
        let bounds = bounds_of_pieces(self.tables(column)?, spared);
        let inner = || bounds.iter().map(|bound| Some(&bound[..]));
        for (first, last) in [None].into_iter().chain(inner()).zip(inner().chain([None])) {
            let is_inside = |span: &Span| {
                first >= Some(&span.start[..]) && last.is_some_and(|it| it <= &span.end[..])
            };
            if !spared.iter().any(is_inside) {
                self.rewrite_piece(column, first, last)?;
            }
        }
        Ok(())
    }

    /// Both bounds are included.
    fn rewrite_piece(
        &self,
        column: Column,
        first: Option<&[u8]>,
        last: Option<&[u8]>,
    ) -> Result<()> {
        let Store { db, directory, reserve, is_stalled, .. } = &*self.store;
        self.wait_until(|| Ok(!is_stalled.load(Ordering::Relaxed)))?;
        let mut old = self.tables(column)?;
        // The key of a table's bound may be the exclusive end of a range tombstone, which a compaction does not count.
        old.retain(|table| {
            first.is_none_or(|first| table.end_key.as_deref() > Some(first))
                && last.is_none_or(|last| table.start_key.as_deref() <= Some(last))
        });
        // A compaction that fills the disk stops all writes.
        let bytes = old.iter().map(|table| table.size as u64).sum::<u64>();
        let needed = 2 * bytes.min(Options::COMPACTION_BYTES_MAX);
        if directory.free_space()? < needed {
            let message = format!("the disk needs {} MiB of free space", needed.div_ceil(1 << 20));
            return Err(Error::new(Kind::Full, message));
        }
        let _loan = reserve.lend().ok_or_else(no_inodes)?;
        let mut options = CompactOptions::default();
        // `ForceOptimized` would skip the output of a compaction that began while the old snapshots existed.
        options.set_bottommost_level_compaction(BottommostLevelCompaction::Force);
        options.set_exclusive_manual_compaction(false);
        let errors =
            || db.property_int_value(properties::BACKGROUND_ERRORS).map_err(|it| convert(&it));
        let errors_before = errors()?;
        db.compact_range_cf_opt(database::family(db, column), first, last, &options);
        // The crate hides the error of a compaction.
        if errors()? != errors_before {
            return Err(Error::new(Kind::Io, "a compaction has failed"));
        }
        // A table that reaches beyond both bounds may have no key between them, and RocksDB then leaves it.
        old.retain(|table| {
            first <= table.start_key.as_deref()
                || last.is_none_or(|last| table.end_key.as_deref() <= Some(last))
        });
        let live: BTreeSet<_> = self.tables(column)?.into_iter().map(|table| table.name).collect();
        match old.iter().find(|table| live.contains(&table.name)) {
            Some(table) => {
                Err(Error::new(Kind::Io, format!("the table {} cannot be rewritten", table.name)))
            }
            None => Ok(()),
        }
    }

    /// RocksDB deletes a replaced table only after its last iterator. A file that is still being written becomes live.
    fn wait_for_deletions(&self) -> Result<()> {
        let mut unused = files::tables_and_manifests(&self.store.directory)?;
        self.wait_until(|| {
            let live = BTreeSet::from_iter(crate::removal::live_files(&self.store)?);
            unused.retain(|path| !live.contains(path) && path.try_exists().unwrap_or(true));
            Ok(unused.is_empty())
        })
    }

    fn tables(&self, column: Column) -> Result<Vec<LiveFile>> {
        let mut tables = self.store.db.live_files().map_err(|error| convert(&error))?;
        tables.retain(|table| table.column_family_name == column.name());
        Ok(tables)
    }

    #[expect(clippy::disallowed_methods, reason = "this is the adapter behind the port")]
    fn wait_until(&self, mut holds: impl FnMut() -> Result<bool>) -> Result<()> {
        loop {
            self.store.status.check()?;
            if self.store.is_closing.load(Ordering::Relaxed) {
                return Err(Error::new(Kind::Fatal, "the store is being closed"));
            }
            if holds()? {
                return Ok(());
            }
            thread::sleep(PAUSE);
        }
    }
}

fn no_inodes() -> Error {
    Error::new(Kind::Full, "the disk has no free inodes")
}

/// Divides a column at the ends of the spared spans, and wherever a piece has the size of one compaction.
fn bounds_of_pieces(mut tables: Vec<LiveFile>, spared: &[Span]) -> BTreeSet<Vec<u8>> {
    let mut bounds: BTreeSet<_> =
        spared.iter().flat_map(|span| [span.start.clone(), span.end.clone()]).collect();
    tables.sort_by(|one, other| one.end_key.cmp(&other.end_key));
    let mut bytes = 0;
    for table in tables {
        bytes += table.size as u64;
        if bytes >= Options::COMPACTION_BYTES_MAX {
            bounds.extend(table.end_key);
            bytes = 0;
        }
    }
    bounds
}
