//! The node's two tasks for watches. Both sleep while no range is watched.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use latitude_types::{NodeId, RangeId};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, sleep_until};

use super::poll::{Message, encode};
use crate::kv::Kv;

/// The interval at which the leases of change buffers age and are renewed.
const TICK: Duration = Duration::from_secs(1);
/// The pause after each round, so that a burst of events causes few rounds.
const PACE: Duration = Duration::from_millis(5);

/// Ages the change buffers, and makes all replicas of a watched range record their changes. A watch that continues
/// at another replica, after a failure or a move, then needs no scan and misses no version.
pub(crate) async fn keep_buffers(kv: Arc<Kv>) {
    let buffers = kv.replicas.snapshots.change_buffers();
    let mut directories = kv.cluster.catalog.watch();
    let mut tick = Instant::now();
    loop {
        if !buffers.are_in_use() {
            buffers.followed().await;
            tick = Instant::now() + TICK;
        }
        let directory = Arc::clone(&directories.borrow_and_update());
        let mut by_node: BTreeMap<NodeId, Vec<RangeId>> = BTreeMap::new();
        for range in buffers.watched().into_iter().filter_map(|range| directory.range(range)) {
            range
                .held()
                .for_each(|replica| by_node.entry(replica.node).or_default().push(range.id));
        }
        for (node, ranges) in by_node {
            if kv.cluster.node() != Ok(node) && kv.cluster.is_live(node) {
                // The message is queued at once, and the next round repeats it.
                drop(kv.cluster.peers.changes(node, encode(&Message::Keep(ranges))));
            }
        }
        sleep(PACE).await;
        tokio::select! {
            biased;
            () = sleep_until(tick) => {
                buffers.tick();
                tick = Instant::now() + TICK;
            }
            () = buffers.followed() => {}
            _ = directories.changed() => {}
        }
    }
}

/// A sender, and the last [fingerprint](crate::streams::Streams::delta_fingerprint) of its range.
type Signal = (watch::Sender<()>, Option<u64>);

/// Wakes the causal and eventual watches of a range when it has new visible deltas.
#[derive(Default)]
pub(crate) struct DeltaSignals {
    ranges: Mutex<BTreeMap<RangeId, Signal>>,
    subscribed: Notify,
}

impl DeltaSignals {
    pub(super) fn subscribe(&self, range: RangeId) -> watch::Receiver<()> {
        let mut ranges = self.ranges.lock();
        let (sender, _) = ranges.entry(range).or_insert_with(|| {
            self.subscribed.notify_one();
            (watch::Sender::new(()), None)
        });
        sender.subscribe()
    }
}

/// Signals new deltas until the node stops. The streams report progress far more often than a watched range changes.
pub(crate) async fn signal_deltas(kv: Arc<Kv>) {
    let signals = &kv.delta_signals;
    let mut pruned = Instant::now();
    loop {
        let mut changes = kv.streams.changes();
        // A watch has no receiver between two polls.
        let prunes = pruned.elapsed() >= TICK;
        let is_idle = {
            let mut ranges = signals.ranges.lock();
            ranges.retain(|range, (sender, known)| {
                let now = Some(kv.streams.delta_fingerprint(*range));
                if std::mem::replace(known, now) != now {
                    sender.send_replace(());
                }
                !prunes || sender.receiver_count() > 0
            });
            ranges.is_empty()
        };
        if prunes {
            pruned = Instant::now();
        }
        sleep(PACE).await;
        tokio::select! {
            biased;
            () = signals.subscribed.notified() => {}
            _ = changes.changed(), if !is_idle => {}
        }
    }
}
