//! Carries forwarded commands and their replies in frames.
//!
//! ```text
//!   small command ─▶ Lane::Commands ──────┬─▶ small reply
//!   large command ─▶ Lane::LargeCommands ─┴─▶ ticket ─▶ Lane::LargeReplies ─▶ large reply
//! ```
//!
//! The sender cannot know the size of a reply. So the peer parks a large one, and returns a ticket for it. That costs
//! the large reply a round trip, and keeps it from delaying the small ones. Many replies below that size can still
//! fill the link from a distant peer. Small writes, such as lock renewals, then use `Lane::Writes`.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures::FutureExt;
use latitude_consensus::{Transport, is_large};
use latitude_rpc::pb::peer::MessageKind;
use latitude_types::{Error, NodeId, RangeId, Reason, ReplicaId};
use tokio::sync::oneshot::error::TryRecvError;
use tokio::time::sleep;

use super::Peers;
use super::calls::{Failure, PendingReply};
use super::link::Lane;

/// A longer reply is large.
const REPLY_LEN_MAX: usize = 64 << 10;

/// A forwarded command. Resolves with the encoded reply, or fails when its connection breaks.
pub(crate) struct Forwarded<'a> {
    peers: &'a Peers,
    node: NodeId,
    /// Its keyspace decides how the command and the reply are compressed.
    range: RangeId,
    reply: PendingReply,
    transit: Transit,
}

/// The large message of a forwarded command that may be in transit.
enum Transit {
    None,
    /// The reply to a ping that follows the command on its connection.
    Command(PendingReply),
    Reply,
}

/// The large replies that peers have not fetched yet.
#[derive(Default)]
pub(super) struct Parked {
    tickets: u64,
    replies: BTreeMap<Bytes, Bytes>,
}

impl Peers {
    /// Opens the link for small commands, unless it is open. Otherwise the first command for a new leader would wait
    /// two round trips for the handshakes.
    pub(super) fn prepare_forwarding(&self, node: NodeId) {
        let is_open = self.inner.links.lock().contains_key(&(node, Lane::Commands));
        if !is_open {
            drop(self.open_lane(node, Lane::Commands));
        }
    }

    /// Queues an empty ping, for which the lane connects if it must.
    pub(super) fn open_lane(&self, node: NodeId, lane: Lane) -> PendingReply {
        self.call_node(MessageKind::Ping, node, RangeId(0), lane, Bytes::new())
    }

    /// Queues an encoded command. It is not sent if the result is dropped while the command is in the queue.
    pub(crate) fn forward(
        &self,
        node: NodeId,
        range: RangeId,
        command: Bytes,
        is_write: bool,
    ) -> Forwarded<'_> {
        let lane = self.choose_lane(node, command.len(), is_write);
        let reply = self.call_node(MessageKind::Forward, node, range, lane, command);
        let transit = match lane == Lane::LargeCommands {
            true => {
                Transit::Command(self.call_node(MessageKind::Ping, node, range, lane, Bytes::new()))
            }
            false => Transit::None,
        };
        Forwarded { peers: self, node, range, reply, transit }
    }

    /// Queues a message of a transaction. It may have keys of several keyspaces, so it is not compressed.
    pub(crate) fn transaction(&self, node: NodeId, body: Bytes) -> Forwarded<'_> {
        let (range, lane) = (RangeId(0), self.choose_lane(node, body.len(), true));
        let reply = self.call_node(MessageKind::Transaction, node, range, lane, body);
        Forwarded { peers: self, node, range, reply, transit: Transit::None }
    }

    /// The kind and body of the response to a forwarded command: its encoded reply, or a ticket for it.
    pub(crate) fn reply_or_ticket(&self, reply: Bytes) -> (MessageKind, Bytes) {
        if reply.len() <= REPLY_LEN_MAX {
            return (MessageKind::Forward, reply);
        }
        // With the start number, a ticket from before a restart cannot fetch the reply to another command.
        let starts = self.inner.incarnations.starts().to_be_bytes();
        let mut parked = self.inner.parked.lock();
        parked.tickets += 1;
        let ticket = Bytes::from([&starts[..], &parked.tickets.to_be_bytes()[..]].concat());
        parked.replies.insert(ticket.clone(), reply);
        drop(parked);
        let (peers, expired) = (self.clone(), ticket.clone());
        self.inner.host.tasks.spawn("parked reply", async move {
            // One timeout each for the ticket, a new connection and the fetch.
            sleep(3 * peers.connection_timeout()).await;
            peers.take_parked(&expired);
        });
        (MessageKind::Fetch, ticket)
    }

    /// Removes a parked reply. `None` if it has expired.
    pub(crate) fn take_parked(&self, ticket: &Bytes) -> Option<Bytes> {
        self.inner.parked.lock().replies.remove(ticket)
    }

    fn choose_lane(&self, node: NodeId, bytes: usize, is_write: bool) -> Lane {
        let is_far = !self.is_near(node);
        let avoids_replies = is_far && is_write && self.receives_long_frames(node, Lane::Commands);
        let lane = if avoids_replies { Lane::Writes } else { Lane::Commands };
        let backlog = || if is_far { self.backlog_in(node, lane) } else { 0 };
        if is_large(bytes, backlog) { Lane::LargeCommands } else { lane }
    }

    fn call_node(
        &self,
        kind: MessageKind,
        node: NodeId,
        range: RangeId,
        lane: Lane,
        body: Bytes,
    ) -> PendingReply {
        self.queue_in(lane, kind, ReplicaId { node, ..ReplicaId::default() }, range, body)
    }
}

impl Forwarded<'_> {
    pub(crate) fn node(&self) -> NodeId {
        self.node
    }

    /// Whether a large command or a large reply is still crossing the network.
    pub(crate) fn is_in_transit(&mut self) -> bool {
        match &mut self.transit {
            Transit::None => false,
            Transit::Command(pong) => matches!(pong.try_recv(), Err(TryRecvError::Empty)),
            Transit::Reply => true,
        }
    }
}

impl Future for Forwarded<'_> {
    type Output = Result<Bytes, Error>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let Self { peers, node, range, reply, transit } = self.get_mut();
        loop {
            let was_executed = matches!(transit, Transit::Reply);
            let result = match ready!(reply.poll_unpin(cx)).unwrap_or_else(Failure::stopping) {
                Ok(ticket) if ticket.kind() == MessageKind::Fetch && !was_executed => {
                    *reply = peers.call_node(
                        MessageKind::Fetch,
                        *node,
                        *range,
                        Lane::LargeReplies,
                        ticket.body,
                    );
                    *transit = Transit::Reply;
                    continue;
                }
                Ok(message) => Ok(message.body),
                Err(failure) if failure.was_sent || was_executed => {
                    Err(Error::unknown(Reason::Unreachable, failure.error.0))
                }
                Err(failure) => Err(Error::new(Reason::Unreachable, failure.error.0)),
            };
            return Poll::Ready(result);
        }
    }
}
