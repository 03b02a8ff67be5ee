//! The status of every node, as this node sees it.

use std::collections::BTreeMap;

use bytes::Bytes;
use latitude_directory::{NodeRecord, NodeState};
use latitude_rpc::pb::v1;
use latitude_types::NodeId;

use crate::cluster::liveness::is_live;
use crate::shared::Shared;

/// Every node as this one sees it.
pub(crate) fn node_statuses(shared: &Shared) -> Vec<v1::NodeStatus> {
    if shared.joined.borrow().is_none() {
        return Vec::new();
    }
    let directory = shared.catalog.current();
    let mut held: BTreeMap<NodeId, usize> = BTreeMap::new();
    for replica in directory.ranges().flat_map(|range| range.held()) {
        *held.entry(replica.node).or_default() += 1;
    }
    let held = |node| held.get(&node).copied().unwrap_or(0);
    directory.nodes().map(|record| node_status(shared, record, held(record.id))).collect()
}

pub(crate) fn node_status(shared: &Shared, record: &NodeRecord, replicas: usize) -> v1::NodeStatus {
    let peers = shared.peers();
    let state = match record.state {
        NodeState::Up => v1::NodeState::Up,
        state if state.is_gone() => v1::NodeState::Gone,
        _ => v1::NodeState::Leaving,
    };
    let round_trip = peers.state(record.id).round_trip;
    v1::NodeStatus {
        node: record.id.0,
        address: place_of(shared, record).default,
        region: record.region.clone(),
        zone: record.zone.clone(),
        live: state != v1::NodeState::Gone && is_live(shared, record.id),
        round_trip_us: round_trip.map_or(0, |rtt| rtt.as_micros() as u64),
        clock_offset_ms: peers.clock_offset_ms(record.id),
        store_id: Bytes::copy_from_slice(&record.store.0),
        state: state as i32,
        replicas: replicas as u32,
    }
}

/// Where a node is reached now. Its record follows once the meta range can be written.
pub(crate) fn place_of(shared: &Shared, record: &NodeRecord) -> latitude_directory::Address {
    let told = || shared.peers().place_of(record.id);
    match shared.node() == Ok(record.id) {
        true => shared.address.clone(),
        false => told().unwrap_or_else(|| record.address.clone()),
    }
}
