//! Finds the replica on this node that holds a request's keys. Replicas and the directory learn of a split or a merge at
//! different times. The replica's applied state decides.

use std::time::Duration;

use latitude_directory::RangeRecord;
use latitude_probe::Mark;
use latitude_types::{Error, Reason};
use tokio::time::{Instant, timeout_at};

use super::next_leader;
use crate::kv::Kv;
use crate::kv::deadlines::give_up_at;
use crate::kv::meta::with_unknown_outcome;
use crate::kv::request::Request;
use crate::kv::serve::{self, Answer};
use crate::replica::handle::Replica;

/// How long a request waits for the child of a split to open.
const OPEN_TIMEOUT: Duration = Duration::from_millis(200);

/// Returns the local replica for a request that the directory routes to `record`.
pub(super) fn replica(kv: &Kv, record: &RangeRecord, request: &Request) -> Option<Replica> {
    match kv.replicas.get(record.id) {
        Some(routed) if has_keys(&routed, request) => Some(routed),
        Some(parent) => by_keys(kv, record, request).or(Some(parent)),
        // A parent that has not applied the split can still serve causal and eventual requests. The other
        // levels need the child's leader.
        None => by_keys(kv, record, request).filter(|found| {
            found.group.epoch() > record.epoch || !request.plan.level.writes_through_log()
        }),
    }
}

fn by_keys(kv: &Kv, record: &RangeRecord, request: &Request) -> Option<Replica> {
    let range = kv.streams.range_at(record.keyspace, request.routing_key())?;
    kv.replicas.get(range).filter(|handle| has_keys(handle, request))
}

fn has_keys(handle: &Replica, request: &Request) -> bool {
    request.routing_key().is_in(&handle.group.span())
}

/// Rejects a request if the client's route is older than this node's directory.
pub(super) fn check_route(record: &RangeRecord, request: &Request) -> Result<(), Error> {
    match request.routed_by {
        Some((range, epoch)) if range != record.id && epoch <= record.epoch => {
            let message = format!(
                "the key has moved to range {}: refresh the list of ranges, then retry",
                record.id
            );
            Err(Error::new(Reason::RangeMoved, message))
        }
        _ => Ok(()),
    }
}

/// Serves a request from a replica, or from the range that takes over its keys in a split or a merge. A write keeps its id.
pub(super) async fn serve(
    kv: &Kv,
    handle: &Replica,
    request: &Request,
    started: Instant,
) -> Result<Answer, Error> {
    let mut handle = handle.clone();
    let (mut has_waited, mut is_unknown) = (false, false);
    loop {
        if !has_keys(&handle, request) {
            Mark::RequestFollowsSplit.hit();
            let child = kv.replicas.registry.wait_for(|| by_keys(kv, &handle.record, request));
            let until = request.deadline.min(Instant::now() + OPEN_TIMEOUT);
            handle = timeout_at(until, child).await.map_err(|_| {
                let message = format!(
                    "range {} has split, and the key's new range is not open on this node yet: retry",
                    handle.id()
                );
                with_unknown_outcome(Error::new(Reason::ReplicaBehind, message), is_unknown)
            })?;
        }
        // Only the error lives across the waits below. The whole result would enlarge the future of every command.
        let error = match serve::serve(kv, &handle, request, started).await {
            Ok(answer) => return Ok(answer),
            Err(error) => with_unknown_outcome(error, is_unknown),
        };
        match error.reason {
            // Without an id, another run would be another write.
            _ if handle.blames_merge(&error)
                && (request.id.is_some() || !error.may_have_applied()) =>
            {
                is_unknown = error.may_have_applied();
                let until = give_up_at(&kv.cluster, request.deadline, started);
                if !Box::pin(handle.wait_for_merge(&kv.replicas, until)).await {
                    return Err(error);
                }
                handle = by_keys(kv, &handle.record, request).ok_or(error)?;
            }
            Reason::RangeMoved => {
                // A split is applied to the base shortly before it is published.
                let mut origins = handle.group.origins();
                let published =
                    origins.wait_for(|origins| !request.routing_key().is_in(&origins.span));
                if !timeout_at(request.deadline, published).await.is_ok_and(|result| result.is_ok())
                {
                    return Err(error);
                }
            }
            Reason::NoLeader
                if (is_unknown || !error.may_have_applied()) && !has_waited && is_new(&handle) =>
            {
                has_waited = true;
                next_leader(&handle, request.deadline).await.ok_or(error)?;
            }
            _ => return Err(error),
        }
    }
}

/// Whether the replica comes from a split or a merge, and is still in its first election.
fn is_new(handle: &Replica) -> bool {
    handle.record.epoch.0 > 1 && handle.group.applied_position().0.index == 0
}
