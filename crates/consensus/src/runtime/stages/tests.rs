mod groups;
mod stalling;

use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::sleep;

use super::*;

/// Tasks that record the order in which they run.
#[derive(Default)]
struct Recorder {
    stages: Stages,
    order: Arc<Mutex<Vec<(u64, Stage)>>>,
}

impl Recorder {
    /// Spawns a task that runs whenever the result is notified.
    fn spawn(&self, range: u64, stage: Stage) -> Arc<Notify> {
        let (order, signal) = (Arc::clone(&self.order), Arc::new(Notify::new()));
        let awaited = Arc::clone(&signal);
        tokio::spawn(self.stages.assign(RangeId(range), stage, async move {
            loop {
                awaited.notified().await;
                order.lock().push((range, stage));
            }
        }));
        signal
    }

    /// Spawns tasks, and wakes them in the given order.
    async fn wake(&self, tasks: &[(u64, Stage)]) {
        let signals: Vec<_> =
            tasks.iter().map(|(range, stage)| self.spawn(*range, *stage)).collect();
        until_idle().await;
        signals.iter().for_each(|signal| signal.notify_one());
    }

    async fn take_order(&self) -> Vec<(u64, Stage)> {
        until_idle().await;
        std::mem::take(&mut *self.order.lock())
    }
}

/// A paused clock advances only when no task is ready.
async fn until_idle() {
    sleep(Duration::from_secs(1)).await;
}

const MIXED: [(u64, Stage); 7] = [
    (1, Stage::Core),
    (2, Stage::Core),
    (3, Stage::Propose),
    (4, Stage::Apply),
    (5, Stage::Core),
    (6, Stage::Propose),
    (7, Stage::Apply),
];

#[tokio::test(start_paused = true)]
async fn tasks_are_sorted_only_while_several_ranges_are_ready() {
    let recorder = Recorder::default();
    tokio::spawn(recorder.stages.clone().sort());
    recorder.wake(&MIXED).await;
    let ranges: Vec<_> = recorder.take_order().await.iter().map(|(range, _)| *range).collect();
    assert_eq!(ranges, [1, 2, 5, 4, 7, 3, 6]);
    for range in [8, 9] {
        let tasks = MIXED.map(|(_, stage)| (range, stage));
        recorder.wake(&tasks).await;
        assert_eq!(recorder.take_order().await, tasks);
    }
}

#[tokio::test(start_paused = true)]
async fn held_and_later_tasks_run_after_the_sorter_has_stopped() {
    let recorder = Recorder::default();
    let sorter = tokio::spawn(recorder.stages.clone().sort());
    recorder.wake(&MIXED).await;
    sorter.abort();
    assert_eq!(recorder.take_order().await.len(), MIXED.len());
    recorder.wake(&MIXED).await;
    assert_eq!(recorder.take_order().await, MIXED);
}

#[tokio::test(start_paused = true)]
async fn a_stage_that_is_always_ready_starves_no_other() {
    let recorder = Recorder::default();
    tokio::spawn(recorder.stages.clone().sort());
    recorder.wake(&MIXED).await;
    let (order, mut polls) = (Arc::clone(&recorder.order), 0);
    let spin = poll_fn(move |context| {
        polls += 1;
        assert!(polls <= STAGES, "only {:?} ran", order.lock());
        context.waker().wake_by_ref();
        if order.lock().len() == MIXED.len() { Poll::Ready(()) } else { Poll::Pending }
    });
    tokio::spawn(recorder.stages.assign(RangeId(8), Stage::Core, spin)).await.unwrap();
}
