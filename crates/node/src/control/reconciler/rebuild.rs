//! Quarantines replicas that cannot be opened or read, and lets a snapshot from the range's leader replace them.
//!
//! ```text
//!   quarantined ── the planner names the next generation on this node ──▶ snapshot expected ──▶ replaced, opened
//! ```
//!
//! The damaged replica stays on the disk until the whole snapshot is durable. The node remains an origin of the range:
//! it keeps its stream, so no unfolded write is lost.

use std::sync::Arc;

use latitude_directory::{Directory, RangeRecord};
use latitude_storage::Kind;
use latitude_types::{RangeId, ReplicaId};

use super::expect;
use crate::replica::handle::Replica;
use crate::replica::stored::{StoredReplicas, is_kept};
use crate::shared::Shared;

pub(super) fn is_quarantined(shared: &Shared, range: RangeId) -> bool {
    shared.quarantined.lock().contains_key(&range)
}

/// Ends the quarantine of a replica that is deleted or replaced.
pub(super) fn release(shared: &Shared, range: RangeId) {
    shared.quarantined.lock().remove(&range);
}

/// Reports an open replica whose data cannot be read, so that the planner rebuilds it. It keeps running until the
/// rebuild begins: its log is intact, and the range may have no quorum without it.
pub(crate) fn report_damage(shared: &Shared, handle: &Replica, cause: &str) {
    let (range, replica) = (handle.id(), handle.group.replica());
    let is_open = shared.range(range).is_some_and(|open| open.group.replica() == replica);
    if !is_open || is_quarantined(shared, range) {
        return;
    }
    let reason =
        with_remedy(shared, &format!("replica {replica} of range {range} cannot be read: {cause}"));
    tracing::error!(%reason, "replica damaged");
    shared.quarantined.lock().insert(range, reason);
    shared.reconcile.notify_one();
}

/// Whether a Raft group failed on corrupt data. openraft passes on only the text of a storage error.
pub(super) fn is_corruption(failure: &str) -> bool {
    failure.contains(&format!("{}: ", Kind::Corrupt))
}

/// Quarantines a replica whose Raft group has failed on corrupt data. If the node stopped instead, it would fail on
/// the same entry after every restart.
pub(super) async fn quarantine_failed(shared: Arc<Shared>, range: RangeId, failure: &str) {
    // The group may fail before it is registered.
    let handle =
        shared.registry.wait_for(|| shared.registry.get(range).and(shared.range(range))).await;
    report_damage(&shared, &handle, failure);
    // In a new task, because closing a replica aborts the caller.
    tokio::spawn(async move { super::close(&shared, range).await });
}

fn with_remedy(shared: &Shared, cause: &str) -> String {
    let remedy = match shared.config.rebalance {
        true => {
            "The cluster rebuilds it from the other replicas; if this message stays, run `latitude admin plan`"
        }
        false => "To rebuild it from the other replicas, restart all nodes with `--rebalance true`",
    };
    format!("{cause}. {remedy}")
}

/// Quarantines a replica that is not open. The node's other replicas continue.
pub(super) fn quarantine(shared: &Shared, record: &RangeRecord, cause: &str) {
    let reason = with_remedy(shared, cause);
    tracing::error!(%reason, "replica quarantined: it neither votes nor serves until it is rebuilt");
    shared.quarantined.lock().insert(record.id, reason);
    shared.streams().cannot_open(record.id);
    if record.log_only {
        shared.streams().expect_no_streams(record.id);
    }
}

/// Expects a snapshot for each stored replica that is to be replaced.
pub(super) async fn prepare(
    shared: &Arc<Shared>,
    replicas: &StoredReplicas,
    directory: &Directory,
) -> Result<(), String> {
    let expected = shared.registry.expected();
    for (range, stored) in replicas.iter() {
        let Some(record) = directory.range(range) else { continue };
        let Some(wanted) = wanted_instead(stored, record) else { continue };
        let may_create = may_create(wanted, stored, record);
        let must_stop = wanted != stored || may_create && is_quarantined(shared, range);
        if !must_stop || expected.iter().any(|creation| creation.range() == range) {
            continue;
        }
        super::close(shared, range).await;
        if !is_quarantined(shared, range) {
            // It opened after a restart, or a rebuild was cancelled after it had replaced the replica.
            let cause = format!("replica {stored} of range {range} is superseded by {wanted}");
            quarantine(shared, record, &cause);
        }
        if may_create {
            expect(shared, replicas, directory, wanted, record)?;
        }
    }
    Ok(())
}

/// The replica that the record wants in the place of the stored one, which may be the same. `None`: the stored one
/// is to be deleted.
fn wanted_instead(stored: ReplicaId, record: &RangeRecord) -> Option<ReplicaId> {
    let joining = record.joining().filter(|replica| replica.node == stored.node);
    joining.or_else(|| record.replica_on(stored.node)).filter(|_| is_kept(stored, record))
}

/// A voter never returns under an id that it has used, because it has forgotten its votes. A leaving replica does not
/// vote, and must run once more to seal its origin.
fn may_create(wanted: ReplicaId, stored: ReplicaId, record: &RangeRecord) -> bool {
    wanted.generation > stored.generation || record.leaving().contains(&wanted)
}
