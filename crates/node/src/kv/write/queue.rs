//! Proposes a write once nothing blocks it in the [queue](crate::replica::lock_queue) at the locks of transactions.
//!
//! A write that waits for a younger transaction settles it. So the oldest transaction of a cycle always proceeds. It
//! settles an older one only if that is [overdue](crate::kv::commit::overdue).

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use latitude_range::{
    Condition, Locks, Operation, Precondition, Refusal, SMALL_WORK_BYTES_MAX, ValueRow, ValueType,
    has_folded,
};
use latitude_storage::Column;
use latitude_storage::key::base::value_key;
use latitude_types::{
    Error, Key, KeySpan, KeyspaceId, OperationId, OriginTimestamps, Reason, Timestamp,
};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::host::stages;
use crate::kv::Kv;
use crate::kv::commit::{overdue, settle};
use crate::kv::deadlines::Wait;
use crate::kv::folds::WAIT_MAX;
use crate::kv::serve::{Serving, internal};
use crate::replica::lock_queue::{Blocker, Place, Rank, Stage};
use crate::replica::proposer::{Walk, Written};

/// How often a waiting write checks that its replica still leads a quorum.
const CHECK_EVERY: Duration = Duration::from_millis(250);
/// The time to allow for a round trip between this node and a client, with its queues.
const CLIENT_ROUND_TRIP: Wait = Wait { fixed: Duration::from_millis(20), round_trips: 1 };
/// How long a write waits for a fold before it checks whether a lock has stopped it.
const FOLD_TIMEOUT: Duration = Duration::from_millis(100);
/// A write fails after this many such waits.
const FOLD_TIMEOUTS_MAX: u32 = 8;

/// The next action of a write in the queue. A write that must fail gets an error instead.
enum Next {
    /// Nothing blocks it, and its folds are queued.
    Proceed,
    /// It passes all locks, because its vote is already certain.
    SkipQueue,
    /// The local writes that it depends on must be folded first.
    Fold,
    Wait(Blocker),
}

/// The actions that a write has taken in the queue so far.
#[derive(Default)]
struct Progress {
    is_fold_queued: bool,
    fold_timeouts: u32,
    has_waited: bool,
}

impl Kv {
    /// Whether a row in the cache says that a condition can never hold again. It skips large collections.
    pub(in crate::kv) fn seems_outdated(
        &self,
        keyspace: KeyspaceId,
        value_type: ValueType,
        Condition { key, expected }: &Condition,
    ) -> bool {
        let cached = || {
            let row =
                self.host.engine.get_cached(Column::Base, &value_key(keyspace, key)).ok()??;
            let is_small = !value_type.has_elements() || row.len() <= SMALL_WORK_BYTES_MAX;
            is_small.then(|| ValueRow::decode(&row).ok())?
        };
        matches!(expected, Precondition::Changed(_))
            && cached().is_some_and(|row| expected.is_outdated(&row))
    }
}

impl Serving<'_> {
    /// Whether a plain write should wait in the queue. If that misses a lock, apply refuses the write.
    pub(super) fn may_meet_locks(&self, key: &Key, must_fold: &OriginTimestamps) -> bool {
        let locks = self.handle.group.locks();
        let locks = locks.borrow();
        let may_need_others = || {
            self.request.operation.transaction().is_some()
                || *must_fold != OriginTimestamps::default()
        };
        !locks.is_empty() && (locks.is_locked(key.as_bytes()) || may_need_others())
    }

    /// Proposes a write that takes no lock. After a timeout, its retry keeps its place.
    pub(crate) async fn write_after_locks(
        &self,
        operation: Operation,
        walk: Option<Arc<Walk>>,
    ) -> Result<Written, Error> {
        let (id, arrivals) = (operation.id, &self.kv.lock_arrivals);
        let arrival = arrivals.lock().first(id, self.kv.host.clock.estimate());
        let written =
            self.propose_after_locks(operation, walk, Rank { arrival, takes_locks: false }).await?;
        arrivals.lock().passed(&id);
        Ok(written)
    }

    /// Proposes the Prepare of a transaction that has arrived at its coordinator at this time.
    pub(crate) async fn prepare_after_locks(
        &self,
        operation: Operation,
        walk: Option<Arc<Walk>>,
        arrival: Timestamp,
    ) -> Result<Written, Error> {
        let locks = Arc::clone(&self.handle.group.locks().borrow());
        self.handle.lock_queue.forget_ended(&locks);
        self.propose_after_locks(operation, walk, Rank { arrival, takes_locks: true }).await
    }

    /// Proposes an operation after its folds, once no lock is in its way.
    async fn propose_after_locks(
        &self,
        operation: Operation,
        walk: Option<Arc<Walk>>,
        rank: Rank,
    ) -> Result<Written, Error> {
        let takes_locks = rank.takes_locks;
        let mut accesses = operation.accesses().map_err(|error| internal(error.into()))?;
        let until = if takes_locks { self.give_up_at() } else { self.end_of_short_wait() };
        let mut place = None;
        loop {
            let mut entered = self.handle.lock_queue.enter(operation.id, &accesses, rank);
            // After a refusal, the old place has kept younger writes back until here.
            drop(place.take());
            self.wait_in_queue(&mut entered, &operation, until).await?;
            let mut proposal = pin!(self.propose_after_walk(operation.clone(), walk.clone()));
            // The first poll queues the proposal, ahead of the writes that wait for this place.
            let polled = futures::poll!(&mut proposal);
            if takes_locks && *entered.stage.borrow() == Stage::Waiting {
                entered.set_stage(Stage::Proposed);
                place = Some(entered);
            } else {
                drop(entered);
            }
            let written = match polled {
                Poll::Ready(written) => written?,
                Poll::Pending => proposal.await?,
            };
            match written.reply.result {
                Err(Refusal::Locked(_)) if Instant::now() >= until => {
                    return Err(self.lock_timeout(until));
                }
                _ if Instant::now() >= until => return Ok(written),
                // A condition on a due key must remove it, which a shared lock does not allow.
                Err(Refusal::Locked(_)) => {
                    accesses.keys.iter_mut().for_each(|(_, is_exclusive)| *is_exclusive = true)
                }
                Err(Refusal::NotFolded | Refusal::FenceInUse | Refusal::EntryFull) => {}
                _ => return Ok(written),
            }
        }
    }

    /// Waits until nothing blocks the operation, and its folds are queued.
    async fn wait_in_queue(
        &self,
        place: &mut Place<'_>,
        operation: &Operation,
        until: Instant,
    ) -> Result<(), Error> {
        let Self { kv, handle, .. } = *self;
        let (mut applied, mut releases) = (handle.group.locks(), handle.lock_queue.releases());
        let mut progress = Progress::default();
        loop {
            let locks = Arc::clone(&applied.borrow_and_update());
            place.stage.mark_unchanged();
            match self.next_action(place, operation, &locks, &progress, until)? {
                Next::Proceed => return Ok(()),
                Next::SkipQueue => {
                    place.set_stage(Stage::Voted);
                    return Ok(());
                }
                Next::Fold => {
                    let fold = kv.streams.propose_fold(handle.id(), operation.must_fold.clone());
                    match timeout_at(until.min(Instant::now() + FOLD_TIMEOUT), fold).await {
                        Ok(Ok(())) => progress.is_fold_queued = true,
                        Ok(Err(error)) => return Err(error),
                        Err(_) => progress.fold_timeouts += 1,
                    }
                }
                Next::Wait(blocker) => {
                    progress.is_fold_queued = false;
                    if !std::mem::replace(&mut progress.has_waited, true) {
                        kv.host.metrics.lock_waits.inc();
                    }
                    if let Blocker::Holders(holders) = &blocker {
                        self.settle_holders(place, holders, &locks);
                    }
                    let _waiting = stages::Stage::Dependency.begin();
                    tokio::select! {
                        biased;
                        () = blocker_changed(blocker, &mut releases, &mut applied) => {}
                        _ = place.stage.changed() => {}
                        () = sleep_until(until.min(Instant::now() + CHECK_EVERY)) => {}
                    }
                }
            }
        }
    }

    /// Chooses between proceeding, folding, waiting and failing.
    fn next_action(
        &self,
        place: &Place<'_>,
        operation: &Operation,
        locks: &Locks,
        progress: &Progress,
        until: Instant,
    ) -> Result<Next, Error> {
        let Operation { id, must_fold, .. } = operation;
        self.attempt(*id)?;
        if let Some(error) = self.missing_quorum() {
            return Err(error);
        }
        if locks.record(id).is_some() || *place.stage.borrow() == Stage::Voted {
            return Ok(Next::SkipQueue);
        }
        let is_folded = has_folded(&self.handle.group.origins().borrow(), must_fold);
        let blocker = match place.blocker(locks) {
            None if !is_folded => self.blocker_of_fold(locks, must_fold),
            blocker => blocker,
        };
        let is_contended = progress.has_waited || blocker.is_some();
        if is_contended && is_folded && operation.is_step() && self.has_outdated_condition() {
            // The range will vote no. Until then, the transaction keeps its locks in other ranges.
            return Ok(Next::SkipQueue);
        }
        let is_late = || Instant::now() >= until;
        match blocker {
            None if is_folded || progress.is_fold_queued => Ok(Next::Proceed),
            None if progress.fold_timeouts == FOLD_TIMEOUTS_MAX || is_late() => {
                Err(self.not_folded_error(must_fold))
            }
            None => Ok(Next::Fold),
            Some(_) if is_late() => {
                let error = self.lock_timeout(until);
                let message = self.explain_stopped_fold(must_fold).unwrap_or(error.message);
                Err(Error { message, ..error })
            }
            Some(blocker) => Ok(Next::Wait(blocker)),
        }
    }

    fn has_outdated_condition(&self) -> bool {
        let Some(part) = self.request.operation.transaction() else { return false };
        let (keyspace, value_type) = (self.handle.record.keyspace, self.handle.record.value_type);
        part.conditions.iter().any(|it| self.kv.seems_outdated(keyspace, value_type, it))
    }

    /// The transactions whose locks stop a fold up to `needed`. They may be on any key of the range.
    fn blocker_of_fold(&self, locks: &Locks, needed: &OriginTimestamps) -> Option<Blocker> {
        let has_deltas = |span: &KeySpan| {
            !self.kv.streams.last_unfolded(self.handle, span, |origin| needed.of(origin)).is_empty()
        };
        let keys = locks.keys().filter(|key| has_deltas(&KeySpan::of_key(key)));
        let on_keys = keys.flat_map(|key| locks.on(key.as_bytes())).map(|lock| lock.id);
        let on_spans = locks.spans().filter(|(span, _)| has_deltas(span)).map(|(_, id)| id);
        let holders: BTreeSet<_> = on_keys.chain(on_spans).collect();
        (!holders.is_empty()).then_some(Blocker::Holders(holders))
    }

    fn settle_holders(&self, waiter: &Place<'_>, holders: &BTreeSet<OperationId>, locks: &Locks) {
        for record in holders.iter().filter_map(|holder| locks.record(holder)) {
            if waiter.may_precede(record.id, record.voted.time) {
                settle::start(self.kv, record);
            } else {
                overdue::settle_if_stalled(self.kv, self.handle, record);
            }
        }
    }

    /// The end of the wait of a write in one range. Its error must arrive before the client takes the outcome for
    /// unknown, also through a forwarding node.
    fn end_of_short_wait(&self) -> Instant {
        let deadline = self.request.deadline;
        let reserve = (2 * self.client_round_trip()).min((deadline - self.started) / 2);
        (deadline - reserve).min(self.started + WAIT_MAX)
    }

    fn client_round_trip(&self) -> Duration {
        CLIENT_ROUND_TRIP.duration(&self.kv.cluster.peers)
    }

    /// The error of a write that has waited until then. Its client may retry it while time is left.
    fn lock_timeout(&self, until: Instant) -> Error {
        let message = format!(
            "a transaction has locked a key in range {}: retry, and see `latitude admin transactions` if that lasts",
            self.handle.id()
        );
        // A client may pause for half of the time. A retry that is in flight at the deadline has an unknown outcome.
        let fits_retry = self.request.deadline - until >= 6 * self.client_round_trip();
        match fits_retry {
            true => {
                Error::new(Reason::TooManyRequests, message).retry_after(Duration::from_millis(1))
            }
            false => Error::new(Reason::DeadlineExceeded, message),
        }
    }
}

/// Resolves when a blocker may have gone.
async fn blocker_changed(
    blocker: Blocker,
    releases: &mut watch::Receiver<BTreeSet<OperationId>>,
    applied: &mut watch::Receiver<Arc<Locks>>,
) {
    match blocker {
        Blocker::Write(mut stage) => _ = stage.changed().await,
        Blocker::Holders(_) => tokio::select! {
            biased;
            _ = releases.changed() => {}
            Ok(()) = applied.changed() => {}
        },
    }
}
