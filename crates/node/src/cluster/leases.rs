//! Leader leases: this node's promise, the promises of its peers, and reads served under a lease.
//! `latitude_consistency::LeaseRule` has the rule and the argument for its safety.
//!
//! ```text
//!   own promise ─▶ store, synced ─▶ greeting of every connection ─▶ the peer's rule
//!   a read: grant (clocks, promises) ─▶ group (acknowledgements) ─▶ still holds? ─▶ answer; else read index
//! ```
//!
//! After a start, the node is *silent* for a while: it does not vote. During that time the store keeps the
//! longer of the current and the previous incarnation's promise, because a leader may rely on either. The
//! next start is silent for the stored promise.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use latitude_clock::PhysicalClock;
use latitude_consensus::{Group, ReadError};
use latitude_consistency::{ClockReading, Grant, LeaseRule, silence_after_start};
use latitude_storage::{Batch, Column, Engine, Kind, key};
use latitude_types::{NodeId, Timestamp};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use crate::host::Host;
use crate::host::clock::Clock;
use crate::host::config::{NodeConfig, ReadMode};

/// The lease promise that a node persists across restarts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Promise {
    /// The promise of this incarnation. Zero means none.
    own: Duration,
    /// The longer of `own` and the previous incarnation's promise.
    longest: Duration,
}

impl Promise {
    /// Reads the previous promise from the store, and combines it with the configured one.
    pub(crate) fn load(engine: &dyn Engine, config: &NodeConfig) -> latitude_storage::Result<Self> {
        let row = engine.get(Column::Node, &key::node::lease())?;
        let former = match row.map(|row| <[u8; 8]>::try_from(&row[..])) {
            None => Duration::ZERO,
            Some(Ok(us)) => Duration::from_micros(u64::from_be_bytes(us)),
            Some(Err(_)) => {
                let message = "the stored lease promise has the wrong length";
                return Err(latitude_storage::Error::new(Kind::Corrupt, message));
            }
        };
        let own = match config.read_mode {
            ReadMode::Lease => config.settings.election_timeout_max,
            ReadMode::ReadIndex => Duration::ZERO,
        };
        Ok(Self { own, longest: own.max(former) })
    }

    /// The end of the silence for a node that starts at this moment.
    pub(crate) fn silent_until(&self) -> Option<Instant> {
        (!self.longest.is_zero()).then(|| Instant::now() + silence_after_start(self.longest))
    }

    /// Stages the promise, which must be durable before a peer learns of this incarnation.
    pub(crate) fn stage(&self, batch: &mut Batch) {
        stage(self.longest, batch);
    }

    /// The write that shortens the stored promise after the silence. `None` if nothing changes.
    pub(crate) fn after_silence(&self) -> Option<Batch> {
        let mut batch = Batch::new();
        stage(self.own, &mut batch);
        (self.own != self.longest).then_some(batch)
    }
}

fn stage(lease: Duration, batch: &mut Batch) {
    if lease.is_zero() {
        batch.delete(Column::Node, key::node::lease());
    } else {
        let us = lease.as_micros() as u64;
        batch.put(Column::Node, key::node::lease(), us.to_be_bytes().to_vec());
    }
}

/// The leases of a node. Clones share their state.
#[derive(Clone)]
pub(crate) struct Leases {
    inner: Arc<Inner>,
}

struct Inner {
    promise: Promise,
    silent_until: Option<Instant>,
    physical: Arc<dyn PhysicalClock>,
    clock: Clock,
    /// `None` if this node does not serve lease reads.
    rule: Option<Mutex<LeaseRule>>,
    /// The latest known incarnation of each peer, and whether it promises a lease.
    peers: Mutex<BTreeMap<NodeId, (u32, bool)>>,
}

impl Leases {
    pub(crate) fn new(
        promise: Promise,
        silent_until: Option<Instant>,
        physical: Arc<dyn PhysicalClock>,
        clock: Clock,
    ) -> Self {
        let now = read_clocks(&*physical, &clock);
        let rule = (!promise.own.is_zero()).then(|| Mutex::new(LeaseRule::new(promise.own, now)));
        let peers = Mutex::default();
        Self { inner: Arc::new(Inner { promise, silent_until, physical, clock, rule, peers }) }
    }

    /// Whether this node serves lease reads.
    pub(crate) fn are_in_use(&self) -> bool {
        self.inner.rule.is_some()
    }

    /// The end of the silence after the start, if there is one. It applies to replicas that have ever voted.
    pub(crate) fn silent_until(&self) -> Option<Instant> {
        self.inner.silent_until
    }

    /// The lease that this node promises its peers, in microseconds.
    pub(crate) fn promised_us(&self) -> u64 {
        self.inner.promise.own.as_micros() as u64
    }

    /// Waits until the silence after the start is over, and then drops the promise of the previous incarnation from
    /// the store: no leader relies on it any more.
    pub(super) async fn forget_former_promise(self, host: Arc<Host>) {
        let Some(until) = self.silent_until() else { return };
        sleep_until(until).await;
        if let Some(batch) = self.inner.promise.after_silence()
            && let Err(error) = host.engine.write(batch)
        {
            // The promise stays in the store, and the next start is silent for it once more.
            tracing::warn!(%error, "cannot remove the previous lease promise from the store");
        }
    }

    /// Records the promise in a peer's greeting. Call it before handling any reply on that connection.
    pub(crate) fn on_greeting(&self, node: NodeId, starts: u32, lease_us: u64) {
        let mut peers = self.inner.peers.lock();
        let known = peers.entry(node).or_default();
        *known = (starts, lease_us > 0).max(*known);
        drop(peers);
        if let Some(rule) = &self.inner.rule {
            let mut rule = rule.lock();
            rule.on_promise(node, starts, Duration::from_micros(lease_us), self.read_clocks());
        }
    }

    /// Whether this node promises a lease, or one of `others` is known to.
    pub(crate) fn any_promised(&self, others: impl IntoIterator<Item = NodeId>) -> bool {
        let peers = self.inner.peers.lock();
        let promises = |node| peers.get(&node).is_some_and(|(_, promises)| *promises);
        self.promised_us() > 0 || others.into_iter().any(promises)
    }

    /// Whether a peer may still be silent after its start, and so would refuse a leadership transfer.
    pub(crate) fn may_be_silent(&self, node: NodeId) -> bool {
        let rule = self.inner.rule.as_ref();
        rule.is_some_and(|rule| rule.lock().may_be_silent(node, self.read_clocks()))
    }

    /// The index that must be applied for a strict read that began before this call. `None` if the lease does
    /// not hold: the read then needs a quorum. `session_ts` is a session timestamp that no commit timestamp
    /// applied here covers.
    pub(crate) async fn read_index(
        &self,
        group: &Group,
        session_ts: Option<Timestamp>,
    ) -> Result<Option<u64>, ReadError> {
        let Some(grant) = self.grant(group, session_ts) else { return Ok(None) };
        let index = group.lease_index(grant.age_max).await?;
        Ok(index.filter(|_| self.still_holds(grant)))
    }

    fn grant(&self, group: &Group, session_ts: Option<Timestamp>) -> Option<Grant> {
        let rule = self.inner.rule.as_ref()?;
        let own = group.replica().node;
        let voters = group.voters().into_iter().map(|replica| replica.node);
        let others = voters.filter(|node| *node != own);
        rule.lock().grant(others, session_ts, self.read_clocks())
    }

    fn still_holds(&self, grant: Grant) -> bool {
        let rule = self.inner.rule.as_ref();
        rule.is_some_and(|rule| rule.lock().still_holds(grant, self.read_clocks()))
    }

    /// Reads the clocks. Call it under the rule's lock, so that the rule receives readings in order.
    fn read_clocks(&self) -> ClockReading {
        read_clocks(&*self.inner.physical, &self.inner.clock)
    }
}

/// Reads the hybrid clock first, because the reading claims that it had this value *by* the monotonic time.
/// In the other order, a message could leave between the two reads with a lower hybrid timestamp. Its
/// acknowledgement would then wrongly prove that the peer has received the higher one.
fn read_clocks(physical: &dyn PhysicalClock, clock: &Clock) -> ClockReading {
    let hybrid = clock.hybrid().peek();
    ClockReading { wall_us: physical.wall_us(), monotonic_us: physical.monotonic_us(), hybrid }
}
