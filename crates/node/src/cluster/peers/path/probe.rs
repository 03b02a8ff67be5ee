//! Tests a path with pings on a connection of their own. No result changes the state of the peer.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use latitude_rpc::net::{self, Net};
use latitude_rpc::pb::peer::{Class, Frame, Message, MessageKind};
use latitude_types::NodeId;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use super::rule::QUIET_AFTER;
use crate::cluster::peers::Peers;
use crate::cluster::peers::addresses::client;
use crate::cluster::peers::ping::Padded;

const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// A connection on which the peer has answered.
pub(super) struct Probe {
    address: String,
    requests: mpsc::Sender<Frame>,
    replies: Streaming<Frame>,
}

impl Probe {
    async fn reply(&mut self) -> Result<(), Status> {
        while self.replies.message().await?.ok_or_else(closed)?.messages.is_empty() {}
        Ok(())
    }

    pub(super) async fn repeat(&mut self, ping: Frame) -> Result<(), Status> {
        self.requests.send(ping).await.map_err(|_| closed())?;
        self.reply().await
    }
}

fn closed() -> Status {
    Status::unavailable("the probe's connection is closed")
}

impl Peers {
    /// Connects, and waits for the reply to one ping. The ping travels with the greeting, which saves a round trip.
    pub(super) async fn probe(
        &self,
        net: &Arc<dyn Net>,
        peer: NodeId,
        padded: Option<Padded>,
    ) -> Result<Probe, Status> {
        let address = self.address_of(peer).ok_or_else(closed)?;
        let channel = net::channel(Arc::clone(net), &address, 2 * self.connection_timeout());
        let mut client = client(channel.map_err(|_| closed())?);
        let (requests, outgoing) = mpsc::channel(2);
        // In this class, the peer neither waits for its clock nor counts the ping as a sign of life.
        for frame in [self.greeting_frame(peer, Class::Forward as i32), self.probe_frame(padded)] {
            requests.try_send(frame).map_err(|_| closed())?;
        }
        let replies = Box::pin(client.exchange(ReceiverStream::new(outgoing))).await?.into_inner();
        let mut probe = Probe { address, requests, replies };
        probe.reply().await?;
        Ok(probe)
    }

    pub(super) fn probe_frame(&self, padded: Option<Padded>) -> Frame {
        let body =
            padded.map_or_else(Bytes::new, |kind| kind.encode(&mut *self.inner.host.random.lock()));
        self.frame(vec![Message { kind: MessageKind::Ping as i32, body, ..Message::default() }])
    }

    /// Sends padded probes on the direct path, and reports each result, until it is dropped.
    pub(super) async fn run_probes(self, peer: NodeId) {
        loop {
            let (mut sent, limit) = (Instant::now(), self.state(peer).direct_silence_limit());
            let first = self.probe(&self.inner.host.net, peer, Some(Padded::Direct));
            if let Ok(Ok(mut probe)) = timeout(2 * limit + PROBE_INTERVAL, first).await {
                let mut fastest = Duration::MAX;
                loop {
                    // The limit allows for a thin link, but not for TCP's retransmissions across a short outage.
                    fastest = fastest.min(sent.elapsed());
                    let round_trip = self.state(peer).direct_distance.so_far().unwrap_or(fastest);
                    let limit = fastest + 2 * round_trip + QUIET_AFTER;
                    self.on_probe(peer, Some(&probe.address));
                    sleep_until(sent + PROBE_INTERVAL).await;
                    sent = Instant::now();
                    let reply =
                        timeout(limit, probe.repeat(self.probe_frame(Some(Padded::Direct)))).await;
                    if !matches!(reply, Ok(Ok(()))) {
                        break;
                    }
                }
            }
            self.on_probe(peer, None);
            sleep_until(sent + PROBE_INTERVAL).await;
        }
    }
}
