//! Leases let a leader serve strict reads without a message, if every voter keeps its promise across
//! restarts.
//!
//! ```text
//!   leader:  sent t ──────────── lease read at τ ────┤ t + L(1−2ρ)
//!   voter:      received ≥ t ───── votes for no other node ──────────┤ received + L, on its own clock
//!   voter, restarted:     start ─── silent: no vote, no campaign, no transfer ───┤ start + L(1+ρ)
//! ```
//!
//! L is the longest election timeout, and ρ = 10 %. A read that arrived before τ may be served from a state
//! that has everything committed at τ, provided that no other node can have committed anything by τ. The read
//! then takes effect at τ, however long the process is paused between τ and its reply. No other node can have
//! committed, because a quorum received a message from the leader at t or later, and no voter of that quorum
//! has voted since:
//!
//! - A running voter keeps its promise for L on its own clock. That is at least L(1−ρ) if clock rates differ
//!   by at most ρ, and the leader uses L(1−2ρ). Only the leader's own transfer releases the voter; it refuses
//!   an early election.
//! - A restarted voter has forgotten its promise. It stays silent for L(1+ρ) on its own clock, which is L or
//!   more. The leader counts only voters that have announced this in their current incarnation, and only
//!   messages that it sent after the announcement. A node that turns leases off is silent once more at its
//!   next start. So whichever incarnation of the voter acknowledged, the next one begins with a silence.
//! - The other ρ covers a leader whose monotonic clock stopped, as it may while a virtual machine is paused.
//!   [`LeaseRule::observe`] detects that the wall clock and the monotonic clock have diverged by more than
//!   L·ρ, and discards earlier acknowledgements. The clocks are checked before *and after* the lease
//!   ([`LeaseRule::grant`], [`LeaseRule::still_holds`]), so that no pause between the check and τ goes
//!   undetected.
//!
//! A read with a session timestamp s needs more. No later leader may assign a commit timestamp at or below s,
//! or the session would be past an entry that it has not seen. Either of two conditions is enough:
//!
//! - The range has applied a commit timestamp of s or above, since its commit timestamps rise (INV-3).
//! - The quorum acknowledged a message that was sent when the leader's clock was already at s. Every later
//!   leader's clock is then at s too (INV-4). An older acknowledgement is a lease only for reads without a
//!   session.
//!
//! HAZARD: a pause goes undetected if the wall clock stops together with the monotonic clock and is not
//! corrected when the machine resumes. So leases are opt-in.
//!
//! Sources: Ongaro, *Consensus: Bridging Theory and Practice*, 6.4.1; Gray and Cheriton, *Leases* (SOSP 1989).

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use latitude_probe::Mark;
use latitude_types::{NodeId, Timestamp};

/// The time for which an acknowledgement is valid under a lease of this length: L(1−2ρ).
pub fn lease_usable(lease: Duration) -> Duration {
    lease - 2 * tolerance(lease)
}

/// The silence of a node after its start, if it or its previous incarnation uses leases of this length:
/// L(1+ρ).
pub fn silence_after_start(lease: Duration) -> Duration {
    lease + tolerance(lease)
}

/// ρL: the largest drift between two clocks during one lease.
fn tolerance(lease: Duration) -> Duration {
    lease / 10
}

/// A reading of a node's clocks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClockReading {
    /// The time of day.
    pub wall_us: u64,
    /// The monotonic clock, which is independent of the time of day.
    pub monotonic_us: u64,
    /// The hybrid logical clock.
    pub hybrid: Timestamp,
}

impl ClockReading {
    /// The divergence of wall clock and monotonic clock since an earlier reading.
    fn divergence_us(&self, since: &Self) -> u64 {
        let wall = self.wall_us as i128 - since.wall_us as i128;
        let monotonic = self.monotonic_us as i128 - since.monotonic_us as i128;
        u64::try_from((wall - monotonic).unsigned_abs()).unwrap_or(u64::MAX)
    }
}

/// A voter's announcement about its current incarnation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Promise {
    /// The number of the incarnation: the count of starts on its store.
    starts: u32,
    /// The duration of its promises, which also holds across its next restart; zero if it makes none.
    lease: Duration,
    /// The arrival time of the announcement, on this node's monotonic clock.
    received_us: u64,
}

/// Permission to serve a read under the lease, if the Raft group's acknowledgements are recent enough.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Grant {
    /// Only acknowledgements of messages younger than this count.
    pub age_max: Duration,
    /// The rule's generation at the time of the grant.
    generation: u64,
}

/// Decides whether this node may serve reads under a lease, for the ranges that it leads.
#[derive(Clone, Debug)]
pub struct LeaseRule {
    lease: Duration,
    promises: BTreeMap<NodeId, Promise>,
    /// Messages sent before this do not count.
    trusted_from_us: u64,
    /// Two earlier readings, the first at least one lease old once enough time has passed. Messages count
    /// only if they were sent after it.
    readings: (ClockReading, ClockReading),
    /// Readings of the hybrid clock within the last lease, by monotonic time; both rise.
    reached: VecDeque<(u64, Timestamp)>,
    /// Rises whenever earlier grants become invalid.
    generation: u64,
}

impl LeaseRule {
    /// Creates the rule for a node that has just started, in a cluster with leases of this length.
    pub fn new(lease: Duration, now: ClockReading) -> Self {
        Self {
            lease,
            promises: BTreeMap::new(),
            trusted_from_us: now.monotonic_us,
            readings: (now, now),
            reached: VecDeque::from([(now.monotonic_us, now.hybrid)]),
            generation: 0,
        }
    }

    /// Records the promise that a node announces on each new connection.
    pub fn on_promise(&mut self, node: NodeId, starts: u32, lease: Duration, now: ClockReading) {
        self.observe(now);
        let promise = Promise { starts, lease, received_us: now.monotonic_us };
        match self.promises.get(&node) {
            // A late message of an earlier incarnation, or a duplicate.
            Some(known) if known.starts > starts => {}
            Some(known) if (known.starts, known.lease) == (starts, lease) => {}
            known => {
                if known.is_some_and(|known| known.starts < starts) {
                    Mark::VoterRestarted.hit();
                }
                self.promises.insert(node, promise);
                self.generation += 1;
            }
        }
    }

    /// Whether a node may still be in the silence after its start, and would refuse a transfer. That is so
    /// until one silence has passed since the first announcement of its current incarnation.
    pub fn may_be_silent(&self, node: NodeId, now: ClockReading) -> bool {
        self.promises.get(&node).is_some_and(|promise| {
            let since = now.monotonic_us.saturating_sub(promise.received_us);
            !promise.lease.is_zero() && since < micros(silence_after_start(promise.lease))
        })
    }

    /// Records a reading of the clocks. If they have diverged, earlier acknowledgements are discarded.
    pub fn observe(&mut self, now: ClockReading) {
        let limit = micros(tolerance(self.lease));
        let (older, newer) = self.readings;
        if now.divergence_us(&older) > limit || now.divergence_us(&newer) > limit {
            Mark::ClocksDiverged.hit();
            self.trusted_from_us = now.monotonic_us;
            self.readings = (now, now);
            self.generation += 1;
        } else if now.monotonic_us.saturating_sub(newer.monotonic_us) >= micros(self.lease) {
            self.readings = (newer, now);
        }
        self.record_hybrid(now);
    }

    fn record_hybrid(&mut self, now: ClockReading) {
        let step = micros(self.lease) / 64;
        if self.reached.back().is_none_or(|(at, _)| now.monotonic_us >= at + step) {
            self.reached.push_back((now.monotonic_us, now.hybrid));
        }
        let keep_from = now.monotonic_us.saturating_sub(micros(self.lease));
        while self.reached.front().is_some_and(|(at, _)| *at < keep_from) {
            self.reached.pop_front();
        }
    }

    /// Decides whether this node may serve a read under the lease of a range with these other voters, and
    /// limits the age of the quorum's acknowledgements. `session_ts` is set if no applied commit timestamp of
    /// the range covers the session timestamp.
    pub fn grant(
        &mut self,
        others: impl IntoIterator<Item = NodeId>,
        session_ts: Option<Timestamp>,
        now: ClockReading,
    ) -> Option<Grant> {
        self.observe(now);
        let mut sent_from_us = self.trusted_from_us;
        for node in others {
            let promise = self.promises.get(&node).filter(|promise| promise.lease >= self.lease)?;
            sent_from_us = sent_from_us.max(promise.received_us);
        }
        if let Some(time) = session_ts {
            let (at, _) = self.reached.iter().find(|(_, clock)| *clock >= time)?;
            sent_from_us = sent_from_us.max(*at);
        }
        let since = Duration::from_micros(now.monotonic_us.saturating_sub(sent_from_us));
        let age_max = since.min(lease_usable(self.lease));
        (!age_max.is_zero()).then_some(Grant { age_max, generation: self.generation })
    }

    /// Whether a grant is still valid. Call this after the Raft group has found its acknowledgements recent
    /// enough.
    pub fn still_holds(&mut self, grant: Grant, now: ClockReading) -> bool {
        self.observe(now);
        grant.generation == self.generation
    }
}

fn micros(duration: Duration) -> u64 {
    duration.as_micros() as u64
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const LEASE: Duration = Duration::from_millis(1000);
    const MS: u64 = 1000;
    const VOTER: NodeId = NodeId(2);

    /// Both clocks at this many milliseconds.
    fn at(ms: u64) -> ClockReading {
        reading(ms, ms)
    }

    fn reading(wall_ms: u64, monotonic_ms: u64) -> ClockReading {
        let hybrid = Timestamp::from_ms(wall_ms);
        ClockReading { wall_us: 1 << 50 | (wall_ms * MS), monotonic_us: monotonic_ms * MS, hybrid }
    }

    fn granted(rule: &mut LeaseRule, now: ClockReading) -> Option<u64> {
        rule.grant([VOTER], None, now).map(|grant| grant.age_max.as_millis() as u64)
    }

    /// A rule that received the voter's promise at time 0.
    fn rule() -> LeaseRule {
        let mut rule = LeaseRule::new(LEASE, at(0));
        rule.on_promise(VOTER, 1, LEASE, at(0));
        rule
    }

    #[test]
    fn margins_are_those_of_the_contract() {
        assert_eq!(lease_usable(LEASE), Duration::from_millis(800));
        assert_eq!(silence_after_start(LEASE), Duration::from_millis(1100));
    }

    #[test]
    fn a_voter_that_promises_nothing_or_too_little_gives_no_lease() {
        let mut rule = LeaseRule::new(LEASE, at(0));
        assert_eq!(granted(&mut rule, at(5_000)), None);
        rule.on_promise(VOTER, 1, Duration::ZERO, at(5_000));
        assert_eq!(granted(&mut rule, at(6_000)), None);
        rule.on_promise(VOTER, 2, LEASE - Duration::from_millis(1), at(6_000));
        assert_eq!(granted(&mut rule, at(7_000)), None);
        rule.on_promise(VOTER, 3, LEASE, at(7_000));
        assert_eq!(granted(&mut rule, at(7_500)), Some(500));
        assert!(
            rule.grant([VOTER, NodeId(3)], None, at(7_500)).is_none(),
            "every other voter must have promised"
        );
    }

    #[test]
    fn messages_sent_before_a_promise_do_not_count() {
        let mut rule = rule();
        assert_eq!(granted(&mut rule, at(0)), None);
        assert_eq!(granted(&mut rule, at(300)), Some(300));
        assert_eq!(granted(&mut rule, at(3_000)), Some(800));
        rule.on_promise(VOTER, 2, LEASE, at(3_000));
        assert_eq!(granted(&mut rule, at(3_100)), Some(100), "a new incarnation");
        rule.on_promise(VOTER, 2, LEASE, at(3_200));
        assert_eq!(granted(&mut rule, at(3_200)), Some(200), "the same incarnation");
        rule.on_promise(VOTER, 1, Duration::ZERO, at(3_300));
        assert_eq!(granted(&mut rule, at(3_300)), Some(300), "an earlier incarnation");
    }

    #[test]
    fn a_node_may_be_silent_for_one_silence_after_its_announcement() {
        let mut rule = rule();
        assert!(rule.may_be_silent(VOTER, at(1_099)));
        assert!(!rule.may_be_silent(VOTER, at(1_100)));
        rule.on_promise(VOTER, 2, LEASE, at(5_000));
        assert!(rule.may_be_silent(VOTER, at(6_000)));
        rule.on_promise(VOTER, 3, Duration::ZERO, at(7_000));
        assert!(!rule.may_be_silent(VOTER, at(7_000)), "it makes no promises");
        assert!(!rule.may_be_silent(NodeId(9), at(7_000)), "this node is unknown");
    }

    #[test]
    fn diverging_clocks_invalidate_earlier_acknowledgements() {
        let mut rule = rule();
        assert_eq!(granted(&mut rule, at(5_000)), Some(800));
        // The monotonic clock stopped for a second.
        assert_eq!(granted(&mut rule, reading(6_100, 5_100)), None);
        assert_eq!(granted(&mut rule, reading(6_200, 5_200)), Some(100));
        // The time of day was set back.
        assert_eq!(granted(&mut rule, reading(4_000, 5_300)), None);
    }

    #[test]
    fn a_pause_after_a_grant_invalidates_it() {
        let mut rule = rule();
        let grant = rule.grant([VOTER], None, at(5_000)).expect("the voter has promised");
        assert!(rule.clone().still_holds(grant, at(5_010)));
        assert!(!rule.still_holds(grant, reading(6_010, 5_010)));
        let grant = rule.grant([VOTER], None, reading(7_010, 6_010)).expect("valid again");
        rule.on_promise(VOTER, 2, Duration::ZERO, reading(7_020, 6_020));
        assert!(!rule.still_holds(grant, reading(7_030, 6_030)), "the voter withdrew its promise");
    }

    #[test]
    fn a_session_needs_a_quorum_whose_clocks_reached_its_timestamp() {
        let mut rule = rule();
        rule.observe(at(4_500));
        rule.observe(at(4_900));
        let age = |rule: &mut LeaseRule, session_ms| {
            let grant = rule.grant([VOTER], Some(Timestamp::from_ms(session_ms)), at(5_000));
            grant.map(|grant| grant.age_max.as_millis())
        };
        assert_eq!(age(&mut rule, 4_400), Some(500), "the clock had reached it at 4500");
        assert_eq!(age(&mut rule, 4_900), Some(100));
        assert_eq!(age(&mut rule, 4_950), None, "the clock reached it only at 5000");
        assert_eq!(age(&mut rule, 5_001), None);
    }

    proptest! {
        /// Many small pauses, each too short to be detected, do not add up: the real age of granted
        /// acknowledgements is never above L(1−ρ).
        #[test]
        fn unnoticed_pauses_never_use_up_the_margin(
            steps in prop::collection::vec((1u64..200, prop_oneof![3 => Just(0u64), 1 => 0u64..120]), 1..60)
        ) {
            let mut rule = rule();
            let (mut real, mut monotonic) = (0, 0);
            // The real time at which each reading of the monotonic clock began.
            let mut history = vec![(0, 0)];
            for (runs, pause) in steps {
                (real, monotonic) = (real + runs, monotonic + runs);
                history.push((monotonic, real));
                real += pause;
                if let Some(age) = granted(&mut rule, reading(real, monotonic)) {
                    let sent = monotonic - age;
                    // Assumes that it was sent just before the pause at this reading, so the pause counts.
                    let (at, then) = history.iter().rev().find(|(at, _)| *at <= sent).expect("the history begins at 0");
                    let sent_real = then + (sent - at);
                    prop_assert!(real - sent_real <= 900, "{real} − {sent_real}");
                }
                history.push((monotonic, real));
            }
        }

        /// The age never reaches back before the last announcement of any voter, nor beyond L(1−2ρ).
        #[test]
        fn a_grant_reaches_back_no_further_than_every_promise(
            announced in prop::collection::vec(0u64..5_000, 1..5), now in 5_000u64..9_000,
        ) {
            let mut rule = LeaseRule::new(LEASE, at(0));
            let mut order = announced.clone();
            order.sort_unstable();
            for (node, ms) in (2..).zip(&order) {
                rule.on_promise(NodeId(node), 1, LEASE, at(*ms));
            }
            let last = *order.last().expect("there is at least one voter");
            let others = (2..).take(order.len()).map(NodeId);
            let age = rule.grant(others, None, at(now)).map_or(0, |grant| grant.age_max.as_millis() as u64);
            prop_assert_eq!(age, (now - last).min(800));
        }
    }
}
