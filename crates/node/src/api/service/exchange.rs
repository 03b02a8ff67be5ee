//! Serves the multiplexed stream of one peer: frames of messages arrive, and each reply leaves when it is ready.
//!
//! [`Peer::dispatch`] has one function for each message kind.

use std::fmt::Display;
use std::iter::from_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use latitude_clock::{CheckedBy, Reading};
use latitude_rpc::pb::peer::{self as pb, Frame, Message, MessageKind};
use latitude_types::{Generation, NodeId, RangeId, ReplicaId, Timestamp};
use prost::Message as _;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep};
use tonic::{Status, Streaming};

use super::forwarded;
use crate::admin::audit;
use crate::api::connections::Connection;
use crate::api::gateway::Gateway;
use crate::auth::{Auth, limiter};
use crate::cluster::incarnations;
use crate::cluster::peers::{
    CLOCK_REFUSED, Compressor, Decompressor, PART_LEN_MIN, REPORT_INTERVAL, STORE_REMOVED,
};
use crate::control::{Control, health, loads, members, retirement};
use crate::host::frames::gather::{Sharing, expects_more_replies};
use crate::host::frames::take_frame_messages;
use crate::host::tasks::spawn_detached;
use crate::kv::read::{cut, old_pages};
use crate::kv::watch::poll;
use crate::replica::{distant, idle};
use crate::streams;
use crate::streams::requests;

/// The keepalives for a bulk frame that waits for the disk. After them, the disk counts as hung.
const BULK_KEEPALIVES_MAX: u32 = 10;

/// The number of a frame's forwarded commands that one task runs. The stream's own task runs the first ones, which
/// costs least. Further tasks let one connection use every core.
const TASK_COMMANDS: usize = 32;

/// The node at the other end of a stream, with the layers that handle its messages.
pub(super) struct Peer {
    pub(super) id: NodeId,
    pub(super) class: pb::Class,
    pub(super) connection: Connection,
    pub(super) gateway: Arc<Gateway>,
    pub(super) auth: Arc<Auth>,
    pub(super) control: Arc<Control>,
}

/// The fields that a reply repeats from its request.
#[derive(Clone, Copy)]
struct Call {
    number: u64,
    kind: MessageKind,
    range: RangeId,
    generation: Generation,
}

/// The reply to a message, or the work that produces it.
enum Reply {
    Ready(Message),
    /// Polled before the next message is dispatched: the first poll takes its place in a queue.
    InOrder(BoxFuture<'static, Message>),
    Later(BoxFuture<'static, Message>),
}

impl Peer {
    /// Serves the stream until the peer closes it or is refused.
    pub(super) async fn serve(
        self: Arc<Self>,
        mut incoming: Streaming<Frame>,
        frames: mpsc::Sender<Result<Frame, Status>>,
    ) {
        let (from, class, cluster) = (self.id, self.class, &self.control.cluster);
        let mut in_flight: FuturesUnordered<BoxFuture<'static, Message>> = FuturesUnordered::new();
        let mut ready: Vec<Message> = Vec::new();
        let sent = self.control.host.metrics.traffic.of(class);
        let mut sharing = Sharing::new(class);
        let mut open = true;
        let (mut compressor, mut decompressor) =
            (Compressor::for_replies(), Decompressor::default());
        let mut last_sent = Instant::now();
        let keepalive_interval = cluster.peers.connection_timeout() / 2;
        let mut tick = pin!(sleep(REPORT_INTERVAL));
        let mut received = self.connection.activity().bytes_received();
        while open || !in_flight.is_empty() || !ready.is_empty() {
            ready.extend(from_fn(|| in_flight.next().now_or_never()?));
            // One sync completes the appends of many ranges, and their tasks reply one after another.
            let expects_more = match class {
                pb::Class::Forward => expects_more_replies(ready.len(), in_flight.len()),
                _ => !ready.is_empty() && !in_flight.is_empty() && sharing.is_shared(),
            };
            if expects_more {
                yield_now().await;
                ready.extend(from_fn(|| in_flight.next().now_or_never()?));
            }
            tokio::select! {
                biased;
                permit = frames.reserve(), if !ready.is_empty() => match permit {
                    Ok(permit) => {
                        let mut replies = take_frame_messages(&mut ready);
                        cluster.peers.compress(from, class, &mut compressor, &mut replies);
                        replies.iter().for_each(|reply| sharing.on_reply(RangeId(reply.range_id)));
                        permit.send(Ok(cluster.peers.frame(replies)));
                        sent.frames.inc();
                        last_sent = Instant::now();
                    }
                    Err(_) => return,
                },
                Some(message) = in_flight.next(), if !in_flight.is_empty() => ready.push(message),
                frame = incoming.next(), if open => match frame {
                    Some(Ok(mut frame)) => {
                        if let Err(error) = decompressor.restore(&mut frame.messages) {
                            let status = Status::invalid_argument(format!("cannot decompress a request: {error}"));
                            drop(frames.send(Err(status)).await);
                            return;
                        }
                        let checked = match cluster.catalog.current().is_gone(from) {
                            true => Err(incarnations::has_left(from)),
                            false => cluster.incarnations.on_frame(from, &frame),
                        };
                        if let Err(why) = checked {
                            drop(frames.send(Err(Status::permission_denied(why))).await);
                            return;
                        }
                        frame.messages.iter().for_each(|request| sharing.on_request(RangeId(request.range_id)));
                        let mut dispatched = pin!(self.on_frame(frame, &mut in_flight, &mut ready));
                        // On a slow disk the frame waits for the clock bound. Silence would end the connection, and
                        // the repeated part of a snapshot would wait again.
                        let mut keepalives = if class == pb::Class::Bulk { BULK_KEEPALIVES_MAX } else { 0 };
                        loop {
                            if keepalives == 0 {
                                break dispatched.await;
                            }
                            if tokio::time::timeout(keepalive_interval, &mut dispatched).await.is_ok() {
                                break;
                            }
                            drop(frames.try_send(Ok(cluster.peers.frame(Vec::new()))));
                            keepalives -= 1;
                        }
                    }
                    Some(Err(_)) | None => open = false,
                },
                // Send a keepalive while a slow request arrives, and during slow work such as installing a
                // snapshot. Otherwise the peer would time out and repeat the request.
                () = &mut tick => {
                    tick.as_mut().reset(Instant::now() + REPORT_INTERVAL);
                    let before = std::mem::replace(&mut received, self.connection.activity().bytes_received());
                    let is_receiving = received >= before + PART_LEN_MIN;
                    let silence = last_sent.elapsed();
                    let is_due = match is_receiving {
                        true => silence >= REPORT_INTERVAL / 2,
                        false => !in_flight.is_empty() && silence + REPORT_INTERVAL > keepalive_interval,
                    };
                    if !is_due {
                        continue;
                    }
                    match frames.try_send(Ok(Frame { is_receiving, ..cluster.peers.frame(Vec::new()) })) {
                        Err(TrySendError::Closed(_)) => return,
                        // A full queue needs no keepalive.
                        Err(TrySendError::Full(_)) => {}
                        Ok(()) => _ = sent.frames.inc(),
                    }
                    last_sent = Instant::now();
                }
            }
        }
    }

    /// Dispatches a frame's messages in order. A frame that is refused for its clock has no effect (INV-2).
    async fn on_frame(
        self: &Arc<Self>,
        frame: Frame,
        in_flight: &mut FuturesUnordered<BoxFuture<'static, Message>>,
        ready: &mut Vec<Message>,
    ) {
        let refusal = self.merge_clock(&frame).await.err();
        let mut commands = Vec::new();
        for message in frame.messages {
            let call = Call::of(&message);
            let reply = match &refusal {
                Some(refusal) => Reply::Ready(call.failure(refusal)),
                None => self.dispatch(call, message.body),
            };
            match reply {
                Reply::Ready(message) => ready.push(message),
                Reply::InOrder(mut work) => match futures::poll!(&mut work) {
                    Poll::Ready(message) => ready.push(message),
                    Poll::Pending => in_flight.push(work),
                },
                Reply::Later(work)
                    if matches!(
                        call.kind,
                        MessageKind::Forward | MessageKind::Transaction | MessageKind::Page
                    ) =>
                {
                    commands.push(work)
                }
                Reply::Later(work) => in_flight.push(work),
            }
        }
        spread(commands, in_flight);
    }

    /// Merges the clock of a frame. The error is the failure of its messages.
    async fn merge_clock(&self, frame: &Frame) -> Result<(), String> {
        // A forwarded command is checked like that of a client, so a node with a wrong clock can still forward.
        if self.class == pb::Class::Forward {
            return Ok(());
        }
        let Control { host, cluster, .. } = &*self.control;
        cluster.peers.on_request(self.id);
        let reading = Reading { physical_us: frame.physical_us, clock: Timestamp(frame.clock) };
        let verdict = host.clock.receive(reading).await;
        cluster.peers.observe_refusal(self.id, CheckedBy::Us, verdict.is_err());
        verdict.map(drop).map_err(|refusal| format!("{CLOCK_REFUSED}{refusal}"))
    }

    fn dispatch(self: &Arc<Self>, call: Call, body: Bytes) -> Reply {
        match call.kind {
            MessageKind::Unspecified => self.raft(call, &body),
            MessageKind::Ping => self.ping(call, &body),
            MessageKind::Close => self.close(call, body),
            MessageKind::Pull => self.pull(call, body),
            MessageKind::Nudge => self.nudge(call, body),
            MessageKind::Audit => self.audit(call, body),
            MessageKind::Member => self.member(call, body),
            MessageKind::Load => self.load(call, body),
            MessageKind::Tokens => self.tokens(call, body),
            MessageKind::Health => self.health(call, body),
            MessageKind::Changes => self.changes(call, body),
            MessageKind::Forward => self.forward(call, body),
            MessageKind::Fetch => self.fetch(call, &body),
            MessageKind::Transaction => self.transaction(call, body),
            MessageKind::Cut => self.cut(call, body),
            MessageKind::Page => self.page(call, body),
            MessageKind::Fold => self.fold(call, body),
            MessageKind::Survey => self.survey(call),
            MessageKind::Reconciled => self.reconciled(call),
            MessageKind::Idle => self.idle(call, &body),
            MessageKind::Merge => self.merge(call, body),
        }
    }

    fn forward(self: &Arc<Self>, call: Call, command: Bytes) -> Reply {
        let peer = Arc::clone(self);
        Reply::Later(Box::pin(async move {
            let Self { gateway, control, connection, .. } = &*peer;
            let reply =
                forwarded::execute(gateway, &control.kv, connection.unsent(), command).await;
            let (kind, body) = control.cluster.peers.reply_or_ticket(reply);
            Call { kind, ..call }.success(body)
        }))
    }

    fn transaction(&self, call: Call, body: Bytes) -> Reply {
        let kv = Arc::clone(&self.control.kv);
        Reply::Later(Box::pin(async move {
            match crate::kv::commit::message::on_message(&kv, &body).await {
                Ok(body) => call.success(body),
                Err(error) => call.failure(error),
            }
        }))
    }

    fn fetch(&self, call: Call, ticket: &Bytes) -> Reply {
        Reply::Ready(match self.control.cluster.peers.take_parked(ticket) {
            Some(reply) => call.success(reply),
            None => call.failure("the reply to the forwarded command was not fetched in time"),
        })
    }

    fn raft(&self, call: Call, body: &Bytes) -> Reply {
        let host = Arc::clone(&self.control.host);
        if host.is_store_removed() {
            return Reply::Ready(call.failure(STORE_REMOVED));
        }
        match self.control.replicas.registry.dispatch(self.id, call.range, call.generation, body) {
            Ok(handled) => Reply::InOrder(
                handled
                    .map(move |result| match result {
                        Ok(_) if host.is_store_removed() => call.failure(STORE_REMOVED),
                        Ok(body) => call.success(body),
                        Err(error) => call.failure(error),
                    })
                    .boxed(),
            ),
            Err(error) => Reply::Ready(call.failure(error)),
        }
    }

    fn ping(&self, call: Call, body: &Bytes) -> Reply {
        let cluster = &self.control.cluster;
        Reply::Ready(call.success(cluster.peers.on_ping(self.id, body, cluster.declines_leaders())))
    }

    fn close(&self, call: Call, body: Bytes) -> Reply {
        let generation = pb::CloseRequest::decode(body).unwrap_or_default().voter_generation;
        let voter =
            generation.map(Generation).map(|generation| ReplicaId { node: self.id, generation });
        let replicas = Arc::clone(&self.control.replicas);
        // Reads on the peer wait until it has applied the log up to the closed timestamp.
        if let Some(replica) = replicas.get(call.range) {
            replica.group.pause_batching();
        }
        Reply::Later(Box::pin(async move {
            call.outcome(distant::close_for(&replicas, call.range, voter).await)
        }))
    }

    fn idle(&self, call: Call, body: &Bytes) -> Reply {
        Reply::Ready(match idle::answer(&self.control.replicas, body) {
            Ok(answers) => call.success(answers),
            Err(error) => call.failure(error),
        })
    }

    fn pull(&self, call: Call, body: Bytes) -> Reply {
        // The stream of a copied store may lack writes, and the peer would not notice the gap.
        if let Some(why) = self.control.cluster.incarnations.unconfirmed_reason() {
            return Reply::Ready(call.failure(why));
        }
        let (control, from) = (Arc::clone(&self.control), self.id);
        match pb::Pull::decode(body) {
            Ok(pull) => Reply::InOrder(Box::pin(async move {
                let stretch = streams::serve_pull(&control.streams, from, pull).await;
                call.encoded(&streams::confine(&control.cluster.catalog.current(), from, stretch))
            })),
            Err(error) => Reply::Ready(call.failure(error)),
        }
    }

    fn nudge(&self, call: Call, body: Bytes) -> Reply {
        // A nudge that cannot be decoded counts as one without a number.
        let number = pb::Nudge::decode(body).map_or(0, |nudge| nudge.number);
        self.control.streams.on_nudge(self.id, number);
        Reply::Ready(call.success(Bytes::new()))
    }

    fn merge(&self, call: Call, body: Bytes) -> Reply {
        let kv = Arc::clone(&self.control.kv);
        Reply::Later(Box::pin(async move {
            match crate::control::messages::on_message(&kv, &body).await {
                Ok(body) => call.success(body),
                Err(error) => call.failure(error),
            }
        }))
    }

    fn reconciled(&self, call: Call) -> Reply {
        let kv = Arc::clone(&self.control.kv);
        Reply::Later(Box::pin(async move { call.outcome(retirement::report(&kv).await) }))
    }

    fn audit(&self, call: Call, body: Bytes) -> Reply {
        let replicas = Arc::clone(&self.control.replicas);
        Reply::Later(Box::pin(async move {
            call.outcome(audit::on_request(&replicas, call.range, body).await)
        }))
    }

    fn changes(&self, call: Call, body: Bytes) -> Reply {
        let kv = Arc::clone(&self.control.kv);
        Reply::Later(Box::pin(async move {
            match poll::on_message(&kv, &body).await {
                Ok(body) => call.success(body),
                Err(error) => call.failure(error),
            }
        }))
    }

    fn cut(&self, call: Call, body: Bytes) -> Reply {
        let kv = Arc::clone(&self.control.kv);
        Reply::InOrder(Box::pin(async move { call.success(cut::on_message(&kv, body).await) }))
    }

    fn page(&self, call: Call, body: Bytes) -> Reply {
        let kv = Arc::clone(&self.control.kv);
        Reply::Later(Box::pin(async move { call.success(old_pages::on_message(&kv, body).await) }))
    }

    fn fold(&self, call: Call, body: Bytes) -> Reply {
        let kv = Arc::clone(&self.control.kv);
        Reply::Later(Box::pin(async move {
            match requests::on_message(&kv.streams, &kv.replicas, call.range, &body).await {
                Ok(body) => call.success(body),
                Err(error) => call.failure(error),
            }
        }))
    }

    fn survey(&self, call: Call) -> Reply {
        let control = Arc::clone(&self.control);
        Reply::Later(Box::pin(async move {
            let health = health::of_cluster(&control, health::shared::AGE_MAX).await;
            call.outcome(health.ok_or("this node cannot judge the health of the cluster"))
        }))
    }

    fn member(&self, call: Call, body: Bytes) -> Reply {
        let question = pb::MemberQuestion::decode(body).unwrap_or_default();
        let kv = Arc::clone(&self.control.kv);
        Reply::Later(Box::pin(async move {
            call.outcome(members::status(&kv, call.range, call.generation, question).await)
        }))
    }

    fn load(&self, call: Call, body: Bytes) -> Reply {
        let request = pb::LoadRequest::decode(body).unwrap_or_default();
        Reply::Ready(call.encoded(&loads::own_report(&self.control.kv, request)))
    }

    fn tokens(&self, call: Call, body: Bytes) -> Reply {
        Reply::Ready(call.outcome(limiter::on_fetch(&self.auth, body)))
    }

    fn health(&self, call: Call, body: Bytes) -> Reply {
        let request = pb::HealthRequest::decode(body).unwrap_or_default();
        Reply::Ready(call.encoded(&health::report(&self.control.replicas, request)))
    }
}

/// Starts forwarded commands. Dropping `in_flight` also cancels those in other tasks.
fn spread(
    commands: Vec<BoxFuture<'static, Message>>,
    in_flight: &mut FuturesUnordered<BoxFuture<'static, Message>>,
) {
    let mut commands = commands.into_iter();
    let room = TASK_COMMANDS.saturating_sub(in_flight.len());
    in_flight.extend(commands.by_ref().take(room));
    while !commands.as_slice().is_empty() {
        let chunk = FuturesUnordered::new();
        for command in commands.by_ref().take(TASK_COMMANDS) {
            let (work, reply) = command.remote_handle();
            chunk.push(work);
            in_flight.push(reply.boxed());
        }
        spawn_detached("forwarded commands", chunk.collect::<()>());
    }
}

impl Call {
    fn of(message: &Message) -> Self {
        Self {
            number: message.call,
            kind: message.kind(),
            range: RangeId(message.range_id),
            generation: Generation(message.generation),
        }
    }

    fn outcome(self, result: Result<impl prost::Message, impl Display>) -> Message {
        match result {
            Ok(reply) => self.encoded(&reply),
            Err(error) => self.failure(error),
        }
    }

    fn encoded(self, reply: &impl prost::Message) -> Message {
        self.success(reply.encode_to_vec().into())
    }

    fn success(self, body: Bytes) -> Message {
        Message {
            call: self.number,
            range_id: self.range.0,
            generation: self.generation.0,
            kind: self.kind as i32,
            body,
            failure: String::new(),
            sections: Vec::new(),
        }
    }

    fn failure(self, error: impl Display) -> Message {
        Message { failure: error.to_string(), ..self.success(Bytes::new()) }
    }
}
