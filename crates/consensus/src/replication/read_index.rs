//! Read index: the entry that must be applied for a linearizable read, once a quorum has confirmed the leader.
//!
//! ```text
//!   read ─▶ ticket ─▶ leader? effective voters, commit index ─▶ shared heartbeats, or empty appends
//!                                                                 │
//!        index ◀── a quorum acknowledged a message sent after the ticket
//! ```
//!
//! A voter that acknowledges a message of this leadership had not voted for a later leader when it received
//! the message, which was after the read arrived. Any two quorums intersect. So no later leader had committed
//! an entry by then, and all entries that earlier leaders had committed are at or below the index.
//!
//! Any message of the leadership counts, including one with entries. [Shared heartbeats](crate::heartbeat) only
//! guarantee that there is a message. A leader sends empty appends instead if too few voters accept those, or if it
//! serves lease reads, because only an append renews its lease.
//!
//! A leader that has started a transfer sends no such messages. If the transfer fails, the group needs an
//! election, and each message would delay it.
//!
//! openraft has its own read index, which is not used for two reasons. It keeps one heartbeat in flight to
//! each follower, so a read waits for the previous heartbeat before its own: that makes two round trips, and
//! a lost heartbeat costs a whole interval. It also counts the replies that our network gives locally
//! (see [`Acks`](crate::replication::acks::Acks)). It would miss offered entries, too.
//!
//! Source: Ongaro, *Consensus: Bridging Theory and Practice*, 6.4.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use latitude_probe::Mark;
use latitude_types::ReplicaId;
use openraft::{RPCTypes, RaftState, ServerState};
use tokio::time::{Instant, sleep_until, timeout};

use crate::group::{Group, Leadership, ReadError};
use crate::heartbeat::outbox::Due;
use crate::replication::acks::Ticket;
use crate::replication::network::Class;
use crate::types::{LeaderToken, LogId, TypeConfig};
use crate::wire::Request;

/// A read contacts the nearest quorum first, and the other voters after this time.
const PROMPT: Duration = Duration::from_millis(3);

/// A consistent view of the leader's Raft state.
pub(crate) struct LeaderState {
    pub(crate) leadership: LeaderToken,
    /// The voters of the effective configuration: two sets while they change.
    pub(crate) configs: Vec<BTreeSet<ReplicaId>>,
    /// An index at or above every entry that was committed before, here or by an [offer](super::offers).
    pub(crate) index: u64,
    /// The end of the log.
    pub(crate) last: Option<LogId>,
    /// Whether the effective configuration is committed.
    pub(crate) are_members_committed: bool,
}

impl Group {
    /// Confirms with a quorum that this replica is the leader, and returns the index that must be applied for
    /// a linearizable read that began before this call. Waits at most `wait`.
    pub async fn read_index(&self, wait: Duration) -> Result<u64, ReadError> {
        self.wake();
        let deadline = Instant::now() + wait;
        let ticket = self.network.acks.ticket();
        let Some(LeaderState { leadership, configs, index, .. }) = self.leader_state().await?
        else {
            return Err(ReadError::NotLeader(self.leadership().leader));
        };
        // After a transfer has started, appends from this leader would keep its followers from electing
        // another one.
        if let Some(to) = self.transfer_target(leadership) {
            return Err(ReadError::NotLeader(Some(to)));
        }
        let shared = self.confirm_by_heartbeats(leadership, &configs, ticket).fuse();
        tokio::pin!(shared);
        // `Acks` records the replies to the empty appends, so their futures return nothing.
        let mut probes = FuturesUnordered::new();
        let confirmed = self.network.acks.confirmed(leadership, &configs, ticket);
        tokio::pin!(confirmed);
        let outvoted = self.outvoted(leadership);
        tokio::pin!(outvoted);
        loop {
            tokio::select! {
                biased;
                () = &mut confirmed => break,
                is_confirmed = &mut shared => if !is_confirmed {
                    let voters = self.other_voters(&configs).into_iter();
                    probes.extend(voters.map(|voter| self.probe(voter, leadership, wait)));
                },
                Some(()) = probes.next(), if !probes.is_empty() => {}
                outvoted = &mut outvoted => {
                    return Err(ReadError::NotLeader(outvoted?.leader));
                }
                () = sleep_until(deadline) => {
                    Mark::RoundWithoutQuorum.hit();
                    let replied = self.network.acks.acked_after(leadership, ticket);
                    return Err(ReadError::NoQuorum {
                        replied: replied.into_iter().map(|voter| voter.node).collect(),
                    });
                }
            }
        }
        Ok(index)
    }

    /// Like [`Self::read_index`], but without a poll of the range's Raft task, so that each read can call it. Works
    /// only on a leader that has applied its whole log. `None`: the read needs [`Self::read_index`].
    pub async fn idle_read_index(&self) -> Option<u64> {
        let ticket = self.network.acks.ticket();
        // The leader counts itself in the quorum, so it checks its own vote like a follower does.
        let (vote, last) = self.log.vote_and_last();
        let (vote, last) = (vote?, last?);
        let leads = vote.committed && vote.leader_id.node_id == self.replica();
        let is_applied = self.progress.borrow().index == last.index;
        if !(leads && last.leader_id == vote.leader_id && is_applied) {
            return None;
        }
        // The whole log is applied, so its last configuration is the applied one, unless the log has grown since.
        let configuration = Arc::clone(&self.configuration.borrow());
        if configuration.at() > last.index {
            return None;
        }
        self.wake();
        let leadership = LeaderToken::of(last.leader_id);
        let is_confirmed = self.confirm_by_heartbeats(leadership, &configuration.voters, ticket);
        is_confirmed.await.then_some(last.index)
    }

    /// Confirms the leader with shared heartbeats. `false`: too few voters accept them, or they took too long.
    async fn confirm_by_heartbeats(
        &self,
        leadership: LeaderToken,
        configs: &[BTreeSet<ReplicaId>],
        ticket: Ticket,
    ) -> bool {
        let acks = &self.network.acks;
        let Some(outbox) = self.activity.outbox() else { return false };
        if self.network.transport.promises_lease() || !acks.quorum_shares(leadership, configs) {
            return false;
        }
        let mut voters = self.other_voters(configs);
        voters.retain(|voter| acks.last_shared(leadership, *voter).is_some());
        outbox.sort_by_distance(&mut voters);
        let needed = match configs {
            [all] => all.len() / 2 + 1 - usize::from(all.contains(&self.replica())),
            _ => voters.len(),
        };
        let (nearest, others) = voters.split_at(needed.min(voters.len()));
        let outcome = acks.wait_for(|| match acks.confirm(leadership, configs, ticket) {
            true => Some(true),
            false => (!acks.quorum_shares(leadership, configs)).then_some(false),
        });
        tokio::pin!(outcome);
        for (voters, wait) in [(nearest, PROMPT), (others, self.settings().heartbeat_interval)] {
            for &follower in voters {
                outbox.send_for_read(Due {
                    range: self.range(),
                    follower,
                    leadership,
                    commit: None,
                });
            }
            if let Ok(is_confirmed) = timeout(wait, &mut outcome).await {
                return is_confirmed;
            }
        }
        false
    }

    fn other_voters(&self, configs: &[BTreeSet<ReplicaId>]) -> Vec<ReplicaId> {
        let mut voters: Vec<_> =
            configs.iter().flatten().copied().filter(|voter| *voter != self.replica()).collect();
        voters.sort_unstable();
        voters.dedup();
        voters
    }

    /// Resolves once this replica has seen a term above that of its leadership.
    async fn outvoted(&self, leadership: LeaderToken) -> Result<Leadership, ReadError> {
        let mut seen = self.leadership();
        while seen.term <= leadership.term {
            seen = self.leadership_changed(&seen).await?;
        }
        Ok(seen)
    }

    /// Reads the leader's state from the Raft core. `None`: this replica is not the leader.
    pub(crate) async fn leader_state(&self) -> Result<Option<LeaderState>, ReadError> {
        let own = self.replica();
        let read = move |state: &RaftState<TypeConfig>| {
            let vote = state.vote_ref();
            let leads = state.server_state == ServerState::Leader
                && vote.committed
                && vote.leader_id.node_id == own;
            if !leads {
                return None;
            }
            let leadership = LeaderToken::of(vote.leader_id);
            // Entries that earlier leaders committed come before this leader's first entry. Until that entry
            // is committed, the end of the log is the bound for them.
            let committed = state
                .local_committed()
                .filter(|committed| committed.leader_id.term == leadership.term)
                .or_else(|| state.log_ids.last());
            let members = &state.membership_state;
            Some(LeaderState {
                leadership,
                configs: members.effective().membership().get_joint_config().clone(),
                index: committed.map_or(0, |id| id.index),
                last: state.log_ids.last().copied(),
                are_members_committed: members.effective().log_id() == members.committed().log_id(),
            })
        };
        let leader_state = self.read_raft_state(read).await.map_err(|_| ReadError::Stopped)?;
        Ok(leader_state.map(|state| {
            let offered = self.offers.offered_index(state.leadership);
            LeaderState { index: state.index.max(offered), ..state }
        }))
    }

    /// Sends a voter an append without entries. Resolves once the reply is recorded in `Acks`, or the call
    /// has failed.
    pub(crate) fn probe(
        &self,
        voter: ReplicaId,
        leadership: LeaderToken,
        wait: Duration,
    ) -> impl Future<Output = ()> + Send + use<> {
        let request = Request::Append {
            vote: leadership.into(),
            // Without a previous entry, the append matches any log.
            prev: None,
            entries: Vec::new(),
            leader_commit: None,
        };
        let peer = self.network.peer(voter, Class::Heartbeat);
        let reply = peer.call(RPCTypes::AppendEntries, Class::Heartbeat, &request, wait);
        // Ignore a failure: other messages may still confirm the leader.
        async move { drop(reply.await) }
    }
}
