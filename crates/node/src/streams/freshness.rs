//! As of when this node knows the streams of others, on its own monotonic clock.
//!
//! ```text
//!   nudge n sent ────────▶ origin: D                                  all it has acknowledged when n came
//!        │                        │                                   is at or below D
//!        └── age counts from here ┴─▶ stretch (.., D], answers n ──▶ held, shown
//! ```
//!
//! No clock but this node's own is in the argument, as with closed timestamps.

use std::collections::BTreeMap;
use std::time::Duration;

use latitude_types::{NodeId, RangeId, Timestamp};
use tokio::time::{Instant, sleep_until};

use super::Streams;
use crate::cluster::Cluster;
use crate::host::tasks::spawn_detached;

/// Nudges on their way, and what the last answer said.
pub(super) struct Fresh {
    /// Of the last nudge. They begin at the clock, which no earlier incarnation of this node has reached: an origin
    /// that remembers a nudge of that incarnation answers none of these.
    number: u64,
    /// When the last nudge of each origin left, or will.
    last: BTreeMap<NodeId, Instant>,
    sent: BTreeMap<NodeId, BTreeMap<u64, Instant>>,
    answers: BTreeMap<NodeId, Answered>,
}

/// All that an origin had acknowledged by then is positioned up to there.
#[derive(Clone, Copy)]
struct Answered {
    as_of: Instant,
    up_to: Timestamp,
}

/// Nudges to one origin leave this far from each other at least; requests in between share the next one. So fewer
/// are under way than are remembered, unless a round trip takes [`PACE`] times [`UNANSWERED_MAX`].
const PACE: Duration = Duration::from_millis(5);
/// Unanswered nudges to one origin that are remembered.
const UNANSWERED_MAX: usize = 64;

impl Fresh {
    pub(super) fn new(now: Timestamp) -> Self {
        Self {
            number: now.0,
            last: BTreeMap::new(),
            sent: BTreeMap::new(),
            answers: BTreeMap::new(),
        }
    }

    /// When a nudge is to be sent for a request that comes now. `None`: one is about to be, for another request.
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
        // Never instead of an older one: the next answer may be to the oldest, and to no other.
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
    /// Requests an origin's frontier, at once or together with other requests in a moment.
    pub(crate) fn nudge(&self, cluster: &Cluster, origin: NodeId) {
        if origin == self.inner.node {
            return;
        }
        let Some(at) = self.state().fresh.next(origin, Instant::now()) else { return };
        let (streams, peers) = (self.clone(), cluster.peers.clone());
        spawn_detached("nudge", async move {
            // A timer would cost a tick even for an instant that has passed.
            if at > Instant::now() {
                sleep_until(at).await;
            }
            let number = streams.begin_nudge(origin);
            if peers.nudge(origin, number).await.is_err() {
                streams.state().fresh.forget(origin, number);
            }
        });
    }

    /// Numbers a nudge that is about to be sent.
    pub(super) fn begin_nudge(&self, origin: NodeId) -> u64 {
        self.state().fresh.begin(origin, Instant::now())
    }

    /// A stretch that was taken in without a gap answers every nudge up to this number.
    pub(super) fn answered(&self, origin: NodeId, number: u64, up_to: Timestamp) {
        let is_news = self.state().fresh.answered(origin, number, up_to);
        if is_news {
            // A read that the stretch itself woke may have checked before this call.
            self.tell();
        }
    }

    /// As of when a read of the range misses nothing that another origin of it has acknowledged: of what is shown
    /// if `shown`, else of what is held. The origin that is the oldest, and `None` for one that never answered, or
    /// whose answer is not met here yet.
    pub(crate) fn as_of(&self, range: RangeId, shown: bool) -> Option<(NodeId, Option<Instant>)> {
        let state = self.state();
        let others = state.marks.taking_in(range).filter(|(origin, _)| *origin != self.inner.node);
        others
            .map(|(origin, held)| {
                let known = if shown { held.min(state.visible.of(origin)) } else { held };
                let answer = state.fresh.answers.get(&origin);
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

    fn fresh() -> Fresh {
        Fresh::new(Timestamp(1_000))
    }

    /// As many readers as you like wait for one origin over a long round trip, and each answer is to an early one.
    #[test]
    fn an_answer_to_an_early_nudge_counts_however_many_have_left_since() {
        let (mut fresh, began) = (fresh(), Instant::now());
        let at = |ms| began + Duration::from_millis(ms);
        let first = fresh.begin(ORIGIN, at(0));
        for ms in 1..100 {
            fresh.begin(ORIGIN, at(ms));
        }
        fresh.answered(ORIGIN, first + 10, Timestamp(70));
        assert_eq!(fresh.answers[&ORIGIN].as_of, at(10));
        // What was forgotten is answered with what is remembered: older, never fresher than it was.
        fresh.answered(ORIGIN, first + 99, Timestamp(80));
        assert_eq!(fresh.answers[&ORIGIN].as_of, at(63));
        let next = fresh.begin(ORIGIN, at(200));
        fresh.answered(ORIGIN, next, Timestamp(90));
        assert_eq!(fresh.answers[&ORIGIN].as_of, at(200));
        // A node in disorder may answer the last number there is.
        fresh.begin(ORIGIN, at(300));
        fresh.answered(ORIGIN, u64::MAX, Timestamp(95));
        assert_eq!(fresh.answers[&ORIGIN].as_of, at(300));
    }

    #[tokio::test]
    async fn the_reply_to_a_nudge_wakes_waiting_reads() {
        let engine: Arc<dyn Engine> = Arc::new(MemoryEngine::open(&MemoryDisk::new()).unwrap());
        let streams = streams(&engine);
        let number = streams.begin_nudge(ORIGIN);
        let changes = streams.changes();
        streams.answered(ORIGIN, number - 1, Timestamp(60));
        assert!(!changes.has_changed().unwrap(), "it answers no nudge");
        streams.answered(ORIGIN, number, Timestamp(70));
        assert!(changes.has_changed().unwrap());
    }

    #[test]
    fn whoever_asks_soon_after_another_shares_the_next_nudge() {
        let (mut fresh, began) = (fresh(), Instant::now());
        let at = |ms| began + Duration::from_millis(ms);
        assert_eq!(fresh.next(ORIGIN, at(0)), Some(at(0)), "no request has asked: at once");
        assert_eq!(fresh.next(ORIGIN, at(1)), Some(at(5)), "the first has left");
        assert_eq!(fresh.next(ORIGIN, at(2)), None);
        assert_eq!(fresh.next(NodeId(3), at(2)), Some(at(2)), "another origin");
        assert_eq!(fresh.next(ORIGIN, at(4)), None);
        // That one has left, or is leaving.
        assert_eq!(fresh.next(ORIGIN, at(5)), Some(at(10)));
        assert_eq!(fresh.next(ORIGIN, at(30)), Some(at(30)));
    }
}
