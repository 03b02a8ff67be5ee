//! Upper bounds on the versions of registers, so that a local write that wins need not read its row: not at its
//! origin, and not in its fold.
//!
//! ```text
//!   a row from before the base was loaded   version ≤ its commit timestamp ≤ loaded_at
//!   a row that was written since            version ≤ the slot of its key's hash
//! ```
//!
//! A write that was born above both bounds beats the row. Where [folds replace dependencies](crate::Rules),
//! its new row has no part of the old one. So apply writes the same rows with and without the bounds (INV-9), and a
//! collision or a restart costs only a read.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use latitude_storage::key;
use latitude_types::{Key, Timestamp};
use xxhash_rust::xxh3::xxh3_64;

use crate::meta::RangeMeta;
use crate::row::ValueRow;

/// The slots take 2 MiB. With 10,000 writes a second that are folded after 100 ms, one fold in 260 meets a collision.
const SLOTS: usize = 1 << 18;

/// For each slot, the highest version of a register whose key hashes to it. All replicas of a node share one table.
///
/// One replica's task raises the bound of a key before it publishes the row or replies. So the slots need no memory
/// ordering of their own.
pub struct VersionTable(Box<[AtomicU64]>);

impl Default for VersionTable {
    fn default() -> Self {
        Self::with_slots(SLOTS)
    }
}

impl VersionTable {
    fn with_slots(slots: usize) -> Self {
        Self((0..slots).map(|_| AtomicU64::new(0)).collect())
    }

    fn slot(&self, row_key: &[u8]) -> &AtomicU64 {
        &self.0[xxh3_64(row_key) as usize % self.0.len()]
    }
}

/// The bounds of one replica.
///
/// HAZARD: every write to the replica's base must go through a [`Staged`](crate::Staged) that has these bounds. After any
/// other change, such as a snapshot, the replica needs new bounds.
#[derive(Clone)]
pub struct VersionBounds {
    table: Arc<VersionTable>,
    loaded_at: Timestamp,
}

impl VersionBounds {
    /// Creates the bounds of a base that has just been loaded from the store, with this metadata.
    pub fn new(table: &Arc<VersionTable>, meta: &RangeMeta) -> Self {
        Self { table: Arc::clone(table), loaded_at: meta.last_commit_ts.max(meta.floor).time }
    }

    /// Records a new row of a register. An expiry, a renewal and a sweep keep the version, so they need no record.
    pub(crate) fn raise(&self, row_key: &[u8], row: &ValueRow) {
        // A real assertion would stop every replica, and again at each restart.
        debug_assert!(row.version.time <= row.commit_ts.time, "`loaded_at` would miss {row:?}");
        self.table.slot(row_key).fetch_max(row.version.time.0, Ordering::Relaxed);
    }

    /// Whether a register in the base with this metadata is certain to be older than a birth.
    pub fn is_older(&self, meta: &RangeMeta, key: &Key, birth: Timestamp) -> bool {
        birth > meta.last_commit_ts.max(meta.floor).time
            || self.is_beaten_by(&key::base::value_key(meta.keyspace, key), birth)
    }

    /// Whether a local write with this birth is certain to beat the register in this row.
    pub(crate) fn is_beaten_by(&self, row_key: &[u8], birth: Timestamp) -> bool {
        birth > self.loaded_at && birth.0 > self.table.slot(row_key).load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests;
