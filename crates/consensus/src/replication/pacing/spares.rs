//! Gives all ranges of a node the same periods and the same ranking of peers, so that they choose the same spare
//! followers and send their batches together.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use latitude_types::{NodeId, RangeId};
use parking_lot::Mutex;
use tokio::time::Instant;

/// The longest rest of a follower.
const PERIOD: Duration = Duration::from_millis(100);
/// A busy node proposes this many entries in a period for each range of the minimum. Fewer leave little to batch.
const ENTRIES_PER_RANGE: usize = 3;
/// A node stays busy for this long, so that a short dip of the load changes nothing.
const BUSY_FOR: Duration = Duration::from_millis(300);
/// A peer leaves the ranking after this time without a reply.
const RANKED_FOR: Duration = Duration::from_secs(1);

/// The load of a node's leaders, and the latencies of their followers.
pub struct Spares(Mutex<State>);

#[derive(Default)]
struct State {
    ranges_min: usize,
    batching_pause: Duration,
    period: Option<Arc<Period>>,
    /// The ranges with an entry in this period, up to `ranges_min`.
    ranges: BTreeSet<RangeId>,
    entries: usize,
    busy_until: Option<Instant>,
    peers: BTreeMap<NodeId, Replies>,
    batches: u64,
    batched_entries: u64,
}

/// The replies of one peer to appends with entries.
#[derive(Default)]
struct Replies {
    /// The number of replies in this period, and their total latency.
    count: u32,
    total: Duration,
    /// The moving average of earlier periods, and the time of its last change.
    average: Option<(Duration, Instant)>,
}

/// The time between two batches.
pub(super) struct Period {
    pub(super) ends: Instant,
    /// The peers with their latencies. Quorums prefer the first ones. Empty unless the node is busy.
    pub(super) ranking: Vec<(NodeId, Duration)>,
}

impl Default for Spares {
    fn default() -> Self {
        Self(Mutex::new(State {
            ranges_min: Self::DEFAULT_RANGES_MIN,
            batching_pause: Self::DEFAULT_BATCHING_PAUSE,
            ..State::default()
        }))
    }
}

impl Spares {
    /// The default of [`Self::set_ranges_min`].
    pub const DEFAULT_RANGES_MIN: usize = 8;
    /// The default of [`Self::set_batching_pause`].
    pub const DEFAULT_BATCHING_PAUSE: Duration = super::AWAITED_FOR;

    /// Lets followers rest while the node leads at least this many busy ranges.
    pub fn set_ranges_min(&self, ranges_min: usize) {
        self.0.lock().ranges_min = ranges_min;
    }

    /// Makes a range send no batches for this long after a request has waited for its followers.
    pub fn set_batching_pause(&self, pause: Duration) {
        self.0.lock().batching_pause = pause;
    }

    pub(super) fn batching_pause(&self) -> Duration {
        self.0.lock().batching_pause
    }

    /// The number of batches that were sent after a rest.
    pub fn batches(&self) -> u64 {
        self.0.lock().batches
    }

    /// The number of entries in those batches.
    pub fn batched_entries(&self) -> u64 {
        self.0.lock().batched_entries
    }

    pub(super) fn on_batch(&self, entries: usize) {
        let mut state = self.0.lock();
        state.batches += 1;
        state.batched_entries += entries as u64;
    }

    pub(super) fn on_proposal(&self, range: RangeId) {
        let mut state = self.0.lock();
        state.entries += 1;
        if state.ranges.len() < state.ranges_min {
            state.ranges.insert(range);
        }
    }

    pub(super) fn on_reply(&self, peer: NodeId, latency: Duration) {
        let mut state = self.0.lock();
        let replies = state.peers.entry(peer).or_default();
        replies.count += 1;
        replies.total += latency;
    }

    /// The current period. The first call after its end starts the next one, so an idle node needs no timer.
    pub(super) fn period(&self, own: NodeId, now: Instant) -> Arc<Period> {
        let mut state = self.0.lock();
        if let Some(period) = state.period.as_ref().filter(|period| now < period.ends) {
            return Arc::clone(period);
        }
        state.end_period(now);
        let ranking = match state.busy_until.is_some_and(|until| now < until) {
            true => rank(own, state.latencies()),
            false => Vec::new(),
        };
        Arc::clone(state.period.insert(Arc::new(Period { ends: now + PERIOD, ranking })))
    }
}

impl State {
    fn end_period(&mut self, now: Instant) {
        let (ranges, entries) =
            (std::mem::take(&mut self.ranges), std::mem::take(&mut self.entries));
        if ranges.len() >= self.ranges_min && entries >= ENTRIES_PER_RANGE * self.ranges_min {
            self.busy_until = self.period.as_ref().map(|period| period.ends + BUSY_FOR);
        }
        self.peers.retain(|_, replies| {
            let Replies { count, total, average } = std::mem::take(replies);
            replies.average = average.filter(|(_, changed)| now < *changed + RANKED_FOR);
            if let Some(mean) = total.checked_div(count) {
                let before = replies.average.map_or(mean, |(latency, _)| latency);
                replies.average = Some(((3 * before + mean) / 4, now));
            }
            replies.average.is_some()
        });
    }

    fn latencies(&self) -> Vec<(NodeId, Duration)> {
        self.peers.iter().filter_map(|(peer, replies)| Some((*peer, replies.average?.0))).collect()
    }
}

/// Whether a latency exceeds another by more than noise.
pub(super) fn is_slower(latency: Duration, other: Duration) -> bool {
    latency > other + other / 32 + Duration::from_millis(1)
}

/// Orders peers by latency. Among equally fast ones, the next ids after `own` come first, so that equal nodes share the
/// work of the quorums.
fn rank(own: NodeId, mut peers: Vec<(NodeId, Duration)>) -> Vec<(NodeId, Duration)> {
    peers.sort_unstable_by_key(|(peer, _)| (*peer < own, *peer));
    let mut ranking = Vec::with_capacity(peers.len());
    while let Some(fastest) = peers.iter().map(|(_, latency)| *latency).min() {
        let slower = peers.iter().take_while(|(_, latency)| is_slower(*latency, fastest)).count();
        ranking.push(peers.remove(slower));
    }
    ranking
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: NodeId = NodeId(3);

    /// Whether a node is busy at this time after a period with these proposals.
    fn is_busy(ranges: u64, entries: u64, after: Duration) -> bool {
        let spares = Spares::default();
        let ends = spares.period(OWN, Instant::now()).ends;
        (0..entries).for_each(|entry| spares.on_proposal(RangeId(entry % ranges)));
        spares.on_reply(NodeId(1), Duration::ZERO);
        !spares.period(OWN, ends + after).ranking.is_empty()
    }

    #[test]
    fn a_node_is_busy_after_24_entries_in_eight_ranges() {
        assert!(is_busy(8, 24, Duration::ZERO) && is_busy(8, 24, BUSY_FOR - PERIOD));
        assert!(!is_busy(7, 999, Duration::ZERO));
        assert!(!is_busy(23, 23, Duration::ZERO));
        assert!(!is_busy(8, 24, BUSY_FOR));
    }

    #[test]
    fn faster_peers_come_first_and_equal_ones_follow_the_own_id() {
        let ranked = |micros: [u64; 4]| {
            let peers = [1, 2, 4, 5].map(NodeId).into_iter().zip(micros.map(Duration::from_micros));
            rank(OWN, peers.collect()).iter().map(|(peer, _)| peer.0).collect::<Vec<_>>()
        };
        assert_eq!(ranked([500, 400, 1_300, 900]), [4, 5, 1, 2]);
        assert_eq!(ranked([70_000, 400, 80_000, 1_500]), [2, 5, 1, 4]);
    }

    #[test]
    fn a_peer_without_replies_leaves_the_ranking() {
        let (spares, now) = (Spares::default(), Instant::now());
        spares.on_reply(NodeId(1), PERIOD);
        for (after, peers) in [(Duration::ZERO, 1), (RANKED_FOR - PERIOD, 1), (RANKED_FOR, 0)] {
            spares.period(OWN, now + after);
            assert_eq!(spares.0.lock().latencies().len(), peers, "{after:?}");
        }
    }
}
