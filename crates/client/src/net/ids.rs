//! Generates the operation ids of this client's writes.
//!
//! ```text
//!   clock of a reply ──▶ estimate of the cluster's clock ──▶ birth
//!   sequences:  1 ✓  2 ✓  3 …  4 ✓  5 …        answered_below = 3: the lowest unfinished one
//! ```
//!
//! Invariants:
//!
//! - The births of one client id never decrease, because births and sequences are assigned under one lock.
//! - A birth is above every timestamp that its session has seen, so a write never loses to a value that the
//!   session has read (pitfall B5).
//! - `answered_below` never passes a sequence number that may still be retried.

mod estimate;
mod pauses;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use latitude_rpc::pb::v1;
use latitude_types::{ClientId, Error, Reason, Result, Timestamp};
use parking_lot::Mutex;
use rand::rngs::{SmallRng, SysRng};
use rand::{RngExt, SeedableRng};
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use self::estimate::{Estimate, jump_limit};
use self::pauses::{Pause, Pauses, system_clocks};
use crate::net::stopwatch::Stopwatch;

/// A node's clock, which it read between these two times.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Reading {
    pub(crate) clock: Timestamp,
    pub(crate) sent: Instant,
    pub(crate) received: Instant,
}

/// The id generator of a client.
#[derive(Debug)]
pub(crate) struct Ids {
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    client: ClientId,
    /// The id of the process that generated `client`.
    process: u32,
    is_simulated: bool,
    stopwatch: Stopwatch,
    /// `None` in a simulation.
    pauses: Option<Pauses>,
    /// `None` before the first reply.
    estimate: Option<Estimate>,
    last_birth: Timestamp,
    next_sequence: u64,
    /// Sequence numbers that are assigned and not finished.
    outstanding: BTreeSet<u64>,
}

impl State {
    /// Generates a new client id in the child of a fork. With the parent's id and sequence numbers, the
    /// cluster would treat the child's writes as retries of the parent's, and drop them.
    fn detect_fork(&mut self) {
        let process = std::process::id();
        if process != self.process {
            self.process = process;
            self.client = ClientId(system_rng().random());
            // The parent's writes in flight would never finish here.
            self.outstanding.clear();
        }
    }

    /// Takes a new client id. Writes in flight keep the old one.
    fn replace_client(&mut self) {
        // A copy of this process has the same generators, so only the system's is safe.
        let mut rng = match self.is_simulated {
            true => SmallRng::seed_from_u64(xxh3_64(&self.client.0)),
            false => system_rng(),
        };
        self.client = ClientId(rng.random());
    }

    fn now(&self) -> Option<Timestamp> {
        Some(self.estimate.as_ref()?.get(self.stopwatch.elapsed()))
    }
}

impl Ids {
    pub(crate) fn new(client: ClientId, is_simulated: bool) -> Self {
        let state = State {
            client,
            process: std::process::id(),
            is_simulated,
            stopwatch: Stopwatch::new(is_simulated),
            pauses: (!is_simulated).then(|| Pauses::new(system_clocks())),
            estimate: None,
            last_birth: Timestamp::ZERO,
            next_sequence: 1,
            outstanding: BTreeSet::new(),
        };
        Self { state: Mutex::new(state) }
    }

    /// Returns the client id.
    pub(crate) fn client(&self) -> ClientId {
        let mut state = self.state.lock();
        state.detect_fork();
        state.client
    }

    /// Takes a new client id, because another process uses this one.
    pub(crate) fn replace_client(&self) {
        self.state.lock().replace_client();
    }

    /// Records the clock reported by the node at address `node`. Zero means that the node has no clock yet.
    pub(crate) fn observe(&self, node: &str, clock: Timestamp) {
        if clock == Timestamp::ZERO {
            return;
        }
        let mut state = self.state.lock();
        let now = state.stopwatch.elapsed();
        match &mut state.estimate {
            Some(estimate) => estimate.observe(node, clock, now),
            None => state.estimate = Some(Estimate::new(Some(node), clock, now)),
        }
    }

    /// Takes the median of several nodes' clocks. It lowers the estimate only if a birth `was_rejected` as
    /// ahead, and most of these nodes confirm that.
    ///
    /// HAZARD: in a tie the higher clock wins, even if it is wrong. Nodes then reject the births, whereas a
    /// wrong lower clock would silently backdate them.
    pub(crate) fn settle(&self, readings: &[Reading], was_rejected: bool) {
        let median = |since: fn(&Reading) -> Instant| {
            let advanced = |reading: &Reading| {
                reading.clock.plus_ms(since(reading).elapsed().as_millis() as u64)
            };
            let mut clocks: Vec<_> = readings.iter().map(advanced).collect();
            clocks.sort_unstable();
            clocks.get(clocks.len() / 2).copied()
        };
        let bounds = median(|reading| reading.received).zip(median(|reading| reading.sent));
        let Some((earliest, latest)) = bounds else { return };
        let mut state = self.state.lock();
        let mut clock = state.now().unwrap_or_default().max(earliest);
        // Both sides are rounded down to milliseconds.
        if was_rejected && clock.max(state.last_birth) > latest.plus_ms(2) {
            // The births of one client id never decrease.
            state.replace_client();
            (clock, state.last_birth) = (earliest, Timestamp::ZERO);
        }
        state.estimate = Some(Estimate::new(None, clock, state.stopwatch.elapsed()));
    }

    /// Returns a possible pause of this machine, after which the client has not read the cluster's clock.
    pub(crate) fn unresolved_pause(&self) -> Option<Pause> {
        self.state.lock().pauses.as_mut()?.check(system_clocks())
    }

    /// Takes a clock that was requested after the pause. Any other reply may have waited through the pause.
    ///
    /// The pause explains a jump, so it needs no second node. If this node is wrong, the others reject the birth.
    pub(crate) fn resolve_pause(&self, pause: Pause, node: &str, clock: Timestamp) {
        let mut state = self.state.lock();
        if state.now().is_none_or(|estimate| clock > estimate) {
            state.estimate = Some(Estimate::new(Some(node), clock, state.stopwatch.elapsed()));
        }
        if let Some(pauses) = &mut state.pauses {
            pauses.resolve(pause);
        }
    }

    /// Whether the estimate rests on the clock of one node.
    pub(crate) fn has_sole_source(&self) -> bool {
        self.state.lock().estimate.as_ref().is_some_and(Estimate::has_sole_source)
    }

    /// Whether the estimate rests on one node, and a reply contradicts it.
    pub(crate) fn is_disputed(&self) -> bool {
        self.state.lock().estimate.as_ref().is_some_and(Estimate::is_disputed)
    }

    /// Discards the estimate, so that the next clock is accepted however far it jumps. Called when the
    /// cluster rejects a birth as expired, which means that this process was suspended.
    pub(crate) fn reset_clock(&self) {
        self.state.lock().estimate = None;
    }

    /// Whether the client must read the cluster's clock before it can assign a birth above `above`.
    pub(crate) fn needs_clock_for(&self, above: Timestamp) -> bool {
        let reached = self.state.lock().now().is_some_and(|now| above <= jump_limit(now));
        !reached || self.needs_clock()
    }

    /// Whether the client has no reading of the cluster's clock, or only an old one.
    pub(crate) fn needs_clock(&self) -> bool {
        let state = self.state.lock();
        state.estimate.as_ref().is_none_or(|estimate| estimate.is_old(state.stopwatch.elapsed()))
    }

    /// Assigns the id of a new write, with a birth above `above`.
    ///
    /// # Errors
    /// - [`Reason::ClockUnsynced`] if no node has reported its clock yet.
    /// - [`Reason::TokenFromFuture`] if `above` is far ahead of the cluster's clock. Births never decrease,
    ///   so one such birth would spoil all later ones.
    pub(crate) fn begin(self: &Arc<Self>, above: Timestamp) -> Result<Ticket> {
        let mut state = self.state.lock();
        state.detect_fork();
        let Some(estimate) = state.now() else {
            let message = "cannot assign a write id: no node has reported its clock yet";
            return Err(Error::new(Reason::ClockUnsynced, message));
        };
        if above > jump_limit(estimate) {
            let ahead = above.ms() - estimate.ms();
            let message = format!(
                "the session is {ahead} ms ahead of the cluster's clock, so a write cannot get an id: \
                 its token is corrupt, from another cluster, or from a node with a wrong clock"
            );
            return Err(Error::new(Reason::TokenFromFuture, message));
        }
        let birth = estimate.max(state.last_birth).max(above.next());
        let sequence = state.next_sequence;
        state.last_birth = birth;
        state.next_sequence += 1;
        state.outstanding.insert(sequence);
        Ok(Ticket { ids: Arc::clone(self), client: state.client, birth, sequence })
    }
}

/// A generator seeded by the operating system. The thread's own generator would repeat itself after a fork.
pub(crate) fn system_rng() -> SmallRng {
    SmallRng::try_from_rng(&mut SysRng).expect("the operating system provides random numbers")
}

/// The id of one write, held from its first attempt until its last.
///
/// Dropping the ticket finishes the sequence number: the write got a reply, timed out, or was cancelled. In
/// the last two cases an attempt may still be in flight. That is safe because it is never retried. Either it
/// takes effect once, or a later write has already marked its sequence number as finished and the range
/// rejects it with `ID_RETIRED`.
///
/// HAZARD: if a ticket were dropped before a retry, the server could forget the result of the first attempt.
/// It would then reject the retry or, worse, apply it again.
#[derive(Debug)]
pub(crate) struct Ticket {
    ids: Arc<Ids>,
    client: ClientId,
    birth: Timestamp,
    sequence: u64,
}

impl Ticket {
    /// Returns the id for the next attempt. Only `answered_below` differs between attempts. It never exceeds
    /// this sequence number, which is still outstanding.
    pub(crate) fn to_wire(&self) -> v1::OperationId {
        let answered_below = self.ids.state.lock().outstanding.first().copied();
        v1::OperationId {
            birth: self.birth.0,
            client: Bytes::copy_from_slice(&self.client.0),
            sequence: self.sequence,
            answered_below: answered_below.map_or(self.sequence, |first| first.min(self.sequence)),
        }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.ids.state.lock().outstanding.remove(&self.sequence);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn ids() -> Arc<Ids> {
        Arc::new(Ids::new(ClientId([7; 16]), true))
    }

    fn begin(ids: &Arc<Ids>) -> Result<Ticket> {
        ids.begin(Timestamp::ZERO)
    }

    #[tokio::test(start_paused = true)]
    async fn without_a_clock_there_is_no_id() {
        let ids = ids();
        assert_eq!(begin(&ids).unwrap_err().reason, Reason::ClockUnsynced);
        ids.observe("a", Timestamp::ZERO);
        assert_eq!(begin(&ids).unwrap_err().reason, Reason::ClockUnsynced);
        ids.observe("a", Timestamp::from_ms(1));
        assert_eq!(begin(&ids).unwrap().to_wire().sequence, 1);
    }

    #[tokio::test(start_paused = true)]
    async fn the_child_of_a_fork_gets_its_own_client_id() {
        let child = || {
            let ids = ids();
            ids.observe("a", Timestamp::from_ms(1000));
            let inherited = begin(&ids).unwrap();
            ids.state.lock().process ^= 1;
            let ticket = begin(&ids).unwrap();
            let own = ticket.to_wire();
            assert_eq!(own.client[..], ids.client().0);
            assert_eq!(own.answered_below, own.sequence);
            // A retry of the parent's write must remain the same write.
            let retry = inherited.to_wire();
            assert_eq!((&retry.client[..], retry.answered_below), (&[7; 16][..], 1));
            ids.client()
        };
        let all = BTreeSet::from([ClientId([7; 16]), child(), child()]);
        assert_eq!(all.len(), 3);
    }

    #[tokio::test(start_paused = true)]
    async fn answered_below_is_the_least_sequence_not_finished() {
        let ids = ids();
        ids.observe("a", Timestamp::from_ms(1000));
        let first = begin(&ids).unwrap();
        let second = begin(&ids).unwrap();
        let third = begin(&ids).unwrap();
        assert_eq!(third.to_wire().answered_below, 1);
        drop(second);
        assert_eq!(third.to_wire().answered_below, 1);
        drop(first);
        assert_eq!(third.to_wire().answered_below, 3);
    }

    #[tokio::test(start_paused = true)]
    async fn a_birth_is_the_largest_clock_plus_the_elapsed_time() {
        let ids = ids();
        ids.observe("a", Timestamp::from_ms(1000));
        ids.observe("a", Timestamp::from_ms(400));
        tokio::time::advance(Duration::from_millis(250)).await;
        assert_eq!(begin(&ids).unwrap().birth, Timestamp::from_ms(1250));
        ids.observe("a", Timestamp::from_ms(2000));
        assert_eq!(begin(&ids).unwrap().birth, Timestamp::from_ms(2000));
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_whose_clock_ran_ahead_waits_for_the_cluster_and_no_birth_decreases() {
        let ids = ids();
        ids.observe("a", Timestamp::from_ms(1000));
        tokio::time::advance(Duration::from_secs(11)).await;
        assert_eq!(begin(&ids).unwrap().birth, Timestamp::from_ms(12_000));
        ids.observe("a", Timestamp::from_ms(11_500));
        assert_eq!(begin(&ids).unwrap().birth, Timestamp::from_ms(12_000));
        tokio::time::advance(Duration::from_millis(600)).await;
        assert_eq!(begin(&ids).unwrap().birth, Timestamp::from_ms(12_550));
    }

    #[tokio::test(start_paused = true)]
    async fn most_nodes_overrule_a_first_clock_that_is_ahead_or_behind() {
        // In the last case the estimate is right, and a node that is behind has rejected the birth.
        for (first, wrong, was_rejected) in
            [(90_000, 90_000, true), (1_000, 1_000, false), (50_000, 1_000, true)]
        {
            let ids = ids();
            ids.observe("a", Timestamp::from_ms(first));
            let before = begin(&ids).unwrap();
            ids.observe("b", Timestamp::from_ms(50_000));
            assert_eq!(ids.is_disputed(), !was_rejected);
            let (sent, received) = (Instant::now(), Instant::now());
            let readings = [wrong, 50_000, 50_000].map(|ms| Reading {
                clock: Timestamp::from_ms(ms),
                sent,
                received,
            });
            ids.settle(&readings, was_rejected);
            ids.observe("a", Timestamp::from_ms(wrong));
            let after = begin(&ids).unwrap();
            assert_eq!((after.birth.ms(), ids.is_disputed()), (50_000, false));
            assert_eq!(after.client == before.client, after.birth >= before.birth);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn one_of_two_nodes_cannot_lower_the_births_until_a_third_agrees() {
        let ids = ids();
        ids.observe("a", Timestamp::from_ms(90_000));
        let (sent, received) = (Instant::now(), Instant::now());
        let reading = |ms| Reading { clock: Timestamp::from_ms(ms), sent, received };
        ids.settle(&[90_000, 50_000].map(reading), true);
        assert_eq!(begin(&ids).unwrap().birth.ms(), 90_000);
        ids.settle(&[90_000, 50_000, 50_000].map(reading), true);
        assert_eq!(begin(&ids).unwrap().birth.ms(), 50_000);
    }

    /// Pitfall B5, second half: a write must not lose to a value that its session has read.
    #[tokio::test(start_paused = true)]
    async fn a_birth_is_above_the_session_timestamp() {
        let ids = ids();
        ids.observe("a", Timestamp::from_ms(1000));
        let seen = Timestamp::from_ms(1400);
        assert!(!ids.needs_clock_for(seen));
        assert!(ids.begin(seen).unwrap().birth > seen);
        // Births never decrease, but the session does not advance the estimate.
        assert!(begin(&ids).unwrap().birth > seen);
        tokio::time::advance(Duration::from_millis(500)).await;
        assert_eq!(begin(&ids).unwrap().birth, Timestamp::from_ms(1500));
    }

    #[tokio::test(start_paused = true)]
    async fn a_session_from_the_future_gets_no_id_and_affects_no_other() {
        let ids = ids();
        ids.observe("a", Timestamp::from_ms(1000));
        let seen = Timestamp::from_ms(60_000);
        assert!(ids.needs_clock_for(seen));
        assert_eq!(ids.begin(seen).unwrap_err().reason, Reason::TokenFromFuture);
        assert_eq!(begin(&ids).unwrap().birth, Timestamp::from_ms(1000));
    }

    #[tokio::test(start_paused = true)]
    async fn one_node_whose_clock_runs_ahead_does_not_spoil_the_births() {
        let ids = ids();
        ids.observe("a", Timestamp::from_ms(1000));
        for _ in 0..100 {
            tokio::time::advance(Duration::from_secs(1)).await;
            let true_clock = begin(&ids).unwrap().birth;
            ids.observe("fast", true_clock.plus_ms(30_000));
            ids.observe("b", true_clock);
        }
        assert_eq!(begin(&ids).unwrap().birth, Timestamp::from_ms(101_000));
    }

    #[tokio::test(start_paused = true)]
    async fn a_clock_jump_is_accepted_if_confirmed_or_uncontested() {
        let ids = ids();
        ids.observe("a", Timestamp::from_ms(1000));
        ids.observe("a", Timestamp::from_ms(50_000));
        assert_eq!(begin(&ids).unwrap().birth, Timestamp::from_ms(1000));
        ids.observe("b", Timestamp::from_ms(50_001));
        assert_eq!(begin(&ids).unwrap().birth, Timestamp::from_ms(50_001));

        ids.observe("a", Timestamp::from_ms(90_000));
        assert_eq!(begin(&ids).unwrap().birth, Timestamp::from_ms(50_001));
        tokio::time::advance(Duration::from_secs(11)).await;
        ids.observe("a", Timestamp::from_ms(101_000));
        assert_eq!(begin(&ids).unwrap().birth, Timestamp::from_ms(101_000));
    }

    #[tokio::test(start_paused = true)]
    async fn after_a_jump_of_the_wall_clock_new_births_follow_the_cluster() {
        // A real pause, a wrong wall clock, and a node that is behind.
        for (reading, birth) in [(17_000, 17_000), (5000, 5000), (1000, 5000)] {
            let ids = ids();
            ids.observe("a", Timestamp::from_ms(5000));
            let in_flight = begin(&ids).unwrap();
            let sent = in_flight.to_wire();
            let (monotonic, wall) = system_clocks();
            ids.state.lock().pauses =
                Some(Pauses::new((monotonic, wall - Duration::from_secs(12))));
            assert!(ids.unresolved_pause().is_some());
            // This reply has waited through the pause.
            ids.observe("a", Timestamp::from_ms(5000));
            ids.resolve_pause(ids.unresolved_pause().unwrap(), "a", Timestamp::from_ms(reading));
            assert!(ids.unresolved_pause().is_none());
            let next = begin(&ids).unwrap();
            assert_eq!((next.birth.ms(), next.client), (birth, in_flight.client));
            assert_eq!(in_flight.to_wire(), sent);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn after_a_reset_the_next_clock_is_accepted() {
        let ids = ids();
        ids.observe("a", Timestamp::from_ms(1000));
        ids.observe("a", Timestamp::from_ms(3_600_000));
        ids.reset_clock();
        assert!(ids.needs_clock());
        ids.observe("a", Timestamp::from_ms(3_600_001));
        assert_eq!(begin(&ids).unwrap().birth, Timestamp::from_ms(3_600_001));
    }
}
