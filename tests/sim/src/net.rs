//! The network port, implemented with turmoil. Addresses are `host:port`, and the trace records every sent
//! byte.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::future::BoxFuture;
use latitude_rpc::net::{Connection, Incoming, Net};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use turmoil::net::{TcpListener, TcpStream};

use crate::delay::DelayBuffer;
use crate::invariants::Invariants;
use crate::links::{Breaker, Direction, Half, Links};
use crate::tap::Tap;
use crate::trace::{Kind, Trace};

/// The interval at which a connection attempt into a partition is repeated, as TCP retransmits its first packet.
const DIAL_RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Identifies a connection at both its ends: the host that dialled, and its port.
pub(crate) type ConnectionId = (Arc<str>, u16);

/// The network as one host sees it.
#[derive(Clone, Debug)]
pub(crate) struct SimNet {
    host: Arc<str>,
    links: Links,
    trace: Trace,
    /// Checks the messages to other nodes.
    watch: Option<Invariants>,
    /// The only address that accepts connections, if the others refuse them.
    only: Option<String>,
}

impl SimNet {
    pub(crate) fn new(host: Arc<str>, links: Links, trace: Trace) -> Self {
        Self { host, links, trace, watch: None, only: None }
    }

    /// The network of a client that reaches only this address.
    pub(crate) fn only_to(self, address: String) -> Self {
        Self { only: Some(address), ..self }
    }

    /// The network as a node sees it: its messages to other nodes are checked.
    pub(crate) fn of_node(self, invariants: Invariants) -> Self {
        Self { watch: Some(invariants), ..self }
    }

    /// Connects. turmoil refuses a connection into a partition at once; here the attempt lasts until the
    /// partition ends or the caller gives up.
    async fn connect(self, address: String) -> io::Result<Connection> {
        if self.only.as_ref().is_some_and(|only| *only != address) {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        let peer: Arc<str> = address.as_str().into();
        let name = host_of(&address);
        while self.links.has_firewall(&self.host, name) {
            tokio::time::sleep(DIAL_RETRY_INTERVAL).await;
        }
        if let Some(round_trip) = self.links.refuses_after(&self.host, name) {
            tokio::time::sleep(round_trip).await;
            return Err(io::ErrorKind::ConnectionReset.into());
        }
        loop {
            self.trace.record(Kind::Dialled, &self.host, &peer, b"");
            match TcpStream::connect(address.clone()).await {
                Ok(stream) => {
                    let port = stream.local_addr()?.port();
                    let wire = (Arc::clone(&self.host), port);
                    return Ok(self.connection(stream, peer, wire));
                }
                Err(_) if self.is_cut_off(name) => tokio::time::sleep(DIAL_RETRY_INTERVAL).await,
                Err(error) => return Err(error),
            }
        }
    }

    fn is_cut_off(&self, name: &str) -> bool {
        self.links.is_cut(&self.host, name) || self.links.is_cut(name, &self.host)
    }

    fn connection(&self, stream: TcpStream, peer: Arc<str>, wire: ConnectionId) -> Connection {
        let (host, from): (_, Arc<str>) = (Arc::clone(&self.host), host_of(&peer).into());
        let breaker = self.links.connected(&host, &from);
        let watch = self.watch.clone().filter(|_| from.starts_with("node-"));
        let tap = watch.map(|watch| (Tap::default(), watch));
        let direction = (from, Arc::clone(&host));
        let (links, trace) = (self.links.clone(), self.trace.clone());
        Connection::new(Stream {
            stream,
            breaker,
            links,
            direction,
            delayed: DelayBuffer::default(),
            is_stalled: false,
            host,
            peer,
            trace,
            wire,
            tap,
        })
    }
}

impl Net for SimNet {
    fn dial(&self, address: &str) -> BoxFuture<'static, io::Result<Connection>> {
        Box::pin(self.clone().connect(address.to_string()))
    }

    /// The name `a+b` has the addresses of both hosts. A host's own comes first, as in the C library.
    fn resolve(&self, address: &str) -> BoxFuture<'static, io::Result<Vec<String>>> {
        let (name, port) = address.split_at(host_of(address).len());
        let mut addresses: Vec<_> = name.split('+').map(|host| format!("{host}{port}")).collect();
        addresses.sort_by_key(|address| host_of(address) != &*self.host);
        Box::pin(async { Ok(addresses) })
    }

    fn listen(&self, address: &str) -> BoxFuture<'static, io::Result<(String, Incoming)>> {
        let (net, address) = (self.clone(), address.to_string());
        Box::pin(async move {
            let port = address.rsplit(':').next().unwrap_or_default();
            let listener = TcpListener::bind(format!("0.0.0.0:{port}")).await?;
            let incoming = futures::stream::unfold((listener, net), |(listener, net)| async move {
                let accepted = listener
                    .accept()
                    .await
                    .map(|(stream, from)| net.accept(stream, from).opened_from(from));
                Some((accepted, (listener, net)))
            });
            Ok((address, Box::pin(incoming) as Incoming))
        })
    }

    /// Unlimited. When HTTP/2 forgets a cancelled call, it reorders the other calls of the connection. The system
    /// clock would then decide which of them fails first when the connection breaks.
    fn reset_stream_duration(&self) -> Option<Duration> {
        Some(Duration::MAX)
    }
}

impl SimNet {
    fn accept(&self, stream: TcpStream, from: SocketAddr) -> Connection {
        let name = turmoil::reverse_lookup(from.ip()).unwrap_or_else(|| from.ip().to_string());
        let peer: Arc<str> = format!("{name}:{}", from.port()).into();
        self.trace.record(Kind::Accepted, &self.host, &peer, b"");
        self.connection(stream, peer, (name.into(), from.port()))
    }
}

/// The host of an address.
fn host_of(address: &str) -> &str {
    address.split(':').next().unwrap_or_default()
}

/// A connection whose sent bytes are in the trace, and which can be reset.
struct Stream {
    stream: TcpStream,
    breaker: Arc<Breaker>,
    links: Links,
    /// The incoming direction.
    direction: Direction,
    /// Received bytes that are still delayed.
    delayed: DelayBuffer,
    /// Whether a sent packet was too large. TCP delivers nothing that follows it.
    is_stalled: bool,
    host: Arc<str>,
    peer: Arc<str>,
    trace: Trace,
    wire: ConnectionId,
    /// Decodes the messages of one node to another for the invariants.
    tap: Option<(Tap, Invariants)>,
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { stream, breaker, links, direction, delayed, tap, .. } = self.get_mut();
        breaker.guard(Half::Read, cx, |cx| {
            let lane_delay = tap
                .as_ref()
                .and_then(|(tap, _)| links.lane_delay_of(direction, tap.lane.as_ref()?.class));
            let delay = links.delay_of(direction) + lane_delay.unwrap_or_default();
            delayed.byte_time = links.byte_time_of(direction);
            if delay.is_zero() && delayed.byte_time.is_zero() && delayed.is_empty() {
                return Pin::new(stream).poll_read(cx, buf);
            }
            delayed.poll_read(cx, buf, delay, || links.is_held(&direction.0, &direction.1), stream)
        })
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let Self {
            stream,
            breaker,
            host,
            peer,
            trace,
            direction,
            wire,
            tap,
            links,
            is_stalled,
            ..
        } = self.get_mut();
        *is_stalled |= links.drops(direction, buf.len());
        if *is_stalled {
            return breaker.guard(Half::Write, cx, |_| Poll::Ready(Ok(buf.len())));
        }
        let sent =
            ready!(breaker.guard(Half::Write, cx, |cx| Pin::new(stream).poll_write(cx, buf)))?;
        trace.record(Kind::Sent, host, peer, &buf[..sent]);
        if let Some((tap, watch)) = tap {
            links.inspect(&buf[..sent]);
            links.count_node_bytes(sent);
            for message in tap.sent(&buf[..sent]) {
                let sender = tap.lane.as_ref().map_or(&*host, |lane| &lane.sender);
                watch.on_message(sender, &direction.0, wire, &message);
            }
        }
        Poll::Ready(Ok(sent))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { stream, breaker, .. } = self.get_mut();
        breaker.guard(Half::Write, cx, |cx| Pin::new(stream).poll_flush(cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { stream, breaker, .. } = self.get_mut();
        breaker.guard(Half::Write, cx, |cx| Pin::new(stream).poll_shutdown(cx))
    }
}
