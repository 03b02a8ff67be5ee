//! Tracks the last message of this leadership that each voter acknowledged. Leases and read indexes depend on
//! it.
//!
//! ```text
//!   sent at t ──▶ voter receives it at ≥ t, and votes for no other replica for a lease ──▶ ack: counts from t
//! ```
//!
//! openraft tracks these times too, but it counts one reply for every request in flight that ends at the same
//! entry (`InflightAppendQueue::drain_acked` of alpha.37). Our replication streams have many requests in
//! flight. A request without entries, which only carries the commit index, ends at the same entry as the
//! previous one, so it would count as acknowledged even if it is lost. Every check of the leadership
//! therefore uses the replies as the network delivers them, each with the send time and the ticket of its own
//! request.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use latitude_probe::InjectedBug;
use latitude_types::ReplicaId;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use tokio::time::Instant;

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
    /// The last acknowledged message to each replica.
    sent: BTreeMap<ReplicaId, Sent>,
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

    /// Records that `replica` replied to a message of this leadership without reporting a higher vote.
    pub(crate) fn record(&self, leadership: LeaderToken, replica: ReplicaId, sent: Sent) {
        let mut latest = self.lock();
        if latest.leadership < Some(leadership) {
            *latest = Latest { leadership: Some(leadership), sent: BTreeMap::new() };
        }
        if latest.leadership == Some(leadership) {
            let last = latest.sent.entry(replica).or_insert(sent);
            if last.ticket < sent.ticket {
                *last = sent;
            }
        }
        drop(latest);
        self.recorded.send_replace(());
    }

    /// Whether a quorum of every one of `configs` has acknowledged a message of this leadership sent less
    /// than `age_max` ago. The leader counts itself.
    pub(crate) fn are_fresh(
        &self,
        leadership: LeaderToken,
        configs: &[BTreeSet<ReplicaId>],
        age_max: Duration,
    ) -> bool {
        let now = Instant::now();
        self.has_quorum(leadership, configs, |sent| now < sent.at + age_max)
    }

    /// Resolves once a quorum of every one of `configs` has acknowledged a message of this leadership that
    /// was sent after `ticket`.
    pub(crate) async fn confirmed(
        &self,
        leadership: LeaderToken,
        configs: &[BTreeSet<ReplicaId>],
        ticket: Ticket,
    ) {
        let mut recorded = self.recorded.subscribe();
        while !self.has_quorum(leadership, configs, |sent| sent.ticket > ticket) {
            // This cannot fail, because `self` holds the sender.
            let _ = recorded.changed().await;
        }
    }

    /// The replicas that have acknowledged a message of this leadership that was sent after `ticket`.
    pub(crate) fn acked_after(&self, leadership: LeaderToken, ticket: Ticket) -> Vec<ReplicaId> {
        let latest = self.lock();
        let of_this = latest.sent.iter().filter(|_| latest.leadership == Some(leadership));
        of_this.filter(|(_, sent)| sent.ticket > ticket).map(|(replica, _)| *replica).collect()
    }

    /// The smallest set of other voters that forms a quorum with the leader, chosen from those that
    /// acknowledged a message sent less than `age_max` ago. `None`: there are too few, or the voters are
    /// changing.
    pub(crate) fn prompt_quorum(
        &self,
        leadership: LeaderToken,
        configs: &[BTreeSet<ReplicaId>],
        age_max: Duration,
    ) -> Option<BTreeSet<ReplicaId>> {
        let [voters] = configs else { return None };
        let needed = voters.len() / 2 + 1 - usize::from(voters.contains(&leadership.replica));
        let (now, latest) = (Instant::now(), self.lock());
        let of_this = latest.sent.iter().filter(|_| latest.leadership == Some(leadership));
        let mut prompt: Vec<_> = of_this
            .filter(|(voter, sent)| voters.contains(voter) && now < sent.at + age_max)
            .collect();
        prompt.sort_by_key(|(_, sent)| Reverse(sent.ticket));
        Some(prompt.get(..needed)?.iter().map(|(voter, _)| **voter).collect())
    }

    fn has_quorum(
        &self,
        leadership: LeaderToken,
        configs: &[BTreeSet<ReplicaId>],
        counts: impl Fn(&Sent) -> bool,
    ) -> bool {
        let latest = self.lock();
        let acknowledged = |voter: &&ReplicaId| {
            **voter == leadership.replica
                || latest.leadership == Some(leadership)
                    && latest.sent.get(voter).is_some_and(&counts)
        };
        if InjectedBug::LearnerCounted.is_on() {
            let all: BTreeSet<_> = latest.sent.keys().chain([&leadership.replica]).collect();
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
        assert!(!acks.are_fresh(leadership(1), &[voters(1..=3)], AGE), "only itself");
        tokio::time::advance(AGE / 2).await;
        acks.record(leadership(1), replica(2), sent);
        assert!(acks.are_fresh(leadership(1), &[voters(1..=3)], AGE));
        assert!(!acks.are_fresh(leadership(1), &[voters(1..=5)], AGE), "two of five");
        tokio::time::advance(AGE / 2).await;
        assert!(
            !acks.are_fresh(leadership(1), &[voters(1..=3)], AGE),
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
        assert!(acks.are_fresh(leadership(1), &[voters(1..=3)], AGE));
    }

    #[tokio::test(start_paused = true)]
    async fn acknowledgements_count_only_for_their_own_leadership() {
        let acks = Acks::default();
        acks.record(leadership(1), replica(2), acks.sending());
        assert!(!acks.are_fresh(leadership(2), &[voters(1..=3)], AGE));
        acks.record(leadership(2), replica(3), acks.sending());
        acks.record(leadership(1), replica(2), acks.sending());
        assert!(acks.are_fresh(leadership(2), &[voters(1..=3)], AGE));
        assert!(!acks.are_fresh(leadership(1), &[voters(1..=3)], AGE));
    }

    #[tokio::test(start_paused = true)]
    async fn while_voters_change_a_quorum_of_both_configurations_is_needed() {
        let acks = Acks::default();
        acks.record(leadership(1), replica(2), acks.sending());
        let after = [1, 4, 5].map(replica).into();
        assert!(!acks.are_fresh(leadership(1), &[voters(1..=3), after], AGE));
        let after = [1, 2, 5].map(replica).into();
        assert!(acks.are_fresh(leadership(1), &[voters(1..=3), after], AGE));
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
    async fn a_group_of_one_confirms_itself() {
        let acks = Acks::default();
        acks.confirmed(leadership(1), &[voters(1..=1)], acks.ticket()).await;
    }
}
