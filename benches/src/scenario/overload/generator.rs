//! Sends strict puts: in a closed loop to find the capacity, and then on schedule.
//!
//! The generator shares its cores with the nodes. So it wakes at most once a millisecond, copies no value, and
//! skips the puts that it cannot send in time.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use bytes::Bytes;
use latitude_client::{Client, Error, Keyspace, Level};
use rand::SeedableRng;
use rand::rngs::SmallRng;
use tokio::sync::Semaphore;
use tokio::task::{JoinSet, yield_now};
use tokio::time::{Instant, sleep_until};

use super::ledger::Ledger;
use crate::closed_loop;
use crate::keys::{key, mix};
use crate::load::Values;
use crate::scenario::connection::KEYSPACE;

const KEYS: u64 = 100_000;
/// Values are slices of this many random bytes, so that those of one batch rarely overlap.
const POOL_LEN: usize = 16 << 20;
/// The number of puts in flight while the capacity is measured, and their timeout.
const CAPACITY_WRITERS: u32 = 512;
const CAPACITY_TIMEOUT: Duration = Duration::from_secs(60);
/// After this many puts, the generator lets the connections run.
const BURST_MAX: u64 = 256;
/// A put that is this late is skipped. Otherwise, a generator that is too slow would prolong the overload.
const LATE_MAX: Duration = Duration::from_millis(250);

pub(super) struct Generator {
    clients: Vec<Keyspace>,
    pool: Bytes,
    value_size: usize,
}

impl Generator {
    pub(super) fn new(clients: &[Client], value_size: usize) -> Self {
        let strict = |client: &Client| client.keyspace(KEYSPACE).with_level(Level::Strict);
        let pool = Values::new(POOL_LEN + value_size).next(&mut SmallRng::seed_from_u64(0));
        Self { clients: clients.iter().map(strict).collect(), pool, value_size }
    }

    /// Measures the puts per second of a closed loop. The result is above zero.
    pub(super) async fn capacity(&self, time: Duration) -> Result<f64> {
        // Connect before the measurement.
        for number in 0..self.clients.len() as u64 {
            self.put(number, CAPACITY_TIMEOUT).await?;
        }
        let put = |writer: u32, done: u64| async move {
            let number = done * u64::from(CAPACITY_WRITERS) + u64::from(writer);
            self.put(number, CAPACITY_TIMEOUT).await.context("cannot measure the capacity")
        };
        let begun = Instant::now();
        let go_on = |done| done == 0 || begun.elapsed() < time;
        let took = closed_loop::send(CAPACITY_WRITERS, go_on, put).await?;
        Ok(took.len() as f64 / begun.elapsed().as_secs_f64())
    }

    /// Offers the puts of all phases, and waits until the last has ended.
    pub(super) async fn offer(
        self: Arc<Self>,
        ledger: Arc<Ledger>,
        timeout: Duration,
        pending_max: u32,
    ) -> Result<()> {
        // A task queues behind the puts that it starts. The runtime's main future would overtake them.
        let mut task = JoinSet::new();
        task.spawn(async move {
            let pending = Arc::new(Semaphore::new(pending_max as usize));
            for phase in 0..ledger.phases().len() {
                self.offer_phase(&ledger, phase, timeout, &pending).await;
            }
            pending.acquire_many(pending_max).await.map(drop)
        });
        Ok(task.join_next().await.expect("a task was spawned")??)
    }

    async fn offer_phase(
        self: &Arc<Self>,
        ledger: &Arc<Ledger>,
        phase: usize,
        timeout: Duration,
        pending: &Arc<Semaphore>,
    ) {
        let plan = &ledger.phases()[phase];
        let mut started = 0_u64;
        for due in plan.due_times() {
            match Instant::now().checked_duration_since(due) {
                None => sleep_until(due).await,
                Some(late) if late > LATE_MAX => continue,
                Some(_) => {}
            }
            let Ok(permit) = Arc::clone(pending).try_acquire_owned() else { continue };
            let (generator, ledger) = (Arc::clone(self), Arc::clone(ledger));
            tokio::spawn(async move {
                let result = generator.put(started, timeout).await;
                ledger.record(due, Instant::now(), result.map_err(|error| error.reason.name()));
                drop(permit);
            });
            started += 1;
            if started.is_multiple_of(BURST_MAX) {
                yield_now().await;
            }
        }
    }

    async fn put(&self, number: u64, timeout: Duration) -> Result<(), Error> {
        let client = self.clients[number as usize % self.clients.len()].clone();
        let offset = mix(number) as usize % POOL_LEN;
        let value = self.pool.slice(offset..offset + self.value_size);
        client.with_timeout(timeout).put(key(number % KEYS), value).await.map(drop)
    }
}
