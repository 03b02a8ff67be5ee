//! Enables the features of this version, at `init` and at `admin upgrade finish`.
//!
//! A marker row in the directory enables them. Older versions reject that directory, so the row ends the
//! possibility of a rollback.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use latitude_directory::{Directory, LEVEL, LEVEL_MIN, NodeRecord, key};
use latitude_rpc::pb::peer::IdentifyRequest;
use latitude_types::{Error, Reason};
use tokio::time::{Instant, sleep, timeout};

use crate::cluster::Cluster;
use crate::cluster::discovery::call_timeout;
use crate::kv::{Kv, meta};

/// The pause after an attempt to write a missing marker.
const MARKER_PAUSE: Duration = Duration::from_secs(1);

/// Checks that all these nodes support level `needed` now, and returns the highest level that they all support.
/// An earlier greeting proves nothing, because the node may have been rolled back since.
///
/// # Errors
/// [`Reason::NotEnabled`] for an older node, and [`Reason::Unreachable`] for a node that does not reply.
pub(super) async fn check_nodes(
    cluster: &Cluster,
    nodes: &[NodeRecord],
    needed: u32,
) -> Result<u32, Error> {
    let own = cluster.node()?;
    let others = nodes.iter().filter(|node| node.id != own);
    let checks: Vec<_> = others.map(|node| check_node(cluster, node, needed)).collect();
    join_all(checks).await.into_iter().try_fold(LEVEL, |lowest, level| Ok(lowest.min(level?)))
}

async fn check_node(cluster: &Cluster, node: &NodeRecord, needed: u32) -> Result<u32, Error> {
    let level = async {
        let mut client = cluster.peers.client(node.id).ok()?;
        let reply = client.identify(IdentifyRequest {}).await.ok()?.into_inner();
        (reply.store_id == node.store.0.as_slice()).then_some(reply.feature_level)
    };
    match timeout(call_timeout(&cluster.host), level).await.ok().flatten() {
        Some(level) if level >= needed => Ok(level),
        Some(_) => {
            let message = format!("{} runs an older version: upgrade it first", node.id);
            Err(Error::new(Reason::NotEnabled, message))
        }
        None => {
            let message = format!(
                "the version of {} is unknown because it has been unreachable: start or reconnect it, then retry",
                node.id
            );
            Err(Error::new(Reason::Unreachable, message))
        }
    }
}

/// Writes the marker of the lowest level, or of one that [`check_nodes`] has returned.
pub(super) async fn enable(kv: &Kv, level: u32, deadline: Instant) -> Result<(), Error> {
    let (marker, value) = key::level_marker(level);
    meta::compare_and_set(kv, &marker, None, value.into(), deadline).await.map(drop)
}

/// Writes the marker of the lowest level if the directory lacks it, as in the stores of an earlier release.
///
/// No request waits for it, so a missing quorum stops nothing. Every node tries, not only the leader of the meta range:
/// without the marker, a node of 0.6.0 derives other ids for HTTP writes than this one.
pub(super) async fn mark_lowest_level(kv: Arc<Kv>) {
    // A founding writes its own marker, before its first keyspace.
    let lacks_marker = |directory: &Directory| {
        !directory.has_level_marker() && directory.keyspaces().next().is_some()
    };
    loop {
        kv.cluster.catalog.wait_for(|directory| lacks_marker(directory).then_some(())).await;
        if let Err(error) =
            Box::pin(enable(&kv, LEVEL_MIN, Instant::now() + meta::WRITE_WITHIN)).await
        {
            tracing::debug!(%error, "cannot write the marker of the feature level yet");
        }
        sleep(MARKER_PAUSE).await;
    }
}

/// Enables the features if every node supports them, and returns their level. Safe to repeat.
pub(crate) async fn finish(kv: &Kv) -> Result<u32, Error> {
    let directory = meta::newest_with_quorum(&kv.replicas).await?;
    if directory.enabled_level() < LEVEL {
        let nodes: Vec<_> = directory.nodes().cloned().collect();
        check_nodes(&kv.cluster, &nodes, LEVEL).await?;
        enable(kv, LEVEL, Instant::now() + meta::WRITE_WITHIN).await?;
        // So that this node's next status shows the result.
        kv.replicas.refresh_catalog().await;
    }
    Ok(LEVEL)
}
