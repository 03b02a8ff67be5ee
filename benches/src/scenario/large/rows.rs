//! Writes and reads the rows. A row's key and value follow from its number, so any read can be verified.

use std::iter::repeat_n;
use std::sync::MutexGuard;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};
use latitude_client::{Keyspace, Level};
use serde_json::{Value as Json, json};
use tokio::time::Instant;

use crate::closed_loop::{ClosedLoop, Outcome, Tally};
use crate::cluster::Subject;
use crate::keys::{KEY_LEN, ascending_key, key, mix};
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

pub(super) struct Rows {
    count: u64,
    is_sorted: bool,
    /// After the load, the puts of all rows below this number have been acknowledged.
    loaded: AtomicU64,
    /// Numbers the rows of the load, and then seeds the random choices.
    sequence: AtomicU64,
    clients: ClosedLoop,
}

impl Rows {
    pub(super) fn new(count: u64, is_sorted: bool) -> Self {
        let clients = ClosedLoop::new(Instant::now(), FAILURE_PAUSE);
        Self { count, is_sorted, loaded: count.into(), sequence: 0.into(), clients }
    }

    pub(super) fn loaded(&self) -> u64 {
        self.loaded.load(Ordering::Relaxed)
    }

    /// The operations of the current step.
    pub(super) fn tally(&self) -> MutexGuard<'_, Tally> {
        self.clients.tally()
    }

    /// Writes every row. Stops after `limit`, or when one row has failed for `retry_limit`.
    pub(super) async fn load(
        &self,
        subject: &Subject,
        limit: Duration,
        retry_limit: Duration,
    ) -> Result<Json> {
        let (keyspace, end) = (&connect(subject), Instant::now() + limit);
        // Each loader has its own copy, and takes a new row once it has written the last one.
        let (mut taken, mut row, mut deadline) = (0, 0, end);
        let loader = move |written: u64| {
            if written == taken {
                taken += 1;
                row = self.sequence.fetch_add(1, Ordering::Relaxed);
                deadline = end.min(Instant::now() + retry_limit);
            }
            if row >= self.loaded() || Instant::now() >= deadline {
                self.loaded.fetch_min(row, Ordering::Relaxed);
                return None;
            }
            Some(self.put(keyspace, row))
        };
        self.clients.run(repeat_n(loader, LOADERS)).await;
        ensure!(self.loaded() == self.count, "only {} rows were loaded in time", self.loaded());
        Ok(json!({ "rows": self.count }))
    }

    /// Sends uniform strict gets for `period`.
    pub(super) async fn read(&self, subject: &Subject, period: Duration) -> Result<Json> {
        let (keyspace, end) = (connect(subject), Instant::now() + period);
        let reader = |_| (Instant::now() < end).then(|| self.get_any(&keyspace));
        self.clients.run(repeat_n(reader, READERS)).await;
        ensure!(!self.tally().took.is_empty(), "no get succeeded");
        Ok(Json::Null)
    }

    /// Reads a sample of the rows, which is large enough to reach every range.
    pub(super) async fn verify(&self, subject: &Subject, limit: Duration) -> Result<Json> {
        let (keyspace, end) = (connect(subject), Instant::now() + limit);
        let reader =
            |done| (done < SAMPLES as u64 && Instant::now() < end).then(|| self.get_any(&keyspace));
        self.clients.run(repeat_n(reader, READERS)).await;
        let verified = self.tally().took.len() as usize;
        ensure!(verified == READERS * SAMPLES, "only {verified} gets succeeded within {limit:?}");
        Ok(Json::Null)
    }

    /// Writes random rows again, with the same values, until `end`.
    pub(super) async fn overwrite(&self, subject: &Subject, level: Level, end: Instant) {
        let keyspace = connect(subject).with_level(level);
        let writer = |_| (Instant::now() < end).then(|| self.put(&keyspace, self.any()));
        self.clients.run(repeat_n(writer, WRITERS)).await;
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
