//! The outgoing stream to one peer for one traffic class.
//!
//! A link connects when it has a message to send, and reconnects after a pause when it breaks. Calls that were in
//! flight on it then fail. Messages on one link keep their order. A link that many ranges share
//! [gathers](crate::host::frames::gather) their messages.

use std::collections::BTreeMap;
use std::iter::successors;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, OptionFuture};
use latitude_clock::{CheckedBy, Reading};
use latitude_consensus::{Class, TransportError, transmit_time};
use latitude_probe::Mark;
use latitude_rpc::net;
use latitude_rpc::pb::peer::{self as pb, Frame, Message};
use latitude_types::{NodeId, RangeId, ReplicaId, Timestamp};
use tokio::sync::{mpsc, oneshot};
use tokio::task::yield_now;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_stream::wrappers::ReceiverStream;

use super::addresses::client;
use super::{CLOCK_REFUSED, Peers};
use crate::host::frames::gather::Sharing;
use crate::host::frames::{FRAME_BYTES_MAX, take_frame_messages};

/// The first and the longest pause before a reconnect. The pause doubles after each failure.
const RECONNECT_PAUSE: (Duration, Duration) =
    (Duration::from_millis(50), Duration::from_millis(1000));

/// A queued call.
pub(super) struct Call {
    kind: pb::MessageKind,
    range: RangeId,
    to: ReplicaId,
    body: Bytes,
    reply: oneshot::Sender<Result<Bytes, TransportError>>,
}

impl Peers {
    /// Queues a call for its node and class. The call is queued before the future is polled.
    pub(super) fn queue(
        &self,
        kind: pb::MessageKind,
        to: ReplicaId,
        range: RangeId,
        class: Class,
        body: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        let (reply, received) = oneshot::channel();
        let call = Call { kind, range, to, body, reply };
        {
            let mut queues = self.inner.queues.lock();
            let queue = queues.entry((to.node, class)).or_insert_with(|| {
                let (sender, queue) = mpsc::unbounded_channel();
                self.inner.host.tasks.spawn("peer link", self.clone().run(to.node, class, queue));
                sender
            });
            // This fails only while the node stops. Dropping the call then fails the future below.
            let _ = queue.send(call);
        }
        async move {
            received.await.unwrap_or_else(|_| Err(TransportError("the node is stopping".into())))
        }
        .boxed()
    }

    /// Runs the connection for one node and class until this node stops.
    async fn run(self, node: NodeId, class: Class, mut queue: mpsc::UnboundedReceiver<Call>) {
        let mut pause = RECONNECT_PAUSE.0;
        loop {
            let Some(first) = queue.recv().await else { return };
            let mut calls = CallsInFlight::new(class_to_wire(class));
            let connected = Instant::now();
            let error = self.run_connection(node, class, first, &mut queue, &mut calls).await;
            tracing::debug!(peer = %node, ?class, %error, "connection ended");
            calls.fail(&error);
            self.renew_channel(node);
            if connected.elapsed() > RECONNECT_PAUSE.1 {
                pause = RECONNECT_PAUSE.0;
            }
            // Calls fail immediately until the next attempt.
            let again = sleep(pause);
            tokio::pin!(again);
            loop {
                tokio::select! {
                    biased;
                    () = &mut again => break,
                    call = queue.recv() => match call {
                        Some(call) => drop(call.reply.send(Err(error.clone()))),
                        None => return,
                    },
                }
            }
            pause = (pause * 2).min(RECONNECT_PAUSE.1);
        }
    }

    /// Connects, and exchanges frames until the connection breaks. Returns the cause.
    async fn run_connection(
        &self,
        node: NodeId,
        class: Class,
        first: Call,
        queue: &mut mpsc::UnboundedReceiver<Call>,
        calls: &mut CallsInFlight,
    ) -> TransportError {
        let broken = |what: &str, error: &dyn std::fmt::Display| {
            TransportError(format!("{node}: {what}: {error}"))
        };
        calls.add(first);
        // Each class has its own connection, so that one class never queues behind another.
        let Some(address) = self.address_of(node) else {
            return TransportError(format!("{node} is not in the directory"));
        };
        let channel = match net::channel(
            Arc::clone(&self.inner.host.net),
            &address,
            self.inner.connection_timeout,
        ) {
            Ok(channel) => channel,
            Err(error) => return broken("invalid address", &error),
        };
        let (frames, outgoing) = mpsc::channel::<Frame>(8);
        if frames.send(self.greeting_frame(node, class_to_wire(class) as i32)).await.is_err() {
            return TransportError(format!(
                "{node}: the connection closed before the greeting was sent"
            ));
        }
        let mut client = client(channel);
        let opened =
            timeout(self.inner.connection_timeout, client.exchange(ReceiverStream::new(outgoing)))
                .await;
        let mut incoming = match opened {
            Ok(Ok(response)) => response.into_inner(),
            Ok(Err(status)) => {
                // The peer runs and refuses this node. Retries cannot fix that: an operator must.
                if status.code() == tonic::Code::PermissionDenied {
                    if self.inner.refusals.should_log((node, status.message().to_string())) {
                        tracing::warn!(peer = %node, address, reason = status.message(), "refused by a peer");
                    }
                    self.inner.incarnations.on_refused(node, status.message());
                }
                let reason = latitude_rpc::error_from_status(&status).message;
                if (reason.contains("certificate") || reason.contains("TLS"))
                    && self.inner.refusals.should_log((node, reason.clone()))
                {
                    tracing::warn!(peer = %node, address, reason, "cannot connect");
                }
                if nothing_listens(&status) {
                    self.update_state(node, |state| state.is_refused = true);
                }
                self.not_reached(node);
                return broken("refused", &status.message());
            }
            Err(_) => {
                self.not_reached(node);
                return TransportError(format!(
                    "{node}: no connection within {:?}",
                    self.inner.connection_timeout
                ));
            }
        };
        let sent = self.inner.host.metrics.traffic.of(class_to_wire(class));
        let mut silent_since = Instant::now();
        loop {
            let bytes = calls.gather(queue);
            let ready = !calls.unsent.is_empty();
            let held = calls.held_until(bytes, || self.state(node).round_trip);
            if ready && held.is_none() && calls.sharing.is_shared() {
                yield_now().await;
                calls.gather(queue);
            }
            // A connection with outstanding replies that receives nothing is broken, even if TCP keeps it
            // open.
            let awaits_replies = !calls.is_empty();
            let connection_timeout = self.inner.connection_timeout + transmit_time(calls.bytes);
            tokio::select! {
                biased;
                received = incoming.message() => match received {
                    Ok(Some(frame)) => {
                        silent_since = Instant::now();
                        if let Err(error) = self.on_frame(node, frame, calls).await {
                            return error;
                        }
                    }
                    Ok(None) => return TransportError(format!("{node}: the peer closed the connection")),
                    Err(status) => {
                        self.inner.incarnations.on_refused(node, status.message());
                        return broken("connection lost", &status.message());
                    }
                },
                permit = frames.reserve(), if ready && held.is_none() => match permit {
                    Ok(permit) => {
                        let messages = calls.take_frame();
                        sent.requests.inc_by(messages.len() as u64);
                        sent.frames.inc();
                        permit.send(self.frame(messages));
                    }
                    Err(_) => return TransportError(format!("{node}: the connection is closed")),
                },
                Some(()) = OptionFuture::from(held.map(sleep_until)) => {}
                call = queue.recv(), if !ready => match call {
                    Some(call) => {
                        if calls.is_empty() {
                            silent_since = Instant::now();
                        }
                        calls.add(call);
                    }
                    None => return TransportError("the node is stopping".into()),
                },
                () = sleep_until(silent_since + connection_timeout), if awaits_replies => {
                    Mark::ConnectionSilent.hit();
                    return TransportError(format!("{node}: no reply within {connection_timeout:?}"));
                }
            }
        }
    }

    /// Handles a frame of replies. The peer's clock is merged before any reply has an effect (INV-2).
    async fn on_frame(
        &self,
        node: NodeId,
        frame: Frame,
        calls: &mut CallsInFlight,
    ) -> Result<(), TransportError> {
        let reading = Reading { physical_us: frame.physical_us, clock: Timestamp(frame.clock) };
        let verdict = self.inner.host.clock.receive(reading).await;
        self.observe_refusal(node, CheckedBy::Us, verdict.is_err());
        if let Err(refusal) = verdict {
            return Err(TransportError(format!("{node}: {refusal}")));
        }
        let refused = |why: String| TransportError(format!("{node}: {why}"));
        if self.inner.catalog.current().is_gone(node) {
            return Err(refused("it has left the cluster".into()));
        }
        if let Some(greeting) = frame.greeting.as_ref().filter(|greeting| greeting.node == node.0) {
            self.inner.incarnations.on_greeting(node, greeting).await.map_err(refused)?;
            self.inner.incarnations.on_accepted(node);
        }
        self.inner.incarnations.on_frame(node, &frame).map_err(refused)?;
        self.on_reply(node);
        // The greeting is in the first frame, and must be recorded before any reply of this incarnation.
        if let Some(greeting) = frame.greeting.filter(|greeting| greeting.node == node.0) {
            self.on_greeting(node, &greeting);
            self.inner.leases.on_greeting(node, greeting.store_starts, greeting.lease_us);
        }
        for message in frame.messages {
            let refused_for_clock = message.failure.starts_with(CLOCK_REFUSED);
            self.observe_refusal(node, CheckedBy::Peer, refused_for_clock);
            calls.reply(message);
        }
        Ok(())
    }
}

/// Whether a call failed because nothing listens at the address.
fn nothing_listens(status: &tonic::Status) -> bool {
    let mut causes = successors(std::error::Error::source(status), |cause| cause.source());
    causes.any(|cause| {
        let error = cause.downcast_ref::<std::io::Error>();
        error.is_some_and(|error| error.kind() == std::io::ErrorKind::ConnectionRefused)
    })
}

fn class_to_wire(class: Class) -> pb::Class {
    match class {
        Class::Heartbeat => pb::Class::Heartbeat,
        Class::Raft => pb::Class::Raft,
        Class::Bulk => pb::Class::Bulk,
        Class::Stream => pb::Class::Stream,
    }
}

/// The calls of one connection that await replies.
struct CallsInFlight {
    next: u64,
    /// Messages that are not in a frame yet, in order.
    unsent: Vec<Message>,
    waiting: BTreeMap<u64, Waiting>,
    /// The total body length of the calls in `waiting`.
    bytes: usize,
    sharing: Sharing,
    /// The calls of the last frame, and when it was sent.
    last_frame: Option<(RangeInclusive<u64>, Instant)>,
}

/// A call that awaits its reply.
struct Waiting {
    range: RangeId,
    len: usize,
    reply: oneshot::Sender<Result<Bytes, TransportError>>,
}

impl CallsInFlight {
    fn new(class: pb::Class) -> Self {
        Self {
            next: 0,
            unsent: Vec::new(),
            waiting: BTreeMap::new(),
            bytes: 0,
            sharing: Sharing::new(class),
            last_frame: None,
        }
    }

    fn add(&mut self, call: Call) {
        let Call { kind, range, to, body, reply } = call;
        self.next += 1;
        let len = body.len();
        self.bytes += len;
        self.waiting.insert(self.next, Waiting { range, len, reply });
        self.sharing.on_request(range);
        let generation = to.generation.0;
        self.unsent.push(Message {
            call: self.next,
            range_id: range.0,
            generation,
            body,
            failure: String::new(),
            kind: kind as i32,
        });
    }

    /// Takes queued calls until they fill a frame. If the last one does not fit, it begins the next frame.
    /// Returns the total body length of the unsent calls.
    fn gather(&mut self, queue: &mut mpsc::UnboundedReceiver<Call>) -> usize {
        let mut bytes: usize = self.unsent.iter().map(|message| message.body.len()).sum();
        while bytes < FRAME_BYTES_MAX
            && let Ok(call) = queue.try_recv()
        {
            bytes += call.body.len();
            self.add(call);
        }
        bytes
    }

    /// The time until which the unsent calls wait for the replies to the last frame, if they do.
    fn held_until(
        &self,
        bytes: usize,
        round_trip: impl FnOnce() -> Option<Duration>,
    ) -> Option<Instant> {
        let (calls, sent) = self.last_frame.clone().filter(|_| !self.unsent.is_empty())?;
        let unanswered = self.waiting.range(calls).next().map(|_| sent);
        self.sharing.hold_until(bytes, unanswered, round_trip)
    }

    /// Removes the messages of the next frame from the unsent ones.
    fn take_frame(&mut self) -> Vec<Message> {
        let messages = take_frame_messages(&mut self.unsent);
        if let Some((first, last)) = messages.first().zip(messages.last()) {
            self.last_frame = Some((first.call..=last.call, Instant::now()));
        }
        messages
    }

    fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    fn reply(&mut self, message: Message) {
        // A reply to an unknown call is ignored.
        if let Some(Waiting { range, len, reply }) = self.waiting.remove(&message.call) {
            self.sharing.on_reply(range);
            self.bytes -= len;
            let result = if message.failure.is_empty() {
                Ok(message.body)
            } else {
                Err(TransportError(message.failure))
            };
            drop(reply.send(result));
        }
    }

    fn fail(self, error: &TransportError) {
        for waiting in self.waiting.into_values() {
            drop(waiting.reply.send(Err(error.clone())));
        }
    }
}

#[cfg(test)]
mod tests {
    use latitude_rpc::MESSAGE_LEN_MAX;
    use prost::Message;

    use super::*;

    fn call(range: u64, len: usize) -> Call {
        let (kind, range) = (pb::MessageKind::Unspecified, RangeId(range));
        let (to, body) = (ReplicaId::default(), Bytes::from(vec![0; len]));
        Call { kind, range, to, body, reply: oneshot::channel().0 }
    }

    #[tokio::test(start_paused = true)]
    async fn calls_of_many_ranges_wait_for_all_replies_to_the_last_frame_only() {
        let is_held =
            |calls: &CallsInFlight| calls.held_until(10, || Some(Duration::ZERO)).is_some();
        let mut calls = CallsInFlight::new(pb::Class::Raft);
        // This call never receives a reply.
        calls.add(call(9, 10));
        calls.take_frame();
        (1..=4).for_each(|range| calls.add(call(range, 10)));
        let frame = calls.take_frame();
        assert!(!is_held(&calls), "there is nothing to hold");
        calls.add(call(5, 10));
        for message in frame {
            assert!(is_held(&calls));
            calls.reply(message);
        }
        assert!(!is_held(&calls));
    }

    /// A single frame would exceed the peer's limit, and break the connection on every retry.
    #[test]
    fn queued_calls_are_split_into_frames_within_the_size_limit() {
        const LARGE: usize = 16 << 20;
        let (queue, mut waiting) = mpsc::unbounded_channel();
        for len in [10, LARGE, LARGE, 10, 10] {
            queue.send(call(4, len)).unwrap();
        }
        let mut calls = CallsInFlight::new(pb::Class::Raft);
        let mut frames = Vec::new();
        loop {
            calls.gather(&mut waiting);
            let messages = calls.take_frame();
            if messages.is_empty() {
                break;
            }
            let frame = Frame { messages, ..Frame::default() };
            assert!(frame.encoded_len() <= MESSAGE_LEN_MAX, "{} bytes", frame.encoded_len());
            frames.push(frame.messages.iter().map(|message| message.call).collect::<Vec<_>>());
        }
        assert_eq!(frames, [vec![1], vec![2], vec![3], vec![4, 5]]);
        assert_eq!(calls.waiting.len(), 5, "all calls wait for replies");
    }
}
