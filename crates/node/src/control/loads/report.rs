//! Builds this node's load report.

use std::collections::BTreeMap;

use bytes::Bytes;
use latitude_consensus::Bases;
use latitude_placement::load::{Kind, Meter, Rate, Traffic, Verdict};
use latitude_rpc::pb::peer::{
    CpuLoad, Distance, KeyLoad, LoadAnswer, LoadRequest, RangeLoad, RegionRates, StoredSpan,
};
use latitude_rpc::pb::v1::Heat;
use latitude_storage::{Column, key};
use latitude_types::{KeyspaceId, RangeId};

use crate::control::groups;
use crate::kv::Kv;
use crate::replica::handle::Replica;
use crate::replica::stored::StoredReplicas;

const KEYS_MAX: usize = 16;

/// This node's disk and CPU, and the sizes, traffic and hot keys of its ranges.
pub(crate) fn own_report(kv: &Kv, request: LoadRequest) -> LoadAnswer {
    let thresholds = &kv.host.config.thresholds;
    let replicas = kv.replicas.all().into_iter().map(|handle| {
        let load = RangeLoad {
            range_id: handle.id().0,
            bytes: bytes(kv, &handle),
            applied: handle.group.applied_position().0.index,
            leads: handle.leads(),
            ..RangeLoad::default()
        };
        (handle.id(), load)
    });
    let mut ranges: BTreeMap<_, _> = replicas.collect();
    let mut keys = kv.meters.hot_keys(thresholds, KEYS_MAX);
    kv.meters.each(|id, meter| {
        // A group is listed like a key, because it cannot split either.
        let groups = by_group(kv, id, meter).map(|groups| groups.hot_keys(thresholds));
        for (group, rate) in groups.into_iter().flatten() {
            keys.retain(|(range, key, _)| (*range, key) != (id, &group));
            keys.push((id, group, rate));
        }
        let load = ranges.entry(id).or_default();
        (load.range_id, load.traffic) = (id.0, to_wire(&meter.traffic()));
        load.applying = meter.applying();
        load.heat = match verdict(kv, id, meter) {
            Verdict::NotHot => Heat::Unspecified,
            Verdict::SplitAt(_) => Heat::Divisible,
            Verdict::OneKey => Heat::OneKey,
            Verdict::Moving => Heat::Moving,
        } as i32;
    });
    keys.sort_by(|(.., a), (.., b)| b.total_cmp(a));
    let keys = keys.into_iter().take(KEYS_MAX).map(|(range, key, rate)| KeyLoad {
        range_id: range.0,
        key: Bytes::copy_from_slice(key.as_bytes()),
        rate,
    });
    let unfolded = kv.streams.unfolded_total();
    let cpu = kv.host.cpu.lock().mean();
    LoadAnswer {
        cpu: cpu.map(|cpu| CpuLoad { cores: cpu.cores, used: cpu.used, idle: cpu.idle }),
        disk_size: kv.host.engine.total_space().unwrap_or(0),
        // Without inodes the space is of no use, so the planner must not count on it.
        disk_free: if kv.host.lacks_inodes() {
            0
        } else {
            kv.host.engine.free_space().unwrap_or(0)
        },
        ranges: ranges.into_values().collect(),
        keys: if request.omit_keys { Vec::new() } else { keys.collect() },
        distances: distances(kv),
        stored_spans: match request.stored_keyspace {
            0 => Vec::new(),
            // A store that cannot be read may have any key.
            id => stored_spans(kv, KeyspaceId(id)).unwrap_or_else(|| vec![StoredSpan::default()]),
        },
        unfolded_writes: unfolded.count as u64,
        unfolded_age_ms: unfolded.oldest_ms,
        latencies: kv.host.metrics.latencies.report(),
    }
}

fn stored_spans(kv: &Kv, keyspace: KeyspaceId) -> Option<Vec<StoredSpan>> {
    let mut bases = Bases::gaps(&*kv.host.engine).ok()?;
    let stored = StoredReplicas::load(&*kv.host.engine, kv.cluster.node().ok()?).ok()?;
    for (range, _) in stored.iter() {
        bases.push(Bases::read(&*kv.host.engine, range).ok()?.0);
    }
    let spans = bases.iter().filter(|base| base.keyspace == keyspace).map(|base| StoredSpan {
        start: Bytes::copy_from_slice(base.span.start()),
        end: base.span.end().map(Bytes::copy_from_slice),
    });
    Some(spans.collect())
}

fn distances(kv: &Kv) -> Vec<Distance> {
    let measured = kv.cluster.other_nodes().into_iter().filter_map(|node| {
        let round_trip = kv.cluster.peers.state(node).direct_distance.get()?;
        Some(Distance { node: node.0, round_trip_us: round_trip.as_micros() as u64 })
    });
    measured.collect()
}

/// Whether and where a split would divide the load of a range. A group counts as one key.
pub(super) fn verdict(kv: &Kv, range: RangeId, meter: &Meter) -> Verdict {
    by_group(kv, range, meter).as_ref().unwrap_or(meter).verdict(&kv.host.config.thresholds)
}

/// The load of a range by group, if it has groups and sampled keys.
fn by_group(kv: &Kv, range: RangeId, meter: &Meter) -> Option<Meter> {
    if !meter.has_samples() {
        return None;
    }
    let directory = kv.cluster.catalog.current();
    let groups = groups::of(&directory, directory.range(range)?)?;
    Some(meter.by_group(|key| groups::first_key(groups, key)))
}

/// The approximate size of a replica on disk. An idle one is estimated once per period, however often `top`
/// polls.
pub(crate) fn bytes(kv: &Kv, handle: &Replica) -> u64 {
    let sizes = || kv.meters.sizes.lock();
    let state = (handle.group.epoch(), handle.group.applied_position().0.index);
    let known = sizes().get(&handle.id()).copied().filter(|(at, _)| *at == state);
    known.map(|(_, bytes)| bytes).unwrap_or_else(|| {
        let rows = key::base::value_span(handle.record.keyspace, &handle.group.span());
        let bytes = kv.host.engine.size_of(Column::Base, &rows);
        sizes().insert(handle.id(), (state, bytes));
        bytes
    })
}

fn to_wire(traffic: &Traffic) -> Vec<RegionRates> {
    let of_region = |region: &str| {
        let rates = Kind::ALL.iter().map(|kind| traffic.sent_by(region, &[*kind]));
        let (recent, mean) = rates.map(|rate| (rate.recent, rate.mean)).unzip();
        RegionRates { region: region.into(), recent, mean }
    };
    traffic.regions().map(of_region).collect()
}

/// Adds the traffic in one node's report of a range to `sum`.
pub(crate) fn add_traffic(sum: &mut Traffic, load: &RangeLoad) {
    for sent in &load.traffic {
        for ((kind, &recent), &mean) in Kind::ALL.iter().zip(&sent.recent).zip(&sent.mean) {
            sum.add(&sent.region, *kind, Rate { recent, mean });
        }
    }
}
