//! The calls and messages of other nodes.

use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, Stream, StreamExt};
use latitude_clock::{Judge, Reading};
use latitude_rpc::pb::peer::peer_server::Peer;
use latitude_rpc::pb::peer::{self as pb, Frame, Greeting, Message};
use latitude_rpc::pb::v1;
use latitude_types::{
    ClusterId, Error, Generation, KeyspaceId, NodeId, RangeId, Reason, StoreId, Timestamp,
};
use prost::Message as _;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;
use tokio::time::{Instant, sleep_until};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::data::execute;
use super::{Services, holding, status, unsent};
use crate::admin::audit;
use crate::auth::access::Principal;
use crate::auth::{Auth, limiter};
use crate::cluster::peers::CLOCK_REFUSED;
use crate::cluster::{Cluster, discovery, incarnations};
use crate::control::{Control, bootstrap, health, loads, members};
use crate::host::frames::{error_reply, first_of};
use crate::kv::meta;
use crate::replica::{catalog_sync, closed_timestamps};
use crate::streams;

#[tonic::async_trait]
impl Peer for Services {
    type ExchangeStream = Pin<Box<dyn Stream<Item = Result<Frame, Status>> + Send + 'static>>;

    async fn exchange(
        &self,
        request: Request<Streaming<Frame>>,
    ) -> Result<Response<Self::ExchangeStream>, Status> {
        let mut incoming = request.into_inner();
        let control = self.control.get().map_err(status)?;
        let hello =
            incoming.message().await?.ok_or_else(|| Status::invalid_argument("no greeting"))?;
        let greeting = hello.greeting.ok_or_else(|| Status::invalid_argument("no greeting"))?;
        let from = check_greeting(&self.cluster, &greeting)?;
        let met = self.cluster.incarnations.meet(from, &greeting).await;
        met.map_err(Status::permission_denied)?;
        self.cluster.peers.met(from, &greeting);
        let (frames, answers) = mpsc::channel(16);
        let hello = self.cluster.peers.hello(from, greeting.class);
        frames.send(Ok(hello)).await.map_err(|_| Status::internal("the connection is gone"))?;
        let serve = serve_peer(Arc::clone(&self.auth), Arc::clone(control), from, incoming, frames);
        self.host.tasks.spawn("peer connection", serve);
        Ok(Response::new(Box::pin(ReceiverStream::new(answers))))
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
        let answer = catalog_sync::answer(&self.replicas, &request.into_inner()).await;
        answer.map(Response::new).map_err(status)
    }

    async fn forward(
        &self,
        request: Request<pb::ForwardRequest>,
    ) -> Result<Response<pb::ForwardReply>, Status> {
        let held = unsent(&request)?.hold(0);
        let command = v1::Command::decode(request.into_inner().command)
            .map_err(|error| status(Error::new(Reason::Malformed, error.to_string())))?;
        let (reply, held) = if command.keyspace_id == KeyspaceId::META.0 {
            let result = match self.control.get() {
                Ok(control) => meta::execute_on_meta(&control.kv, command).await,
                Err(error) => Err(error),
            };
            (result.unwrap_or_else(|error| error_reply(&error)), held)
        } else {
            // Its client was checked where the command came in.
            execute(&self.gateway, &Principal::node(), command, held).await
        };
        Ok(holding(pb::ForwardReply { reply: reply.encode_to_vec().into() }, held))
    }
}

/// Who is at the other end, if it may be there.
fn check_greeting(cluster: &Cluster, greeting: &Greeting) -> Result<NodeId, Status> {
    let membership = cluster.membership().ok_or_else(|| status(cluster.not_joined()))?;
    let refuse = |message: String| Err(Status::permission_denied(message));
    let id = <[u8; 16]>::try_from(&greeting.cluster_id[..]).map(ClusterId).unwrap_or_default();
    if (id, greeting.cluster_incarnation) != (membership.cluster.id, membership.cluster.incarnation)
    {
        return refuse(format!("this is cluster {}, not {id}", membership.cluster));
    }
    if greeting.to_node != membership.node.0 {
        return refuse(format!("this is {}, not n{}", membership.node, greeting.to_node));
    }
    let from = NodeId(greeting.node);
    let store = <[u8; 16]>::try_from(&greeting.store_id[..]).map(StoreId).unwrap_or_default();
    // A node whose disk was emptied, or copied, is not the node it was.
    let directory = cluster.catalog.current();
    if directory.is_gone(from) {
        return refuse(incarnations::has_left(from));
    }
    if let Some(known) = directory.node(from)
        && known.store != store
    {
        return refuse(format!("{from} is bound to store {}, not {store}", known.store));
    }
    Ok(from)
}

type MessageAnswer = futures::future::BoxFuture<'static, Message>;

/// Serves one connection of another node.
async fn serve_peer(
    auth: Arc<Auth>,
    control: Arc<Control>,
    from: NodeId,
    mut incoming: Streaming<Frame>,
    frames: mpsc::Sender<Result<Frame, Status>>,
) {
    let mut in_hand: FuturesUnordered<MessageAnswer> = FuturesUnordered::new();
    let mut ready: Vec<Message> = Vec::new();
    let mut open = true;
    let mut spoke = Instant::now();
    let speaks_within = control.cluster.peers.silence_max() / 2;
    loop {
        while let Some(Some(message)) = in_hand.next().now_or_never() {
            ready.push(message);
        }
        tokio::select! {
            biased;
            permit = frames.reserve(), if !ready.is_empty() => match permit {
                Ok(permit) => {
                    permit.send(Ok(control.cluster.peers.frame(first_of(&mut ready))));
                    spoke = Instant::now();
                }
                Err(_) => return,
            },
            Some(message) = in_hand.next(), if !in_hand.is_empty() => ready.push(message),
            frame = incoming.next(), if open => match frame {
                Some(Ok(frame)) => {
                    let heard = match control.cluster.catalog.current().is_gone(from) {
                        true => Err(incarnations::has_left(from)),
                        false => control.cluster.incarnations.hear(from, &frame),
                    };
                    if let Err(why) = heard {
                        drop(frames.send(Err(Status::permission_denied(why))).await);
                        return;
                    }
                    take_frame(&auth, &control, from, frame, &mut in_hand, &mut ready).await;
                }
                Some(Err(_)) | None => open = false,
            },
            // What takes long (a snapshot is installed) is under way: a peer that hears nothing would give it up, and
            // ask for it again.
            () = sleep_until(spoke + speaks_within), if !in_hand.is_empty() => {
                match frames.try_send(Ok(control.cluster.peers.frame(Vec::new()))) {
                    Err(TrySendError::Closed(_)) => return,
                    // With so many to be sent nothing need be said.
                    Ok(()) | Err(TrySendError::Full(_)) => spoke = Instant::now(),
                }
            }
            else => return,
        }
    }
}

/// Hands a frame's messages to their replicas, in order. A frame refused for its clock has no effect at
/// all (INV-2).
async fn take_frame(
    auth: &Auth,
    control: &Arc<Control>,
    from: NodeId,
    frame: Frame,
    in_hand: &mut FuturesUnordered<MessageAnswer>,
    ready: &mut Vec<Message>,
) {
    control.cluster.peers.spoke(from);
    let reading = Reading { physical_us: frame.physical_us, clock: Timestamp(frame.clock) };
    let verdict = control.host.clock.receive(reading).await;
    control.cluster.peers.observe_refusal(from, Judge::Us, verdict.is_err());
    let refusal = verdict.err().map(|refusal| format!("{CLOCK_REFUSED}{refusal}"));
    for message in frame.messages {
        let kind = message.kind();
        let Message { call, range_id, generation, body, .. } = message;
        let answer = move |body: Bytes, failure: String| Message {
            call,
            range_id,
            generation,
            body,
            failure,
            kind: kind as i32,
        };
        if let Some(refusal) = &refusal {
            ready.push(answer(Bytes::new(), refusal.clone()));
        } else if kind == pb::MessageKind::Ping {
            ready.push(answer(control.cluster.peers.pong(!body.is_empty()), String::new()));
        } else if kind == pb::MessageKind::Load {
            ready.push(answer(loads::own(&control.kv).encode_to_vec().into(), String::new()));
        } else if kind == pb::MessageKind::Health {
            let request = pb::HealthRequest::decode(body).unwrap_or_default();
            let report = health::report(&control.replicas, request);
            ready.push(answer(report.encode_to_vec().into(), String::new()));
        } else if kind == pb::MessageKind::Tokens {
            ready.push(match limiter::answer(auth, body) {
                Ok(grant) => answer(grant.encode_to_vec().into(), String::new()),
                Err(error) => answer(Bytes::new(), error.to_string()),
            });
        } else if kind == pb::MessageKind::Nudge {
            // One of which nothing can be read is one without a number: it has no number to be answered with.
            let number = pb::Nudge::decode(body).map_or(0, |nudge| nudge.number);
            control.streams.nudged(from, number);
            ready.push(answer(Bytes::new(), String::new()));
        } else if kind == pb::MessageKind::Pull
            && let Some(why) = control.cluster.incarnations.trial()
        {
            // What this node took may be missing in its stream, and others would take the gap for silence.
            ready.push(answer(Bytes::new(), why.to_string()));
        } else if kind == pb::MessageKind::Pull {
            let streams = control.streams.clone();
            let mut served = async move {
                match pb::Pull::decode(body) {
                    Ok(pull) => {
                        let stretch = streams::serve_pull(&streams, from, pull).await;
                        answer(stretch.encode_to_vec().into(), String::new())
                    }
                    Err(error) => answer(Bytes::new(), error.to_string()),
                }
            }
            .boxed();
            // The first poll is the pull's place among those of its subscriber.
            match futures::poll!(&mut served) {
                std::task::Poll::Ready(message) => ready.push(message),
                std::task::Poll::Pending => in_hand.push(served),
            }
        } else if kind == pb::MessageKind::Close {
            // Reads at that node wait for the log up to the closed timestamp.
            if let Some(handle) = control.replicas.get(RangeId(range_id)) {
                handle.group.hurry();
            }
            let control = Arc::clone(control);
            in_hand.push(
                async move {
                    match closed_timestamps::close_here(&control.replicas, RangeId(range_id)).await
                    {
                        Ok((at, time)) => {
                            let closed =
                                pb::Closed { term: at.term, index: at.index, time: time.0 };
                            answer(closed.encode_to_vec().into(), String::new())
                        }
                        Err(error) => answer(Bytes::new(), error.to_string()),
                    }
                }
                .boxed(),
            );
        } else if kind == pb::MessageKind::Member {
            let (control, range) = (Arc::clone(control), RangeId(range_id));
            in_hand.push(
                async move {
                    match members::answer(&control.kv, range, Generation(generation)).await {
                        Ok(member) => answer(member.encode_to_vec().into(), String::new()),
                        Err(error) => answer(Bytes::new(), error),
                    }
                }
                .boxed(),
            );
        } else if kind == pb::MessageKind::Audit {
            let control = Arc::clone(control);
            in_hand.push(
                async move {
                    match audit::answer(&control.replicas, RangeId(range_id), body).await {
                        Ok(audited) => answer(audited.encode_to_vec().into(), String::new()),
                        Err(error) => answer(Bytes::new(), error.to_string()),
                    }
                }
                .boxed(),
            );
        } else {
            match control.replicas.registry.dispatch(
                from,
                RangeId(range_id),
                Generation(generation),
                &body,
            ) {
                Ok(handled) => {
                    let mut handled = async move {
                        match handled.await {
                            Ok(body) => answer(body, String::new()),
                            Err(error) => answer(Bytes::new(), error.to_string()),
                        }
                    }
                    .boxed();
                    // The first poll is the message's place in Raft's queue.
                    match futures::poll!(&mut handled) {
                        std::task::Poll::Ready(message) => ready.push(message),
                        std::task::Poll::Pending => in_hand.push(handled),
                    }
                }
                Err(error) => ready.push(answer(Bytes::new(), error.to_string())),
            }
        }
    }
}
