//! The load of ranges, keys and regions, as `admin hot`, `admin explain-range` and `top` print it.

use latitude_client::wire::{Heat, HotKey, LoadReply, NodeLoad, RangeLoad, Rates, RegionLoad};
use latitude_types::RangeId;
use serde_json::{Value as Json, json};

use super::grid::Column::{Extra, Number, Text};
use super::grid::Grid;
use super::human::{node, number, size};
use crate::text::{one_line, to_base64};

pub(crate) fn ranges(all: &[RangeLoad]) -> Grid {
    let columns = [
        Text("RANGE"),
        Text("KEYSPACE"),
        Text("LEADER"),
        Number("SIZE"),
        Number("READ/S"),
        Number("WRITE/S"),
        Text("HOT"),
        Extra("TOP REGION"),
        Extra("START"),
        Extra("END"),
    ];
    let bound = |key: &[u8]| if key.is_empty() { "-".into() } else { one_line(key) };
    let row = |of: &RangeLoad| {
        let (reads, writes) = reads_and_writes(of.regions.iter().filter_map(|region| region.sent));
        let shares = of.regions.iter().map(|region| {
            let own = reads_and_writes(region.sent);
            (((own.0 + own.1) / (reads + writes) * 100.0).round() as u32, name(region))
        });
        let heat = match of.heat() {
            Heat::Unspecified => "-",
            Heat::Divisible => "yes",
            Heat::OneKey => "one key",
            Heat::Moving => "appends",
        };
        [
            RangeId(of.range_id).to_string(),
            of.keyspace.clone(),
            node(of.leader),
            size(of.bytes),
            number(reads),
            number(writes),
            heat.into(),
            shares.max().map_or("-".into(), |(share, region)| format!("{region} {share}%")),
            bound(&of.start),
            bound(of.end()),
        ]
    };
    Grid::new(columns, all.iter().map(row))
}

pub(crate) fn keys(all: &[HotKey]) -> Grid {
    let row = |of: &HotKey| {
        let key = of.key.as_deref().map_or("(hidden)".into(), one_line);
        [key, of.keyspace.clone(), RangeId(of.range_id).to_string(), number(of.rate)]
    };
    Grid::new(
        [Text("HOT KEY"), Text("KEYSPACE"), Text("RANGE"), Number("OP/S")],
        all.iter().map(row),
    )
}

pub(crate) fn regions(all: &[RegionLoad]) -> Grid {
    let columns = [
        Text("CLIENTS IN"),
        Number("STRICT READ/S"),
        Number("LOCAL READ/S"),
        Number("LOG WRITE/S"),
        Number("LOCAL WRITE/S"),
    ];
    let row = |of: &RegionLoad| {
        let sent = of.sent.unwrap_or_default();
        [
            name(of).into(),
            number(sent.strict_reads),
            number(sent.local_reads),
            number(sent.log_writes),
            number(sent.local_writes),
        ]
    };
    Grid::new(columns, all.iter().map(row))
}

fn name(of: &RegionLoad) -> &str {
    if of.region.is_empty() { "(unknown)" } else { &of.region }
}

pub(crate) fn reads_and_writes(all: impl IntoIterator<Item = Rates>) -> (f64, f64) {
    all.into_iter().fold((0.0, 0.0), |(reads, writes), of| {
        (reads + of.strict_reads + of.local_reads, writes + of.log_writes + of.local_writes)
    })
}

/// The load of nodes, regions, ranges and keys, as JSON.
pub fn load_json(load: &LoadReply) -> Json {
    let node = |of: &NodeLoad| {
        json!({
            "node": of.node,
            "region": of.region,
            "answered": of.answered,
            "replicas": of.replicas,
            "leaders": of.leaders,
            "bytes": of.bytes,
            "disk_bytes": of.disk_bytes,
            "disk_free_bytes": of.disk_free_bytes,
            "served": of.served.map(rates_json),
            "lag_entries": of.lag_entries,
            "unfolded_writes": of.unfolded_writes,
            "unfolded_age_ms": of.unfolded_age_ms,
        })
    };
    let mut all = hot_json(load);
    all["range_count"] = load.range_count.into();
    let keyspaces = load.keyspaces.iter().map(|keyspace| {
        json!({
            "keyspace": keyspace.keyspace,
            "bytes": keyspace.bytes,
            "served": keyspace.served.map(rates_json),
        })
    });
    all["keyspaces"] = keyspaces.collect();
    all["nodes"] = load.nodes.iter().map(node).collect();
    all["regions"] = load.regions.iter().map(region_json).collect();
    all
}

/// The busiest ranges and the hot keys, as JSON.
pub(crate) fn hot_json(load: &LoadReply) -> Json {
    let key = |of: &HotKey| {
        json!({
            "range": of.range_id,
            "keyspace": of.keyspace,
            "key": of.key.as_deref().map(one_line),
            "key_base64": of.key.as_deref().map(to_base64),
            "rate": of.rate,
        })
    };
    json!({
        "ranges": load.ranges.iter().map(range_json).collect::<Json>(),
        "keys": load.keys.iter().map(key).collect::<Json>(),
    })
}

pub(crate) fn range_json(of: &RangeLoad) -> Json {
    json!({
        "range": of.range_id,
        "keyspace": of.keyspace,
        "start_base64": to_base64(&of.start),
        "end_base64": of.end.as_deref().map(to_base64),
        "leader": (of.leader != 0).then_some(of.leader),
        "bytes": of.bytes,
        "lag_entries": of.lag_entries,
        "heat": (of.heat() != Heat::Unspecified).then_some(of.heat().as_str_name()),
        "regions": of.regions.iter().map(region_json).collect::<Json>(),
    })
}

fn region_json(of: &RegionLoad) -> Json {
    json!({
        "region": (!of.region.is_empty()).then_some(&of.region),
        "sent": of.sent.map(rates_json),
    })
}

fn rates_json(of: Rates) -> Json {
    json!({
        "strict_reads": of.strict_reads,
        "local_reads": of.local_reads,
        "log_writes": of.log_writes,
        "local_writes": of.local_writes,
    })
}
