//! The hybrid logical clock of a node.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use hlc_gen::source::ManualClock as Input;
use hlc_gen::{HlcGenerator, HlcTimestamp};
use latitude_probe::{InjectedBug, Mark};
use latitude_types::Timestamp;

use crate::jumps::Gain;
use crate::slew::Slew;
use crate::{Anchor, Jumps, PhysicalClock, Uptime};

/// The default of ε, the largest difference between two healthy clocks.
pub const MAX_CLOCK_OFFSET_DEFAULT: Duration = Duration::from_millis(500);

/// The lead of a new bound over the clock. A disk may stall this long before the clock stops.
pub const BOUND_RESERVE: Duration = Duration::from_secs(3);

/// A higher bound is requested when less than this is left.
pub const BOUND_REFILL: Duration = Duration::from_millis(1500);

/// The largest timestamp of the clock: `hlc-gen` compares *Unix* milliseconds with 42 bits, which end in
/// 2109.
pub const HORIZON: Timestamp =
    Timestamp(Timestamp::from_unix_ms((1 << 42) - 1).0 + COUNTER_MAX as u64);

/// Above this count the clock moves on to the next millisecond. `hlc-gen` counts to 2²² − 1 and then returns
/// nothing until real time has passed. After a long step back of the wall clock that would be an outage.
const COUNTER_MAX: u32 = 1 << 21;

/// The clock of a node, shared by all its ranges and connections.
///
/// ```text
///   physical ≲ clock ≤ bound (on disk) ≤ clock + reserve
/// ```
///
/// To raise the bound, call [`HybridClock::bound_to_persist`], write and sync the result, then call
/// [`HybridClock::raise_bound`]. Do this about every [`BOUND_REFILL`], and after a
/// [`ClockError::BeyondBound`]. A clock that has just started has no reserve: it returns no timestamp before
/// the first raise.
pub struct HybridClock {
    physical: Arc<dyn PhysicalClock>,
    max_offset: Duration,
    state: Mutex<State>,
}

struct State {
    /// Holds the clock's value. We set its input before each call; it never reads the host's clock.
    generator: HlcGenerator<Input>,
    slew: Slew,
    gain: Gain,
    jumps: Jumps,
    bound: Timestamp,
}

/// The clocks of a message's sender.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Reading {
    /// The sender's physical clock: microseconds since the Unix epoch.
    pub physical_us: u64,
    /// The sender's hybrid clock: not below any timestamp in the message or in its causes.
    pub clock: Timestamp,
}

/// A failure to return or merge a timestamp. The clock's state has not changed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ClockError {
    /// The result would be above the durable bound. Persist a bound of at least `needed`, for example from
    /// [`HybridClock::bound_covering`], raise the clock's bound, and retry.
    #[error("the clock would be at {needed}, above its durable bound")]
    BeyondBound {
        /// The lowest bound with which the call succeeds.
        needed: Timestamp,
    },
    /// The result would be above [`HORIZON`]. No healthy clock gets there before 2109.
    #[error(
        "the clock would pass its largest timestamp, in the year 2109: check the host's wall clock"
    )]
    BeyondHorizon,
}

/// The reason for refusing a peer's message. A refused message must have no effect at all.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Refusal {
    /// The peer's physical clock is more than ε/2 ahead of ours: one of the two is wrong.
    #[error("the peer's clock is {ahead:?} ahead of ours, more than the {limit:?} allowed")]
    PhysicalAhead {
        /// The peer's lead over our physical clock.
        ahead: Duration,
        /// ε/2.
        limit: Duration,
    },
    /// The peer's hybrid clock is more than 2ε ahead of our physical clock. Healthy clocks cannot cause that,
    /// so an operator must be alerted.
    #[error("ALARM: the peer's logical clock is {ahead:?} ahead of ours, more than {limit:?}")]
    Alarm {
        /// The peer's lead over our physical clock.
        ahead: Duration,
        /// 2ε.
        limit: Duration,
    },
}

/// A failure to merge a peer's reading. The clock's state has not changed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ReceiveError {
    /// The message must be dropped.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The message can be accepted once the bound is raised.
    #[error(transparent)]
    Clock(#[from] ClockError),
}

/// The decision about a timestamp from a client: the clock in a token, or a birth.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Admission {
    /// Merge it and continue.
    Merge,
    /// Check again after this delay. The timestamp is more than ε/2 ahead, but at most ε.
    Wait(Duration),
    /// Refuse the request: the timestamp cannot come from a healthy clock.
    Refuse,
}

impl HybridClock {
    /// Starts the clock of a node at its last durable bound, `durable_bound` ([`Timestamp::ZERO`] for a new
    /// store). So all new timestamps are above those from before the restart.
    ///
    /// `max_offset` is ε.
    pub fn start(
        physical: Arc<dyn PhysicalClock>,
        durable_bound: Timestamp,
        max_offset: Duration,
    ) -> Self {
        let (wall_us, monotonic_us) = (physical.wall_us(), physical.monotonic_us());
        let mut state = State {
            generator: HlcGenerator::manual(0),
            slew: Slew::new(wall_us, monotonic_us, (max_offset / 2).as_micros() as u64),
            gain: Gain::new(wall_us, monotonic_us),
            jumps: Jumps::default(),
            bound: durable_bound,
        };
        state.advance_to(durable_bound.min(HORIZON));
        Self { physical, max_offset, state: Mutex::new(state) }
    }

    /// Returns a new timestamp, larger than all that this node has returned or merged.
    pub fn now(&self) -> Result<Timestamp, ClockError> {
        let mut state = self.lock();
        let next = without_overflow(state.clock().next());
        let physical = Timestamp::from_unix_ms(self.read(&mut state) / 1000);
        let to = state.check(next.max(physical))?;
        state.advance_to(to);
        Ok(to)
    }

    /// The largest timestamp returned or merged. Does not tick.
    pub fn peek(&self) -> Timestamp {
        self.lock().clock()
    }

    /// Makes all later timestamps larger than `remote`. A remote time must first pass
    /// [`HybridClock::check_hlc`] or [`HybridClock::admit`].
    pub fn merge(&self, remote: Timestamp) -> Result<(), ClockError> {
        let mut state = self.lock();
        if remote > state.clock() {
            let to = state.check(without_overflow(remote))?;
            // Most merges are too close to the last reading to be a jump, and need no new one.
            if ahead(to, state.slew.last_us()) > self.max_offset {
                let physical_us = self.read(&mut state);
                if ahead(to, physical_us) > self.max_offset {
                    let from = Timestamp::from_unix_ms(physical_us / 1000).max(state.clock());
                    state.jumps.note(from, to, Duration::ZERO);
                }
            }
            state.advance_to(to);
        }
        Ok(())
    }

    /// The largest bound known to be on disk. No timestamp above it has been returned or merged.
    pub fn bound(&self) -> Timestamp {
        self.lock().bound
    }

    /// Raises the bound to `persisted`, which must be on disk. A lower bound than the current one has no
    /// effect.
    pub fn raise_bound(&self, persisted: Timestamp) {
        let mut state = self.lock();
        state.bound = state.bound.max(persisted);
    }

    /// The bound to write next, if less than [`BOUND_REFILL`] is left.
    pub fn bound_to_persist(&self) -> Option<Timestamp> {
        let mut state = self.lock();
        let reference = self.reference(&mut state);
        (plus(reference, BOUND_REFILL) > state.bound && state.bound < HORIZON)
            .then(|| plus(reference, BOUND_RESERVE).min(HORIZON))
    }

    /// A bound that covers `needed` and leaves [`BOUND_RESERVE`].
    pub fn bound_covering(&self, needed: Timestamp) -> Timestamp {
        let mut state = self.lock();
        plus(self.reference(&mut state).max(needed), BOUND_RESERVE).min(HORIZON)
    }

    /// The physical reading in microseconds since the Unix epoch. Only [`HybridClock::set_physical_us`] can move it
    /// back. Messages carry this reading, and checks compare with it.
    pub fn physical_us(&self) -> u64 {
        self.read(&mut self.lock())
    }

    /// The host's wall clock, uncorrected.
    pub fn wall_us(&self) -> u64 {
        self.physical.wall_us()
    }

    /// The clock's lead over the wall clock, in microseconds; negative if it is behind.
    pub fn ahead_us(&self) -> i64 {
        let clock_us = self.peek().unix_ms() * 1000;
        clock_us.wrapping_sub(self.physical.wall_us()) as i64
    }

    /// The size of an unconfirmed jump of the wall clock against the monotonic clock, in microseconds;
    /// negative for a jump back. One of the two clocks is wrong, and only a comparison with other nodes shows
    /// which.
    pub fn wall_jump_us(&self) -> Option<i64> {
        let state = self.lock();
        state.slew.jump_us(self.physical.wall_us(), self.physical.monotonic_us())
    }

    /// Confirms a jump of the wall clock. The reading follows a jump ahead at once. After a jump back it runs
    /// slower until real time has caught up, so that nodes with the same time stay in step.
    pub fn follow_wall(&self) {
        let mut state = self.lock();
        state.slew.follow(self.physical.wall_us(), self.physical.monotonic_us());
    }

    /// Sets the physical reading to the time of the majority, and accepts the wall clock as correct. Later
    /// timestamps are still above all earlier ones.
    pub fn set_physical_us(&self, physical_us: u64) {
        let (wall_us, monotonic_us) = (self.physical.wall_us(), self.physical.monotonic_us());
        let mut state = self.lock();
        state.slew.follow(wall_us, monotonic_us);
        state.slew.set(physical_us, monotonic_us);
    }

    /// Moves the physical reading ahead to a time that a majority has reached. That is not noted as a jump.
    pub fn catch_up(&self, physical_us: u64) {
        let mut state = self.lock();
        if let Some(behind_us) = physical_us.checked_sub(self.read(&mut state)) {
            state.slew.advance(behind_us);
            state.gain.excuse(behind_us);
        }
    }

    /// The jumps up to the last timestamp or reading of this clock.
    pub fn jumps(&self) -> Jumps {
        self.lock().jumps.clone()
    }

    /// Adds the jumps that a peer has noted up to `now`.
    pub fn learn_jumps(&self, peer: &Jumps, now: Timestamp) {
        self.lock().jumps.learn(peer, now);
    }

    /// Replaces the notes, before the first timestamp. The earlier corrections of the reading have affected no lock.
    pub fn start_jumps(&self, jumps: Jumps) {
        let mut state = self.lock();
        state.gain = Gain::new(self.read(&mut state), self.physical.monotonic_us());
        state.jumps = jumps;
    }

    /// The host's uptime, if the system reports it.
    pub fn uptime(&self) -> Option<Uptime> {
        self.physical.uptime()
    }

    /// The current reading with the host's uptime, if the system reports that.
    pub fn anchor(&self) -> Option<Anchor> {
        // In this order, a pause between the two readings can only add to a later note.
        let physical_us = self.physical_us();
        Some(Anchor { physical_us, uptime: self.uptime()? })
    }

    /// Both clocks, for a message about to be sent. Read them after the message's content is complete.
    pub fn reading(&self) -> Reading {
        let mut state = self.lock();
        Reading { physical_us: self.read(&mut state), clock: state.clock() }
    }

    /// The time that a node must wait after its start before it persists a bound and serves requests.
    ///
    /// A clock starts at its bound, which is up to [`BOUND_RESERVE`] ahead of real time. Its peers would raise an alarm
    /// and refuse its clients' tokens. After this wait it is within ε/2. The node waits before it persists the first
    /// bound; otherwise a node that restarts in a loop would get further and further ahead.
    pub fn settles_in(&self) -> Duration {
        let mut state = self.lock();
        let settles =
            ahead(state.clock(), self.read(&mut state)).saturating_sub(self.max_offset / 2);
        if !settles.is_zero() {
            Mark::ClockSettles.hit();
        }
        settles
    }

    /// Checks a peer's physical reading.
    pub fn check_peer(&self, physical_us: u64) -> Result<(), Refusal> {
        let limit = self.max_offset / 2;
        let ahead = Duration::from_micros(physical_us.saturating_sub(self.physical_us()));
        if ahead <= limit {
            return Ok(());
        }
        Mark::PeerRefused.hit();
        Err(Refusal::PhysicalAhead { ahead, limit })
    }

    /// Checks a peer's hybrid clock.
    pub fn check_hlc(&self, remote: Timestamp) -> Result<(), Refusal> {
        let limit = self.max_offset * 2;
        let ahead = ahead(remote, self.physical_us());
        if ahead > limit { Err(Refusal::Alarm { ahead, limit }) } else { Ok(()) }
    }

    /// Checks a peer's message and merges its clock. Call this before the message has any effect.
    pub fn receive(&self, reading: Reading) -> Result<(), ReceiveError> {
        self.check_peer(reading.physical_us)?;
        self.check_hlc(reading.clock)?;
        if InjectedBug::PeerNotMerged.is_on() {
            return Ok(());
        }
        Ok(self.merge(reading.clock)?)
    }

    /// Checks a timestamp that a client sent. Merges nothing.
    pub fn admit(&self, time: Timestamp) -> Admission {
        let ahead = ahead(time, self.physical_us());
        if ahead <= self.max_offset / 2 {
            Admission::Merge
        } else if ahead <= self.max_offset {
            Mark::ClientTimeWaitedFor.hit();
            Admission::Wait(ahead - self.max_offset / 2)
        } else {
            Mark::ClientTimeRefused.hit();
            Admission::Refuse
        }
    }

    /// ε, the largest difference between two healthy clocks.
    pub fn max_offset(&self) -> Duration {
        self.max_offset
    }

    /// The later of the clock and real time: about where the next timestamp will be.
    fn reference(&self, state: &mut State) -> Timestamp {
        Timestamp::from_unix_ms(self.read(state) / 1000).max(state.clock())
    }

    fn read(&self, state: &mut State) -> u64 {
        let (wall_us, monotonic_us) = (self.physical.wall_us(), self.physical.monotonic_us());
        let physical_us = state.slew.read(wall_us, monotonic_us);
        let limit_us = (self.max_offset / 2).as_micros() as u64;
        if let Some(gain_us) = state.gain.observe(physical_us, monotonic_us, limit_us) {
            let at = |us: u64| Timestamp::from_unix_ms(us / 1000);
            state.jumps.note(
                at(physical_us.saturating_sub(gain_us)),
                at(physical_us),
                Duration::ZERO,
            );
        }
        physical_us
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        // No holder of the lock can panic with the state half changed.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for HybridClock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = self.lock();
        f.debug_struct("HybridClock")
            .field("clock", &state.clock())
            .field("bound", &state.bound)
            .finish_non_exhaustive()
    }
}

impl State {
    fn clock(&self) -> Timestamp {
        Timestamp(self.generator.timestamp().as_u64())
    }

    fn check(&self, to: Timestamp) -> Result<Timestamp, ClockError> {
        if to > HORIZON {
            Err(ClockError::BeyondHorizon)
        } else if to > self.bound {
            Err(ClockError::BeyondBound { needed: to })
        } else {
            Ok(to)
        }
    }

    /// Moves the generator to exactly `to`, if that is later.
    fn advance_to(&mut self, to: Timestamp) {
        if to <= self.clock() {
            return;
        }
        let reached = if to.counter() == 0 {
            // A new millisecond: the generator reads it from its input.
            self.generator.set_current_timestamp(to.unix_ms() as i64);
            self.generator.next_timestamp()
        } else {
            // Within a millisecond the generator returns one more than the value that it is updated with.
            self.generator.set_current_timestamp(Timestamp::EPOCH_UNIX_MS as i64);
            HlcTimestamp::try_from(to.0 - 1).and_then(|before| self.generator.update(&before)).ok()
        };
        assert_eq!(
            reached.map(|reached| reached.as_u64()),
            Some(to.0),
            "the generator can reach every timestamp up to the horizon"
        );
    }
}

/// The same time, or the next millisecond if its counter is above our limit.
fn without_overflow(time: Timestamp) -> Timestamp {
    if time.counter() > COUNTER_MAX { Timestamp::from_ms(time.ms() + 1).max(time) } else { time }
}

fn plus(time: Timestamp, by: Duration) -> Timestamp {
    time.plus_ms(by.as_millis() as u64)
}

/// The lead of a timestamp over a physical reading; zero if it is not ahead.
fn ahead(time: Timestamp, physical_us: u64) -> Duration {
    Duration::from_micros((time.unix_ms() * 1000).saturating_sub(physical_us))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::ManualClock;

    const START_MS: u64 = 100_000;

    fn clock_at(ms: u64) -> (Arc<ManualClock>, HybridClock) {
        let physical = Arc::new(ManualClock::new(Timestamp::from_ms(ms).unix_ms() * 1000));
        let clock = HybridClock::start(physical.clone(), Timestamp::ZERO, MAX_CLOCK_OFFSET_DEFAULT);
        (physical, clock)
    }

    #[test]
    fn a_saturated_counter_advances_the_millisecond() {
        let (_, clock) = clock_at(START_MS);
        clock.raise_bound(HORIZON);
        clock.merge(Timestamp(Timestamp::from_ms(START_MS + 1).0 - 1)).unwrap();
        assert_eq!(clock.peek(), Timestamp::from_ms(START_MS + 1));
        let full = Timestamp(Timestamp::from_ms(START_MS + 1).0 + u64::from(COUNTER_MAX));
        clock.merge(full).unwrap();
        assert_eq!(clock.peek(), full);
        assert_eq!(clock.now(), Ok(Timestamp::from_ms(START_MS + 2)));
    }

    #[test]
    fn the_clock_stops_at_its_horizon() {
        let (_, clock) = clock_at(START_MS);
        clock.raise_bound(Timestamp::MAX);
        assert_eq!(clock.merge(Timestamp::MAX), Err(ClockError::BeyondHorizon));
        assert_eq!(clock.now(), Ok(Timestamp::from_ms(START_MS)));
        clock.merge(HORIZON).unwrap();
        assert_eq!(clock.now(), Err(ClockError::BeyondHorizon));
        assert_eq!(clock.bound_to_persist(), None);
    }

    #[test]
    fn a_wall_clock_before_2024_still_gives_rising_times() {
        let physical = Arc::new(ManualClock::new(0));
        let clock = HybridClock::start(physical, Timestamp::ZERO, MAX_CLOCK_OFFSET_DEFAULT);
        clock.raise_bound(clock.bound_to_persist().unwrap());
        assert_eq!(clock.now(), Ok(Timestamp(1)));
        assert_eq!(clock.now(), Ok(Timestamp(2)));
    }

    #[test]
    fn a_lower_bound_changes_nothing() {
        let (_, clock) = clock_at(START_MS);
        clock.raise_bound(Timestamp::from_ms(START_MS + 5));
        clock.raise_bound(Timestamp::from_ms(START_MS + 3));
        assert_eq!(clock.bound(), Timestamp::from_ms(START_MS + 5));
    }

    #[test]
    fn threads_never_share_a_timestamp() {
        let (_, clock) = clock_at(START_MS);
        clock.raise_bound(HORIZON);
        let mut timestamps: Vec<Timestamp> = std::thread::scope(|scope| {
            let threads: Vec<_> = (0..4)
                .map(|_| {
                    scope.spawn(|| (0..1000).map(|_| clock.now().unwrap()).collect::<Vec<_>>())
                })
                .collect();
            threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
        });
        timestamps.sort_unstable();
        timestamps.dedup();
        assert_eq!(timestamps.len(), 4000);
    }

    #[derive(Debug, Clone)]
    enum Step {
        Now,
        Merge { ms: u64, counter: u32 },
        Pass { us: u64 },
        SetWall { ms: u64 },
        Persist,
        Restart,
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            6 => Just(Step::Now),
            2 => (0u64..200_000, 0u32..(1 << 22)).prop_map(|(ms, counter)| Step::Merge { ms, counter }),
            2 => (0u64..5_000_000).prop_map(|us| Step::Pass { us }),
            1 => (0u64..200_000).prop_map(|ms| Step::SetWall { ms }),
            4 => Just(Step::Persist),
            1 => Just(Step::Restart),
        ]
    }

    proptest! {
        /// For any order of wall clock steps, merges and restarts: new timestamps rise, are above all merged
        /// ones, and are never above the bound on disk.
        #[test]
        fn hlc_never_regresses(steps in prop::collection::vec(step(), 1..200)) {
            let (physical, mut clock) = clock_at(START_MS);
            let (mut highest, mut disk) = (Timestamp::ZERO, Timestamp::ZERO);
            for step in steps {
                match step {
                    Step::Now => {
                        let before = clock.peek();
                        match clock.now() {
                            Ok(timestamp) => {
                                prop_assert!(timestamp > highest);
                                prop_assert!(timestamp.counter() <= COUNTER_MAX);
                                highest = timestamp;
                            }
                            Err(ClockError::BeyondBound { needed }) => {
                                prop_assert!(needed > disk);
                                prop_assert_eq!(clock.peek(), before);
                            }
                            Err(other) => prop_assert!(false, "{other}"),
                        }
                    }
                    Step::Merge { ms, counter } => {
                        let remote = Timestamp(Timestamp::from_ms(ms).0 + u64::from(counter));
                        let before = clock.peek();
                        match clock.merge(remote) {
                            Ok(()) => highest = highest.max(remote),
                            Err(_) => prop_assert_eq!(clock.peek(), before),
                        }
                    }
                    Step::Pass { us } => physical.advance(Duration::from_micros(us)),
                    Step::SetWall { ms } => {
                        physical.set_wall_us(Timestamp::from_ms(ms).unix_ms() * 1000);
                    }
                    Step::Persist => if let Some(bound) = clock.bound_to_persist() {
                        prop_assert!(bound > disk);
                        disk = bound;
                        clock.raise_bound(bound);
                        // With the reserve in place the clock returns timestamps.
                        prop_assert!(clock.now().is_ok_and(|timestamp| timestamp > highest));
                        highest = clock.peek();
                    },
                    Step::Restart => {
                        clock = HybridClock::start(physical.clone(), disk, MAX_CLOCK_OFFSET_DEFAULT);
                    }
                }
                prop_assert!(clock.peek() <= disk && clock.bound() == disk);
                prop_assert!(clock.peek() >= highest);
            }
        }
    }
}
