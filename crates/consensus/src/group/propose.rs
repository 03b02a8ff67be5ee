//! Proposes entries to Raft.

use std::sync::{Arc, OnceLock};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use latitude_probe::Mark;
use latitude_range::Applied;
use latitude_types::{CommitTimestamp, ReplicaId};
use openraft::errors::{ClientWriteError, ForwardReason, ForwardToLeader};
use openraft::impls::ProgressResponder;
use tokio::task::coop::unconstrained;
use tokio::time::Instant;

use super::{Group, LogPosition};
use crate::replication::pacing::AWAITED_FOR;
use crate::types::{LeaderToken, Proposal, TypeConfig};

/// A proposal that was committed and applied.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Appended {
    /// Its position in the log.
    pub at: LogPosition,
    /// The result of applying it.
    pub applied: Applied,
    /// When it was proposed and committed.
    pub times: EntryTimes,
}

/// The progress of an entry at its leader, for the slow log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EntryTimes {
    /// When it was handed to Raft.
    pub proposed: Instant,
    /// When Raft handed it to the state machine.
    pub committed: Instant,
}

/// A waker that only records when it is woken. A task that awaited the commit would run once more for every entry.
#[derive(Default)]
struct WakeTime(OnceLock<Instant>);

impl Wake for WakeTime {
    fn wake(self: Arc<Self>) {
        self.0.get_or_init(Instant::now);
    }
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
        self.network.pacing.on_proposal(self.range());
        if !self.locks.borrow().is_empty() {
            // Reads and local writes at the followers wait for the entry that releases a lock.
            self.prevent_rest(AWAITED_FOR);
        }
        let (responder, mut commit, complete) = ProgressResponder::<TypeConfig, _>::new();
        let (proposed, commit_time) = (Instant::now(), Arc::new(WakeTime::default()));
        let waker = Waker::from(Arc::clone(&commit_time));
        // Unconstrained, because a task that has used up its budget would call the waker at once.
        let _ = unconstrained(&mut commit).poll_unpin(&mut Context::from_waker(&waker));
        self.raft
            .write(Proposal(entry))
            .with_leader(token.leader_id())
            .responder(responder)
            .await
            // The group stopped before it accepted the proposal.
            .map_err(|_| ProposeError::NotLeader(None))?;
        Ok(async move {
            // The receiver holds the waker.
            let _commit = commit;
            match complete.await {
                Ok(Ok(written)) => {
                    let committed = commit_time.0.get().copied().unwrap_or_else(Instant::now);
                    let times = EntryTimes { proposed, committed };
                    Ok(Appended {
                        at: LogPosition::of(written.log_id),
                        applied: written.data,
                        times,
                    })
                }
                Ok(Err(error)) => Err(propose_error(error)),
                Err(_) => Err(ProposeError::Stopped),
            }
        })
    }

    /// Paces the range for this long as if the node had few busy ranges, so that none of its followers rests.
    pub fn prevent_rest(&self, duration: Duration) {
        self.network.pacing.prevent_rest(duration);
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
