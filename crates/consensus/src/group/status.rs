//! The leadership and the replication progress of a group, as seen by one replica.

use std::collections::BTreeSet;

use latitude_types::{NodeId, ReplicaId};
use openraft::async_runtime::WatchReceiver;
use openraft::{Instant, ServerState};
use parking_lot::MutexGuard;
use tokio::time::Instant as TokioInstant;

use super::{Group, LogPosition, ReadError};
use crate::types::{LeaderToken, LogId, TypeConfig};

/// The part a replica plays in its group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    /// Leads.
    Leader,
    /// Votes, and follows.
    Follower,
    /// Follows without a vote.
    Learner,
}

/// The leader, as one replica knows it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Leadership {
    /// The highest term seen.
    pub term: u64,
    /// The leader, if one is known.
    pub leader: Option<ReplicaId>,
    /// Set if this replica leads: must be passed with each proposal.
    pub token: Option<LeaderToken>,
}

/// What a replica knows of its group.
#[derive(Clone, Debug)]
pub struct GroupStatus {
    /// Who leads.
    pub leadership: Leadership,
    /// The voters of the effective configuration.
    pub voters: BTreeSet<ReplicaId>,
    /// Whether a change of the voters is under way.
    pub joint: bool,
    /// The last entry in the log.
    pub last_index: u64,
    /// The last entry applied here.
    pub applied_index: u64,
    /// The first entry that is still in the log, or the next one if the log is empty.
    pub first_index: u64,
    /// About how many bytes the log holds.
    pub log_bytes: u64,
    /// On the leader: the replicas whose log is known to equal the leader's, but for entries that it gathers for them.
    pub caught_up: BTreeSet<ReplicaId>,
    /// On the leader: the other replicas, including learners, that have not answered for more than two
    /// heartbeats, or not since this replica began to lead, if that was as long ago. While the range is quiet: those
    /// whose nodes are not live.
    pub silent: BTreeSet<ReplicaId>,
}

impl GroupStatus {
    /// On the leader: the nodes of voters that are silent.
    pub fn silent_voters(&self) -> Vec<NodeId> {
        self.voters.intersection(&self.silent).map(|replica| replica.node).collect()
    }
}

impl Group {
    /// The leader, as far as this replica knows now. A group that has stopped leads nothing.
    pub fn leadership(&self) -> Leadership {
        let mut leadership = leadership_of(&self.raft.server_metrics().borrow_watched());
        if self.raft.metrics().borrow_watched().running_state.is_err() {
            leadership = Leadership { leader: None, token: None, ..leadership };
        }
        self.note(&leadership);
        leadership
    }

    fn note(&self, leadership: &Leadership) {
        let mut since = self.leads_since();
        if since.map(|(token, _)| token) != leadership.token {
            *since = leadership.token.map(|token| (token, TokioInstant::now()));
        }
    }

    pub(crate) fn leads_since(&self) -> MutexGuard<'_, Option<(LeaderToken, TokioInstant)>> {
        self.leads_since.lock()
    }

    /// Resolves when the result of [`Group::leadership`] may have changed; `Err` once the group has stopped.
    pub async fn leadership_changed(&self, seen: &Leadership) -> Result<Leadership, ReadError> {
        let mut metrics = self.raft.server_metrics();
        loop {
            let now = leadership_of(&metrics.borrow_watched());
            if now != *seen {
                self.note(&now);
                return Ok(now);
            }
            metrics.changed().await.map_err(|_| ReadError::Stopped)?;
        }
    }

    /// What this replica knows of its group.
    pub fn status(&self) -> GroupStatus {
        let metrics = self.raft.metrics().borrow_watched().clone();
        let leadership = self.leadership();
        let membership = metrics.membership_config.membership().clone();
        let voters: BTreeSet<_> = membership.voter_ids().collect();
        let last_index = metrics.last_log_index.unwrap_or(0);
        let mut caught_up = BTreeSet::new();
        for (replica, matched) in metrics.replication.iter().flatten() {
            let has_all = |index| {
                index == last_index || self.network.spares.lacks_only_gathered(*replica, index)
            };
            if matched.as_ref().is_some_and(|id| has_all(id.index)) {
                caught_up.insert(*replica);
            }
        }
        let patience = 2 * self.settings.heartbeat_interval;
        // A replica that has not answered this leader yet is silent only if it had time to answer.
        let leads_long = self.leads_since().is_some_and(|(_, since)| since.elapsed() > patience);
        let mut silent = BTreeSet::new();
        for (replica, acked) in metrics.heartbeat.iter().flatten() {
            let heard = acked.as_ref().map_or(!leads_long, |at| at.elapsed() <= patience);
            if *replica != self.replica && !heard && !self.activity.excuses(*replica, patience) {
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
            silent,
        }
    }

    /// About how many bytes this replica's log holds.
    pub fn log_bytes(&self) -> u64 {
        self.log.bytes()
    }

    /// The voters of the effective configuration.
    pub fn voters(&self) -> BTreeSet<ReplicaId> {
        self.raft.voter_ids().collect()
    }

    /// The nodes whose logs are known, here on the leader, to hold the entry at `at` durably. There may be
    /// more that have not reported it yet.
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

    /// The part this replica plays.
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
