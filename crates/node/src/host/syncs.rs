//! Times the syncs of the store.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use latitude_consensus::Flush;
use parking_lot::Mutex;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use tokio::time::Instant;

/// A request that outlasts this many syncs was not delayed by them.
const KEPT_MAX: usize = 1024;
/// A write waits for the sync in progress and the next one. Another may begin before Raft has appended the entry.
const SYNCS_PER_WRITE: usize = 3;

/// The durations of a store's syncs.
pub(crate) struct Syncs {
    pub(crate) seconds: Histogram,
    recent: Mutex<Recent>,
}

#[derive(Default)]
struct Recent {
    /// The oldest first.
    ended: VecDeque<Range<Instant>>,
    running_since: Option<Instant>,
    longest: Duration,
}

impl Syncs {
    pub(crate) fn new() -> Self {
        Self {
            seconds: Histogram::new(exponential_buckets(0.0001, 2.0, 18)),
            recent: Mutex::default(),
        }
    }

    /// The longest sync since the last call, including one that has not ended.
    pub(crate) fn take_longest(&self) -> Duration {
        let mut recent = self.recent.lock();
        let running = recent.running_since.map(|since| since.elapsed());
        std::mem::take(&mut recent.longest).max(running.unwrap_or_default())
    }

    /// The duration of the last sync, or of the running one if that is longer already.
    pub(crate) fn latest(&self) -> Duration {
        let recent = self.recent.lock();
        let last = recent.ended.back().map(|sync| sync.end - sync.start);
        last.max(recent.running_since.map(|since| since.elapsed())).unwrap_or_default()
    }

    /// Estimates how long a write waited for this store during its replication. A sync that outlasted the replication
    /// does not count, because the other replicas formed the quorum.
    pub(super) fn time_of_write(&self, replication: Range<Instant>) -> Duration {
        let recent = self.recent.lock();
        let first = recent.ended.partition_point(|sync| sync.end <= replication.start);
        let running = recent.running_since.map(|since| since..Instant::now());
        let syncs = recent.ended.range(first..).cloned().chain(running).take(SYNCS_PER_WRITE);
        syncs
            .filter(|sync| sync.end <= replication.end)
            .map(|sync| sync.end - sync.start.max(replication.start))
            .sum()
    }

    /// Runs a sync. Only one runs at a time.
    pub(super) async fn time<T>(&self, sync: impl Future<Output = T>) -> T {
        let began = Instant::now();
        self.recent.lock().running_since = Some(began);
        let result = sync.await;
        let ended = Instant::now();
        self.seconds.observe((ended - began).as_secs_f64());
        let mut recent = self.recent.lock();
        if recent.ended.len() == KEPT_MAX {
            recent.ended.pop_front();
        }
        recent.ended.push_back(began..ended);
        recent.running_since = None;
        recent.longest = recent.longest.max(ended - began);
        result
    }
}

/// The port that syncs the store, with timing.
pub(crate) struct TimedFlush {
    pub(crate) flush: Box<dyn Flush>,
    pub(crate) syncs: Arc<Syncs>,
}

impl Flush for TimedFlush {
    fn flush(&mut self) -> BoxFuture<'_, latitude_storage::Result<()>> {
        Box::pin(self.syncs.time(self.flush.flush()))
    }
}
