//! Counts concurrent changes against a limit.
//!
//! The move of a nearly empty range copies almost nothing, and spends its seconds waiting for replies. So many run at
//! once. They have slots of their own, or a steady supply of them would keep a large range from its repair.

use super::Range;

/// The size up to which a range is small. Its snapshot takes an eighth of a second at the default rate.
pub(super) const SMALL_BYTES_MAX: u64 = 4 << 20;
/// Small ranges have this many slots for each slot of the others.
const SMALL_FACTOR: usize = 32;

impl Range {
    /// Whether the range is known to be nearly empty.
    pub fn is_small(&self) -> bool {
        self.is_size_known && self.bytes <= SMALL_BYTES_MAX
    }
}

/// The changes in progress, in the cluster or on one node.
#[derive(Clone, Copy, Default)]
pub(super) struct Slots {
    small: usize,
    large: usize,
}

impl Slots {
    pub(super) fn take(&mut self, range: &Range) {
        match range.is_small() {
            true => self.small += 1,
            false => self.large += 1,
        }
    }

    /// The number of changes of any size.
    pub(super) fn taken(self) -> usize {
        self.small + self.large
    }

    /// Whether a slot for a range of this size is free. `limit` is the one for large ranges.
    pub(super) fn has_room_for(self, range: &Range, limit: usize) -> bool {
        match range.is_small() {
            true => self.small < limit * SMALL_FACTOR,
            false => self.large < limit,
        }
    }
}
