//! The node's two tasks for watches. Both sleep while no range is watched.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use latitude_types::{Level, NodeId, OriginTimestamps, RangeId};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};

use super::poll::{Message, encode};
use crate::kv::Kv;

/// The interval at which the leases of change buffers age and are renewed.
const TICK: Duration = Duration::from_secs(1);
/// The pause after each round, so that a burst of events causes few rounds.
const PACE: Duration = Duration::from_millis(5);
/// Longer than any poll waits.
const FOLLOW_FOR: Duration = Duration::from_secs(10);
const LOCAL_LEVELS: [Level; 2] = [Level::Causal, Level::Eventual];

/// Ages the change buffers, and makes all replicas of a watched range record their changes. A watch that continues
/// at another replica, after a failure or a move, then needs no scan and misses no version.
pub(crate) async fn keep_buffers(kv: Arc<Kv>) {
    let buffers = kv.replicas.shared.change_buffers();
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

/// The ranges with causal or eventual watches.
#[derive(Default)]
pub(crate) struct DeltaSignals {
    ranges: Mutex<BTreeMap<RangeId, Followed>>,
    followed: Notify,
}

struct Followed {
    /// The start of the last poll.
    polled: Instant,
    /// The deltas that were signalled, at each of [`LOCAL_LEVELS`].
    seen: [OriginTimestamps; 2],
}

impl DeltaSignals {
    /// Signals the new deltas of a range for the duration of a poll.
    pub(super) fn follow(&self, range: RangeId) {
        let polled = Instant::now();
        self.ranges.lock().entry(range).and_modify(|known| known.polled = polled).or_insert_with(
            || {
                self.followed.notify_one();
                Followed { polled, seen: Default::default() }
            },
        );
    }
}

/// Wakes the watches of the keys whose deltas become visible, until the node stops. One task reads the new deltas, so
/// that watches of other keys cost nothing.
pub(crate) async fn signal_deltas(kv: Arc<Kv>) {
    let signals = &kv.delta_signals;
    loop {
        let mut changes = kv.streams.changes();
        let (mut is_complete, mut is_idle) = (true, true);
        signals.ranges.lock().retain(|range, Followed { polled, seen }| {
            let mut deltas = Vec::new();
            for (level, seen) in LOCAL_LEVELS.into_iter().zip(seen) {
                let new = kv.streams.new_deltas(*range, level, seen, |_| true);
                seen.join(&new.examined);
                is_complete &= new.is_complete;
                deltas.extend(new.deltas);
            }
            if !deltas.is_empty()
                && let Some(handle) = kv.replicas.get(*range)
            {
                handle
                    .group
                    .feed()
                    .signal(deltas.iter().map(|delta| delta.key.as_bytes()).collect());
            }
            is_idle = false;
            polled.elapsed() < FOLLOW_FOR
        });
        sleep(PACE).await;
        if is_complete {
            tokio::select! {
                biased;
                () = signals.followed.notified() => {}
                _ = changes.changed(), if !is_idle => {}
            }
        }
    }
}
