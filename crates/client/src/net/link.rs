//! The connection to one node: one stream that all requests share.
//!
//! ```text
//!   callers ──▶ window ──Job──▶ ┌──────── pump ─────────┐ ──CommandFrame──▶ node
//!                               │ pending: tag ▶ caller │
//!   callers ◀────── Flight ──── └───────────────────────┘ ◀──ReplyFrame──── node
//! ```
//!
//! Only silence shows that a node is dead. A link that is slow keeps its connection and its commands.

mod flight;
mod progress;
mod pump;
mod stream;
mod unary;
mod watches;
mod window;

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use latitude_rpc::pb::v1::latitude_client::LatitudeClient;
use latitude_rpc::{ATTEMPT_TIMEOUT_MIN, MESSAGE_LEN_MAX};
use latitude_types::{Error, NodeId, Reason, Result};
use parking_lot::Mutex;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use tokio::sync::mpsc;
use tokio::time::Instant;

use self::flight::Job;
pub(crate) use self::flight::{Flight, Unanswered, is_success};
use self::progress::Progress;
pub(crate) use self::watches::WatchSlot;
pub(crate) use self::window::{Permit, Window};
use crate::net::connection::Connection;
use crate::net::ids::Ids;
use crate::net::pace::Pace;
use crate::net::transport::{Channel, Transport};

/// How often an active link measures the round-trip time.
const MEASURE_INTERVAL: Duration = Duration::from_secs(5);
/// The time allowed for the server's work, added to four round trips. A write needs two: to the leader, and
/// from there to its quorum.
const SERVER_TIME: Duration = Duration::from_millis(500);
/// How often the timeout of an attempt can double.
const TIMEOUT_DOUBLINGS_MAX: u32 = 4;

/// The connection to one address.
#[derive(Debug)]
pub(crate) struct Link {
    /// `window` bounds its length.
    jobs: mpsc::UnboundedSender<Job>,
    pub(crate) window: Window,
    shared: Arc<Shared>,
    /// The process that runs the event loop and owns the sockets.
    process: u32,
    pub(crate) pace: Pace,
}

/// How long an attempt may go without progress. After it, the client retries with the same id at another
/// replica, which has either become the leader or knows the new one. So a paused or partitioned node costs one
/// timeout instead of the whole deadline. The timeout doubles after each of the earlier `timeouts`, so that
/// retries do not flood a slow cluster.
pub(crate) fn attempt_timeout(link: &Link, timeouts: u32) -> Duration {
    let round_trips = link.round_trip().unwrap_or_default() * 4;
    let least = link.shared.transport.distance.stretch(ATTEMPT_TIMEOUT_MIN);
    (round_trips + SERVER_TIME).max(least) * 2u32.pow(timeouts.min(TIMEOUT_DOUBLINGS_MAX))
}

/// The timeout of a call that gets no longer attempt later. It may have to open the connection, which is silent
/// for three round trips with TLS.
pub(crate) fn opening_timeout(link: &Link) -> Duration {
    attempt_timeout(link, 0).max(link.shared.transport.open_timeout())
}

/// Whether an address leads to a given node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reach {
    Untried,
    Works,
    Fails,
}

/// The result of the last contact with an address.
#[derive(Clone, Copy)]
enum Contact {
    Untried,
    /// This node of the client's cluster replied.
    Node(NodeId),
    Failed,
}

impl Link {
    /// Spawns the link's event loop. It connects when the first command arrives, and ends when the link is
    /// dropped.
    pub(crate) fn start(
        transport: Transport,
        address: &str,
        is_seed: bool,
        region: &str,
        ids: Arc<Ids>,
        seed: u64,
    ) -> Result<Self> {
        let connection = Connection::new(&transport, address)?;
        let window = Window::new(transport.in_flight_max);
        let shared = Arc::new(Shared {
            greeted: Mutex::new(connection.clone()),
            connection: Mutex::new(connection),
            contact: Mutex::new(Contact::Untried),
            checked_at: Mutex::default(),
            is_seed,
            transport,
            address: address.to_string(),
            region: region.to_string(),
            ids,
            round_trips: Mutex::default(),
            frames_received: AtomicU64::new(0),
            progress: Mutex::default(),
            suspect: AtomicBool::new(false),
            refused: AtomicBool::new(false),
            foreign: AtomicBool::new(false),
            untrusted: Mutex::default(),
            must_leave: AtomicBool::new(false),
            watches: watches::Pool::default(),
        });
        let (jobs, queue) = mpsc::unbounded_channel();
        tokio::spawn(stream::run(Arc::clone(&shared), queue, SmallRng::seed_from_u64(seed)));
        Ok(Self { jobs, window, shared, process: std::process::id(), pace: Pace::default() })
    }

    /// The address that the link connects to.
    pub(crate) fn address(&self) -> &str {
        &self.shared.address
    }

    /// Whether the event loop is gone, because its runtime has ended or the process has forked.
    pub(crate) fn is_dead(&self) -> bool {
        self.jobs.is_closed() || self.process != std::process::id()
    }

    /// The node that replied at the last contact, if that succeeded.
    pub(crate) fn node(&self) -> Option<NodeId> {
        match *self.shared.contact.lock() {
            Contact::Node(node) => Some(node),
            Contact::Untried | Contact::Failed => None,
        }
    }

    /// Whether the address leads to `node`.
    pub(crate) fn reach(&self, node: NodeId) -> Reach {
        match *self.shared.contact.lock() {
            _ if self.is_suspect() => Reach::Fails,
            Contact::Untried => Reach::Untried,
            Contact::Node(found) if found == node => Reach::Works,
            Contact::Node(_) | Contact::Failed => Reach::Fails,
        }
    }

    /// Sends `Hello` in the background to update [`Link::reach`], unless it did so recently.
    pub(crate) fn check_soon(&self) {
        let mut checked_at = self.shared.checked_at.lock();
        if checked_at.is_some_and(|at| at.elapsed() < MEASURE_INTERVAL) {
            return;
        }
        // An operation may wait for the result of the first check, so only that one is short.
        let timeout = match checked_at.replace(Instant::now()) {
            None => attempt_timeout(self, 0),
            Some(_) => opening_timeout(self),
        };
        let shared = Arc::clone(&self.shared);
        tokio::spawn(async move {
            let _ = shared.hello(&shared.connection(), timeout).await;
        });
    }

    /// Moves the stream to a new connection if this error shows that its node cannot serve.
    pub(crate) fn leave_after(&self, error: &Error) {
        if self.shared.may_find_better_node(error) {
            self.shared.must_leave.store(true, Ordering::Relaxed);
        }
    }

    /// The smallest recent round trip, if any was measured.
    pub(crate) fn round_trip(&self) -> Option<Duration> {
        self.shared.round_trips.lock().iter().min().copied()
    }

    /// Whether the last node that replied at this address belongs to another cluster.
    pub(crate) fn is_foreign(&self) -> bool {
        self.shared.foreign.load(Ordering::Relaxed)
    }

    /// Whether the node has lost to a hedge, and sent no reply since.
    pub(crate) fn is_lagging(&self) -> bool {
        self.pace.lost_after.load(Ordering::Relaxed) == self.frames_received() + 1
    }

    /// Whether the parts of a large reply are arriving.
    pub(crate) fn is_downloading(&self) -> bool {
        self.shared.progress.lock().is_downloading
    }

    /// The number of frames with replies, and of probe replies, so far.
    pub(crate) fn frames_received(&self) -> u64 {
        self.shared.frames_received.load(Ordering::Relaxed)
    }

    /// Whether the node was recently unresponsive or unreachable. Callers should try other nodes first.
    pub(crate) fn is_suspect(&self) -> bool {
        self.shared.suspect.load(Ordering::Relaxed)
    }

    /// Whether the last attempt to connect was refused, found no such host, or failed the certificate check.
    pub(crate) fn is_refused(&self) -> bool {
        self.shared.refused.load(Ordering::Relaxed)
    }
}

/// The state shared by the link and its event loop.
struct Shared {
    transport: Transport,
    address: String,
    /// Whether the caller gave this address. Only a seed decides the client's cluster.
    is_seed: bool,
    region: String,
    ids: Arc<Ids>,
    /// The connection for the next call; replaced when it is found dead.
    connection: Mutex<Connection>,
    /// The last connection whose `Hello` was accepted.
    greeted: Mutex<Connection>,
    contact: Mutex<Contact>,
    /// When the last background check began.
    checked_at: Mutex<Option<Instant>>,
    round_trips: Mutex<VecDeque<Duration>>,
    /// Counts frames with replies, and successful probes.
    frames_received: AtomicU64,
    progress: Mutex<Progress>,
    suspect: AtomicBool,
    /// Whether the last attempt to connect was refused, found no such host, or failed the certificate check.
    refused: AtomicBool,
    /// Whether the last node that replied to `Hello` belongs to another cluster.
    foreign: AtomicBool,
    /// The last certificate error, kept until a call succeeds.
    untrusted: Mutex<Option<String>>,
    /// Whether the stream ends as soon as it has no command in flight.
    must_leave: AtomicBool,
    watches: watches::Pool,
}

impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shared").field("address", &self.address).finish_non_exhaustive()
    }
}

impl Shared {
    /// The connection for the next call. It may be unchecked.
    fn connection(&self) -> Connection {
        let mut current = self.connection.lock();
        if current.is_closed()
            && let Ok(connection) = Connection::new(&self.transport, &self.address)
        {
            *current = connection;
        }
        current.clone()
    }

    /// Makes the next call open a new connection. Calls in flight keep the old one.
    fn renew(&self) {
        if let Ok(connection) = Connection::new(&self.transport, &self.address) {
            *self.connection.lock() = connection;
        }
    }

    /// Whether a new connection may avoid this error. A seed may be a load balancer, which sends new connections to
    /// a ready node and leaves open ones alone.
    fn may_find_better_node(&self, error: &Error) -> bool {
        self.is_seed && matches!(error.reason, Reason::ShuttingDown | Reason::ClockUnsynced)
    }

    fn record_activity(&self) {
        self.frames_received.fetch_add(1, Ordering::Relaxed);
        self.suspect.store(false, Ordering::Relaxed);
    }
}

fn client(connection: &Connection) -> LatitudeClient<Channel> {
    LatitudeClient::new(connection.channel())
        .max_decoding_message_size(MESSAGE_LEN_MAX)
        .max_encoding_message_size(MESSAGE_LEN_MAX)
}
