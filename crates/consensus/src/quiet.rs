//! Quiescence: an idle range becomes *quiet*. It sends no heartbeats, and its replicas rely on node liveness
//! instead.
//!
//! ```text
//!            the leader is idle, and each member on a live node has applied its whole log
//!   awake ───────────────────────────────────────────────────────────────────────────────▶ quiet
//!         ◀───────────────────────────────────────────────────────────────────────────────
//!            a request, a Raft message, or a node that fails, returns or restarts
//! ```
//!
//! Safety does not depend on this module. It delays heartbeats and campaigns, and refuses pre-votes. Leases, read
//! indexes and closed timestamps count only the replies of replicas.
//!
//! Raft's lease expires while a range is quiet, so one partitioned replica could depose a healthy leader.
//! Therefore a replica that wakes *trusts* its leader, as if a heartbeat had just arrived.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use latitude_types::{NodeId, RangeId, ReplicaId};
use openraft::async_runtime::WatchReceiver;
use openraft::{Instant as _, LinearizerOption, RPCTypes};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use crate::group::Group;
use crate::heartbeat::outbox::Outbox;
use crate::replication::network::Class;
use crate::types::LeaderToken;
use crate::wire::{self, Request, Response};

/// The other live nodes, each with its start count, which identifies its incarnation.
pub type LiveNodes = BTreeMap<NodeId, u32>;

/// The live nodes, the awake ranges and the unsent heartbeats, shared by the replicas of a node. Lock order: `live`, a
/// replica's state, `awake`.
#[derive(Default)]
pub(crate) struct Roster {
    /// Locked while a replica becomes quiet, so that it misses no change.
    live: Mutex<LiveNodes>,
    awake: Mutex<BTreeSet<RangeId>>,
    pub(crate) outbox: Outbox,
}

impl Roster {
    pub(crate) fn live(&self) -> MutexGuard<'_, LiveNodes> {
        self.live.lock()
    }

    pub(crate) fn awake(&self) -> MutexGuard<'_, BTreeSet<RangeId>> {
        self.awake.lock()
    }
}

/// Tracks whether one replica is awake or quiet.
pub(crate) struct Activity {
    /// Set once the replica is in a registry. Before that it stays awake.
    roster: OnceLock<Arc<Roster>>,
    state: Mutex<State>,
}

pub(crate) struct State {
    pub(crate) is_quiet: bool,
    /// The time of the last request or message.
    pub(crate) used: Instant,
    /// The time of the last append or shared heartbeat that was accepted from a leader.
    pub(crate) last_append: Option<Instant>,
    /// The end of the last quiet period.
    pub(crate) woke: Option<Instant>,
    /// Equal to `woke` or to the last shared heartbeat, until an append or an election restarts Raft's own timers.
    pub(crate) trusted: Option<Instant>,
    /// On the leader: the members whose nodes were not live during the last quiet period.
    absent: BTreeSet<ReplicaId>,
    /// On a leader that has just woken: the voters whose next Raft heartbeat is answered locally.
    assumed: BTreeSet<ReplicaId>,
}

impl Activity {
    pub(crate) fn new() -> Self {
        let state = State {
            is_quiet: false,
            used: Instant::now(),
            last_append: None,
            woke: None,
            trusted: None,
            absent: BTreeSet::new(),
            assumed: BTreeSet::new(),
        };
        Self { roster: OnceLock::new(), state: Mutex::new(state) }
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Records that an append was accepted.
    pub(crate) fn record_append(&self) {
        let mut state = self.state();
        (state.last_append, state.trusted) = (Some(Instant::now()), None);
    }

    /// Records that a shared heartbeat was accepted. Raft does not see it, so the replica trusts its leader instead.
    pub(crate) fn record_heartbeat(&self) {
        let (now, mut state) = (Some(Instant::now()), self.state());
        (state.last_append, state.trusted) = (now, now);
    }

    /// Whether to answer this Raft heartbeat for the voter. See [`Group::wake_to_append`].
    pub(crate) fn take_assumed_reply(&self, voter: ReplicaId) -> bool {
        self.state().assumed.remove(&voter)
    }

    /// The node's unsent heartbeats. `None` until the replica is in a registry.
    pub(crate) fn outbox(&self) -> Option<&Outbox> {
        self.roster.get().map(|roster| &roster.outbox)
    }

    /// Whether quiescence explains a member's missing replies: its node is live, and the range is quiet or
    /// woke less than `timeout` ago.
    pub(crate) fn explains_missing_reply(&self, member: ReplicaId, timeout: Duration) -> bool {
        let state = self.state();
        (state.is_quiet || is_within(state.woke, timeout)) && !state.absent.contains(&member)
    }
}

/// Whether an event happened less than `span` ago.
pub(crate) fn is_within(happened: Option<Instant>, span: Duration) -> bool {
    happened.is_some_and(|at| at.elapsed() < span)
}

impl Group {
    /// Whether the replica is quiet: it neither sends nor expects heartbeats.
    pub fn is_quiet(&self) -> bool {
        self.activity.state().is_quiet
    }

    /// Records a use of the replica, and ends its quiet period. The driver then wakes the other replicas.
    pub fn wake(&self) {
        let now = Instant::now();
        let mut state = self.activity.state();
        state.used = now;
        if std::mem::take(&mut state.is_quiet) {
            (state.woke, state.trusted) = (Some(now), Some(now));
            if let Some(roster) = self.activity.roster.get() {
                roster.awake().insert(self.range());
            }
        }
    }

    pub(crate) fn join(&self, roster: &Arc<Roster>) {
        self.activity.roster.get_or_init(|| Arc::clone(roster)).awake().insert(self.range());
    }

    /// Wakes the replica for an election: it no longer trusts its leader.
    pub(crate) fn wake_to_elect(&self) {
        self.wake();
        self.activity.state().trusted = None;
    }

    /// Wakes the leader for a proposal, and renews openraft's lease, without which it rejects entries.
    ///
    /// After shared heartbeats that takes no message, because the network answers openraft's heartbeat from their
    /// replies. After a quiet period it takes a round trip, unless that would leave the region: the network then answers
    /// for the voters on live nodes.
    pub(crate) async fn wake_to_append(&self) {
        self.wake();
        let lease = self.settings().election_timeout_max;
        let acked = self.raft.metrics().borrow_watched().last_quorum_acked;
        if acked.is_some_and(|at| at.elapsed() < lease / 2) {
            return;
        }
        let woke = self.activity.state().woke.map(|at| at.elapsed());
        let ages = [woke, self.since_quorum()].into_iter().flatten();
        let Some(age) = ages.min().filter(|age| *age < lease) else { return };
        // The next renewal is due after half a lease, so each waking assumes replies once. Otherwise a leader whose
        // followers have stopped on live nodes would go on accepting entries.
        if woke.is_some_and(|woke| woke < lease / 2) && self.needs_other_region() {
            let voters = self.live_quorum();
            self.activity.state().assumed = voters;
        }
        let option = LinearizerOption::new(Some(lease / 2), true).with_wait_timeout(lease - age);
        // If this fails, openraft rejects the entry and reports the reason.
        let _ = Box::pin(self.raft.get_read_linearizer(option)).await;
        self.activity.state().assumed.clear();
    }

    /// Whether the first proposal of this leadership can save a round trip to another region. It can once an entry of
    /// the leadership is applied: a quorum has then replied, and all earlier entries are applied too.
    pub fn may_skip_first_round(&self, token: LeaderToken) -> bool {
        self.has_applied_entry_of(token) && self.needs_other_region()
    }

    /// Whether the last applied entry is of this leadership.
    pub fn has_applied_entry_of(&self, token: LeaderToken) -> bool {
        let applied = self.raft.metrics().borrow_watched().last_applied;
        applied.is_some_and(|id| id.leader_id == token.leader_id())
    }

    /// Whether the voters in this node's region are too few for a quorum.
    pub fn needs_other_region(&self) -> bool {
        let voters = self.voters();
        let is_remote = |voter: &ReplicaId| self.network.transport.is_in_other_region(voter.node);
        !leaves_quorum(&voters, &voters.iter().copied().filter(is_remote).collect())
    }

    /// The voters on live nodes, or none if they are too few for a quorum.
    fn live_quorum(&self) -> BTreeSet<ReplicaId> {
        let Some(roster) = self.activity.roster.get() else { return BTreeSet::new() };
        let (voters, live) = (self.voters(), roster.live());
        let is_live =
            |voter: &ReplicaId| *voter == self.replica() || live.contains_key(&voter.node);
        let (present, absent): (BTreeSet<_>, BTreeSet<_>) =
            voters.iter().copied().partition(is_live);
        if leaves_quorum(&voters, &absent) { present } else { BTreeSet::new() }
    }

    /// Whether the replica rejects pre-votes although Raft's lease may have expired: it has just woken, it receives
    /// shared heartbeats, or it is the leader and a quorum accepts them.
    pub(crate) fn trusts_leader(&self) -> bool {
        let lease = self.settings().election_timeout_max;
        is_within(self.activity.state().trusted, lease)
            || self.since_quorum().is_some_and(|age| age < lease)
    }

    /// Makes this leader quiet, unless it has work left or was used after `used`. The future collects the
    /// members' replies, and wakes the leader if one does not agree.
    pub(crate) fn begin_quiet(&self, used: Instant) -> Option<impl Future<Output = ()> + use<>> {
        let status = self.status();
        let token =
            status.leadership.token.filter(|token| self.transfer_target(*token).is_none())?;
        let is_settled = !status.joint && status.applied_index == status.last_index;
        if !is_settled || !status.voters.contains(&self.replica()) {
            return None;
        }
        // The node looks for abandoned transactions only in the replicas that are awake.
        if self.locks().borrow().records().next().is_some() {
            return None;
        }
        let others = self.other_members();
        let roster = self.activity.roster.get()?;
        let live = roster.live();
        let (present, absent): (BTreeSet<_>, BTreeSet<_>) =
            others.into_iter().partition(|member| live.contains_key(&member.node));
        let follow =
            present.is_subset(&status.caught_up) && present.is_disjoint(&status.unresponsive);
        let mut state = self.activity.state();
        if !follow || !leaves_quorum(&status.voters, &absent) || state.used != used {
            return None;
        }
        state.absent = absent;
        self.become_quiet(&mut state, roster);
        drop((state, live));
        let request = Request::Quiet { vote: token.into(), last_index: status.last_index };
        let replies: Vec<_> = present.iter().map(|member| self.agrees(*member, &request)).collect();
        let group = self.clone();
        Some(async move {
            if futures::future::join_all(replies).await.contains(&false) {
                group.wake();
                group.send_heartbeat();
            }
        })
    }

    /// Makes this follower quiet if it follows that leader, has applied its whole log, and sees the leader's
    /// node as live, so that it would detect its failure.
    pub(crate) fn accept_quiet(&self, vote: wire::Vote, last_index: u64) -> bool {
        let Some(roster) = self.activity.roster.get() else { return false };
        let own = self.raft.metrics().borrow_watched().vote;
        let (applied, _) = self.applied_position();
        let live = roster.live();
        let agrees = wire::Vote::from(&own) == vote
            && applied.index == last_index
            && live.contains_key(&own.leader_id.node_id.node);
        if agrees {
            self.become_quiet(&mut self.activity.state(), roster);
        }
        agrees
    }

    fn become_quiet(&self, state: &mut State, roster: &Roster) {
        state.is_quiet = true;
        self.set_election_timer(false);
        roster.awake().remove(&self.range());
    }

    /// Wakes a quiet replica if the change in the live nodes affects it.
    pub(crate) fn follow_nodes(&self, before: &LiveNodes, now: &LiveNodes) {
        let has_changed = |member: &ReplicaId| before.get(&member.node) != now.get(&member.node);
        let leadership = self.leadership();
        let wakes = if leadership.token.is_some() {
            let (present, absent): (BTreeSet<_>, BTreeSet<_>) =
                self.other_members().into_iter().partition(|member| now.contains_key(&member.node));
            let wakes = present.iter().any(has_changed) || !leaves_quorum(&self.voters(), &absent);
            self.activity.state().absent.extend(absent);
            wakes
        } else {
            leadership.leader.as_ref().is_none_or(has_changed)
        };
        if wakes {
            self.wake();
        }
    }

    /// Wakes a quiet follower whose leader has stepped down. The leader's node may still be live, and its
    /// wake message lost.
    pub(crate) async fn check_leader(&self) {
        let vote = self.raft.metrics().borrow_watched().vote;
        let (leader, vote) = (vote.leader_id.node_id, wire::Vote::from(&vote));
        let leads = match leader == self.replica() {
            true => self.leads_by(vote),
            false => self.agrees(leader, &Request::Leads { vote }).await,
        };
        if !leads {
            self.wake();
        }
    }

    /// Whether this replica is the leader under that vote, and has not started a transfer.
    pub(crate) fn leads_by(&self, vote: wire::Vote) -> bool {
        let token = self.leadership().token.filter(|token| self.transfer_target(*token).is_none());
        token.map(wire::Vote::from) == Some(vote)
    }

    /// Wakes the other members, if this leader may have left them quiet. Unlike a heartbeat, this delays no
    /// election.
    pub(crate) fn wake_members(&self) {
        let state = self.activity.state();
        let was_quiet = state.is_quiet || state.woke.is_some();
        drop(state);
        if was_quiet && self.leadership().token.is_some() {
            self.other_members().into_iter().for_each(|member| self.wake_other(member));
        }
    }

    /// Wakes another replica on a live node. The message may be lost.
    pub(crate) fn wake_other(&self, other: ReplicaId) {
        if self.activity.roster.get().is_some_and(|roster| roster.live().contains_key(&other.node))
        {
            drop(self.agrees(other, &Request::Wake));
        }
    }

    /// Sends the request at once, and resolves with whether the replica agreed. No reply counts as a
    /// rejection.
    fn agrees(&self, other: ReplicaId, request: &Request) -> impl Future<Output = bool> + use<> {
        let (class, wait) = (Class::Heartbeat, self.settings().vote_timeout());
        let reply =
            self.network.peer(other, class).call(RPCTypes::AppendEntries, class, request, wait);
        async move { matches!(reply.await, Ok(Response::Agreed(true))) }
    }

    fn other_members(&self) -> BTreeSet<ReplicaId> {
        let mut members = self.configuration.borrow().members();
        members.remove(&self.replica());
        members
    }
}

fn leaves_quorum(voters: &BTreeSet<ReplicaId>, absent: &BTreeSet<ReplicaId>) -> bool {
    voters.difference(absent).count() * 2 > voters.len()
}
