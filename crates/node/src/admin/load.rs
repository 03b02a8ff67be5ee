//! The load of the cluster, for operators.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use latitude_directory::{Directory, NodeRecord, RangeRecord};
use latitude_placement::geography::RoundTrips;
use latitude_placement::load::{Kind, Rate, Traffic};
use latitude_rpc::pb::{peer, v1};
use latitude_types::{Error, KeyspaceId, RangeId};

use crate::admin::name_of_keyspace;
use crate::auth::access::{Principal, may_see};
use crate::control::loads::{Loads, add_traffic};
use crate::kv::{Kv, lookup};

/// The maximum and the default number of ranges and keys in a reply.
const LISTED: (usize, usize) = (1000, 10);

pub(crate) async fn report(
    kv: &Kv,
    principal: &Principal,
    request: &v1::LoadRequest,
) -> Result<v1::LoadReply, Error> {
    let wanted = lookup::listed(&kv.replicas, &request.keyspace).await?;
    let directory = kv.cluster.catalog.current();
    let ids: BTreeSet<u64> = request.range_ids.iter().copied().collect();
    let is_wanted = |record: &RangeRecord| {
        wanted.is_none_or(|wanted| record.keyspace == wanted)
            && (ids.is_empty() || ids.contains(&record.id.0))
    };
    let limit = if request.limit == 0 { LISTED.1 } else { LISTED.0.min(request.limit as usize) };
    let loads = Loads::collect_with_keys(kv).await;
    let mut ranges: Vec<_> = directory.ranges().filter(|record| is_wanted(record)).collect();
    ranges.sort_by_cached_key(|record| {
        let load = loads.ranges.get(&record.id);
        Reverse(load.map(|load| (load.traffic.total(Kind::ALL).recent.round() as u64, load.bytes)))
    });
    let mut all = Traffic::default();
    loads.nodes.values().flat_map(|node| &node.ranges).for_each(|load| add_traffic(&mut all, load));
    let keys = hot_keys(&loads).into_iter().filter_map(|((range, key), rate)| {
        directory.range(range).filter(|record| is_wanted(record))?;
        let keyspace = name_of_keyspace(&directory, range);
        let key = may_see(principal, &keyspace, &key, &directory).then_some(key);
        Some(v1::HotKey { range_id: range.0, keyspace, key, rate })
    });
    Ok(v1::LoadReply {
        nodes: directory.nodes().map(|record| node_load(record, &loads)).collect(),
        regions: by_region(&all),
        ranges: ranges.iter().take(limit).map(|of| range_load(&directory, of, &loads)).collect(),
        keys: keys.take(limit).collect(),
        range_count: ranges.len() as u64,
        keyspaces: by_keyspace(&directory, &loads),
        round_trips: round_trips_to_wire(&loads.round_trips(&directory)),
    })
}

pub(crate) fn round_trips_to_wire(round_trips: &RoundTrips) -> Vec<v1::RoundTrip> {
    let pairs = round_trips.pairs().map(|(from, to, round_trip)| v1::RoundTrip {
        from_region: from.into(),
        to_region: to.into(),
        round_trip_us: round_trip.as_micros() as u64,
    });
    pairs.collect()
}

pub(crate) fn range_load(
    directory: &Directory,
    record: &RangeRecord,
    loads: &Loads,
) -> v1::RangeLoad {
    let load = loads.ranges.get(&record.id);
    let (_, leader, heat) = load.and_then(|load| load.leader).unwrap_or_default();
    let heat = match (heat, load) {
        (v1::Heat::Unspecified, Some(load)) => load.follower_heat,
        _ => heat,
    };
    v1::RangeLoad {
        range_id: record.id.0,
        keyspace: name_of_keyspace(directory, record.id),
        start: Bytes::copy_from_slice(record.span.start()),
        end: record.span.end().map(Bytes::copy_from_slice),
        leader: leader.0,
        bytes: loads.bytes(record.id),
        regions: load.map(|load| by_region(&load.traffic)).unwrap_or_default(),
        heat: heat as i32,
        lag_entries: load.and_then(|load| Some(load.applied - load.applied_min?)).unwrap_or(0),
    }
}

/// The rate of each hot key, summed over its replicas, in descending order.
fn hot_keys(loads: &Loads) -> Vec<((RangeId, Bytes), f64)> {
    let mut rates: BTreeMap<_, f64> = BTreeMap::new();
    for hot in loads.nodes.values().flat_map(|node| &node.keys) {
        *rates.entry((RangeId(hot.range_id), hot.key.clone())).or_default() += hot.rate;
    }
    let mut keys: Vec<_> = rates.into_iter().collect();
    keys.sort_by(|(_, a), (_, b)| b.total_cmp(a));
    keys
}

fn node_load(record: &NodeRecord, loads: &Loads) -> v1::NodeLoad {
    let silent =
        v1::NodeLoad { node: record.id.0, region: record.region.clone(), ..Default::default() };
    let Some(report) = loads.nodes.get(&record.id) else { return silent };
    let mut served = Traffic::default();
    report.ranges.iter().for_each(|load| add_traffic(&mut served, load));
    let replicas = || report.ranges.iter().filter(|load| load.applied > 0);
    let lags = replicas().map(|load| loads.ranges[&RangeId(load.range_id)].applied - load.applied);
    v1::NodeLoad {
        answered: true,
        replicas: replicas().count() as u32,
        leaders: replicas().filter(|load| load.leads).count() as u32,
        bytes: report.ranges.iter().map(|load| load.bytes).sum(),
        served: Some(rates(|kind| served.total(kind))),
        lag_entries: lags.max().unwrap_or(0),
        unfolded_writes: report.unfolded_writes,
        unfolded_age_ms: report.unfolded_age_ms,
        disk_bytes: report.disk_size,
        disk_free_bytes: report.disk_free,
        latencies: report.latencies.iter().map(latencies).collect(),
        ..silent
    }
}

fn latencies(of: &peer::Latencies) -> v1::Latencies {
    v1::Latencies { level: of.level, writes: of.writes, buckets: of.buckets.clone() }
}

fn by_keyspace(directory: &Directory, loads: &Loads) -> Vec<v1::KeyspaceLoad> {
    let mut sums: BTreeMap<KeyspaceId, (u64, Traffic)> = BTreeMap::new();
    for record in directory.ranges() {
        sums.entry(record.keyspace).or_default().0 += loads.bytes(record.id);
    }
    for load in loads.nodes.values().flat_map(|node| &node.ranges) {
        if let Some(record) = directory.range(RangeId(load.range_id)) {
            add_traffic(&mut sums.entry(record.keyspace).or_default().1, load);
        }
    }
    let keyspaces = directory.keyspaces().map(|keyspace| {
        let (bytes, traffic) = sums.remove(&keyspace.id).unwrap_or_default();
        let served = Some(rates(|kind| traffic.total(kind)));
        v1::KeyspaceLoad { keyspace: keyspace.name.clone(), bytes, served }
    });
    keyspaces.collect()
}

/// The load from each region that has recently sent requests.
fn by_region(traffic: &Traffic) -> Vec<v1::RegionLoad> {
    let sending =
        traffic.regions().filter(|region| traffic.sent_by(region, Kind::ALL).recent >= 0.5);
    let load = |region: &str| v1::RegionLoad {
        region: region.into(),
        sent: Some(rates(|kind| traffic.sent_by(region, kind))),
    };
    sending.map(load).collect()
}

fn rates(of: impl Fn(&[Kind]) -> Rate) -> v1::Rates {
    v1::Rates {
        log_writes: of(&[Kind::LogWrite]).recent,
        strict_reads: of(&[Kind::StrictRead]).recent,
        local_writes: of(&[Kind::LocalWrite]).recent,
        local_reads: of(&[Kind::LocalRead]).recent,
    }
}
