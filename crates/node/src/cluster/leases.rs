//! The node's leases: what it promises, what others have promised it, and whether it may answer by them. The
//! rule, and why it is right, is `latitude_consistency::LeaseRule`.
//!
//! ```text
//!   own promise ─▶ store, synced ─▶ greeting of every connection ─▶ the peer's rule
//!   a read: grant (clocks, promises) ─▶ group (acknowledgements) ─▶ still holds? ─▶ answer; else read index
//! ```
//!
//! The promise in the store is that of this incarnation or, while the node is silent, of the incarnation before if that
//! was longer: a leader may have counted on either, and the next incarnation begins with a silence.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use latitude_clock::PhysicalClock;
use latitude_consensus::{Group, ReadError};
use latitude_consistency::{ClockLook, Grant, LeaseRule, silence_after_start};
use latitude_storage::{Batch, Column, Engine, Kind, key};
use latitude_types::{NodeId, Timestamp};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use crate::host::Host;
use crate::host::clock::Clock;
use crate::host::config::{NodeConfig, ReadMode};

/// What a node keeps of its promises over its restarts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Promise {
    /// What the node promises in this incarnation; zero: nothing.
    own: Duration,
    /// What it or its incarnation before promised: the longer one.
    longest: Duration,
}

impl Promise {
    /// The promise of a node that starts on this store.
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

    /// Until when the node is silent, if it starts now.
    pub(crate) fn silent_until(&self) -> Option<Instant> {
        (!self.longest.is_zero()).then(|| Instant::now() + silence_after_start(self.longest))
    }

    /// What must be in the store before another node hears of this incarnation.
    pub(crate) fn stage(&self, batch: &mut Batch) {
        stage(self.longest, batch);
    }

    /// What may be in the store once the silence is over; `None`: the same.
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

/// The leases of a node. Cheap to clone; all clones are the same.
#[derive(Clone)]
pub(crate) struct Leases {
    inner: Arc<Inner>,
}

struct Inner {
    promise: Promise,
    silent_until: Option<Instant>,
    physical: Arc<dyn PhysicalClock>,
    clock: Clock,
    /// `None`: this node does not answer by lease.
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

    /// Whether this node answers by lease where it may.
    pub(crate) fn are_in_use(&self) -> bool {
        self.inner.rule.is_some()
    }

    /// Until when this node's replicas that have ever voted are silent, if they were at its start.
    pub(crate) fn silent_until(&self) -> Option<Instant> {
        self.inner.silent_until
    }

    /// What this node promises those it speaks to, in microseconds.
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

    /// Takes in what a peer said when a connection to it was made, before any answer of its on it.
    pub(crate) fn on_greeting(&self, node: NodeId, starts: u32, lease_us: u64) {
        let mut peers = self.inner.peers.lock();
        let known = peers.entry(node).or_default();
        *known = (starts, lease_us > 0).max(*known);
        drop(peers);
        if let Some(rule) = &self.inner.rule {
            let mut rule = rule.lock();
            rule.promised(node, starts, Duration::from_micros(lease_us), self.read_clocks());
        }
    }

    /// Whether this node promises a lease, or one of `others` is known to.
    pub(crate) fn any_promised(&self, others: impl IntoIterator<Item = NodeId>) -> bool {
        let peers = self.inner.peers.lock();
        let promises = |node| peers.get(&node).is_some_and(|(_, promises)| *promises);
        self.promised_us() > 0 || others.into_iter().any(promises)
    }

    /// Whether a node may have started so lately that it would refuse to take over.
    pub(crate) fn may_be_silent(&self, node: NodeId) -> bool {
        let rule = self.inner.rule.as_ref();
        rule.is_some_and(|rule| rule.lock().may_be_silent(node, self.read_clocks()))
    }

    /// The index that a strict read which began before this call must see applied, if this replica's lease
    /// holds; `None`: ask a quorum. `stands`: the time of a session that no commit timestamp applied here covers.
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

    /// Looks at the clocks. Under the rule's lock, so that looks are taken in in their order.
    fn read_clocks(&self) -> ClockLook {
        read_clocks(&*self.inner.physical, &self.inner.clock)
    }
}

/// The hybrid clock is read first: what is noted is that it stood there *by* that monotonic time. In the other order
/// a message could leave between the two, after the monotonic time and with a clock below the hybrid one, and a node
/// that acknowledged it would count as having heard of that.
fn read_clocks(physical: &dyn PhysicalClock, clock: &Clock) -> ClockLook {
    let hybrid = clock.hybrid().peek();
    ClockLook { wall_us: physical.wall_us(), monotonic_us: physical.monotonic_us(), hybrid }
}
