//! The status of this node.

use bytes::Bytes;
use latitude_rpc::pb::v1;

use crate::auth::Auth;
use crate::auth::access::expiry;
use crate::cluster::status::node_statuses;
use crate::replica::Replicas;

/// The status of this node, which may not have joined yet. `health` is that of the cluster, if it is known.
pub(crate) fn status(
    auth: &Auth,
    replicas: &Replicas,
    health: Option<v1::ClusterHealth>,
) -> v1::StatusReply {
    let membership = replicas.cluster.membership();
    let ranges = replicas.all();
    let identity = replicas.cluster.identity.lock().clone();
    let reading = replicas.host.clock.hybrid().reading();
    v1::StatusReply {
        cluster_id: membership
            .as_ref()
            .map_or_else(Bytes::new, |m| Bytes::copy_from_slice(&m.cluster.id.0)),
        cluster_incarnation: membership.as_ref().map_or(0, |m| m.cluster.incarnation),
        node: membership.map_or(0, |membership| membership.node.0),
        region: replicas.host.config.region.clone(),
        zone: replicas.host.config.zone.clone(),
        version: env!("CARGO_PKG_VERSION").to_string(),
        store_id: Bytes::copy_from_slice(&replicas.host.config.store.0),
        store_starts: identity.starts,
        replicas: ranges.len() as u32,
        leaders: ranges.iter().filter(|handle| handle.group.leadership().token.is_some()).count()
            as u32,
        free_bytes: replicas.host.engine.free_space().unwrap_or(0),
        writes_refused: replicas.host.is_disk_full(),
        quarantine: quarantine(replicas, replicas.cluster.quarantine()),
        clock: reading.clock.0,
        physical_unix_ms: reading.physical_us / 1000,
        nodes: node_statuses(&replicas.cluster),
        uptime_ms: replicas.host.started.elapsed().as_millis() as u64,
        read_mode: replicas.host.config.read_mode.name().to_string(),
        snapshots_sent: replicas.snapshots.stats().sent(),
        snapshots_installed: replicas.snapshots.stats().installed(),
        not_serving: replicas.cluster.not_serving().unwrap_or_default(),
        health,
        warnings: warnings(auth),
    }
}

/// The safety warnings for an operator.
pub(crate) fn warnings(auth: &Auth) -> Vec<String> {
    let mut warnings = auth.host.net.warnings(&auth.host.listens_on);
    warnings.extend(expiry::warning(auth));
    warnings.extend(auth.cluster.distance_warning());
    warnings
}

/// The reasons why local replicas are quarantined, starting with that of the whole store.
pub(super) fn quarantine(replicas: &Replicas, store: Option<String>) -> String {
    let replicas = replicas.quarantined.lock();
    let reasons: Vec<_> = store.into_iter().chain(replicas.values().cloned()).collect();
    reasons.join("; ")
}
