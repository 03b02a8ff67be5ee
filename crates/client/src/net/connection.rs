//! One connection, and the check of the node at its other end.
//!
//! An address proves nothing: behind a tunnel or a published port, the address that a node advertises may belong to
//! another node or another cluster. So a link sends `Hello` on each connection before it sends anything else. A gRPC
//! channel reconnects silently, which would skip that check. The channel of a checked connection refuses to reconnect.

use std::io;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use latitude_rpc::net::{self, Incoming, Net};
use latitude_types::{Error, NodeId, Reason, Result};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::net::addresses::Addresses;
use crate::net::transport::{Channel, Transport};

/// A connection to one address, opened by its first call. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Connection {
    channel: Channel,
    open_timeout: Duration,
    addresses: Addresses,
    traffic: net::Progress,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    /// When the last dial began.
    dialed_at: Option<Instant>,
    /// Set by the first successful dial. It has no strong references once the socket is closed.
    socket: Option<Weak<()>>,
    /// The address of that socket, if the name has several.
    chosen: Option<String>,
    /// Whether the channel tried to replace that socket.
    redialed: bool,
    /// The node at the other end, once it has passed the check.
    node: Option<NodeId>,
}

impl Connection {
    pub(crate) fn new(transport: &Transport, address: &str) -> Result<Self> {
        let (state, traffic) = (Arc::default(), net::Progress::default());
        let dialer = Dialer {
            net: Arc::clone(&transport.net),
            addresses: transport.addresses.clone(),
            state: Arc::clone(&state),
            traffic: traffic.clone(),
        };
        let channel = transport.channel(Arc::new(dialer), address)?;
        let (open_timeout, addresses) = (transport.open_timeout(), transport.addresses.clone());
        Ok(Self { channel, open_timeout, addresses, traffic, state })
    }

    pub(crate) fn channel(&self) -> Channel {
        self.channel.clone()
    }

    pub(crate) fn traffic(&self) -> &net::Progress {
        &self.traffic
    }

    /// The node at the other end, if it has passed the check.
    pub(crate) fn node(&self) -> Option<NodeId> {
        self.state.lock().node
    }

    /// Makes later connections prefer the other addresses of this one's name.
    pub(crate) fn avoid_address(&self) {
        let chosen = self.state.lock().chosen.clone();
        if let Some(address) = chosen {
            self.addresses.avoid(address);
        }
    }

    pub(crate) fn is_closed(&self) -> bool {
        let state = self.state.lock();
        match &state.socket {
            Some(socket) => state.redialed || socket.strong_count() == 0,
            // A channel suspends a dial whose call is cancelled. The next call would resume it after its timeout,
            // or after the node has closed the socket.
            None => state.dialed_at.is_some_and(|began| began.elapsed() >= self.open_timeout),
        }
    }

    /// Records the node that replied to `Hello`. Returns false if the reply may have come from an earlier
    /// socket.
    pub(crate) fn confirm(&self, node: NodeId) -> bool {
        let mut state = self.state.lock();
        if !state.redialed {
            state.node = Some(node);
        }
        state.node.is_some()
    }
}

/// The network of one [`Connection`].
struct Dialer {
    net: Arc<dyn Net>,
    addresses: Addresses,
    traffic: net::Progress,
    state: Arc<Mutex<State>>,
}

impl Net for Dialer {
    fn dial(&self, address: &str) -> BoxFuture<'static, io::Result<net::Connection>> {
        let mut state = self.state.lock();
        state.redialed = state.socket.is_some();
        // An unchecked connection may dial again, so that its call fails with the real cause, such as a TLS alert.
        if state.node.is_some() {
            let closed = io::Error::new(io::ErrorKind::NotConnected, "the connection was closed");
            return Box::pin(async move { Err(closed) });
        }
        state.dialed_at = Some(Instant::now());
        drop(state);
        let (net, addresses, address) =
            (Arc::clone(&self.net), self.addresses.clone(), address.to_owned());
        let (state, traffic) = (Arc::clone(&self.state), self.traffic.clone());
        Box::pin(async move {
            let (socket, chosen) = addresses.dial(&*net, &address).await?;
            let mut state = state.lock();
            state.socket = Some(socket.watch());
            state.chosen = chosen;
            Ok(socket.reporting_to(traffic))
        })
    }

    fn listen(&self, address: &str) -> BoxFuture<'static, io::Result<(String, Incoming)>> {
        self.net.listen(address)
    }

    fn reset_stream_duration(&self) -> Option<Duration> {
        self.net.reset_stream_duration()
    }
}

/// The cluster that a client is bound to. The first seed that replies as a cluster member sets it, and it
/// never changes.
#[derive(Clone, Default)]
pub(crate) struct OwnCluster {
    id: Arc<OnceLock<Bytes>>,
    /// The highest incarnation that a node has reported.
    incarnation: Arc<AtomicU32>,
}

impl OwnCluster {
    /// Binds the client to a seed's cluster, unless it is already bound.
    pub(crate) fn adopt(&self, id: &[u8]) {
        self.id.get_or_init(|| Bytes::copy_from_slice(id));
    }

    pub(crate) fn id(&self) -> Option<&Bytes> {
        self.id.get()
    }

    pub(crate) fn is_known(&self) -> bool {
        self.id.get().is_some()
    }

    /// Fails for a node from before a recovery that the client has seen. Lost nodes may return with a quorum.
    pub(crate) fn check_incarnation(&self, address: &str, incarnation: u32) -> Result<()> {
        if incarnation >= self.incarnation.fetch_max(incarnation, Ordering::Relaxed) {
            return Ok(());
        }
        let message = format!(
            "the node at {address} is from before the cluster's recovery: stop it, and erase its store"
        );
        Err(Error::new(Reason::Unreachable, message).with_remedy())
    }

    /// Fails if the client has a cluster, and the node at `address` belongs to another one.
    pub(crate) fn check(&self, address: &str, id: &[u8]) -> Result<()> {
        let Some(own) = self.id.get().filter(|own| own[..] != *id) else { return Ok(()) };
        let hex = |id: &[u8]| hex::encode(&id[..id.len().min(16)]);
        let (found, own) = (hex(id), hex(own));
        let message = format!(
            "the node at {address} belongs to another cluster ({found}) than this client ({own}): check the address, \
             or start a new client if the cluster was replaced"
        );
        Err(Error::new(Reason::Unreachable, message).with_remedy())
    }
}
