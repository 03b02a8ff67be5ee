//! The gRPC service for other nodes.

use std::cmp::Ordering;
use std::pin::Pin;
use std::sync::Arc;

use futures::Stream;
use latitude_rpc::pb::peer::peer_server::Peer;
use latitude_rpc::pb::peer::{self as pb, Frame, Greeting};
use latitude_types::{ClusterId, Error, NodeId, Reason, StoreId};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::tunnel::Tunnel;
use super::{Services, connection, exchange, forwarded, status, unsent};
use crate::cluster::{Cluster, discovery, incarnations};
use crate::control::bootstrap;
use crate::replica::catalog_sync;

#[tonic::async_trait]
impl Peer for Services {
    type ExchangeStream = Pin<Box<dyn Stream<Item = Result<Frame, Status>> + Send + 'static>>;

    async fn exchange(
        &self,
        request: Request<Streaming<Frame>>,
    ) -> Result<Response<Self::ExchangeStream>, Status> {
        let connection = connection(&request)?.clone();
        let mut incoming = request.into_inner();
        let hello =
            incoming.message().await?.ok_or_else(|| Status::invalid_argument("no greeting"))?;
        let greeting = hello.greeting.ok_or_else(|| Status::invalid_argument("no greeting"))?;
        self.bootstrap.check_has_cluster(&greeting).map_err(status)?;
        let control = self.control.get().map_err(status)?;
        let from = check_greeting(&self.cluster, &greeting)?;
        let met = self.cluster.incarnations.on_greeting(from, &greeting).await;
        met.map_err(Status::permission_denied)?;
        self.cluster.peers.on_greeting(from, &greeting);
        let (frames, replies) = mpsc::channel(16);
        let hello = self.cluster.peers.greeting_frame(from, greeting.class);
        frames.send(Ok(hello)).await.map_err(|_| Status::internal("the connection is closed"))?;
        let peer = Arc::new(exchange::Peer {
            id: from,
            class: greeting.class(),
            connection,
            auth: Arc::clone(&self.auth),
            control: Arc::clone(control),
            gateway: Arc::clone(&self.gateway),
        });
        self.host.tasks.spawn("peer connection", peer.serve(incoming, frames));
        Ok(Response::new(Box::pin(ReceiverStream::new(replies))))
    }

    type TunnelStream = ReceiverStream<Result<pb::Chunk, Status>>;

    async fn tunnel(
        &self,
        request: Request<Streaming<pb::Chunk>>,
    ) -> Result<Response<Self::TunnelStream>, Status> {
        let caller = connection(&request)?.clone();
        let mut chunks = request.into_inner();
        let first = chunks.message().await?.unwrap_or_default();
        let greeting = first.greeting.ok_or_else(|| Status::invalid_argument("no greeting"))?;
        // Other codes have their own meanings in this call.
        let from = check_greeting(&self.cluster, &greeting)
            .map_err(|refusal| Status::permission_denied(refusal.message()))?;
        let tunnel =
            Tunnel { cluster: Arc::clone(&self.cluster), caller, from, to: NodeId(first.to_node) };
        Ok(Response::new(tunnel.open(self, chunks).await?))
    }

    async fn identify(
        &self,
        _request: Request<pb::IdentifyRequest>,
    ) -> Result<Response<pb::IdentifyReply>, Status> {
        Ok(Response::new(discovery::identify(&self.cluster)))
    }

    async fn adopt(
        &self,
        request: Request<pb::AdoptRequest>,
    ) -> Result<Response<pb::AdoptReply>, Status> {
        bootstrap::adopt(&self.bootstrap, &request.into_inner()).await.map_err(status)?;
        Ok(Response::new(pb::AdoptReply {}))
    }

    async fn join(
        &self,
        request: Request<pb::JoinRequest>,
    ) -> Result<Response<pb::JoinReply>, Status> {
        let control = self.control.get().map_err(status)?;
        bootstrap::admit(&control.kv, &request.into_inner())
            .await
            .map(Response::new)
            .map_err(status)
    }

    async fn directory(
        &self,
        request: Request<pb::DirectoryRequest>,
    ) -> Result<Response<pb::DirectoryReply>, Status> {
        check_incarnation(&self.cluster, request.get_ref().cluster_incarnation)?;
        let answer = catalog_sync::serve_directory(&self.replicas, &request.into_inner()).await;
        answer.map(Response::new).map_err(status)
    }

    /// Only 0.6.0 makes this call, until it has loaded its directory.
    async fn forward(
        &self,
        request: Request<pb::ForwardRequest>,
    ) -> Result<Response<pb::ForwardReply>, Status> {
        check_incarnation(&self.cluster, request.get_ref().cluster_incarnation)?;
        let (unsent, command) = (unsent(&request)?, request.into_inner().command);
        let control = self.joined().await?;
        let reply = forwarded::execute(&self.gateway, &control.kv, &unsent, command).await;
        Ok(Response::new(pb::ForwardReply { reply }))
    }
}

/// Refuses a peer from before or after a recovery. The two have different histories.
fn check_incarnation(cluster: &Cluster, of_peer: u32) -> Result<(), Status> {
    let message = match cluster.id().map(|own| of_peer.max(1).cmp(&own.incarnation)) {
        None | Some(Ordering::Equal) => return Ok(()),
        Some(Ordering::Less) => {
            "the cluster was recovered, and the caller has not applied that plan"
        }
        Some(Ordering::Greater) => {
            "the cluster was recovered, and this node has not applied that plan"
        }
    };
    let message = format!(
        "{message}: start a survivor with --recover, and run `latitude recover apply` again"
    );
    Err(status(Error::new(Reason::Unreachable, message)))
}

/// Validates a peer's greeting and returns its node id.
fn check_greeting(cluster: &Cluster, greeting: &Greeting) -> Result<NodeId, Status> {
    let membership = cluster.membership().ok_or_else(|| status(cluster.not_joined()))?;
    let refuse = |message: String| Err(Status::permission_denied(message));
    let id = <[u8; 16]>::try_from(&greeting.cluster_id[..]).map(ClusterId).unwrap_or_default();
    if id != membership.cluster.id {
        return refuse(format!("this is cluster {}, not {id}", membership.cluster));
    }
    if greeting.to_node != membership.node.0 {
        return refuse(format!("this is {}, not n{}", membership.node, greeting.to_node));
    }
    let from = NodeId(greeting.node);
    let store = <[u8; 16]>::try_from(&greeting.store_id[..]).map(StoreId).unwrap_or_default();
    // A node id is bound to one store. A node with an erased or replaced disk must not reuse it.
    let directory = cluster.catalog.current();
    // A directory that is loaded from the store omits the nodes that are gone.
    let was_lost = greeting.cluster_incarnation < membership.cluster.incarnation
        && directory.node(from).is_none();
    if directory.is_gone(from) || was_lost {
        return refuse(incarnations::has_left(from));
    }
    check_incarnation(cluster, greeting.cluster_incarnation)?;
    if let Some(known) = directory.node(from)
        && known.store != store
    {
        return refuse(format!("{from} is bound to store {}, not {store}", known.store));
    }
    cluster.peers.check_release(from, greeting).map_err(Status::permission_denied)?;
    Ok(from)
}
