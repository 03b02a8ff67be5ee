//! The steps that every write shares. [`log`] proposes it to the range's Raft log, and [`local`] stores it in this
//! node's stream. [`acks`] then waits for the replicas that the client requires.

mod acks;
pub(super) mod claims;
mod contexts;
mod copies;
mod credit;
mod first_copy;
mod follower;
mod full_disk;
mod full_keyspace;
mod hand_over;
mod local;
pub(super) mod log;
mod queue;
mod read_first;

use std::time::Duration;

use latitude_probe::Mark;
use latitude_range::{LockOp, Op, Returns, WriteResult};
use latitude_rpc::ToWire;
use latitude_rpc::pb::v1;
use latitude_types::{Error, Key, OperationId, OperationKind, Reason, Timestamp};

use self::credit::Loan;
use crate::cluster::Cluster;
use crate::host::clock::with_deadline;
use crate::kv::request::WriteId;
use crate::kv::serve::Serving;
use crate::kv::write_ids::OwnId;

/// A write that this node has accepted, with its operation id.
pub(super) struct Accepted<'a> {
    pub(super) key: &'a Key,
    pub(super) op: &'a Op,
    /// The siblings that the client has read.
    context: &'a [OperationId],
    pub(super) id: WriteId,
    /// Set if this node created the id. The id stays reserved until this is dropped.
    _own_id: Option<OwnId<'a>>,
    /// Set for a large log write.
    _loan: Option<Loan>,
}

impl Accepted<'_> {
    /// The time that the clock must reach before it timestamps the write: the births of its id and of its context.
    fn latest_birth(&self) -> Timestamp {
        self.context.iter().map(|named| named.birth).fold(self.id.id.birth, Timestamp::max)
    }
}

impl<'a> Serving<'a> {
    /// Checks that this node can accept the write, and gives it an id of this kind if it has none.
    ///
    /// A write can wait for the following, in this order. The waits marked with * share [one
    /// deadline](Self::end_of_queueing), however many of them it meets.
    ///
    /// | wait | writes | place |
    /// | --- | --- | --- |
    /// | * credit for compactions, and for late folds or other large writes | all | [`credit`] |
    /// | the local writes that it must follow | all | [`folds`](super::folds), [`local`] |
    /// | * the streams that may have an earlier copy | local | [`copies`] |
    /// | a transaction's lock | log | [`queue`] |
    /// | the same key of a full keyspace | all | [`claims`] |
    /// | * a pause above half of the quota of unfolded writes | local | [`Streams::write`](crate::streams::Streams::write) |
    /// | its entry or its sync, and further copies | all | [`log`], [`acks`] |
    pub(super) async fn accept_write(&self, kind: OperationKind) -> Result<Accepted<'a>, Error> {
        let Self { kv, request, .. } = *self;
        let Some((key, op, context)) = request.operation.as_write() else {
            return Err(Error::new(Reason::Internal, "a read was planned as a write"));
        };
        // The rare paths are boxed, so that they do not enlarge the future of every command.
        if self.lacks_free_space(kind) {
            Box::pin(self.reject_unless_retry(kind)).await?;
        }
        check_clock(&kv.cluster)?;
        self.check_ack_replicas()?;
        let mut loan = None;
        if self.may_need_credit(kind) {
            loan = Box::pin(self.wait_for_credit(kind, key, op)).await?;
            if self.lacks_free_space(kind) {
                Box::pin(self.reject_unless_retry(kind)).await?;
            }
            check_clock(&kv.cluster)?;
        }
        let (id, own_id) = match request.id {
            Some(id) => (id, None),
            None => {
                let own_id = with_deadline(self.give_up_at(), OwnId::make(kv, kind)).await?;
                (own_id.id, Some(own_id))
            }
        };
        Ok(Accepted { key, op, context, id, _own_id: own_id, _loan: loan })
    }
}

/// Rejects a write if the clock is out of sync.
fn check_clock(cluster: &Cluster) -> Result<(), Error> {
    if cluster.peers.is_unsynced() {
        Mark::FencedWriteRefused.hit();
        return Err(Error::new(
            Reason::ClockUnsynced,
            "this node's clock differs from those of most nodes, so it rejects writes: try \
             another node, and check the clock",
        ));
    }
    Ok(())
}

/// The version written or, after a failed comparison, the version found.
fn version_of(done: &WriteResult) -> Option<v1::Version> {
    match done {
        WriteResult::Written { version }
        | WriteResult::Added { version, .. }
        | WriteResult::Edited { version, .. } => Some(version.to_wire()),
        WriteResult::Mismatch { found } => found.as_ref().map(ToWire::to_wire),
        WriteResult::OutOfBounds { .. }
        | WriteResult::Failed { .. }
        | WriteResult::Vote(_)
        | WriteResult::Overflow { .. }
        | WriteResult::NotInteger { .. } => None,
    }
}

/// Builds the result that the client receives. `lock_time` is the time for which a lock is held.
fn result_of(op: &Op, done: &WriteResult, lock_time: Duration) -> v1::reply::Result {
    use v1::reply::Result;
    let version = version_of(done);
    let existed = || match done {
        WriteResult::Edited { existed, .. } => existed.clone(),
        _ => Vec::new(),
    };
    match op.traits().returns {
        Returns::Comparison => {
            let applied = matches!(done, WriteResult::Written { .. });
            Result::CompareAndSet(v1::CompareAndSetResult { applied, version })
        }
        Returns::Sum => {
            let (applied, sum) = match done {
                WriteResult::OutOfBounds { found } => (false, Some(*found)),
                WriteResult::Added { sum, .. } => (true, Some(*sum)),
                // A local write does not know the sum, and a sum beyond 64 bits is omitted.
                WriteResult::Written { .. }
                | WriteResult::Edited { .. }
                | WriteResult::Failed { .. }
                | WriteResult::Vote(_) => (true, None),
                WriteResult::Mismatch { .. }
                | WriteResult::Overflow { .. }
                | WriteResult::NotInteger { .. } => (false, None),
            };
            Result::CounterAdd(v1::CounterAddResult { applied, version, sum })
        }
        Returns::Fence => {
            let applied = matches!(done, WriteResult::Written { .. });
            let is_free = applied && matches!(op, Op::Lock(LockOp::Release { .. }));
            let fence = version.filter(|_| !is_free).map_or(0, |version| version.time);
            let valid_ms = if applied { lock_time.as_millis() as u64 } else { 0 };
            Result::Lock(v1::LockResult { applied, fence, valid_ms })
        }
        Returns::Verdict => {
            let failed =
                if let WriteResult::Failed { condition } = done { Some(*condition) } else { None };
            let (applied, failed_condition) = (failed.is_none(), failed.unwrap_or_default());
            Result::Transact(v1::TransactResult {
                applied,
                version,
                failed_condition,
                existed: existed(),
            })
        }
        Returns::Existence => Result::Touch(v1::TouchResult { exists: version.is_some() }),
        Returns::Version | Returns::Membership => match op {
            Op::Edit(_) | Op::Load(_) => {
                Result::Edit(v1::EditResult { version, existed: existed() })
            }
            _ => Result::Write(v1::WriteResult { version }),
        },
    }
}
