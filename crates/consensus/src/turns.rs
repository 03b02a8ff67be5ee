//! Lets a node run few long computations at a time, so that they delay neither the runtime nor each other's keyspaces.
//!
//! ```text
//!   job ─▶ the queue of its owner ─▶ the queue of the node ─▶ a turn
//! ```
//!
//! The node has one more turn than any owner may take. So one flood delays no other owner, and each further flood delays
//! it only by the jobs that are about to run. A job that is dropped leaves the queues.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use latitude_storage::{Engine, Lane, offload};
use latitude_types::KeyspaceId;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The most computations of one owner at a time. The engine has at least twice as many threads for reads.
const RUNNING_MAX: usize = 8;

/// The queues of a node's jobs.
pub struct Turns {
    /// The turns that one owner may take.
    share: usize,
    node: Arc<Semaphore>,
    /// Jobs keep the queue of their owner alive.
    owners: Mutex<BTreeMap<Owner, Weak<Semaphore>>>,
}

/// The jobs that wait for each other.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Owner {
    Requests(KeyspaceId),
    /// Log entries never queue behind the requests of their keyspace, which may be waiting for them.
    Entries(KeyspaceId),
}

/// The right to run one job, until it is dropped.
pub struct Turn {
    _of_node: OwnedSemaphorePermit,
    _of_owner: OwnedSemaphorePermit,
}

impl Default for Turns {
    /// An owner gets one turn for every two threads of the runtime.
    fn default() -> Self {
        let threads = Handle::try_current().map_or(1, |runtime| runtime.metrics().num_workers());
        Self::new((threads / 2).clamp(1, RUNNING_MAX))
    }
}

impl Turns {
    /// Queues in which an owner gets up to `share` turns at a time.
    pub fn new(share: usize) -> Self {
        Self { share, node: Arc::new(Semaphore::new(share + 1)), owners: Mutex::default() }
    }

    /// Runs a job of a request in its turn, on a thread of the engine. A job that has started keeps its turn, even if
    /// this future is dropped.
    pub async fn run<T: Send + 'static>(
        &self,
        engine: &dyn Engine,
        keyspace: KeyspaceId,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let turn = self.take(keyspace).await;
        let job = move || {
            let _turn = turn;
            job()
        };
        // In the background lane, it could hold its turn while it waits for a sweep or a snapshot.
        offload(engine, Lane::Foreground, job).await
    }

    /// Waits for the turn of a request.
    pub async fn take(&self, keyspace: KeyspaceId) -> Turn {
        self.take_for(Owner::Requests(keyspace)).await
    }

    /// Waits for a turn to apply log entries.
    pub(crate) async fn take_for_entries(&self, keyspace: KeyspaceId) -> Turn {
        self.take_for(Owner::Entries(keyspace)).await
    }

    async fn take_for(&self, owner: Owner) -> Turn {
        let never_closed = "no queue is closed";
        let _of_owner = self.queue_of(owner).acquire_owned().await.expect(never_closed);
        let _of_node = Arc::clone(&self.node).acquire_owned().await.expect(never_closed);
        Turn { _of_node, _of_owner }
    }

    fn queue_of(&self, owner: Owner) -> Arc<Semaphore> {
        let mut owners = self.owners.lock();
        owners.get(&owner).and_then(Weak::upgrade).unwrap_or_else(|| {
            owners.retain(|_, queue| queue.strong_count() > 0);
            let queue = Arc::new(Semaphore::new(self.share));
            owners.insert(owner, Arc::downgrade(&queue));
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

    /// Queues 20 requests of each flooded keyspace, and then one job of `owner`. Returns how long that job has waited,
    /// and how long all have taken, in jobs.
    async fn beside_floods(flooded: &[u32], owner: Owner) -> (u64, u64) {
        let (turns, began) = (&Turns::default(), Instant::now());
        let floods = flooded.iter().flat_map(|id| [Owner::Requests(KeyspaceId(*id)); 20]);
        let waits = join_all(floods.chain([owner]).map(|owner| async move {
            let _turn = turns.take_for(owner).await;
            let waited = began.elapsed();
            sleep(JOB).await;
            waited
        }));
        (waits.await.last().unwrap().as_secs(), began.elapsed().as_secs())
    }

    #[tokio::test(start_paused = true)]
    async fn a_flood_gets_its_share_and_delays_neither_other_keyspaces_nor_its_own_entries() {
        assert_eq!(beside_floods(&[16], Owner::Requests(KeyspaceId(16))).await, (20, 21));
        assert_eq!(beside_floods(&[16], Owner::Requests(KeyspaceId(17))).await, (0, 20));
        assert_eq!(beside_floods(&[16], Owner::Entries(KeyspaceId(16))).await, (0, 20));
    }

    #[tokio::test(start_paused = true)]
    async fn several_floods_share_the_turns_of_the_node_and_delay_another_owner_by_one_job() {
        assert_eq!(beside_floods(&[16, 17, 18], Owner::Entries(KeyspaceId(16))).await, (1, 31));
    }

    #[tokio::test(start_paused = true)]
    async fn a_job_that_times_out_never_runs_and_leaves_nothing_behind() {
        let (turns, engine) = (Turns::default(), MemoryEngine::open(&MemoryDisk::new()).unwrap());
        let (running, data) =
            ([turns.take(KeyspaceId(15)).await, turns.take(KeyspaceId(16)).await], Arc::new(()));
        for keyspace in [16, 17].map(KeyspaceId) {
            let held = Arc::clone(&data);
            let waiting = turns.run(&engine, keyspace, move || held);
            assert!(timeout(JOB, waiting).await.is_err());
            assert_eq!(Arc::strong_count(&data), 1);
        }
        drop(running);
        assert_eq!(timeout(JOB, turns.run(&engine, KeyspaceId(18), || 7)).await, Ok(7));
        assert_eq!(turns.owners.lock().len(), 1);
    }
}
