//! Proposes entries to Raft.

use bytes::Bytes;
use latitude_probe::Mark;
use latitude_range::Applied;
use latitude_types::{CommitTimestamp, ReplicaId};
use openraft::errors::{ClientWriteError, ForwardReason, ForwardToLeader};
use openraft::impls::ProgressResponder;

use super::{Group, LogPosition};
use crate::types::{LeaderToken, Proposal, TypeConfig};

/// A proposal that was committed and applied.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Appended {
    /// Its position in the log.
    pub at: LogPosition,
    /// The result of applying it.
    pub applied: Applied,
}

/// Why a proposal was not applied.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ProposeError {
    /// Not appended: this replica is not the leader, or no longer is.
    NotLeader(Option<ReplicaId>),
    /// Not appended: no quorum has acknowledged the leader recently, or since its election.
    /// [`Group::read_index`] waits for a quorum.
    NoQuorum,
    /// The entry was appended, and then the leader changed. It may be committed.
    Unknown,
    /// The group stopped. The entry may be committed.
    Stopped,
}

impl Group {
    /// The highest commit timestamp in this replica's log, applied or not. A new leader's clock must pass it
    /// before the leader assigns commit timestamps (INV-3).
    pub fn commit_ts_max(&self) -> CommitTimestamp {
        self.log.commit_ts_max()
    }

    /// Proposes an encoded entry to Raft under the given leadership.
    ///
    /// The entry is queued when this returns. The returned future resolves when this replica has applied the
    /// entry, or with the reason for the failure. Only one task per range may call this, in the order of
    /// commit timestamps.
    pub async fn propose(
        &self,
        token: LeaderToken,
        entry: Bytes,
    ) -> Result<impl Future<Output = Result<Appended, ProposeError>> + Send + use<>, ProposeError>
    {
        self.wake_to_append().await;
        let (responder, complete) = ProgressResponder::complete_only();
        self.raft
            .write(Proposal(entry))
            .with_leader(token.leader_id())
            .responder(responder)
            .await
            // The group stopped before it accepted the proposal.
            .map_err(|_| ProposeError::NotLeader(None))?;
        Ok(async move {
            match complete.await {
                Ok(Ok(written)) => {
                    Ok(Appended { at: LogPosition::of(written.log_id), applied: written.data })
                }
                Ok(Err(error)) => Err(propose_error(error)),
                Err(_) => Err(ProposeError::Stopped),
            }
        })
    }

    /// Sends entries and commit indexes to all followers without batching for a while. Call it when a request waits for
    /// followers to store or apply entries.
    pub fn pause_batching(&self) {
        if self.network.pacing.hurry()
            && let Some(outbox) = self.activity.outbox()
        {
            outbox.hurry(self.range());
        }
    }
}

fn propose_error(error: ClientWriteError<TypeConfig>) -> ProposeError {
    match error {
        ClientWriteError::ForwardToLeader(ForwardToLeader {
            reason: ForwardReason::LeaseExpired,
            ..
        }) => {
            Mark::ProposalWithoutQuorum.hit();
            ProposeError::NoQuorum
        }
        ClientWriteError::ForwardToLeader(forward) => ProposeError::NotLeader(forward.leader_id),
        // Rejected before it was appended: the proposal's leadership has ended.
        ClientWriteError::PreconditionFailed(_) => ProposeError::NotLeader(None),
        ClientWriteError::LogEntryDiscarded(_) | ClientWriteError::ChangeMembershipError(_) => {
            Mark::ProposalLost.hit();
            ProposeError::Unknown
        }
    }
}
