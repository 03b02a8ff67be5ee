//! Closes one timestamp in many idle ranges, with one message for each peer. No task of a range runs, and none wakes.
//!
//! ```text
//!   entries applied here ─┐                  replicas that are   one list for each peer     a quorum with the leader
//!   pings of peers ───────┼─▶ newest commit ─▶ behind it ───────▶ "is this still the end?" ─▶ agrees: closed
//!   floors in use ────────┘                    in rotation
//! ```
//!
//! A session's write puts it ahead of every idle range. Without this job, each of them would need its leader for the
//! session's next sequential read. [`rule`] explains why the result is safe. An idle cluster sends nothing.

mod message;
mod rule;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use latitude_consensus::{Configuration, LeaderToken};
use latitude_consistency::{AppliedPosition, Closed, closed_up_to};
use latitude_types::{CommitTimestamp, NodeId, RangeId, ReplicaId, Timestamp};
use tokio::time::timeout;

use self::message::Questions;
use self::rule::{LogEnd, Tally, Witness};
use super::Replicas;
use super::closing::RoundRobin;
use crate::cluster::replica_choice::Distances;
use crate::replica::handle::Replica;

/// The most ranges in one pass.
const RANGES_MAX: usize = 512;
/// The most of them that were not read recently: 1,000 a second. That bounds the cost of a large, mostly idle cluster.
const UNREAD_MAX: usize = 150;

/// The questions about one replica.
#[derive(Default)]
pub(crate) struct Inquiry {
    /// The timestamp that a question in flight would close.
    in_flight: Timestamp,
    /// Whether the last question failed. The next one then goes to all voters, because the nearest one may lag.
    has_failed: bool,
}

/// A range that waits for the answers of peers.
struct Asked {
    handle: Replica,
    end: LogEnd,
    tally: Tally,
}

/// The step of [the job](super::closing) that closes a timestamp in the replicas that are behind the newest commit.
pub(super) fn closer(replicas: Arc<Replicas>) -> impl FnMut() {
    let mut rotation = Rotation::default();
    // The target and the count of opened replicas, when no replica was behind.
    let mut finished = None;
    move || {
        if !may_take_part(&replicas) {
            return;
        }
        let (opened, mut awake) = (replicas.opened(), replicas.awake());
        // No session depends on the meta range.
        awake.retain(|handle| handle.id() != RangeId::META);
        let target = target(&replicas, &awake);
        if finished == Some((target, opened)) {
            return;
        }
        let mut is_any_behind = false;
        awake.retain(|handle| handle.closed_timestamps.was_read_recently());
        let due = rotation.next(awake, replicas.all(), Replica::id, |handle| {
            let is_behind = handle.id() != RangeId::META && is_behind(handle, target);
            is_any_behind |= is_behind;
            is_behind && handle.inquiry.lock().in_flight < target
        });
        finished = (!is_any_behind).then_some((target, opened));
        ask(&replicas, due);
    }
}

/// A removed store may have lost a vote. An unsettled clock may be ahead of the one that this node's votes carry.
fn may_take_part(replicas: &Replicas) -> bool {
    !replicas.host.is_store_removed() && replicas.host.clock.is_settled()
}

/// The time that all replicas should reach. Also passes the newest entry of the awake replicas on to the peers.
fn target(replicas: &Replicas, awake: &[Replica]) -> Timestamp {
    let applied = awake.iter().map(|handle| handle.group.applied_position().1.time).max();
    let newest = replicas.cluster.peers.raise_newest_commit(applied.unwrap_or_default());
    let floor = replicas.shared.floors_in_use().get().highest().time;
    // A question closes the clock, so it could never reach a later target.
    newest.max(floor).min(replicas.host.clock.hybrid().peek())
}

/// A stored timestamp does not count, because sequential reads do not use it.
fn is_behind(handle: &Replica, target: Timestamp) -> bool {
    let (applied, last_commit_ts) = handle.group.applied_position();
    let complete = closed_up_to(last_commit_ts, handle.closed_timestamps.reached(applied));
    complete < CommitTimestamp { time: target, node: NodeId(u32::MAX) }
}

/// Shares a pass between the ranges that were read recently and the others.
#[derive(Default)]
struct Rotation {
    read: RoundRobin,
    unread: RoundRobin,
}

impl Rotation {
    /// Chooses the due replicas of one pass. All three lists are ordered by range.
    fn next<T>(
        &mut self,
        read: Vec<T>,
        all: Vec<T>,
        id: impl Fn(&T) -> RangeId + Copy,
        mut is_due: impl FnMut(&T) -> bool,
    ) -> Vec<T> {
        let mut due = self.read.next(read, RANGES_MAX - UNREAD_MAX, id, &mut is_due);
        due.sort_by_key(id);
        let is_left = |item: &T| due.binary_search_by_key(&id(item), id).is_err() && is_due(item);
        let unread = self.unread.next(all, UNREAD_MAX, id, is_left);
        due.extend(unread);
        due.sort_by_key(id);
        due
    }
}

/// Sends each peer its questions about the replicas that are idle here, and collects the answers in the background.
fn ask(replicas: &Arc<Replicas>, due: Vec<Replica>) {
    let Replicas { host, cluster, .. } = &**replicas;
    let requested_at = host.started.elapsed();
    // Unlike a new timestamp, this one cannot move the clock ahead if the physical clock is wrong.
    let (time, idle) = rule::survey(|| host.clock.hybrid().peek(), &due);
    let mut distances = BTreeMap::new();
    let mut distance = |node| *distances.entry(node).or_insert_with(|| cluster.distance(node));
    let (mut asked, mut by_peer) = (Vec::new(), BTreeMap::<NodeId, Vec<usize>>::new());
    for (handle, idle) in due.into_iter().zip(idle) {
        let Some(idle) = idle else { continue };
        let (tally, asks_all) = (Tally::new(&idle), handle.inquiry.lock().has_failed);
        let Some(peers) = tally.peers_to_ask(&mut distance, asks_all) else { continue };
        let range = Asked { handle, end: idle.end, tally };
        if range.tally.is_closed() {
            range.close(time, requested_at);
            continue;
        }
        range.handle.inquiry.lock().in_flight = time;
        peers.into_iter().for_each(|peer| by_peer.entry(peer).or_default().push(asked.len()));
        asked.push(range);
    }
    if asked.is_empty() {
        return;
    }

    let mut replies = FuturesUnordered::new();
    for (peer, places) in by_peer {
        let ends = places.iter().map(|at| (asked[*at].handle.id(), asked[*at].end)).collect();
        let reply = cluster.peers.ask_idle(peer, Questions { time, ends }.encode());
        let reply = timeout(cluster.liveness_timeout(), reply);
        replies.push(async move { (peer, places, reply.await) });
    }
    host.tasks.spawn("close idle ranges", async move {
        while let Some((peer, places, reply)) = replies.next().await {
            let Ok(Ok(reply)) = reply else { continue };
            for (at, agrees) in places.into_iter().zip(message::decode_answers(&reply)) {
                if agrees && asked[at].tally.count(peer) {
                    asked[at].close(time, requested_at);
                }
            }
        }
        for range in asked.iter().filter(|range| !range.tally.is_closed()) {
            *range.handle.inquiry.lock() = Inquiry { in_flight: Timestamp::ZERO, has_failed: true };
        }
    });
}

impl Asked {
    fn close(&self, time: Timestamp, requested_at: Duration) {
        assert!(self.tally.is_closed(), "only a quorum with the leader closes a timestamp");
        let at = AppliedPosition { term: self.end.leader.term, index: self.end.index };
        self.handle.closed_timestamps.learn(Closed { at, time, requested_at });
        // The replica had applied that entry before the question, so it can check INV-4 from now on.
        self.handle.group.rely_on_closed(time);
        self.handle.inquiry.lock().has_failed = false;
    }
}

/// Answers the questions of a peer.
pub(crate) fn answer(replicas: &Replicas, body: &[u8]) -> Result<Bytes, &'static str> {
    let Questions { time, ends } = Questions::decode(body).ok_or("the questions are malformed")?;
    let asked = ends.into_iter().map(|(range, end)| (replicas.get(range), end));
    let answers = rule::answer(|| replicas.host.clock.hybrid().peek(), time, asked);
    match may_take_part(replicas) {
        true => Ok(message::encode_answers(&answers)),
        false => Err("the node is starting, or its store was removed"),
    }
}

impl Witness for Replica {
    fn replica(&self) -> ReplicaId {
        self.group.replica()
    }

    fn is_proposer_idle(&self) -> bool {
        self.proposer.is_idle()
    }

    fn applied_end(&self) -> Option<LogEnd> {
        self.group.applied_log_end().map(|(leader, index)| LogEnd { leader, index })
    }

    fn has_vote_of(&self, leader: LeaderToken) -> bool {
        self.group.follows(leader)
    }

    fn leads_as(&self, leader: LeaderToken) -> bool {
        self.group.leadership().token == Some(leader)
    }

    fn configuration(&self) -> Arc<Configuration> {
        Arc::clone(&self.group.configuration().borrow())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::replica::closing::PASS_EVERY;

    fn ranges(count: u64) -> Vec<RangeId> {
        (1..=count).map(RangeId).collect()
    }

    /// The passes in which all ranges are visited, if they stay due and the first ones were read.
    fn passes(read: u64, count: u64) -> Vec<Vec<RangeId>> {
        let (mut rotation, mut passes) = (Rotation::default(), Vec::<Vec<RangeId>>::new());
        while BTreeSet::from_iter(passes.concat()).len() < count as usize {
            passes.push(rotation.next(ranges(read), ranges(count), |range| *range, |_| true));
        }
        assert!(passes.iter().all(|due| due.is_sorted_by(|one, next| one < next)));
        passes
    }

    #[test]
    fn a_thousand_unread_ranges_are_visited_each_second_and_more_cost_no_more() {
        assert_eq!(passes(0, UNREAD_MAX as u64).len(), 1);
        assert_eq!(PASS_EVERY * passes(0, 1_000).len() as u32, Duration::from_millis(1_050));
        assert!(passes(0, 3_844).iter().all(|due| due.len() == UNREAD_MAX));
    }

    #[test]
    fn read_ranges_come_first_but_starve_no_others() {
        let few = passes(64, 1_000);
        assert!(few.iter().all(|due| due.starts_with(&ranges(64)) && due.len() == 64 + UNREAD_MAX));

        let many = passes(1_000, 2_000);
        assert!(many.iter().all(|due| due.len() == RANGES_MAX));
        assert!(ranges(1_000).iter().all(|range| many[..3].concat().contains(range)));
        assert!(many.len() <= 2_000_usize.div_ceil(UNREAD_MAX), "{} passes", many.len());
    }

    #[test]
    fn ranges_that_are_not_due_are_skipped() {
        let is_due = |range: &RangeId| range.0.is_multiple_of(500);
        let due = Rotation::default().next(Vec::new(), ranges(1_000), |range| *range, is_due);
        assert_eq!(due, [RangeId(500), RangeId(1_000)]);
    }
}
