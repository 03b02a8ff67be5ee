//! Measures the load of the ranges that this node serves. A range has a meter from its first request until
//! its rates decay to zero. The meter outlives the replica, because the planner sums the rates of all nodes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use latitude_consistency::Route;
use latitude_placement::load::{Kind, Meter, Thresholds};
use latitude_types::{Epoch, Key, RangeId};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use super::Kv;
use crate::host::Host;
use crate::kv::request::{Operation, Request};
use crate::replica::handle::Replica;

const TICK: Duration = Duration::from_secs(1);
/// Requests to different ranges rarely wait for the same lock.
const SHARDS: usize = 32;

/// Each meter with the epoch that its range had at the last tick.
type Shard = BTreeMap<RangeId, (Epoch, Meter)>;

/// The epoch and applied index of a size estimate, and the replica's size in bytes.
type Size = ((Epoch, u64), u64);

#[derive(Default)]
pub(crate) struct Meters {
    shards: [Mutex<Shard>; SHARDS],
    /// The estimates of this period.
    pub(crate) sizes: Mutex<BTreeMap<RangeId, Size>>,
    pub(crate) period_ended: Notify,
}

/// Counts a request that a replica here has served.
pub(crate) fn count(kv: &Kv, handle: &Replica, request: &Request) {
    if handle.id() == RangeId::META {
        return;
    }
    let kind = match request.plan.route {
        Route::ThroughLog => Kind::LogWrite,
        Route::ReadIndex => Kind::StrictRead,
        Route::LocalWrite => Kind::LocalWrite,
        Route::ClosedTime | Route::CausalRead | Route::EventualRead => Kind::LocalRead,
    };
    let key = || match &request.operation {
        Operation::Get { key } | Operation::Write { key, .. } => Some(key.clone()),
        Operation::GetMany { .. } => None,
        Operation::Scan(scan) if scan.reverse => None,
        Operation::Scan(scan) => Key::new(scan.span.start()).ok(),
    };
    let mut shard = kv.meters.shard(handle.id());
    let (_, meter) =
        shard.entry(handle.id()).or_insert_with(|| (handle.group.epoch(), Meter::default()));
    meter.count(region_of(&kv.host, &request.region, request.no_forward), kind, key);
}

/// Returns a client's region. A client that names none is assumed to be in this node's region, unless it does
/// its own routing.
pub(crate) fn region_of<'a>(host: &'a Host, named: &'a str, routes_itself: bool) -> &'a str {
    if named.is_empty() && !routes_itself { &host.config.region } else { named }
}

/// Turns counts into rates until the node stops.
pub(crate) async fn run(kv: Arc<Kv>) {
    let (meters, thresholds) = (&kv.meters, &kv.host.config.thresholds);
    let (mut ticked, mut began) = (Instant::now(), Instant::now());
    loop {
        sleep(TICK.min(thresholds.period())).await;
        let now = Instant::now();
        let elapsed = now - std::mem::replace(&mut ticked, now);
        let mut of_node = 0;
        for shard in &meters.shards {
            shard.lock().retain(|id, (epoch, meter)| {
                meter.tick(elapsed, thresholds);
                let present = kv.replicas.get(*id).map_or(*epoch, |handle| handle.group.epoch());
                if std::mem::replace(epoch, present) != present {
                    meter.halve();
                }
                of_node += meter.requests();
                !meter.is_idle()
            });
        }
        if now - began >= thresholds.period() {
            meters.each(|_, meter| meter.end_period(now - began, of_node));
            began = now;
            // A flush or a compaction changes a size without an entry.
            meters.sizes.lock().clear();
            meters.period_ended.notify_one();
        }
    }
}

impl Meters {
    /// The hottest keys with their operations per second, highest first.
    pub(crate) fn hot_keys(
        &self,
        thresholds: &Thresholds,
        most: usize,
    ) -> Vec<(RangeId, Key, f64)> {
        let mut keys = Vec::new();
        self.each(|id, meter| {
            keys.extend(meter.hot_keys(thresholds).into_iter().map(|(key, rate)| (id, key, rate)));
        });
        keys.sort_by(|(.., a), (.., b)| b.total_cmp(a));
        keys.truncate(most);
        keys
    }

    /// Reads a replica's meter, if it has one that has measured the current span.
    pub(crate) fn read<T>(&self, handle: &Replica, read: impl FnOnce(&Meter) -> T) -> Option<T> {
        let shard = self.shard(handle.id());
        let (epoch, meter) = shard.get(&handle.id())?;
        (*epoch == handle.group.epoch()).then(|| read(meter))
    }

    pub(crate) fn each(&self, mut visit: impl FnMut(RangeId, &mut Meter)) {
        for shard in &self.shards {
            shard.lock().iter_mut().for_each(|(id, (_, meter))| visit(*id, meter));
        }
    }

    fn shard(&self, id: RangeId) -> MutexGuard<'_, Shard> {
        self.shards[id.0 as usize % SHARDS].lock()
    }
}
