//! The progress of the snapshots that this node sends, for operators.
//!
//! A failed attempt stays listed for a moment, and the next attempt inherits its age and its error. So a
//! snapshot that starts over again and again does not look new.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use latitude_types::{RangeId, ReplicaId};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use super::creation::HOLDS_KEYS;

/// A failed snapshot that is not retried within this time is no longer needed.
const RETRIED_WITHIN: Duration = Duration::from_secs(5);

/// The progress of one snapshot.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SnapshotProgress {
    /// The range.
    pub range: RangeId,
    /// The receiver.
    pub to: ReplicaId,
    /// The state of the latest attempt.
    pub state: SnapshotState,
    /// The bytes that the receiver has acknowledged in that attempt.
    pub bytes: u64,
    /// Their estimated share of the snapshot, if it is known.
    pub percent: Option<u32>,
    /// The start of the first attempt.
    pub begun: Instant,
    /// The last acknowledgement of rows, or `begun`.
    pub progressed: Instant,
    /// The cause of the last interruption or failure.
    pub error: Option<String>,
}

/// The state of an attempt to send a snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SnapshotState {
    /// It waits for another snapshot of this node.
    Queued,
    /// The receiver has not accepted the header yet.
    Starting,
    /// The receiver must first catch up with a split, which may make the snapshot unnecessary.
    Deferred,
    /// Rows are being sent.
    Sending,
    /// The receiver does not reply. The transfer resumes when it does.
    Interrupted,
    /// The receiver has all rows.
    Installing,
    /// The snapshot must start over.
    Failed,
}

impl SnapshotState {
    /// Its name in `admin status`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Queued => "queued",
            Self::Starting => "starting",
            Self::Deferred => "deferred",
            Self::Sending => "sending",
            Self::Interrupted => "interrupted",
            Self::Installing => "installing",
            Self::Failed => "failed",
        }
    }
}

/// The attempts of a node. Clones share the state.
#[derive(Clone, Default)]
pub(super) struct Attempts(Arc<Mutex<Table>>);

#[derive(Default)]
struct Table {
    last_id: u64,
    running: BTreeMap<u64, SnapshotProgress>,
    /// With the time of the failure.
    failed: BTreeMap<(RangeId, ReplicaId), (Instant, SnapshotProgress)>,
}

/// A running attempt. It is listed until it is dropped.
pub(super) struct Attempt {
    attempts: Attempts,
    id: u64,
}

impl Attempts {
    pub(super) fn begin(&self, range: RangeId, to: ReplicaId) -> Attempt {
        let mut table = self.without_old_failures();
        let (begun, progressed, error) = match table.failed.remove(&(range, to)) {
            Some((_, failed)) => (failed.begun, failed.progressed, failed.error),
            None => (Instant::now(), Instant::now(), None),
        };
        table.last_id += 1;
        let (id, state) = (table.last_id, SnapshotState::Queued);
        let progress = SnapshotProgress {
            range,
            to,
            state,
            bytes: 0,
            percent: None,
            begun,
            progressed,
            error,
        };
        table.running.insert(id, progress);
        Attempt { attempts: self.clone(), id }
    }

    pub(super) fn report(&self) -> Vec<SnapshotProgress> {
        let table = self.without_old_failures();
        let failed = table.failed.values().map(|(_, progress)| progress);
        table.running.values().chain(failed).cloned().collect()
    }

    fn without_old_failures(&self) -> MutexGuard<'_, Table> {
        let (mut table, now) = (self.0.lock(), Instant::now());
        table.failed.retain(|_, (failed_at, _)| now < *failed_at + RETRIED_WITHIN);
        table
    }
}

impl Attempt {
    pub(super) fn enter(&self, state: SnapshotState) {
        self.update(|progress| progress.state = state);
    }

    /// Records a part that the receiver has accepted.
    pub(super) fn acknowledged(&self, bytes: usize, percent: Option<u32>) {
        self.update(|progress| {
            (progress.state, progress.percent) = (SnapshotState::Sending, percent);
            progress.bytes += bytes as u64;
            if bytes > 0 {
                progress.progressed = Instant::now();
            }
        });
    }

    pub(super) fn installing(&self) {
        self.update(|progress| {
            (progress.state, progress.percent) = (SnapshotState::Installing, Some(100))
        });
    }

    pub(super) fn interrupted(&self, error: String) {
        self.update(|progress| {
            (progress.state, progress.error) = (SnapshotState::Interrupted, Some(error))
        });
    }

    pub(super) fn fail(self, error: String) {
        let mut table = self.attempts.0.lock();
        let Some(mut progress) = table.running.remove(&self.id) else { return };
        (progress.state, progress.error) = match error.ends_with(HOLDS_KEYS) {
            true => (SnapshotState::Deferred, None),
            false => (SnapshotState::Failed, Some(error)),
        };
        table.failed.insert((progress.range, progress.to), (Instant::now(), progress));
    }

    fn update(&self, change: impl FnOnce(&mut SnapshotProgress)) {
        self.attempts.0.lock().running.entry(self.id).and_modify(change);
    }
}

impl Drop for Attempt {
    fn drop(&mut self) {
        self.attempts.0.lock().running.remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use latitude_types::{Generation, NodeId};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_snapshot_that_waits_for_a_split_is_deferred_and_then_forgotten() {
        let (attempts, to) =
            (Attempts::default(), ReplicaId { node: NodeId(3), generation: Generation(1) });
        attempts.begin(RangeId(5), to).fail(format!("the replica of r3 on this node {HOLDS_KEYS}"));
        let listed = attempts.report().remove(0);
        assert_eq!((listed.state, listed.error), (SnapshotState::Deferred, None));
        tokio::time::sleep(RETRIED_WITHIN).await;
        assert!(attempts.report().is_empty());
    }
}
