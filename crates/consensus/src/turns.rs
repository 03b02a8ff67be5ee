//! Lets a node run few long computations at a time, so that they delay neither the runtime nor each other's keyspaces.
//!
//! ```text
//!   request ─▶ the queue of its keyspace ─▶ the queue of all requests ─┬─▶ the queue of the node ─▶ a turn
//!   log entries ───────────────────────────────────────────────────────┘
//! ```
//!
//! The first two queues have the same number of permits. So however many jobs a keyspace has, a job of another keyspace
//! waits only for those that are running. The node has one permit more, so requests alone never stop a log.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use latitude_types::KeyspaceId;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The most computations of requests at a time. The engine has at least twice as many threads for reads.
const RUNNING_MAX: usize = 8;

/// The queues of a node's jobs.
pub struct Turns {
    /// The turns that requests may take.
    permits: usize,
    node: Arc<Semaphore>,
    requests: Arc<Semaphore>,
    /// Jobs keep the queue of their keyspace alive.
    keyspaces: Mutex<BTreeMap<KeyspaceId, Weak<Semaphore>>>,
}

/// The right to run one job of a request, until it is dropped.
pub struct Turn {
    _permits: [OwnedSemaphorePermit; 3],
}

impl Default for Turns {
    /// Requests get one turn for every two threads of the runtime.
    fn default() -> Self {
        let threads = Handle::try_current().map_or(1, |runtime| runtime.metrics().num_workers());
        Self::new((threads / 2).clamp(1, RUNNING_MAX))
    }
}

impl Turns {
    /// Queues in which requests get this many turns at a time.
    pub fn new(permits: usize) -> Self {
        let [node, requests] = [permits + 1, permits].map(|count| Arc::new(Semaphore::new(count)));
        Self { permits, node, requests, keyspaces: Mutex::default() }
    }

    /// Waits for the turn of a request. Poll the future until it ends, or drop it: it can get its turn between two polls.
    pub async fn take(&self, keyspace: KeyspaceId) -> Turn {
        let of_keyspace = acquire(&self.queue_of(keyspace)).await;
        let of_requests = acquire(&self.requests).await;
        Turn { _permits: [acquire(&self.node).await, of_requests, of_keyspace] }
    }

    /// Waits for a turn to apply log entries.
    pub(crate) async fn take_for_entries(&self) -> OwnedSemaphorePermit {
        acquire(&self.node).await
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

async fn acquire(queue: &Arc<Semaphore>) -> OwnedSemaphorePermit {
    Arc::clone(queue).acquire_owned().await.expect("no queue is closed")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::future::join_all;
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
        drop(turns.take(KeyspaceId(18)).await);
        assert_eq!(turns.keyspaces.lock().len(), 1, "an idle keyspace has no queue");
    }

    #[tokio::test(start_paused = true)]
    async fn entries_have_a_turn_that_no_request_can_take_and_share_the_others() {
        let turns = Turns::default();
        let running = turns.take(KeyspaceId(16)).await;
        assert!(timeout(JOB, turns.take(KeyspaceId(17))).await.is_err());
        let _applying = timeout(JOB, turns.take_for_entries()).await.unwrap();
        assert!(timeout(JOB, turns.take_for_entries()).await.is_err());
        drop(running);
        assert!(timeout(JOB, turns.take_for_entries()).await.is_ok());
    }
}
