//! The outgoing stream to one peer for one traffic class.
//!
//! A link connects when it has a message to send, and reconnects after a pause when it breaks. Calls that were in
//! flight on it then fail. Messages on one link keep their order. A link that many ranges share
//! [gathers](crate::host::frames::gather) their messages.
//!
//! A call has no timeout. A connection is broken only when it awaits replies and receives nothing, not even a part of
//! a frame. The peer sends empty frames while it receives a request or works on one.
//!
//! When the [path](super::path) changes, a link reconnects without a pause. So does the link of the pings after a
//! lasting connection, because that attempt shows whether the peer has ended.

use std::iter::successors;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, OptionFuture};
use latitude_clock::{CheckedBy, Reading};
use latitude_consensus::{Class, TransportError, transmit_time};
use latitude_probe::Mark;
use latitude_rpc::net;
use latitude_rpc::pb::peer::{self as pb, Frame};
use latitude_types::{NodeId, RangeId, ReplicaId, Timestamp};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::task::yield_now;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_stream::wrappers::ReceiverStream;

use super::addresses::client;
use super::backlog::Backlog;
use super::calls::{Call, CallsInFlight, Failure, PendingReply};
use super::path::{LaneFault, Route};
use super::transfer::Transfer;
use super::{CLOCK_REFUSED, Compressor, Decompressor, Peers};

/// The first and the longest pause before a reconnect. The pause doubles after each failure.
pub(super) const RECONNECT_PAUSE: (Duration, Duration) =
    (Duration::from_millis(50), Duration::from_millis(1000));

/// Selects one of the links to a peer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Lane {
    Class(Class),
    /// The lanes of [forwarding](super::forwarding).
    Commands,
    Writes,
    LargeCommands,
    LargeReplies,
}

impl Lane {
    fn to_wire(self) -> pb::Class {
        match self {
            Self::Class(Class::Heartbeat) => pb::Class::Heartbeat,
            Self::Class(Class::Raft | Class::LargeAppends) => pb::Class::Raft,
            Self::Class(Class::Bulk) => pb::Class::Bulk,
            Self::Class(Class::Stream) => pb::Class::Stream,
            Self::Commands | Self::Writes | Self::LargeCommands | Self::LargeReplies => {
                pb::Class::Forward
            }
        }
    }
}

/// The handle of a link's task. When it is dropped, the task finishes its calls and ends.
pub(super) struct Link {
    queue: mpsc::UnboundedSender<Call>,
    backlog: Backlog,
    transfer: Arc<Mutex<Transfer>>,
}

impl Link {
    pub(super) fn last_progress(&self) -> Option<Instant> {
        self.transfer.lock().last_progress()
    }
}

impl Peers {
    /// The bytes of a link's unanswered calls, without the small ones.
    pub(super) fn backlog_in(&self, node: NodeId, lane: Lane) -> usize {
        self.inner.links.lock().get(&(node, lane)).map_or(0, |link| link.backlog.bytes())
    }

    /// Whether replies may be queueing on a link.
    pub(super) fn receives_long_frames(&self, node: NodeId, lane: Lane) -> bool {
        let links = self.inner.links.lock();
        links.get(&(node, lane)).is_some_and(|link| link.transfer.lock().receives_long_frames())
    }

    /// Queues a call for its node and class. The call is queued before the future is polled.
    pub(super) fn queue(
        &self,
        kind: pb::MessageKind,
        to: ReplicaId,
        range: RangeId,
        class: Class,
        body: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        let reply = self.queue_in(Lane::Class(class), kind, to, range, body);
        async move {
            let result = reply.await.unwrap_or_else(Failure::stopping);
            result.map(|message| message.body).map_err(|failure| failure.error)
        }
        .boxed()
    }

    /// Queues a call, and starts the link if this is its first.
    pub(super) fn queue_in(
        &self,
        lane: Lane,
        kind: pb::MessageKind,
        to: ReplicaId,
        range: RangeId,
        body: Bytes,
    ) -> PendingReply {
        let (reply, pending) = oneshot::channel();
        let mut links = self.inner.links.lock();
        let link = links.entry((to.node, lane)).or_insert_with(|| {
            let (sender, queue) = mpsc::unbounded_channel();
            let link =
                Link { queue: sender, backlog: Backlog::default(), transfer: Arc::default() };
            let task = self.clone().run(to.node, lane, queue, Arc::clone(&link.transfer));
            self.inner.host.tasks.spawn("peer link", task);
            link
        });
        let share = link.backlog.add(body.len());
        // This fails only while the node stops. Dropping the call then fails its reply.
        let _ = link.queue.send(Call { kind, range, to, body, share, reply });
        pending
    }

    /// Makes the next commands for a node use new connections. A fault that stalls one connection usually stalls all,
    /// and a client should not wait for an idle link to detect that, or for the pause before a reconnect.
    pub(super) fn renew_forwarding(&self, node: NodeId) {
        let mut links = self.inner.links.lock();
        for lane in [Lane::Commands, Lane::Writes, Lane::LargeCommands, Lane::LargeReplies] {
            links.remove(&(node, lane));
        }
    }

    /// Runs the connections of a link, one after another.
    async fn run(
        self,
        node: NodeId,
        lane: Lane,
        mut queue: mpsc::UnboundedReceiver<Call>,
        transfer: Arc<Mutex<Transfer>>,
    ) {
        let mut pause = RECONNECT_PAUSE.0;
        loop {
            let Some(first) = queue.recv().await else { return };
            let mut calls = CallsInFlight::new(lane.to_wire());
            calls.add(first);
            let connected = Instant::now();
            let (route, class) = (self.route(node), lane.to_wire());
            let error = tokio::select! {
                biased;
                () = route.closed.cancelled() => path_changed(node),
                error = self.run_connection(node, class, &route, &mut queue, &mut calls, &transfer) => error,
            };
            tracing::debug!(peer = %node, ?lane, %error, "connection ended");
            *transfer.lock() = Transfer::default();
            if route.relay.is_some() && class == pb::Class::Heartbeat {
                self.on_lane_failed(node, &route, LaneFault::PingsLost);
            }
            if route.retired.is_cancelled() {
                calls.fail(&error);
                pause = RECONNECT_PAUSE.0;
                continue;
            }
            // The end of a replaced link is no reason to replace its successor.
            if !queue.is_closed() {
                self.renew_channel(node);
                self.renew_forwarding(node);
            }
            calls.fail(&error);
            if connected.elapsed() > RECONNECT_PAUSE.1 {
                pause = RECONNECT_PAUSE.0;
                if class == pb::Class::Heartbeat && !queue.is_closed() {
                    drop(self.open_lane(node, lane));
                    continue;
                }
            }
            // Calls fail immediately until the next attempt.
            let again = sleep(pause);
            tokio::pin!(again);
            loop {
                tokio::select! {
                    biased;
                    () = &mut again => break,
                    () = route.retired.cancelled() => break,
                    call = queue.recv() => match call {
                        Some(call) => call.refuse(&error),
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
        class: pb::Class,
        route: &Route,
        queue: &mut mpsc::UnboundedReceiver<Call>,
        calls: &mut CallsInFlight,
        transfer: &Mutex<Transfer>,
    ) -> TransportError {
        let broken = |what: &str, error: &dyn std::fmt::Display| {
            TransportError(format!("{node}: {what}: {error}"))
        };
        // Each link has its own connection, so that it never queues behind another.
        let Some(address) = self.address_of(node) else {
            return TransportError(format!("{node} is not in the directory"));
        };
        let open_timeout = self.open_timeout(route);
        let (channel, socket) =
            match net::channel_with_progress(Arc::new(route.clone()), &address, open_timeout) {
                Ok(created) => created,
                Err(error) => return broken("invalid address", &error),
            };
        *transfer.lock() = Transfer::new(socket);
        let (frames, outgoing) = mpsc::channel::<Frame>(8);
        if frames.send(self.greeting_frame(node, class as i32)).await.is_err() {
            return TransportError(format!(
                "{node}: the connection closed before the greeting was sent"
            ));
        }
        let mut client = client(channel);
        let opened = timeout(open_timeout, client.exchange(ReceiverStream::new(outgoing))).await;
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
                self.on_not_connected(node, class, route, Some(&status));
                return broken("refused", &status.message());
            }
            Err(_) => {
                self.on_not_connected(node, class, route, None);
                return TransportError(format!("{node}: no connection within {open_timeout:?}"));
            }
        };
        if class == pb::Class::Heartbeat {
            self.on_pings_connected(node, route, &address);
        }
        let sent = self.inner.host.metrics.traffic.of(class);
        let mut silent_since = Instant::now();
        // Moved only when it fires, so that a frame touches no timer.
        let mut silence_check = pin!(sleep(self.inner.connection_timeout));
        let mut is_replaced = false;
        // A call on a new path must not overtake one on this path, so it waits in the queue until this connection ends.
        // Forwarded commands have no order: their new link starts at once, and this one finishes all its calls.
        let is_ordered = class != pb::Class::Forward;
        let mut retired = pin!(route.retired.cancelled());
        let mut drained_by = None;
        let (mut compressor, mut decompressor) =
            (Compressor::for_requests(), Decompressor::default());
        while !(is_replaced && calls.is_empty()) {
            let bytes = if is_replaced { 0 } else { calls.gather(queue) };
            let ready = calls.has_unsent();
            let held = calls.held_until(bytes, || self.state(node).distance.so_far());
            if ready && held.is_none() && calls.is_shared() && !is_replaced {
                yield_now().await;
                calls.gather(queue);
            }
            // A connection with outstanding replies that receives nothing is broken, even if TCP keeps it
            // open.
            let awaits_replies = !calls.is_empty();
            tokio::select! {
                biased;
                () = &mut retired, if is_ordered && !is_replaced => {
                    is_replaced = true;
                    // The interval covers a tunnel's round trip. Only long polls and large messages take longer.
                    drained_by = Some(Instant::now() + self.inner.host.config.settings.heartbeat_interval);
                }
                Some(()) = OptionFuture::from(drained_by.map(sleep_until)) => return path_changed(node),
                received = incoming.message() => match received {
                    Ok(Some(mut frame)) => {
                        if let Err(error) = decompressor.restore(&mut frame.messages) {
                            return broken("cannot decompress a reply", &error);
                        }
                        silent_since = Instant::now();
                        transfer.lock().on_frame(&frame, silent_since);
                        if let Err(error) = self.on_frame(node, class, frame, calls).await {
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
                        let mut messages = calls.take_frame();
                        self.compress(node, class, &mut compressor, &mut messages);
                        sent.requests.inc_by(messages.len() as u64);
                        sent.frames.inc();
                        permit.send(self.frame(messages));
                    }
                    Err(_) => return TransportError(format!("{node}: the connection is closed")),
                },
                Some(()) = OptionFuture::from(held.map(sleep_until)) => {}
                call = queue.recv(), if !ready && !is_replaced => match call {
                    Some(call) => {
                        if calls.is_empty() {
                            silent_since = Instant::now();
                        }
                        calls.add(call);
                    }
                    None => is_replaced = true,
                },
                () = &mut silence_check, if awaits_replies => {
                    let progress = transfer.lock().last_progress();
                    silent_since = silent_since.max(progress.unwrap_or(silent_since));
                    // Large requests get more time, in case a report of their progress is late.
                    let limit = self.inner.connection_timeout + transmit_time(calls.bytes());
                    if silent_since.elapsed() >= limit {
                        Mark::ConnectionSilent.hit();
                        self.on_lane_failed(node, route, LaneFault::Stalled);
                        return TransportError(format!("{node}: no reply within {limit:?}"));
                    }
                    let latest = Instant::now() + self.inner.connection_timeout;
                    silence_check.as_mut().reset(latest.min(silent_since + limit));
                }
            }
        }
        TransportError(format!("{node}: the link was replaced"))
    }

    /// Records a failed connection attempt. Without a status, it has timed out.
    fn on_not_connected(
        &self,
        node: NodeId,
        class: pb::Class,
        route: &Route,
        status: Option<&tonic::Status>,
    ) {
        // The failure of a tunnel proves nothing about the peer's process or address.
        if route.relay.is_none() && !route.retired.is_cancelled() {
            self.update_state(node, |state| {
                state.is_disconnected |= status.is_some();
                state.has_empty_store = status.is_some_and(shows_empty_store);
                state.is_refused |= status.is_some_and(|status| shows_end(class, status));
            });
            self.not_reached(node);
        }
        self.on_lane_failed(node, route, LaneFault::NotConnected);
    }

    /// Handles a frame of replies. The peer's clock is merged before any reply has an effect (INV-2).
    async fn on_frame(
        &self,
        node: NodeId,
        class: pb::Class,
        frame: Frame,
        calls: &mut CallsInFlight,
    ) -> Result<(), TransportError> {
        // The reply to a forwarded command only passes through this node.
        let has_clock = class != pb::Class::Forward;
        if has_clock {
            let reading = Reading { physical_us: frame.physical_us, clock: Timestamp(frame.clock) };
            let verdict = self.inner.host.clock.receive(reading).await;
            self.observe_refusal(node, CheckedBy::Us, verdict.is_err());
            verdict.map_err(|refusal| TransportError(format!("{node}: {refusal}")))?;
        }
        let refused = |why: String| TransportError(format!("{node}: {why}"));
        if self.inner.catalog.current().is_gone(node) {
            return Err(refused("it has left the cluster".into()));
        }
        if let Some(greeting) = frame.greeting.as_ref().filter(|greeting| greeting.node == node.0) {
            self.check_release(node, greeting).map_err(TransportError)?;
            self.inner.incarnations.on_greeting(node, greeting).await.map_err(refused)?;
            self.inner.incarnations.on_accepted(node);
        }
        self.inner.incarnations.on_frame(node, &frame).map_err(refused)?;
        if has_clock {
            // A peer whose clock is refused must not count as live.
            self.on_reply(node);
        }
        // The greeting is in the first frame, and must be recorded before any reply of this incarnation.
        if let Some(greeting) = frame.greeting.filter(|greeting| greeting.node == node.0) {
            self.on_greeting(node, &greeting);
            self.inner.leases.on_greeting(node, greeting.store_starts, greeting.lease_us);
        }
        for message in frame.messages {
            if has_clock {
                let refused_for_clock = message.failure.starts_with(CLOCK_REFUSED);
                self.observe_refusal(node, CheckedBy::Peer, refused_for_clock);
            }
            calls.reply(message);
        }
        Ok(())
    }
}

fn path_changed(node: NodeId) -> TransportError {
    TransportError(format!("{node}: the path to the node has changed"))
}

/// Whether a failed connection attempt shows that the peer's process has ended. A proxy accepts the connection and then
/// resets it. That counts only if the pings have lost their connection too, and not if the peer itself has refused.
fn shows_end(class: pb::Class, status: &tonic::Status) -> bool {
    nothing_listens(status)
        || (class == pb::Class::Heartbeat && status.code() != tonic::Code::PermissionDenied)
}

/// Whether a node that belongs to no cluster has refused a connection.
fn shows_empty_store(status: &tonic::Status) -> bool {
    latitude_rpc::error_from_status(status).reason == latitude_types::Reason::NotInitialized
}

/// Whether a call failed because nothing listens at the address.
fn nothing_listens(status: &tonic::Status) -> bool {
    let mut causes = successors(std::error::Error::source(status), |cause| cause.source());
    causes.any(|cause| {
        let error = cause.downcast_ref::<std::io::Error>();
        error.is_some_and(|error| error.kind() == std::io::ErrorKind::ConnectionRefused)
    })
}
