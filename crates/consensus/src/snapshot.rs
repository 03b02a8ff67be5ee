//! Snapshots: streams a range's base to a replica that needs entries that the leader has purged.
//!
//! ```text
//!   leader                                            follower
//!   ──────                                            ────────
//!   follower needs purged entries
//!   waits for this node's slot (one at a time)
//!   engine snapshot: header, rows in order
//!        │  begin ──────────────────────────────────▶ stage a set of rows outside the store
//!        │  chunk, chunk, ... (paced, 4 in flight) ──▶   ... each one verified
//!        └─ end, checksum ──────────────────────────▶ complete? ─▶ Raft ─▶ install (repeatable) ─▶ "installed"
//! ```
//!
//! Building a snapshot costs nothing, because Raft only gets a placeholder. The engine snapshot is taken when
//! the transfer starts, and its applied row gives its log position. That position may be later than the
//! placeholder's, but never earlier. A transfer pins no data while it waits for the slot.
//!
//! A transfer survives a broken connection or a timeout: both ends keep their state for [`RESUMABLE_FOR`], and
//! the sender repeats the parts that had no reply. It starts over after a restart of either node, or under
//! another leader. A failed transfer leaves no data behind. [`install`] explains how an installation survives a
//! crash.

mod compression;
mod header;
pub(crate) mod install;
mod pace;
mod parts;
pub(crate) mod progress;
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
use futures::future::BoxFuture;
use latitude_range::image_spans;
use latitude_storage::{Column, Done, Engine, Lane, SetName, Staging, key};
use latitude_types::RangeId;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;

pub(crate) use header::Header;
pub(crate) use pace::Pace;
pub use steps::{Failpoints, NoFailpoints, Step};

use crate::apply::spans::Bases;
use crate::wire;

/// The bounds of the chunk size, unless a single row is larger. Within them, a chunk takes an eighth of a
/// second to send.
const CHUNK_BYTES: (u64, u64) = (4 << 10, 1 << 20);

/// How long a sender tries to resume an interrupted transfer. Its engine snapshot pins files meanwhile.
const RESUMABLE_FOR: Duration = Duration::from_secs(300);
/// The maximum number of a node's outgoing transfers that continue after an interruption.
const INTERRUPTED_MAX: usize = 3;

/// The size limits of the logs, and the rate limit of snapshots.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SnapshotSettings {
    /// A range's log is purged once it holds about this many bytes. Half of that stays, so that a replica
    /// needs no snapshot after a short outage. All logs of a node together hold about eight times as much.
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
    /// The size of a log after a purge.
    pub(crate) fn log_bytes_kept(&self) -> u64 {
        self.log_bytes_max / 2
    }

    /// The size of all logs of a node. By default that is half of the store's journal, which keeps their entries
    /// out of RocksDB.
    pub(crate) fn log_bytes_total(&self) -> u64 {
        self.log_bytes_max.saturating_mul(8)
    }

    /// Above this size a log is purged even if a slow follower still needs its entries.
    pub(crate) fn log_bytes_hard_max(&self) -> u64 {
        self.log_bytes_max.saturating_mul(4)
    }
}

/// The snapshot counters of one node, since it started.
#[derive(Debug, Default)]
pub struct SnapshotStats {
    pub(crate) sent: AtomicU64,
    pub(crate) bytes_sent: AtomicU64,
    pub(crate) received: AtomicU64,
    pub(crate) bytes_received: AtomicU64,
    pub(crate) installed: AtomicU64,
    pub(crate) failed: AtomicU64,
    pub(crate) purges: AtomicU64,
}

impl SnapshotStats {
    /// Snapshots that another replica has received completely.
    pub fn sent(&self) -> u64 {
        self.sent.load(Ordering::Relaxed)
    }

    /// Bytes of rows sent, after compression and including those of failed transfers.
    pub fn bytes_sent(&self) -> u64 {
        self.bytes_sent.load(Ordering::Relaxed)
    }

    /// Snapshots received completely.
    pub fn received(&self) -> u64 {
        self.received.load(Ordering::Relaxed)
    }

    /// Bytes of rows received, before decompression and including those of failed transfers.
    pub fn bytes_received(&self) -> u64 {
        self.bytes_received.load(Ordering::Relaxed)
    }

    /// Snapshots installed, including those that a crash had interrupted.
    pub fn installed(&self) -> u64 {
        self.installed.load(Ordering::Relaxed)
    }

    /// Transfers from or to this node that failed.
    pub fn failed(&self) -> u64 {
        self.failed.load(Ordering::Relaxed)
    }

    /// The number of log purges.
    pub fn purges(&self) -> u64 {
        self.purges.load(Ordering::Relaxed)
    }

    pub(crate) fn count(counter: &AtomicU64, n: u64) {
        counter.fetch_add(n, Ordering::Relaxed);
    }
}

/// The state that the snapshots of all groups of a node share. Cheap to clone.
#[derive(Clone)]
pub struct Snapshots {
    pub(crate) settings: SnapshotSettings,
    pub(crate) stats: Arc<SnapshotStats>,
    pub(crate) failpoints: Arc<dyn Failpoints>,
    /// Limits the node to one outgoing transfer at a time.
    pub(crate) outgoing: Arc<Semaphore>,
    /// Limits the outgoing transfers that an interruption has taken out of that order.
    interrupted: Arc<Semaphore>,
    installations: receive::Installations,
    pub(crate) pace: Arc<Pace>,
    bases: Bases,
    pub(crate) recipients: recipients::Recipients,
    attempts: progress::Attempts,
    /// The next number for a staged set or a transfer.
    next: Arc<AtomicU64>,
}

impl Snapshots {
    /// Deletes the staged sets of unfinished transfers. Call this right after the store is opened.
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
            attempts: Default::default(),
            failpoints,
            outgoing: Arc::new(Semaphore::new(1)),
            interrupted: Arc::new(Semaphore::new(INTERRUPTED_MAX)),
            installations: Default::default(),
            pace: Arc::new(Pace::new(settings.bytes_per_second)),
            next: Arc::new(AtomicU64::new(next)),
        })
    }

    /// The rate limit of outgoing snapshots and audits, in bytes per second.
    pub fn rate(&self) -> u64 {
        self.pace.rate()
    }

    /// Changes that limit, also for the transfers in progress.
    pub fn set_rate(&self, bytes_per_second: u64) {
        self.pace.set_rate(bytes_per_second);
    }

    /// The size of a chunk. It is small at a low rate limit, so that no chunk takes long.
    pub(crate) fn chunk_bytes(&self) -> usize {
        (self.rate() / 8).clamp(CHUNK_BYTES.0, CHUNK_BYTES.1) as usize
    }

    /// The bases that snapshots create and replace.
    pub fn bases(&self) -> &Bases {
        &self.bases
    }

    /// The snapshots that this node is sending or trying to send.
    pub fn progress(&self) -> Vec<progress::SnapshotProgress> {
        self.attempts.report()
    }

    /// The counters.
    pub fn stats(&self) -> &SnapshotStats {
        &self.stats
    }

    /// Returns a number that is unique since the node started, and that no staged set on the disk uses.
    pub(crate) fn next(&self) -> u64 {
        self.next.fetch_add(1, Ordering::Relaxed)
    }

    pub(crate) fn reached(&self, range: RangeId, step: Step) -> io::Result<()> {
        self.failpoints.reached(range, step)
    }

    pub(crate) fn apply_delay(&self, range: RangeId, proposal: &[u8]) -> Option<Duration> {
        self.failpoints.apply_delay(range, proposal)
    }
}

/// The marker row of an installation in progress. It does not depend on any other row of the range.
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
    /// `None` once the set is finished. The mutex only makes the set `Sync`, as openraft requires.
    staging: Mutex<Option<Box<dyn Staging>>>,
}

impl StagedSet {
    /// Starts an empty set for the rows of a snapshot. Waits for the disk.
    fn begin(engine: &Arc<dyn Engine>, set: SetName, header: &Header) -> io::Result<Self> {
        let mut staged =
            Self { engine: Arc::clone(engine), set: Some(set), staging: Mutex::new(None) };
        let staging = engine.stage(set, Column::Base, image_spans(&header.meta));
        *staged.staging.get_mut() = Some(staging.map_err(io::Error::other)?);
        Ok(staged)
    }

    /// Adds rows at once. The future resolves when these and all earlier rows are staged.
    fn put(&mut self, rows: Vec<(Bytes, Bytes)>) -> impl Future<Output = io::Result<()>> + use<> {
        wait_for_callback(|done| {
            if let Some(staging) = self.staging.get_mut() {
                staging.put(rows, done);
            }
        })
    }

    /// Makes the set complete and durable.
    async fn finish(&mut self) -> io::Result<()> {
        let staging = self.staging.get_mut().take();
        let staging = staging.ok_or_else(|| io::Error::other("the set is already finished"))?;
        wait_for_callback(|done| staging.finish(done)).await
    }

    /// Returns the set's name, and keeps the set from being discarded.
    pub(crate) fn take(mut self) -> Option<SetName> {
        self.set.take()
    }
}

impl Drop for StagedSet {
    fn drop(&mut self) {
        let Some(set) = self.set else { return };
        let (engine, staging) = (Arc::clone(&self.engine), self.staging.get_mut().take());
        let discard = move || {
            // This waits for the last write to the set's files.
            drop(staging);
            // If it cannot be removed now, the next start removes it.
            let _ = engine.discard(set);
        };
        self.engine.spawn(Lane::Background, Box::new(discard));
    }
}

/// The snapshot data that passes through openraft.
pub(crate) enum SnapshotData {
    /// The base of this replica, to be read when it is sent.
    Base,
    /// Rows that were received completely, and are staged durably outside the store.
    Staged {
        /// The snapshot's header.
        header: Box<Header>,
        /// The staged set.
        set: StagedSet,
    },
}

/// Starts an operation that reports its result through a callback. The future resolves with that result.
pub(crate) fn wait_for_callback(call: impl FnOnce(Done)) -> BoxFuture<'static, io::Result<()>> {
    let (sender, receiver) = tokio::sync::oneshot::channel();
    call(Box::new(move |result| {
        // A caller that stopped waiting does not need the result.
        let _ = sender.send(result);
    }));
    Box::pin(async {
        match receiver.await {
            Ok(result) => result.map_err(io::Error::other),
            Err(_) => Err(io::Error::other("the store dropped the operation without a result")),
        }
    })
}

pub(crate) mod creation;
#[cfg(test)]
mod tests;
