//! Runs long computations on the engine's threads, few at a time, so that they delay neither the runtime nor each
//! other's keyspaces. Large writes use the same queues, with one permit for each byte.
//!
//! ```text
//!   job ─▶ the queue of its keyspace ─▶ the queue of the node ─▶ a thread of the engine
//! ```
//!
//! Both queues have the same number of permits. So however many jobs a keyspace has, a job of another keyspace waits
//! only for those that are running. A job that is dropped leaves the queues.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use latitude_storage::{Engine, Lane, offload};
use latitude_types::KeyspaceId;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The most jobs of one kind at a time. The engine has at least twice as many threads for reads.
const RUNNING_MAX: usize = 8;

/// The queues of one kind of job.
pub(crate) struct Turns {
    permits: usize,
    node: Arc<Semaphore>,
    /// Jobs keep the queue of their keyspace alive.
    keyspaces: Mutex<BTreeMap<KeyspaceId, Weak<Semaphore>>>,
}

/// The right to run one job, until it is dropped.
pub(crate) struct Turn {
    _of_node: OwnedSemaphorePermit,
    _of_keyspace: OwnedSemaphorePermit,
}

impl Default for Turns {
    /// One job for every two threads of the runtime.
    fn default() -> Self {
        let threads = Handle::try_current().map_or(1, |runtime| runtime.metrics().num_workers());
        Self::new((threads / 2).clamp(1, RUNNING_MAX))
    }
}

impl Turns {
    pub(crate) fn new(permits: usize) -> Self {
        Self { permits, node: Arc::new(Semaphore::new(permits)), keyspaces: Mutex::default() }
    }

    /// Waits for a turn, and runs the job in it. A job that has started keeps its turn, even if this future is dropped.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        (engine, lane): (&dyn Engine, Lane),
        keyspace: KeyspaceId,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let turn = self.take(keyspace).await;
        let job = move || {
            let _turn = turn;
            job()
        };
        offload(engine, lane, job).await
    }

    /// Waits for a turn.
    pub(crate) async fn take(&self, keyspace: KeyspaceId) -> Turn {
        self.take_many(keyspace, 1).await
    }

    /// Waits for a turn that takes this many permits, or all if there are fewer.
    pub(crate) async fn take_many(&self, keyspace: KeyspaceId, permits: usize) -> Turn {
        let permits = u32::try_from(permits.min(self.permits)).unwrap_or(u32::MAX);
        let take = |queue: Arc<Semaphore>| queue.acquire_many_owned(permits);
        let never_closed = "no queue is closed";
        let _of_keyspace = take(self.queue_of(keyspace)).await.expect(never_closed);
        let _of_node = take(Arc::clone(&self.node)).await.expect(never_closed);
        Turn { _of_node, _of_keyspace }
    }

    fn queue_of(&self, keyspace: KeyspaceId) -> Arc<Semaphore> {
        let mut keyspaces = self.keyspaces.lock();
        keyspaces.get(&keyspace).and_then(Weak::upgrade).unwrap_or_else(|| {
            keyspaces.retain(|_, queue| queue.strong_count() > 0);
            let queue = Arc::new(Semaphore::new(self.permits));
            keyspaces.insert(keyspace, Arc::downgrade(&queue));
            queue
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::future::join_all;
    use latitude_storage::memory::{MemoryDisk, MemoryEngine};
    use tokio::time::{Instant, sleep, timeout};

    use super::*;

    const JOB: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn jobs_run_one_at_a_time_and_a_flood_delays_another_keyspace_by_one_job() {
        let (turns, began) = (&Turns::default(), Instant::now());
        let keyspaces = [[16; 20].as_slice(), &[17]].concat();
        let waits = join_all(keyspaces.into_iter().map(|keyspace| async move {
            let _turn = turns.take(KeyspaceId(keyspace)).await;
            let waited = began.elapsed();
            sleep(JOB).await;
            waited
        }));
        assert_eq!(waits.await.last(), Some(&JOB));
        assert_eq!(began.elapsed(), 21 * JOB);
    }

    #[tokio::test(start_paused = true)]
    async fn a_job_that_times_out_never_runs_and_leaves_nothing_behind() {
        let (turns, engine) = (Turns::default(), MemoryEngine::open(&MemoryDisk::new()).unwrap());
        let (on, data) = ((&engine as &dyn Engine, Lane::Foreground), Arc::new(()));
        let running = turns.take(KeyspaceId(16)).await;
        for keyspace in [16, 17].map(KeyspaceId) {
            let held = Arc::clone(&data);
            let waiting = turns.run(on, keyspace, move || held);
            assert!(timeout(JOB, waiting).await.is_err());
            assert_eq!(Arc::strong_count(&data), 1);
        }
        drop(running);
        assert_eq!(timeout(JOB, turns.run(on, KeyspaceId(18), || 7)).await, Ok(7));
        assert_eq!(turns.keyspaces.lock().len(), 1);
    }
}
