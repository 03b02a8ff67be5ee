//! Read index: the entry that must be applied for a linearizable read, once a quorum has confirmed the leader.
//!
//! ```text
//!   read ─▶ ticket ─▶ core: leads? effective voters, commit index ─▶ empty appends to voters
//!                                                                       │
//!        index ◀── still the same leadership ◀── a quorum acknowledged a message sent after the ticket
//! ```
//!
//! A voter that acknowledges a message of this leadership had promised itself to no later leader when it
//! received the message, which was after the read had arrived. Any two quorums intersect: so no later leader
//! had committed anything by then, and what earlier ones had committed is at or below the index.
//!
//! Any message of the leadership counts, also one with entries; the empty ones make sure that there is one.
//! Raft itself answers them, and fences them by its vote like any other.
//!
//! A leadership that has been transferred is no longer confirmed: if the transfer fails, the group needs an
//! election, and each of these messages would delay it.
//!
//! openraft has a read index too. It keeps one heartbeat in flight to each follower, so a read waits for the
//! previous one before its own, which makes two round trips, and a lost one costs a heartbeat interval; and
//! it counts answers for more than they say (see [`Acks`](crate::replication::acks::Acks)).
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

/// While a quorum answers within this time, only that quorum is asked. The other voters are asked once it takes longer.
const PROMPT: Duration = Duration::from_millis(2);

/// What a leader knows of its group at one moment.
pub(crate) struct Standing {
    pub(crate) leadership: LeaderToken,
    /// The voters of the effective configuration: two sets while they change.
    pub(crate) configs: Vec<BTreeSet<ReplicaId>>,
    /// An index at or above every entry that was committed before.
    pub(crate) index: u64,
}

impl Group {
    /// Confirms with a quorum that this replica leads, and resolves with the index that must be applied for a
    /// linearizable read which began before this call. Waits at most `wait`.
    pub async fn read_index(&self, wait: Duration) -> Result<u64, ReadError> {
        self.wake();
        let deadline = Instant::now() + wait;
        let ticket = self.network.acks.ticket();
        let Some(Standing { leadership, configs, index }) = self.standing().await? else {
            return Err(ReadError::NotLeader(self.leadership().leader));
        };
        // The messages of a leader that accepts nothing any more would keep its followers from electing another one.
        if let Some(to) = self.handed_over_to(leadership) {
            return Err(ReadError::NotLeader(Some(to)));
        }
        let others: BTreeSet<_> =
            configs.iter().flatten().copied().filter(|voter| *voter != self.replica()).collect();
        let first = self.network.acks.prompt_quorum(leadership, &configs, PROMPT);
        let is_first = |voter: &ReplicaId| first.as_ref().is_none_or(|first| first.contains(voter));
        let (first, mut spare): (Vec<_>, Vec<_>) = others.into_iter().partition(is_first);
        // The empty appends are sent now. Only the note of their answers matters.
        let ask = |voter| self.ask(voter, leadership, wait);
        let mut asked: FuturesUnordered<_> = first.into_iter().map(ask).collect();
        let overdue = Instant::now() + PROMPT;
        let confirmed = self.network.acks.confirmed(leadership, &configs, ticket);
        tokio::pin!(confirmed);
        let outvoted = self.outvoted(leadership);
        tokio::pin!(outvoted);
        loop {
            tokio::select! {
                biased;
                () = &mut confirmed => break,
                Some(()) = asked.next(), if !asked.is_empty() => {}
                outvoted = &mut outvoted => {
                    return Err(ReadError::NotLeader(outvoted?.leader));
                }
                () = sleep_until(overdue), if !spare.is_empty() => asked.extend(spare.drain(..).map(ask)),
                () = sleep_until(deadline) => {
                    Mark::RoundWithoutQuorum.hit();
                    let heard = self.network.acks.heard(leadership, ticket);
                    return Err(ReadError::NoQuorum {
                        heard: heard.into_iter().map(|voter| voter.node).collect(),
                    });
                }
            }
        }
        Ok(index)
    }

    /// Resolves once this replica knows of a later vote than that of its leadership.
    async fn outvoted(&self, leadership: LeaderToken) -> Result<Leadership, ReadError> {
        let mut seen = self.leadership();
        while seen.term <= leadership.term {
            seen = self.leadership_changed(&seen).await?;
        }
        Ok(seen)
    }

    /// `None`: this replica does not lead.
    pub(crate) async fn standing(&self) -> Result<Option<Standing>, ReadError> {
        let own = self.replica();
        let standing = self.raft.with_raft_state(move |state| {
            let vote = state.vote_ref();
            let leads = state.server_state == ServerState::Leader
                && vote.committed
                && vote.leader_id.node_id == own;
            if !leads {
                return None;
            }
            let leadership = LeaderToken::of(vote.leader_id);
            // Entries committed by earlier leaders are below the first entry of this one. Until that is
            // committed, the end of the log is above them.
            let committed = state
                .local_committed()
                .filter(|committed| committed.leader_id.term == leadership.term)
                .or_else(|| state.log_ids.last());
            let effective = state.membership_state.effective().membership();
            Some(Standing {
                leadership,
                configs: effective.get_joint_config().clone(),
                index: committed.map_or(0, |id| id.index),
            })
        });
        standing.await.map_err(|_| ReadError::Stopped)
    }

    /// Sends a voter an append without entries, and resolves once its answer has been noted or will not be.
    pub(crate) fn ask(
        &self,
        voter: ReplicaId,
        leadership: LeaderToken,
        wait: Duration,
    ) -> impl Future<Output = ()> + Send + use<> {
        let request = Request::Append {
            vote: leadership.into(),
            // It ends before every entry, so it claims nothing about the voter's log.
            prev: None,
            entries: Vec::new(),
            leader_commit: None,
        };
        let peer = self.network.peer(voter, Class::Heartbeat);
        let answer = peer.call(RPCTypes::AppendEntries, Class::Heartbeat, &request, wait);
        // A missing answer confirms nothing; other messages may.
        async move { drop(answer.await) }
    }
}
