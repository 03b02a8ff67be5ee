//! Tells whether a node has run since it was last checked. In most ticks it has not, so its state is unchanged.

use std::sync::{Arc, Mutex};

use tokio::runtime::{Handle, RuntimeMetrics};

use super::NO_PANIC;

/// Follows the runtime of a node's last start. Clones share it.
#[derive(Clone, Default)]
pub(super) struct Activity(Arc<Mutex<Option<Runtime>>>);

struct Runtime {
    metrics: RuntimeMetrics,
    /// The count of polls at the last check.
    checked: Option<u64>,
}

impl Activity {
    /// A node has started on the current runtime.
    pub(super) fn started(&self) {
        let metrics = Handle::current().metrics();
        *self.0.lock().expect(NO_PANIC) = Some(Runtime { metrics, checked: None });
    }

    /// Whether the node has started, or one of its tasks has run, since the last call. Call it between ticks: a
    /// runtime publishes its count when it parks, which is the last thing that it does in a tick.
    pub(super) fn take_has_run(&self) -> bool {
        let mut runtime = self.0.lock().expect(NO_PANIC);
        let Some(Runtime { metrics, checked }) = &mut *runtime else { return false };
        let polls = metrics.worker_poll_count(0);
        checked.replace(polls) != Some(polls)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_task_is_noticed_in_the_tick_in_which_it_runs() {
        for tick_ms in [1, 4] {
            let (activity, has_run) = (Activity::default(), Arc::new(AtomicBool::new(false)));
            let mut builder = turmoil::Builder::new();
            let mut sim = builder.tick_duration(Duration::from_millis(tick_ms)).build();
            let (shared, flag) = (activity.clone(), Arc::clone(&has_run));
            sim.client("node", async move {
                shared.started();
                tokio::spawn(async move {
                    for wait_ms in 1..u64::MAX {
                        flag.store(true, Ordering::Relaxed);
                        tokio::time::sleep(Duration::from_millis(wait_ms)).await;
                    }
                });
                std::future::pending().await
            });
            let mut idle_ticks = 0;
            for _ in 0..200 {
                sim.step().unwrap();
                let has_run = has_run.swap(false, Ordering::Relaxed);
                assert_eq!(activity.take_has_run(), has_run, "at {:?}", sim.elapsed());
                idle_ticks += u32::from(!has_run);
            }
            assert!((100..190).contains(&idle_ticks), "{idle_ticks}");
        }
    }
}
