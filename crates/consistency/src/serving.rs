//! Decides whether a replica may serve a sequential read from its current base.
//!
//! ```text
//!   a: last applied timestamp    closed
//!   ───●───────────────────────────●──────▶ the total order of all log entries
//!      └── the snapshot is valid ──┘   session timestamp s ≤ closed: the read happens at max(s, a)
//!                                      s > closed: an entry below s may be missing
//! ```
//!
//! The reads of all sessions fit into one order. The snapshot has every entry that will ever get a commit
//! timestamp up to max(a, closed), and none above a. So the read may happen at any timestamp from a to max(a,
//! closed). It happens at max(s, a), which is in this interval unless s is above it. The session's next
//! operation happens above that. Reads in different ranges are comparable, because commit timestamps are.
//!
//! The rows of one read are the same from the newest of them on. So a node may place the read there instead of at a.

use std::time::Duration;

use latitude_types::CommitTimestamp;

use crate::closed::{Closed, closed_up_to};

/// A replica's state at the moment of a snapshot of its base.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReplicaState {
    /// a: the commit timestamp of the last entry in the snapshot.
    pub last_commit_ts: CommitTimestamp,
    /// The closed timestamp that the replica had reached *before* the snapshot was taken.
    pub closed: Option<Closed>,
    /// The largest staleness of the snapshot, if it is proved without relying on clocks ([`Closed::age`]).
    pub staleness: Option<Duration>,
}

/// The decision about a sequential read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SequentialRead {
    /// The replica serves the read.
    Serve {
        /// The new session timestamp: max(s, a).
        session_ts: CommitTimestamp,
    },
    /// The session timestamp is above the replica's closed timestamp.
    Behind {
        /// The replica has every entry up to this commit timestamp.
        up_to: CommitTimestamp,
    },
    /// The snapshot may be staler than the read allows.
    Stale,
}

impl ReplicaState {
    /// Decides whether to serve a sequential read with this session timestamp. The snapshot must be no staler
    /// than `staleness_max`, if that is set.
    pub fn sequential_read(
        &self,
        session_ts: CommitTimestamp,
        staleness_max: Option<Duration>,
    ) -> SequentialRead {
        let up_to = closed_up_to(self.last_commit_ts, self.closed);
        if session_ts > up_to {
            return SequentialRead::Behind { up_to };
        }
        let fresh = |most| self.staleness.is_some_and(|staleness| staleness <= most);
        if !staleness_max.is_none_or(fresh) {
            return SequentialRead::Stale;
        }
        SequentialRead::Serve { session_ts: session_ts.max(self.last_commit_ts) }
    }
}

#[cfg(test)]
mod tests {
    use latitude_types::NodeId;
    use proptest::prelude::*;

    use latitude_types::Timestamp;

    use super::*;
    use crate::closed::{AppliedPosition, ClosedTimes};

    fn commit_ts(time: u64) -> CommitTimestamp {
        CommitTimestamp { time: Timestamp(time), node: NodeId(1) }
    }

    /// A log of one range with its closed timestamps: for each index, a time that no later entry reaches.
    fn logs() -> impl Strategy<Value = Vec<(u64, u64)>> {
        prop::collection::vec((1u64..6, 0u64..6), 1..8)
    }

    proptest! {
        /// Checks the definition over two ranges. A session reads at replicas that have each applied some
        /// prefix and know some of the closed timestamps. Each read sees exactly the entries up to some
        /// commit timestamp, and these timestamps never decrease.
        #[test]
        fn the_reads_of_a_session_follow_one_total_order(
            ranges in prop::collection::vec(logs(), 2),
            reads in prop::collection::vec((0usize..2, 0usize..9, any::<u16>()), 1..12),
        ) {
            // Commit timestamps rise by the first number of each pair; the second is how much further the time was
            // closed.
            let logs: Vec<Vec<(u64, u64)>> = ranges.iter().map(|steps| {
                let mut at = 0;
                steps.iter().map(|(rise, beyond)| {
                    let entry = at + rise;
                    at = entry + beyond;
                    (entry, at)
                }).collect()
            }).collect();
            let mut session_ts = CommitTimestamp::ZERO;
            for (range, applied, received) in reads {
                let log = &logs[range];
                let applied = applied.min(log.len());
                let mut times = ClosedTimes::default();
                for (i, (_, closed)) in log.iter().enumerate() {
                    if received >> i & 1 == 1 {
                        times.learn(Closed {
                            at: AppliedPosition { term: 1, index: i as u64 + 1 },
                            time: Timestamp(*closed),
                            requested_at: Duration::ZERO,
                        });
                    }
                }
                let last = applied.checked_sub(1).map_or(0, |at| log[at].0);
                let known = ReplicaState {
                    last_commit_ts: if last == 0 { CommitTimestamp::ZERO } else { commit_ts(last) },
                    closed: times.reached(AppliedPosition { term: 1, index: applied as u64 }),
                    staleness: None,
                };
                if let SequentialRead::Serve { session_ts: new_ts } = known.sequential_read(session_ts, None) {
                    prop_assert!(new_ts >= session_ts);
                    session_ts = new_ts;
                    // The state at the session timestamp is the prefix that was read: no other entry is at or
                    // below it.
                    let next = log.get(applied).map_or(u64::MAX, |(entry, _)| *entry);
                    prop_assert!(last <= session_ts.time.0 && session_ts.time.0 < next);
                }
            }
        }
    }

    #[test]
    fn a_read_waits_unless_its_staleness_bound_is_proved() {
        let ms = Duration::from_millis;
        let known =
            |staleness| ReplicaState { last_commit_ts: commit_ts(5), closed: None, staleness };
        let answer = SequentialRead::Serve { session_ts: commit_ts(5) };
        assert_eq!(known(None).sequential_read(commit_ts(3), None), answer);
        assert_eq!(known(None).sequential_read(commit_ts(3), Some(ms(10))), SequentialRead::Stale);
        assert_eq!(
            known(Some(ms(11))).sequential_read(commit_ts(3), Some(ms(10))),
            SequentialRead::Stale
        );
        assert_eq!(known(Some(ms(10))).sequential_read(commit_ts(3), Some(ms(10))), answer);
    }
}
