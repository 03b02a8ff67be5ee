//! Slows client writes while compactions are behind, so that the store never has to stall them.
//!
//! ```text
//!   the store's backlog ─▶ pressure ─▶ this node's limit ─┐
//!   health reports ──────────────────▶ limits of peers ───┴─▶ credit in the write queue
//! ```
//!
//! A write waits for the credit of its range's slowest voter. Each node that accepts writes applies the whole limit:
//! if their sum is too high, the backlog grows and lowers the limit. So the nodes need not agree on shares.

mod flush;
mod pressure;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use latitude_rpc::pb::peer::HealthReport;
use latitude_types::NodeId;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use self::pressure::{LIMIT_MIN, Pressure, SAMPLE_INTERVAL};
use super::Host;
use super::write_queue::{Arrival, Grant, Limit};

/// How often waiting writes are released. Those of one release share log entries.
const RELEASE_INTERVAL: Duration = Duration::from_millis(10);
/// An unused limit is saved for this long.
const BURST: Duration = Duration::from_millis(100);
/// A write does not join a line that takes longer than this.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// A peer slows this node's writes no further than this, in bytes per second.
const PEER_LIMIT_MIN: u64 = 1 << 20;

/// The store whose backlog sets a limit.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Debtor {
    Own,
    Peer(NodeId),
}

/// The limits that this node applies.
#[derive(Default)]
pub(crate) struct Throttle {
    /// Whether a peer's last report had delayed writes.
    peer_delays: AtomicBool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// In bytes per second.
    limits: BTreeMap<Debtor, u64>,
    average_limit: Option<u64>,
}

impl Throttle {
    /// The limit that this node's store needs, in bytes per second.
    pub(crate) fn own_limit(&self) -> Option<u64> {
        self.state.lock().limits.get(&Debtor::Own).copied()
    }

    /// The limit for peers. It omits the limit for flushes, which changes faster than they poll.
    pub(crate) fn reported_limit(&self) -> Option<u64> {
        self.state.lock().average_limit
    }

    /// The store with the lowest limit, among this node's and those of some peers.
    pub(crate) fn slowest(&self, peers: impl Iterator<Item = NodeId>) -> Option<Debtor> {
        let state = self.state.lock();
        let debtors = peers.map(Debtor::Peer).chain([Debtor::Own]);
        let limits = debtors.filter_map(|debtor| Some((state.limits.get(&debtor)?, debtor)));
        limits.min().map(|(_, debtor)| debtor)
    }

    fn is_active(&self) -> bool {
        !self.state.lock().limits.is_empty()
    }
}

impl Host {
    /// Replaces the limits of all peers, so an unreachable peer has none.
    pub(crate) fn throttle_for_peers(&self, reports: &BTreeMap<NodeId, HealthReport>) {
        let mut episodes = reports.values().flat_map(|report| &report.shedding);
        self.throttle.peer_delays.store(episodes.any(|shed| shed.delayed > 0), Ordering::Relaxed);
        let known: Vec<_> = self.throttle.state.lock().limits.keys().copied().collect();
        for debtor in known {
            if matches!(debtor, Debtor::Peer(node) if !reports.contains_key(&node)) {
                self.set_limit(debtor, None);
            }
        }
        for (node, report) in reports {
            // If slower writes have not helped, the peer's disk is at fault. It must not hold back its ranges.
            let can_catch_up = report.write_limit > LIMIT_MIN && !report.disk_full;
            let limit = report.write_limit.max(PEER_LIMIT_MIN);
            self.set_limit(Debtor::Peer(*node), can_catch_up.then_some(limit));
        }
    }

    /// Waits until a limit admits a write. An error is the time after which the client should retry.
    pub(crate) async fn pass_throttle(
        &self,
        debtor: Debtor,
        write: Arrival,
        bytes: u64,
        until: Instant,
    ) -> Result<(), Duration> {
        let mut ticket = self.write_queue.enter(Limit::Compactions(debtor), write, bytes);
        if ticket.must_wait() && self.is_overfull(debtor, bytes) {
            return Err(Duration::from_secs(1));
        }
        // The retry returns to the same place, so it need not stay away for long.
        ticket.wait(until).await.ok_or(Duration::from_millis(50))
    }

    /// Whether the throttle of some node has recently delayed writes.
    pub(crate) fn are_writes_throttled(&self) -> bool {
        self.throttle.peer_delays.load(Ordering::Relaxed)
            || self.write_queue.has_backlog() && self.metrics.shedding.delays_writes()
    }

    /// Whether a write of this size, which has just joined a line, must leave it again.
    fn is_overfull(&self, debtor: Debtor, bytes: u64) -> bool {
        let (queue, limits) = (&self.write_queue, &self.throttle.state.lock().limits);
        let ahead = queue.owed_bytes(Limit::Compactions(debtor)).saturating_sub(bytes);
        let waiting = limits.keys().map(|debtor| queue.waiting(Limit::Compactions(*debtor)));
        // A quarter of the node's slots stays free for reads and locks.
        limits.get(&debtor).is_some_and(|limit| ahead > bytes_in(WAIT_MAX, *limit))
            || waiting.sum::<usize>() > 1 + self.config.limits.requests_in_flight_max / 4 * 3
    }

    fn set_limit(&self, debtor: Debtor, limit: Option<u64>) {
        let (limits, line) = (&mut self.throttle.state.lock().limits, Limit::Compactions(debtor));
        match limit {
            Some(limit) if limits.insert(debtor, limit).is_none() => {
                self.write_queue.grant(line, earned(BURST, limit));
            }
            None if limits.remove(&debtor).is_some() => self.write_queue.lift(line),
            _ => {}
        }
    }
}

/// The credit that a limit earns in this time.
fn earned(time: Duration, limit: u64) -> Grant {
    Grant { saved_max: Some(bytes_in(BURST, limit)), ..Grant::of(bytes_in(time, limit)) }
}

fn bytes_in(time: Duration, limit: u64) -> u64 {
    (time.as_secs_f64() * limit as f64) as u64
}

/// Samples the store's backlog and grants credit, until the node stops.
pub(super) async fn run(host: Arc<Host>) {
    let Host { throttle, engine, write_queue, .. } = &*host;
    let mut pressure = Pressure::default();
    let (mut sampled, mut released) = (Instant::now(), Instant::now());
    let (mut flush_limit, mut is_flushing) = (None, false);
    loop {
        sleep(if throttle.is_active() || is_flushing { RELEASE_INTERVAL } else { SAMPLE_INTERVAL })
            .await;
        let (now, backlog) = (Instant::now(), engine.backlog());
        is_flushing = backlog.full_memtables > 0;
        flush_limit = flush::next_limit(flush_limit, &backlog, now - released);
        if now >= sampled + SAMPLE_INTERVAL {
            sampled = now;
            pressure.observe(&backlog, || engine.usage().data_bytes);
            throttle.state.lock().average_limit = pressure.limit();
        }
        host.set_limit(Debtor::Own, pressure.limit().into_iter().chain(flush_limit).min());
        for (debtor, limit) in &throttle.state.lock().limits {
            write_queue.grant(Limit::Compactions(*debtor), earned(now - released, *limit));
        }
        released = now;
    }
}
