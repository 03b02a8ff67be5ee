//! Failover: elects a successor for a lost leader without waiting for its lease to expire.
//!
//! A voter with a shorter log must not campaign. It cannot win. It can also defeat the voter that could,
//! because within a term the vote for the higher node id prevails. Logs differ under load: the
//! [spare](crate::replication::pacing) follower lacks the entries that the leader had batched for it. So the
//! voters of a range with recent writes first compare their logs, with a pre-vote.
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
            // If the message is lost, that voter still campaigns when its own turn comes.
            drop(peer.call(RPCTypes::TransferLeader, Class::Raft, &(&request).into(), wait));
            return Ok(());
        }
        let begun = self.raft.handle_transfer_leader(request).await.map_err(io::Error::other)?;
        begun.map_err(|error| io::Error::other(error.to_string()))
    }

    /// Campaigns out of turn if this replica's log is longer than that of the `first` voter in line. That voter
    /// would only pass the election on, half a round trip later. Use it only with three voters: more could compete.
    pub async fn fail_over_if_ahead(&self, lost: ReplicaId, first: ReplicaId) -> io::Result<()> {
        let Some((vote, last)) = self.state_under(lost).await? else { return Ok(()) };
        match self.log_end(first, vote, last).await.is_some_and(|end| end < last) {
            true => self.fail_over(lost, false).await,
            false => Ok(()),
        }
    }

    /// The vote and the end of the log, if this replica still follows `lost` and may take part in an early election.
    async fn state_under(&self, lost: ReplicaId) -> io::Result<Option<(Vote, Option<LogId>)>> {
        if self.is_silent() || self.promises_lease() {
            return Ok(None);
        }
        let state =
            self.read_raft_state(|state| (*state.vote_ref(), state.log_ids.last().cloned()));
        let (vote, last) = state.await?;
        Ok((vote.leader_id.node_id == lost && vote.committed).then_some((vote, last)))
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
