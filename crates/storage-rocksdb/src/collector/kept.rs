//! The old segments that stay in the journal, because Raft logs still fill them.
//!
//! Such logs are kept for an absent node. In RocksDB, compactions would copy them repeatedly, and each start would
//! read them. In the journal they are never copied, and a purge frees whole files.

use std::collections::BTreeMap;

use latitude_storage::{Column, Result, Tier};

use crate::journal::{Pointer, Segments};
use crate::store::Store;
use crate::{Options, database};

/// A segment stays while its log entries amount to one part in this many of its size.
const FILL_DIVISOR: u64 = 8;
/// Kept segments are checked in turn, one in this many rounds.
const CHECK_ROUNDS: u32 = 4;

#[derive(Default)]
pub(super) struct Kept {
    /// For each segment: the stored size that its entries must retain. Packed entries are stored much smaller than they are.
    segments: BTreeMap<u64, u64>,
    count_max: usize,
    /// The segment that was checked last.
    checked: u64,
    round: u32,
}

impl Kept {
    pub(super) fn count(&self) -> usize {
        self.segments.len()
    }

    pub(super) fn contains(&self, number: u64) -> bool {
        self.segments.contains_key(&number)
    }

    pub(super) fn release_below(&mut self, number: u64) {
        self.segments = self.segments.split_off(&number);
    }

    /// Releases the oldest segments that do not fit on a disk with `free` free bytes.
    pub(super) fn fit(&mut self, options: &Options, free: u64) {
        // Leave the space to move their values.
        let spare = free.saturating_sub(options.journal_bytes_max);
        let count = (spare / 2 / options.segment_bytes).min(options.kept_segments_max);
        // Each segment is an open file.
        let files = options.open_files_max.map_or(u64::MAX, |files| u64::from(files / 4));
        self.count_max = count.min(files) as usize;
        while self.segments.len() > self.count_max {
            self.segments.pop_first();
        }
    }

    /// Keeps a segment if log entries fill it, and if there is room. Returns whether it is kept.
    pub(super) fn try_keep(
        &mut self,
        store: &Store,
        options: &Options,
        number: u64,
    ) -> Result<bool> {
        if self.segments.len() >= self.count_max {
            return Ok(false);
        }
        let (segments, mut stored, mut bytes) = (store.journal.segments(), 0, 0);
        let is_filled = any_entry(store, &segments, number, |pointer| {
            stored += u64::from(pointer.len);
            bytes += match pointer.is_packed {
                // The replica that reads a damaged value reports it.
                true => {
                    store.journal.read(&segments, pointer).map_or(0, |value| value.len() as u64)
                }
                false => u64::from(pointer.len),
            };
            bytes >= options.segment_bytes / FILL_DIVISOR
        })?;
        if is_filled {
            self.segments.insert(number, stored);
        }
        Ok(is_filled)
    }

    /// Releases the next segments whose entries were purged, up to the first one that is still filled.
    pub(super) fn release_purged(&mut self, store: &Store) -> Result<()> {
        self.round = (self.round + 1) % CHECK_ROUNDS;
        if self.round != 0 {
            return Ok(());
        }
        let segments = store.journal.segments();
        while let Some((number, required)) = self.next_to_check() {
            self.checked = number;
            let mut stored = 0;
            let is_filled = any_entry(store, &segments, number, |pointer| {
                stored += u64::from(pointer.len);
                stored >= required
            })?;
            if is_filled {
                break;
            }
            self.segments.remove(&number);
        }
        Ok(())
    }

    fn next_to_check(&self) -> Option<(u64, u64)> {
        let mut in_turn = self.segments.range(self.checked + 1..).chain(&self.segments);
        in_turn.next().map(|(number, required)| (*number, *required))
    }
}

/// Visits the log entries in a segment until `is_enough` returns true. Returns whether it did.
fn any_entry(
    store: &Store,
    segments: &Segments,
    number: u64,
    mut is_enough: impl FnMut(&Pointer) -> bool,
) -> Result<bool> {
    let Some(segment) = segments.get(&number) else { return Ok(false) };
    for scan in segment.spans(Column::Log) {
        for row in database::pointers(&store.db, Column::Log, scan, Tier::Disk) {
            let (_, pointer) = row?;
            if pointer.location.segment == number && is_enough(&pointer) {
                return Ok(true);
            }
        }
    }
    Ok(false)
}
