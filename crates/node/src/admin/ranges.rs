//! The ranges, for operators: no node knows the leaders of all.

use std::collections::BTreeMap;

use bytes::Bytes;
use latitude_rpc::pb::v1;
use latitude_types::Error;

use crate::admin::forward::{ask_all, passed_on};
use crate::kv::lookup;
use crate::kv::router::DEFAULT;
use crate::shared::Shared;

/// The ranges that keys are cut into. `passed_on`: another node asks, which has no replica of some.
pub(crate) async fn list(
    shared: &Shared,
    request: v1::ListRangesRequest,
    passed_on: bool,
) -> Result<v1::ListRangesReply, Error> {
    let mut reply = known_here(shared, &request).await?;
    let is_unknown = |range: &v1::RangeStatus| range.leader == 0;
    if !passed_on && reply.ranges.iter().any(is_unknown) {
        let told = ask_others(shared, &request).await;
        for range in reply.ranges.iter_mut().filter(|range| is_unknown(range)) {
            // The latest term that a node has seen.
            if let Some((term, leader)) = told.get(&range.range_id) {
                (range.term, range.leader) = (*term, *leader);
            }
        }
    }
    Ok(reply)
}

/// By range: its term and leader, as other nodes know them.
async fn ask_others(shared: &Shared, request: &v1::ListRangesRequest) -> BTreeMap<u64, (u64, u32)> {
    let request = || passed_on(request.clone());
    let told = ask_all(shared, |mut admin| async move { admin.list_ranges(request()).await }).await;
    let mut leaders = BTreeMap::new();
    for range in told.into_iter().flat_map(|reply| reply.ranges).filter(|range| range.leader != 0) {
        let known: &mut (u64, u32) = leaders.entry(range.range_id).or_default();
        *known = (*known).max((range.term, range.leader));
    }
    leaders
}

async fn known_here(
    shared: &Shared,
    request: &v1::ListRangesRequest,
) -> Result<v1::ListRangesReply, Error> {
    shared.node()?;
    // Every whole directory has this keyspace. A node that has just started would list only the meta range.
    lookup::keyspace(shared, DEFAULT).await?;
    let wanted = lookup::listed(shared, &request.keyspace).await?;
    let directory = shared.catalog.current();
    let names: BTreeMap<_, _> =
        directory.keyspaces().map(|keyspace| (keyspace.id, keyspace.name.clone())).collect();
    let ranges =
        directory.ranges().filter(|range| wanted.is_none_or(|wanted| range.keyspace == wanted));
    let statuses = ranges.map(|range| {
        let here = shared.range(range.id);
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
