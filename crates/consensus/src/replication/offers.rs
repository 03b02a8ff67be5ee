//! Lets a distant voter complete the quorum, so that its requests take one round trip.
//!
//! ```text
//!   voter ── write, request for offers ──▶ leader: append, sync
//!   voter: sync, commit, apply ◀── entry, offer ──┘
//! ```
//!
//! An *offer* names the last entry that is committed once the receiver has synced it. So the voter can apply an entry
//! before the leader knows that it is committed, and each read index must cover the offers that were sent.
//!
//! For reads, the leader leaves the voter out of its round ([`Group::confirm_without`]). The voter checks its own vote
//! when the reply arrives ([`Group::follows`]). Nothing here relies on clocks.
//!
//! HAZARD: offers are not persisted, so a restarted leader must not resume its term.

mod rule;

use std::collections::BTreeMap;
use std::time::Duration;

use latitude_types::{NodeId, ReplicaId};
use openraft::async_runtime::WatchReceiver;
use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

pub(crate) use self::rule::Offer;
use self::rule::Quorum;
use crate::group::{Group, LogPosition, ReadError};
use crate::replication::network::Class;
use crate::replication::pacing::AWAITED_FOR;
use crate::types::{LeaderToken, LogId, Vote};
use crate::wire::{self, Request};

/// A voter repeats its request for offers at most this often. Each request lasts for [`AWAITED_FOR`].
const REQUEST_EVERY: Duration = Duration::from_millis(100);

/// The offers that one replica sends and receives.
#[derive(Default)]
pub(crate) struct Offers {
    state: Mutex<State>,
    /// Signals a request for offers.
    requested: Notify,
}

#[derive(Default)]
struct State {
    /// On the leader: the replicas that have requested offers.
    recipients: BTreeMap<ReplicaId, Recipient>,
    /// On the leader: the highest entry that it has offered.
    offered: Option<LogId>,
    /// On a follower: its last request for offers.
    last_request: Option<(LeaderToken, Instant)>,
    /// On a follower: the highest offer that it has completed. It is one of the holders.
    completed: Option<Offer>,
}

struct Recipient {
    until: Instant,
    offered: Option<LogId>,
}

impl Offers {
    /// The highest index that a follower may have committed by an offer of this leadership, or 0.
    pub(crate) fn offered_index(&self, leadership: LeaderToken) -> u64 {
        let offered = self.state.lock().offered;
        offered.filter(|id| id.leader_id == leadership.leader_id()).map_or(0, |id| id.index)
    }
}

/// The leader's side.
impl Group {
    /// Sends offers while voters request them. The node must run this for every replica.
    pub fn run_offers(&self) -> impl Future<Output = ()> + Send + use<> {
        let group = self.clone();
        async move {
            let mut metrics = group.raft.metrics();
            loop {
                let has_recipients = group.send_offers();
                tokio::select! {
                    biased;
                    () = group.offers.requested.notified() => {}
                    changed = metrics.changed(), if has_recipients => if changed.is_err() {
                        return;
                    }
                }
            }
        }
    }

    /// Confirms `leadership` with a quorum that lacks only `voter`, and returns the end of the log. That covers every
    /// entry that was proposed before this call. `None`: the voter cannot be counted, so a whole round is needed.
    ///
    /// HAZARD: the result proves nothing until `voter` has checked that it still [follows](Self::follows) this leader.
    /// No other replica may use it, not even this one.
    pub async fn confirm_without(
        &self,
        voter: ReplicaId,
        leadership: LeaderToken,
        wait: Duration,
    ) -> Result<Option<LogPosition>, ReadError> {
        self.wake();
        let acks = &self.network.acks;
        let ticket = acks.ticket();
        // The caller has its leadership from the metrics, which lag behind the vote (pitfall H3).
        let state = self.leader_state().await?.filter(|state| state.leadership == leadership);
        let Some(state) = state.filter(|_| self.may_offer(leadership)) else { return Ok(None) };
        let quorum = Quorum::new(&state.configs, state.are_members_committed, voter);
        let last = state.last.filter(|last| last.leader_id == leadership.leader_id());
        let Some((quorum, last)) = quorum.zip(last) else { return Ok(None) };
        self.offer_to(voter);
        let confirmed = || {
            let mut replied = acks.acked_after(leadership, ticket);
            replied.push(self.replica());
            quorum.is_completed_by_follower(&replied).then(|| LogPosition::of(last))
        };
        // With three voters, the first branch is ready at once. With more, a whole round provides the messages.
        tokio::select! {
            biased;
            end = acks.wait_for(confirmed) => Ok(Some(end)),
            round = self.read_index(wait) => round.map(|_| confirmed()),
        }
    }

    /// Handles a request for offers.
    pub(crate) fn offer_to(&self, replica: ReplicaId) {
        self.pause_batching();
        let until = Instant::now() + AWAITED_FOR;
        let mut state = self.offers.state.lock();
        state.recipients.entry(replica).or_insert(Recipient { until, offered: None }).until = until;
        self.offers.requested.notify_one();
    }

    /// Lease reads would have to wait for offered entries. After a failed transfer, an offer would delay the election
    /// like a heartbeat (pitfall H10).
    fn may_offer(&self, leadership: LeaderToken) -> bool {
        !self.network.transport.promises_lease() && self.may_send_heartbeats(leadership)
    }

    /// Sends each recipient its offer, if that has advanced. Returns whether there are recipients.
    fn send_offers(&self) -> bool {
        let (now, mut state) = (Instant::now(), self.offers.state.lock());
        let State { recipients, offered, .. } = &mut *state;
        recipients.retain(|_, recipient| now < recipient.until);
        for (&replica, recipient) in recipients.iter_mut() {
            let Some(Offer { last, holders }) = self.offer_for(replica) else { continue };
            if recipient.offered < Some(last) && self.may_offer(LeaderToken::of(last.leader_id)) {
                recipient.offered = Some(last);
                *offered = Some(last).max(*offered);
                self.send_one_way(replica, &Request::Offer { last: (&last).into(), holders });
            }
        }
        !recipients.is_empty()
    }

    /// The offer for a replica, unless its entry is known to be committed.
    ///
    /// The metrics may be old, but they show one moment. So any later configuration follows the offered entry.
    fn offer_for(&self, replica: ReplicaId) -> Option<Offer> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let (members, leader) = (&metrics.membership_config, metrics.vote.leader_id);
        let is_committed = members.log_id() == metrics.committed_membership_config.log_id();
        let quorum = Quorum::new(members.get_joint_config(), is_committed, replica)?;
        // Raft advances the leader's own position here only after its sync.
        let synced = metrics.replication.as_ref().filter(|_| leader.node_id == self.replica())?;
        quorum.offer(leader, synced).filter(|offer| Some(offer.last) > metrics.local_committed)
    }

    /// If the message is lost, the leader's own commit index arrives a little later.
    fn send_one_way(&self, to: ReplicaId, request: &Request) {
        let body = wire::encode(request).into();
        drop(self.network.transport.call(to, self.range(), Class::Heartbeat, body));
    }
}

/// The follower's side.
impl Group {
    /// Makes the leader send offers to this replica for a while.
    pub fn request_offers(&self) {
        let Some(vote) = self.log.vote_and_last().0 else { return };
        let leadership = LeaderToken::of(vote.leader_id);
        let mut state = self.offers.state.lock();
        let is_recent = state
            .last_request
            .is_some_and(|(leader, at)| leader == leadership && at.elapsed() < REQUEST_EVERY);
        if !is_recent && leadership.replica != self.replica() {
            state.last_request = Some((leadership, Instant::now()));
            let generation = self.replica().generation;
            self.send_one_way(leadership.replica, &Request::SendOffers { generation });
        }
    }

    /// Whether this replica runs, follows that leader, and has not voted since.
    pub fn follows(&self, leadership: LeaderToken) -> bool {
        let vote = Vote { leader_id: leadership.leader_id(), committed: true };
        self.log.vote_and_last().0 == Some(vote)
            && self.raft.metrics().borrow_watched().running_state.is_ok()
    }

    /// The nodes of a quorum that has synced the applied entry `at`. `None` if no offer has covered it.
    pub fn completed_quorum(&self, at: LogPosition) -> Option<Vec<NodeId>> {
        let state = self.offers.state.lock();
        let offer = state.completed.as_ref().filter(|offer| offer.last.index >= at.index)?;
        Some(offer.holders.clone())
    }

    /// Commits an offered entry once this replica has synced it. Returns whether that happened in time.
    pub(crate) async fn complete(&self, offer: Offer) -> bool {
        // openraft applies committed entries without waiting for their sync.
        let mut progress = self.raft.watch_log_progress();
        let synced = progress.wait_until(|synced| {
            synced.as_ref().is_some_and(|synced| offer.is_met(synced.vote, synced.last_log_id))
        });
        if !matches!(timeout(self.settings().election_timeout_min, synced).await, Ok(Ok(_))) {
            return false;
        }
        let (vote, commit) = (offer.vote(), Some(offer.last));
        self.record_completed(offer);
        let notice = AppendEntriesRequest {
            vote,
            prev_log_id: commit,
            entries: Vec::new(),
            leader_commit: commit,
        };
        self.raft.append_entries(notice).await.is_ok()
    }

    fn record_completed(&self, mut offer: Offer) {
        offer.holders.push(self.replica().node);
        offer.holders.sort_unstable();
        let mut state = self.offers.state.lock();
        if state.completed.as_ref().is_none_or(|known| known.last < offer.last) {
            state.completed = Some(offer);
        }
    }
}
