//! Lists ranges, splits them and transfers their leaderships.

use std::collections::BTreeMap;
use tokio::time::Instant;

use bytes::Bytes;
use latitude_directory::RangeRecord;
use latitude_rpc::error_from_status;
use latitude_rpc::pb::v1;
use latitude_types::{Error, Key, NodeId, RangeId, Reason, RoutingKey};

use crate::admin::forward::{self, broadcast, forwarded};
use crate::cluster::Cluster;
use crate::control::groups;
use crate::control::merge;
use crate::control::split::split;
use crate::kv::lookup::{self, DEFAULT};
use crate::kv::router::find_range;
use crate::kv::{Kv, meta};
use crate::replica::Replicas;
use crate::replica::handle::no_quorum;

/// Lists ranges. Queries other nodes for leaders that are unknown here, unless the request was `forwarded`.
pub(crate) async fn list(
    replicas: &Replicas,
    request: v1::ListRangesRequest,
    forwarded: bool,
) -> Result<v1::ListRangesReply, Error> {
    let mut reply = list_locally(replicas, &request).await?;
    let is_unknown = |range: &v1::RangeStatus| range.leader == 0;
    if !forwarded && reply.ranges.iter().any(is_unknown) {
        let reported = leaders_from_peers(&replicas.cluster, &request).await;
        for range in reply.ranges.iter_mut().filter(|range| is_unknown(range)) {
            // Use the leader of the highest reported term.
            if let Some((term, leader)) = reported.get(&range.range_id) {
                (range.term, range.leader) = (*term, *leader);
            }
        }
    }
    Ok(reply)
}

/// The term and leader of each range, as reported by other nodes.
async fn leaders_from_peers(
    cluster: &Cluster,
    request: &v1::ListRangesRequest,
) -> BTreeMap<u64, (u64, u32)> {
    let request = || forwarded(request.clone());
    let reported =
        broadcast(cluster, |mut admin| async move { admin.list_ranges(request()).await }).await;
    let mut leaders = BTreeMap::new();
    for range in
        reported.into_iter().flat_map(|reply| reply.ranges).filter(|range| range.leader != 0)
    {
        let known: &mut (u64, u32) = leaders.entry(range.range_id).or_default();
        *known = (*known).max((range.term, range.leader));
    }
    leaders
}

async fn list_locally(
    replicas: &Replicas,
    request: &v1::ListRangesRequest,
) -> Result<v1::ListRangesReply, Error> {
    // Wait for a complete directory, which always has this keyspace. A node that has just started would list
    // only the meta range.
    lookup::keyspace(replicas, DEFAULT).await?;
    let wanted = lookup::listed(replicas, &request.keyspace).await?;
    let directory = replicas.cluster.catalog.current();
    let names: BTreeMap<_, _> =
        directory.keyspaces().map(|keyspace| (keyspace.id, keyspace.name.clone())).collect();
    let ranges =
        directory.ranges().filter(|range| wanted.is_none_or(|wanted| range.keyspace == wanted));
    let statuses = ranges.map(|range| {
        let here = replicas.get(range.id);
        let leadership = here.as_ref().map(|handle| handle.group.leadership()).unwrap_or_default();
        v1::RangeStatus {
            range_id: range.id.0,
            epoch: range.epoch.0,
            keyspace: names.get(&range.keyspace).cloned().unwrap_or_else(|| "(meta)".into()),
            start: Bytes::copy_from_slice(range.span.start()),
            end: range.span.end().map(Bytes::copy_from_slice),
            replicas: range
                .replicas()
                .map(|replica| v1::ReplicaStatus {
                    node: replica.node.0,
                    generation: replica.generation.0,
                    learner: range.learners.contains(&replica),
                })
                .collect(),
            leader: leadership.leader.map_or(0, |leader| leader.node.0),
            term: leadership.term,
            applied_index: here.map_or(0, |handle| handle.group.applied_position().0.index),
        }
    });
    Ok(v1::ListRangesReply { ranges: statuses.collect() })
}

/// Splits a range at the start of a key's group, here or on the range's leader.
pub(crate) async fn split_range(
    kv: &Kv,
    request: &v1::SplitRangeRequest,
    forwarded: bool,
) -> Result<v1::SplitRangeReply, Error> {
    let at = Key::new(&request.key)?;
    let directory = meta::newest_with_quorum(&kv.replicas).await?;
    let name = if request.keyspace.is_empty() { DEFAULT } else { &request.keyspace };
    let keyspace = directory.keyspace(name, None)?;
    let at = groups::first_key(&keyspace.options, &at);
    let left = find_range(&directory, keyspace, RoutingKey::Below(at.as_bytes()))?;
    let right = find_range(&directory, keyspace, RoutingKey::At(at.as_bytes()))?;
    let reply = |right: RangeId, created| v1::SplitRangeReply {
        left_range_id: left.id.0,
        right_range_id: right.0,
        created,
    };
    if left.id != right.id {
        return Ok(reply(right.id, false));
    }
    check_quorum(&kv.cluster, &left)?;
    if kv.replicas.get(left.id).is_some_and(|handle| handle.leads()) {
        return Ok(reply(Box::pin(split(kv, left.id, at)).await?, true));
    }
    let forward_to = |node| async move {
        let reply = forward::admin_client(&kv.cluster, node)?
            .split_range(forward::forwarded(request.clone()))
            .await;
        reply.map(tonic::Response::into_inner).map_err(|status| error_from_status(&status))
    };
    let reply = forward::at_leader(&kv.replicas, &left, forwarded, forward_to).await?;
    // The operator's next request to this node must find the new range.
    kv.replicas.refresh_catalog().await;
    Ok(reply)
}

/// Protects the bound at which a range starts from automatic merges.
pub(crate) async fn keep_start(kv: &Kv, range: RangeId) -> Result<(), Error> {
    let deadline = Instant::now() + meta::WRITE_WITHIN;
    loop {
        let directory = kv.cluster.catalog.current();
        let Some(record) = directory.range(range).filter(|record| record.merging().is_none())
        else {
            let message = format!("{range} is merging with its neighbour: retry the split later");
            return Err(Error::new(Reason::RangeFrozen, message));
        };
        if directory.keeps_start(record) || merge::why_unavailable(&directory).is_some() {
            return Ok(());
        }
        match meta::replace_range(kv, record, &record.with_kept_start()).await {
            // A move has changed the record.
            Err(error) if error.reason == Reason::RangeMoved && Instant::now() < deadline => {
                meta::newest(&kv.replicas, deadline).await?;
            }
            result => return result,
        }
    }
}

/// Fails if the range has no quorum, and lists its unreachable voters.
fn check_quorum(cluster: &Cluster, record: &RangeRecord) -> Result<(), Error> {
    let silent = cluster.unreachable_nodes(&record.voters);
    match silent.len() * 2 < record.voters.len() {
        true => Ok(()),
        false => Err(no_quorum(record.id, record.voters.len(), silent)),
    }
}

/// Transfers a range's leadership to another replica. Forwards the request to the leader at most once.
pub(crate) async fn transfer_leader(
    replicas: &Replicas,
    request: v1::TransferLeaderRequest,
    forwarded: bool,
) -> Result<v1::TransferLeaderReply, Error> {
    let own = replicas.cluster.node()?;
    let range = RangeId(request.range_id);
    let directory = replicas.cluster.catalog.current();
    let record = directory.range(range);
    let record = record
        .ok_or_else(|| Error::new(Reason::ArgumentInvalid, format!("there is no range {range}")))?;
    let to = NodeId(request.to_node);
    if record.replica_on(to).is_none() {
        return Err(Error::new(
            Reason::ArgumentInvalid,
            format!("{to} holds no replica of range {range}"),
        ));
    }
    let handle = replicas.get(range);
    let leader = handle.as_ref().and_then(|handle| handle.group.leadership().leader);
    match (handle, leader) {
        (Some(handle), Some(leader)) if leader.node == own => {
            handle
                .group
                .transfer_leader(to)
                .await
                .map_err(|error| Error::new(Reason::NoLeader, error.to_string()))?;
            Ok(v1::TransferLeaderReply {})
        }
        _ => {
            let forward_to = |node| async move {
                let reply = forward::admin_client(&replicas.cluster, node)?
                    .transfer_leader(forward::forwarded(request))
                    .await;
                reply.map(tonic::Response::into_inner).map_err(|status| error_from_status(&status))
            };
            forward::at_leader(replicas, record, forwarded, forward_to).await
        }
    }
}
