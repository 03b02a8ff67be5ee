//! Forwards an operator's call to a range's leader, or broadcasts it if no single node has the full result.

use std::time::Duration;

use futures::future::join_all;
use latitude_directory::RangeRecord;
use latitude_rpc::pb::v1::MissingNode;
use latitude_rpc::pb::v1::admin_client::AdminClient;
use latitude_rpc::{MESSAGE_LEN_MAX, error_from_status};
use latitude_types::{Error, NodeId, Reason, ReplicaId};
use tokio::time::timeout;
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use crate::cluster::Cluster;
use crate::replica::Replicas;
use crate::replica::errors::not_leader;

/// Marks a forwarded request. Its receiver does not forward it again, so two nodes that each consider the
/// other the leader cannot loop.
const FORWARDED: &str = "latitude-passed-on";
/// How long a broadcast waits for each node.
const BROADCAST_TIMEOUT: Duration = Duration::from_secs(1);
/// How long [`call_node`] waits. Operators use it on nodes that are slow.
const NODE_TIMEOUT: Duration = Duration::from_secs(4);

/// Marks a request as forwarded.
pub(crate) fn forwarded<T>(request: T) -> Request<T> {
    let mut request = Request::new(request);
    request.metadata_mut().insert(FORWARDED, MetadataValue::from_static("1"));
    request
}

/// Whether another node forwarded this request.
pub(crate) fn is_forwarded<T>(request: &Request<T>) -> bool {
    request.metadata().contains_key(FORWARDED)
}

/// A client for another node's admin service.
pub(crate) fn admin_client(cluster: &Cluster, node: NodeId) -> Result<AdminClient<Channel>, Error> {
    let channel = cluster.peers.channel(node);
    channel.map(AdminClient::new).map_err(|error| Error::new(Reason::Unreachable, error.0))
}

fn known_leader(replicas: &Replicas, record: &RangeRecord) -> Option<ReplicaId> {
    replicas.get(record.id)?.group.leadership().leader
}

/// Forwards a call to the leader of a range that this node does not lead, unless it was already `forwarded`.
pub(crate) async fn at_leader<T, F>(
    replicas: &Replicas,
    record: &RangeRecord,
    forwarded: bool,
    call: impl Fn(NodeId) -> F,
) -> Result<T, Error>
where
    F: Future<Output = Result<T, Error>>,
{
    let (own, known) = (replicas.cluster.node()?, known_leader(replicas, record));
    let mut refusal = not_leader(record.id, known);
    let is_electing = known.is_none() && replicas.get(record.id).is_some();
    if forwarded || is_electing {
        return Err(refusal);
    }
    let cluster = &replicas.cluster;
    let mut nodes = replicas.likely_leaders(record);
    nodes.retain(|node| *node != own);
    for &node in &nodes {
        if !cluster.is_reachable(node) {
            continue;
        }
        match call(node).await {
            Err(error) if error.reason == Reason::NotLeader && !error.may_have_applied() => {
                refusal = error
            }
            result => return result,
        }
    }
    let Some(skipped) = nodes.iter().find(|node| !cluster.is_reachable(**node)) else {
        return Err(refusal);
    };
    let message =
        format!("{skipped} is unreachable, and no other node leads range {}: retry", record.id);
    Err(Error::new(Reason::Unreachable, message))
}

/// Calls another node. The error is a phrase that says why there is no reply.
pub(crate) async fn call_node<R, F>(
    cluster: &Cluster,
    node: NodeId,
    call: &impl Fn(AdminClient<Channel>) -> F,
) -> Result<R, String>
where
    F: Future<Output = Result<Response<R>, Status>>,
{
    if !cluster.is_live(node) {
        return Err("it is unreachable".into());
    }
    let admin = admin_client(cluster, node).map_err(|error| error.message)?;
    match timeout(NODE_TIMEOUT, call(admin.max_decoding_message_size(MESSAGE_LEN_MAX))).await {
        Ok(Ok(reply)) => Ok(reply.into_inner()),
        Ok(Err(status)) => Err(error_from_status(&status).message),
        Err(_) => Err("the call timed out".into()),
    }
}

/// Calls several other nodes at once. Returns their replies, and the nodes that gave none.
pub(crate) async fn call_nodes<R, F>(
    cluster: &Cluster,
    nodes: &[NodeId],
    call: impl Fn(AdminClient<Channel>) -> F,
) -> (Vec<R>, Vec<MissingNode>)
where
    F: Future<Output = Result<Response<R>, Status>>,
{
    let calls: Vec<_> = nodes.iter().map(|node| call_node(cluster, *node, &call)).collect();
    let (mut replies, mut missing) = (Vec::new(), Vec::new());
    for (result, node) in join_all(calls).await.into_iter().zip(nodes) {
        match result {
            Ok(reply) => replies.push(reply),
            Err(why) => missing.push(MissingNode { node: node.0, why }),
        }
    }
    (replies, missing)
}

/// The node that a request names, or `None` for this node and for 0.
pub(crate) fn other_node(cluster: &Cluster, node: NodeId) -> Result<Option<NodeId>, Error> {
    if node.0 == 0 || cluster.node() == Ok(node) {
        Ok(None)
    } else if cluster.other_nodes().contains(&node) {
        Ok(Some(node))
    } else {
        Err(super::invalid(format!(
            "{node} is not a node of this cluster: see `latitude admin nodes`"
        )))
    }
}

/// Calls all other live nodes. Omits those that fail or time out.
pub(crate) async fn broadcast<R, F>(
    cluster: &Cluster,
    call: impl Fn(AdminClient<Channel>) -> F,
) -> Vec<R>
where
    F: Future<Output = Result<Response<R>, Status>>,
{
    let others = cluster.other_nodes().into_iter().filter(|node| cluster.is_live(*node));
    let replies = others.filter_map(|node| {
        let admin = admin_client(cluster, node).ok()?;
        Some(timeout(BROADCAST_TIMEOUT, call(admin)))
    });
    let replies = join_all(replies.collect::<Vec<_>>()).await;
    replies.into_iter().flatten().flatten().map(Response::into_inner).collect()
}
