//! Strict and sequential writes. They are proposed to the range's Raft log, and acknowledged once committed
//! and applied.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use latitude_directory::RELEASE_0_7_LEVEL;
use latitude_probe::InjectedBug;
use latitude_range::{Extension, Op, Operation as LogOperation, Reader, Refusal};
use latitude_rpc::pb::v1;
use latitude_types::{
    Dependencies, Error, Key, NodeId, OperationId, OperationKind, OriginTimestamps, Outcome,
    RangeId, Reason,
};
use tokio::time::error::Elapsed;
use tokio::time::timeout_at;

use super::{Accepted, result_of, version_of};
use crate::host::clock::with_deadline;
use crate::kv::read::capped_to_wire;
use crate::kv::request::WriteId;
use crate::kv::serve::{Answer, Serving, internal};
use crate::replica::errors::not_leader;
use crate::replica::handle::Replica;
use crate::replica::proposer::{Attempt, Walk, Written};

/// The most results stored for one client. They are rewritten with every entry that contains a write of that
/// client.
const UNANSWERED_MAX: u64 = 1 << 16;
/// The shortest time in which a client can renew a lock.
const LOCK_TIME_MIN: Duration = Duration::from_secs(1);

impl Serving<'_> {
    pub(crate) async fn log_write(&self) -> Result<Answer, Error> {
        let Self { kv, handle, request, .. } = *self;
        let write = self.accept_write(OperationKind::Log).await?;
        let Accepted { key, op, context, id: WriteId { id, answered_below }, .. } = write;
        check_unanswered(write.id)?;
        with_deadline(self.give_up_at(), kv.host.clock.admit(write.latest_birth())).await?;
        self.lock_time(op)?;
        let mut must_fold = self.must_fold().await?;
        self.inject_optional_fold(&mut must_fold).await;
        let deps = if InjectedBug::LogDepsDropped.is_on() {
            Dependencies::default()
        } else {
            self.session_deps()
        };
        let operation = || LogOperation {
            id,
            answered_below,
            level: request.plan.level,
            key: key.clone(),
            op: op.clone(),
            removed_ids: context.to_vec(),
            must_fold: must_fold.clone(),
            deps: deps.clone(),
            extensions: self.log_extensions(),
        };
        // Once the write is with the proposer, its outcome is unknown until a quorum returns.
        if let Some(error) = self.missing_quorum() {
            return Err(error);
        }
        let mut meets_locks = self.may_meet_locks(key, &must_fold);
        if !meets_locks {
            self.propose_fold_first(&must_fold).await?;
        }
        if request.ack_replicas > 1 {
            // The quorum may have fewer replicas.
            handle.group.pause_batching();
        }
        let written = loop {
            if meets_locks {
                // Boxed, so that this rare path does not enlarge the future of every command.
                break Box::pin(self.write_after_locks(operation(), None)).await?;
            }
            let written = if self.needs_room() {
                Box::pin(self.propose_if_room(operation(), None)).await?
            } else {
                let (attempt, deadline) = (self.attempt(id)?, self.give_up_at());
                let proposal = timeout_at(
                    deadline,
                    handle.proposer.propose(operation(), None, attempt, deadline),
                )
                .await;
                self.proposal_result(proposal)?
            };
            match written.reply.result {
                Err(Refusal::FenceInUse) => {}
                // A full entry may also have stopped the folds that the write needs.
                Err(Refusal::Locked(_) | Refusal::EntryFull) => meets_locks = true,
                _ => break written,
            }
        };
        let durable_on = match written.reply.result {
            Ok(_) => self.wait_for_acks(|| handle.group.durable_on(written.at)).await?,
            Err(_) => Vec::new(),
        };
        self.log_answer(written, durable_on, &must_fold, &deps).await
    }

    /// Fails unless this replica leads a quorum, as far as it knows.
    pub(in crate::kv) fn require_leadership(&self) -> Result<(), Error> {
        let current = self.handle.group.leadership();
        match self.missing_quorum() {
            None if current.token.is_some() => Ok(()),
            None => Err(not_leader(self.handle.id(), current.leader)),
            Some(error) => Err(error),
        }
    }

    /// Proposes an operation once. The first poll queues it, unless it needs room in a full keyspace.
    pub(crate) async fn propose(&self, operation: LogOperation) -> Result<Written, Error> {
        self.propose_after_walk(operation, None).await
    }

    /// Like [`Self::propose`], for a step whose spans may have been walked.
    pub(super) async fn propose_after_walk(
        &self,
        operation: LogOperation,
        walk: Option<Arc<Walk>>,
    ) -> Result<Written, Error> {
        if self.needs_room() {
            return Box::pin(self.propose_if_room(operation, walk)).await;
        }
        self.propose_unchecked(operation, walk).await
    }

    /// Proposes an operation whatever the size of its keyspace.
    pub(super) async fn propose_unchecked(
        &self,
        operation: LogOperation,
        walk: Option<Arc<Walk>>,
    ) -> Result<Written, Error> {
        let (attempt, deadline) = (self.attempt(operation.id)?, self.give_up_at());
        if let Some(walk) = &walk {
            // The proposer checks this too, but must then fail all writes of the entry.
            walk.check_leadership(attempt.leadership)?;
        }
        self.proposal_result(
            timeout_at(deadline, self.handle.proposer.propose(operation, walk, attempt, deadline))
                .await,
        )
    }

    fn proposal_result(
        &self,
        proposal: Result<Result<Written, Error>, Elapsed>,
    ) -> Result<Written, Error> {
        proposal
            .map_err(|_| self.timeout_error())?
            .map_err(|error| with_unreachable_voters(self.handle, error))
    }

    /// Builds the answer to a write that this replica has applied. `must_fold` and `deps` are those of its entry.
    pub(super) async fn log_answer(
        &self,
        written: Written,
        durable_on: Vec<NodeId>,
        must_fold: &OriginTimestamps,
        deps: &Dependencies,
    ) -> Result<Answer, Error> {
        let Self { handle, request, .. } = *self;
        let Written { reply, at, commit_ts, .. } = written;
        let (key, op, _) = request.operation.as_write().expect("only a write has a log entry");
        let lock_time = self.lock_time(op)?;
        let done = reply.result.map_err(Refusal::into_error)?;
        self.check_added_condition(&done)?;
        self.check_adds(&done)?;
        let result = result_of(op, &done, lock_time);
        // The original dependencies of a duplicate are not stored. The current row includes them, unless it
        // was overwritten.
        let mut result_deps = reply.deps;
        if reply.duplicate && op.traits().reads_value() {
            result_deps.join(&self.row_deps(key).await?);
        }
        let mut receipt = self.receipt();
        receipt.version = version_of(&done);
        if self.wants_full_receipt() {
            receipt.log = Some(v1::LogPosition { term: at.term, index: at.index });
            receipt.as_of = commit_ts.time.0;
            receipt.set_proof(v1::Proof::Committed);
            receipt.set_duplicate(if reply.duplicate {
                v1::Duplicate::Yes
            } else {
                v1::Duplicate::No
            });
            receipt.retry_safe = request.id.is_some();
            receipt.durable_on = durable_on.into_iter().map(|node| node.0).collect();
            receipt.covers_session = true;
            receipt.capped = capped_to_wire(&handle.group.origins().borrow(), must_fold);
            receipt.server_us = self.started.elapsed().as_micros() as u64;
        }
        // A result that reveals the stored value counts as a read at the entry's position.
        let session = self.session().map(|mut session| {
            session.observe_entry(handle.id(), handle.group.epoch(), commit_ts);
            session.observe_deps(&result_deps);
            // The row has these floors anyway, and they keep the token short.
            if !deps.floors.is_empty() {
                session.observe_deps(deps);
            }
            session
        });
        Ok(Answer { result, receipt, session, extent: None, moment: None })
    }

    /// Identifies this attempt of a write. Fails if this replica is not the leader.
    pub(crate) fn attempt(&self, id: OperationId) -> Result<Attempt, Error> {
        let current = self.handle.group.leadership();
        let leadership =
            current.token.ok_or_else(|| not_leader(self.handle.id(), current.leader))?;
        let (fingerprint, priority) = (self.request.fingerprint, self.request.priority);
        Ok(Attempt { id, fingerprint, priority, leadership })
    }

    /// The extensions of the write, with its fingerprint. The meta range needs
    /// none, because only nodes write to it.
    fn log_extensions(&self) -> Vec<Extension> {
        let mut extensions = self.request.operation.extensions();
        extensions.extend(self.sum_limit());
        extensions.extend(self.timed_lock());
        if self.handle.id() != RangeId::META {
            extensions.extend(self.request.fingerprint.map(Extension::fingerprint));
        }
        if let Some(tag) = self.request.id.and_then(|write| write.id.tag()) {
            extensions.push(Extension::claim(tag));
        }
        extensions
    }

    /// The extension that protects a lock from jumps of the clock. A node of release 0.6 can apply no entry with it.
    fn timed_lock(&self) -> Option<Extension> {
        let is_lock = self.request.operation.writes().any(|(_, op, _)| matches!(op, Op::Lock(_)));
        (is_lock && self.kv.cluster.catalog.current().enabled_level() >= RELEASE_0_7_LEVEL)
            .then(Extension::timed_lock)
    }

    /// The time for which a client holds the lock that it takes or renews. Its TTL counts on the clock of this
    /// leader, and ends on that of a later one.
    fn lock_time(&self, op: &Op) -> Result<Duration, Error> {
        let Some(ttl) = self.request.operation.ttl().filter(|_| matches!(op, Op::Lock(_))) else {
            return Ok(Duration::ZERO);
        };
        let margin = 2 * self.kv.host.config.max_clock_offset;
        ttl.checked_sub(margin).filter(|left| *left >= LOCK_TIME_MIN).ok_or_else(|| {
            let least = margin + LOCK_TIME_MIN;
            let message = format!(
                "with this cluster's --max-clock-offset, the TTL of a lock must be at least {least:?}"
            );
            Error::new(Reason::ArgumentInvalid, message)
        })
    }

    /// Returns the current dependencies of the rows that an applied write has read. Boxed, because only retries need it.
    pub(crate) fn row_deps(&self, key: &Key) -> BoxFuture<'_, Result<Dependencies, Error>> {
        let key = key.clone();
        let read = self.read_base(move |Serving { kv, handle, request, .. }, pass| {
            let snapshot = kv.host.engine.snapshot_in(pass.tier);
            let reader =
                Reader::new(handle.id(), &*snapshot).map_err(internal)?.decoding(pass.decoder);
            let mut deps = reader.meta().gc_deps.clone();
            let others = request.operation.transaction().into_iter().flat_map(|of| of.keys());
            for key in others.chain([&key]) {
                reader
                    .get_shared(key)
                    .map_err(internal)?
                    .iter()
                    .for_each(|row| deps.join(&row.deps));
            }
            Ok(deps)
        });
        Box::pin(async { read.await.map_err(|error| Error { outcome: Outcome::Unknown, ..error }) })
    }
}

/// Rejects the write of a client that does not confirm its replies. A tagged request has at most 2,047 writes.
pub(crate) fn check_unanswered(WriteId { id, answered_below }: WriteId) -> Result<(), Error> {
    if id.tag().is_none() && id.sequence - answered_below > UNANSWERED_MAX {
        return Err(Error::new(
            Reason::TooManyRequests,
            format!(
                "the range stores more than {UNANSWERED_MAX} write results for this client: \
                 advance answered_below as replies arrive"
            ),
        )
        .retry_after(Duration::from_millis(100)));
    }
    Ok(())
}

/// Adds the unreachable voters to a `NO_QUORUM` error.
fn with_unreachable_voters(handle: &Replica, error: Error) -> Error {
    if error.reason != Reason::NoQuorum {
        return error;
    }
    Error {
        outcome: error.outcome,
        ..handle.no_quorum(handle.group.status().unresponsive_voters())
    }
}
