//! Keeps a cluster of one node from serving at the address of another cluster's member.
//!
//! One start without its volume and without `--join` leaves such a store. That node looks like any single node, so only
//! the other cluster can reveal the mistake, by a [`Claim`] to the address.
//!
//! ```text
//!   one of its members connects ────────┬─▶ store the claim ─▶ exit ─▶ no further start at this address
//!   the join list leads to its members ─┘
//! ```
//!
//! The claim is stored because a supervisor restarts the node, which would then serve until the next connection.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use latitude_directory::NodeRecord;
use latitude_rpc::pb::peer::Greeting;
use latitude_rpc::pb::v1;
use latitude_rpc::pb::v1::admin_client::AdminClient;
use latitude_storage::{Batch, Column, key};
use latitude_types::{ClusterId, NodeId};
use tokio::time::{sleep, timeout};

use super::{parse_id, predecessor};
use crate::cluster::discovery::{call_timeout, identify};
use crate::cluster::join_list::{self, Seed};
use crate::cluster::{Cluster, catalog};

/// How often a single node polls its join list.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A stalled disk delays the exit for at most this long.
const SYNC_TIMEOUT: Duration = Duration::from_secs(1);

/// Another cluster has a member at this node's address.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Claim {
    cluster: ClusterId,
    member: NodeId,
    /// The address that this node advertised then.
    address: String,
}

/// Fails if this node is alone in its cluster, and another one has claimed its address or does so now. It skips the
/// nodes that do not reply in time, so that a single node starts without them.
pub(crate) async fn check_store(cluster: &Cluster) -> Result<(), String> {
    let Some(own) = cluster_of_one(cluster) else { return Ok(()) };
    if let Some(claim) = stored_claim(cluster).map_err(|error| error.to_string())? {
        return Err(claim.refusal(own));
    }
    let Some(claim) = poll_join_list(cluster, own).await else { return Ok(()) };
    claim.store(cluster).await;
    Err(claim.refusal(own))
}

/// Polls the join list until this node's cluster has a second member, and stops the node at a claim.
pub(super) async fn watch(cluster: Arc<Cluster>) {
    loop {
        sleep(POLL_INTERVAL).await;
        if cluster.membership().is_none() {
            continue;
        }
        let Some(own) = cluster_of_one(&cluster) else { return };
        if let Some(claim) = poll_join_list(&cluster, own).await {
            return stop(cluster, own, claim).await;
        }
    }
}

/// Stops this node if it is alone in its cluster, and the greeting is from another one.
pub(super) fn on_greeting(cluster: &Arc<Cluster>, greeting: &Greeting) {
    let Ok(other) = greeting.cluster_id[..].try_into().map(ClusterId) else { return };
    if cluster.stored_id() != Some(other)
        && let Some(own) = cluster_of_one(cluster)
    {
        let claim = Claim::new(cluster, other, NodeId(greeting.to_node));
        cluster.host.tasks.spawn("claimed address", stop(Arc::clone(cluster), own, claim));
    }
}

async fn stop(cluster: Arc<Cluster>, own: ClusterId, claim: Claim) {
    claim.store(&cluster).await;
    cluster.host.tasks.fail(claim.refusal(own));
}

/// The cluster of this node, if that has no other member.
fn cluster_of_one(cluster: &Cluster) -> Option<ClusterId> {
    let membership = cluster.identity.lock().membership.clone()?;
    let is_own = |node: &NodeRecord| node.id == membership.node;
    let is_alone = match cluster.membership() {
        Some(_) => cluster.catalog.current().nodes().all(is_own),
        None => catalog::stored_nodes(&*cluster.host.engine, &membership).iter().all(is_own),
    };
    is_alone.then_some(membership.cluster.id)
}

/// The claim in the store. A start at another address deletes it.
fn stored_claim(cluster: &Cluster) -> latitude_storage::Result<Option<Claim>> {
    let (host, key) = (&cluster.host, key::node::address_claim());
    let Some(row) = host.engine.get(Column::Node, &key)? else { return Ok(None) };
    let claim = Claim::decode(&row).filter(|claim| claim.address == host.address.default);
    if claim.is_none() {
        let mut batch = Batch::new();
        batch.delete(Column::Node, key);
        host.engine.write(batch)?;
    }
    Ok(claim)
}

async fn poll_join_list(cluster: &Cluster, own: ClusterId) -> Option<Claim> {
    let host = &cluster.host;
    let poll = async |entry: &String| {
        let seeds = timeout(call_timeout(host), join_list::seeds(host, entry)).await.ok()?.ok()?;
        let calls =
            seeds.iter().map(|seed| timeout(call_timeout(host), claim_of(cluster, own, seed)));
        join_all(calls.collect::<Vec<_>>()).await.into_iter().find_map(|claim| claim.ok()?)
    };
    let claims = join_all(host.config.join.iter().map(poll).collect::<Vec<_>>()).await;
    claims.into_iter().flatten().next()
}

/// The claim of the cluster of the node at `seed`, unless that cluster is `own`.
async fn claim_of(cluster: &Cluster, own: ClusterId, seed: &Seed) -> Option<Claim> {
    let identity = seed.identify(&cluster.host).await.ok()?;
    let other = parse_id(&identity.cluster_id, "a cluster id")
        .map(ClusterId)
        .ok()
        .filter(|id| *id != own)?;
    let mut admin = AdminClient::new(seed.channel(&cluster.host).ok()?);
    let members = admin.list_nodes(v1::ListNodesRequest {}).await.ok()?.into_inner().nodes;
    let member = predecessor::find(&members, &identify(cluster))?;
    Some(Claim::new(cluster, other, NodeId(member.node)))
}

impl Claim {
    fn new(own: &Cluster, cluster: ClusterId, member: NodeId) -> Self {
        Self { cluster, member, address: own.host.address.default.clone() }
    }

    /// The reason why the cluster `own` does not serve.
    fn refusal(&self, own: ClusterId) -> String {
        let Self { cluster, member, address } = self;
        format!(
            "the store has cluster {own} of one node, but the address {address} belongs to {member} of cluster \
             {cluster}. Mount the store of {member} or correct --store. If that store is lost, start with an empty one \
             and --join. To run cluster {own}, use another address. It can return to this one once no node of cluster \
             {cluster} connects to it"
        )
    }

    /// The node stops even if this fails, and the other cluster then repeats its claim.
    async fn store(&self, cluster: &Cluster) {
        let mut batch = Batch::new();
        batch.put(Column::Node, key::node::address_claim(), self.encode());
        if cluster.host.engine.write(batch).is_ok() {
            let _ = timeout(SYNC_TIMEOUT, cluster.host.committer.durable()).await;
        }
    }

    fn encode(&self) -> Vec<u8> {
        [&self.cluster.0[..], &self.member.0.to_be_bytes(), self.address.as_bytes()].concat()
    }

    fn decode(row: &[u8]) -> Option<Self> {
        let (cluster, row) = row.split_first_chunk()?;
        let (member, address) = row.split_first_chunk()?;
        Some(Self {
            cluster: ClusterId(*cluster),
            member: NodeId(u32::from_be_bytes(*member)),
            address: String::from_utf8(address.to_vec()).ok()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_layout_of_a_claim_never_changes() {
        let claim =
            Claim { cluster: ClusterId([b'c'; 16]), member: NodeId(3), address: "db:7400".into() };
        let stored = b"cccccccccccccccc\0\0\0\x03db:7400";
        assert_eq!(key::node::address_claim(), [22]);
        assert_eq!(claim.encode(), stored);
        assert_eq!(Claim::decode(stored), Some(claim));
        assert_eq!(Claim::decode(&stored[..19]), None);
    }
}
