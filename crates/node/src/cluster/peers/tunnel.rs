//! Connections to a peer through a third node, the relay.
//!
//! ```text
//!   this node ── Peer.Tunnel ──▶ relay ── plain TCP ──▶ the peer's usual port
//!   this node ═════════ TLS, HTTP/2 and greeting ═════════ the peer
//! ```
//!
//! Each tunnel has its own connection to the relay, so that lanes stay independent. This file opens tunnels, [`flow`]
//! moves their bytes, and [`budget`] limits the relay's memory.

pub(crate) mod budget;
pub(crate) mod flow;

use std::error::Error;
use std::io;
use std::iter::successors;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, ready};
use futures::{StreamExt, TryStreamExt, stream};
use latitude_rpc::net::{self, Connection, Incoming, Net};
use latitude_rpc::pb::peer::{Chunk, Class};
use latitude_types::NodeId;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};

use self::budget::Reservation;
use super::Peers;
use super::addresses::client;

/// The reason why a tunnel did not open.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, thiserror::Error)]
pub(crate) enum TunnelRefusal {
    #[error("the relay has no room for more tunnels")]
    Full,
    #[error("--detours, a home or a placement forbids this relay")]
    Forbidden,
    #[error("the relay does not reach the peer directly")]
    PeerUnreachable,
    #[error("the relay is unavailable")]
    RelayUnreachable,
}

impl TunnelRefusal {
    /// Searches an error and its sources.
    pub(crate) fn find(error: &(dyn Error + 'static)) -> Option<Self> {
        successors(Some(error), |&cause| cause.source()).find_map(|cause| {
            cause.downcast_ref::<io::Error>()?.get_ref()?.downcast_ref::<Self>().copied()
        })
    }

    fn code(self) -> Code {
        match self {
            Self::Full => Code::ResourceExhausted,
            Self::Forbidden => Code::FailedPrecondition,
            Self::PeerUnreachable => Code::NotFound,
            Self::RelayUnreachable => Code::Unavailable,
        }
    }

    fn from_code(code: Code) -> Self {
        let answers = [Self::Full, Self::Forbidden, Self::PeerUnreachable];
        answers.into_iter().find(|refusal| refusal.code() == code).unwrap_or(Self::RelayUnreachable)
    }
}

impl From<TunnelRefusal> for Status {
    fn from(refusal: TunnelRefusal) -> Self {
        Self::new(refusal.code(), refusal.to_string())
    }
}

/// The error omits its cause: a refused connection to the relay must not look like the end of the peer's process.
impl From<TunnelRefusal> for io::Error {
    fn from(refusal: TunnelRefusal) -> Self {
        Self::other(refusal)
    }
}

impl Peers {
    /// A network whose connections lead through `relay` to the node `to`. The dialled address serves only to verify
    /// that node's certificate.
    pub(crate) fn tunnel_net(&self, relay: NodeId, to: NodeId) -> Arc<dyn Net> {
        Arc::new(TunnelNet { peers: self.clone(), relay, to })
    }

    /// Reserves this node's memory for a tunnel between two other nodes. `None` if it is full.
    pub(crate) fn reserve_tunnel(&self, from: NodeId, to: NodeId) -> Option<Reservation> {
        self.inner.relay_budget.reserve((from, to))
    }

    /// The source and the target of each direction that this node relays, in ascending order.
    pub(crate) fn relayed_links(&self) -> Vec<(NodeId, NodeId)> {
        self.inner.relay_budget.directions()
    }
}

#[derive(Clone)]
struct TunnelNet {
    peers: Peers,
    relay: NodeId,
    to: NodeId,
}

impl TunnelNet {
    async fn open(self, address: String) -> io::Result<Connection> {
        let Self { peers, relay, to } = self;
        let host = &peers.inner.host;
        // The relay is always dialled directly, so tunnels form no loop.
        let relay_address = peers.address_of(relay).ok_or(TunnelRefusal::RelayUnreachable)?;
        let channel =
            net::channel(Arc::clone(&host.net), &relay_address, peers.connection_timeout())
                .map_err(|_| TunnelRefusal::RelayUnreachable)?;
        let greeting = peers.greeting_frame(relay, Class::Unspecified as i32).greeting;
        let first = Chunk { greeting, to_node: to.0, ..Chunk::default() };
        let (requests, unsent) = mpsc::channel(1);
        let outgoing = stream::iter([first]).chain(ReceiverStream::new(unsent));

        let (answer, answered) = oneshot::channel();
        let call = async move {
            let response = client(channel).tunnel(outgoing).await;
            let _ = answer.send(response.as_ref().map(|_| ()).map_err(|status| {
                tracing::debug!(%relay, peer = %to, reason = status.message(), "a tunnel did not open");
                TunnelRefusal::from_code(status.code())
            }));
            response.map(tonic::Response::into_inner)
        };
        let (plain, carry) = flow::connect(requests, stream::once(call).try_flatten().boxed());
        host.tasks.spawn("tunnel", carry);

        // The handshake starts before the relay has answered, which saves a round trip. A refusal also fails the
        // handshake, and is the better explanation.
        let secured = host.net.secure(&address, plain).await;
        answered.await.unwrap_or(Err(TunnelRefusal::RelayUnreachable))?;
        secured
    }
}

impl Net for TunnelNet {
    fn dial(&self, address: &str) -> BoxFuture<'static, io::Result<Connection>> {
        Box::pin(self.clone().open(address.to_owned()))
    }

    fn listen(&self, _address: &str) -> BoxFuture<'static, io::Result<(String, Incoming)>> {
        Box::pin(ready(Err(io::ErrorKind::Unsupported.into())))
    }

    fn is_encrypted(&self) -> bool {
        self.peers.inner.host.net.is_encrypted()
    }

    fn reset_stream_duration(&self) -> Option<Duration> {
        self.peers.inner.host.net.reset_stream_duration()
    }
}

#[cfg(test)]
mod tests {
    use super::TunnelRefusal::*;
    use super::*;

    #[test]
    fn a_refusal_survives_the_wire_and_the_errors_that_wrap_it() {
        for refusal in [Full, Forbidden, PeerUnreachable, RelayUnreachable] {
            let received = TunnelRefusal::from_code(Status::from(refusal).code());
            let wrapped = Status::from_error(Box::new(io::Error::from(received)));
            assert_eq!(TunnelRefusal::find(&wrapped), Some(refusal));
        }
    }
}
