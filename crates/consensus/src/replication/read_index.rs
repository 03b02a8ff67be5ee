//! Read index: the entry that must be applied for a linearizable read, once a quorum has confirmed the leader.
//!
//! ```text
//!   read ─▶ ticket ─▶ core: leader? effective voters, commit index ─▶ empty appends to voters
//!                                                                       │
//!        index ◀── still the same leadership ◀── a quorum acknowledged a message sent after the ticket
//! ```
//!
//! A voter that acknowledges a message of this leadership had not voted for a later leader when it received
//! the message, which was after the read arrived. Any two quorums intersect. So no later leader had committed
//! an entry by then, and all entries that earlier leaders had committed are at or below the index.
//!
//! Any message of the leadership counts, including one with entries. The empty appends only guarantee that
//! there is a message. Raft handles them, and checks their vote, like any other append.
//!
//! A leader that has started a transfer sends no such messages. If the transfer fails, the group needs an
//! election, and each message would delay it.
//!
//! openraft has its own read index, which is not used for two reasons. It keeps one heartbeat in flight to
//! each follower, so a read waits for the previous heartbeat before its own: that makes two round trips, and
//! a lost heartbeat costs a whole interval. It also counts replies for requests that they do not acknowledge
//! (see [`Acks`](crate::replication::acks::Acks)).
//!
//! Source: Ongaro, *Consensus: Bridging Theory and Practice*, 6.4.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use latitude_probe::Mark;
use latitude_types::ReplicaId;
use openraft::{RPCTypes, ServerState};
use tokio::time::{Instant, sleep_until};

use crate::group::{Group, Leadership, ReadError};
use crate::replication::network::Class;
use crate::types::LeaderToken;
use crate::wire::Request;

/// While a quorum replies within this time, a read contacts only that quorum. After this time it contacts the
/// other voters too.
const PROMPT: Duration = Duration::from_millis(2);

/// A consistent view of the leader's Raft state.
pub(crate) struct LeaderState {
    pub(crate) leadership: LeaderToken,
    /// The voters of the effective configuration: two sets while they change.
    pub(crate) configs: Vec<BTreeSet<ReplicaId>>,
    /// An index at or above every entry that was committed before.
    pub(crate) index: u64,
}

impl Group {
    /// Confirms with a quorum that this replica is the leader, and returns the index that must be applied for
    /// a linearizable read that began before this call. Waits at most `wait`.
    pub async fn read_index(&self, wait: Duration) -> Result<u64, ReadError> {
        self.wake();
        let deadline = Instant::now() + wait;
        let ticket = self.network.acks.ticket();
        let Some(LeaderState { leadership, configs, index }) = self.leader_state().await? else {
            return Err(ReadError::NotLeader(self.leadership().leader));
        };
        // After a transfer has started, appends from this leader would keep its followers from electing
        // another one.
        if let Some(to) = self.transfer_target(leadership) {
            return Err(ReadError::NotLeader(Some(to)));
        }
        let others: BTreeSet<_> =
            configs.iter().flatten().copied().filter(|voter| *voter != self.replica()).collect();
        let first = self.network.acks.prompt_quorum(leadership, &configs, PROMPT);
        let is_first = |voter: &ReplicaId| first.as_ref().is_none_or(|first| first.contains(voter));
        let (first, mut spare): (Vec<_>, Vec<_>) = others.into_iter().partition(is_first);
        // This sends the empty appends. `Acks` records their replies, so the futures return nothing.
        let probe = |voter| self.probe(voter, leadership, wait);
        let mut probes: FuturesUnordered<_> = first.into_iter().map(probe).collect();
        let overdue = Instant::now() + PROMPT;
        let confirmed = self.network.acks.confirmed(leadership, &configs, ticket);
        tokio::pin!(confirmed);
        let outvoted = self.outvoted(leadership);
        tokio::pin!(outvoted);
        loop {
            tokio::select! {
                biased;
                () = &mut confirmed => break,
                Some(()) = probes.next(), if !probes.is_empty() => {}
                outvoted = &mut outvoted => {
                    return Err(ReadError::NotLeader(outvoted?.leader));
                }
                () = sleep_until(overdue), if !spare.is_empty() => probes.extend(spare.drain(..).map(probe)),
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
        let leader_state = self.raft.with_raft_state(move |state| {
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
            let effective = state.membership_state.effective().membership();
            Some(LeaderState {
                leadership,
                configs: effective.get_joint_config().clone(),
                index: committed.map_or(0, |id| id.index),
            })
        });
        leader_state.await.map_err(|_| ReadError::Stopped)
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
