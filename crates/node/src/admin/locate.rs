//! Gives clients their routes: the ranges of a key span and the addresses of their nodes.

use std::sync::Arc;

use bytes::Bytes;
use latitude_rpc::pb::v1;
use latitude_rpc::{FromWire, ToWire};
use latitude_types::{Error, KeySpan};

use crate::auth::access::{self, Principal};
use crate::cluster::liveness;
use crate::cluster::status::place_of;
use crate::kv::lookup;
use crate::shared::Shared;

/// Which ranges hold a span of keys, and where their nodes are reached.
pub(crate) async fn locate(
    shared: &Arc<Shared>,
    principal: &Principal,
    request: v1::LocateRequest,
) -> Result<v1::LocateReply, Error> {
    shared.node()?;
    let name = if request.keyspace.is_empty() { "default" } else { &request.keyspace };
    access::check_locate(principal, name, &shared.catalog.current())?;
    let span = KeySpan::from_wire((&request.start, request.end.as_ref()))?;
    let keyspace = lookup::keyspace(shared, name).await?;
    let directory = shared.catalog.current();
    let limit = if request.limit == 0 { 1000 } else { request.limit as usize };
    let ranges = directory.ranges_in(keyspace.id, &span).take(limit).map(|range| {
        let leader = shared.range(range.id).and_then(|handle| handle.group.leadership().leader);
        // A client would wait for an unreachable leader before it tries this node.
        let leader = leader.filter(|leader| !liveness::is_mute(shared, leader.node));
        v1::RangeLocation {
            range_id: range.id.0,
            epoch: range.epoch.0,
            start: Bytes::copy_from_slice(range.span.start()),
            end: range.span.end().map(Bytes::copy_from_slice),
            nodes: range.replicas().map(|replica| replica.node.0).collect(),
            leader: leader.map_or(0, |leader| leader.node.0),
        }
    });
    Ok(v1::LocateReply {
        version: directory.version(),
        keyspace_id: keyspace.id.0,
        default_level: keyspace.default_level.to_wire(),
        ranges: ranges.collect(),
        nodes: directory
            .nodes()
            .map(|node| v1::NodeLocation {
                node: node.id.0,
                address: place_of(shared, node).seen_from(&request.region).to_string(),
                region: node.region.clone(),
                zone: node.zone.clone(),
            })
            .collect(),
    })
}
