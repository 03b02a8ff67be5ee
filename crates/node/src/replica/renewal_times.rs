//! When a lock was last renewed, as far as this node knows.
//!
//! Only the jumps of the clock since then prolong a lock, but a renewal stores no time in the row. So after a jump,
//! the expiry hint of the lock has that time as its value. The leader notes each renewal that it proposes. A follower
//! notes that an expiry has moved since it last read the row.
//!
//! Without a note, every jump since the lock was taken counts. The next holder then waits longer, which is safe.

use latitude_directory::RangeRecord;
use latitude_range::ValueType;
use latitude_storage::{Column, Engine};
use latitude_types::{RangeId, Timestamp};

/// Whether clients can take locks in a range.
pub(crate) fn can_have_locks(range: &RangeRecord) -> bool {
    range.log_only && range.value_type == ValueType::Register && range.id != RangeId::META
}

/// The value of an expiry hint. Zero means unknown.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct RenewalTime {
    /// No earlier entry has set the hint's expiry.
    pub(crate) not_before: Timestamp,
    /// The row had the hint's expiry when the replica had applied this entry, or a later one.
    seen: Timestamp,
}

impl RenewalTime {
    /// For a renewal that may still fail.
    pub(crate) fn proposed_at(time: Timestamp) -> Self {
        Self { not_before: time, seen: Timestamp::ZERO }
    }

    /// Updates the value for the row's current expiry, which is not that of the hint `stale`. The replica had applied
    /// the entry at `applied` before the row was read.
    pub(crate) fn replacing(self, stale: Self, applied: Timestamp) -> Self {
        Self { not_before: self.not_before.max(stale.seen), seen: applied }
    }

    pub(crate) fn read(engine: &dyn Engine, hint: &[u8]) -> Self {
        Self::decode(&engine.get(Column::Node, hint).ok().flatten().unwrap_or_default())
    }

    /// Most hints are empty.
    pub(crate) fn decode(value: &[u8]) -> Self {
        let ([not_before, seen], []) = value.as_chunks() else { return Self::default() };
        let time = |bytes: &[u8; 8]| Timestamp(u64::from_be_bytes(*bytes));
        Self { not_before: time(not_before), seen: time(seen) }
    }

    pub(crate) fn encode(self) -> Vec<u8> {
        [self.not_before, self.seen].map(|time| time.0.to_be_bytes()).concat()
    }
}
