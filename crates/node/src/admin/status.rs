//! The status of this node.

use std::time::Duration;

use bytes::Bytes;
use latitude_rpc::pb::v1;

use crate::cluster::status::node_statuses;
use crate::control::health;
use crate::shared::Shared;

pub(crate) async fn status(shared: &Shared) -> v1::StatusReply {
    let health = health::of_cluster(shared, Duration::ZERO).await;
    let membership = shared.membership();
    let ranges = shared.all_ranges();
    let identity = shared.identity.lock().clone();
    let reading = shared.clock.hybrid().reading();
    v1::StatusReply {
        cluster_id: membership
            .as_ref()
            .map_or_else(Bytes::new, |m| Bytes::copy_from_slice(&m.cluster.id.0)),
        cluster_incarnation: membership.as_ref().map_or(0, |m| m.cluster.incarnation),
        node: membership.map_or(0, |membership| membership.node.0),
        region: shared.config.region.clone(),
        zone: shared.config.zone.clone(),
        version: env!("CARGO_PKG_VERSION").to_string(),
        store_id: Bytes::copy_from_slice(&shared.config.store.0),
        store_starts: identity.starts,
        replicas: ranges.len() as u32,
        leaders: ranges.iter().filter(|handle| handle.group.leadership().token.is_some()).count()
            as u32,
        free_bytes: shared.engine.free_space().unwrap_or(0),
        writes_refused: *shared.disk_full.borrow(),
        quarantine: quarantine(shared, shared.quarantine()),
        clock: reading.clock.0,
        physical_unix_ms: reading.physical_us / 1000,
        nodes: node_statuses(shared),
        uptime_ms: shared.started.elapsed().as_millis() as u64,
        read_mode: shared.config.read_mode.name().to_string(),
        snapshots_sent: shared.snapshots.stats().sent(),
        snapshots_installed: shared.snapshots.stats().installed(),
        not_serving: shared.not_serving().unwrap_or_default(),
        health,
        warnings: shared.warnings(),
    }
}

/// Why replicas here neither vote nor serve: the whole store's reason first.
pub(super) fn quarantine(shared: &Shared, store: Option<String>) -> String {
    let replicas = shared.quarantined.lock();
    let reasons: Vec<_> = store.into_iter().chain(replicas.values().cloned()).collect();
    reasons.join("; ")
}
