//! The routes for the state of the cluster. They use the JSON of the `admin` commands.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use latitude_cli::address::PlaceName;
use latitude_cli::shown::{
    deltas_json, event_json, explanation_json, history_json, keyspace_json, latencies_json,
    load_json, move_json, plan_json, predictions_json, range_json, round_trip_json, status_json,
    why_unfolded,
};
use latitude_rpc::pb::v1;
use latitude_types::{Error, NodeId};
use serde_json::{Value as Json, json};

use crate::call::{Call, invalid, reply};

/// The most ranges that `Load` returns.
const BUSY_RANGES_MAX: u32 = 1000;
const HOT_KEYS_MAX: usize = 20;
const DELTAS_MAX: usize = 25;
const EVENTS_MAX: u32 = 20;
const HOUR_MS: u64 = 3_600_000;

pub(crate) async fn status(call: &Call) -> Result<Json, Error> {
    Ok(status_json(&reply(call.admin().status(call.request(v1::StatusRequest {})).await)?))
}

/// The load of the nodes with their histograms, of the ranges that are not idle, and of the hot keys.
pub(crate) async fn load(call: &Call) -> Result<Json, Error> {
    let request = v1::LoadRequest { limit: BUSY_RANGES_MAX, ..Default::default() };
    let mut load = reply(call.admin().load(call.request(request)).await)?;
    load.ranges.retain(|range| !range.regions.is_empty());
    load.keys.truncate(HOT_KEYS_MAX);
    let mut all = load_json(&load);
    for (index, node) in load.nodes.iter().enumerate() {
        all["nodes"][index]["latencies"] = node.latencies.iter().map(latencies_json).collect();
    }
    all["round_trips"] = load.round_trips.iter().map(round_trip_json).collect();
    all["ranges_cut"] = (load.ranges.len() == BUSY_RANGES_MAX as usize).into();
    Ok(all)
}

/// The size and the lag of the ranges in the comma-separated list `ranges`, whether or not they are idle.
pub(crate) async fn sizes(call: &Call) -> Result<Json, Error> {
    let ids: Result<Vec<u64>, _> = call.text("ranges").split(',').map(str::parse).collect();
    let range_ids = ids.map_err(|_| invalid("the parameter `ranges` must be a list of numbers"))?;
    let request = v1::LoadRequest { keyspace: String::new(), limit: BUSY_RANGES_MAX, range_ids };
    let mut load = load_json(&reply(call.admin().load(call.request(request)).await)?);
    Ok(load["ranges"].take())
}

/// The errors of the last hour, and with `latencies` the successful requests too.
pub(crate) async fn history(call: &Call) -> Result<Json, Error> {
    let request = call.request(v1::HistoryRequest { latencies: call.text("latencies") == "true" });
    Ok(history_json(&reply(call.admin().history(request).await)?))
}

/// The newest events of the last hour: those of one `kind`, or all but slow requests.
pub(crate) async fn events(call: &Call) -> Result<Json, Error> {
    let kinds = Some(call.text("kind")).into_iter().filter(|kind| !kind.is_empty()).collect();
    let request = v1::ListEventsRequest { age_max_ms: HOUR_MS, kinds, limit: EVENTS_MAX };
    let list = reply(call.admin().list_events(call.request(request)).await)?;
    Ok(json!({
        "events": list.events.iter().rev().map(event_json).collect::<Json>(),
        "missing": list.missing.iter().map(|missing| missing.node).collect::<Json>(),
    }))
}

pub(crate) async fn keyspaces(call: &Call) -> Result<Json, Error> {
    let list = reply(call.admin().list_keyspaces(call.request(v1::ListKeyspacesRequest {})).await)?;
    Ok(list.keyspaces.iter().map(keyspace_json).collect())
}

/// All ranges, by keyspace and in key order.
pub(crate) async fn ranges(call: &Call) -> Result<Json, Error> {
    let request = call.request(v1::ListRangesRequest::default());
    let mut ranges = reply(call.admin().list_ranges(request).await)?.ranges;
    ranges.sort_by(|a, b| (&a.keyspace, &a.start).cmp(&(&b.keyspace, &b.start)));
    Ok(ranges.iter().map(range_json).collect())
}

pub(crate) async fn explain_range(call: &Call) -> Result<Json, Error> {
    let request = call.request(v1::ExplainRangeRequest { range_id: call.number("range")? });
    Ok(explanation_json(&reply(call.admin().explain_range(request).await)?))
}

pub(crate) async fn explain_key(call: &Call) -> Result<Json, Error> {
    let (keyspace, key) = (call.text("keyspace"), call.bytes("key")?);
    let request = call.request(v1::ExplainKeyRequest { keyspace, key, ..Default::default() });
    Ok(predictions_json(&reply(call.admin().explain_key(request).await)?))
}

pub(crate) async fn moves(call: &Call) -> Result<Json, Error> {
    let list = reply(call.admin().list_moves(call.request(v1::ListMovesRequest {})).await)?;
    let moves: Json = list.moves.iter().map(move_json).collect();
    Ok(json!({ "moves": moves, "paused": list.paused, "unix_ms": list.now_unix_ms }))
}

/// The moves after one node has joined in the region `join`.
pub(crate) async fn plan(call: &Call) -> Result<Json, Error> {
    let region = call.text("join").parse::<PlaceName>().map_err(|why| invalid(why.to_string()))?;
    let join = vec![v1::RegionReplicas { region: region.into(), replicas: 1 }];
    let request = call.request(v1::PlanRequest { join, decommission: Vec::new() });
    Ok(plan_json(&reply(call.admin().plan(request).await)?))
}

/// The unfolded writes on all reachable nodes: the total of each origin, and the ranges with the oldest.
pub(crate) async fn deltas(call: &Call) -> Result<Json, Error> {
    let request = call.request(v1::ListDeltasRequest { keyspace: String::new(), all_nodes: true });
    let mut own = reply(call.admin().list_deltas(request).await)?;
    let mut replies = std::mem::take(&mut own.others);
    replies.push(own);
    Ok(summarize(replies))
}

/// Several nodes hold the same writes, so each range and origin counts once: as its origin reports it, or else as the
/// node with the most writes does.
fn summarize(mut replies: Vec<v1::ListDeltasReply>) -> Json {
    replies.sort_by_key(|reply| reply.node);
    let mut copies: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for reply in &replies {
        for of in &reply.deltas {
            copies.entry((of.range_id, of.origin)).or_default().push((reply.node, of));
        }
    }
    let choose = |copies| {
        let copies: Vec<(u32, &v1::UnfoldedDeltas)> = copies;
        let (node, of) = *copies.iter().max_by_key(|(node, of)| (*node == of.origin, of.count))?;
        Some((node, of, copies.iter().map(|(node, _)| *node).collect::<Vec<_>>()))
    };
    let mut rows: Vec<_> = copies.into_values().filter_map(choose).collect();
    rows.sort_by_key(|(_, of, _)| Reverse(of.oldest_ms));
    // The first row of an origin has its oldest write.
    let mut totals = BTreeMap::new();
    for (_, of, _) in &rows {
        let (_, writes, bytes) = totals.entry(of.origin).or_insert((*of, 0, 0));
        (*writes, *bytes) = (*writes + of.count, *bytes + of.bytes);
    }
    let total = |(oldest, writes, bytes): (&v1::UnfoldedDeltas, u64, u64)| {
        json!({
            "origin": oldest.origin,
            "writes": writes,
            "bytes": bytes,
            "oldest_ms": oldest.oldest_ms,
            "why": why_unfolded(oldest),
        })
    };
    let row = |(node, of, holders): &(u32, &v1::UnfoldedDeltas, Vec<u32>)| {
        let mut row = deltas_json(&(NodeId(*node), (*of).clone()));
        (row["why"], row["holders"]) = (why_unfolded(of).into(), json!(holders));
        row
    };
    json!({
        "answered": replies.iter().map(|reply| reply.node).collect::<Json>(),
        "origins": totals.into_values().map(total).collect::<Json>(),
        "oldest": rows.iter().take(DELTAS_MAX).map(row).collect::<Json>(),
        "count": rows.len(),
    })
}

/// For each origin and state, the number of ranges. It covers the ranges with a replica on this node.
pub(crate) async fn origins(call: &Call) -> Result<Json, Error> {
    let request = call.request(v1::ListOriginsRequest::default());
    let mut ranges: BTreeMap<_, u64> = BTreeMap::new();
    for of in reply(call.admin().list_origins(request).await)?.origins {
        *ranges.entry((of.node, of.state())).or_default() += 1;
    }
    let row = |((node, state), ranges): ((u32, v1::OriginState), u64)| json!({ "node": node, "state": state.as_str_name(), "ranges": ranges });
    Ok(ranges.into_iter().map(row).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_that_several_nodes_hold_count_once() {
        let of = |range_id, origin, count, oldest_ms| v1::UnfoldedDeltas {
            range_id,
            origin,
            count,
            oldest_ms,
            ..Default::default()
        };
        let at = |node, deltas| v1::ListDeltasReply { node, deltas, ..Default::default() };
        // n3 did not respond.
        let all = summarize(vec![
            at(2, vec![of(7, 1, 9, 90), of(7, 3, 2, 10)]),
            at(1, vec![of(7, 1, 5, 50), of(8, 1, 1, 60), of(7, 3, 4, 20)]),
        ]);
        let total = |at: usize| {
            ["origin", "writes", "oldest_ms"].map(|name| all["origins"][at][name].clone())
        };
        assert_eq!([total(0), total(1)], [[1, 6, 60], [3, 4, 20]]);
        assert_eq!((&all["answered"], &all["count"]), (&json!([1, 2]), &json!(3)));
        assert_eq!(
            (&all["oldest"][1]["range"], &all["oldest"][1]["holders"]),
            (&json!(7), &json!([1, 2]))
        );
    }
}
