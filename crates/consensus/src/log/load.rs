//! Reads a log when its replica opens, in a time that does not depend on the number of applied entries.
//!
//! ```text
//!   ├── read ──┼─ · ─ · ─ sampled ─ · ─ · ─┼── read ──┤ last entry
//!                                       applied
//! ```
//!
//! Only other members need the applied entries, and the base has their commit timestamps. So an estimate of their size
//! is enough. Damage among them is found when they are sent.

use std::io;
use std::ops::Range;

use latitude_storage::{Column, Engine, key};
use latitude_types::{Generation, RangeId};

use super::{State, hole, payload_len};
use crate::apply::state_machine::read_applied;
use crate::wire;

/// A log of up to this many bytes is read whole.
const READ_BYTES: u64 = 4 << 20;
/// The maximum number of entries that are read for the estimate.
const SAMPLES_MAX: u64 = 128;

/// The rows of a log.
pub(super) struct StoredLog<'a> {
    pub(super) engine: &'a dyn Engine,
    pub(super) range: RangeId,
    pub(super) generation: Generation,
}

impl StoredLog<'_> {
    /// Adds the stored entries to a state that has none.
    pub(super) fn load(&self, state: &mut State) -> io::Result<()> {
        self.read(state.first, READ_BYTES, state)?;
        if state.sizes.held() < READ_BYTES {
            return Ok(());
        }
        let applied = read_applied(self.engine, self.range)?.0.map_or(0, |id| id.index);
        let next = state.end();
        if next < applied {
            self.sample(next..applied, state)?;
        }
        self.read(next.max(applied), u64::MAX, state)
    }

    /// Reads the entries from `start` on, until the log has `bytes_max` bytes.
    fn read(&self, start: u64, bytes_max: u64, state: &mut State) -> io::Result<()> {
        let rows = key::log::entries_from(self.range, self.generation, start).scan();
        for (expected, row) in (start..).zip(self.engine.scan(Column::Log, rows)) {
            let entry = wire::decode_entry(&row.map_err(io::Error::other)?.1)?;
            if entry.log_id.index != expected {
                return Err(hole(self.range, expected));
            }
            state.push(entry);
            if state.sizes.held() >= bytes_max {
                break;
            }
        }
        Ok(())
    }

    /// Skips these entries, and estimates their size.
    fn sample(&self, indexes: Range<u64>, state: &mut State) -> io::Result<()> {
        // The cache must have no gap.
        state.cache.clear();
        state.cache_bytes = 0;
        let (end, step) = (indexes.end, (indexes.end - indexes.start).div_ceil(SAMPLES_MAX));
        for index in indexes.step_by(step as usize) {
            let row =
                self.engine.get(Column::Log, &key::log::entry(self.range, self.generation, index));
            let row = row.map_err(io::Error::other)?.ok_or_else(|| hole(self.range, index))?;
            let (count, bytes) = (step.min(end - index), payload_len(&wire::decode_entry(&row)?));
            state.sizes.push(index + count - 1, count * bytes as u64);
        }
        Ok(())
    }
}
