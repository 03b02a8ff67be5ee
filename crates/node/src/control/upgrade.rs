//! Enables the features of this version, at `init` and at `admin upgrade finish`.
//!
//! A marker row in the directory enables them. Older versions reject that directory, so the row ends the
//! possibility of a rollback.

use futures::future::join_all;
use latitude_directory::{LEVEL, NodeRecord, REGIONS_LEVEL, key};
use latitude_rpc::pb::peer::IdentifyRequest;
use latitude_types::{Error, Reason};
use tokio::time::{Instant, timeout};

use crate::cluster::discovery::CALL_TIMEOUT;
use crate::cluster::{Cluster, liveness};
use crate::kv::{Kv, meta};

const _: () = assert!(LEVEL == REGIONS_LEVEL, "a new feature level needs a marker of its own");

/// Checks that all these nodes run this version now. An earlier greeting proves nothing, because the node may have
/// been rolled back since.
///
/// # Errors
/// [`Reason::NotEnabled`] for an older node, and [`Reason::Unreachable`] for a node that does not reply.
pub(super) async fn check_nodes(cluster: &Cluster, nodes: &[NodeRecord]) -> Result<(), Error> {
    let own = cluster.node()?;
    let others = nodes.iter().filter(|node| node.id != own);
    let checks: Vec<_> = others.map(|node| check_node(cluster, node)).collect();
    join_all(checks).await.into_iter().collect()
}

async fn check_node(cluster: &Cluster, node: &NodeRecord) -> Result<(), Error> {
    let level = async {
        let mut client = cluster.peers.client(node.id).ok()?;
        let reply = client.identify(IdentifyRequest {}).await.ok()?.into_inner();
        (reply.store_id == node.store.0.as_slice()).then_some(reply.feature_level)
    };
    match timeout(CALL_TIMEOUT, level).await.ok().flatten() {
        Some(LEVEL..) => Ok(()),
        Some(_) => {
            let message = format!("{} runs an older version: upgrade it first", node.id);
            Err(Error::new(Reason::NotEnabled, message))
        }
        None => Err(liveness::version_unknown(node.id)),
    }
}

/// Writes the marker. [`check_nodes`] has succeeded.
pub(super) async fn enable(kv: &Kv, deadline: Instant) -> Result<(), Error> {
    meta::compare_and_set(kv, &key::regions(), None, b"true".to_vec(), deadline).await.map(drop)
}

/// Enables the features if every node supports them, and returns their level. Safe to repeat.
pub(crate) async fn finish(kv: &Kv) -> Result<u32, Error> {
    let directory = meta::newest_with_quorum(&kv.replicas).await?;
    if directory.enabled_level() < LEVEL {
        let nodes: Vec<_> = directory.nodes().cloned().collect();
        check_nodes(&kv.cluster, &nodes).await?;
        enable(kv, Instant::now() + meta::WRITE_WITHIN).await?;
        // So that this node's next status shows the result.
        kv.replicas.refresh_catalog().await;
    }
    Ok(LEVEL)
}
