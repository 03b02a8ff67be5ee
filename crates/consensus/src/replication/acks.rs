//! Tracks the last message of this leadership that each voter acknowledged. Leases and read indexes depend on
//! it.
//!
//! ```text
//!   sent at t ──▶ voter receives it at ≥ t, and votes for no other replica for a lease ──▶ ack: counts from t
//! ```
//!
//! openraft tracks these times too, but it also counts the replies that our network gives locally. Every check of the
//! leadership therefore uses the replies of the voters, each with the send time and the ticket of its own request.
//!
//! A [shared heartbeat](crate::heartbeat) confirms the leader too, but the voter promises nothing with its reply.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use latitude_probe::InjectedBug;
use latitude_types::ReplicaId;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::quiet::is_within;
use crate::types::LeaderToken;

/// A sequence number that orders the messages that this replica sends and the reads that it starts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Ticket(u64);

/// The time and the ticket at which a message was sent.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sent {
    at: Instant,
    ticket: Ticket,
}

/// The acknowledgements of one replica's latest leadership. Clones share them.
#[derive(Clone)]
pub(crate) struct Acks {
    latest: Arc<Mutex<Latest>>,
    tickets: Arc<AtomicU64>,
    /// Signals each new acknowledgement.
    recorded: watch::Sender<()>,
}

#[derive(Default)]
struct Latest {
    leadership: Option<LeaderToken>,
    replicas: BTreeMap<ReplicaId, Acked>,
}

/// The messages that one replica has acknowledged.
#[derive(Clone, Copy, Default)]
struct Acked {
    /// The last message of any kind.
    last: Option<Sent>,
    /// When the last append was sent.
    append: Option<Instant>,
    /// When the last shared heartbeat was sent. `None` after a rejection.
    shared: Option<Instant>,
    /// While appends are unanswered: the time since which there has been no reply, and the ticket of the last one.
    awaited: Option<(Instant, Ticket)>,
}

impl Acked {
    fn advance(&mut self, sent: Sent) {
        if self.last.is_none_or(|last| last.ticket < sent.ticket) {
            self.last = Some(sent);
        }
    }
}

impl Latest {
    fn get(&self, leadership: LeaderToken, replica: ReplicaId) -> Acked {
        let acked = self.replicas.get(&replica).filter(|_| self.leadership == Some(leadership));
        acked.copied().unwrap_or_default()
    }

    /// Changes the state of a replica, unless a later leadership has begun.
    fn update(
        &mut self,
        leadership: LeaderToken,
        replica: ReplicaId,
        change: impl FnOnce(&mut Acked),
    ) {
        if self.leadership < Some(leadership) {
            *self = Self { leadership: Some(leadership), replicas: BTreeMap::new() };
        }
        if self.leadership == Some(leadership) {
            change(self.replicas.entry(replica).or_default());
        }
    }
}

impl Default for Acks {
    fn default() -> Self {
        Self { latest: Arc::default(), tickets: Arc::default(), recorded: watch::Sender::new(()) }
    }
}

impl Acks {
    /// The next ticket. Tickets are unique, so they order events that have the same clock reading.
    pub(crate) fn ticket(&self) -> Ticket {
        Ticket(self.tickets.fetch_add(1, Ordering::SeqCst))
    }

    /// Call this before a message is sent, so that the promise in its reply starts after the returned time.
    pub(crate) fn sending(&self) -> Sent {
        Sent { at: Instant::now(), ticket: self.ticket() }
    }

    /// Like [`Self::sending`], for an append to `replica`.
    pub(crate) fn sending_append(&self, leadership: LeaderToken, replica: ReplicaId) -> Sent {
        let sent = self.sending();
        self.lock().update(leadership, replica, |acked| {
            acked.awaited = Some((acked.awaited.map_or(sent.at, |(since, _)| since), sent.ticket));
        });
        sent
    }

    /// Records that `replica` replied to an append of this leadership without reporting a higher vote.
    pub(crate) fn record(&self, leadership: LeaderToken, replica: ReplicaId, sent: Sent) {
        self.change(leadership, replica, |acked| {
            acked.append = acked.append.max(Some(sent.at));
            let later = acked.awaited.filter(|(_, last)| *last > sent.ticket);
            acked.awaited = later.map(|(_, last)| (Instant::now(), last));
            acked.advance(sent);
        });
    }

    /// Records that `replica` accepted a shared heartbeat.
    ///
    /// A replica whose disk hangs accepts them too. So the reply counts as a rejection if an append had been waiting for
    /// longer than `patience`.
    pub(crate) fn record_shared(
        &self,
        leadership: LeaderToken,
        replica: ReplicaId,
        sent: Sent,
        patience: Duration,
    ) {
        self.change(leadership, replica, |acked| {
            if acked.awaited.is_some_and(|(since, _)| sent.at.duration_since(since) > patience) {
                acked.shared = None;
            } else {
                acked.shared = acked.shared.max(Some(sent.at));
                acked.advance(sent);
            }
        });
    }

    /// Records that a shared heartbeat to `replica` was rejected or has failed.
    pub(crate) fn record_rejection(&self, leadership: LeaderToken, replica: ReplicaId) {
        self.change(leadership, replica, |acked| acked.shared = None);
    }

    fn change(&self, leadership: LeaderToken, replica: ReplicaId, change: impl FnOnce(&mut Acked)) {
        self.lock().update(leadership, replica, change);
        self.recorded.send_replace(());
    }

    /// When the last shared heartbeat to `replica` was sent. `None` unless the replica accepted it.
    pub(crate) fn last_shared(
        &self,
        leadership: LeaderToken,
        replica: ReplicaId,
    ) -> Option<Instant> {
        self.lock().get(leadership, replica).shared
    }

    /// When the last message was sent that `replica` has acknowledged.
    pub(crate) fn last(&self, leadership: LeaderToken, replica: ReplicaId) -> Option<Instant> {
        self.lock().get(leadership, replica).last.map(|sent| sent.at)
    }

    /// Whether a quorum of every one of `configs` has acknowledged an append of this leadership sent less than
    /// `age_max` ago, and so has promised its lease. The leader counts itself.
    pub(crate) fn hold_lease(
        &self,
        leadership: LeaderToken,
        configs: &[BTreeSet<ReplicaId>],
        age_max: Duration,
    ) -> bool {
        self.has_quorum(leadership, configs, |acked| is_within(acked.append, age_max))
    }

    /// Like [`Self::hold_lease`], for messages of any kind.
    pub(crate) fn are_fresh(
        &self,
        leadership: LeaderToken,
        configs: &[BTreeSet<ReplicaId>],
        age_max: Duration,
    ) -> bool {
        self.has_quorum(leadership, configs, |acked| {
            is_within(acked.last.map(|sent| sent.at), age_max)
        })
    }

    /// The age of the last message that a quorum of every one of `configs` has acknowledged.
    pub(crate) fn since_quorum(
        &self,
        leadership: LeaderToken,
        configs: &[BTreeSet<ReplicaId>],
    ) -> Option<Duration> {
        let (now, latest) = (Instant::now(), self.lock());
        let of_quorum = |voters: &BTreeSet<ReplicaId>| {
            let last = |voter: &ReplicaId| match *voter == leadership.replica {
                true => Some(now),
                false => latest.get(leadership, *voter).last.map(|sent| sent.at),
            };
            let mut times: Vec<_> = voters.iter().map(last).collect();
            times.sort_unstable();
            times.into_iter().nth_back(voters.len() / 2).flatten()
        };
        configs.iter().map(of_quorum).min().flatten().map(|at| now - at)
    }

    /// Whether the voters that accept shared heartbeats are a quorum of every one of `configs`.
    pub(crate) fn quorum_shares(
        &self,
        leadership: LeaderToken,
        configs: &[BTreeSet<ReplicaId>],
    ) -> bool {
        self.has_quorum(leadership, configs, |acked| acked.shared.is_some())
    }

    /// Whether a quorum of every one of `configs` has acknowledged a message of this leadership that was sent after
    /// `ticket`.
    pub(crate) fn confirm(
        &self,
        leadership: LeaderToken,
        configs: &[BTreeSet<ReplicaId>],
        ticket: Ticket,
    ) -> bool {
        self.has_quorum(leadership, configs, |acked| {
            acked.last.is_some_and(|sent| sent.ticket > ticket)
        })
    }

    /// Calls `find` at once and after each reply, until it returns a value.
    pub(crate) async fn wait_for<T>(&self, find: impl Fn() -> Option<T>) -> T {
        let mut recorded = self.recorded.subscribe();
        loop {
            if let Some(found) = find() {
                return found;
            }
            // This cannot fail, because `self` holds the sender.
            let _ = recorded.changed().await;
        }
    }

    /// Resolves once the acknowledgements [confirm](Self::confirm) the leader.
    pub(crate) async fn confirmed(
        &self,
        leadership: LeaderToken,
        configs: &[BTreeSet<ReplicaId>],
        ticket: Ticket,
    ) {
        self.wait_for(|| self.confirm(leadership, configs, ticket).then_some(())).await;
    }

    /// The replicas that have acknowledged a message of this leadership that was sent after `ticket`.
    pub(crate) fn acked_after(&self, leadership: LeaderToken, ticket: Ticket) -> Vec<ReplicaId> {
        let latest = self.lock();
        let is_after = |replica: &ReplicaId| {
            latest.get(leadership, *replica).last.is_some_and(|sent| sent.ticket > ticket)
        };
        latest.replicas.keys().copied().filter(is_after).collect()
    }

    fn has_quorum(
        &self,
        leadership: LeaderToken,
        configs: &[BTreeSet<ReplicaId>],
        counts: impl Fn(&Acked) -> bool,
    ) -> bool {
        let latest = self.lock();
        let acknowledged = |voter: &&ReplicaId| {
            **voter == leadership.replica || counts(&latest.get(leadership, **voter))
        };
        if InjectedBug::LearnerCounted.is_on() {
            let all: BTreeSet<_> = latest.replicas.keys().chain([&leadership.replica]).collect();
            let count = all.iter().filter(|replica| acknowledged(replica)).count();
            return configs.iter().all(|voters| count > voters.len() / 2);
        }
        !configs.is_empty()
            && configs
                .iter()
                .all(|voters| voters.iter().filter(acknowledged).count() > voters.len() / 2)
    }

    fn lock(&self) -> MutexGuard<'_, Latest> {
        self.latest.lock()
    }
}

#[cfg(test)]
mod tests {
    use latitude_types::{Generation, NodeId};

    use super::*;

    const AGE: Duration = Duration::from_millis(100);

    fn replica(node: u32) -> ReplicaId {
        ReplicaId { node: NodeId(node), generation: Generation(1) }
    }

    fn leadership(term: u64) -> LeaderToken {
        LeaderToken { term, replica: replica(1) }
    }

    fn voters(nodes: std::ops::RangeInclusive<u32>) -> BTreeSet<ReplicaId> {
        nodes.map(replica).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn a_quorum_counts_from_when_its_messages_were_sent() {
        let acks = Acks::default();
        let sent = acks.sending();
        assert!(!acks.hold_lease(leadership(1), &[voters(1..=3)], AGE), "only itself");
        tokio::time::advance(AGE / 2).await;
        acks.record(leadership(1), replica(2), sent);
        assert!(acks.hold_lease(leadership(1), &[voters(1..=3)], AGE));
        assert!(!acks.hold_lease(leadership(1), &[voters(1..=5)], AGE), "two of five");
        tokio::time::advance(AGE / 2).await;
        assert!(
            !acks.hold_lease(leadership(1), &[voters(1..=3)], AGE),
            "the age counts from the send time"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_late_reply_does_not_shorten_the_lease() {
        let acks = Acks::default();
        let early = acks.sending();
        tokio::time::advance(AGE).await;
        acks.record(leadership(1), replica(2), acks.sending());
        acks.record(leadership(1), replica(2), early);
        assert!(acks.hold_lease(leadership(1), &[voters(1..=3)], AGE));
    }

    #[tokio::test(start_paused = true)]
    async fn acknowledgements_count_only_for_their_own_leadership() {
        let acks = Acks::default();
        acks.record(leadership(1), replica(2), acks.sending());
        assert!(!acks.hold_lease(leadership(2), &[voters(1..=3)], AGE));
        acks.record(leadership(2), replica(3), acks.sending());
        acks.record(leadership(1), replica(2), acks.sending());
        assert!(acks.hold_lease(leadership(2), &[voters(1..=3)], AGE));
        assert!(!acks.hold_lease(leadership(1), &[voters(1..=3)], AGE));
    }

    #[tokio::test(start_paused = true)]
    async fn while_voters_change_a_quorum_of_both_configurations_is_needed() {
        let acks = Acks::default();
        acks.record(leadership(1), replica(2), acks.sending());
        let after = [1, 4, 5].map(replica).into();
        assert!(!acks.hold_lease(leadership(1), &[voters(1..=3), after], AGE));
        let after = [1, 2, 5].map(replica).into();
        assert!(acks.hold_lease(leadership(1), &[voters(1..=3), after], AGE));
    }

    /// Time is paused here: a message that was sent before the read began is still distinguished from a later one.
    #[tokio::test(start_paused = true)]
    async fn a_read_is_confirmed_by_messages_that_were_sent_after_it_began() {
        let acks = Acks::default();
        let before = acks.sending();
        let ticket = acks.ticket();
        let configs = [voters(1..=3)];
        let confirmed = acks.confirmed(leadership(1), &configs, ticket);
        tokio::pin!(confirmed);
        for (voter, sent) in [(2, before), (3, before)] {
            acks.record(leadership(1), replica(voter), sent);
        }
        assert!(acks.acked_after(leadership(1), ticket).is_empty());
        assert!(futures::poll!(&mut confirmed).is_pending(), "sent before the read began");
        // A learner, and a voter that follows another leadership.
        acks.record(leadership(1), replica(4), acks.sending());
        acks.record(leadership(0), replica(3), acks.sending());
        assert!(futures::poll!(&mut confirmed).is_pending());
        acks.record(leadership(1), replica(3), acks.sending());
        assert!(futures::poll!(&mut confirmed).is_ready());
        assert_eq!(acks.acked_after(leadership(1), ticket), [replica(3), replica(4)]);
    }

    #[tokio::test(start_paused = true)]
    async fn the_age_of_a_quorum_is_that_of_its_oldest_member_in_any_configuration() {
        let acks = Acks::default();
        let since = |configs: &[_]| acks.since_quorum(leadership(1), configs);
        assert_eq!(since(&[voters(1..=1)]), Some(Duration::ZERO));
        assert_eq!(since(&[voters(1..=3)]), None);
        for voter in [2, 3] {
            acks.record_shared(leadership(1), replica(voter), acks.sending(), AGE);
            tokio::time::advance(AGE).await;
        }
        assert_eq!(since(&[voters(1..=3)]), Some(AGE));
        assert_eq!(since(&[voters(1..=3), voters(1..=4)]), Some(2 * AGE));
        assert_eq!(since(&[voters(1..=3), voters(3..=5)]), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_shared_heartbeat_does_not_count_while_the_last_append_is_overdue() {
        let (acks, leader, follower) = (Acks::default(), leadership(1), replica(2));
        let [first, second] = [(); 2].map(|()| acks.sending_append(leader, follower));
        for (answered, counts) in [(first, false), (second, true)] {
            acks.record(leader, follower, answered);
            tokio::time::advance(2 * AGE).await;
            acks.record_shared(leader, follower, acks.sending(), AGE);
            assert_eq!(acks.last_shared(leader, follower).is_some(), counts);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_group_of_one_confirms_itself() {
        let acks = Acks::default();
        acks.confirmed(leadership(1), &[voters(1..=1)], acks.ticket()).await;
    }
}
