//! Splits a range that this node leads.
//!
//! ```text
//!   at rest? ─▶ take an id ─▶ log: Split ─▶ each member creates the child ─▶ the child's record
//! ```
//!
//! The log entry decides. A node that fails after it leaves the rest to the other members (`repair`). A range splits
//! again only once the directory knows its last split, so the records always cover the keyspace.

mod repair;

use std::sync::Arc;
use std::time::Duration;

use latitude_consensus::{Bases, Configuration};
use latitude_directory::{
    Change, Counter, Directory, RangeRecord, SPLIT_LEVEL, key as directory_key,
};
use latitude_range::{Body, RangeMeta, Split};
use latitude_rpc::error_from_status;
use latitude_rpc::pb::v1;
use latitude_types::{Error, Key, RangeId, Reason, ReplicaId};
use tokio::time::{Instant, timeout_at};

use crate::admin;
use crate::admin::forward;
use crate::cluster::{catalog, liveness};
use crate::control::bootstrap::put_if_absent;
use crate::control::controller;
use crate::control::moves::{self, WRITE_WITHIN};
use crate::kv::request::RoutingKey;
use crate::kv::router::{DEFAULT, find_range};
use crate::replica::closed_timestamps::gone;
use crate::replica::handle::{Replica, no_quorum};
use crate::shared::Shared;

pub(crate) use repair::keep;

/// Answers an operator, here or at the range's leader.
pub(crate) async fn answer(
    shared: &Arc<Shared>,
    request: &v1::SplitRangeRequest,
    passed_on: bool,
) -> Result<v1::SplitRangeReply, Error> {
    shared.node()?;
    let at = Key::new(&request.key)?;
    if !catalog::refresh(shared).await {
        let meta = shared.catalog.current().range(RangeId::META).cloned();
        meta.iter().try_for_each(|meta| check_quorum(shared, meta))?;
        moves::newest(shared, Instant::now()).await?;
    }
    let directory = shared.catalog.current();
    let name = if request.keyspace.is_empty() { DEFAULT } else { &request.keyspace };
    let keyspace = directory.keyspace(name, None)?;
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
    check_quorum(shared, &left)?;
    if shared.range(left.id).is_some_and(|handle| handle.leads()) {
        return Ok(reply(Box::pin(split(shared, left.id, at)).await?, true));
    }
    let pass_on = |node| async move {
        let reply =
            forward::admin_of(shared, node)?.split_range(forward::passed_on(request.clone())).await;
        reply.map(tonic::Response::into_inner).map_err(|status| error_from_status(&status))
    };
    let reply = forward::at_leader(shared, &left, passed_on, pass_on).await?;
    // The operator's next question to this node must find the new range.
    catalog::refresh(shared).await;
    Ok(reply)
}

/// Names the silent voters of a range that has no quorum without them.
fn check_quorum(shared: &Shared, record: &RangeRecord) -> Result<(), Error> {
    let silent = liveness::silent(shared, &record.voters);
    match silent.len() * 2 < record.voters.len() {
        true => Ok(()),
        false => Err(no_quorum(record.id, record.voters.len(), silent)),
    }
}

/// Splits a range that this node leads. Returns the child once the directory here has it.
pub(crate) async fn split(shared: &Arc<Shared>, range: RangeId, at: Key) -> Result<RangeId, Error> {
    let deadline = Instant::now() + WRITE_WITHIN;
    let handle = shared.range(range).ok_or_else(gone)?;
    let checked = check(shared, &handle, at.clone())?;
    if !shared.catalog.current().has_splits() {
        moves::put(shared, &directory_key::splits(), "true".into()).await?;
    }
    let child = RangeId(admin::allocate(shared, Counter::Range, 1, deadline).await?);
    let divide = async {
        handle.proposer.change_origins(Body::Split(Split { child, ..checked })).await?;
        if Bases::read(&*shared.engine, child).is_err() {
            return Err(changing(range, "has just changed"));
        }
        tracing::info!(%range, %child, "a range has split");
        let opened = shared.registry.wait_for(|| shared.range(child)).await;
        write_record(shared, &opened.record).await?;
        Ok(shared
            .catalog
            .wait_for(|directory| directory.range(child).map(|record| record.id))
            .await)
    };
    timeout_at(deadline, divide).await.unwrap_or_else(|_| {
        let message =
            format!("the split of {range} has not finished in time: it is safe to repeat");
        Err(Error::unknown(Reason::DeadlineExceeded, message))
    })
}

/// The split of a range as it is now, without the child's id; or why the range cannot split.
fn check(shared: &Shared, handle: &Replica, at: Key) -> Result<Split, Error> {
    let range = handle.id();
    let invalid = |message: String| Err(Error::new(Reason::ArgumentInvalid, message));
    match shared.peers().lowest_level(shared.node()?) {
        (0, node) => return Err(liveness::unheard(node)),
        (..SPLIT_LEVEL, node) => {
            return invalid(format!("{node} runs a version without splits: upgrade it first"));
        }
        _ => {}
    }
    // First: the entry has no effect if the configuration changes after this.
    let configuration = Arc::clone(&handle.group.configuration().borrow());
    let origins = Arc::clone(&handle.group.origins().borrow());
    let directory = shared.catalog.current();
    let Some(record) = directory.range(range).filter(|record| record.epoch == origins.epoch) else {
        return Err(changing(range, "has just split"));
    };
    if range == RangeId::META
        || !origins.span.contains(at.as_bytes())
        || origins.span.start() == at.as_bytes()
    {
        return invalid(format!("{range} cannot split at this key"));
    }
    // The child begins with the parent's members, and with no change of them under way.
    if !controller::is_at_rest(record, handle) {
        return Err(changing(range, "is moving a replica (see `latitude admin moves`)"));
    }
    let is_origin = |member: ReplicaId| origins.iter().any(|origin| origin.node == member.node);
    if handle.has_streams() && !record.replicas().all(is_origin) {
        return Err(changing(range, "is admitting its replicas"));
    }
    Ok(Split { at, child: range, epoch: origins.epoch, members_at: configuration.at() })
}

fn changing(range: RangeId, how: &str) -> Error {
    let message = format!("{range} {how}: split it afterwards");
    Error::new(Reason::RangeFrozen, message).retry_after(Duration::from_millis(100))
}

/// The record of a child that the directory lacks. It prefers the parent's leader.
pub(crate) fn record_of(
    meta: &RangeMeta,
    members: &Configuration,
    directory: &Directory,
) -> Option<RangeRecord> {
    let parent =
        directory.range_at(meta.keyspace, meta.span.start()).filter(|_| meta.is_child())?;
    let mut voters: Vec<_> = members.voters.last()?.iter().copied().collect();
    voters.sort_by_key(|voter| parent.voters.iter().position(|old| old.node == voter.node));
    Some(RangeRecord {
        id: meta.id,
        epoch: meta.epoch,
        span: meta.span.clone(),
        voters,
        learners: members.learners.iter().copied().collect(),
        change: Change::default(),
        ..RangeRecord::clone(parent)
    })
}

/// Writes a child's record unless it has one. A range without a record neither moves nor splits, so every member
/// writes the same span and replicas.
async fn write_record(shared: &Arc<Shared>, record: &RangeRecord) -> Result<(), Error> {
    let deadline = Instant::now() + WRITE_WITHIN;
    put_if_absent(shared, directory_key::range(record.id), record.encode(), deadline).await?;
    shared.catalog.is_behind();
    Ok(())
}
