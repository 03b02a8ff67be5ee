//! The leadership and the replication progress of a group, as seen by one replica.

use std::collections::BTreeSet;

use latitude_types::{NodeId, ReplicaId};
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use parking_lot::MutexGuard;
use tokio::time::Instant as TokioInstant;

use super::{Group, LogPosition, ReadError};
use crate::types::{LeaderToken, LogId, TypeConfig};

/// The role of a replica in its group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    /// The leader.
    Leader,
    /// A voter that is not the leader.
    Follower,
    /// A replica without a vote.
    Learner,
}

/// The leader, as one replica knows it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Leadership {
    /// The highest term seen.
    pub term: u64,
    /// The leader, if one is known.
    pub leader: Option<ReplicaId>,
    /// Set if this replica is the leader. Each proposal must carry it.
    pub token: Option<LeaderToken>,
}

/// The state of a group, as seen by one replica.
#[derive(Clone, Debug)]
pub struct GroupStatus {
    /// The term and the leader.
    pub leadership: Leadership,
    /// The voters of the effective configuration.
    pub voters: BTreeSet<ReplicaId>,
    /// Whether a change of voters is in progress (joint consensus).
    pub joint: bool,
    /// The last entry in the log.
    pub last_index: u64,
    /// The last entry applied here.
    pub applied_index: u64,
    /// The first entry that is still in the log, or the next one if the log is empty.
    pub first_index: u64,
    /// The approximate size of the log, in bytes.
    pub log_bytes: u64,
    /// On the leader: the replicas whose log is known to match the leader's, except for entries that are
    /// being batched for them.
    pub caught_up: BTreeSet<ReplicaId>,
    /// On the leader: the unresponsive replicas, including learners. They have not replied for more than two
    /// heartbeat intervals, counted at most from the start of this leadership. While the range is quiet, they
    /// are the replicas whose nodes are not live.
    pub unresponsive: BTreeSet<ReplicaId>,
}

impl GroupStatus {
    /// On the leader: the nodes of the unresponsive voters.
    pub fn unresponsive_voters(&self) -> Vec<NodeId> {
        self.voters.intersection(&self.unresponsive).map(|replica| replica.node).collect()
    }
}

impl Group {
    /// The current leader, as far as this replica knows. A stopped group reports no leader.
    pub fn leadership(&self) -> Leadership {
        let mut leadership = leadership_of(&self.raft.server_metrics().borrow_watched());
        if self.raft.metrics().borrow_watched().running_state.is_err() {
            leadership = Leadership { leader: None, token: None, ..leadership };
        }
        self.track_leadership(&leadership);
        leadership
    }

    fn track_leadership(&self, leadership: &Leadership) {
        let mut since = self.leads_since();
        if since.map(|(token, _)| token) != leadership.token {
            *since = leadership.token.map(|token| (token, TokioInstant::now()));
        }
    }

    /// How long this replica has been the leader.
    pub fn led_for(&self) -> Option<std::time::Duration> {
        self.leadership().token?;
        self.leads_since().map(|(_, since)| since.elapsed())
    }

    pub(crate) fn leads_since(&self) -> MutexGuard<'_, Option<(LeaderToken, TokioInstant)>> {
        self.leads_since.lock()
    }

    /// Resolves when the result of [`Group::leadership`] may have changed; `Err` once the group has stopped.
    pub async fn leadership_changed(&self, seen: &Leadership) -> Result<Leadership, ReadError> {
        let (mut metrics, mut votes) =
            (self.raft.server_metrics(), self.raft.watch_vote_progress());
        loop {
            let (now, vote, follows) = {
                let metrics = metrics.borrow_and_update();
                if metrics.state == ServerState::Shutdown {
                    return Err(ReadError::Stopped);
                }
                (leadership_of(&metrics), metrics.vote, metrics.last_leader_contact.is_some())
            };
            if now != *seen {
                self.track_leadership(&now);
                return Ok(now);
            }
            // A follower's metrics change with every append, but its leader changes only with its vote.
            let changed = match follows && votes.get() == Some(vote) {
                true => votes.changed().await,
                false => metrics.changed().await,
            };
            changed.map_err(|_| ReadError::Stopped)?;
        }
    }

    /// The state of the group, as seen by this replica.
    pub fn status(&self) -> GroupStatus {
        let metrics = self.raft.metrics().borrow_watched().clone();
        let leadership = self.leadership();
        let membership = metrics.membership_config.membership().clone();
        let voters: BTreeSet<_> = membership.voter_ids().collect();
        let last_index = metrics.last_log_index.unwrap_or(0);
        let mut caught_up = BTreeSet::new();
        for (replica, matched) in metrics.replication.iter().flatten() {
            let has_all = |index| {
                index == last_index || self.network.pacing.lacks_only_gathered(*replica, index)
            };
            if matched.as_ref().is_some_and(|id| has_all(id.index)) {
                caught_up.insert(*replica);
            }
        }
        let timeout = 2 * self.settings.heartbeat_interval;
        // A replica that has not replied to this leader yet counts as unresponsive only after the timeout.
        let leads_long = self.leads_since().is_some_and(|(_, since)| since.elapsed() > timeout);
        let mut silent = BTreeSet::new();
        for (replica, _) in metrics.replication.iter().flatten() {
            let acked = leadership.token.and_then(|token| self.network.acks.last(token, *replica));
            let has_replied = acked.map_or(!leads_long, |at| at.elapsed() <= timeout);
            if *replica != self.replica
                && !has_replied
                && !self.activity.explains_missing_reply(*replica, timeout)
            {
                silent.insert(*replica);
            }
        }
        GroupStatus {
            leadership,
            joint: membership.get_joint_config().len() > 1,
            voters,
            last_index,
            applied_index: self.progress.borrow().index,
            first_index: self.log.first_index(),
            log_bytes: self.log.bytes(),
            caught_up,
            unresponsive: silent,
        }
    }

    /// The approximate size of this replica's log, in bytes.
    pub fn log_bytes(&self) -> u64 {
        self.log.bytes()
    }

    /// Whether committed entries wait for the state machine, or are being applied.
    pub fn is_applying(&self) -> bool {
        let committed = self.raft.metrics().borrow_watched().local_committed;
        committed.is_some_and(|id| id.index > self.progress.borrow().index)
    }

    /// The voters of the effective configuration.
    pub fn voters(&self) -> BTreeSet<ReplicaId> {
        self.raft.voter_ids().collect()
    }

    /// On the leader: the nodes that are known to have persisted the entry at `at`. Other nodes may have it
    /// too, and not have reported it yet.
    pub fn durable_on(&self, at: LogPosition) -> Vec<NodeId> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let holds =
            |matched: &Option<LogId>| matched.as_ref().is_some_and(|id| LogPosition::of(*id) >= at);
        let mut nodes: Vec<_> = metrics
            .replication
            .iter()
            .flatten()
            .filter(|(_, matched)| holds(matched))
            .map(|(replica, _)| replica.node)
            .collect();
        nodes.sort_unstable();
        nodes.dedup();
        nodes
    }

    /// On the leader: the number of entries that each node has yet to persist. A node that has not matched this
    /// leader's log yet may lack all of it. A pending batch does not count.
    pub fn lags(&self) -> Vec<(NodeId, u64)> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let last_index = metrics.last_log_index.unwrap_or(0);
        let lags = metrics.replication.iter().flatten().map(|(replica, matched)| {
            let known = matched.as_ref().or(metrics.purged.as_ref()).map_or(0, |id| id.index);
            let sent = self.network.pacing.gathered_after(*replica).unwrap_or(last_index);
            (replica.node, sent.saturating_sub(known))
        });
        lags.collect()
    }

    /// This replica's role.
    pub fn role(&self) -> Role {
        if self.leadership().token.is_some() {
            Role::Leader
        } else if self.raft.voter_ids().any(|voter| voter == self.replica) {
            Role::Follower
        } else {
            Role::Learner
        }
    }
}

fn leadership_of(metrics: &openraft::metrics::RaftServerMetrics<TypeConfig>) -> Leadership {
    let leader_id = metrics.vote.leader_id;
    let leads = metrics.state == ServerState::Leader && metrics.vote.committed;
    Leadership {
        term: leader_id.term,
        leader: metrics.current_leader,
        token: leads.then(|| LeaderToken::of(leader_id)),
    }
}
