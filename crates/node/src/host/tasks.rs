//! Spawns the node's tasks, names them and stops them.
//!
//! The server aborts the process on a panic. Its panic hook logs the name from [`current_task_name`].

use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

tokio::task_local! {
    static NAME: &'static str;
}

/// The name of the node's task that is running on this thread, if there is one. Meant for panic hooks.
pub fn current_task_name() -> Option<&'static str> {
    NAME.try_with(|name| *name).ok()
}

/// Spawns a named task that does not stop with the node. It must end by itself, or its owner must abort it.
pub(crate) fn spawn_detached<T: Send + 'static>(
    name: &'static str,
    task: impl Future<Output = T> + Send + 'static,
) -> JoinHandle<T> {
    tokio::spawn(NAME.scope(name, task))
}

/// The tasks that run until the node stops.
#[derive(Default)]
pub(crate) struct Tasks {
    stop: CancellationToken,
    /// The first fatal error.
    failure: watch::Sender<Option<String>>,
}

impl Tasks {
    /// Runs a task until it ends or the node stops. A stop drops the task at any `await`, as a crash would.
    pub(crate) fn spawn(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        // Boxed, or the wrapper would reserve space for two copies of the task.
        let (stop, task) = (self.stop.clone(), Box::pin(task));
        spawn_detached(name, async move {
            tokio::select! {
                biased;
                () = stop.cancelled() => {}
                () = task => {}
            }
        });
    }

    /// Runs a job after each `period` until the node stops. The first run is one period from now.
    pub(crate) fn every(
        &self,
        name: &'static str,
        period: Duration,
        mut job: impl FnMut() + Send + 'static,
    ) {
        self.spawn(name, async move {
            loop {
                sleep(period).await;
                job();
            }
        });
    }

    /// Stops all tasks.
    pub(crate) fn stop(&self) {
        self.stop.cancel();
    }

    /// Resolves when the tasks are stopped.
    pub(crate) fn stopped(&self) -> impl Future<Output = ()> + Send + use<> {
        self.stop.clone().cancelled_owned()
    }

    /// Stops all tasks because of a fatal error. The first error is kept.
    pub(crate) fn fail(&self, reason: String) {
        // Stop first: writing the log line may block or fail.
        self.stop();
        self.failure.send_if_modified(|failure| {
            let is_first = failure.is_none();
            if is_first {
                *failure = Some(reason.clone());
            }
            is_first
        });
        tracing::error!(%reason, "the node must stop");
    }

    /// The fatal error, if there was one.
    pub(crate) fn failure(&self) -> Option<String> {
        self.failure.borrow().clone()
    }

    /// Resolves with the fatal error.
    pub(crate) async fn failed(&self) -> String {
        // The wait cannot fail: `self` holds the sender.
        let _ = self.failure.subscribe().wait_for(Option::is_some).await;
        self.failure().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::{mpsc, oneshot};
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_job_runs_after_each_period_and_is_dropped_when_the_node_stops() {
        let (tasks, started) = (Tasks::default(), Instant::now());
        let (ran, mut runs) = mpsc::unbounded_channel();
        tasks.every("job", Duration::from_secs(2), move || {
            ran.send(started.elapsed().as_secs()).unwrap()
        });
        assert_eq!([runs.recv().await, runs.recv().await], [Some(2), Some(4)]);
        tasks.stop();
        assert_eq!(runs.recv().await, None);
    }

    #[tokio::test]
    async fn a_task_sees_its_own_name() {
        let (tasks, (seen, name)) = (Tasks::default(), oneshot::channel());
        tasks.spawn("planner", async { seen.send(current_task_name()).unwrap() });
        assert_eq!(name.await, Ok(Some("planner")));
        assert_eq!(current_task_name(), None);
    }

    #[tokio::test]
    async fn a_fatal_error_stops_the_tasks_and_the_first_one_is_kept() {
        let tasks = Tasks::default();
        tasks.fail("first".into());
        tasks.fail("second".into());
        tasks.stopped().await;
        assert_eq!(tasks.failed().await, "first");
    }
}
