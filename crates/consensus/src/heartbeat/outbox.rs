//! Collects the heartbeats that are due for each node, sends them as one message, and records the replies.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use latitude_types::{NodeId, RangeId, ReplicaId};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until, timeout};

use super::{ALL_RANGES, Heartbeat};
use crate::group::Group;
use crate::registry::Registry;
use crate::replication::network::Class;
use crate::types::{LeaderToken, LogId, Vote};
use crate::wire;

/// The time between two messages to a node that carry only commit indexes, under load. Followers apply the entries of
/// that time as one batch.
const COMMITS_EVERY: Duration = Duration::from_millis(30);
/// That time if more than [`FEW_RANGES`] have a commit. Each then has fewer entries, and an apply costs about as much for
/// one entry as for several.
const MANY_COMMITS_EVERY: Duration = Duration::from_millis(100);
const FEW_RANGES: usize = 8;
/// Commit indexes leave earlier once no new one has been added for this long, because the batch is then complete.
const COMMITS_PAUSE: Duration = Duration::from_millis(10);
/// While a message is in flight, reads wait for its reply, but at most for this fraction of a round trip ...
const ROUNDS_PER_ROUND_TRIP: u32 = 4;
/// ... or for this time, if that is longer.
const ROUND_SPACING_MIN: Duration = Duration::from_millis(1);

/// An unsent heartbeat from a leader to one follower.
#[derive(Clone, Copy)]
pub(crate) struct Due {
    pub(crate) range: RangeId,
    pub(crate) follower: ReplicaId,
    pub(crate) leadership: LeaderToken,
    pub(crate) commit: Option<LogId>,
}

/// The unsent heartbeats of a node's leaders.
#[derive(Default)]
pub(crate) struct Outbox {
    peers: Mutex<BTreeMap<NodeId, Peer>>,
    /// Signals that a message may have become due.
    changed: Notify,
}

/// The unsent heartbeats for one node.
#[derive(Default)]
struct Peer {
    /// Reads wait for these.
    reads: BTreeMap<RangeId, Due>,
    /// The number of reads that wait.
    readers: usize,
    /// These only carry a commit index.
    commits: BTreeMap<RangeId, Due>,
    /// These join `commits` at `deferred_until`, the end of a busy node's period.
    deferred: BTreeMap<RangeId, Due>,
    deferred_until: Option<Instant>,
    /// The number of messages in flight for reads.
    rounds: usize,
    last_round: Option<Instant>,
    last_commits: Option<Instant>,
    /// When the last commit index was added.
    last_added: Option<Instant>,
    /// A recent minimum of the round trips of periodic heartbeats.
    round_trip: Duration,
}

/// The reason for a message.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    Periodic,
    Reads,
    Commits,
}

/// Adds a heartbeat, unless its range has a later one.
fn keep_latest(all: &mut BTreeMap<RangeId, Due>, due: Due) {
    let known = all.entry(due.range).or_insert(due);
    if (known.leadership, known.commit) <= (due.leadership, due.commit) {
        *known = due;
    }
}

impl Peer {
    /// Makes the deferred commit indexes due, if their time has come.
    fn release_deferred(&mut self, now: Instant) {
        if self.deferred_until.take_if(|until| *until <= now).is_some() {
            for due in std::mem::take(&mut self.deferred).into_values() {
                keep_latest(&mut self.commits, due);
            }
            self.last_commits = None;
        }
    }

    /// The time at which the next message for this purpose may leave, if it has any heartbeats.
    fn due(&self, purpose: Purpose, now: Instant) -> Option<Instant> {
        let after = |last: Option<Instant>, pause| last.map_or(now, |last| last + pause);
        match purpose {
            Purpose::Reads if !self.reads.is_empty() => {
                let spacing = (self.round_trip / ROUNDS_PER_ROUND_TRIP).max(ROUND_SPACING_MIN);
                Some(after(self.last_round.filter(|_| self.rounds > 0), spacing))
            }
            Purpose::Commits if !self.commits.is_empty() => {
                let complete = after(self.last_added, COMMITS_PAUSE);
                let every = if self.commits.len() > FEW_RANGES {
                    MANY_COMMITS_EVERY
                } else {
                    COMMITS_EVERY
                };
                Some(after(self.last_commits, every).min(complete))
            }
            _ => None,
        }
    }
}

impl Outbox {
    /// Sends a heartbeat that leaves after this call, for a read.
    pub(crate) fn send_for_read(&self, due: Due) {
        let mut peers = self.peers.lock();
        let peer = peers.entry(due.follower.node).or_default();
        peer.readers += 1;
        self.add(&mut peer.reads, due);
    }

    /// Sends a commit index within [`MANY_COMMITS_EVERY`].
    pub(crate) fn send_commit(&self, due: Due) {
        let mut peers = self.peers.lock();
        let peer = peers.entry(due.follower.node).or_default();
        peer.last_added = Some(Instant::now());
        self.add(&mut peer.commits, due);
    }

    /// Sends a commit index at `until`, or with those that are already deferred.
    pub(crate) fn defer_commit(&self, due: Due, until: Instant) {
        let mut peers = self.peers.lock();
        let peer = peers.entry(due.follower.node).or_default();
        peer.deferred_until.get_or_insert(until);
        self.add(&mut peer.deferred, due);
    }

    /// Whether a commit index of the range is deferred for this node.
    pub(crate) fn defers(&self, node: NodeId, range: RangeId) -> bool {
        self.peers.lock().get(&node).is_some_and(|peer| peer.deferred.contains_key(&range))
    }

    fn add(&self, all: &mut BTreeMap<RangeId, Due>, due: Due) {
        if all.is_empty() {
            self.changed.notify_one();
        }
        keep_latest(all, due);
    }

    /// Sends the unsent commit indexes of a range at once.
    pub(crate) fn hurry(&self, range: RangeId) {
        for peer in self.peers.lock().values_mut() {
            if let Some(due) = peer.deferred.remove(&range) {
                keep_latest(&mut peer.commits, due);
            }
            if peer.commits.contains_key(&range) {
                peer.last_commits = None;
                self.changed.notify_one();
            }
        }
    }

    /// Sorts replicas by the round trip to their nodes. All ranges get the same order, so their reads share messages.
    pub(crate) fn sort_by_distance(&self, replicas: &mut [ReplicaId]) {
        let peers = self.peers.lock();
        replicas.sort_by_key(|replica| peers.get(&replica.node).map(|peer| peer.round_trip));
    }

    /// Takes the messages that are due. Also returns the time at which the next one is.
    fn take_due(&self) -> (Vec<(Purpose, Vec<Due>)>, Option<Instant>) {
        let (now, mut messages, mut next) = (Instant::now(), Vec::new(), None::<Instant>);
        for peer in self.peers.lock().values_mut() {
            peer.release_deferred(now);
            next = next.into_iter().chain(peer.deferred_until).min();
            for purpose in [Purpose::Reads, Purpose::Commits] {
                let Some(due) = peer.due(purpose, now) else { continue };
                if now < due {
                    next = Some(next.map_or(due, |next| next.min(due)));
                    continue;
                }
                let taken = if purpose == Purpose::Reads {
                    (peer.rounds, peer.readers, peer.last_round) = (peer.rounds + 1, 0, Some(now));
                    &mut peer.reads
                } else {
                    peer.last_commits = Some(now);
                    &mut peer.commits
                };
                messages.push((purpose, std::mem::take(taken).into_values().collect()));
            }
        }
        (messages, next)
    }

    /// Whether several reads wait, so that more are probably about to arrive.
    fn has_many_readers(&self) -> bool {
        self.peers.lock().values().any(|peer| peer.readers > 1)
    }

    /// Records the end of a message. `took` is `None` if it failed.
    fn completed(&self, node: NodeId, purpose: Purpose, took: Option<Duration>) {
        let mut peers = self.peers.lock();
        let peer = peers.entry(node).or_default();
        match (purpose, took) {
            (Purpose::Reads, _) => peer.rounds -= 1,
            (Purpose::Periodic, Some(took)) if peer.round_trip.is_zero() => peer.round_trip = took,
            // A slow reply indicates a busy machine, not a long distance.
            (Purpose::Periodic, Some(took)) => {
                peer.round_trip = took.min(peer.round_trip + peer.round_trip / 8);
            }
            _ => {}
        }
    }
}

impl Group {
    /// Whether this replica still works as the leader. Otherwise the range needs an election, which each heartbeat
    /// would delay. A Raft task that waits for the disk cannot report that itself.
    pub(crate) fn may_send_heartbeats(&self, leadership: LeaderToken) -> bool {
        let vote = Vote { leader_id: leadership.leader_id(), committed: true };
        self.log.vote_and_last().0 == Some(vote)
            && !self.log.is_stalled(self.settings().election_timeout_min)
            && self.transfer_target(leadership).is_none()
    }
}

impl Registry {
    /// Sends the heartbeats for reads and commits when they are due. Never returns.
    pub(crate) async fn run_outbox(&self) {
        let outbox = &self.roster().outbox;
        let mut in_flight = FuturesUnordered::new();
        loop {
            if outbox.has_many_readers() {
                tokio::task::yield_now().await;
            }
            let (messages, next) = outbox.take_due();
            in_flight
                .extend(messages.into_iter().map(|(why, due)| self.send_heartbeats(why, &due)));
            tokio::select! {
                biased;
                Some(()) = in_flight.next() => {}
                () = outbox.changed.notified() => {}
                () = sleep_until(next.unwrap_or_else(Instant::now)), if next.is_some() => {}
            }
        }
    }

    /// Sends heartbeats for one node at once. The future records the replies.
    pub(crate) fn send_heartbeats(&self, purpose: Purpose, due: &[Due]) -> BoxFuture<'static, ()> {
        let (mut heartbeats, mut senders) = (Vec::new(), Vec::new());
        for &Due { range, follower, leadership, commit } in due {
            let Some(group) = self.shared(range) else { continue };
            if !group.may_send_heartbeats(leadership) {
                group.network.acks.record_rejection(leadership, follower);
                continue;
            }
            let (generation, commit) = (follower.generation, commit.as_ref().map(Into::into));
            heartbeats.push(Heartbeat { range, generation, vote: leadership.into(), commit });
            senders.push((group.network.acks.sending(), group, follower, leadership));
        }
        let node = due.first().map(|due| due.follower.node).unwrap_or_default();
        let call = senders.first().map(|(_, group, ..)| {
            let to = ReplicaId { node, ..ReplicaId::default() };
            let body = wire::encode(&heartbeats).into();
            let reply = group.network.transport.call(to, ALL_RANGES, Class::Heartbeat, body);
            timeout(group.settings().election_timeout_min, reply)
        });
        let (roster, began) = (Arc::clone(self.roster()), Instant::now());
        async move {
            let reply = match call {
                Some(call) => call.await.ok().and_then(Result::ok),
                None => None,
            };
            let accepted = reply.and_then(|reply| wire::decode::<Vec<bool>>(&reply).ok());
            roster.outbox.completed(node, purpose, accepted.as_ref().map(|_| began.elapsed()));
            let mut accepted = accepted.into_iter().flatten();
            let Some((_, first, ..)) = senders.first() else { return };
            let patience = first.network.append_patience(node);
            for (sent, group, follower, leadership) in senders {
                let acks = &group.network.acks;
                match accepted.next() {
                    Some(true) => acks.record_shared(leadership, follower, sent, patience),
                    _ => acks.record_rejection(leadership, follower),
                }
            }
        }
        .boxed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The milliseconds between messages, while each range commits an entry in every millisecond.
    async fn commit_interval(ranges: u64) -> u128 {
        let (outbox, replica, mut sent) = (Outbox::default(), ReplicaId::default(), Vec::new());
        while sent.len() < 2 {
            for range in (0..ranges).map(RangeId) {
                let leadership = LeaderToken { term: 1, replica };
                outbox.send_commit(Due { range, follower: replica, leadership, commit: None });
            }
            sent.extend(outbox.take_due().0.iter().map(|_| Instant::now()));
            tokio::time::advance(Duration::from_millis(1)).await;
        }
        (sent[1] - sent[0]).as_millis()
    }

    #[tokio::test(start_paused = true)]
    async fn many_busy_ranges_batch_their_commits_for_longer() {
        assert_eq!([commit_interval(8).await, commit_interval(9).await], [30, 100]);
    }
}
