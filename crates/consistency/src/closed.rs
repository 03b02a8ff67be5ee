//! Closed timestamps: the time up to which a replica has every entry of its range's log.
//!
//! ```text
//!   leader:       c = clock ──▶ round to a quorum ──▶ all timestamps ≤ c applied at L ──▶ (L, c)
//!   any replica:  applied ≥ L  ⇒  it has applied every entry with a commit timestamp ≤ c
//! ```
//!
//! INV-4: a leader publishes (L, c) only under two conditions:
//!
//! - Every commit timestamp that it has assigned and that is not in the log at L is above c.
//! - A quorum of the effective configuration has acknowledged, without a higher vote, messages that the
//!   leader sent under its vote when its clock was at c. A voter that has requested (L, c) may count itself, and
//!   only that voter may then use it.
//!
//! Quorums intersect and clocks only rise, so every later leader assigns timestamps above c. This assumes
//! nothing about clock skew. An applied commit timestamp is closed automatically, because commit timestamps
//! rise in a log (INV-3). In an idle range, any replica can check both conditions with one question to a quorum that
//! includes the leader (`crates/node/src/replica/idle/rule.rs`).
//!
//! Source: closed timestamps of CockroachDB (follower reads) and safe time of Spanner, with an election
//! quorum instead of a lease.

use std::time::Duration;

use latitude_probe::Mark;
use latitude_types::{CommitTimestamp, NodeId, Timestamp};

/// The most closed timestamps that are kept before the replica has applied their log positions.
const AHEAD_MAX: usize = 8;

/// A position in a range's log, ordered by term and then index.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct AppliedPosition {
    /// The term of the entry's leader.
    pub term: u64,
    /// The entry's index.
    pub index: u64,
}

/// A leader's promise: a replica that has applied the log up to `at` has every entry with a commit timestamp
/// up to `time`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Closed {
    /// L: the log position.
    pub at: AppliedPosition,
    /// c: the closed timestamp.
    pub time: Timestamp,
    /// The time of this replica's request, on its own monotonic clock. Writes that were acknowledged earlier
    /// are included, because the leader read c afterwards.
    pub requested_at: Duration,
}

impl Closed {
    /// The time since the request. It bounds the staleness of the applied state, independent of the clocks of
    /// other nodes.
    pub fn age(&self, now: Duration) -> Duration {
        now.saturating_sub(self.requested_at)
    }
}

/// The closed timestamps that one replica knows.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ClosedTimes {
    /// The largest closed timestamp whose log position is applied.
    reached: Option<Closed>,
    /// Those whose log position is not applied yet, ascending in both position and time.
    ahead: Vec<Closed>,
}

impl ClosedTimes {
    /// Adds a closed timestamp from a leader.
    pub fn learn(&mut self, closed: Closed) {
        // Skip it if a known one is reached no later and closes at least as much.
        if self.ahead.iter().any(|known| known.at <= closed.at && known.time >= closed.time) {
            return;
        }
        self.ahead.retain(|known| !(closed.at <= known.at && closed.time >= known.time));
        let index = self.ahead.partition_point(|known| known.at < closed.at);
        self.ahead.insert(index, closed);
        if self.ahead.len() > AHEAD_MAX {
            // Keep the newest, which reads wait for, and the next one, which may be all that a lagging
            // replica ever reaches.
            self.ahead.remove(1);
        }
    }

    /// Whether a closed timestamp is known that the last call of [`Self::reached`] could not use yet.
    pub fn has_unreached(&self) -> bool {
        !self.ahead.is_empty()
    }

    /// The first closed timestamp that a replica which has applied up to `applied` has not reached.
    pub fn first_unreached(&self, applied: AppliedPosition) -> Option<Closed> {
        self.ahead.iter().copied().find(|closed| closed.at > applied)
    }

    /// The first closed timestamp at or above `time` that the last call of [`Self::reached`] could not use yet.
    pub fn first_covering(&self, time: Timestamp) -> Option<Closed> {
        self.ahead.iter().copied().find(|closed| closed.time >= time)
    }

    /// The largest closed timestamp that a replica which has applied up to `applied` has reached.
    pub fn reached(&mut self, applied: AppliedPosition) -> Option<Closed> {
        let count = self.ahead.partition_point(|closed| closed.at <= applied);
        if count < self.ahead.len() {
            Mark::ClosedNotReached.hit();
        }
        for closed in self.ahead.drain(..count) {
            if self.reached.is_none_or(|known| known.time < closed.time) {
                self.reached = Some(closed);
            }
        }
        self.reached
    }
}

/// The commit timestamp up to which a replica has every entry: `max(last applied commit timestamp, closed)`.
pub fn closed_up_to(last_commit_ts: CommitTimestamp, closed: Option<Closed>) -> CommitTimestamp {
    // Every commit timestamp with this time, of any node, is below the commit timestamps of later leaders.
    let end = closed.map(|closed| CommitTimestamp { time: closed.time, node: NodeId(u32::MAX) });
    last_commit_ts.max(end.unwrap_or(CommitTimestamp::ZERO))
}

/// The largest possible staleness of a reply.
///
/// With a closed timestamp, it is the time since its request, without any clock skew. Otherwise it is
/// computed from the clock and the last applied commit timestamp. That needs clocks to be within `max_offset`
/// of each other (pitfall 28), so the result is `None` if this node's clock is known not to be.
///
/// - `now`: the monotonic clock, the same as for [`Closed::requested_at`].
/// - `physical_us`: the physical clock, in microseconds since the Unix epoch.
/// - `max_offset`: ε; `None` if the clock disagrees with the majority.
pub fn staleness(
    closed: Option<Closed>,
    now: Duration,
    last_commit_ts: CommitTimestamp,
    physical_us: u64,
    max_offset: Option<Duration>,
) -> Option<Duration> {
    let since_request = closed.map(|closed| closed.age(now));
    let by_clocks =
        max_offset.filter(|_| last_commit_ts > CommitTimestamp::ZERO).map(|max_offset| {
            let committed = Duration::from_millis(last_commit_ts.time.unix_ms());
            (Duration::from_micros(physical_us) + max_offset).saturating_sub(committed)
        });
    // Do not take the smaller of the two: a slow clock that is not yet detected would make it zero.
    since_request.or(by_clocks)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn position(term: u64, index: u64) -> AppliedPosition {
        AppliedPosition { term, index }
    }

    fn closed(index: u64, time: u64, requested_at: u64) -> Closed {
        Closed {
            at: position(1, index),
            time: Timestamp(time),
            requested_at: Duration::from_millis(requested_at),
        }
    }

    fn commit_ts(time: u64) -> CommitTimestamp {
        CommitTimestamp { time: Timestamp(time), node: NodeId(1) }
    }

    proptest! {
        /// A closed timestamp is returned only if its log position is applied, and the result never
        /// decreases. This holds even if some were dropped.
        #[test]
        fn a_closed_timestamp_counts_only_once_its_position_is_applied(
            published in prop::collection::vec((1u64..20, 1u64..40), 0..40),
            applied in prop::collection::vec(0u64..20, 0..40),
        ) {
            let mut times = ClosedTimes::default();
            let mut received: Vec<Closed> = Vec::new();
            let (mut at, mut before) = (0, None);
            for (i, (index, time)) in published.iter().enumerate() {
                let one = closed(*index, *time, i as u64);
                times.learn(one);
                received.push(one);
                at = at.max(applied.get(i).copied().unwrap_or_default());
                let reached = times.reached(position(1, at));
                if let Some(reached) = reached {
                    prop_assert!(received.contains(&reached) && reached.at <= position(1, at));
                }
                prop_assert!(reached.map(|c| c.time) >= before);
                before = reached.map(|c| c.time);
            }
        }

        /// The newest is never dropped, so a replica that catches up knows the largest time.
        #[test]
        fn a_replica_that_catches_up_knows_the_largest_time(
            published in prop::collection::vec((1u64..20, 1u64..40), 1..40)
        ) {
            let mut times = ClosedTimes::default();
            published.iter().for_each(|(index, time)| times.learn(closed(*index, *time, 0)));
            let largest = published.iter().map(|(_, time)| Timestamp(*time)).max();
            prop_assert_eq!(times.reached(position(1, 20)).map(|c| c.time), largest);
        }
    }

    #[test]
    fn a_log_position_is_a_term_and_an_index() {
        let mut times = ClosedTimes::default();
        times.learn(Closed { at: position(3, 10), ..closed(0, 150, 0) });
        assert_eq!(
            times.reached(position(2, 12)),
            None,
            "entry 12 of an earlier leader is not entry 10 of this one"
        );
        assert!(times.reached(position(3, 10)).is_some());
    }

    #[test]
    fn an_applied_commit_timestamp_is_closed() {
        assert_eq!(closed_up_to(commit_ts(9), None), commit_ts(9));
        assert!(closed_up_to(commit_ts(9), Some(closed(1, 8, 0))) == commit_ts(9));
        let up_to = closed_up_to(commit_ts(9), Some(closed(1, 12, 0)));
        assert!(up_to >= commit_ts(12) && up_to < commit_ts(13));
    }

    /// Pitfall 28.
    #[test]
    fn staleness_by_clocks_is_never_negative_and_needs_clocks_in_step() {
        let ms = Duration::from_millis;
        let last = CommitTimestamp {
            time: Timestamp::from_unix_ms(Timestamp::EPOCH_UNIX_MS + 1_000),
            node: NodeId(1),
        };
        let physical = |ms: u64| (Timestamp::EPOCH_UNIX_MS + ms) * 1_000;
        assert_eq!(staleness(None, ms(0), last, physical(1_200), Some(ms(500))), Some(ms(700)));
        assert_eq!(staleness(None, ms(0), last, physical(100), Some(ms(500))), Some(ms(0)));
        assert_eq!(staleness(None, ms(0), last, physical(1_200), None), None);
        assert_eq!(
            staleness(None, ms(0), CommitTimestamp::ZERO, physical(1_200), Some(ms(500))),
            None
        );
    }

    #[test]
    fn staleness_since_a_request_ignores_clock_skew() {
        let ms = Duration::from_millis;
        let requested_at = Some(closed(1, 5, 40));
        assert_eq!(staleness(requested_at, ms(100), CommitTimestamp::ZERO, 0, None), Some(ms(60)));
        // For a clock that is 10 s slow the last commit timestamp is in the future, and not stale at all.
        let last = Timestamp::from_unix_ms(Timestamp::EPOCH_UNIX_MS + 20_000);
        let last = CommitTimestamp { time: last, node: NodeId(1) };
        let slow_us = (Timestamp::EPOCH_UNIX_MS + 10_000) * 1_000;
        assert_eq!(staleness(requested_at, ms(100), last, slow_us, Some(ms(500))), Some(ms(60)));
    }
}
