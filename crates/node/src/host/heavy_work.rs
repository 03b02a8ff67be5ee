//! Runs the long computations of requests in the node's one pool of [`Turns`].
//!
//! HAZARD: a caller may stop polling its future for any time, as a watch does while its client does not read. Such a future
//! would still be granted its turn, and keep it. So a task of its own takes each turn, and gives it back.

use std::sync::Arc;
use std::time::Duration;

use latitude_consensus::Turns;
use latitude_storage::{Engine, Lane, offload};
use latitude_types::KeyspaceId;
use tokio::sync::oneshot;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use super::tasks::spawn_detached;

/// A turn that is lent to a caller ends after this time.
const LOAN_MAX: Duration = Duration::from_millis(500);

pub(crate) struct HeavyWork {
    pub(crate) turns: Arc<Turns>,
    pub(crate) engine: Arc<dyn Engine>,
}

impl HeavyWork {
    /// Runs a job in its turn, on a thread of the engine. If this future is dropped, a job that waits never runs.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        keyspace: KeyspaceId,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let (turns, engine) = (Arc::clone(&self.turns), Arc::clone(&self.engine));
        let task = AbortOnDropHandle::new(spawn_detached("heavy work", async move {
            let turn = turns.take(keyspace).await;
            let job = move || {
                let _turn = turn;
                job()
            };
            // In the background lane, it could hold its turn while it waits for a sweep or a snapshot.
            offload(&*engine, Lane::Foreground, job).await
        }));
        match task.await {
            Ok(result) => result,
            // The runtime is stopping, and will drop the caller too.
            Err(error) if error.is_cancelled() => std::future::pending().await,
            Err(error) => std::panic::resume_unwind(error.into_panic()),
        }
    }

    /// Waits for a turn for work that cannot move to another thread. Dropping the result ends the turn.
    pub(crate) async fn borrow_turn(&self, keyspace: KeyspaceId) -> AbortOnDropHandle<()> {
        let (turns, (grant, granted)) = (Arc::clone(&self.turns), oneshot::channel::<()>());
        let loan = AbortOnDropHandle::new(spawn_detached("lent turn", async move {
            let _turn = turns.take(keyspace).await;
            drop(grant);
            sleep(LOAN_MAX).await;
        }));
        _ = granted.await;
        loan
    }
}

#[cfg(test)]
mod tests {
    use futures::poll;
    use latitude_storage::memory::{MemoryDisk, MemoryEngine};
    use tokio::time::timeout;

    use super::*;

    const KEYSPACE: KeyspaceId = KeyspaceId(16);

    fn pool() -> HeavyWork {
        let engine = Arc::new(MemoryEngine::open(&MemoryDisk::new()).unwrap());
        HeavyWork { turns: Arc::default(), engine }
    }

    #[tokio::test(start_paused = true)]
    async fn a_caller_that_is_no_longer_polled_keeps_no_turn() {
        let pool = pool();
        let running = pool.turns.take(KEYSPACE).await;
        let mut parked_job = Box::pin(pool.run(KEYSPACE, || 1));
        let mut parked_loan = Box::pin(pool.borrow_turn(KEYSPACE));
        assert!(poll!(&mut parked_job).is_pending() && poll!(&mut parked_loan).is_pending());
        drop(running);
        assert_eq!(timeout(2 * LOAN_MAX, pool.run(KEYSPACE, || 2)).await, Ok(2));
        assert_eq!(parked_job.await, 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_job_that_times_out_never_runs_and_leaves_nothing_behind() {
        let (pool, data) = (pool(), Arc::new(()));
        let (running, held) = (pool.turns.take(KEYSPACE).await, Arc::clone(&data));
        let job = move || unreachable!("it has timed out, and still has {held:?}");
        assert!(timeout(LOAN_MAX, pool.run::<()>(KEYSPACE, job)).await.is_err());
        drop(running);
        assert_eq!(timeout(LOAN_MAX, pool.run(KEYSPACE, || 7)).await, Ok(7));
        assert_eq!(Arc::strong_count(&data), 1);
    }
}
