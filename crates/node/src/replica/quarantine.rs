//! Replicas whose data is damaged. Health reports list them, and the planner has them rebuilt.

use std::sync::Arc;

use latitude_storage::Kind;
use latitude_types::RangeId;

use super::Replicas;
use crate::host::Host;
use crate::host::tasks::spawn_detached;
use crate::replica::handle::Replica;

/// Whether a Raft group failed on corrupt data. openraft passes on only the text of a storage error.
pub(crate) fn is_corruption(failure: &str) -> bool {
    failure.contains(&format!("{}: ", Kind::Corrupt))
}

/// Quarantines a replica whose Raft group has failed on corrupt data. If the node stopped instead, it would fail on
/// the same entry after every restart.
pub(crate) async fn quarantine_failed(replicas: Arc<Replicas>, range: RangeId, failure: &str) {
    // The group may fail before it is registered.
    let handle =
        replicas.registry.wait_for(|| replicas.registry.get(range).and(replicas.get(range))).await;
    replicas.report_damage(&handle, failure);
    // In a new task, because closing a replica aborts the caller.
    spawn_detached("replica close", async move { replicas.close(range).await });
}

pub(crate) fn with_remedy(host: &Host, cause: &str) -> String {
    let remedy = match host.config.rebalance {
        true => {
            "The cluster rebuilds it from a quorum of the other replicas; if this message stays, run `latitude admin plan`"
        }
        false => "To rebuild it from the other replicas, restart all nodes with `--rebalance true`",
    };
    format!("{cause}. {remedy}")
}

impl Replicas {
    pub(crate) fn is_quarantined(&self, range: RangeId) -> bool {
        self.quarantined.lock().contains_key(&range)
    }

    /// Ends the quarantine of a replica that is deleted or replaced.
    pub(crate) fn end_quarantine(&self, range: RangeId) {
        self.quarantined.lock().remove(&range);
    }

    /// Reports an open replica whose data cannot be read, so that the planner rebuilds it. It keeps running until the
    /// rebuild begins: its log is intact, and the range may have no quorum without it.
    pub(crate) fn report_damage(&self, handle: &Replica, cause: &str) {
        let (range, replica) = (handle.id(), handle.group.replica());
        let is_open = self.get(range).is_some_and(|open| open.group.replica() == replica);
        if !is_open || self.is_quarantined(range) {
            return;
        }
        let reason = with_remedy(
            &self.host,
            &format!("replica {replica} of range {range} cannot be read: {cause}"),
        );
        tracing::error!(%reason, "replica damaged");
        self.quarantined.lock().insert(range, reason);
        self.reconcile.notify_one();
    }
}
