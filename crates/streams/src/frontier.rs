//! The durable frontier of a node's own local writes (INV-5).
//!
//! ```text
//!          synced │ assigned, not synced  │ not assigned
//!   ──●───●───●───┼────●──────●───────────┼──────────▶ origin timestamps
//!                 D                       last assigned
//! ```

use std::collections::VecDeque;

use latitude_types::Timestamp;

/// The origin timestamp up to which every local write of this node is durable.
///
/// The caller locks the frontier, takes an origin timestamp and a slot in the write queue under that lock,
/// and writes in queue order. So a sync covers a prefix.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Frontier {
    /// Origin timestamps that are assigned and not synced yet, ascending.
    in_flight: VecDeque<Timestamp>,
    /// The last assigned origin timestamp, or a later time up to which no more will be assigned.
    last: Timestamp,
    durable: Timestamp,
}

impl Frontier {
    /// Assigns an origin timestamp. Returns `false`, without effect, if it is not above all earlier ones,
    /// which means that the clock was not read under this lock.
    #[must_use]
    pub fn assign(&mut self, origin_ts: Timestamp) -> bool {
        if origin_ts <= self.last {
            return false;
        }
        self.last = origin_ts;
        self.in_flight.push_back(origin_ts);
        true
    }

    /// Records that every delta up to this origin timestamp is synced.
    pub fn synced(&mut self, up_to: Timestamp) {
        while self.in_flight.front().is_some_and(|first| *first <= up_to) {
            self.in_flight.pop_front();
        }
        self.durable = self.durable.max(up_to.min(self.last));
    }

    /// Promises that no origin timestamp at or below `now` will be assigned, and returns the new frontier:
    /// `now` if nothing is in flight, otherwise just below the first origin timestamp in flight. `now` must
    /// be read from the clock under the same lock as origin timestamps.
    pub fn advance(&mut self, now: Timestamp) -> Timestamp {
        self.last = self.last.max(now);
        let advanced = match self.in_flight.front() {
            Some(first) => Timestamp(first.0 - 1),
            None => self.last,
        };
        self.durable = self.durable.max(advanced);
        self.durable
    }

    /// The largest origin timestamp that is assigned, or excluded by [`Frontier::advance`]. Every later one is
    /// above it.
    pub fn last(&self) -> Timestamp {
        self.last
    }

    /// D: every delta up to this origin timestamp is synced, and no more will be assigned at or below it.
    pub fn durable(&self) -> Timestamp {
        self.durable
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    #[derive(Clone, Debug)]
    enum Step {
        Assign,
        /// Syncs this many of the oldest origin timestamps in flight.
        Sync(usize),
        Advance,
    }

    fn steps() -> impl Strategy<Value = Vec<(u64, Step)>> {
        let step =
            prop_oneof![Just(Step::Assign), (1usize..4).prop_map(Step::Sync), Just(Step::Advance)];
        prop::collection::vec((1u64..4, step), 1..60)
    }

    proptest! {
        /// Pitfall 10, executions 1 and 2: INV-5 by its definition, and the frontier of an idle node follows its clock.
        #[test]
        fn nothing_at_or_below_the_frontier_is_unsynced_or_still_to_come(steps in steps()) {
            let mut frontier = Frontier::default();
            let (mut clock, mut reported) = (0, Timestamp::ZERO);
            let mut unsynced = BTreeSet::new();
            for (passes, step) in steps {
                clock += passes;
                match step {
                    Step::Assign => {
                        prop_assert!(frontier.assign(Timestamp(clock)));
                        prop_assert!(Timestamp(clock) > reported, "assigned at or below the frontier");
                        unsynced.insert(Timestamp(clock));
                    }
                    Step::Sync(count) => {
                        let synced: Vec<_> = unsynced.iter().take(count).copied().collect();
                        if let Some(last) = synced.last() {
                            frontier.synced(*last);
                        }
                        unsynced.retain(|origin_ts| !synced.contains(origin_ts));
                    }
                    Step::Advance => {
                        let advanced = frontier.advance(Timestamp(clock));
                        prop_assert!(!unsynced.is_empty() || advanced == Timestamp(clock));
                    }
                }
                prop_assert!(frontier.durable() >= reported, "the frontier decreased");
                reported = frontier.durable();
                prop_assert!(unsynced.first().is_none_or(|first| *first > reported));
            }
        }
    }

    /// Pitfall 1: the frontier of an idle node must not overtake a delta that is being synced.
    #[test]
    fn p1_an_idle_frontier_stays_below_unsynced_writes() {
        let mut frontier = Frontier::default();
        assert!(frontier.assign(Timestamp(100)));
        assert_eq!(frontier.advance(Timestamp(110)), Timestamp(99));
        assert!(!frontier.assign(Timestamp(105)), "the frontier was advanced to 110");
        assert!(frontier.assign(Timestamp(111)));
        frontier.synced(Timestamp(100));
        assert_eq!(frontier.durable(), Timestamp(100));
        frontier.synced(Timestamp(111));
        assert_eq!(frontier.advance(Timestamp(120)), Timestamp(120));
    }
}
