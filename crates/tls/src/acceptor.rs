//! Accepts connections. Handshakes run concurrently, with limits on their number and duration.
//!
//! ```text
//!   accepted ─▶ first byte ─┬─ TLS ──▶ handshake ─▶ Connection, with the peer's identity
//!                           └─ other ─▶ a short error reply, unless plaintext is allowed
//! ```

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::{AbortHandle, Aborted, BoxFuture, abortable};
use futures::stream::FuturesUnordered;
use latitude_rpc::net::{Connection, Identity};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsAcceptor;

use crate::explain::explained;
use crate::net::Inner;
use crate::stream::Stream;

/// The first byte of a TLS handshake.
const HANDSHAKE: u8 = 0x16;
/// The TLS alert `protocol_version`. The SDK recognises it as the reply of a node that requires TLS.
const ALERT: [u8; 7] = [0x15, 0x03, 0x03, 0x00, 0x02, 0x02, 70];
const HTTP: &[u8] =
    b"HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\nConnection: close\r\n\r\n\
    This node speaks TLS: use https, with its certificate authority.\n";
/// The maximum number of concurrent handshakes. A further one aborts the oldest.
const HANDSHAKES_MAX: usize = 512;
/// The time limit for a handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The time between two log lines about failed handshakes.
const WARN_INTERVAL: Duration = Duration::from_secs(60);

/// A finished handshake: its number and its connection, if it succeeded.
type Finished = (u64, Result<Option<Connection>, Aborted>);

pub(crate) struct Acceptor {
    inner: Arc<Inner>,
    listener: TcpListener,
    handshakes: FuturesUnordered<BoxFuture<'static, Finished>>,
    /// The handshakes in progress, oldest first.
    in_flight: BTreeMap<u64, AbortHandle>,
    next: u64,
    failures: Arc<Failures>,
}

impl Acceptor {
    pub(crate) fn new(inner: Arc<Inner>, listener: TcpListener) -> Self {
        Self {
            inner,
            listener,
            handshakes: FuturesUnordered::new(),
            in_flight: BTreeMap::new(),
            next: 0,
            failures: Arc::default(),
        }
    }

    /// The next connection.
    pub(crate) async fn next(&mut self) -> io::Result<Connection> {
        loop {
            tokio::select! {
                Some((number, finished)) = self.handshakes.next() => {
                    self.in_flight.remove(&number);
                    if let Ok(Some(connection)) = finished {
                        return Ok(connection);
                    }
                }
                accepted = self.listener.accept() => {
                    let (stream, from) = accepted?;
                    stream.set_nodelay(true)?;
                    self.begin(stream, from);
                }
            }
        }
    }

    fn begin(&mut self, stream: TcpStream, from: SocketAddr) {
        if self.in_flight.len() >= HANDSHAKES_MAX
            && let Some((_, oldest)) = self.in_flight.pop_first()
        {
            oldest.abort();
        }
        let (inner, failures) = (Arc::clone(&self.inner), Arc::clone(&self.failures));
        let (handshake, handle) = abortable(async move {
            let late = || io::Error::new(io::ErrorKind::TimedOut, "the TLS handshake timed out");
            let result = timeout(HANDSHAKE_TIMEOUT, authenticate(&inner, stream)).await;
            let result = result.unwrap_or_else(|_| Err(late()));
            let result = result.inspect_err(|error| failures.record(from, error)).ok().flatten();
            result.map(|connection| connection.opened_from(from))
        });
        let number = self.next;
        self.next += 1;
        self.in_flight.insert(number, handle);
        self.handshakes.push(Box::pin(async move { (number, handshake.await) }));
    }
}

/// Runs the handshake and identifies the peer. `None` if the peer closed the connection without sending a
/// byte.
async fn authenticate(inner: &Arc<Inner>, mut stream: TcpStream) -> io::Result<Option<Connection>> {
    let mut first = [0];
    if stream.peek(&mut first).await? == 0 {
        return Ok(None);
    }
    if first[0] != HANDSHAKE {
        if inner.allow_plaintext {
            return Ok(Some(Connection::new(stream)));
        }
        refuse(&mut stream, first[0]).await?;
        return Err(io::Error::new(io::ErrorKind::InvalidData, "it does not speak TLS"));
    }
    let configs = inner.reloader.configs();
    let server = configs.server.clone();
    let server = server
        .ok_or_else(|| io::Error::other("cannot accept TLS connections without a certificate"))?;
    let stream = match TlsAcceptor::from(server).accept(stream).into_fallible().await {
        Ok(stream) => stream,
        Err((error, mut stream)) => {
            close_after_reply(&mut stream).await;
            return Err(explained(error));
        }
    };
    let opener = match stream.get_ref().1.peer_certificates().and_then(<[_]>::first) {
        Some(certificate) => configs.verifier.identity(certificate).map_err(io::Error::other)?,
        None => Identity::Anonymous,
    };
    let stream = Stream::new(stream, Arc::clone(inner), None, configs);
    // Connections between nodes stay open, so that a missed renewal does not stop the cluster.
    let stream = if opener == Identity::Node { stream } else { stream.ending_at_expiry() };
    Ok(Some(Connection::new(stream).opened_by(opener)))
}

/// Rejects a plaintext client with a reply that it can decode.
async fn refuse(stream: &mut TcpStream, first: u8) -> io::Result<()> {
    // HTTP/2 begins with `PRI`. No HTTP/1 method that a node serves begins with P.
    let answer = if first == b'P' { &ALERT } else { HTTP };
    stream.write_all(answer).await?;
    close_after_reply(stream).await;
    Ok(())
}

/// Reads until the client closes. Closing a socket with unread data resets the connection, and the client would report
/// that instead of the reply.
async fn close_after_reply(stream: &mut TcpStream) {
    if stream.shutdown().await.is_err() {
        return;
    }
    let mut rest = [0; 1024];
    while timeout(Duration::from_secs(1), stream.read(&mut rest))
        .await
        .is_ok_and(|read| read.is_ok_and(|len| len > 0))
    {}
}

/// Logs at most one failed handshake a minute, and counts the others.
#[derive(Default)]
struct Failures {
    logged: std::sync::Mutex<Option<(Instant, u64)>>,
}

impl Failures {
    fn record(&self, from: SocketAddr, error: &io::Error) {
        let mut logged = self.logged.lock().expect("nothing panics while it holds the lock");
        if let Some((at, since)) = &mut *logged
            && at.elapsed() < WARN_INTERVAL
        {
            *since += 1;
            return;
        }
        let more = logged.map_or(0, |(_, since)| since);
        tracing::warn!(%from, %error, more, "a connection was refused");
        *logged = Some((Instant::now(), 0));
    }
}
