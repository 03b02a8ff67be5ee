//! Sends nudges, and uses their replies to bound the staleness of this node's view of remote streams.
//!
//! ```text
//!   nudge n sent ────────▶ origin: D                                  every write acknowledged before n
//!        │                        │                                   arrived is at or below D
//!        └── age counts from here ┴─▶ stretch (.., D], answers n ──▶ stored, visible
//! ```
//!
//! As with closed timestamps, the bound depends only on this node's monotonic clock.

use std::collections::BTreeMap;
use std::time::Duration;

use latitude_types::{NodeId, RangeId, Timestamp};
use tokio::time::{Instant, sleep_until};

use super::Streams;
use crate::cluster::Cluster;
use crate::host::tasks::spawn_detached;

/// The nudges in flight to each origin, and its last reply.
pub(super) struct Freshness {
    /// The number of the last nudge. Numbers start at the hybrid clock, above those of earlier incarnations.
    /// So a reply to an earlier incarnation's nudge answers none of the current ones.
    number: u64,
    /// When the last nudge to each origin was sent, or is scheduled.
    last: BTreeMap<NodeId, Instant>,
    sent: BTreeMap<NodeId, BTreeMap<u64, Instant>>,
    answers: BTreeMap<NodeId, Answered>,
}

/// Every write that the origin had acknowledged at `as_of` is at or below `up_to`.
#[derive(Clone, Copy)]
struct Answered {
    as_of: Instant,
    up_to: Timestamp,
}

/// The minimum interval between nudges to one origin. Requests in between share the next nudge. So all nudges
/// in flight are tracked, unless a round trip takes [`PACE`] times [`UNANSWERED_MAX`].
const PACE: Duration = Duration::from_millis(5);
/// The maximum number of unanswered nudges that are tracked per origin.
const UNANSWERED_MAX: usize = 64;

impl Freshness {
    pub(super) fn new(now: Timestamp) -> Self {
        Self {
            number: now.0,
            last: BTreeMap::new(),
            sent: BTreeMap::new(),
            answers: BTreeMap::new(),
        }
    }

    /// Schedules a nudge for a new request, and returns its send time. `None`: the request shares a scheduled
    /// nudge.
    fn next(&mut self, origin: NodeId, now: Instant) -> Option<Instant> {
        let last = self.last.get(&origin).copied();
        if last.is_some_and(|last| last > now) {
            return None;
        }
        let next = last.map_or(now, |last| now.max(last + PACE));
        self.last.insert(origin, next);
        Some(next)
    }

    fn begin(&mut self, origin: NodeId, now: Instant) -> u64 {
        self.number += 1;
        let sent = self.sent.entry(origin).or_default();
        // Never evict an older nudge: the next reply may answer only the oldest.
        if sent.len() < UNANSWERED_MAX {
            sent.insert(self.number, now);
        }
        self.number
    }

    fn forget(&mut self, origin: NodeId, number: u64) {
        if let Some(sent) = self.sent.get_mut(&origin) {
            sent.remove(&number);
        }
    }

    /// An upper bound on the writes that an origin had acknowledged at this instant, if it has replied since.
    pub(super) fn frontier_since(&self, origin: NodeId, since: Instant) -> Option<Timestamp> {
        self.answers.get(&origin).filter(|answer| answer.as_of >= since).map(|answer| answer.up_to)
    }

    /// Returns whether the reply answers a nudge that was still unanswered.
    fn answered(&mut self, origin: NodeId, number: u64, up_to: Timestamp) -> bool {
        let Some(sent) = self.sent.get_mut(&origin) else { return false };
        let later = sent.split_off(&number.saturating_add(1));
        let Some((_, as_of)) = std::mem::replace(sent, later).pop_last() else { return false };
        self.answers.insert(origin, Answered { as_of, up_to });
        true
    }
}

impl Streams {
    /// Requests an origin's frontier, immediately or within [`PACE`].
    pub(crate) fn nudge(&self, cluster: &Cluster, origin: NodeId) {
        if origin == self.inner.node {
            return;
        }
        let Some(at) = self.state().freshness.next(origin, Instant::now()) else { return };
        let (streams, peers) = (self.clone(), cluster.peers.clone());
        spawn_detached("nudge", async move {
            // A timer would cost a tick even for an instant that has passed.
            if at > Instant::now() {
                sleep_until(at).await;
            }
            let number = streams.begin_nudge(origin);
            if peers.nudge(origin, number).await.is_err() {
                streams.state().freshness.forget(origin, number);
            }
        });
    }

    /// Assigns a number to a nudge that is about to be sent.
    pub(super) fn begin_nudge(&self, origin: NodeId) -> u64 {
        self.state().freshness.begin(origin, Instant::now())
    }

    /// Records that a stretch, received without a gap, answers every nudge up to `number`.
    pub(super) fn on_nudge_reply(&self, origin: NodeId, number: u64, up_to: Timestamp) {
        let is_new = self.state().freshness.answered(origin, number, up_to);
        if is_new {
            // A read that the stretch itself woke may have checked before this call.
            self.notify();
        }
    }

    /// Returns the remote origin of `range` with the stalest view, and the instant of that view. A read
    /// misses no write that a remote origin had acknowledged by then.
    ///
    /// The flag selects the visible deltas (V) over the stored ones (W). The instant is `None` if the origin
    /// has never replied, or if this node has not reached the timestamp in its reply.
    pub(crate) fn as_of(&self, range: RangeId, shown: bool) -> Option<(NodeId, Option<Instant>)> {
        let state = self.state();
        let others =
            state.watermarks.unsealed_in(range).filter(|(origin, _)| *origin != self.inner.node);
        others
            .map(|(origin, held)| {
                let known = if shown { held.min(state.visible.of(origin)) } else { held };
                let answer = state.freshness.answers.get(&origin);
                (origin, answer.filter(|answer| answer.up_to <= known).map(|answer| answer.as_of))
            })
            .min_by_key(|(_, as_of)| *as_of)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use latitude_storage::Engine;
    use latitude_storage::memory::{MemoryDisk, MemoryEngine};

    use super::super::testing::streams;
    use super::*;

    const ORIGIN: NodeId = NodeId(2);

    fn freshness() -> Freshness {
        Freshness::new(Timestamp(1_000))
    }

    /// Many readers wait for one origin over a long round trip, so each reply answers an early nudge.
    #[test]
    fn a_reply_to_an_early_nudge_counts_despite_many_later_nudges() {
        let (mut freshness, began) = (freshness(), Instant::now());
        let at = |ms| began + Duration::from_millis(ms);
        let first = freshness.begin(ORIGIN, at(0));
        for ms in 1..100 {
            freshness.begin(ORIGIN, at(ms));
        }
        freshness.answered(ORIGIN, first + 10, Timestamp(70));
        assert_eq!(freshness.answers[&ORIGIN].as_of, at(10));
        // The reply to an untracked nudge counts for the last tracked one, which can only overstate the age.
        freshness.answered(ORIGIN, first + 99, Timestamp(80));
        assert_eq!(freshness.answers[&ORIGIN].as_of, at(63));
        let next = freshness.begin(ORIGIN, at(200));
        freshness.answered(ORIGIN, next, Timestamp(90));
        assert_eq!(freshness.answers[&ORIGIN].as_of, at(200));
        // A faulty node may reply with the highest possible number.
        freshness.begin(ORIGIN, at(300));
        freshness.answered(ORIGIN, u64::MAX, Timestamp(95));
        assert_eq!(freshness.answers[&ORIGIN].as_of, at(300));
    }

    #[tokio::test]
    async fn the_reply_to_a_nudge_wakes_waiting_reads() {
        let engine: Arc<dyn Engine> = Arc::new(MemoryEngine::open(&MemoryDisk::new()).unwrap());
        let streams = streams(&engine);
        let number = streams.begin_nudge(ORIGIN);
        let changes = streams.changes();
        streams.on_nudge_reply(ORIGIN, number - 1, Timestamp(60));
        assert!(!changes.has_changed().unwrap(), "it answers no nudge");
        streams.on_nudge_reply(ORIGIN, number, Timestamp(70));
        assert!(changes.has_changed().unwrap());
    }

    #[test]
    fn requests_in_quick_succession_share_a_nudge() {
        let (mut freshness, began) = (freshness(), Instant::now());
        let at = |ms| began + Duration::from_millis(ms);
        assert_eq!(freshness.next(ORIGIN, at(0)), Some(at(0)), "the first nudge is immediate");
        assert_eq!(freshness.next(ORIGIN, at(1)), Some(at(5)), "the first nudge is already sent");
        assert_eq!(freshness.next(ORIGIN, at(2)), None);
        assert_eq!(freshness.next(NodeId(3), at(2)), Some(at(2)), "another origin");
        assert_eq!(freshness.next(ORIGIN, at(4)), None);
        // The scheduled nudge is due, so this request needs another.
        assert_eq!(freshness.next(ORIGIN, at(5)), Some(at(10)));
        assert_eq!(freshness.next(ORIGIN, at(30)), Some(at(30)));
    }
}
