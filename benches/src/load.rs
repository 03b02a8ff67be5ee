//! Closed-loop clients: each sends a request, waits for the reply, and sends the next one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail};
use bytes::Bytes;
use hdrhistogram::Histogram;
use latitude_client::{Level, ReceiptDetail, Role};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use crate::keys::{Chooser, Keys};
use crate::request_options::RequestOptions;
use crate::service::Service;
use crate::workload::{Step, Workload};

/// Latencies are recorded in microseconds, up to this limit (ten minutes), with three significant digits.
const LATENCY_MAX_US: u64 = 600_000_000;
const DIGITS: u8 = 3;
/// A client's pause after an error, so that it does not spin if requests fail at once.
const PAUSE_AFTER_ERROR: Duration = Duration::from_millis(10);
/// The number of clients that write the keys before the measurement.
const PRELOADERS: u64 = 64;
/// The request options for those writes.
const LOADING: RequestOptions =
    RequestOptions { level: Level::Strict, in_session: false, receipt: ReceiptDetail::Short };

/// Generates new random bytes for each write, so that values neither compress nor share bytes that the
/// journal could deduplicate.
#[derive(Debug)]
pub(crate) struct Values {
    size: usize,
}

impl Values {
    pub(crate) fn new(size: usize) -> Self {
        Self { size }
    }

    pub(crate) fn next(&self, rng: &mut SmallRng) -> Bytes {
        let mut value = vec![0; self.size];
        rng.fill_bytes(&mut value);
        value.into()
    }
}

/// The data shared by all clients of a run.
#[derive(Debug)]
pub(crate) struct Common {
    pub(crate) keys: Keys,
    pub(crate) values: Values,
}

/// Counts the operations that started within the measurement window, however late they ended.
#[derive(Clone, Debug)]
pub(crate) struct Tally {
    /// Latencies of successful operations, in microseconds.
    pub(crate) latencies: Histogram<u64>,
    /// The number of writes among them.
    pub(crate) writes: u64,
    /// The latencies of the reads among them.
    pub(crate) reads: Histogram<u64>,
    /// The number of reads with a receipt, and how many of them a follower served.
    pub(crate) receipted: u64,
    pub(crate) by_followers: u64,
    /// Operations that failed, by reason.
    pub(crate) errors: BTreeMap<&'static str, u64>,
}

impl Tally {
    fn new() -> Self {
        let latencies = Histogram::new_with_bounds(1, LATENCY_MAX_US, DIGITS)
            .expect("the bounds and the precision are valid");
        let reads = latencies.clone();
        Self { latencies, writes: 0, reads, receipted: 0, by_followers: 0, errors: BTreeMap::new() }
    }

    pub(crate) fn operations(&self) -> u64 {
        self.latencies.len()
    }

    fn merge(&mut self, other: &Self) {
        self.latencies.add(&other.latencies).expect("all histograms have the same bounds");
        self.reads.add(&other.reads).expect("all histograms have the same bounds");
        self.writes += other.writes;
        self.receipted += other.receipted;
        self.by_followers += other.by_followers;
        for (reason, count) in &other.errors {
            *self.errors.entry(reason).or_default() += count;
        }
    }
}

/// Clients that send requests until `end`.
#[derive(Debug)]
pub(crate) struct Running(JoinSet<Tally>);

impl Running {
    /// Starts `clients` clients, assigned to `services` round-robin. Counts every operation that starts
    /// between `begin` and `end`, even if it ends later, so that a hanging operation shows in the results.
    pub(crate) fn start(
        common: &Arc<Common>,
        services: &[Service],
        (workload, request_options): (Workload, RequestOptions),
        chooser: Chooser,
        clients: u32,
        window: (Instant, Instant),
        seed: u64,
    ) -> Self {
        let mut running = JoinSet::new();
        for (client, service) in (0..clients).zip(services.iter().cycle()) {
            let rng = SmallRng::seed_from_u64(seed ^ (u64::from(client) << 32));
            let (common, service) = (Arc::clone(common), service.client(request_options));
            running.spawn(run_client(common, service, workload, chooser, window, rng));
        }
        Self(running)
    }

    /// Waits for all clients and returns their combined results.
    pub(crate) async fn end(self) -> Tally {
        let mut all = Tally::new();
        for tally in self.0.join_all().await {
            all.merge(&tally);
        }
        all
    }
}

async fn run_client(
    common: Arc<Common>,
    service: Service,
    workload: Workload,
    chooser: Chooser,
    (begin, end): (Instant, Instant),
    mut rng: SmallRng,
) -> Tally {
    let mut tally = Tally::new();
    loop {
        let step = workload.step(&mut rng);
        let key = common.keys.get(chooser.next(&mut rng));
        let value = if step == Step::Get { Bytes::new() } else { common.values.next(&mut rng) };
        let started = Instant::now();
        if started >= end {
            return tally;
        }
        let result = service.execute(step, key, value).await;
        let now = Instant::now();
        let counts = started >= begin;
        match result {
            Ok(by) if counts => {
                let took = ((now - started).as_micros() as u64).max(1);
                tally.latencies.saturating_record(took);
                if step == Step::Get {
                    tally.reads.saturating_record(took);
                    tally.receipted += u64::from(by.is_some());
                    tally.by_followers += u64::from(by.is_some_and(|role| role != Role::Leader));
                } else {
                    tally.writes += 1;
                }
            }
            Ok(_) => {}
            Err(failure) => {
                if counts {
                    *tally.errors.entry(failure.reason).or_default() += 1;
                }
                sleep_until((now + PAUSE_AFTER_ERROR).min(end)).await;
            }
        }
    }
}

/// Writes every key once.
///
/// # Errors
/// If a key cannot be written in several attempts.
pub(crate) async fn preload(common: &Arc<Common>, services: &[Service], seed: u64) -> Result<()> {
    const ATTEMPTS: u32 = 5;
    let mut loading = JoinSet::new();
    for (first, service) in (0..PRELOADERS).zip(services.iter().cycle()) {
        let (common, service) = (Arc::clone(common), service.client(LOADING));
        let mut rng = SmallRng::seed_from_u64(seed ^ first);
        loading.spawn(async move {
            for index in (first..common.keys.len()).step_by(PRELOADERS as usize) {
                let (value, mut attempt) = (common.values.next(&mut rng), 1);
                let put = || service.execute(Step::Put, common.keys.get(index), value.clone());
                while let Err(failure) = put().await {
                    if attempt == ATTEMPTS {
                        bail!("cannot preload the keys: {failure}");
                    }
                    attempt += 1;
                    sleep(PAUSE_AFTER_ERROR).await;
                }
            }
            Ok(())
        });
    }
    loading.join_all().await.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_have_their_size_and_differ() {
        let mut rng = SmallRng::seed_from_u64(1);
        let values = Values::new(1000);
        let (first, second) = (values.next(&mut rng), values.next(&mut rng));
        assert_eq!((first.len(), second.len()), (1000, 1000));
        assert_ne!(first, second);
        assert!(Values::new(0).next(&mut rng).is_empty());
    }

    #[test]
    fn tallies_add_up() {
        let mut one = Tally::new();
        one.latencies.saturating_record(100);
        one.reads.saturating_record(100);
        (one.writes, one.receipted, one.by_followers) = (1, 3, 2);
        one.errors.insert("NO_QUORUM", 2);
        let mut both = one.clone();
        both.merge(&one);
        assert_eq!((both.operations(), both.writes, both.reads.len()), (2, 2, 2));
        assert_eq!((both.receipted, both.by_followers), (6, 4));
        assert_eq!(both.errors, BTreeMap::from([("NO_QUORUM", 4)]));
    }
}
