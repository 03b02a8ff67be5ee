//! Leader transfer, and the conditions that its target must meet.
//!
//! A failed transfer leaves the range without a leader for an election timeout, so the target must keep up
//! with the log. It need not have every entry, because under load some are always in flight. The range
//! accepts no writes until the target has received them.

use latitude_probe::Mark;
use latitude_types::{NodeId, ReplicaId};
use openraft::async_runtime::WatchReceiver;
use parking_lot::MutexGuard;
use tokio::time::timeout;

use crate::group::{Group, GroupStatus};
use crate::types::LeaderToken;

/// A replica keeps up if it lacks at most this many entries, which are probably in flight.
const IN_FLIGHT_MAX: u64 = 256;
/// A transfer waits this many heartbeat intervals for its target's reply. A slower voter counts as
/// unresponsive.
const HEARTBEATS_WAITED: u32 = 2;

/// Why leadership was not transferred.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum TransferError {
    /// This replica is not the leader.
    #[error("this replica does not lead the range")]
    NotLeader,
    /// The target is not a voter.
    #[error("{0} is not a voter of the range")]
    NotVoter(NodeId),
    /// The target's log is behind: the range would be without a leader until it caught up.
    #[error("{0} has not caught up")]
    Behind(NodeId),
    /// A change of voters is in progress.
    #[error("the range's voters are being changed")]
    Joint,
    /// The group stopped.
    #[error("the replica has stopped")]
    Stopped,
}

impl Group {
    /// Transfers leadership to the voter on node `to`, once it has replied and has all entries that the log
    /// has now.
    pub async fn transfer_leader(&self, to: NodeId) -> Result<(), TransferError> {
        let status = self.status();
        let (leadership, target) = check_transfer(&status, to)?;
        if target == self.replica() {
            return Ok(());
        }
        // A leader must send no appends once its transfer has started.
        let may_probe = self.transfer_target(leadership).is_none();
        if !self.keeps_up(&status, target)
            || may_probe && !self.confirms(target, leadership, status.last_index).await
        {
            Mark::TransferRefused.hit();
            return Err(TransferError::Behind(to));
        }
        // The group may have changed during the wait.
        self.start_transfer(check_transfer(&self.status(), to)?.1).await
    }

    /// Transfers leadership to a voter that [keeps up](Self::keeps_up), without waiting for a reply from it.
    pub async fn start_transfer(&self, to: ReplicaId) -> Result<(), TransferError> {
        let status = self.status();
        let leadership = status.leadership.token.ok_or(TransferError::NotLeader)?;
        if !status.voters.contains(&to) {
            return Err(TransferError::NotVoter(to.node));
        }
        if !self.keeps_up(&status, to) {
            return Err(TransferError::Behind(to.node));
        }
        self.give_up(leadership, to).await
    }

    /// Transfers leadership to a voter that [has the log](Self::has_log), however old its last reply is. A leader whose
    /// process keeps stalling may receive no reply in time.
    pub async fn transfer_unconfirmed(&self, to: NodeId) -> Result<(), TransferError> {
        let status = self.status();
        let (leadership, target) = check_transfer(&status, to)?;
        if !self.has_log(&status, target) {
            return Err(TransferError::Behind(to));
        }
        self.give_up(leadership, target).await
    }

    async fn give_up(&self, leadership: LeaderToken, to: ReplicaId) -> Result<(), TransferError> {
        // Record the transfer before it starts: from then on openraft's leader accepts nothing and must send
        // no heartbeats.
        *self.handed_over() = Some((leadership, to));
        self.wake_to_elect();
        self.pause_batching();
        self.raft.trigger().transfer_leader(to).await.map_err(|_| TransferError::Stopped)
    }

    /// On the leader: whether another replica is responsive, and lacks only entries that may be in flight.
    pub fn keeps_up(&self, status: &GroupStatus, replica: ReplicaId) -> bool {
        !status.unresponsive.contains(&replica) && self.has_log(status, replica)
    }

    /// On the leader: whether another replica lacks only entries that may be in flight.
    pub fn has_log(&self, status: &GroupStatus, replica: ReplicaId) -> bool {
        let sent = self.network.pacing.gathered_after(replica).unwrap_or(status.last_index);
        status.caught_up.contains(&replica)
            || sent.saturating_sub(self.matched(replica).unwrap_or(0)) <= IN_FLIGHT_MAX
    }

    /// Whether a voter replies to a new message in time, and has the log up to `index`. [`Self::keeps_up`]
    /// does not prove that: the voter may have just failed, and a few entries may be large or need a
    /// snapshot.
    async fn confirms(&self, voter: ReplicaId, leadership: LeaderToken, index: u64) -> bool {
        self.wake();
        self.pause_batching();
        let wait = HEARTBEATS_WAITED * self.settings().heartbeat_interval;
        let (ticket, mut metrics) = (self.network.acks.ticket(), self.raft.metrics());
        let confirmed = async {
            self.probe(voter, leadership, wait).await;
            while self.matched(voter) < Some(index) && metrics.changed().await.is_ok() {}
            self.network.acks.acked_after(leadership, ticket).contains(&voter)
        };
        timeout(wait, confirmed).await.unwrap_or(false)
    }

    /// The target of this leadership's transfer, if one has started. The leadership never resumes: if the
    /// transfer fails, the leader must send no heartbeats until another leader is elected.
    pub fn transfer_target(&self, leadership: LeaderToken) -> Option<ReplicaId> {
        let handed_over = *self.handed_over();
        handed_over.filter(|(given, _)| *given == leadership).map(|(_, to)| to)
    }

    fn handed_over(&self) -> MutexGuard<'_, Option<(LeaderToken, ReplicaId)>> {
        self.handed_over.lock()
    }
}

/// Returns the leadership and the voter on `node`, if the group's state allows a transfer.
fn check_transfer(
    status: &GroupStatus,
    node: NodeId,
) -> Result<(LeaderToken, ReplicaId), TransferError> {
    let leadership = status.leadership.token.ok_or(TransferError::NotLeader)?;
    if status.joint {
        return Err(TransferError::Joint);
    }
    let voter = status.voters.iter().find(|replica| replica.node == node);
    Ok((leadership, *voter.ok_or(TransferError::NotVoter(node))?))
}
