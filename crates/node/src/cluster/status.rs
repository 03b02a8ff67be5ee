//! The status of every node, as this node sees it.

use std::collections::BTreeMap;

use bytes::Bytes;
use latitude_directory::{NodeRecord, NodeState};
use latitude_rpc::pb::v1;
use latitude_types::NodeId;

use super::Cluster;

/// The status of each node in the directory. Empty before this node has joined.
pub(crate) fn node_statuses(cluster: &Cluster) -> Vec<v1::NodeStatus> {
    if cluster.membership().is_none() {
        return Vec::new();
    }
    let directory = cluster.catalog.current();
    let mut held: BTreeMap<NodeId, usize> = BTreeMap::new();
    for replica in directory.ranges().flat_map(|range| range.held()) {
        *held.entry(replica.node).or_default() += 1;
    }
    let held = |node| held.get(&node).copied().unwrap_or(0);
    directory.nodes().map(|record| node_status(cluster, record, held(record.id))).collect()
}

pub(crate) fn node_status(
    cluster: &Cluster,
    record: &NodeRecord,
    replicas: usize,
) -> v1::NodeStatus {
    let peers = &cluster.peers;
    let state = match record.state {
        NodeState::Up => v1::NodeState::Up,
        state if state.is_gone() => v1::NodeState::Gone,
        _ => v1::NodeState::Leaving,
    };
    let round_trip = peers.state(record.id).round_trip;
    // The last reply of a stopped node counts for some seconds more.
    let has_ended = state == v1::NodeState::Gone || peers.state(record.id).is_disconnected;
    let live = !has_ended && cluster.is_live(record.id);
    v1::NodeStatus {
        node: record.id.0,
        address: current_address(cluster, record).default,
        region: record.region.clone(),
        zone: record.zone.clone(),
        live,
        silent_ms: if live { 0 } else { cluster.time_since_reply(record.id).as_millis() as u64 },
        round_trip_us: round_trip.map_or(0, |rtt| rtt.as_micros() as u64),
        clock_offset_ms: peers.clock_offset_ms(record.id),
        store_id: Bytes::copy_from_slice(&record.store.0),
        state: state as i32,
        replicas: replicas as u32,
        version: match cluster.node() == Ok(record.id) {
            true => env!("CARGO_PKG_VERSION").to_owned(),
            false => peers.version_of(record.id).unwrap_or_default(),
        },
    }
}

/// A node's current address. Its record may lag until the meta range is writable.
pub(crate) fn current_address(
    cluster: &Cluster,
    record: &NodeRecord,
) -> latitude_directory::Address {
    let reported = || cluster.peers.addresses_of(record.id);
    match cluster.node() == Ok(record.id) {
        true => cluster.host.address.clone(),
        false => reported().unwrap_or_else(|| record.address.clone()),
    }
}
