//! Failover: elects a successor for a lost leader without waiting for its lease to expire.
//!
//! A voter with a shorter log cannot win. It can also defeat the voter that could, because within a term the vote for
//! the higher node id prevails. Logs differ under load: the [spare](crate::replication::pacing) follower lacks the
//! entries that the leader had batched for it. There are two remedies:
//!
//! - With three voters, only two are left. If the candidate's log is shorter, the other voter *outbids* it: it
//!   campaigns one term higher. Equal logs cost no extra message.
//! - With more voters, several could outbid each other. They first compare their logs, with a pre-vote. So must a
//!   voter whose peer is too old to outbid.
//!
//! An early election uses the messages of a leader transfer, which make voters ignore their lease. The lost
//! leader may still serve reads under that lease. So a voter that promises a lease accepts a transfer only
//! from the leader itself (pitfall 33).

use std::io;

use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use latitude_probe::Mark;
use latitude_types::{NodeId, ReplicaId};
use openraft::RPCTypes;
use openraft::raft::{TransferLeaderRequest, VoteRequest};
use tokio::time::timeout;

use crate::group::Group;
use crate::replication::network::Class;
use crate::types::{LeaderId, LeaderToken, LogId, TypeConfig, Vote};
use crate::wire::{Request, Response};

impl Group {
    /// Starts an election at once to replace a leader that most voters cannot reach. This saves its lease and
    /// an election timeout. Does nothing if that leader has been replaced.
    ///
    /// This replica campaigns, unless `logs_may_differ` is set and another voter has a longer log. The
    /// comparison takes a round trip.
    ///
    /// Voters that promise a lease do not take part. Do not call this if any voter does: the campaign would
    /// only raise the term.
    pub async fn fail_over(&self, lost: ReplicaId, logs_may_differ: bool) -> io::Result<()> {
        let Some((vote, last)) = self.state_under(lost).await? else { return Ok(()) };
        Mark::LeaderSucceeded.hit();
        self.wake_to_elect();
        let successor = match logs_may_differ {
            true => self.longest_log(vote, last).await,
            false => self.replica(),
        };
        // A voter ignores this request if its vote has changed in the meantime.
        let request = TransferLeaderRequest::new(vote, successor, last);
        if successor != self.replica() {
            let (peer, wait) =
                (self.network.peer(successor, Class::Raft), self.settings().vote_timeout());
            // If the message is lost, that voter still campaigns once it is next in line.
            drop(peer.call(RPCTypes::TransferLeader, Class::Raft, &(&request).into(), wait));
            return Ok(());
        }
        let begun = self.raft.handle_transfer_leader(request).await.map_err(io::Error::other)?;
        begun.map_err(|error| io::Error::other(error.to_string()))
    }

    /// Campaigns one term above the early `candidate` that this voter has just rejected, if only this voter can win.
    pub(crate) async fn outbid(&self, candidate: Vote, its_last: Option<LogId>) -> io::Result<()> {
        let voters = self.voters();
        if voters.len() != 3 || !voters.contains(&self.replica()) || self.promises_lease() {
            return Ok(());
        }
        let (vote, last) = self.vote_and_log_end().await?;
        if last <= its_last || !may_outbid(self.replica(), vote, candidate) {
            return Ok(());
        }
        // Raft campaigns in the term after its vote, so store the candidate's vote first. No reply grants it: Raft
        // compares the logs of each request, and so rejects a copy of the real one too.
        let mut request = VoteRequest::<TypeConfig>::new(candidate, last);
        request.leadership_transfer_from = Some(vote);
        if self.raft.vote(request).await.map_err(io::Error::other)?.vote_granted {
            // Raft ignores this if its vote has changed in the meantime. It would wait in vain for a log id here,
            // because the progress that it reports after storing a vote has none.
            let request = TransferLeaderRequest::new(candidate, self.replica(), None);
            _ = self.raft.handle_transfer_leader(request).await.map_err(io::Error::other)?;
        }
        Ok(())
    }

    /// The vote and the end of the log, if this replica still follows `lost` and may take part in an early election.
    async fn state_under(&self, lost: ReplicaId) -> io::Result<Option<(Vote, Option<LogId>)>> {
        if self.is_silent() || self.promises_lease() {
            return Ok(None);
        }
        let (vote, last) = self.vote_and_log_end().await?;
        Ok((vote.leader_id.node_id == lost && vote.committed).then_some((vote, last)))
    }

    async fn vote_and_log_end(&self) -> io::Result<(Vote, Option<LogId>)> {
        self.read_raft_state(|state| (*state.vote_ref(), state.log_ids.last().cloned())).await
    }

    fn promises_lease(&self) -> bool {
        self.network.transport.promises_lease()
    }

    /// Checks a request from the node `sender` to transfer `leadership`, and records it if the leader sent
    /// it.
    pub(crate) fn admit_transfer(
        &self,
        sender: NodeId,
        leadership: LeaderToken,
        to: ReplicaId,
    ) -> io::Result<()> {
        if sender == leadership.replica.node {
            self.announced.send_replace(Some((leadership, to)));
        } else if self.promises_lease() {
            return Err(io::Error::other(
                "this node promises a lease, so it rejects early elections",
            ));
        }
        Ok(())
    }

    /// The vote of the leader whose lease this voter ignores for a candidate that claims a leader transfer.
    ///
    /// The message does not name the transferring leader, but the candidate's term is the next after that leader's. So
    /// a delayed request cannot depose a leader of the candidate's own term.
    pub(crate) async fn transferring_leader(&self, candidate: LeaderId) -> Option<Vote> {
        let leader_id = self.log.vote_and_last().0?.leader_id;
        let is_transfer = leader_id.term < candidate.term
            && self.may_bypass_lease(LeaderToken::of(leader_id), candidate.node_id).await;
        // openraft keeps the lease if the vote has changed in the meantime.
        is_transfer.then_some(Vote { leader_id, committed: true })
    }

    async fn may_bypass_lease(&self, leadership: LeaderToken, candidate: ReplicaId) -> bool {
        if !self.promises_lease() {
            return true;
        }
        let is_target = |announced: &Option<(LeaderToken, ReplicaId)>| {
            *announced == Some((leadership, candidate))
                || self.transfer_target(leadership) == Some(candidate)
        };
        // The candidate's request may overtake the leader's announcement.
        let mut announced = self.announced.subscribe();
        let confirmed = async { announced.wait_for(is_target).await.is_ok() };
        timeout(self.settings().heartbeat_interval, confirmed).await.unwrap_or(false)
    }

    /// Finds the voter with the longest log in the first quorum that replies. This replica wins a tie.
    async fn longest_log(&self, vote: Vote, last: Option<LogId>) -> ReplicaId {
        let (own, lost, voters) = (self.replica(), vote.leader_id.node_id, self.voters());
        let pre_vote =
            |&voter: &ReplicaId| self.log_end(voter, vote, last).map(move |end| (voter, end));
        let others = voters.iter().filter(|voter| ![own, lost].contains(voter));
        let mut replies: FuturesUnordered<_> = others.map(pre_vote).collect();
        let (mut longest, mut replied) = ((own, last), 1);
        while replied <= voters.len() / 2
            && let Some((voter, reply)) = replies.next().await
        {
            let Some(last) = reply else { continue };
            replied += 1;
            if last > longest.1 {
                longest = (voter, last);
            }
        }
        longest.0
    }

    /// Requests the end of a voter's log with a pre-vote, which even a rejection carries. `None`: there is no reply.
    fn log_end(
        &self,
        voter: ReplicaId,
        vote: Vote,
        last: Option<LogId>,
    ) -> impl Future<Output = Option<Option<LogId>>> + Send + use<> {
        let next = Vote::new(vote.leader_id.term + 1, self.replica());
        let request = Request::PreVote((&VoteRequest::<TypeConfig>::new(next, last)).into());
        let (peer, wait) = (self.network.peer(voter, Class::Raft), self.settings().vote_timeout());
        let reply = peer.call(RPCTypes::Vote, Class::Raft, &request, wait);
        async move {
            let Ok(Response::Vote { last, .. }) = reply.await else { return None };
            Some(last.map(LogId::from))
        }
    }
}

/// Whether the voter `own`, which holds `vote`, may outbid a `candidate` with a shorter log.
fn may_outbid(own: ReplicaId, vote: Vote, candidate: Vote) -> bool {
    let (held, offered) = (vote.leader_id, candidate.leader_id);
    if !vote.committed {
        // A higher campaign, such as this voter's own, defeats the candidate anyway.
        return held <= offered;
    }
    // The leader is the node that the others have lost. A late request must not depose the winner of its own term.
    held.node_id != own && held.term < offered.term
}

#[cfg(test)]
mod tests {
    use latitude_types::Generation;

    use super::*;

    #[test]
    fn only_a_follower_of_an_earlier_term_or_a_lower_candidate_outbids() {
        let replica = |node| ReplicaId { node: NodeId(node), generation: Generation(1) };
        let vote = |term, node, committed| Vote {
            leader_id: LeaderId { term, node_id: replica(node) },
            committed,
        };
        for (own, held, outbids) in [
            (1, vote(4, 3, true), true),
            (1, vote(4, 1, true), false),
            (1, vote(5, 1, false), true),
            (3, vote(5, 3, false), false),
            (3, vote(5, 1, true), false),
            (1, vote(6, 3, true), false),
            (1, vote(6, 1, false), false),
        ] {
            assert_eq!(may_outbid(replica(own), held, vote(5, 2, false)), outbids, "{own}: {held}");
        }
    }
}
