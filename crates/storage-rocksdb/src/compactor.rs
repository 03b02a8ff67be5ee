//! Compacts the table files of the base in which deleted or replaced rows take much space.
//!
//! ```text
//!   released keys ─▶ measure: read a sample of their old rows ─▶ Freed ─▶ compact: files with a quarter freed
//! ```
//!
//! RocksDB compacts only after writes, and takes a range's tombstone for an ordinary value. A delete does not
//! read its row either, so the freed bytes are measured afterwards, before a flush hides the old row.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use latitude_storage::key::Span;
use latitude_storage::{Column, Result, Tier};
use parking_lot::Mutex;
use rocksdb::{LiveFile, ReadTier};

use crate::Options;
use crate::database::{family, read_options};
use crate::freed::Freed;
use crate::store::Store;
use crate::ticker::Ticker;

const MEASURE_INTERVAL: Duration = Duration::from_millis(100);
const COMPACT_INTERVAL: Duration = Duration::from_secs(20);
/// A round is postponed if this many rows were released since the previous one and rows are still being released.
const BURST_ROWS: usize = 20_000;
/// The most rounds in a row that are postponed.
const POSTPONED_MAX: u32 = 8;
/// The maximum number of rows that one measurement reads.
const SAMPLES_MAX: usize = 128;
/// Released keys are ignored while this many wait for a measurement.
const QUEUED_MAX: usize = 1 << 16;
/// A file is compacted if that reads at most this many bytes for each freed byte.
const COST_MAX: u64 = 4;
/// Compactions start only if they free one part in this many of a memtable's size, because they force a flush.
const GAIN_DIVISOR: u64 = 4;

pub(crate) struct Compactor {
    store: Arc<Store>,
    memtable_bytes: u64,
    released: Mutex<Vec<Vec<u8>>>,
    state: Mutex<State>,
}

struct State {
    freed: Freed,
    /// Whether `freed` has changed since the last round, or that round lacked disk space or inodes.
    needs_round: bool,
    is_saved: bool,
    burst: Burst,
}

/// Detects a burst of deletes. A compaction during it would slow requests, and would have to be repeated.
#[derive(Default)]
struct Burst {
    /// The rows released since the last round.
    rows: usize,
    /// Whether the last measurement found released rows.
    is_ongoing: bool,
    postponed: u32,
}

impl Burst {
    fn measured(&mut self, rows: usize) {
        (self.rows, self.is_ongoing) = (self.rows + rows, rows > 0);
    }

    /// Whether to postpone the round that is due.
    fn postpones(&mut self) -> bool {
        let is_burst = std::mem::take(&mut self.rows) >= BURST_ROWS && self.is_ongoing;
        let postpones = is_burst && self.postponed < POSTPONED_MAX;
        self.postponed = if postpones { self.postponed + 1 } else { 0 };
        postpones
    }
}

/// The keys of a file that is worth a compaction.
struct Candidate<'a> {
    first: &'a [u8],
    last: &'a [u8],
    freed: u64,
    /// The size of the files that the compaction reads.
    cost: u64,
}

impl Compactor {
    pub(crate) fn new(store: Arc<Store>, options: &Options) -> Self {
        let freed = Freed::load(store.directory.path());
        let needs_round = freed != Freed::default();
        let state = State { needs_round, freed, is_saved: true, burst: Burst::default() };
        let memtable_bytes = options.write_buffer_bytes as u64;
        Self { store, memtable_bytes, released: Mutex::default(), state: Mutex::new(state) }
    }

    /// Starts two threads, so that measurements continue during a compaction.
    pub(crate) fn start(self: &Arc<Self>) -> Result<[Ticker; 2]> {
        let (measuring, compacting) = (Arc::clone(self), Arc::clone(self));
        Ok([
            Ticker::start("storage-compact", COMPACT_INTERVAL, move |ticks| {
                for () in ticks {
                    if compacting.state.lock().burst.postpones() {
                        continue;
                    }
                    compacting.compact(compacting.store.directory.free_space().unwrap_or(0));
                }
            })?,
            Ticker::start("storage-measure", MEASURE_INTERVAL, move |ticks| {
                for (round, ()) in ticks.enumerate() {
                    measuring.measure();
                    if round % 20 == 0 {
                        measuring.save();
                    }
                }
                measuring.measure();
                measuring.save();
            })?,
        ])
    }

    /// See [`Engine::release`](latitude_storage::Engine::release).
    pub(crate) fn release(&self, keys: Vec<Vec<u8>>) {
        let mut released = self.released.lock();
        if released.len() < QUEUED_MAX {
            released.extend(keys);
        }
    }

    /// See [`Engine::release_span`](latitude_storage::Engine::release_span). The new rows count as freed too.
    /// That costs little, because a compaction skips files of the lowest level that no other file overlaps.
    pub(crate) fn release_span(&self, span: &Span) {
        // A slice begins with each file, so that each file gets its own share of the bytes.
        let starts = self.base_files().into_iter().filter_map(|file| file.start_key);
        let mut bounds: Vec<_> = starts.filter(|key| span.contains(key)).collect();
        bounds.extend([span.start.clone(), span.end.clone()]);
        bounds.sort_unstable();
        bounds.dedup();
        let slices: Vec<_> =
            bounds.windows(2).map(|pair| rocksdb::Range::new(&pair[0], &pair[1])).collect();
        let db = &self.store.db;
        let sizes = db.get_approximate_sizes_cf(family(db, Column::Base), &slices);
        self.change(|freed| {
            bounds.iter().zip(sizes).for_each(|(start, bytes)| freed.add(start.clone(), bytes));
        });
        self.save();
    }

    /// Estimates the bytes that the rows of the released keys take in files.
    pub(crate) fn measure(&self) {
        let mut keys = std::mem::take(&mut *self.released.lock());
        self.state.lock().burst.measured(keys.len());
        if keys.is_empty() {
            return;
        }
        keys.sort_unstable();
        keys.dedup();
        let mut options = read_options(Tier::Bulk);
        // Skip the memtables: they hold the new rows, and a flush drops their old ones.
        options.set_read_tier(ReadTier::Persisted);
        let db = &self.store.db;
        for group in keys.chunks(keys.len().div_ceil(SAMPLES_MAX)) {
            let key = &group[group.len() / 2];
            if let Ok(Some(row)) = db.get_pinned_cf_opt(family(db, Column::Base), key, &options) {
                let bytes = (key.len() + row.len()) * group.len();
                self.change(|freed| freed.add(key.clone(), bytes as u64));
            }
        }
    }

    /// Compacts the files that are worth it, on a disk with `free` free bytes.
    pub(crate) fn compact(&self, free: u64) {
        // A compaction frees a row only if RocksDB has its tombstone.
        if !self.store.try_drain() {
            return;
        }
        let freed = {
            let mut state = self.state.lock();
            if !std::mem::take(&mut state.needs_round) {
                return;
            }
            state.freed.clone()
        };
        let db = &self.store.db;
        let mut files = self.base_files();
        // The lowest level comes first, because its files have the narrowest spans.
        files.sort_by_key(|file| -file.level);
        let candidates = candidates(&files, freed);
        let gain: u64 = candidates.iter().map(|candidate| candidate.freed).sum();
        if gain < self.memtable_bytes / GAIN_DIVISOR {
            return;
        }
        for Candidate { first, last, freed, cost } in candidates {
            if self.store.is_closing.load(Ordering::Relaxed) || self.store.status.check().is_err() {
                return;
            }
            // A compaction that fills the disk stops all writes.
            let output = cost.saturating_sub(freed).min(Options::COMPACTION_BYTES_MAX);
            let has_space = free >= output + self.memtable_bytes;
            let Some(_loan) = has_space.then(|| self.store.reserve.lend()).flatten() else {
                self.state.lock().needs_round = true;
                continue;
            };
            self.change(|freed| freed.clear(first, last));
            db.compact_range_cf(family(db, Column::Base), Some(first), Some(last));
        }
    }

    fn base_files(&self) -> Vec<LiveFile> {
        let mut files = self.store.db.live_files().unwrap_or_default();
        files.retain(|file| file.column_family_name == Column::Base.name());
        files
    }

    fn change(&self, change: impl FnOnce(&mut Freed)) {
        let mut state = self.state.lock();
        change(&mut state.freed);
        (state.needs_round, state.is_saved) = (true, false);
    }

    /// Forgets the keys of deleted rows, except in the spans that still have such rows.
    pub(crate) fn forget_all_but(&self, spared: &[Span]) -> io::Result<()> {
        let mut state = self.state.lock();
        state.freed.retain(|key| spared.iter().any(|span| span.contains(key)));
        state.freed.save(self.store.directory.path())
    }

    pub(crate) fn save(&self) {
        let mut state = self.state.lock();
        state.is_saved = state.is_saved || state.freed.save(self.store.directory.path()).is_ok();
    }
}

/// Chooses the files to compact. Each freed byte pays for one of them at most.
fn candidates(files: &[LiveFile], mut unspent: Freed) -> Vec<Candidate<'_>> {
    let mut chosen = Vec::new();
    for file in files {
        let (Some(first), Some(last)) = (&file.start_key, &file.end_key) else { continue };
        let freed = unspent.between(first, last);
        if freed * COST_MAX < file.size as u64 {
            continue;
        }
        let is_read = |other: &&LiveFile| {
            other.level >= file.level
                && other.start_key <= file.end_key
                && file.start_key <= other.end_key
        };
        let cost = files.iter().filter(is_read).map(|other| other.size as u64).sum();
        if freed * COST_MAX >= cost {
            unspent.clear(first, last);
            chosen.push(Candidate { first, last, freed, cost });
        }
    }
    chosen
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_of_deletes_postpones_rounds_until_it_ends_but_not_forever() {
        let mut burst = Burst::default();
        let mut round = |measured: &[usize]| {
            measured.iter().for_each(|rows| burst.measured(*rows));
            burst.postpones()
        };
        assert!(!round(&[BURST_ROWS - 1]));
        assert!(round(&[BURST_ROWS]));
        assert!(!round(&[BURST_ROWS, 0]));
        assert!((0..POSTPONED_MAX).all(|_| round(&[BURST_ROWS])));
        assert!(!round(&[BURST_ROWS]));
    }
}
