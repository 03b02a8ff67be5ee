//! The status of this node.

use std::time::Duration;

use bytes::Bytes;
use latitude_directory::LEVEL;
use latitude_rpc::pb::v1;
use latitude_types::NodeId;

use crate::auth::Auth;
use crate::auth::access::expiry;
use crate::cluster::Cluster;
use crate::cluster::status::node_statuses;
use crate::kv::{Kv, lookup};
use crate::replica::Replicas;

/// Expiry that is later than this causes a warning.
const EXPIRY_DELAY_MAX: Duration = Duration::from_secs(60);
/// A causal read that lacked a cause is a warning for this long.
const FAILED_READ_AGE_MAX: Duration = Duration::from_secs(60);

/// The status of this node, which may not have joined yet. `health` is that of the cluster, if it is known.
pub(crate) fn status(
    auth: &Auth,
    replicas: &Replicas,
    kv: Option<&Kv>,
    health: Option<v1::ClusterHealth>,
) -> v1::StatusReply {
    let membership = replicas.cluster.membership();
    let ranges = replicas.all();
    let identity = replicas.cluster.identity.lock().clone();
    let reading = replicas.host.clock.hybrid().reading();
    let lag = kv.map(super::lag::Lag::read).unwrap_or_default();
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
        lacks_inodes: replicas.host.lacks_inodes(),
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
        warnings: warnings(auth)
            .into_iter()
            .chain(replicas.host.lacks_inodes().then(|| replicas.host.disk_problem().to_string()))
            .chain(super::survival::warnings(&replicas.cluster.catalog.current()))
            .chain(super::empty_regions::warnings(&replicas.cluster.catalog.current()))
            .chain(replicas.cluster.peers.excluded_relays_warning())
            .chain(replicas.sizes.warnings(&replicas.cluster.catalog.current()))
            .chain(kv.and_then(late_expiry))
            .chain(kv.and_then(blocked_expiry))
            .chain(kv.and_then(failed_causal_read))
            .chain(lag.warnings())
            .collect(),
        backups: lag.backups,
        consumers: lag.consumers,
    }
}

/// The safety warnings for an operator.
pub(crate) fn warnings(auth: &Auth) -> Vec<String> {
    let mut warnings = auth.host.net.warnings(&auth.host.listens_on);
    warnings.extend(latitude_rpc::net::dns::warnings());
    warnings.extend(expiry::warning(auth));
    warnings.extend(auth.cluster.distance_warning());
    warnings.extend(unfinished_upgrade(&auth.cluster));
    warnings.extend(super::backup::unfinished_restores(&auth.cluster));
    warnings
}

/// The next step of an upgrade: the nodes that are known to be older, or else `admin upgrade finish`.
fn unfinished_upgrade(cluster: &Cluster) -> Option<String> {
    let directory = cluster.catalog.current();
    let names =
        |nodes: &[NodeId]| nodes.iter().map(NodeId::to_string).collect::<Vec<_>>().join(", ");
    let outdated = cluster.outdated_nodes();
    if !outdated.is_empty() {
        return Some(format!(
            "this node refuses the earlier release on {}: restart each such node with this version, and do not \
             forget it",
            names(&outdated)
        ));
    }
    let is_older =
        |node: &NodeId| cluster.peers.state(*node).level.is_some_and(|level| level < LEVEL);
    let older: Vec<_> = directory.nodes().map(|node| node.id).filter(is_older).collect();
    if !older.is_empty() {
        return Some(format!(
            "upgrade the older version on {}: until then, the upgrade cannot be finished",
            names(&older)
        ));
    }
    let is_founded = directory.keyspace(lookup::DEFAULT, None).is_ok();
    (is_founded && directory.enabled_level() < LEVEL).then(|| {
        format!(
            "feature level {LEVEL} is not enabled yet: run `latitude admin upgrade finish` once every node \
             is upgraded and you need no rollback"
        )
    })
}

fn failed_causal_read(kv: &Kv) -> Option<String> {
    let (failed, error) = kv.missing_cause.lock().clone()?;
    let age = failed.elapsed();
    (age < FAILED_READ_AGE_MAX).then(|| {
        format!(
            "a causal read failed on this node with REPLICA_BEHIND {} s ago, because {}",
            age.as_secs(),
            error.message
        )
    })
}

fn blocked_expiry(kv: &Kv) -> Option<String> {
    let nodes: Vec<_> = kv.expiry_awaits().iter().map(NodeId::to_string).collect();
    (!nodes.is_empty()).then(|| {
        format!(
            "due keys of other types than register do not expire, because they wait for the writes of {}: the wait \
             ends with `admin upgrade finish`, or when the node returns, is replaced or is forgotten",
            nodes.join(", ")
        )
    })
}

fn late_expiry(kv: &Kv) -> Option<String> {
    let delay = kv.expiry_delay();
    (delay > EXPIRY_DELAY_MAX).then(|| {
        format!(
            "expiry is {} s behind in the replicas on this node, so sequential reads and watches still show \
             due keys: check the node's load, and that all nodes are reachable",
            delay.as_secs()
        )
    })
}

/// The reasons why local replicas are quarantined, starting with that of the whole store.
pub(super) fn quarantine(replicas: &Replicas, store: Option<String>) -> String {
    let replicas = replicas.quarantined.lock();
    let reasons: Vec<_> = store.into_iter().chain(replicas.values().cloned()).collect();
    reasons.join("; ")
}
