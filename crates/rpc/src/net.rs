//! The network abstraction that gRPC runs on.
//!
//! ```text
//!   tonic client ── channel() ─┐                    ┌── Incoming ─── tonic server
//!                              ▼                    ▲
//!                        Net::dial ══ byte stream ══ Net::listen
//! ```
//!
//! Production uses TCP. A simulation substitutes its own network and runs the same code above it.

mod dial;
pub mod dns;
mod progress;

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;
use tonic::transport::server::Connected;
use tonic::transport::{Channel, Endpoint, Uri};

pub use self::dial::{STAGGER, connect, first_connected, staggered};
use self::progress::Watchdog;
pub use self::progress::{Progress, SILENCE_TIMEOUT};

/// A bidirectional byte stream.
pub trait Io: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Io for T {}

/// The authenticated identity of the side that opened a connection.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum Identity {
    /// The network does not authenticate, and every request is accepted.
    #[default]
    Unproven,
    /// The connection is encrypted, and the client presented no certificate.
    Anonymous,
    /// A client whose certificate has this name.
    Client(Arc<str>),
    /// A node of the cluster.
    Node,
}

/// A byte stream with the identity and address of the side that opened it.
pub struct Connection {
    io: Box<dyn Io>,
    opener: Identity,
    from: Arc<str>,
    alive: Arc<()>,
    progress: Progress,
    watchdog: Option<Watchdog>,
}

impl Connection {
    /// Wraps a byte stream.
    pub fn new(io: impl Io) -> Self {
        Self {
            io: Box::new(io),
            opener: Identity::default(),
            from: "".into(),
            alive: Arc::new(()),
            progress: Progress::default(),
            watchdog: None,
        }
    }

    /// Counts the received bytes in `progress`, instead of a handle of its own.
    #[must_use]
    pub fn reporting_to(self, progress: Progress) -> Self {
        Self { progress, ..self }
    }

    /// Makes reads and writes fail after the [`SILENCE_TIMEOUT`].
    #[must_use]
    pub fn closing_when_silent(self) -> Self {
        Self { watchdog: Some(Watchdog::new()), ..self }
    }

    /// Counts the [`SILENCE_TIMEOUT`] from now, for a protocol in which the other end has no pings to answer.
    pub fn excuse_silence(&mut self) {
        if let Some(watchdog) = &mut self.watchdog {
            watchdog.on_read(Instant::now());
        }
    }

    /// Sets the identity of the side that opened the connection.
    #[must_use]
    pub fn opened_by(self, opener: Identity) -> Self {
        Self { opener, ..self }
    }

    /// Sets the remote address.
    #[must_use]
    pub fn opened_from(self, address: SocketAddr) -> Self {
        Self { from: address.to_string().into(), ..self }
    }

    /// The identity of the side that opened the connection.
    pub fn opener(&self) -> &Identity {
        &self.opener
    }

    /// The remote address. Empty if the network has no addresses.
    pub fn from(&self) -> &Arc<str> {
        &self.from
    }

    /// Returns a handle that has strong references until the connection is dropped.
    pub fn watch(&self) -> Weak<()> {
        Arc::downgrade(&self.alive)
    }

    /// The bytes that the connection has received.
    pub fn progress(&self) -> &Progress {
        &self.progress
    }

    /// Fails an operation that is pending on a silent connection.
    fn unless_silent<T>(
        &mut self,
        polled: Poll<io::Result<T>>,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<T>> {
        match &mut self.watchdog {
            Some(watchdog) if polled.is_pending() => watchdog.poll_expired(cx).map(Err),
            _ => polled,
        }
    }

    fn after_write(
        &mut self,
        polled: Poll<io::Result<usize>>,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
        if let (Some(watchdog), Poll::Ready(Ok(bytes))) = (&mut self.watchdog, &polled) {
            watchdog.on_write(*bytes);
        }
        self.unless_silent(polled, cx)
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Connection")
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let polled = Pin::new(&mut self.io).poll_read(cx, buf);
        if buf.filled().len() > before {
            let now = Instant::now();
            self.progress.on_read(buf.filled().len() - before, now);
            if let Some(watchdog) = &mut self.watchdog {
                watchdog.on_read(now);
            }
        }
        self.unless_silent(polled, cx)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.io).poll_write(cx, buf);
        self.after_write(polled, cx)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.io).poll_flush(cx);
        self.unless_silent(polled, cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.io).poll_shutdown(cx);
        self.unless_silent(polled, cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.io).poll_write_vectored(cx, bufs);
        self.after_write(polled, cx)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }
}

impl Connected for Connection {
    type ConnectInfo = ();

    fn connect_info(&self) {}
}

/// Incoming connections. Ends when the listener is closed.
pub type Incoming = BoxStream<'static, io::Result<Connection>>;

/// A network that opens and accepts connections. Implemented by [`Tcp`], by TLS and by simulations.
pub trait Net: Send + Sync + 'static {
    /// Opens a connection to `host:port`.
    fn dial(&self, address: &str) -> BoxFuture<'static, io::Result<Connection>>;

    /// Opens a connection to `host:port` that passes bytes unchanged, below any encryption.
    fn dial_plain(&self, address: &str) -> BoxFuture<'static, io::Result<Connection>> {
        self.dial(address)
    }

    /// Adds this network's encryption to a plain connection, and verifies that its other end is `host:port`. Unlike
    /// [`Net::dial`], it never falls back to plaintext.
    fn secure(
        &self,
        _address: &str,
        plain: Connection,
    ) -> BoxFuture<'static, io::Result<Connection>> {
        Box::pin(async { Ok(plain) })
    }

    /// Lists the addresses behind `host:port`, which may belong to different machines. Never empty.
    fn resolve(&self, address: &str) -> BoxFuture<'static, io::Result<Vec<String>>> {
        Box::pin(std::future::ready(Ok(vec![address.to_owned()])))
    }

    /// Like [`Net::dial`], but connects only to `resolved`, a result of [`Net::resolve`] for `host:port`.
    fn dial_resolved(
        &self,
        _address: &str,
        resolved: &str,
    ) -> BoxFuture<'static, io::Result<Connection>> {
        self.dial(resolved)
    }

    /// Listens on `host:port`. Also returns the actual address, for port 0.
    fn listen(&self, address: &str) -> BoxFuture<'static, io::Result<(String, Incoming)>>;

    /// Whether connections are encrypted, so that they may carry passwords and tokens.
    fn is_encrypted(&self) -> bool {
        false
    }

    /// How long a client's HTTP/2 connection remembers a cancelled call, by the system clock. `None` keeps the
    /// library's default.
    fn reset_stream_duration(&self) -> Option<Duration> {
        None
    }

    /// Security warnings for the operator of a node that listens on `address`.
    fn warnings(&self, _address: &str) -> Vec<String> {
        Vec::new()
    }

    /// The certificates in use: this end's chain and every trusted authority.
    fn certificates(&self) -> Vec<CertificateExpiry> {
        Vec::new()
    }

    /// The common name that marks a certificate as a node's.
    fn node_name(&self) -> &str {
        NODE_NAME
    }
}

/// The default common name in the certificates of nodes.
pub const NODE_NAME: &str = "node";

/// A certificate in use, and when it expires.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CertificateExpiry {
    /// The common name of its subject.
    pub subject: String,
    /// `node`, `intermediate` or `authority`.
    pub role: &'static str,
    /// The serial number, in hexadecimal.
    pub serial: String,
    /// The end of its validity, in seconds since the Unix epoch.
    pub expires_unix_seconds: u64,
}

/// After this time without data, either end of a connection sends a ping. If the network drops all packets,
/// there is no other sign that the other end is gone.
pub const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// The HTTP/2 library closes a connection whose ping is unanswered for this long, even while data arrives. A ping
/// waits behind earlier data, so this is only a backstop: the [`SILENCE_TIMEOUT`] detects dead connections.
pub const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(600);

/// Creates a gRPC channel to `host:port` over `net`. It connects on first use, and again after the connection
/// breaks or stops responding. An attempt to connect fails after `connect_timeout`.
pub fn channel(
    net: Arc<dyn Net>,
    address: &str,
    connect_timeout: Duration,
) -> Result<Channel, http::Error> {
    lazy_channel(net, address, address, connect_timeout, None)
}

/// Like [`channel`], but connects only to `resolved`, a result of [`Net::resolve`] for `address`.
pub fn channel_resolved(
    net: Arc<dyn Net>,
    address: &str,
    resolved: &str,
    connect_timeout: Duration,
) -> Result<Channel, http::Error> {
    lazy_channel(net, address, resolved, connect_timeout, None)
}

/// Like [`channel`], and also returns the progress of the channel's connections.
pub fn channel_with_progress(
    net: Arc<dyn Net>,
    address: &str,
    connect_timeout: Duration,
) -> Result<(Channel, Progress), http::Error> {
    let progress = Progress::default();
    Ok((lazy_channel(net, address, address, connect_timeout, Some(progress.clone()))?, progress))
}

fn lazy_channel(
    net: Arc<dyn Net>,
    address: &str,
    resolved: &str,
    connect_timeout: Duration,
    progress: Option<Progress>,
) -> Result<Channel, http::Error> {
    let uri = Uri::builder().scheme("http").authority(address).path_and_query("/").build()?;
    let (address, reset_stream_duration) = (address.to_string(), net.reset_stream_duration());
    let resolved = resolved.to_string();
    let connector = tower::service_fn(move |_: Uri| {
        let (dialled, progress) = (net.dial_resolved(&address, &resolved), progress.clone());
        async move {
            let mut connection = dialled.await?.closing_when_silent();
            if let Some(progress) = progress {
                connection = connection.reporting_to(progress);
            }
            io::Result::Ok(TokioIo::new(connection))
        }
    });
    let mut endpoint = Endpoint::from(uri)
        .connect_timeout(connect_timeout)
        // Large windows, for values of megabytes over links of hundreds of milliseconds. The default of 64
        // KiB would send only 64 KiB per round trip.
        .initial_stream_window_size(16 << 20)
        .initial_connection_window_size(32 << 20)
        // A stretch or a batch of replies fits into one HTTP/2 frame, so it is sent with one system call.
        .max_frame_size(256 << 10)
        // Also pings when no call is in flight, so that the next call finds a working connection or opens a new one.
        .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT)
        .keep_alive_while_idle(true)
        .tcp_nodelay(true);
    if let Some(duration) = reset_stream_duration {
        endpoint = endpoint.http2_reset_stream_duration(duration);
    }
    Ok(endpoint.connect_with_connector_lazy(connector))
}

/// Unencrypted TCP with `TCP_NODELAY`.
#[derive(Debug, Clone, Copy, Default)]
pub struct Tcp;

impl Net for Tcp {
    fn dial(&self, address: &str) -> BoxFuture<'static, io::Result<Connection>> {
        let address = address.to_string();
        Box::pin(async move {
            let stream = connect(&address).await?;
            Ok(Connection::new(Plain { stream, is_first: true }))
        })
    }

    fn dial_plain(&self, address: &str) -> BoxFuture<'static, io::Result<Connection>> {
        let address = address.to_string();
        Box::pin(async move {
            let stream = connect(&address).await?;
            Ok(Connection::new(stream))
        })
    }

    fn resolve(&self, address: &str) -> BoxFuture<'static, io::Result<Vec<String>>> {
        let address = address.to_string();
        Box::pin(async move {
            let addresses = dns::resolve(&address).await?;
            Ok(addresses.iter().map(ToString::to_string).collect())
        })
    }

    fn listen(&self, address: &str) -> BoxFuture<'static, io::Result<(String, Incoming)>> {
        let address = address.to_string();
        Box::pin(async move {
            let listener = tokio::net::TcpListener::bind(address).await?;
            let bound = listener.local_addr()?.to_string();
            let incoming = futures::stream::unfold(listener, |listener| async move {
                let accepted = listener.accept().await.and_then(|(stream, from)| {
                    stream.set_nodelay(true)?;
                    Ok(Connection::new(stream).opened_from(from))
                });
                Some((accepted, listener))
            });
            Ok((bound, Box::pin(incoming) as Incoming))
        })
    }

    fn warnings(&self, address: &str) -> Vec<String> {
        let is_loopback = address.parse().is_ok_and(|at: SocketAddr| at.ip().is_loopback());
        let warning = format!(
            "every client that reaches {address} can read and change everything, without encryption: use --certs, or listen only in a network you trust"
        );
        if is_loopback { Vec::new() } else { vec![warning] }
    }
}

/// An outgoing connection without TLS. It detects a server that requires TLS.
struct Plain {
    stream: tokio::net::TcpStream,
    is_first: bool,
}

/// The first byte of a TLS alert, which a TLS server sends to a plaintext client.
const TLS_ALERT: u8 = 0x15;

impl AsyncRead for Plain {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buf))?;
        if std::mem::take(&mut self.is_first) && buf.filled().get(before) == Some(&TLS_ALERT) {
            let message = "the node speaks TLS: name its certificate authority (--ca)";
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::PermissionDenied, message)));
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Plain {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}
