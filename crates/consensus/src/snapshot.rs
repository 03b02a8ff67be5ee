//! Snapshots: a range's base, streamed to a replica that the leader's log no longer reaches.
//!
//! ```text
//!   leader                                            follower
//!   ──────                                            ────────
//!   log too large: purge ─▶ "snapshot, please"
//!   waits for its turn on this node (one at a time)
//!   engine snapshot: header, rows in order
//!        │  begin ──────────────────────────────────▶ stage a set of rows beside the store
//!        │  chunk, chunk, ... (paced, 4 under way) ──▶   ... checked one by one
//!        └─ end, checksum ──────────────────────────▶ whole? ─▶ Raft ─▶ install (redo-able) ─▶ "installed"
//! ```
//!
//! Building one costs nothing. Raft gets only a promise: the engine's snapshot is taken when the transfer begins, and
//! its own applied row has its position in the log. That may be later than what Raft was told, never earlier; and
//! nothing is pinned while a transfer waits for its turn.
//!
//! A broken transfer leaves nothing behind and starts over. [`install`] explains how an installation survives a crash.

mod header;
pub(crate) mod install;
mod pace;
pub(crate) mod receive;
mod recipients;
pub(crate) mod send;
mod steps;

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use latitude_storage::{Column, Engine, SetName, key};
use latitude_types::RangeId;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;

pub(crate) use header::Header;
pub(crate) use pace::Pace;
pub use steps::{Failpoints, NoFailpoints, Step};

use crate::apply::spans::Bases;
use crate::log::CacheBudget;
use crate::wire;

/// The size of a chunk, unless a single row is larger: an eighth of a second's worth, within these limits.
const CHUNK_BYTES: (u64, u64) = (4 << 10, 1 << 20);

/// How much of the logs is kept, and how fast snapshots are sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SnapshotSettings {
    /// A range's log is shortened once it holds about this many bytes. Half of that stays, so that a replica
    /// that was away for a short time needs no snapshot.
    pub log_bytes_max: u64,
    /// The memory for the latest log entries of all ranges together, in bytes.
    pub log_cache_bytes: usize,
    /// The rate at which a node sends snapshots and reads for audits, in bytes per second, for all ranges together.
    pub bytes_per_second: u64,
}

impl Default for SnapshotSettings {
    fn default() -> Self {
        Self { log_bytes_max: 64 << 20, log_cache_bytes: 64 << 20, bytes_per_second: 32 << 20 }
    }
}

impl SnapshotSettings {
    /// The size of a log after it was shortened.
    pub(crate) fn log_bytes_kept(&self) -> u64 {
        self.log_bytes_max / 2
    }

    /// The size of chunks. They are small if snapshots are sent slowly, so that none takes long.
    pub(crate) fn chunk_bytes(&self) -> usize {
        (self.bytes_per_second / 8).clamp(CHUNK_BYTES.0, CHUNK_BYTES.1) as usize
    }

    /// From this size on a log is shortened even if a slow follower still reads it.
    pub(crate) fn log_bytes_hard_max(&self) -> u64 {
        self.log_bytes_max.saturating_mul(4)
    }
}

/// Counts since the start, of one node.
#[derive(Debug, Default)]
pub struct SnapshotStats {
    pub(crate) sent: AtomicU64,
    pub(crate) bytes_sent: AtomicU64,
    pub(crate) received: AtomicU64,
    pub(crate) bytes_received: AtomicU64,
    pub(crate) installed: AtomicU64,
    pub(crate) broken: AtomicU64,
    pub(crate) purges: AtomicU64,
}

impl SnapshotStats {
    /// Snapshots that another replica has received completely.
    pub fn sent(&self) -> u64 {
        self.sent.load(Ordering::Relaxed)
    }

    /// Bytes of rows sent, including those of broken transfers.
    pub fn bytes_sent(&self) -> u64 {
        self.bytes_sent.load(Ordering::Relaxed)
    }

    /// Snapshots received completely.
    pub fn received(&self) -> u64 {
        self.received.load(Ordering::Relaxed)
    }

    /// Bytes of rows received, including those of broken transfers.
    pub fn bytes_received(&self) -> u64 {
        self.bytes_received.load(Ordering::Relaxed)
    }

    /// Snapshots installed, including those that a crash had interrupted.
    pub fn installed(&self) -> u64 {
        self.installed.load(Ordering::Relaxed)
    }

    /// Transfers from or to this node that broke.
    pub fn broken(&self) -> u64 {
        self.broken.load(Ordering::Relaxed)
    }

    /// How often a log was shortened.
    pub fn purges(&self) -> u64 {
        self.purges.load(Ordering::Relaxed)
    }

    pub(crate) fn count(counter: &AtomicU64, n: u64) {
        counter.fetch_add(n, Ordering::Relaxed);
    }
}

/// Shared by the snapshots of all groups of a node. Cheap to clone.
#[derive(Clone)]
pub struct Snapshots {
    pub(crate) settings: SnapshotSettings,
    pub(crate) stats: Arc<SnapshotStats>,
    pub(crate) failpoints: Arc<dyn Failpoints>,
    /// Held by the one running transfer from this node.
    pub(crate) outgoing: Arc<Semaphore>,
    pub(crate) pace: Arc<Pace>,
    bases: Bases,
    /// A replica takes a new part of it with each snapshot.
    pub(crate) recent: Arc<latitude_range::RecentTable>,
    pub(crate) log_cache: Arc<CacheBudget>,
    pub(crate) recipients: recipients::Recipients,
    /// Numbers sets and transfers.
    next: Arc<AtomicU64>,
}

impl Snapshots {
    /// Call this on a store just opened: it removes the remains of unfinished transfers.
    ///
    /// # Errors
    /// The store fails.
    pub fn open(
        engine: &dyn Engine,
        settings: SnapshotSettings,
        failpoints: Arc<dyn Failpoints>,
    ) -> io::Result<Self> {
        let mut installing = BTreeSet::new();
        for row in engine.scan(Column::Node, key::node::installings().scan()) {
            let (_, row) = row.map_err(io::Error::other)?;
            installing.insert(wire::decode::<Installing>(&row)?.set());
        }
        let mut next = 1;
        for set in engine.staged().map_err(io::Error::other)? {
            next = next.max(set.0 + 1);
            if !installing.contains(&set) {
                engine.discard(set).map_err(io::Error::other)?;
            }
        }
        Ok(Self {
            settings,
            stats: Arc::default(),
            bases: Bases::default(),
            recipients: Default::default(),
            failpoints,
            outgoing: Arc::new(Semaphore::new(1)),
            recent: Arc::default(),
            log_cache: Arc::new(CacheBudget::new(settings.log_cache_bytes)),
            pace: Arc::new(Pace::new(settings.bytes_per_second)),
            next: Arc::new(AtomicU64::new(next)),
        })
    }

    /// The bases that snapshots create and replace.
    pub fn bases(&self) -> &Bases {
        &self.bases
    }

    /// The counts.
    pub fn stats(&self) -> &SnapshotStats {
        &self.stats
    }

    /// A number that was not returned since the start, and is not in use on the disk.
    pub(crate) fn next(&self) -> u64 {
        self.next.fetch_add(1, Ordering::Relaxed)
    }

    pub(crate) fn reached(&self, range: RangeId, step: Step) -> io::Result<()> {
        self.failpoints.reached(range, step)
    }

    pub(crate) fn apply_delay(&self, range: RangeId) -> Duration {
        self.failpoints.apply_delay(range)
    }
}

/// The row that marks a set as being installed, regardless of other rows of the range.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Installing {
    set: u64,
    /// The snapshot's header, encoded.
    header: Bytes,
}

impl Installing {
    pub(crate) fn set(&self) -> SetName {
        SetName(self.set)
    }
}

/// A set of staged rows. It is discarded on drop, unless it was taken.
pub(crate) struct StagedSet {
    engine: Arc<dyn Engine>,
    set: Option<SetName>,
}

impl StagedSet {
    pub(crate) fn new(engine: Arc<dyn Engine>, set: SetName) -> Self {
        Self { engine, set: Some(set) }
    }

    /// Keeps the set.
    pub(crate) fn take(mut self) -> Option<SetName> {
        self.set.take()
    }
}

impl Drop for StagedSet {
    fn drop(&mut self) {
        if let Some(set) = self.set {
            // If it cannot be removed now, the next start removes it.
            let _ = self.engine.discard(set);
        }
    }
}

/// The data of a snapshot, as Raft passes it on.
pub(crate) enum SnapshotData {
    /// The base of this replica, to be read when it is sent.
    Base,
    /// Rows that were received completely and are durable, beside the store.
    Staged {
        /// The snapshot's header.
        header: Box<Header>,
        /// The staged set.
        set: StagedSet,
    },
}

/// Waits for an operation that reports its end through a callback.
pub(crate) async fn ended(call: impl FnOnce(latitude_storage::Done)) -> io::Result<()> {
    let (sender, receiver) = tokio::sync::oneshot::channel();
    call(Box::new(move |result| {
        // A caller that stopped waiting does not need the result.
        let _ = sender.send(result);
    }));
    match receiver.await {
        Ok(result) => result.map_err(io::Error::other),
        Err(_) => Err(io::Error::other("the store gave up")),
    }
}

pub(crate) mod creation;
#[cfg(test)]
mod tests;
