//! Writes and reads the rows. A row's key and value follow from its number, so any read can be verified.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use anyhow::{Result, ensure};
use hdrhistogram::Histogram;
use latitude_client::{Keyspace, Level};
use serde_json::{Value as Json, json};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::cluster::Subject;
use crate::keys::{KEY_LEN, ascending_key, key, mix};
use crate::latency::histogram;
use crate::scenario::connection::KEYSPACE;

pub(super) const ROW_BYTES: u64 = 1_000;
/// The reason of a get that found no value, or another value.
pub(super) const WRONG_ROW: &str = "WRONG_ROW";

/// A value repeats each random piece once. Pieces are too short for the journal to share.
const PIECE_LEN: usize = 40;
/// Requests in flight. The load uses the SDK's whole limit for a node, because large batches are cheapest.
const LOADERS: usize = 1_024;
const WRITERS: usize = 512;
const READERS: usize = 64;
/// The gets of each reader in a verification.
const SAMPLES: usize = 16;
/// Keeps requests that fail at once from taking the nodes' CPU.
const FAILURE_PAUSE: Duration = Duration::from_millis(50);

/// Success, or the reason of a failure.
type Outcome = Result<(), &'static str>;

pub(super) struct Rows {
    count: u64,
    is_sorted: bool,
    /// After the load, the puts of all rows below this number have been acknowledged.
    loaded: AtomicU64,
    /// Numbers the rows of the load, and then seeds the random choices.
    sequence: AtomicU64,
    tally: Mutex<Tally>,
}

/// The operations of one step.
pub(super) struct Tally {
    /// The latencies of successful operations, in microseconds.
    pub(super) took: Histogram<u64>,
    pub(super) errors: BTreeMap<&'static str, u64>,
}

impl Default for Tally {
    fn default() -> Self {
        Self { took: histogram(), errors: BTreeMap::new() }
    }
}

impl Rows {
    pub(super) fn new(count: u64, is_sorted: bool) -> Self {
        Self { count, is_sorted, loaded: count.into(), sequence: 0.into(), tally: Mutex::default() }
    }

    pub(super) fn loaded(&self) -> u64 {
        self.loaded.load(Ordering::Relaxed)
    }

    pub(super) fn tally(&self) -> MutexGuard<'_, Tally> {
        self.tally.lock().expect("nothing panics while it holds the tally")
    }

    /// Writes every row. Stops after `limit`, or when one row has failed for `retry_limit`.
    pub(super) async fn load(
        self: &Arc<Self>,
        subject: &Subject,
        limit: Duration,
        retry_limit: Duration,
    ) -> Result<Json> {
        let end = Instant::now() + limit;
        let loader = |rows: Arc<Self>, keyspace: Keyspace| async move {
            loop {
                let row = rows.sequence.fetch_add(1, Ordering::Relaxed);
                let deadline = end.min(Instant::now() + retry_limit);
                loop {
                    if row >= rows.loaded() || Instant::now() >= deadline {
                        rows.loaded.fetch_min(row, Ordering::Relaxed);
                        return;
                    }
                    if rows.record(Instant::now(), rows.put(&keyspace, row).await).await {
                        break;
                    }
                }
            }
        };
        self.run(LOADERS, connect(subject), loader).await;
        ensure!(self.loaded() == self.count, "only {} rows were loaded in time", self.loaded());
        Ok(json!({ "rows": self.count }))
    }

    /// Sends uniform strict gets for `period`.
    pub(super) async fn read(
        self: &Arc<Self>,
        subject: &Subject,
        period: Duration,
    ) -> Result<Json> {
        let end = Instant::now() + period;
        let reader = |rows: Arc<Self>, keyspace: Keyspace| async move {
            loop {
                rows.record(Instant::now(), rows.get_any(&keyspace).await).await;
                if Instant::now() >= end {
                    return;
                }
            }
        };
        self.run(READERS, connect(subject), reader).await;
        ensure!(!self.tally().took.is_empty(), "no get succeeded");
        Ok(Json::Null)
    }

    /// Reads a sample of the rows, which is large enough to reach every range.
    pub(super) async fn verify(
        self: &Arc<Self>,
        subject: &Subject,
        limit: Duration,
    ) -> Result<Json> {
        let end = Instant::now() + limit;
        let reader = |rows: Arc<Self>, keyspace: Keyspace| async move {
            let mut verified = 0;
            while verified < SAMPLES && Instant::now() < end {
                let is_right = rows.record(Instant::now(), rows.get_any(&keyspace).await).await;
                verified += usize::from(is_right);
            }
        };
        self.run(READERS, connect(subject), reader).await;
        let verified = self.tally().took.len() as usize;
        ensure!(verified == READERS * SAMPLES, "only {verified} gets succeeded within {limit:?}");
        Ok(Json::Null)
    }

    /// Writes random rows again, with the same values, until `end`.
    pub(super) async fn overwrite(self: &Arc<Self>, subject: &Subject, level: Level, end: Instant) {
        let writer = |rows: Arc<Self>, keyspace: Keyspace| async move {
            loop {
                rows.record(Instant::now(), rows.put(&keyspace, rows.any()).await).await;
                if Instant::now() >= end {
                    return;
                }
            }
        };
        self.run(WRITERS, connect(subject).with_level(level), writer).await;
    }

    /// Reads a random row, and compares its value.
    pub(super) async fn get_any(&self, keyspace: &Keyspace) -> Outcome {
        let row = self.any();
        let answer = keyspace.get(self.key(row)).await.map_err(|error| error.reason.name())?;
        answer.value.filter(|found| found.bytes == value(row)).map(drop).ok_or(WRONG_ROW)
    }

    async fn put(&self, keyspace: &Keyspace, row: u64) -> Outcome {
        keyspace.put(self.key(row), value(row)).await.map(drop).map_err(|error| error.reason.name())
    }

    /// Runs `count` workers, each in a task, until all have ended.
    async fn run<F>(
        self: &Arc<Self>,
        count: usize,
        keyspace: Keyspace,
        worker: impl Fn(Arc<Self>, Keyspace) -> F,
    ) where
        F: Future<Output = ()> + Send + 'static,
    {
        let workers: JoinSet<()> =
            (0..count).map(|_| worker(Arc::clone(self), keyspace.clone())).collect();
        workers.join_all().await;
    }

    /// Counts an operation, and returns whether it succeeded.
    async fn record(&self, started: Instant, outcome: Outcome) -> bool {
        let Err(reason) = outcome else {
            self.tally().took.saturating_record(started.elapsed().as_micros() as u64);
            return true;
        };
        *self.tally().errors.entry(reason).or_default() += 1;
        sleep(FAILURE_PAUSE).await;
        false
    }

    fn any(&self) -> u64 {
        mix(self.sequence.fetch_add(1, Ordering::Relaxed)) % self.loaded()
    }

    fn key(&self, row: u64) -> [u8; KEY_LEN] {
        if self.is_sorted { ascending_key(row, self.count) } else { key(row) }
    }
}

/// Returns a new client with the default timeout. It sends strict requests.
pub(super) fn connect(subject: &Subject) -> Keyspace {
    let client = subject.client().seeds(&subject.addresses).build();
    client.keyspace(KEYSPACE).without_session().with_level(Level::Strict)
}

fn value(row: u64) -> Vec<u8> {
    let len = ROW_BYTES as usize;
    let (mut value, mut bits) = (Vec::with_capacity(len + 2 * PIECE_LEN), row);
    while value.len() < len {
        for _ in 0..PIECE_LEN / 8 {
            bits = mix(bits);
            value.extend_from_slice(&bits.to_le_bytes());
        }
        value.extend_from_within(value.len() - PIECE_LEN..);
    }
    value.truncate(len);
    value
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn half_of_a_value_repeats_and_rows_share_nothing() {
        let values: Vec<u8> = (0..100).flat_map(value).collect();
        let distinct: BTreeSet<_> = values.chunks(8).collect();
        assert_eq!((values.len(), distinct.len() * 8), (100_000, 52_000));
    }

    #[test]
    fn sorted_keys_ascend_through_the_whole_key_space() {
        let rows = Rows::new(1_000, true);
        assert!((1..1_000).all(|row| rows.key(row - 1) < rows.key(row)));
        assert_eq!((rows.key(0)[0], rows.key(999)[0]), (b'0', b'z'));
    }
}
