//! Slows client writes while compactions are behind, so that the store never has to stall them.
//!
//! ```text
//!   the store's backlog ─▶ pressure ─▶ this node's limit ─┐
//!   health reports ──────────────────▶ limits of peers ───┴─▶ a queue for each limit
//! ```
//!
//! A write waits in the queue of its range's slowest voter. Each node that accepts writes applies the whole limit:
//! if their sum is too high, the backlog grows and lowers the limit. So the nodes need not agree on shares.

mod flush;
mod pressure;
mod queue;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use latitude_rpc::pb::peer::HealthReport;
use latitude_types::{KeyspaceId, NodeId, OperationId};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout_at};

use self::pressure::{LIMIT_MIN, Pressure, SAMPLE_INTERVAL};
use self::queue::{Place, Queue};
use super::Host;
use super::arrivals::Arrivals;

/// How often waiting writes are released. Those of one release share log entries.
const RELEASE_INTERVAL: Duration = Duration::from_millis(10);
/// A peer slows this node's writes no further than this, in bytes per second.
const PEER_LIMIT_MIN: u64 = 1 << 20;

/// The store whose backlog sets a limit.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Debtor {
    Own,
    Peer(NodeId),
}

/// The limits that this node applies, and the writes that wait for them.
#[derive(Default)]
pub(crate) struct Throttle {
    /// Whether there is a queue. It is all that a write reads while compactions keep up.
    is_active: AtomicBool,
    /// Whether a peer's last report had delayed writes.
    peer_delays: AtomicBool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Dropping a sender admits its write.
    queues: BTreeMap<Debtor, Queue<oneshot::Sender<()>>>,
    arrivals: Arrivals,
    attempts: u64,
    average_limit: Option<u64>,
}

/// Takes a write out of its queue when it times out or is cancelled.
struct Waiter<'a> {
    throttle: &'a Throttle,
    debtor: Debtor,
    place: Place,
}

impl Throttle {
    pub(crate) fn is_active(&self) -> bool {
        self.is_active.load(Ordering::Relaxed)
    }

    /// The limit that this node's store needs, in bytes per second.
    pub(crate) fn own_limit(&self) -> Option<u64> {
        self.state.lock().queues.get(&Debtor::Own).map(|queue| queue.limit)
    }

    /// The limit for peers. It omits the limit for flushes, which changes faster than they poll.
    pub(crate) fn reported_limit(&self) -> Option<u64> {
        self.state.lock().average_limit
    }

    /// The store with the lowest limit, among this node's and those of some peers.
    pub(crate) fn slowest(&self, peers: impl Iterator<Item = NodeId>) -> Option<Debtor> {
        let state = self.state.lock();
        let debtors = peers.map(Debtor::Peer).chain([Debtor::Own]);
        let limits = debtors.filter_map(|debtor| Some((state.queues.get(&debtor)?.limit, debtor)));
        limits.min().map(|(_, debtor)| debtor)
    }

    /// Replaces the limits of all peers, so an unreachable peer has none.
    pub(crate) fn on_reports(&self, reports: &BTreeMap<NodeId, HealthReport>) {
        let mut episodes = reports.values().flat_map(|report| &report.shedding);
        self.peer_delays.store(episodes.any(|shed| shed.delayed > 0), Ordering::Relaxed);
        self.state.lock().queues.retain(|debtor, _| match debtor {
            Debtor::Own => true,
            Debtor::Peer(node) => reports.contains_key(node),
        });
        for (node, report) in reports {
            // If slower writes have not helped, the peer's disk is at fault. It must not hold back its ranges.
            let can_catch_up = report.write_limit > LIMIT_MIN && !report.disk_full;
            let limit = report.write_limit.max(PEER_LIMIT_MIN);
            self.set_limit(Debtor::Peer(*node), can_catch_up.then_some(limit));
        }
    }

    fn set_limit(&self, debtor: Debtor, limit: Option<u64>) {
        let queues = &mut self.state.lock().queues;
        match limit {
            Some(limit) => queues.entry(debtor).or_insert_with(|| Queue::new(limit)).limit = limit,
            None => drop(queues.remove(&debtor)),
        }
        self.is_active.store(!queues.is_empty(), Ordering::Relaxed);
    }
}

impl Host {
    /// Waits until a limit admits a write. An error is the time after which the client should retry.
    pub(crate) async fn pass_throttle(
        &self,
        debtor: Debtor,
        keyspace: KeyspaceId,
        id: Option<OperationId>,
        bytes: u64,
        until: Instant,
    ) -> Result<(), Duration> {
        let (sender, admitted) = oneshot::channel();
        let place = {
            let state = &mut *self.throttle.state.lock();
            let waiting: usize = state.queues.values().map(Queue::waiting).sum();
            let Some(queue) = state.queues.get_mut(&debtor) else { return Ok(()) };
            if queue.try_pass(keyspace, bytes) {
                return Ok(());
            }
            // A quarter of the node's slots stays free for reads and locks.
            if queue.is_too_long() || waiting > self.config.limits.requests_in_flight_max / 4 * 3 {
                return Err(Duration::from_secs(1));
            }
            state.attempts += 1;
            let now = self.clock.estimate();
            let arrival = id.map_or(now, |id| state.arrivals.first(id, now));
            let place = Place { arrival, attempt: state.attempts, keyspace };
            queue.push(place, bytes, sender);
            place
        };
        let _waiter = Waiter { throttle: &self.throttle, debtor, place };
        // The retry returns to the same place, so it need not stay away for long.
        timeout_at(until, admitted).await.map(drop).map_err(|_| Duration::from_millis(50))?;
        if let Some(id) = id {
            self.throttle.state.lock().arrivals.passed(&id);
        }
        Ok(())
    }

    /// Whether the throttle of some node has recently delayed writes.
    pub(crate) fn are_writes_throttled(&self) -> bool {
        self.throttle.peer_delays.load(Ordering::Relaxed)
            || self.throttle.is_active() && self.metrics.shedding.delays_writes()
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        if let Some(queue) = self.throttle.state.lock().queues.get_mut(&self.debtor) {
            queue.remove(self.place);
        }
    }
}

/// Samples the store's backlog and releases writes, until the node stops.
pub(super) async fn run(host: Arc<Host>) {
    let Host { throttle, engine, .. } = &*host;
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
        throttle.set_limit(Debtor::Own, pressure.limit().into_iter().chain(flush_limit).min());
        for queue in throttle.state.lock().queues.values_mut() {
            queue.release(now - released);
        }
        released = now;
    }
}
