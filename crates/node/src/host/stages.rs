//! Measures the time that a request spends in each stage, for the slow log and for receipts.
//!
//! The gateway runs each command in [`Timeline::measure`]. Code that waits holds the guard of [`Stage::begin`], which finds the
//! request's [`Timeline`] in a task-local. A guard costs two clock readings, and does nothing outside a request.

use std::cell::RefCell;
use std::future::poll_fn;
use std::ops::Range;
use std::pin::Pin;
use std::time::Duration;

use latitude_consensus::EntryTimes;
use latitude_rpc::pb::v1;
use latitude_types::{NodeId, RangeId};
use tokio::time::Instant;

use super::syncs::Syncs;

const STAGES: usize = Stage::ALL.len();

tokio::task_local! {
    static TIMELINE: RefCell<Timeline>;
}

/// The reason why a request waits. While several apply, the time counts for the first.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Stage {
    /// This node syncs its store.
    Sync,
    /// A row is read from the disk.
    Disk,
    /// An earlier write has not arrived, or a transaction is undecided.
    Dependency,
    /// Another node has the request.
    Forward,
    /// Other replicas must acknowledge, or elect a leader.
    Quorum,
    /// This replica has yet to apply committed entries.
    Apply,
    /// Other requests go first, or a limit delays this one.
    Queue,
    /// None of these: mostly the CPU.
    Other,
}

impl Stage {
    pub(crate) const ALL: [Self; 8] = [
        Self::Sync,
        Self::Disk,
        Self::Dependency,
        Self::Forward,
        Self::Quorum,
        Self::Apply,
        Self::Queue,
        Self::Other,
    ];

    /// The name in logs and metrics.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Sync => "sync",
            Self::Disk => "disk",
            Self::Dependency => "dependency",
            Self::Forward => "forward",
            Self::Quorum => "quorum",
            Self::Apply => "apply",
            Self::Queue => "queue",
            Self::Other => "other",
        }
    }

    /// Counts the current request's time for this stage, until the guard is dropped.
    pub(crate) fn begin(self) -> Waiting {
        update(|timeline| timeline.add_waits(self, 1));
        Waiting(self)
    }
}

/// Ends a stage when it is dropped.
#[must_use]
pub(crate) struct Waiting(Stage);

impl Drop for Waiting {
    fn drop(&mut self) {
        update(|timeline| timeline.add_waits(self.0, -1));
    }
}

/// The stages of one request. Times are microseconds since its arrival, so that the future of a command stays small.
#[derive(Clone)]
pub(crate) struct Timeline {
    pub(crate) arrived: Instant,
    /// The time up to which `spent_us` is complete.
    counted_us: u32,
    spent_us: [u32; STAGES],
    /// The number of guards of each stage.
    waits: [i16; STAGES],
    /// The replication of the last log write. It ends at `u32::MAX` unless the entry was applied.
    replication_us: Range<u32>,
    /// The last range that the request used. 0: none.
    pub(crate) range: RangeId,
    /// The last node to which it was forwarded.
    pub(crate) forwarded_to: Option<NodeId>,
}

impl Timeline {
    /// The timeline of a request that was queued from `arrived` to `started`.
    pub(crate) fn new(arrived: Instant, started: Instant) -> Self {
        let mut timeline = Self {
            arrived,
            counted_us: 0,
            spent_us: [0; STAGES],
            waits: [0; STAGES],
            replication_us: 0..0,
            range: RangeId(0),
            forwarded_to: None,
        };
        timeline.count(Stage::Queue, started);
        timeline
    }

    /// Runs the request. The timeline is copied back after each poll, so it outlasts a cancelled request.
    pub(crate) fn measure<F: Future>(
        &mut self,
        mut work: Pin<&mut F>,
    ) -> impl Future<Output = F::Output> {
        poll_fn(move |cx| {
            TIMELINE.sync_scope(RefCell::new(self.clone()), || {
                let polled = work.as_mut().poll(cx);
                update(|timeline| self.clone_from(timeline));
                polled
            })
        })
    }

    /// The time in each stage of a request that has just ended, in the order of [`Stage::ALL`].
    pub(crate) fn finish(&mut self, syncs: &Syncs) -> [Duration; STAGES] {
        self.count(self.current(), Instant::now());
        let micros = |count: u32| Duration::from_micros(count.into());
        let mut spent = self.spent_us.map(micros);
        // The leader's own sync runs beside the replication, so it was counted as waiting for the quorum.
        let Range { start, end } = self.replication_us;
        let own_sync =
            syncs.time_of_write(self.arrived + micros(start)..self.arrived + micros(end));
        let own_sync = own_sync.min(spent[Stage::Quorum as usize]);
        spent[Stage::Quorum as usize] -= own_sync;
        spent[Stage::Sync as usize] += own_sync;
        spent
    }

    /// Writes the stages of a request that has just ended into its receipt.
    pub(crate) fn report(&mut self, syncs: &Syncs, receipt: &mut v1::Receipt) {
        let spent = self.finish(syncs);
        let us = |stage: Stage| spent[stage as usize].as_micros() as u64;
        let mut stages = v1::Stages {
            queue_us: us(Stage::Queue),
            forward_us: us(Stage::Forward),
            dependency_us: us(Stage::Dependency),
            quorum_us: us(Stage::Quorum),
            sync_us: us(Stage::Sync),
            apply_us: us(Stage::Apply),
            disk_us: us(Stage::Disk),
            other_us: us(Stage::Other),
        };
        // The stages of the node that served a forwarded request divide the wait for it. They do not fit if that
        // wait has overlapped another stage here.
        if let Some(remote) = &receipt.stages
            && let Some(rest_us) = stages.forward_us.checked_sub(remote.total_us())
        {
            stages.forward_us = rest_us;
            stages.include(**remote);
        }
        receipt.stages = Some(Box::new(stages));
    }

    fn current(&self) -> Stage {
        Stage::ALL.into_iter().find(|stage| self.waits[*stage as usize] > 0).unwrap_or(Stage::Other)
    }

    fn add_waits(&mut self, stage: Stage, change: i16) {
        self.count(self.current(), Instant::now());
        self.waits[stage as usize] = self.waits[stage as usize].wrapping_add(change);
    }

    /// Counts the time up to `until` for a stage, as far as it is not counted yet. Returns the end of the counted time.
    fn count(&mut self, stage: Stage, until: Instant) -> u32 {
        let until_us = until.saturating_duration_since(self.arrived).as_micros();
        let until_us = u32::try_from(until_us).unwrap_or(u32::MAX).max(self.counted_us);
        self.spent_us[stage as usize] += until_us - self.counted_us;
        self.counted_us = until_us;
        until_us
    }
}

/// Records the range that serves the current request.
pub(crate) fn set_range(range: RangeId) {
    update(|timeline| timeline.range = range);
}

/// Begins the wait for another node's reply.
pub(crate) fn begin_forward(node: NodeId, range: RangeId) -> Waiting {
    update(|timeline| (timeline.forwarded_to, timeline.range) = (Some(node), range));
    Stage::Forward.begin()
}

/// Begins the wait for a log write. Unless [`entry_applied`] divides it, all of it counts as replication.
pub(crate) fn begin_log_write() -> Waiting {
    let waiting = Stage::Quorum.begin();
    update(|timeline| timeline.replication_us = timeline.counted_us..u32::MAX);
    waiting
}

/// Divides the wait for a log write into its stages.
pub(crate) fn entry_applied(times: EntryTimes) {
    update(|timeline| {
        let proposed_us = timeline.count(Stage::Queue, times.proposed);
        timeline.replication_us = proposed_us..timeline.count(Stage::Quorum, times.committed);
        timeline.count(Stage::Apply, Instant::now());
    });
}

fn update(change: impl FnOnce(&mut Timeline)) {
    // Background tasks have no timeline.
    let _ = TIMELINE.try_with(|timeline| change(&mut timeline.borrow_mut()));
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use tokio::time::advance;

    use super::*;

    async fn pass(seconds: u64) -> Instant {
        advance(Duration::from_secs(seconds)).await;
        Instant::now()
    }

    async fn seconds(syncs: &Syncs, work: impl Future<Output = ()>) -> [u64; STAGES] {
        let (arrived, work) = (Instant::now(), pin!(work));
        let mut timeline = Timeline::new(arrived, pass(1).await);
        timeline.measure(work).await;
        timeline.finish(syncs).map(|spent| spent.as_secs())
    }

    #[tokio::test(start_paused = true)]
    async fn overlapping_waits_count_once() {
        let work = async {
            let dependency = Stage::Dependency.begin();
            let quorum = Stage::Quorum.begin();
            pass(2).await;
            drop(dependency);
            pass(3).await;
            drop(quorum);
            pass(4).await;
        };
        assert_eq!(seconds(&Syncs::new(), work).await, [0, 0, 2, 0, 3, 0, 1, 4]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_log_write_is_divided_into_queue_sync_quorum_and_apply() {
        let syncs = Syncs::new();
        let work = async {
            let _waiting = begin_log_write();
            let proposed = pass(1).await;
            syncs.time(pass(3)).await;
            let committed = pass(4).await;
            syncs.time(pass(5)).await;
            entry_applied(EntryTimes { proposed, committed });
        };
        assert_eq!(seconds(&syncs, work).await, [3, 0, 0, 0, 4, 5, 2, 0]);
    }

    #[tokio::test(start_paused = true)]
    async fn the_stages_of_another_node_divide_the_wait_for_it_if_they_fit() {
        let now = Instant::now();
        let mut timeline = Timeline::new(now, now);
        timeline.count(Stage::Forward, now + Duration::from_micros(10));
        for (sync_us, expected) in [(7, [3, 7]), (10, [0, 10]), (11, [10, 0])] {
            let stages = Some(Box::new(v1::Stages { sync_us, ..Default::default() }));
            let mut receipt = v1::Receipt { stages, ..Default::default() };
            timeline.report(&Syncs::new(), &mut receipt);
            let stages = receipt.stages.unwrap();
            assert_eq!([stages.forward_us, stages.sync_us], expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_write_that_times_out_names_the_sync_that_hangs() {
        let syncs = Syncs::new();
        let mut hanging = pin!(syncs.time(std::future::pending::<()>()));
        assert!(futures::poll!(&mut hanging).is_pending());
        let work = async {
            let _waiting = begin_log_write();
            pass(9).await;
        };
        assert_eq!(seconds(&syncs, work).await, [9, 0, 0, 0, 0, 0, 1, 0]);
    }
}
