//! Slows this node's local writes in a range to the rate of their folds, while those folds are late.
//!
//! ```text
//!   local write ─▶ gate of the range, if any ─▶ overlay ─▶ fold applied here
//!                        ▲──────────────── credit ─────────────┘
//! ```
//!
//! A strict request may need an unfolded write, and then waits for all earlier ones. So the backlog must stay short.
//! Only a fold creates a [`Gate`]. A region that is cut off applies no folds, so only its quota limits its writes.
//! The same holds while the lock of a transaction stops the folds.

mod gate;

use std::collections::BTreeMap;
use std::time::Duration;

use latitude_range::{Op, Origin};
use latitude_types::{Key, RangeId, Timestamp};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use self::gate::{BACKLOG_BYTES_MIN, Fold, Gate};
use super::{Draft, State, Streams, folded_of};

/// The acceptable lag of a fold, in addition to round trips.
const LAG_TARGET: Duration = Duration::from_millis(150);
/// The round trips of a fold on an idle cluster: to the leader and back, to a quorum, and one for batching.
const ROUND_TRIPS: u32 = 3;
/// A write counts as this many bytes more than its key and value, because each one reads a row.
const WRITE_OVERHEAD: usize = 512;

/// The gates of the ranges whose folds are late.
#[derive(Default)]
pub(super) struct FlowControl {
    gates: BTreeMap<RangeId, Gate>,
    /// The longest round trip to a peer, as of the folder's last poll.
    pub(super) round_trip: Duration,
}

impl FlowControl {
    /// Releases the writes that wait in a range.
    pub(super) fn forget(&mut self, range: RangeId) {
        self.gates.remove(&range);
    }
}

impl State {
    /// Takes credit for a write. If there is none, returns the argument for [`Streams::wait_for_credit`].
    pub(super) fn take_credit(&mut self, draft: &Draft) -> Option<oneshot::Receiver<()>> {
        let gate = self.flow_control.gates.get_mut(&draft.range)?;
        let is_retry = self.overlays.get(&draft.range)?.of_id(&draft.id).is_some();
        if is_retry { None } else { gate.enter(cost(&draft.key, &draft.op), Instant::now()) }
    }
}

impl Streams {
    /// Waits until a write has credit or the folds have stopped, but at most until `latest`.
    pub(super) async fn wait_for_credit(
        &self,
        range: RangeId,
        mut granted: oneshot::Receiver<()>,
        latest: Instant,
    ) {
        let wait_until = || {
            let opens_at = self.state().flow_control.gates.get(&range)?.opens_at();
            Some(opens_at.min(latest)).filter(|until| Instant::now() < *until)
        };
        while let Some(until) = wait_until() {
            if timeout_at(until, &mut granted).await.is_ok() {
                return;
            }
        }
    }

    /// Creates, credits or removes the gate of a range. The overlay must still have the deltas that `origins` has folded.
    pub(super) fn control_flow(&self, state: &mut State, range: RangeId, origins: &[Origin]) {
        let Some(fold) = self.own_fold(state, range, origins) else { return };
        let (gates, now) = (&mut state.flow_control.gates, Instant::now());
        let gate = gates.remove(&range).or_else(|| fold.needs_gate().then(|| Gate::new(now)));
        gates.extend(gate.and_then(|gate| gate.after(fold, now)).map(|gate| (range, gate)));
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
    use std::sync::Arc;

    use latitude_storage::Engine;
    use latitude_storage::memory::{MemoryDisk, MemoryEngine};

    use super::super::testing::{HERE, delta, lock_on, origins, streams};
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
        let began = Instant::now();
        let enter = || {
            let mut state = streams.state();
            state.flow_control.gates.get_mut(&range).unwrap().enter(1_000, Instant::now())
        };
        assert!(enter().is_none(), "the fold has given credit");
        for (wait_ms, passes_at_ms) in [(100, 100), (10_000, 500)] {
            let latest = Instant::now() + Duration::from_millis(wait_ms);
            streams.wait_for_credit(range, enter().unwrap(), latest).await;
            assert_eq!(began.elapsed(), Duration::from_millis(passes_at_ms));
        }
        assert!(enter().is_none());
    }
}
