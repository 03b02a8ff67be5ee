//! The clients. Each sends one request at a time: at once in a closed loop, or on schedule in an open loop.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Result, bail};
use bytes::Bytes;
use latitude_client::Level;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::core::{Kind, Mix};
use super::levels::Levels;
use super::popularity::Chooser;
use super::records::{FIELDS, Records, key_of};
use super::store::{Request, Store};
use super::tally::{Class, Tally};
use crate::pace::RequestQueue;

/// The maximum number of records in a scan, as in workload E.
const SCAN_MAX: usize = 100;
/// A client's pause after an error, so that it does not spin if requests fail at once.
const PAUSE_AFTER_ERROR: Duration = Duration::from_millis(10);
/// The number of attempts to write each record in the load phase.
const LOAD_ATTEMPTS: u32 = 5;

/// The state that all clients of a run share.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) mix: Mix,
    pub(crate) levels: Levels,
    pub(crate) records: Arc<Records>,
    pub(crate) tally: Tally,
    /// Operations sent from `begin` on are measured. Operations due after `end` are not sent.
    pub(crate) begin: Instant,
    pub(crate) end: Instant,
    /// The number of operations that remain to be measured.
    pub(crate) remaining: AtomicU64,
    pub(crate) over: AtomicBool,
    /// One per region; empty in a closed loop.
    pub(crate) queues: Vec<Arc<RequestQueue>>,
}

impl Shared {
    /// Claims one of the remaining operations. Stops the run if none remains.
    fn count_one(&self) -> bool {
        let took = self
            .remaining
            .try_update(Ordering::Relaxed, Ordering::Relaxed, |remaining| remaining.checked_sub(1));
        if took.is_err() {
            self.stop();
        }
        took.is_ok()
    }

    /// Stops all clients from starting another operation.
    pub(crate) fn stop(&self) {
        self.over.store(true, Ordering::Relaxed);
        self.queues.iter().for_each(|queue| queue.close());
    }
}

/// Sends requests until the run ends.
pub(crate) async fn run_client<S: Store>(
    shared: Arc<Shared>,
    store: Arc<S>,
    region: usize,
    mut chooser: Chooser,
    seed: u64,
) {
    let mut rng = SmallRng::seed_from_u64(seed);
    loop {
        let due = match shared.queues.get(region) {
            Some(queue) => match queue.next().await {
                Some(due) => due,
                None => return,
            },
            None => Instant::now(),
        };
        if shared.over.load(Ordering::Relaxed) || due >= shared.end {
            return;
        }
        // Use the send time, not the due time. Otherwise an overloaded cluster would spend the run on the
        // backlog from the warm-up.
        let counts = Instant::now() >= shared.begin;
        if counts && !shared.count_one() {
            return;
        }
        let (kind, level) = (shared.mix.draw(&mut rng), shared.levels.draw(&mut rng));
        let record = match kind {
            Kind::Insert => shared.records.begin_insert(),
            _ => chooser.choose(shared.records.count(), &mut rng),
        };
        let result = store.perform(request(&shared.records, kind, level, record, &mut rng)).await;
        let (took, failed) = (due.elapsed(), result.is_err());
        if kind == Kind::Insert {
            shared.records.end_insert(record);
        }
        if counts {
            let result = result.map_err(|failure| failure.reason);
            shared.tally.record(Class { kind, level, region }, result, took);
        }
        if failed && shared.queues.is_empty() {
            sleep(PAUSE_AFTER_ERROR).await;
        }
    }
}

fn request(
    records: &Records,
    kind: Kind,
    level: Level,
    record: u64,
    rng: &mut SmallRng,
) -> Request {
    let contents = match kind {
        Kind::Read | Kind::Scan => Bytes::new(),
        Kind::Update | Kind::Insert | Kind::ReadModifyWrite => records.contents(rng),
    };
    Request {
        kind,
        level,
        key: key_of(record),
        contents,
        field: rng.random_range(0..FIELDS),
        count: rng.random_range(1..=SCAN_MAX),
    }
}

/// Writes every record once, at level strict. `loaded` counts them.
///
/// # Errors
/// If a record cannot be written in several attempts.
pub(crate) async fn load<S: Store>(
    clients: Vec<S>,
    records: &Arc<Records>,
    loaded: &Arc<AtomicU64>,
    seed: u64,
) -> Result<()> {
    let (count, step) = (records.count(), clients.len());
    let mut loading = JoinSet::new();
    for (first, store) in (0_u64..).zip(clients) {
        let (records, loaded) = (Arc::clone(records), Arc::clone(loaded));
        let mut rng = SmallRng::seed_from_u64(seed ^ first);
        loading.spawn(async move {
            for record in (first..count).step_by(step) {
                let insert = request(&records, Kind::Insert, Level::Strict, record, &mut rng);
                let mut attempt = 1;
                while let Err(failure) = store.perform(insert.clone()).await {
                    if attempt == LOAD_ATTEMPTS {
                        bail!("cannot load the records: {failure}");
                    }
                    attempt += 1;
                    sleep(PAUSE_AFTER_ERROR).await;
                }
                loaded.fetch_add(1, Ordering::Relaxed);
            }
            Ok(())
        });
    }
    while let Some(done) = loading.join_next().await {
        done??;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::core::Core;
    use super::super::store::Response;
    use super::super::tally::Count;
    use super::*;
    use crate::connection::Failure;

    /// A database that replies immediately.
    struct AtOnce;

    impl Store for AtOnce {
        async fn perform(&self, _: Request) -> Result<Response, Failure> {
            Ok(Response::Done)
        }
    }

    fn shared(begin: Instant, remaining: u64, queues: Vec<Arc<RequestQueue>>) -> Arc<Shared> {
        let records = Records::new(10);
        Arc::new(Shared {
            mix: Core::A.mix(),
            levels: Level::Causal.into(),
            records: Arc::new(records),
            tally: Tally::default(),
            begin,
            end: begin + Duration::from_secs(3_600),
            remaining: AtomicU64::new(remaining),
            over: AtomicBool::new(false),
            queues,
        })
    }

    async fn latencies(shared: &Arc<Shared>) -> Count {
        let chooser = Chooser::new(shared.mix.popularity, 10, 0);
        run_client(Arc::clone(shared), Arc::new(AtOnce), 0, chooser, 1).await;
        Count::sum(shared.tally.take_interval().values())
    }

    #[tokio::test]
    async fn latency_is_measured_from_the_due_time() {
        // The cluster stalled a minute ago, and now replies immediately.
        let begin = Instant::now() - Duration::from_secs(60);
        let open = shared(begin, 50, vec![RequestQueue::start(begin, 1.0)]);
        let waited = latencies(&open).await.latencies;
        assert_eq!(waited.len(), 50);
        assert!(waited.max() >= 59_900_000_000, "the first was due a minute ago: {}", waited.max());
        assert!(waited.min() >= 10_000_000_000, "the last was due eleven seconds ago");
    }

    #[tokio::test]
    async fn a_closed_loop_ends_after_its_operations() {
        let closed = shared(Instant::now(), 20, Vec::new());
        assert_eq!(latencies(&closed).await.latencies.len(), 20);
    }
}
