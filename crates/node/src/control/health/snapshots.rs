//! The progress of snapshots in health reports. It does not affect the verdict.

use latitude_consensus::SnapshotProgress;
use latitude_rpc::pb::peer::{HealthRequest, OutgoingSnapshot};
use latitude_rpc::pb::v1::SnapshotStatus;
use latitude_types::NodeId;

use crate::replica::Replicas;

/// This node's snapshots. The periodic polls for damage do not need them.
pub(super) fn outgoing(replicas: &Replicas, request: HealthRequest) -> Vec<OutgoingSnapshot> {
    let snapshots = if request.replicas { replicas.snapshots.progress() } else { Vec::new() };
    let report = |snapshot: SnapshotProgress| OutgoingSnapshot {
        range_id: snapshot.range.0,
        to_node: snapshot.to.node.0,
        state: snapshot.state.name().into(),
        bytes: snapshot.bytes,
        percent: snapshot.percent,
        elapsed_ms: snapshot.begun.elapsed().as_millis() as u64,
        idle_ms: snapshot.progressed.elapsed().as_millis() as u64,
        last_error: snapshot.error,
    };
    snapshots.into_iter().map(report).collect()
}

pub(super) fn status(sender: NodeId, snapshot: &OutgoingSnapshot) -> SnapshotStatus {
    SnapshotStatus {
        range_id: snapshot.range_id,
        from_node: sender.0,
        to_node: snapshot.to_node,
        state: snapshot.state.clone(),
        bytes: snapshot.bytes,
        percent: snapshot.percent,
        elapsed_ms: snapshot.elapsed_ms,
        idle_ms: snapshot.idle_ms,
        last_error: snapshot.last_error.clone(),
    }
}
