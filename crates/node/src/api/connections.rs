//! Inbound connections: their limit, eviction and idle timeout.
//!
//! ```text
//!   listener ─▶ accepted ─▶ GuardedIo ─▶ gRPC ─▶ first request: a slot
//!                  │           └─ idle for too long, or evicted: closed
//!                  └─ at the limit: the oldest connection without a slot is evicted
//! ```
//!
//! Each connection uses a file descriptor, and the store fails without descriptors, so connections are
//! limited. Some slots are reserved for peers, so that clients cannot cut the node off from its cluster.
//! Operators and probes need no slot.

mod activity;
mod gather;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::BoxStream;
use futures::task::AtomicWaker;
use latitude_rpc::net::{self, Incoming, Progress};
use latitude_types::{Error, Reason};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep};

pub(crate) use self::activity::Activity;
pub(crate) use self::gather::GatheringIo;
use crate::api::backpressure::{ReplyBudget, Unsent};
use crate::api::watches::Watches;
use crate::auth::access::Remote;

/// One in this many slots is reserved for peers.
const PEERS_SHARE: usize = 4;
/// The pause after a failed `accept`.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// How often to check for connections that do not read their replies.
pub(crate) const STUCK_INTERVAL: Duration = Duration::from_secs(5);
/// The minimum time between two warnings about the connection limit.
const WARN_INTERVAL: Duration = Duration::from_secs(60);
/// A connection with this many watches gathers its small writes. With fewer, the extra poll of its task gains nothing.
const GATHERING_WATCHES_MIN: usize = 4;

/// The kind of sender, derived from the request's path.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Caller {
    Peer,
    Client,
    /// An operator, a probe or an anonymous client.
    Other,
}

/// The connections to this node.
pub(crate) struct Connections {
    /// The most there may be.
    open_max: usize,
    client_slots: Arc<Semaphore>,
    budget: Arc<ReplyBudget>,
    pub(crate) watches: Arc<Watches>,
    open: Mutex<Open>,
}

#[derive(Default)]
struct Open {
    next: u64,
    by_number: BTreeMap<u64, Connection>,
    without_slot: BTreeSet<u64>,
    /// The number of connections to the targets of tunnels.
    outgoing: usize,
    warned: Option<Instant>,
}

impl Open {
    fn count(&self) -> usize {
        self.by_number.len() + self.outgoing
    }
}

/// Counts a connection to the target of a tunnel until it is dropped.
pub(super) struct Outgoing(Arc<Connections>);

impl Drop for Outgoing {
    fn drop(&mut self) {
        self.0.open.lock().outgoing -= 1;
    }
}

/// The handle through which request handlers access their connection.
#[derive(Clone)]
pub(crate) struct Connection(Arc<State>);

struct State {
    number: u64,
    remote: Remote,
    /// Set by the first request that needs a slot. Only a client's slot holds a permit.
    slot: OnceLock<Option<OwnedSemaphorePermit>>,
    unsent: Arc<Unsent>,
    activity: Activity,
    progress: Progress,
    /// Whether the connection must end.
    closed: AtomicBool,
    /// Whether the client uses HTTP/1, and so is silent while it waits for a response.
    has_no_pings: AtomicBool,
    /// The number of open watches. It changes only under the lock of [`Watches`].
    watches: AtomicUsize,
    reader: AtomicWaker,
}

impl Connection {
    pub(super) fn new(
        number: u64,
        remote: Remote,
        progress: Progress,
        budget: &Arc<ReplyBudget>,
    ) -> Self {
        Self(Arc::new(State {
            number,
            remote,
            slot: OnceLock::new(),
            unsent: Arc::new(Unsent::new(Arc::clone(budget))),
            activity: Activity::default(),
            progress,
            closed: AtomicBool::new(false),
            has_no_pings: AtomicBool::new(false),
            watches: AtomicUsize::new(0),
            reader: AtomicWaker::new(),
        }))
    }

    /// Unique among the connections to this node.
    pub(super) fn number(&self) -> u64 {
        self.0.number
    }

    /// The connection's unsent replies.
    pub(crate) fn unsent(&self) -> &Arc<Unsent> {
        &self.0.unsent
    }

    pub(crate) fn activity(&self) -> &Activity {
        &self.0.activity
    }

    /// The remote end.
    pub(crate) fn remote(&self) -> &Remote {
        &self.0.remote
    }

    /// Keeps a silent connection open for as long as it accepts bytes. The HTTP library still closes an idle one.
    pub(super) fn expect_no_pings(&self) {
        self.0.has_no_pings.store(true, Ordering::Relaxed);
    }

    pub(super) fn watches(&self) -> &AtomicUsize {
        &self.0.watches
    }

    fn gathers_writes(&self) -> bool {
        !self.0.has_no_pings.load(Ordering::Relaxed)
            && self.0.watches.load(Ordering::Relaxed) >= GATHERING_WATCHES_MIN
    }

    /// Whether the client has sent nothing for `time`, although it has pings to answer.
    pub(super) fn is_silent_for(&self, time: Duration) -> bool {
        !self.0.has_no_pings.load(Ordering::Relaxed)
            && self.0.progress.last_received().is_some_and(|last| last.elapsed() >= time)
    }

    pub(super) fn is_closed(&self) -> bool {
        self.0.closed.load(Ordering::Acquire)
    }

    pub(super) fn close(&self) {
        self.0.closed.store(true, Ordering::Release);
        self.0.reader.wake();
    }
}

impl Connections {
    /// Allows `open_max` connections, with a budget of `unsent_max` bytes for their unsent replies.
    pub(crate) fn new(open_max: usize, unsent_max: usize) -> Self {
        let budget = Arc::new(ReplyBudget::new(unsent_max));
        Self {
            open_max,
            client_slots: Arc::new(Semaphore::new(open_max - open_max / PEERS_SHARE)),
            watches: Arc::new(Watches::new(&budget)),
            budget,
            open: Mutex::default(),
        }
    }

    pub(super) fn budget(&self) -> &Arc<ReplyBudget> {
        &self.budget
    }

    /// The unsent bytes of all connections.
    pub(crate) fn unsent_bytes(&self) -> usize {
        self.budget.held()
    }

    /// The stream of accepted connections. It continues after a failed `accept`.
    pub(crate) fn accept(self: &Arc<Self>, incoming: Incoming) -> BoxStream<'static, GuardedIo> {
        let state = (Arc::clone(self), incoming);
        futures::stream::unfold(state, |(connections, mut incoming)| async move {
            loop {
                match incoming.next().await? {
                    Ok(connection) => {
                        if let Some(guarded) = connections.admit(connection) {
                            return Some((guarded, (connections, incoming)));
                        }
                    }
                    Err(error) if is_connection_error(&error) => {}
                    Err(error) => {
                        connections.evict_oldest(&format!("cannot accept a connection: {error}"));
                        sleep(ACCEPT_PAUSE).await;
                    }
                }
            }
        })
        .boxed()
    }

    /// Admits a connection, unless the node is at its limit and none can be evicted.
    fn admit(self: &Arc<Self>, io: net::Connection) -> Option<GuardedIo> {
        if !self.make_room() {
            return None;
        }
        let mut open = self.open.lock();
        let number = open.next;
        open.next += 1;
        let remote = Remote::new(io.opener().clone(), Arc::clone(io.from()));
        let connection = Connection::new(number, remote, io.progress().clone(), &self.budget);
        open.by_number.insert(number, connection.clone());
        open.without_slot.insert(number);
        Some(GuardedIo {
            io: io.closing_when_silent(),
            connection,
            connections: Arc::clone(self),
            is_full: false,
        })
    }

    /// Counts a connection to the target of a tunnel like one from a peer. `None` if there is no room.
    pub(super) fn count_outgoing(self: &Arc<Self>) -> Option<Outgoing> {
        self.make_room().then(|| {
            self.open.lock().outgoing += 1;
            Outgoing(Arc::clone(self))
        })
    }

    /// Whether one more connection fits, after an eviction if necessary.
    fn make_room(&self) -> bool {
        let is_full = self.open.lock().count() >= self.open_max;
        !is_full || self.evict_oldest("the node has reached its connection limit")
    }

    /// Closes the oldest connection without a slot. Returns `false` if there is none.
    fn evict_oldest(&self, why: &str) -> bool {
        let mut open = self.open.lock();
        if open.warned.is_none_or(|warned| warned.elapsed() > WARN_INTERVAL) {
            open.warned = Some(Instant::now());
            tracing::warn!(open = open.count(), limit = self.open_max, "{why}");
        }
        let oldest =
            open.without_slot.pop_first().and_then(|number| open.by_number.remove(&number));
        oldest.inspect(Connection::close).is_some()
    }

    /// Assigns a slot to the connection on the first request that needs one.
    pub(crate) fn assign_slot(&self, connection: &Connection, caller: Caller) -> Result<(), Error> {
        if caller == Caller::Other || connection.0.slot.get().is_some() {
            return Ok(());
        }
        let slot = match caller {
            Caller::Client => {
                let slot = Arc::clone(&self.client_slots).try_acquire_owned().map_err(|_| {
                    let message = "too many client connections: try another node";
                    Error::new(Reason::TooManyRequests, message).retry_after(Duration::from_secs(1))
                })?;
                Some(slot)
            }
            _ => None,
        };
        if connection.0.slot.set(slot).is_ok() {
            self.open.lock().without_slot.remove(&connection.0.number);
        }
        Ok(())
    }

    /// Closes the connections that do not read their replies, if too many bytes wait to be sent.
    pub(crate) fn close_stuck(&self) {
        self.watches.close_stuck();
        if self.budget.is_exceeded() {
            let open = self.open.lock();
            let stuck = open.by_number.values().filter(|connection| {
                connection.0.unsent.is_stuck() && !connection.activity().is_draining()
            });
            let closed = stuck.inspect(|connection| connection.close()).count();
            if closed > 0 {
                tracing::warn!(closed, "closed connections that do not read their replies");
            }
        }
    }
}

/// Whether a listener error concerns only one connection, which closed before it was accepted.
fn is_connection_error(error: &io::Error) -> bool {
    use io::ErrorKind::{
        ConnectionAborted, ConnectionReset, Interrupted, InvalidInput, NotConnected,
    };
    let kinds = [ConnectionAborted, ConnectionReset, Interrupted, InvalidInput, NotConnected];
    kinds.contains(&error.kind())
}

/// A connection's byte stream. It fails when the connection is evicted or idle for too long.
pub(crate) struct GuardedIo {
    io: net::Connection,
    connection: Connection,
    connections: Arc<Connections>,
    /// Whether the last write had to wait.
    is_full: bool,
}

impl GuardedIo {
    pub(super) fn connection(&self) -> &Connection {
        &self.connection
    }

    /// Resolves with an error when the connection must close.
    fn poll_end(&mut self, cx: &mut Context<'_>) -> Poll<io::Error> {
        self.connection.0.reader.register(cx.waker());
        if self.connection.is_closed() {
            return Poll::Ready(io::ErrorKind::ConnectionAborted.into());
        }
        Poll::Pending
    }

    fn on_write(&mut self, must_wait: bool) {
        if std::mem::replace(&mut self.is_full, must_wait) && !must_wait {
            self.connection.activity().on_drained();
        }
        self.excuse_silence();
    }

    fn excuse_silence(&mut self) {
        if !self.is_full && self.connection.0.has_no_pings.load(Ordering::Relaxed) {
            self.io.excuse_silence();
        }
    }

    /// Returns `polled` if it is ready. Otherwise checks whether the connection must close.
    fn or_end<T>(
        &mut self,
        polled: Poll<io::Result<T>>,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<T>> {
        if polled.is_ready() { polled } else { self.poll_end(cx).map(Err) }
    }
}

impl Drop for GuardedIo {
    fn drop(&mut self) {
        let mut open = self.connections.open.lock();
        open.by_number.remove(&self.connection.0.number);
        open.without_slot.remove(&self.connection.0.number);
    }
}

impl AsyncRead for GuardedIo {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.excuse_silence();
        let before = buf.filled().len();
        let polled = Pin::new(&mut self.io).poll_read(cx, buf);
        self.connection.activity().on_received((buf.filled().len() - before) as u64);
        self.or_end(polled, cx)
    }
}

impl AsyncWrite for GuardedIo {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.io).poll_write(cx, buf);
        self.on_write(polled.is_pending());
        self.or_end(polled, cx)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.io).poll_flush(cx);
        self.or_end(polled, cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.io).poll_shutdown(cx);
        self.or_end(polled, cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.io).poll_write_vectored(cx, bufs);
        self.on_write(polled.is_pending());
        self.or_end(polled, cx)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    #[tokio::test]
    async fn both_sockets_of_a_tunnel_count_towards_the_limit() {
        let connections = Arc::new(Connections::new(2, 1 << 10));
        let admit = || connections.admit(net::Connection::new(duplex(64).0));
        let caller = admit().unwrap();
        connections.assign_slot(&caller.connection, Caller::Peer).unwrap();
        let target = connections.count_outgoing().unwrap();
        assert!(admit().is_none() && connections.count_outgoing().is_none());
        drop(target);
        assert!(admit().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_http1_client_is_closed_only_when_it_stops_reading() {
        let connections = Arc::new(Connections::new(8, 1 << 10));
        let (_client, socket) = duplex(64);
        let mut io = connections.admit(net::Connection::new(socket)).unwrap();
        io.connection.expect_no_pings();
        let read = tokio::time::timeout(4 * net::SILENCE_TIMEOUT, io.read_u8()).await;
        assert!(read.is_err(), "{read:?}");
        assert_eq!(io.write_all(&[0; 128]).await.unwrap_err().kind(), io::ErrorKind::TimedOut);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_reader_is_not_closed_as_stuck() {
        let connections = Arc::new(Connections::new(8, 1 << 10));
        let (mut client, socket) = duplex(64);
        let mut io = connections.admit(net::Connection::new(socket)).unwrap();
        let slot = connections.watches.assign_slot(&io.connection, None, 1).unwrap();
        let _unsent = (slot.hold(vec![0; 1 << 20]).unwrap(), io.connection.unsent().hold(1 << 20));
        for _ in 0..4 {
            assert!(io.write_all(&[0; 128]).now_or_never().is_none());
            connections.close_stuck();
            assert!(!io.connection.is_closed());
            client.read_exact(&mut [0; 64]).await.unwrap();
            sleep(STUCK_INTERVAL).await;
        }
        sleep(3 * STUCK_INTERVAL).await;
        connections.close_stuck();
        assert!(io.connection.is_closed());
    }
}
