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
    /// Its place in the log.
    pub at: LogPosition,
    /// Its answers.
    pub applied: Applied,
}

/// Why a proposal was not applied.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ProposeError {
    /// Certainly not appended: this replica does not lead, or not any more.
    NotLeader(Option<ReplicaId>),
    /// Certainly not appended: the leader has not heard from a quorum recently, or, newly elected, not yet.
    /// [`Group::read_index`] waits until it has.
    NoQuorum,
    /// It was appended, and another leader took over: it may be committed.
    Unknown,
    /// The group stopped; it may be committed.
    Stopped,
}

impl Group {
    /// The largest commit timestamp in this replica's log, applied or not: the clock of a new leader must be above it
    /// before it stamps (INV-3).
    pub fn stamp_max(&self) -> CommitTimestamp {
        self.log.stamp_max()
    }

    /// Proposes an encoded entry to Raft under the given leadership.
    ///
    /// The entry has its place in the queue when this returns; the returned future resolves when the entry is
    /// applied here, or will not be. Must be called by one task per range, in the order of commit timestamps.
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
            // The group had stopped before it took the proposal.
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

    /// A request waits until entries have reached followers outside the quorum: this leader sends them at once.
    pub fn hurry(&self) {
        self.network.spares.hurry();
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
        // Refused before it was appended: the leadership it was proposed under is over.
        ClientWriteError::PreconditionFailed(_) => ProposeError::NotLeader(None),
        ClientWriteError::LogEntryDiscarded(_) | ClientWriteError::ChangeMembershipError(_) => {
            Mark::ProposalLost.hit();
            ProposeError::Unknown
        }
    }
}
