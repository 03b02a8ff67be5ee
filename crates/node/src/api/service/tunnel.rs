//! Relays a [tunnel](crate::cluster::peers::tunnel) between two other members.
//!
//! The caller names a node, never an address. This node dials only an address at which that member answers its pings
//! or probes.

use std::io;
use std::sync::Arc;

use futures::StreamExt;
use latitude_rpc::net;
use latitude_rpc::pb::peer::Chunk;
use latitude_types::NodeId;
use prometheus_client::metrics::counter::Counter;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use super::Services;
use crate::api::backpressure::Unsent;
use crate::api::connections::{Connection, Outgoing};
use crate::cluster::Cluster;
use crate::cluster::peers::TunnelRefusal;
use crate::cluster::peers::tunnel::budget::Reservation;
use crate::cluster::peers::tunnel::flow::{self, CHUNK_LEN};

type Reply = Result<Chunk, Status>;

/// The two ends of a tunnel.
pub(super) struct Tunnel {
    pub(super) cluster: Arc<Cluster>,
    pub(super) caller: Connection,
    pub(super) from: NodeId,
    pub(super) to: NodeId,
}

impl Tunnel {
    /// Checks the tunnel, connects to its target and starts to copy. Returns the chunks for the caller.
    pub(super) async fn open(
        self,
        services: &Services,
        requests: Streaming<Chunk>,
    ) -> Result<ReceiverStream<Reply>, TunnelRefusal> {
        let (host, peers) = (&services.host, &services.cluster.peers);
        self.check()?;
        let address = peers.direct_address(self.to).ok_or(TunnelRefusal::PeerUnreachable)?;
        let reservation = peers.reserve_tunnel(self.from, self.to).ok_or(TunnelRefusal::Full)?;
        let socket = services.connections.count_outgoing().ok_or(TunnelRefusal::Full)?;
        let dial = timeout(peers.connection_timeout(), host.net.dial_plain(&address));
        let Some(Ok(Ok(target))) = host.stopping.run_until_cancelled(dial).await else {
            return Err(TunnelRefusal::PeerUnreachable);
        };
        let (replies, unsent) = mpsc::channel(1);
        host.tasks
            .spawn("relayed tunnel", self.copy(requests, replies, target, reservation, socket));
        Ok(ReceiverStream::new(unsent))
    }

    /// The conditions that must hold for as long as the tunnel is open.
    fn check(&self) -> Result<(), TunnelRefusal> {
        let (cluster, from, to) = (&self.cluster, self.from, self.to);
        let own = cluster.node().map_err(|_| TunnelRefusal::RelayUnreachable)?;
        let is_peer = |node| node != own && cluster.peers.addresses_of(node).is_some();
        if !is_peer(from) || cluster.host.stopping.is_cancelled() {
            Err(TunnelRefusal::RelayUnreachable)
        } else if !is_peer(to) || to == from {
            Err(TunnelRefusal::PeerUnreachable)
        } else if !cluster.peers.may_relay(from, own, to) {
            Err(TunnelRefusal::Forbidden)
        } else {
            Ok(())
        }
    }

    async fn copy(
        self,
        requests: Streaming<Chunk>,
        replies: mpsc::Sender<Reply>,
        target: net::Connection,
        reservation: Reservation,
        _socket: Outgoing,
    ) {
        let Cluster { host, catalog, .. } = &*self.cluster;
        let relayed_bytes = &host.metrics.traffic.relayed_bytes;
        let (reader, writer) = tokio::io::split(target);
        let mut directories = catalog.watch();
        let revoked =
            async { while self.check().is_ok() && directories.changed().await.is_ok() {} };
        let reason = tokio::select! {
            biased;
            () = host.stopping.cancelled() => "this node is stopping",
            () = revoked => "the directory no longer permits it",
            () = reservation.evicted() => "its caller has too many tunnels",
            reason = flow::forward(requests.boxed(), writer, &replies, reservation, relayed_bytes) => reason,
            ended = send_back(reader, &replies, self.caller.unsent(), relayed_bytes) => match ended {
                // The caller still receives the target's last bytes.
                Ok(()) => return,
                Err(_) => "the connection to the target broke",
            },
        };
        tracing::debug!(from = %self.from, to = %self.to, reason, "closed a tunnel");
        // A caller that does not read must neither keep buffers nor delay a shutdown.
        self.caller.close();
    }
}

/// Sends the target's bytes to the caller. This direction needs no window: the relay reads only as fast as the
/// caller's connection sends.
async fn send_back(
    mut target: impl AsyncRead + Unpin,
    replies: &mpsc::Sender<Reply>,
    unsent: &Unsent,
    relayed_bytes: &Counter,
) -> io::Result<()> {
    let mut buffer = vec![0; CHUNK_LEN];
    loop {
        while unsent.held() > CHUNK_LEN {
            unsent.freed().await;
        }
        let len = target.read(&mut buffer).await?;
        if len == 0 {
            return Ok(());
        }
        let Ok(permit) = replies.reserve().await else { return Ok(()) };
        permit.send(Ok(flow::data_chunk(&buffer[..len])));
        relayed_bytes.inc_by(len as u64);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::api::backpressure::ReplyBudget;

    #[tokio::test(start_paused = true)]
    async fn a_caller_that_stops_reading_stops_the_target() {
        let unsent = Arc::new(Unsent::new(Arc::new(ReplyBudget::new(1 << 30))));
        let (replies, mut chunks) = mpsc::channel(1);
        let at_relay = Arc::clone(&unsent);
        tokio::spawn(async move {
            send_back(tokio::io::repeat(7), &replies, &at_relay, &Counter::default()).await
        });
        for _ in 0..2 {
            let mut held = Vec::new();
            while let Ok(chunk) = timeout(Duration::from_secs(1), chunks.recv()).await {
                held.push(unsent.hold(chunk.unwrap().unwrap().data.len()));
                assert!(held.len() <= 4);
            }
            assert!(!held.is_empty());
        }
    }
}
