//! Keeps a cluster of one node from serving at the address of another cluster's member.
//!
//! One start without its volume and without `--join` leaves such a store. With `--join` again, that node looks like a
//! single node that is about to grow, so only the nodes of its join list can reveal the mistake.

use futures::future::join_all;
use latitude_rpc::pb::v1;
use latitude_rpc::pb::v1::admin_client::AdminClient;
use latitude_types::{ClusterId, NodeId};
use tokio::time::timeout;

use super::{parse_id, predecessor};
use crate::cluster::discovery::{call_timeout, identify};
use crate::cluster::join_list::{self, Seed};
use crate::cluster::{Cluster, catalog};

/// Fails if this node is alone in its cluster, and the join list leads to another one with a member at this address.
/// It skips the nodes that do not reply in time, so that a single node starts without them.
pub(crate) async fn check_store(cluster: &Cluster) -> Result<(), String> {
    let host = &cluster.host;
    let Some(membership) = cluster.identity.lock().membership.clone() else { return Ok(()) };
    if catalog::stored_nodes(&*host.engine, &membership).len() > 1 {
        return Ok(());
    }
    let own = membership.cluster.id;
    let ask = async |entry: &String| {
        let seeds = timeout(call_timeout(host), join_list::seeds(host, entry)).await.ok()?.ok()?;
        let asked =
            seeds.iter().map(|seed| timeout(call_timeout(host), claim_of(cluster, own, seed)));
        join_all(asked.collect::<Vec<_>>()).await.into_iter().find_map(|claim| claim.ok()?)
    };
    let claims = join_all(host.config.join.iter().map(ask).collect::<Vec<_>>()).await;
    let Some((other, node)) = claims.into_iter().flatten().next() else { return Ok(()) };
    Err(format!(
        "the store has cluster {own} of one node, but this address belongs to {node} of cluster {other}. Mount the \
         store of {node} or correct --store. If that store is lost, start with an empty one. To run cluster {own}, \
         use another address"
    ))
}

/// The cluster of the node at `seed`, and its member at this node's address, unless that cluster is `own`.
async fn claim_of(cluster: &Cluster, own: ClusterId, seed: &Seed) -> Option<(ClusterId, NodeId)> {
    let identity = seed.identify(&cluster.host).await.ok()?;
    let other = parse_id(&identity.cluster_id, "a cluster id")
        .map(ClusterId)
        .ok()
        .filter(|id| *id != own)?;
    let mut admin = AdminClient::new(seed.channel(&cluster.host).ok()?);
    let members = admin.list_nodes(v1::ListNodesRequest {}).await.ok()?.into_inner().nodes;
    Some((other, NodeId(predecessor::find(&members, &identify(cluster))?.node)))
}
