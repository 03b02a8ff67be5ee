//! Collects the size and traffic of every range from all nodes.
//!
//! ```text
//!   request ─▶ meters ─┬─────────────────────────────────┬─▶ hot_ranges: the ranges led here split
//!                      └─▶ report ─ from every node ─▶ Loads ─▶ planner, `admin hot`, `top`
//! ```

pub(super) mod hot_ranges;
pub(crate) mod limits;
mod report;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use latitude_directory::Directory;
use latitude_placement::geography::RoundTrips;
use latitude_placement::load::{Cpu, Traffic};
use latitude_rpc::pb::peer::{LoadAnswer, LoadRequest};
use latitude_rpc::pb::v1::Heat;
use latitude_types::{KeyspaceId, NodeId, RangeId};
use tokio::time::{sleep, timeout};

use crate::kv::Kv;
pub(crate) use report::{add_traffic, bytes as replica_bytes, own_report};

/// The request of background tasks. Keys are data, which must stay in the regions of its replicas.
pub(super) const WITHOUT_KEYS: LoadRequest = LoadRequest { omit_keys: true, stored_keyspace: 0 };
/// How often a busy replica's apply task is sampled in each period.
const APPLY_SAMPLES: u32 = 16;

/// Samples whether each busy replica is applying entries, until the node stops.
pub(crate) async fn sample_applies(kv: Arc<Kv>) {
    loop {
        sleep(kv.host.config.thresholds.period() / APPLY_SAMPLES).await;
        kv.meters.each(|id, meter| {
            if meter.is_busy()
                && let Some(handle) = kv.replicas.get(id)
            {
                meter.sample_apply(handle.group.is_applying());
            }
        });
    }
}

/// The load reports of the reachable nodes.
#[derive(Default)]
pub(crate) struct Loads {
    pub(crate) nodes: BTreeMap<NodeId, LoadAnswer>,
    pub(crate) ranges: BTreeMap<RangeId, RangeLoad>,
}

/// The combined load of a range's replicas.
#[derive(Default)]
pub(crate) struct RangeLoad {
    pub(crate) bytes: u64,
    /// The highest applied index.
    pub(crate) applied: u64,
    /// The lowest one. `None` if no replica has reported one.
    pub(crate) applied_min: Option<u64>,
    /// The leader. Its applied index comes first, so that a deposed leader compares lower.
    pub(crate) leader: Option<(u64, NodeId, Heat)>,
    /// The heat at the followers. They serve the strict reads of regions far from the leader.
    pub(crate) follower_heat: Heat,
    pub(crate) traffic: Traffic,
    /// The range was missing from the previous reports.
    pub(crate) is_new: bool,
}

impl Loads {
    /// Collects a report from every live node.
    pub(crate) async fn collect(kv: &Kv) -> Self {
        Self::request(kv, WITHOUT_KEYS).await
    }

    /// Like [`Self::collect`], for an operator who wants to see hot keys.
    pub(crate) async fn collect_with_keys(kv: &Kv) -> Self {
        Self::request(kv, LoadRequest::default()).await
    }

    /// Like [`Self::collect`], with the spans of a keyspace that each store has.
    pub(crate) async fn collect_with_spans(kv: &Kv, keyspace: KeyspaceId) -> Self {
        Self::request(kv, LoadRequest { stored_keyspace: keyspace.0, ..WITHOUT_KEYS }).await
    }

    async fn request(kv: &Kv, request: LoadRequest) -> Self {
        let own_id = kv.cluster.node().unwrap_or_default();
        let directory = kv.cluster.catalog.current();
        let others = directory.nodes().map(|node| node.id);
        let others = others.filter(|node| *node != own_id && kv.cluster.is_live(*node));
        let time_limit = kv.cluster.liveness_timeout();
        let requests = others.map(|node| async move {
            let answer = timeout(time_limit, kv.cluster.peers.load(node, request)).await;
            Some((node, answer.ok()?.ok()?))
        });
        let answers = join_all(requests.collect::<Vec<_>>()).await;
        let mut loads = Self::default();
        for (node, answer) in
            answers.into_iter().flatten().chain([(own_id, own_report(kv, request))])
        {
            for range in &answer.ranges {
                let known = loads.ranges.entry(RangeId(range.range_id)).or_default();
                known.bytes = known.bytes.max(range.bytes);
                known.applied = known.applied.max(range.applied);
                if range.applied > 0
                    && known.applied_min.is_none_or(|lowest| range.applied < lowest)
                {
                    known.applied_min = Some(range.applied);
                }
                let heat = Heat::try_from(range.heat).unwrap_or_default();
                known.leader = known.leader.max(range.leads.then_some((range.applied, node, heat)));
                if !range.leads {
                    known.follower_heat = known.follower_heat.max(heat);
                }
                add_traffic(&mut known.traffic, range);
            }
            loads.nodes.insert(node, answer);
        }
        loads
    }

    /// Replaces the reports by new ones.
    pub(crate) async fn refresh(&mut self, kv: &Kv) {
        let earlier = std::mem::replace(self, Self::collect(kv).await);
        self.ranges
            .iter_mut()
            .for_each(|(id, load)| load.is_new = !earlier.ranges.contains_key(id));
    }

    /// The approximate size of one replica of the range. 0 if unknown.
    pub(crate) fn bytes(&self, range: RangeId) -> u64 {
        self.ranges.get(&range).map_or(0, |load| load.bytes)
    }

    /// Whether a leader has reported the range's size. Another replica may lack most rows.
    pub(crate) fn knows_size(&self, range: RangeId) -> bool {
        self.ranges.get(&range).is_some_and(|load| load.leader.is_some())
    }

    /// The round trips between regions that their nodes have reported.
    pub(crate) fn round_trips(&self, directory: &Directory) -> RoundTrips {
        let mut round_trips = RoundTrips::default();
        for (node, report) in &self.nodes {
            for distance in &report.distances {
                if let Some((from, to)) =
                    directory.node(*node).zip(directory.node(NodeId(distance.node)))
                {
                    let round_trip = Duration::from_micros(distance.round_trip_us);
                    round_trips.record(&from.region, &to.region, round_trip);
                }
            }
        }
        round_trips
    }

    /// The CPU of a node, if it has reported it.
    pub(crate) fn cpu(&self, node: NodeId) -> Option<Cpu> {
        let cpu = self.nodes.get(&node)?.cpu.as_ref()?;
        Some(Cpu { cores: cpu.cores, used: cpu.used, idle: cpu.idle })
    }

    /// The share of the last window in which a node was applying the entries of a range. 0 if unknown.
    pub(crate) fn applying(&self, node: NodeId, range: RangeId) -> f64 {
        let mut ranges = self.nodes.get(&node).into_iter().flat_map(|report| &report.ranges);
        ranges.find(|load| load.range_id == range.0).map_or(0.0, |load| load.applying)
    }

    /// The used and total bytes of a node's disk. 0 if unknown.
    pub(crate) fn disk(&self, node: NodeId) -> (u64, u64) {
        let of_node = self.nodes.get(&node);
        let size = of_node.map_or(0, |load| load.disk_size);
        (size.saturating_sub(of_node.map_or(0, |load| load.disk_free)), size)
    }
}
