//! Sorts the ready tasks of a node's ranges, so that they run stage by stage.
//!
//! tokio runs a woken task next. So one range would pass through several stages before another begins, and each stage
//! would find its code evicted from the CPU's caches.
//!
//! ```text
//!   wake-up ─▶ several ranges ready? ─ no ───────────────────────────────────▶ tokio's queue
//!                       └─ yes ─▶ held, by stage ─▶ sorter: one stage a poll ───┘
//! ```
//!
//! Only wake-ups are held. Each task remains a tokio task, so any idle core can take it. The sorter never waits for a
//! task to finish, so a task that blocks in [`Engine::block`](latitude_storage::Engine::block) delays no other.

#[cfg(test)]
mod tests;

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering::{AcqRel, Relaxed};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::task::{Context, Poll, Wake, Waker};

use futures::future::BoxFuture;
use latitude_types::RangeId;
use parking_lot::Mutex;
use tokio::task::JoinHandle;

/// A kind of task that runs for each log entry. The sorter cycles through the stages in this order.
///
/// All sources of events precede [`Stage::Core`], so that a core handles several events in one poll.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stage {
    /// The node's task that proposes entries, and replies to their clients.
    Propose,
    /// The node's task that reacts to applied entries.
    FollowBase,
    /// openraft's task that reports a finished sync.
    Synced,
    /// openraft's task for one follower.
    Replicate,
    /// openraft's core.
    Core,
    /// The state machine.
    Apply,
}

const STAGES: usize = Stage::Apply as usize + 1;
/// The value of [`Shared::ready_range`] while no task waits to run.
const NO_RANGE: u64 = u64::MAX;

tokio::task_local! {
    /// The owner of the tasks that openraft spawns from this task. Its `spawn` has no argument for that.
    static OWNER: (Stages, RangeId);
}

/// The held wake-ups of one node. Cheap to clone.
#[derive(Clone)]
pub struct Stages(Arc<Shared>);

struct Shared {
    /// The range of the last task that went straight to tokio, until a task of that range runs. It is only a hint.
    ready_range: AtomicU64,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    sorter: Sorter,
    /// Empty unless the sorter is awake.
    held: [Vec<Arc<Task>>; STAGES],
    /// The position of the sorter in its cycle.
    next_stage: usize,
}

#[derive(Default)]
enum Sorter {
    #[default]
    Absent,
    Asleep(Waker),
    Awake,
}

/// The waker that a task's future sees.
struct Task {
    shared: Arc<Shared>,
    range: RangeId,
    stage: Stage,
    /// Set from a wake-up until the next poll, so that a task is held only once.
    is_woken: AtomicBool,
    tokio_waker: Waker,
}

/// Releases all tasks when the sorter is dropped: groups still need them in order to stop.
struct SorterGuard(Arc<Shared>);

impl Stage {
    /// Recognizes a task of openraft by the type of its future. Its timers, votes and snapshots have no stage.
    fn of_raft_task(type_name: &str) -> Option<Self> {
        let is_main = type_name.contains(">::main::");
        match type_name {
            name if name.contains("::io_completion_forwarder") => Some(Self::Synced),
            name if name.contains("::ReplicationCore<") && is_main => Some(Self::Replicate),
            name if name.contains("::RaftCore<") && is_main => Some(Self::Core),
            name if name.contains("::do_spawn") => Some(Self::Apply),
            _ => None,
        }
    }
}

impl Default for Stages {
    fn default() -> Self {
        Self(Arc::new(Shared { ready_range: NO_RANGE.into(), state: Mutex::default() }))
    }
}

impl Stages {
    /// Runs the sorter, of which a node needs one. Without it, tasks run in tokio's order.
    pub async fn sort(self) {
        let (guard, mut released) = (SorterGuard(self.0), Vec::new());
        poll_fn(|context| {
            guard.0.state.lock().take_stage_or_sleep(&mut released, context.waker());
            if !released.is_empty() {
                released.drain(..).for_each(|task| task.tokio_waker.wake_by_ref());
                // A task that wakes itself queues behind all ready tasks. `yield_now` would also wait for later ones.
                context.waker().wake_by_ref();
            }
            Poll::<()>::Pending
        })
        .await;
    }

    /// Assigns a task of a range to a stage. The caller spawns the result.
    pub fn assign<F: Future>(
        &self,
        range: RangeId,
        stage: Stage,
        future: F,
    ) -> impl Future<Output = F::Output> + use<F> {
        let (shared, mut future) = (Arc::clone(&self.0), Box::pin(future));
        let mut current: Option<(Arc<Task>, Waker)> = None;
        poll_fn(move |context| {
            current.take_if(|(task, _)| !task.tokio_waker.will_wake(context.waker()));
            let (task, waker) = current.get_or_insert_with(|| {
                let (shared, tokio_waker) = (Arc::clone(&shared), context.waker().clone());
                let task =
                    Arc::new(Task { shared, range, stage, is_woken: false.into(), tokio_waker });
                (Arc::clone(&task), Waker::from(task))
            });
            task.before_poll();
            future.as_mut().poll(&mut Context::from_waker(waker))
        })
    }

    /// Runs a future in which openraft spawns the tasks of a range.
    pub(crate) fn adopt<F: Future>(
        &self,
        range: RangeId,
        future: F,
    ) -> impl Future<Output = F::Output> + use<F> {
        OWNER.scope((self.clone(), range), future)
    }
}

/// Spawns a task of openraft, in its stage if it has one.
pub(super) fn spawn<F>(future: F) -> JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    let stage = Stage::of_raft_task(std::any::type_name::<F>());
    // The erased type keeps the compiler from building each arm for each kind of task.
    let future: BoxFuture<'static, F::Output> = Box::pin(future);
    match stage.zip(OWNER.try_with(Clone::clone).ok()) {
        // The core spawns the replication tasks.
        Some((Stage::Core, (stages, range))) => {
            tokio::spawn(stages.adopt(range, stages.assign(range, Stage::Core, future)))
        }
        Some((stage, (stages, range))) => tokio::spawn(stages.assign(range, stage, future)),
        None => tokio::spawn(future),
    }
}

impl State {
    /// Takes the tasks of the next stage that has any. So no task is held for more than one cycle.
    fn take_stage_or_sleep(&mut self, released: &mut Vec<Arc<Task>>, sorter: &Waker) {
        let mut cycle = (0..STAGES).map(|step| (self.next_stage + step) % STAGES);
        match cycle.find(|stage| !self.held[*stage].is_empty()) {
            Some(stage) => {
                debug_assert!(
                    matches!(self.sorter, Sorter::Awake),
                    "a task was held without a sorter"
                );
                std::mem::swap(released, &mut self.held[stage]);
                self.next_stage = stage + 1;
            }
            None => self.sorter = Sorter::Asleep(sorter.clone()),
        }
    }

    /// Begins a cycle at `stage`. Returns the sorter's waker, unless there is no sorter.
    fn begin_sorting(&mut self, stage: Stage) -> Option<Waker> {
        let Sorter::Asleep(sorter) = &self.sorter else { return None };
        let sorter = sorter.clone();
        (self.sorter, self.next_stage) = (Sorter::Awake, stage as usize);
        Some(sorter)
    }
}

impl Task {
    fn before_poll(&self) {
        // A swap, so that the poll sees the writes before each wake-up that found the flag set.
        self.is_woken.swap(false, AcqRel);
        if self.shared.ready_range.load(Relaxed) == self.range.0 {
            self.shared.ready_range.store(NO_RANGE, Relaxed);
        }
    }
}

impl Wake for Task {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.is_woken.swap(true, AcqRel) {
            return;
        }
        let mut state = self.shared.state.lock();
        if matches!(state.sorter, Sorter::Awake) {
            state.held[self.stage as usize].push(Arc::clone(self));
            return;
        }
        // One range or one client has nothing to sort, and is fastest in tokio's order.
        let ready_range = self.shared.ready_range.swap(self.range.0, Relaxed);
        let is_alone = ready_range == NO_RANGE || ready_range == self.range.0;
        let sorter = if is_alone { None } else { state.begin_sorting(self.stage) };
        drop(state);
        // The sorter goes first: other cores cannot take the task that a thread has woken last.
        if let Some(sorter) = sorter {
            sorter.wake();
        }
        self.tokio_waker.wake_by_ref();
    }
}

impl Drop for SorterGuard {
    fn drop(&mut self) {
        let state = std::mem::take(&mut *self.0.state.lock());
        state.held.iter().flatten().for_each(|task| task.tokio_waker.wake_by_ref());
    }
}
