//! Batches the reads of one range into rounds. A round for strict reads gets the commit index from a quorum.
//! A round for sequential reads gets a closed timestamp from the leader.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use latitude_probe::{InjectedBug, Mark};

/// The most rounds of one range in flight at once.
///
/// With one, a read would wait up to a whole wide-area round trip before its own round begins; without a
/// limit there is no batching. With four, evenly spaced, a read waits at most a quarter of a round trip.
pub const ROUNDS_IN_FLIGHT_MAX: usize = 4;
/// The shortest time between the starts of two rounds of one range while one is in flight. If a round trip
/// takes less, one round at a time is enough, and more rounds cost more than the wait they save.
pub const ROUND_SPACING_MIN: Duration = Duration::from_millis(1);

/// The number of a round: rises in the order in which rounds start.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct RoundId(u64);

impl fmt::Display for RoundId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "round {}", self.0)
    }
}

/// The reads that wait for each round of a range.
///
/// ```text
///   join ──▶ waiting ──next_round──▶ in flight (≤ 4) ──completed──▶ served once the index is applied
/// ```
///
/// A round requests the current state: the commit index from a quorum, or a closed timestamp from the leader.
/// A read may use the result of any round that *started* after the read arrived. Everything acknowledged
/// before the arrival was committed by then, and is below the closed timestamp. So:
///
/// - A read that arrives while rounds are in flight joins none of them.
/// - A successful round also serves the reads of earlier rounds that are still in flight, because it started
///   after those reads arrived. So a slow or lost message delays no read twice.
/// - A failed round fails only its own reads.
/// - Rounds are evenly spaced: while some are in flight, the next one waits for its share of the duration of
///   the last successful one. If all started at once, the next read would wait for a complete round.
#[derive(Debug)]
pub struct Rounds<W> {
    waiting: Vec<W>,
    /// If a later round has served its reads, a round stays here without reads until it ends: its messages
    /// are still in flight and count against the limit.
    in_flight: BTreeMap<RoundId, Flight<W>>,
    next: RoundId,
    in_flight_max: usize,
    spacing_min: Duration,
    /// The time between starts while some rounds are in flight.
    spacing: Duration,
    last_start: Duration,
}

#[derive(Debug)]
struct Flight<W> {
    waiters: Vec<W>,
    started: Duration,
}

/// Whether a round starts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NextRound {
    /// This round starts.
    Starts(RoundId),
    /// No round starts before this time.
    NotBefore(Duration),
    /// No round starts until a read joins or a round ends.
    No,
}

/// The reads that are affected by a round's end.
#[derive(Debug, PartialEq, Eq)]
pub struct Completed<W, T, E> {
    /// The reads, in the order in which they joined.
    pub waiters: Vec<W>,
    /// The round's result, which all of them may use, or its error. After an error the reads may join again.
    pub outcome: Result<T, E>,
}

impl<W> Default for Rounds<W> {
    fn default() -> Self {
        Self::new(ROUNDS_IN_FLIGHT_MAX, ROUND_SPACING_MIN)
    }
}

impl<W> Rounds<W> {
    /// Creates an empty queue that allows `in_flight_max` rounds at once, started at least `spacing_min` apart.
    ///
    /// # Panics
    ///
    /// If `in_flight_max` is zero: no read would ever be answered.
    pub fn new(in_flight_max: usize, spacing_min: Duration) -> Self {
        assert!(in_flight_max > 0, "reads need at least one round in flight");
        Self {
            waiting: Vec::new(),
            in_flight: BTreeMap::new(),
            next: RoundId(1),
            in_flight_max,
            spacing_min,
            spacing: spacing_min,
            last_start: Duration::ZERO,
        }
    }

    /// Adds a read to the next round that starts.
    pub fn join(&mut self, waiter: W) {
        if InjectedBug::JoinsRoundInFlight.is_on()
            && let Some(mut round) = self.in_flight.last_entry()
        {
            round.get_mut().waiters.push(waiter);
            return;
        }
        self.waiting.push(waiter);
    }

    /// Starts a round with all waiting reads, if there are any and a round may start. The caller sends its
    /// request *after* this call. It must call this again after each [`Self::join`] and [`Self::completed`],
    /// and at the returned time. `now` must never decrease.
    pub fn next_round(&mut self, now: Duration) -> NextRound {
        if self.waiting.is_empty() {
            return NextRound::No;
        }
        if self.in_flight.len() >= self.in_flight_max {
            Mark::RoundsFull.hit();
            return NextRound::No;
        }
        let due = self.last_start + self.spacing;
        if !self.in_flight.is_empty() && now < due {
            return NextRound::NotBefore(due);
        }
        let round = self.next;
        self.next = RoundId(round.0 + 1);
        self.last_start = now;
        let waiters = std::mem::take(&mut self.waiting);
        self.in_flight.insert(round, Flight { waiters, started: now });
        NextRound::Starts(round)
    }

    /// Ends a round with its error, or with a result (a commit index, a closed timestamp) from its start or
    /// later. A round that is not in flight affects no read.
    pub fn completed<T, E>(
        &mut self,
        round: RoundId,
        outcome: Result<T, E>,
        now: Duration,
    ) -> Completed<W, T, E> {
        let Some(own) = self.in_flight.remove(&round) else {
            return Completed { waiters: Vec::new(), outcome };
        };
        let mut waiters = Vec::new();
        if outcome.is_ok() {
            let took = now.saturating_sub(own.started);
            self.spacing = (took / self.in_flight_max as u32).max(self.spacing_min);
            for (_, earlier) in self.in_flight.range_mut(..round) {
                if !earlier.waiters.is_empty() {
                    Mark::RoundOvertaken.hit();
                }
                waiters.append(&mut earlier.waiters);
            }
        }
        waiters.extend(own.waiters);
        Completed { waiters, outcome }
    }

    /// Drops reads that no client waits for any more, so that no round starts only for them.
    pub fn retain(&mut self, mut is_wanted: impl FnMut(&W) -> bool) {
        self.waiting.retain(&mut is_wanted);
    }

    /// The number of reads that wait for a round to start.
    pub fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// The number of rounds in flight.
    pub fn in_flight(&self) -> usize {
        self.in_flight.len()
    }

    /// Removes and returns every read, waiting or in flight, for example because the replica is closed.
    pub fn drain(&mut self) -> Vec<W> {
        let in_flight = std::mem::take(&mut self.in_flight).into_values();
        let mut all: Vec<W> = in_flight.flat_map(|flight| flight.waiters).collect();
        all.append(&mut self.waiting);
        all
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Rounds that may start at any time.
    fn unspaced<W>(in_flight_max: usize) -> Rounds<W> {
        Rounds::new(in_flight_max, Duration::ZERO)
    }

    fn start<W>(rounds: &mut Rounds<W>, now: Duration) -> RoundId {
        match rounds.next_round(now) {
            NextRound::Starts(round) => round,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn an_unknown_round_serves_no_read() {
        let mut rounds = unspaced(4);
        rounds.join("a");
        let round = start(&mut rounds, MS);
        assert_eq!(rounds.completed::<_, ()>(round, Ok(1), MS).waiters, ["a"]);
        rounds.join("b");
        assert!(rounds.completed::<_, ()>(round, Ok(2), MS).waiters.is_empty());
        assert_eq!(rounds.waiting(), 1);
    }

    #[test]
    fn draining_returns_every_read_once() {
        let mut rounds = unspaced(1);
        rounds.join(1);
        let round = start(&mut rounds, MS);
        rounds.join(2);
        assert_eq!(rounds.drain(), [1, 2]);
        assert!(rounds.completed::<_, ()>(round, Ok(1), MS).waiters.is_empty());
        assert_eq!(rounds.next_round(MS), NextRound::No);
    }

    #[test]
    fn rounds_start_evenly_over_the_time_that_one_takes() {
        let mut rounds = Rounds::new(4, MS);
        rounds.join(1);
        let first = start(&mut rounds, 100 * MS);
        rounds.join(2);
        assert_eq!(
            rounds.next_round(100 * MS),
            NextRound::NotBefore(101 * MS),
            "nothing is known yet"
        );
        // The duration of a failed round is ignored.
        rounds.completed::<(), _>(first, Err(()), 900 * MS);
        let second = start(&mut rounds, 900 * MS);
        rounds.completed::<_, ()>(second, Ok(()), 1_100 * MS);
        for quarter in 0..4 {
            let due = (2_000 + 50 * quarter) * MS;
            rounds.join(3);
            if quarter > 0 {
                assert_eq!(rounds.next_round(due - MS), NextRound::NotBefore(due));
            }
            start(&mut rounds, due);
        }
        rounds.join(4);
        assert_eq!(rounds.next_round(3_000 * MS), NextRound::No, "four are in flight");
    }

    #[derive(Debug, Clone)]
    enum Step {
        Join,
        Start,
        End { pick: usize, succeeds: bool },
        GiveUp { every: u64 },
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            4 => Just(Step::Join),
            3 => Just(Step::Start),
            3 => (0usize..4, any::<bool>()).prop_map(|(pick, succeeds)| Step::End { pick, succeeds }),
            1 => (2u64..5).prop_map(|every| Step::GiveUp { every }),
        ]
    }

    proptest! {
        /// Against a model that timestamps every event with a step number: an answered read arrived before
        /// the round that answered it started, and no read is lost or answered twice.
        #[test]
        fn a_round_serves_only_reads_that_arrived_before_it_started(
            steps in prop::collection::vec(step(), 1..200),
            max in 1usize..5,
        ) {
            let mut rounds = unspaced(max);
            // A read is identified by the step of its arrival, a round by the step of its start.
            let mut started: Vec<(RoundId, u64)> = Vec::new();
            let mut open: BTreeSet<u64> = BTreeSet::new();
            let mut waiting: BTreeSet<u64> = BTreeSet::new();
            for (now, step) in steps.into_iter().enumerate() {
                let now = now as u64;
                match step {
                    Step::Join => {
                        rounds.join(now);
                        open.insert(now);
                        waiting.insert(now);
                    }
                    Step::Start => {
                        let may_start = !waiting.is_empty() && started.len() < max;
                        let next = rounds.next_round(Duration::from_millis(now));
                        prop_assert_eq!(next != NextRound::No, may_start);
                        if let NextRound::Starts(round) = next {
                            prop_assert!(started.iter().all(|(earlier, _)| *earlier < round));
                            started.push((round, now));
                            waiting.clear();
                        }
                    }
                    Step::End { pick, succeeds } => {
                        if started.is_empty() { continue }
                        let (round, start) = started.remove(pick % started.len());
                        let outcome = if succeeds { Ok(now) } else { Err("lost") };
                        let completed = rounds.completed(round, outcome, Duration::from_millis(now));
                        prop_assert!(completed.waiters.is_sorted());
                        for arrival in completed.waiters {
                            prop_assert!(arrival < start);
                            prop_assert!(open.remove(&arrival));
                        }
                        // A successful round serves every read that may use it.
                        if succeeds {
                            prop_assert!(open.range(..start).next().is_none());
                        }
                    }
                    Step::GiveUp { every } => {
                        rounds.retain(|arrival| arrival % every != 0);
                        waiting.retain(|arrival| {
                            let stays = arrival % every != 0;
                            if !stays { open.remove(arrival); }
                            stays
                        });
                    }
                }
                prop_assert!(rounds.in_flight() <= max);
                prop_assert_eq!(rounds.in_flight(), started.len());
                prop_assert_eq!(rounds.waiting(), waiting.len());
            }
            for (round, _) in started {
                for arrival in rounds.completed::<u64, ()>(round, Err(()), MS).waiters {
                    prop_assert!(open.remove(&arrival));
                }
            }
            prop_assert_eq!(open, waiting);
        }
    }
}
