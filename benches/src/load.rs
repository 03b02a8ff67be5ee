//! The clients of a workload, and the values that they write.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Result, bail};
use bytes::Bytes;
use futures::FutureExt;
use hdrhistogram::Histogram;
use latitude_client::{Level, ReceiptDetail, Role};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::closed_loop::{ClosedLoop, Tally};
use crate::connection::Connection;
use crate::keys::{Chooser, Keys};
use crate::latency::histogram;
use crate::request_options::RequestOptions;
use crate::workload::{Step, Workload};

const PAUSE_AFTER_ERROR: Duration = Duration::from_millis(10);
/// The request options for the writes before the measurement.
const LOADING: RequestOptions =
    RequestOptions { level: Level::Strict, in_session: false, receipt: ReceiptDetail::Short };

/// The text of a compressible value, repeated. Each `#` becomes a random letter.
const RECORD: &[u8] =
    br#"{"product":"p################","colour":"c###","status":"paid","in_stock":true},"#;

/// Generates new bytes for each write, so that the journal cannot deduplicate values.
#[derive(Debug)]
pub(crate) struct Values {
    size: usize,
    /// Empty if all bytes are random.
    template: Vec<u8>,
}

impl Values {
    /// Random values, which do not compress.
    pub(crate) fn new(size: usize) -> Self {
        Self { size, template: Vec::new() }
    }

    /// JSON records with random ids, cut off at the size.
    pub(crate) fn compressible(size: usize) -> Self {
        Self { size, template: RECORD.iter().copied().cycle().take(size).collect() }
    }

    pub(crate) fn next(&self, rng: &mut SmallRng) -> Bytes {
        let mut value = vec![0; self.size];
        rng.fill_bytes(&mut value);
        for (byte, fixed) in value.iter_mut().zip(&self.template) {
            *byte = if *fixed == b'#' { b'a' + *byte % 16 } else { *fixed };
        }
        value.into()
    }
}

/// The data shared by all clients of a run.
#[derive(Debug)]
pub(crate) struct Common {
    pub(crate) keys: Keys,
    pub(crate) values: Values,
}

/// The successful reads of a measurement.
#[derive(Clone)]
pub(crate) struct Reads {
    /// Their latencies, in microseconds.
    pub(crate) took: Histogram<u64>,
    /// The number of reads with a receipt, and how many of them a follower served.
    pub(crate) receipted: u64,
    pub(crate) by_followers: u64,
}

/// Clients that send requests until `end`, each in its own task.
pub(crate) struct Running {
    tasks: JoinSet<()>,
    closed_loop: Arc<ClosedLoop>,
    reads: Arc<Mutex<Reads>>,
}

impl Running {
    /// Starts `clients` clients, assigned to `connections` round-robin. Counts every operation that starts
    /// between `begin` and `end`, even if it ends later, so that a hanging operation shows in the results.
    pub(crate) fn start(
        common: &Arc<Common>,
        connections: &[Connection],
        (workload, request_options): (Workload, RequestOptions),
        chooser: Chooser,
        clients: u32,
        (begin, end): (Instant, Instant),
        seed: u64,
    ) -> Self {
        let closed_loop = Arc::new(ClosedLoop::new(begin, PAUSE_AFTER_ERROR));
        let reads =
            Arc::new(Mutex::new(Reads { took: histogram(), receipted: 0, by_followers: 0 }));
        let mut tasks = JoinSet::new();
        for (client, connection) in (0..clients).zip(connections.iter().cycle()) {
            let mut rng = SmallRng::seed_from_u64(seed ^ (u64::from(client) << 32));
            let (common, connection) = (Arc::clone(common), connection.client(request_options));
            let (closed_loop, reads) = (Arc::clone(&closed_loop), Arc::clone(&reads));
            tasks.spawn(async move {
                let next = |_| {
                    let step = workload.step(&mut rng);
                    let key = common.keys.get(chooser.next(&mut rng));
                    let value =
                        if step == Step::Get { Bytes::new() } else { common.values.next(&mut rng) };
                    (Instant::now() < end).then(|| {
                        let reply = connection.execute(step, key, value, request_options.level);
                        reply.map(move |role| Ok((step, role.map_err(|failure| failure.reason)?)))
                    })
                };
                let on_success = |(step, role): (Step, Option<Role>), took| {
                    if step == Step::Get {
                        let mut reads = reads.lock().expect("the lock is not poisoned");
                        reads.took.saturating_record(took);
                        reads.receipted += u64::from(role.is_some());
                        reads.by_followers +=
                            u64::from(role.is_some_and(|role| role != Role::Leader));
                    }
                };
                closed_loop.client(next, on_success).await;
            });
        }
        Self { tasks, closed_loop, reads }
    }

    /// Waits for all clients. Returns their counted operations, the reads among them, and the number of earlier ones.
    pub(crate) async fn end(self) -> (Tally, Reads, u64) {
        self.tasks.join_all().await;
        let reads = self.reads.lock().expect("the lock is not poisoned").clone();
        (std::mem::take(&mut *self.closed_loop.tally()), reads, self.closed_loop.warm_up())
    }
}

/// The number of clients that write the keys. More of them make larger batches, which shorten a long load.
fn preloaders(keys: u64) -> u64 {
    (keys / 1_000).clamp(64, 1_000)
}

/// Writes every key once.
///
/// # Errors
/// If a key cannot be written in several attempts.
pub(crate) async fn preload(
    common: &Arc<Common>,
    connections: &[Connection],
    seed: u64,
) -> Result<()> {
    const ATTEMPTS: u32 = 5;
    let (mut loading, clients) = (JoinSet::new(), preloaders(common.keys.len()));
    for (first, connection) in (0..clients).zip(connections.iter().cycle()) {
        let (common, connection) = (Arc::clone(common), connection.client(LOADING));
        let mut rng = SmallRng::seed_from_u64(seed ^ first);
        loading.spawn(async move {
            for index in (first..common.keys.len()).step_by(clients as usize) {
                let (value, mut attempt) = (common.values.next(&mut rng), 1);
                let put = || {
                    connection.execute(
                        Step::Put,
                        common.keys.get(index),
                        value.clone(),
                        LOADING.level,
                    )
                };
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
    fn only_a_long_load_gets_more_clients() {
        assert_eq!([1, 64_000, 65_000, 2_000_000].map(preloaders), [64, 64, 65, 1_000]);
    }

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
    fn compressible_values_differ_only_in_their_ids() {
        let (values, mut rng) = (Values::compressible(1000), SmallRng::seed_from_u64(1));
        let (first, second) = (values.next(&mut rng), values.next(&mut rng));
        let equal = first.iter().zip(&second).filter(|(first, second)| first == second).count();
        assert!(first.len() == 1000 && (700..800).contains(&equal), "{first:?} {second:?}");
    }
}
