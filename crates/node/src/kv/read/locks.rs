//! Makes strict and sequential reads wait for the transactions that may precede them.
//!
//! A transaction locks a key at p, takes effect at d, and writes the row at f, with p < d < f. So a locked row is only
//! known to be current up to p.
//!
//! ```text
//!   read ─▶ exclusive lock? ─┬─ a strict read found it first ─▶ wait, and read again
//!                            ├─ p < the moment of the rows ───▶ wait, and add the writes with d ≤ that moment
//!                            └─ otherwise the read precedes the transaction
//! ```
//!
//! A page keeps its rows in the second case. A new read would have a later moment, and could find locks forever.

use std::sync::Arc;
use std::time::Duration;

use latitude_range::{Budget, Change, Locks, RangeMeta};
use latitude_rpc::pb::v1;
use latitude_types::{CommitTimestamp, Epoch, Error, KeySpan, Level, Reason, Timestamp};
use tokio::time::{Instant, sleep};

use super::{apply_change, span_of_page, truncate_page};
use crate::host::stages::Stage;
use crate::kv::quorum;
use crate::kv::request::{Operation, Scan};
use crate::kv::serve::{Answer, Serving};
use crate::replica::closed_timestamps::gone;
use crate::replica::handle::Replica;

/// A page is read again if its keys have changed by more than this during its wait. It must still fit in a message.
pub(super) const CHANGED_BYTES_MAX: usize = 2 << 20;
/// The pause between reads while the locks stay unknown, as during the installation of a snapshot.
pub(super) const UNKNOWN_PAUSE: Duration = Duration::from_millis(1);

/// The keys that a read of one snapshot covers, and the times at which its result holds.
pub(crate) struct Extent {
    span: KeySpan,
    epoch: Epoch,
    /// The snapshot's last entry.
    applied: Timestamp,
    /// The earliest time at which the read can take effect.
    pub(super) moment: Timestamp,
    /// See [`SnapshotLocks::unlocked_to`].
    unlocked_to: Option<Timestamp>,
    pub(super) has_had_locks: bool,
}

/// The locks in a snapshot of a range.
pub(crate) enum SnapshotLocks {
    None,
    Known(Arc<Locks>),
    /// The locks in memory belong to another log position, because entries were just applied.
    Unknown,
}

impl SnapshotLocks {
    /// Call this directly after taking the snapshot, whose metadata is `meta`.
    pub(crate) fn of(handle: &Replica, meta: &RangeMeta) -> Self {
        if !meta.has_had_locks() {
            return Self::None;
        }
        let summary = handle.group.summary();
        match summary.filter(|summary| summary.meta.last_commit_ts == meta.last_commit_ts) {
            Some(summary) if summary.locks.is_empty() => Self::None,
            Some(summary) => Self::Known(summary.locks),
            None => Self::Unknown,
        }
    }

    /// The time up to which no open transaction changes these keys, if it is known.
    pub(crate) fn unlocked_to<'a>(
        &self,
        spans: impl IntoIterator<Item = &'a KeySpan>,
    ) -> Option<Timestamp> {
        match self {
            Self::None => Some(Timestamp::MAX),
            Self::Known(locks) => Some(oldest_lock(locks, spans)),
            Self::Unknown => None,
        }
    }
}

pub(super) fn oldest_lock<'a>(
    locks: &Locks,
    spans: impl IntoIterator<Item = &'a KeySpan>,
) -> Timestamp {
    let votes = spans.into_iter().filter_map(|span| locks.oldest_exclusive(span));
    votes.min().unwrap_or(Timestamp::MAX)
}

/// Waits until the keys have no exclusive lock from before `time`.
pub(crate) async fn unlocked(
    handle: &Replica,
    spans: &[&KeySpan],
    time: Timestamp,
) -> Result<(), Error> {
    let mut locks = handle.group.locks();
    while oldest_lock(&locks.borrow_and_update(), spans.iter().copied()) < time {
        let _waiting = Stage::Dependency.begin();
        locks.changed().await.map_err(|_| gone())?;
    }
    Ok(())
}

/// The error for a read that has waited too long at a lock.
pub(crate) fn still_locked(reason: Reason) -> Error {
    let message = "a key is locked by an open transaction: retry, or read at causal. `latitude admin \
                   transactions` shows the range that the transaction waits for";
    Error::new(reason, message)
}

impl Extent {
    pub(super) fn may_be_locked(&self) -> bool {
        self.unlocked_to != Some(Timestamp::MAX)
    }

    /// Whether the result also holds at `time`, which is not before its moment.
    pub(super) fn holds_at(&self, time: Timestamp, handle: &Replica) -> bool {
        let has_no_later_entry = || {
            handle.has_entries_up_to(CommitTimestamp { time, ..CommitTimestamp::ZERO })
                && handle.group.applied_position().1.time == self.applied
        };
        Some(time) <= self.unlocked_to
            && (time <= self.applied.max(self.moment) || has_no_later_entry())
    }
}

impl Answer {
    /// Whether the answer must pass [`Serving::after_locks`].
    pub(super) fn may_be_locked(&self) -> bool {
        self.extent.as_deref().is_some_and(Extent::may_be_locked)
    }
}

impl Serving<'_> {
    /// The extent of a result whose newest row is from `newest`. A get in a range without locks needs none.
    pub(super) fn extent(
        &self,
        result: &v1::reply::Result,
        newest: Timestamp,
        meta: &RangeMeta,
        locks: &SnapshotLocks,
    ) -> Option<Box<Extent>> {
        let session = self.request.session.as_ref();
        let session_ts = session.map_or(Timestamp::ZERO, |session| session.session_ts().time);
        let (span, moment) = match (&self.request.operation, result) {
            (Operation::Scan(scan), v1::reply::Result::Scan(page)) => {
                (span_of_page(scan, page)?, session_ts.max(newest))
            }
            _ if matches!(locks, SnapshotLocks::None) => return None,
            // A row is never newer than its own lock.
            _ => (self.request.span(), session_ts),
        };
        Some(Box::new(Extent {
            unlocked_to: locks.unlocked_to([&span]),
            span,
            epoch: meta.epoch,
            applied: meta.last_commit_ts.time,
            moment,
            has_had_locks: meta.has_had_locks(),
        }))
    }

    /// Whether the read must include every transaction that was committed before it, even if its session need not.
    pub(super) fn needs_open_transactions(&self) -> bool {
        self.request.plan.level == Level::Strict || self.request.staleness_max.is_some()
    }

    /// Waits for the locks that an answer needs. `None`: read again, and pass the same `first_read`.
    ///
    /// At the deadline, it fails with the reason beside it.
    pub(super) async fn after_locks(
        &self,
        mut answer: Answer,
        first_read: &mut Option<Timestamp>,
        (deadline, reason): (Instant, Reason),
    ) -> Result<Option<Answer>, Error> {
        let Some(mut extent) = answer.extent.take() else { return Ok(Some(answer)) };
        let wait = |span: KeySpan, time: Timestamp| async move {
            let spans = [&span];
            // Apply may be about to publish the locks.
            tokio::task::yield_now().await;
            tokio::select! {
                biased;
                done = unlocked(self.handle, &spans, time), if Instant::now() < deadline => done,
                missing = quorum::lost(&self.kv.cluster, self.handle, deadline) => {
                    Err(missing.unwrap_or_else(|| still_locked(reason)))
                }
            }
        };
        if extent.unlocked_to.is_none() && first_read.is_some() {
            sleep(UNKNOWN_PAUSE).await;
        }
        let first_read = *first_read.get_or_insert(extent.applied);
        let Some(locked_at) = extent.unlocked_to else {
            return wait(extent.span, Timestamp::ZERO).await.map(|()| None);
        };
        if self.needs_open_transactions() && locked_at <= first_read {
            return wait(extent.span, first_read.next()).await.map(|()| None);
        }
        if locked_at < extent.moment {
            let Operation::Scan(scan) = &self.request.operation else {
                return wait(extent.span, extent.moment).await.map(|()| None);
            };
            self.handle.group.feed().follow(false);
            wait(extent.span.clone(), extent.moment).await?;
            let Some(changes) = self.finished_since(&extent) else { return Ok(None) };
            self.add_to_page(&mut answer, scan, extent.epoch, &changes);
            extent.unlocked_to = Some(extent.moment);
        }
        answer.receipt.as_of = answer.receipt.as_of.min(locked_at.max(extent.moment).0);
        Ok(Some(Answer { extent: Some(extent), ..answer }))
    }

    /// The changes that took effect by the moment of a read, but were applied after it. `None` unless the change
    /// buffer has them all.
    fn finished_since(&self, extent: &Extent) -> Option<Vec<Arc<Change>>> {
        let spans = [(extent.span.clone(), extent.applied)];
        let (meta, mut read) = self.handle.group.feed().read(|feed| {
            let read = || feed.buffer.read(&spans, Budget::AtMost(CHANGED_BYTES_MAX));
            (feed.buffer.from() <= extent.applied).then(|| (Arc::clone(feed.meta), read()))
        })??;
        let unlocked_to = SnapshotLocks::of(self.handle, &meta).unlocked_to([&extent.span])?;
        let is_complete = meta.epoch == extent.epoch
            && read.up_to == meta.last_commit_ts.time
            && extent.moment <= unlocked_to;
        read.changes.retain(|change| change.changed <= extent.moment);
        is_complete.then_some(read.changes)
    }

    /// Applies changes to the rows of a page, and makes its session depend on them.
    fn add_to_page(&self, answer: &mut Answer, scan: &Scan, epoch: Epoch, changes: &[Arc<Change>]) {
        let (value_type, now) = (self.handle.record.value_type, self.kv.host.clock.estimate());
        for change in changes {
            if let Some(session) = &mut answer.session {
                session.observe_deps(&change.deps);
                session.observe_entry(self.handle.id(), epoch, change.commit_ts);
            }
            apply_change(&mut answer.page().rows, change, scan, value_type, now);
        }
        truncate_page(answer.page(), scan.rows_max, scan);
    }
}
