//! Paces one pass over the expiry hints.
//!
//! A client's write queues behind the `Expire` entries of its range. So entries are small, and the next one waits
//! until the last one is applied. That alone would let fast writers outrun expiry forever. So each write with a TTL
//! adds to a quota of rows, which enlarges the chunks, and a pass that falls behind its quota stops waiting.

use std::collections::VecDeque;
use std::pin::pin;
use std::time::Duration;

use latitude_consensus::{BackgroundBudget, Hints, Work};
use latitude_range::EXPIRE_KEYS_MAX;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

/// The rows in a chunk without a quota. Applying its entry takes about a millisecond.
const CHUNK_ROWS_MIN: usize = 64;
/// The rows that a write with a TTL adds to the quota. More than one, so that a backlog shrinks.
const ROWS_PER_WRITE: usize = 2;
/// Chunks grow by a row for each [`GROWTH_MS`] of delay beyond this, so that repeated bursts do not pile up.
const LATE_MS: u64 = 300_000;
const GROWTH_MS: u64 = 250;
/// The time in which only clients use the log, after an entry is applied.
const REST: Duration = Duration::from_millis(5);
/// The longest wait for an entry beyond a round trip, so that a stalled range does not stop the others.
const APPLY_WAIT_MAX: Duration = Duration::from_millis(250);
/// How often a pass updates its quota while it waits for the budget.
const RECOUNT_INTERVAL: Duration = Duration::from_millis(50);

/// Resolves when a proposal is applied or has failed.
pub(super) type Settled = oneshot::Receiver<()>;

pub(super) struct Pace<'a> {
    budget: &'a BackgroundBudget,
    hints: &'a Hints,
    /// The last reading of [`Hints::ttl_writes`].
    ttl_writes: u64,
    /// The rows that the pass must read to keep up with the writes since its start.
    quota: usize,
    /// The proposals that were not awaited yet, with their times, oldest first.
    proposals: VecDeque<(Instant, Settled)>,
}

impl<'a> Pace<'a> {
    pub(super) fn new(budget: &'a BackgroundBudget, hints: &'a Hints) -> Self {
        Self { budget, hints, ttl_writes: hints.ttl_writes(), quota: 0, proposals: VecDeque::new() }
    }

    /// Waits for the budget. Returns the most rows in the next chunk, whose first hint is this late.
    pub(super) async fn begin_chunk(&mut self, late_ms: u64) -> usize {
        self.count_writes();
        let mut paid = pin!(self.budget.spend(Work::Expiry, 0));
        while !self.is_outrun() && timeout(RECOUNT_INTERVAL, &mut paid).await.is_err() {
            self.count_writes();
        }
        let growth = (late_ms.saturating_sub(LATE_MS) / GROWTH_MS) as usize;
        (CHUNK_ROWS_MIN + self.quota + growth).min(EXPIRE_KEYS_MAX)
    }

    /// Records the reads of a chunk.
    pub(super) fn end_chunk(&mut self, rows: usize, bytes: usize) {
        match self.is_outrun() {
            true => self.budget.record(Work::Expiry, bytes),
            false => self.budget.charge(Work::Expiry, bytes),
        }
        self.quota = self.quota.saturating_sub(rows);
    }

    pub(super) fn proposed(&mut self, settled: Settled) {
        self.proposals.push_back((Instant::now(), settled));
    }

    /// Waits between two chunks, for at least `pause`. An entry that is still crossing the network delays no write,
    /// so it is awaited only after a round trip.
    pub(super) async fn rest(&mut self, pause: Duration, round_trip: Duration) {
        let began = Instant::now();
        if self.is_outrun() {
            self.proposals.clear();
        }
        let due = self.proposals.partition_point(|(at, _)| *at + round_trip <= began + REST);
        for (proposed_at, settled) in self.proposals.drain(..due) {
            // The proposal's own task handles a failure.
            let _ = timeout_at(proposed_at + round_trip + APPLY_WAIT_MAX, settled).await;
        }
        sleep_until((began + pause).max(Instant::now() + REST)).await;
    }

    fn count_writes(&mut self) {
        let before = std::mem::replace(&mut self.ttl_writes, self.hints.ttl_writes());
        self.quota += (self.ttl_writes - before) as usize * ROWS_PER_WRITE;
    }

    fn is_outrun(&self) -> bool {
        self.quota >= EXPIRE_KEYS_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAUSE: Duration = Duration::from_millis(10);

    #[tokio::test(start_paused = true)]
    async fn chunks_grow_with_writes_and_after_a_long_delay_up_to_the_largest_entry() {
        let (budget, hints) = (BackgroundBudget::default(), Hints::default());
        hints.count_ttl_writes(1_000_000);
        let mut pace = Pace::new(&budget, &hints);
        for (late_ms, rows) in [(0, 64), (300_000, 64), (360_000, 304), (u64::MAX, 1_000)] {
            assert_eq!(pace.begin_chunk(late_ms).await, rows);
        }
        hints.count_ttl_writes(100);
        assert_eq!(pace.begin_chunk(0).await, 264);
        pace.end_chunk(264, 0);
        assert_eq!(pace.begin_chunk(0).await, 64);
    }

    #[tokio::test(start_paused = true)]
    async fn the_next_chunk_waits_for_the_last_entry_unless_it_is_on_the_network_or_stalled() {
        let (budget, hints) = (BackgroundBudget::default(), Hints::default());
        for (round_trip_ms, applied_ms, rest_ms) in
            [(1, 2, 10), (1, 40, 45), (80, 90, 10), (1, 9_000, 256)]
        {
            let (mut pace, began) = (Pace::new(&budget, &hints), Instant::now());
            let (settle, settled) = oneshot::channel();
            pace.proposed(settled);
            let apply = async {
                sleep_until(began + Duration::from_millis(applied_ms)).await;
                drop(settle);
            };
            let rest = async {
                pace.rest(PAUSE, Duration::from_millis(round_trip_ms)).await;
                assert_eq!(began.elapsed(), Duration::from_millis(rest_ms));
            };
            tokio::join!(apply, rest);
        }
    }
}
