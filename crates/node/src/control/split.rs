//! Splits a range that this node leads.
//!
//! ```text
//!   at rest? ─▶ take an id ─▶ log: Split ─▶ each member creates the child ─▶ the child's record
//! ```
//!
//! The log entry decides. If the leader fails after it, the other members finish the split (`repair`). A
//! range splits again only once the directory has its last split, so the records always cover the keyspace.

mod repair;

use std::sync::Arc;
use std::time::Duration;

use latitude_consensus::{Bases, CHILD_GENERATION, Configuration};
use latitude_directory::{Change, Counter, Directory, RangeRecord, key as directory_key};
use latitude_range::{Body, RangeMeta, Split};
use latitude_types::{Error, Key, RangeId, Reason, ReplicaId};
use tokio::time::{Instant, timeout_at};

use crate::cluster::Cluster;
use crate::control::{controller, groups};
use crate::host::events::EventKind;
use crate::kv::Kv;
use crate::kv::meta::{self, WRITE_WITHIN};
use crate::replica::closed_timestamps::gone;
use crate::replica::handle::Replica;
pub(crate) use repair::run;

/// Splits a range that this node leads. Returns the child once the directory here has it.
pub(crate) async fn split(kv: &Kv, range: RangeId, at: Key) -> Result<RangeId, Error> {
    let deadline = Instant::now() + WRITE_WITHIN;
    let handle = kv.replicas.get(range).ok_or_else(gone)?;
    let checked = check(&kv.cluster, &handle, at.clone())?;
    mark_first(kv).await?;
    let child = RangeId(meta::allocate(kv, Counter::Range, 1, deadline).await?);
    let divide = async {
        handle.proposer.propose_entry(Body::Split(Split { child, ..checked })).await?;
        if Bases::read(&*kv.host.engine, child).is_err() {
            return Err(changing(range, "has just changed"));
        }
        tracing::info!(%range, %child, "a range has split");
        kv.host.record_event(EventKind::Split, format!("{child} has split off {range}"));
        kv.replicas.registry.wait_for(|| kv.replicas.get(child)).await;
        write_record(kv, child).await?;
        Ok(kv
            .cluster
            .catalog
            .wait_for(|directory| directory.range(child).map(|record| record.id))
            .await)
    };
    timeout_at(deadline, divide).await.unwrap_or_else(|_| {
        let message = format!("the split of {range} timed out: it is safe to retry");
        Err(Error::unknown(Reason::DeadlineExceeded, message))
    })
}

/// Writes the marker that precedes the cluster's first split or merge.
pub(super) async fn mark_first(kv: &Kv) -> Result<(), Error> {
    match kv.cluster.catalog.current().has_splits() {
        true => Ok(()),
        false => meta::put(kv, &directory_key::splits(), "true".into()).await,
    }
}

/// Checks that a range can split at `at`, and returns the split without the child's id.
fn check(cluster: &Cluster, handle: &Replica, at: Key) -> Result<Split, Error> {
    let range = handle.id();
    let invalid = |message: String| Err(Error::new(Reason::ArgumentInvalid, message));
    // Read the configuration first: the entry has no effect if it changes after this.
    let configuration = Arc::clone(&handle.group.configuration().borrow());
    let origins = Arc::clone(&handle.group.origins().borrow());
    let directory = cluster.catalog.current();
    let Some(record) = directory.range(range).filter(|record| record.epoch == origins.epoch) else {
        return Err(changing(range, "has just split"));
    };
    if range == RangeId::META
        || !origins.span.contains(at.as_bytes())
        || origins.span.start() == at.as_bytes()
    {
        return invalid(format!("{range} cannot split at this key"));
    }
    // A transaction needs all keys of its group in one range.
    if groups::of(&directory, record).is_some_and(|groups| groups::first_key(groups, &at) != at) {
        return invalid(format!("{range} cannot split within a group of keys"));
    }
    if record.merging().is_some() {
        return Err(changing(range, "is merging"));
    }
    // The child inherits the parent's members, so no membership change may be in progress.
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
    let message = format!("{range} {how}: retry the split later");
    Error::new(Reason::RangeFrozen, message).retry_after(Duration::from_millis(100))
}

/// The record of a child or a merged range that the directory lacks. It prefers the leader of the range that had its first key.
pub(crate) fn record_of(
    meta: &RangeMeta,
    members: &Configuration,
    directory: &Directory,
) -> Option<RangeRecord> {
    let parent =
        directory.range_at(meta.keyspace, meta.span.start()).filter(|_| meta.is_child())?;
    let renewed = |replica: &ReplicaId| ReplicaId { generation: CHILD_GENERATION, ..*replica };
    let mut voters: Vec<_> = members.voters.last()?.iter().map(renewed).collect();
    voters.sort_by_key(|voter| parent.voters.iter().position(|old| old.node == voter.node));
    Some(RangeRecord {
        id: meta.id,
        epoch: meta.epoch,
        span: meta.span.clone(),
        voters,
        learners: members.learners.iter().map(renewed).collect(),
        change: Change::default(),
        ..RangeRecord::clone(parent)
    })
}

/// Writes the record of an open child or merged range, unless it has one. A range without a record neither moves nor splits,
/// so every member writes the same span and replicas. After a merge, the directory here must have its reservation.
pub(super) async fn write_record(kv: &Kv, range: RangeId) -> Result<(), Error> {
    let (handle, directory) =
        (kv.replicas.get(range).ok_or_else(gone)?, kv.cluster.catalog.current());
    if directory.range(range).is_some() || directory.has_ended(range) {
        return Ok(());
    }
    let record = directory.with_inherited_start(RangeRecord::clone(&handle.record));
    meta::insert_range(kv, &record, Instant::now() + WRITE_WITHIN).await?;
    kv.cluster.catalog.request_refresh();
    Ok(())
}
