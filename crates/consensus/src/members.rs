//! The members of a range according to its log, and how its leader changes them.
//!
//! ```text
//!   leader ── snapshot ──▶ a replica that its node expects (`creation`) ── learner ──▶ voter
//!      └── keeps the log after the snapshot until the replica is a member
//! ```
//!
//! A replica receives the range's data before it becomes a member. So no replica replays the log from entry
//! 0, and an old configuration cannot elect an empty replica.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use latitude_range::{Merging, Origin};
use latitude_types::{CommitTimestamp, Epoch, KeySpan, KeyspaceId, ReplicaId};
use openraft::async_runtime::WatchReceiver;
use openraft::errors::RaftError;
use openraft::{EntryPayload, Precondition};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::group::Group;
use crate::replication::network::Class;
use crate::snapshot::send;
use crate::types::{LeaderToken, LogId, Membership, StoredMembership, Vote};

/// The longest time for which the leader keeps its log for a new replica that is not a member yet.
const KEPT_FOR: Duration = Duration::from_secs(600);

/// The members of a range, as set by one log entry.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Configuration {
    pub(crate) id: Option<LogId>,
    /// The voters: two sets while they change, the older one first.
    pub voters: Vec<BTreeSet<ReplicaId>>,
    /// The members without a vote.
    pub learners: BTreeSet<ReplicaId>,
}

impl Configuration {
    pub(crate) fn of(stored: &StoredMembership) -> Self {
        let membership = stored.membership();
        Self {
            id: *stored.log_id(),
            voters: membership.get_joint_config().clone(),
            learners: membership.non_write_voter_ids().collect(),
        }
    }

    /// The index of its entry.
    pub fn at(&self) -> u64 {
        self.id.map_or(0, |id| id.index)
    }

    /// All members.
    pub fn members(&self) -> BTreeSet<ReplicaId> {
        self.voters.iter().flatten().chain(&self.learners).copied().collect()
    }
}

/// The origins of a range, their fold progress and the range's keys, as of one log entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Origins {
    /// The index of the entry; a larger one is newer.
    pub at: u64,
    /// The last commit timestamp at that time.
    pub commit_ts: CommitTimestamp,
    /// The range's keyspace.
    pub keyspace: KeyspaceId,
    /// Its keys at that time.
    pub span: KeySpan,
    /// Its epoch at that time.
    pub epoch: Epoch,
    /// Its latest attempt to merge.
    pub merging: Option<Merging>,
    /// The origins.
    pub list: Vec<Origin>,
}

impl Deref for Origins {
    type Target = [Origin];

    fn deref(&self) -> &[Origin] {
        &self.list
    }
}

/// A membership change failed, or its outcome is unknown.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the membership change failed: {0}")]
pub struct MembersError(String);

/// Replicas that a snapshot has created and that are not members yet, each with the index after which it
/// needs the log.
#[derive(Clone, Default)]
pub(crate) struct NewReplicas(Arc<Mutex<BTreeMap<ReplicaId, (u64, Instant)>>>);

impl NewReplicas {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<ReplicaId, (u64, Instant)>> {
        self.0.lock()
    }

    /// The last entry that none of these replicas needs. Drops those that have become members or timed out.
    pub(crate) fn last_unneeded(&self, is_member: impl Fn(&ReplicaId) -> bool) -> Option<u64> {
        let mut new_replicas = self.lock();
        new_replicas
            .retain(|replica, (_, since)| since.elapsed() < KEPT_FOR && !is_member(replica));
        new_replicas.values().map(|(index, _)| *index).min()
    }
}

impl Group {
    /// Watches the last configuration that this replica has applied.
    pub fn configuration(&self) -> watch::Receiver<Arc<Configuration>> {
        self.configuration.clone()
    }

    /// Appends a configuration, if `seen` is still the latest one and `leadership` is still current. Resolves
    /// once this replica has applied it.
    ///
    /// It must share a voter set with the previous configuration. So a change of voters takes two entries,
    /// and the first has both sets (joint consensus).
    ///
    /// # Errors
    /// The entry was not appended. Or the leader changed, and the entry may still be committed.
    pub async fn change_members(
        &self,
        leadership: LeaderToken,
        seen: &Configuration,
        voters: Vec<BTreeSet<ReplicaId>>,
        learners: &BTreeSet<ReplicaId>,
    ) -> Result<(), MembersError> {
        if self.freeze().is_some() {
            // The quorums of a merged range must share a node with those of both halves.
            return Err(MembersError("the range is merging".into()));
        }
        let members: BTreeSet<_> = voters.iter().flatten().chain(learners).copied().collect();
        let conditions = [
            Precondition::CommittedLeaderId { committed_leader_id: leadership.leader_id() },
            Precondition::LastMembershipLogId { last_membership_log_id: seen.id },
        ];
        let membership = Membership::new_with_defaults(voters, members);
        self.wake_to_append().await;
        let appended = self.raft.append_membership(membership, EntryPayload::Blank, conditions);
        match appended.await {
            Ok(_) => Ok(()),
            Err(RaftError::APIError(error)) => Err(MembersError(error.to_string())),
            Err(RaftError::Fatal(error)) => Err(MembersError(error.to_string())),
        }
    }

    /// Sends this leader's base to a node that [expects](crate::Creation) a replica of the range, and
    /// resolves once the replica exists. The leader then keeps its log for that replica, up to the log's size
    /// limit.
    ///
    /// # Errors
    /// The node is unreachable or rejected the snapshot, or this replica is no longer the leader.
    pub async fn create_replica(
        &self,
        leadership: LeaderToken,
        replica: ReplicaId,
    ) -> io::Result<()> {
        self.wake();
        let vote = Vote { leader_id: leadership.leader_id(), committed: true };
        let applied = self.progress.borrow().index;
        self.new_replicas.lock().insert(replica, (applied, Instant::now()));
        let sent = send::send(&self.network.peer(replica, Class::Bulk), vote).await;
        let result = match sent {
            Ok(response) if response.vote == vote => return Ok(()),
            Ok(_) => Err(io::Error::other("the target has seen a later leader")),
            Err(error) => Err(io::Error::other(error.to_string())),
        };
        self.new_replicas.lock().remove(&replica);
        result
    }

    /// On the leader: the index up to which another member's log is known to match the leader's.
    pub fn matched(&self, replica: ReplicaId) -> Option<u64> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let matched = metrics.replication.as_ref()?.get(&replica)?;
        matched.as_ref().map(|id| id.index)
    }
}
