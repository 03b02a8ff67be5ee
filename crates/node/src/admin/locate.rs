//! Gives clients their routes: the ranges of a key span and the addresses of their nodes.

use bytes::Bytes;
use latitude_rpc::pb::v1;
use latitude_rpc::{FromWire, ToWire};
use latitude_types::{Error, KeySpan};

use crate::auth::access::bounds::{cut_ranges, visible_spans};
use crate::auth::access::{self, Principal};
use crate::cluster::status::current_address;
use crate::kv::lookup;
use crate::replica::{Replicas, distant};

/// The ranges that cover a key span, and the addresses of the nodes.
pub(crate) async fn locate(
    replicas: &Replicas,
    principal: &Principal,
    request: v1::LocateRequest,
) -> Result<v1::LocateReply, Error> {
    let name = if request.keyspace.is_empty() { "default" } else { &request.keyspace };
    access::check_locate(principal, name, &replicas.cluster.catalog.current())?;
    let span = KeySpan::from_wire((&request.start, request.end.as_ref()))?;
    let keyspace = lookup::keyspace(replicas, name).await?;
    let directory = replicas.cluster.catalog.current();
    let limit = if request.limit == 0 { 1000 } else { request.limit as usize };
    let mut distant: Vec<_> = directory.nodes().map(|node| node.id).collect();
    distant.retain(|node| distant::uses_offers(&replicas.cluster, *node));
    let visible = visible_spans(principal, name, &directory);
    let parts: Vec<_> = match &visible {
        None => {
            let ranges = directory.ranges_in(keyspace.id, &span).take(limit);
            ranges.map(|range| (&**range, range.span.clone())).collect()
        }
        Some(visible) => {
            let parts = cut_ranges(&directory, keyspace.id, visible).into_iter();
            parts.filter(|(_, part)| part.intersection(&span).is_some()).take(limit).collect()
        }
    };
    let ranges = parts.into_iter().map(|(range, span)| {
        let leader = replicas.get(range.id).and_then(|handle| handle.group.leadership().leader);
        // A client would wait for an unreachable leader before it tries this node.
        let leader = leader.filter(|leader| !replicas.cluster.is_suspect(leader.node));
        let voters = || range.voters.iter().map(|voter| voter.node);
        let are_far_apart = voters().any(|node| distant.contains(&node));
        v1::RangeLocation {
            relays: voters().filter(|_| are_far_apart).map(|node| node.0).collect(),
            range_id: range.id.0,
            epoch: range.epoch.0,
            start: Bytes::copy_from_slice(span.start()),
            end: span.end().map(Bytes::copy_from_slice),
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
                address: current_address(&replicas.cluster, node)
                    .seen_from(&request.region)
                    .to_string(),
                region: node.region.clone(),
                zone: node.zone.clone(),
            })
            .collect(),
    })
}
