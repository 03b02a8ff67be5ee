//! Closes the replicas of a removed store, which only grow stale, except those that may be the last copy of a range.

use std::collections::BTreeMap;

use latitude_rpc::pb::peer::HealthReport;
use latitude_types::{NodeId, ReplicaId};

use crate::replica::Replicas;

/// Closes each replica whose range has an intact voter on a peer.
///
/// The reports must have been requested after this node noticed the removal. If all stores of a range are removed, the
/// last node to notice then finds no intact peer, and keeps its replica.
pub(super) async fn close_others(replicas: &Replicas, reports: &BTreeMap<NodeId, HealthReport>) {
    for handle in replicas.all() {
        let is_intact = |voter: ReplicaId| {
            reports.get(&voter.node).is_some_and(|report| {
                report.quarantine.is_empty()
                    && report.damaged.iter().all(|damaged| damaged.range_id != handle.id().0)
            })
        };
        if handle.group.voters().into_iter().any(is_intact) {
            replicas.close(handle.id()).await;
        }
    }
}
