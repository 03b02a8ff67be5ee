//! The members of a range according to its log, and how its leader changes them.
//!
//! ```text
//!   leader ── snapshot ──▶ a replica that its node expects (`creation`) ── learner ──▶ voter
//!      └── log from there on is kept until the replica is a member
//! ```
//!
//! A replica has the range's data before it becomes a member, so no replica is fed from entry 0, and an old
//! configuration elects no empty replica.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use latitude_range::Origin;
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

/// How long at most the log is kept for a replica that was made and is no member yet.
const KEPT_FOR: Duration = Duration::from_secs(600);

/// The members of a range by an entry of its log.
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
            learners: membership.learner_ids().collect(),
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

/// The origins of a range, and how far each is folded for which keys, after an entry of its log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Origins {
    /// The index of the entry; a larger one is newer.
    pub at: u64,
    /// The last commit timestamp at that time.
    pub stamp: CommitTimestamp,
    /// The range's keyspace.
    pub keyspace: KeyspaceId,
    /// Its keys at that time.
    pub span: KeySpan,
    /// Its epoch at that time.
    pub epoch: Epoch,
    /// The origins.
    pub list: Vec<Origin>,
}

impl Deref for Origins {
    type Target = [Origin];

    fn deref(&self) -> &[Origin] {
        &self.list
    }
}

/// The members were not changed, or the leader that was to change them does not know whether they were.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the members are not changed: {0}")]
pub struct MembersError(String);

/// Replicas that were made by a snapshot and are no members yet, and the index from which they need the log.
#[derive(Clone, Default)]
pub(crate) struct Made(Arc<Mutex<BTreeMap<ReplicaId, (u64, Instant)>>>);

impl Made {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<ReplicaId, (u64, Instant)>> {
        self.0.lock()
    }

    /// The last entry that none of them needs. `is_member` tells which have become members.
    pub(crate) fn spare(&self, is_member: impl Fn(&ReplicaId) -> bool) -> Option<u64> {
        let mut made = self.lock();
        made.retain(|replica, (_, since)| since.elapsed() < KEPT_FOR && !is_member(replica));
        made.values().map(|(index, _)| *index).min()
    }
}

impl Group {
    /// The members by the last configuration applied here.
    pub fn configuration(&self) -> watch::Receiver<Arc<Configuration>> {
        self.configuration.clone()
    }

    /// Appends a configuration, if `seen` is still the last one and this replica still has the same
    /// leadership. Resolves once it is applied here.
    ///
    /// It must have a set of voters in common with the last one: a change of voters is two entries, of which the first
    /// has both sets.
    ///
    /// # Errors
    /// It was not appended; or another leader took over, and it may still be committed.
    pub async fn change_members(
        &self,
        leadership: LeaderToken,
        seen: &Configuration,
        voters: Vec<BTreeSet<ReplicaId>>,
        learners: &BTreeSet<ReplicaId>,
    ) -> Result<(), MembersError> {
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
    /// resolves once the replica exists. From then on the log is kept for it, within the limit of its size.
    ///
    /// # Errors
    /// The node could not be reached, or refused it; or this replica no longer leads.
    pub async fn make_replica(
        &self,
        leadership: LeaderToken,
        replica: ReplicaId,
    ) -> io::Result<()> {
        self.wake();
        let vote = Vote { leader_id: leadership.leader_id(), committed: true };
        let applied = self.progress.borrow().index;
        self.made.lock().insert(replica, (applied, Instant::now()));
        let sent = send::send(&self.network.peer(replica, Class::Bulk), vote).await;
        let made = match sent {
            Ok(response) if response.vote == vote => return Ok(()),
            Ok(_) => Err(io::Error::other("it knows of a later leader")),
            Err(error) => Err(io::Error::other(error.to_string())),
        };
        self.made.lock().remove(&replica);
        made
    }

    /// On the leader: the entry up to which another member's log is known to equal the leader's.
    pub fn matched(&self, replica: ReplicaId) -> Option<u64> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let matched = metrics.replication.as_ref()?.get(&replica)?;
        matched.as_ref().map(|id| id.index)
    }
}
