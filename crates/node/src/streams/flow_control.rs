//! Slows this node's local writes in a range to the rate of their folds, while those folds are late.
//!
//! ```text
//!   local write ─▶ write queue ─▶ overlay ─▶ fold applied here
//!                       ▲────────── credit ───────────┘
//! ```
//!
//! A strict request may need an unfolded write, and then waits for all earlier ones. So the backlog must stay short.
//! Only a fold creates a [`Gate`]. A region that is cut off applies no folds, so only its quota limits its writes.
//! The same holds while the lock of a transaction stops the folds.

mod gate;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use latitude_range::{Op, Origin};
use latitude_types::{Key, RangeId, Timestamp};
use tokio::time::Instant;

use self::gate::{BACKLOG_BYTES_MIN, Fold, Gate};
use super::{State, Streams, folded_of};
use crate::host::metrics::local_writes::Delay;
use crate::host::write_queue::{Arrival, Limit, Ticket, WriteQueue};

/// The acceptable lag of a fold, in addition to round trips.
const LAG_TARGET: Duration = Duration::from_millis(150);
/// The round trips of a fold on an idle cluster: to the leader and back, to a quorum, and one for batching.
const ROUND_TRIPS: u32 = 3;
/// A write counts as this many bytes more than its key and value, because each one reads a row.
const WRITE_OVERHEAD: usize = 512;

/// The gates of the ranges whose folds are late. Each has its limit in the write queue.
pub(super) struct FlowControl {
    gates: BTreeMap<RangeId, Gate>,
    queue: Arc<WriteQueue>,
    /// The longest round trip to a peer, as of the folder's last poll.
    pub(super) round_trip: Duration,
}

impl FlowControl {
    pub(super) fn new(queue: Arc<WriteQueue>) -> Self {
        Self { gates: BTreeMap::new(), queue, round_trip: Duration::ZERO }
    }

    /// Releases the writes that wait in a range.
    pub(super) fn forget(&mut self, range: RangeId) {
        if self.gates.remove(&range).is_some() {
            self.queue.lift(Limit::Folds(range));
        }
    }

    /// The time from which all writes of a range pass, unless they already do.
    fn opens_at(&self, range: RangeId) -> Option<Instant> {
        Some(self.gates.get(&range)?.opens_at()).filter(|opens_at| Instant::now() < *opens_at)
    }
}

impl Streams {
    /// Waits until a write has credit or the folds have stopped, but at most until `latest`. It refuses no write.
    pub(crate) async fn wait_for_folds(
        &self,
        range: RangeId,
        write: Arrival,
        key: &Key,
        op: &Op,
        latest: Instant,
    ) {
        let ticket = self.enter_gate(range, write, cost(key, op));
        let Some(mut ticket) = ticket.filter(Ticket::must_wait) else { return };
        let (began, opens_at) = (Instant::now(), || self.state().flow_control.opens_at(range));
        while let Some(opens_at) = opens_at() {
            if ticket.wait(opens_at.min(latest)).await || latest <= opens_at {
                break;
            }
        }
        self.inner.metrics.observe_delay(Delay::Folds, began.elapsed());
    }

    /// `None` if the write needs no credit.
    fn enter_gate(&self, range: RangeId, write: Arrival, bytes: usize) -> Option<Ticket> {
        let mut state = self.state();
        self.open_gate_at_lock(&mut state, range);
        state.flow_control.opens_at(range)?;
        let overlay = state.overlays.get(&range)?;
        let is_retry = write.id.is_some_and(|id| overlay.of_id(&id).is_some());
        (!is_retry)
            .then(|| state.flow_control.queue.enter(Limit::Folds(range), write, bytes as u64))
    }

    /// Creates, credits or removes the gate of a range. The overlay must still have the deltas that `origins` has folded.
    pub(super) fn control_flow(&self, state: &mut State, range: RangeId, origins: &[Origin]) {
        let Some(fold) = self.own_fold(state, range, origins) else { return };
        let (flow, limit, now) = (&mut state.flow_control, Limit::Folds(range), Instant::now());
        if !fold.needs_gate() && flow.queue.waiting(limit) == 0 {
            return flow.forget(range);
        }
        flow.gates.entry(range).or_insert_with(|| Gate::new(now)).on_fold(now);
        flow.queue.grant(limit, fold.credit());
        self.open_gate_at_lock(state, range);
    }

    /// Removes the gate of a range if a lock will stop this node's folds. Its writes would wait for the transaction.
    pub(super) fn open_gate_at_lock(&self, state: &mut State, range: RangeId) {
        if state.flow_control.gates.contains_key(&range)
            && state.foldable_to(range, self.inner.node).is_some()
        {
            state.flow_control.forget(range);
        }
    }

    /// Measures the fold of this node's deltas. `None` if there was none, or if it cannot affect a gate.
    fn own_fold(&self, state: &State, range: RangeId, origins: &[Origin]) -> Option<Fold> {
        let (node, overlay) = (self.inner.node, state.overlays.get(&range)?);
        if overlay.bytes() < BACKLOG_BYTES_MIN && !state.flow_control.gates.contains_key(&range) {
            return None;
        }
        let up_to = folded_of(origins, node);
        let folded = || overlay.of_origin(node, Timestamp::ZERO, up_to);
        let newest = folded().last()?.origin_ts;
        let mut unfolded = overlay.of_origin(node, up_to, Timestamp(u64::MAX));
        let room = unfolded.try_fold(BACKLOG_BYTES_MIN, |room, delta| {
            room.checked_sub(cost(&delta.key, &delta.op))
        });

        // A slow link or subscriber delays folds too. The first half of the quota absorbs such a burst.
        let has_quota = overlay.bytes() < self.inner.quota / 2
            && state.overlays.bytes() < self.inner.node_quota / 2;
        let foldable_ms = match self.delivered_in(state, node).filter(|_| has_quota) {
            Some(delivered) => delivered.ms(),
            None => self.now_ms().max(self.inner.clock.hybrid().peek().ms()),
        };
        Some(Fold {
            bytes: folded().map(|delta| cost(&delta.key, &delta.op)).sum(),
            room: room.unwrap_or(0),
            lag: Duration::from_millis(foldable_ms.saturating_sub(newest.ms())),
            lag_target: LAG_TARGET + ROUND_TRIPS * state.flow_control.round_trip,
        })
    }
}

/// The credit that a write takes, in bytes.
fn cost(key: &Key, op: &Op) -> usize {
    WRITE_OVERHEAD + key.as_bytes().len() + op.traits().data_len
}

#[cfg(test)]
mod tests {
    use latitude_storage::Engine;
    use latitude_storage::memory::{MemoryDisk, MemoryEngine};

    use super::super::testing::{HERE, delta, keyspace, lock_on, origins, streams};
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn no_write_waits_for_a_fold_that_a_lock_stops() {
        let engine: Arc<dyn Engine> = Arc::new(MemoryEngine::open(&MemoryDisk::new()).unwrap());
        let (streams, range) = (streams(&engine), RangeId(7));
        streams.open_range(range, &origins(range, &[(HERE, 0)]), true);
        for origin_ts in 1..2_000 {
            streams.state().overlays.open(range).insert(Arc::new(delta(HERE, range, origin_ts)));
        }
        let has_gate = || !streams.state().flow_control.gates.is_empty();
        streams.on_folded(range, &origins(range, &[(HERE, 1)]));
        streams.on_locks(range, lock_on("other"));
        assert!(has_gate(), "no delta has that key");
        streams.on_locks(range, lock_on("k"));
        assert!(!has_gate());
        streams.on_folded(range, &origins(range, &[(HERE, 2)]));
        assert!(!has_gate(), "a late fold creates none");
        assert_eq!(streams.stopped_origins(range), [HERE]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_write_waits_until_its_time_in_queues_ends_or_until_the_folds_have_stopped() {
        let engine: Arc<dyn Engine> = Arc::new(MemoryEngine::open(&MemoryDisk::new()).unwrap());
        let (streams, range) = (streams(&engine), RangeId(7));
        streams.open_range(range, &origins(range, &[(HERE, 0)]), true);
        for origin_ts in 1..2_000 {
            streams.state().overlays.open(range).insert(Arc::new(delta(HERE, range, origin_ts)));
        }
        assert!(streams.state().flow_control.gates.is_empty(), "a backlog alone slows no write");

        streams.on_folded(range, &origins(range, &[(HERE, 1)]));
        let (began, delta) = (Instant::now(), delta(HERE, range, 2));
        let write = Arrival { keyspace: keyspace(range), id: None, time: Timestamp::ZERO };
        let op = Op::Put { value: vec![0; 1_000].into() };
        let passes_at_ms = async |write, wait_ms| {
            let latest = Instant::now() + Duration::from_millis(wait_ms);
            streams.wait_for_folds(range, write, &delta.key, &op, latest).await;
            began.elapsed().as_millis()
        };
        assert_eq!(passes_at_ms(write, 100).await, 0, "the fold has given credit");
        assert_eq!(passes_at_ms(Arrival { id: Some(delta.id), ..write }, 100).await, 0, "a retry");
        assert_eq!(passes_at_ms(write, 100).await, 100);
        assert_eq!(passes_at_ms(write, 10_000).await, 500);
        assert_eq!(passes_at_ms(write, 10_000).await, 500);
    }

    #[tokio::test(start_paused = true)]
    async fn a_gate_ends_once_folds_have_caught_up_and_no_write_waits() {
        let engine: Arc<dyn Engine> = Arc::new(MemoryEngine::open(&MemoryDisk::new()).unwrap());
        let (streams, range) = (streams(&engine), RangeId(7));
        streams.open_range(range, &origins(range, &[(HERE, 0)]), true);
        for origin_ts in 1..2_000 {
            streams.state().overlays.open(range).insert(Arc::new(delta(HERE, range, origin_ts)));
        }
        let is_limited_after = |folded| {
            streams.on_folded(range, &origins(range, &[(HERE, folded)]));
            streams.state().flow_control.queue.has_backlog()
        };
        assert!(is_limited_after(1));
        let write = Arrival { keyspace: keyspace(range), id: None, time: Timestamp::ZERO };
        let _second_waits = [(); 2].map(|()| streams.enter_gate(range, write, 1_000));
        assert!(is_limited_after(1_990));
        assert!(!is_limited_after(1_991));
    }
}
