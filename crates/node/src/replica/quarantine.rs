//! Replicas whose data is damaged. Health reports list them, and the planner has them rebuilt.

use std::sync::Arc;

use latitude_storage::Kind;
use latitude_types::RangeId;

use crate::replica;
use crate::replica::handle::Replica;
use crate::shared::Shared;

pub(crate) fn is_quarantined(shared: &Shared, range: RangeId) -> bool {
    shared.quarantined.lock().contains_key(&range)
}

/// Ends the quarantine of a replica that is deleted or replaced.
pub(crate) fn release(shared: &Shared, range: RangeId) {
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
pub(crate) fn is_corruption(failure: &str) -> bool {
    failure.contains(&format!("{}: ", Kind::Corrupt))
}

/// Quarantines a replica whose Raft group has failed on corrupt data. If the node stopped instead, it would fail on
/// the same entry after every restart.
pub(crate) async fn quarantine_failed(shared: Arc<Shared>, range: RangeId, failure: &str) {
    // The group may fail before it is registered.
    let handle =
        shared.registry.wait_for(|| shared.registry.get(range).and(shared.range(range))).await;
    report_damage(&shared, &handle, failure);
    // In a new task, because closing a replica aborts the caller.
    tokio::spawn(async move { replica::close(&shared, range).await });
}

pub(crate) fn with_remedy(shared: &Shared, cause: &str) -> String {
    let remedy = match shared.config.rebalance {
        true => {
            "The cluster rebuilds it from the other replicas; if this message stays, run `latitude admin plan`"
        }
        false => "To rebuild it from the other replicas, restart all nodes with `--rebalance true`",
    };
    format!("{cause}. {remedy}")
}
