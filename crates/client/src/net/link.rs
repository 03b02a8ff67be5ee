//! The connection to one node: one stream that all requests share.
//!
//! ```text
//!   callers ──Job──▶ queue ──▶ ┌───────── event loop ─────────┐ ──CommandFrame──▶ node
//!                              │ pending: tag ▶ caller         │
//!   callers ◀─────── reply ─── └───────────────────────────────┘ ◀──ReplyFrame──── node
//! ```
//!
//! All commands that are ready are sent in one frame, which is much cheaper than one call for each. When the
//! stream breaks, the outcome of sent commands is *unknown*, and queued commands fail as not applied. The
//! event loop then reconnects. Until it succeeds, it rejects new commands, so that callers try another node
//! immediately.
//!
//! If a node stays silent while commands are in flight, the link probes it with `Hello`: there is no other
//! way to detect a network that drops packets. The probes also measure the round-trip time without the
//! server's work.

mod watches;

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::iter::successors;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use latitude_rpc::pb::v1;
use latitude_rpc::pb::v1::admin_client::AdminClient;
use latitude_rpc::pb::v1::latitude_client::LatitudeClient;
use latitude_rpc::pb::v1::limiter_client::LimiterClient;
use latitude_rpc::{MESSAGE_LEN_MAX, error_from_status};
use latitude_types::{Error, Kind, NodeId, Outcome, Reason, Result, Timestamp};
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tonic::Streaming;
use tracing::debug;

pub(crate) use self::watches::WatchSlot;
use crate::net::connection::Connection;
use crate::net::feature::{self, VERSIONS_LEVEL};
use crate::net::ids::Ids;
use crate::net::pace::Pace;
use crate::net::transport::{Channel, OPEN_TIMEOUT, Transport};

/// The maximum number of commands in a frame.
const FRAME_COMMANDS_MAX: usize = 512;
/// The approximate maximum size of a frame. A single command may exceed it.
const FRAME_BYTES_MAX: usize = 1 << 20;
/// The estimated size of a command's fixed fields: ids, tag and numbers.
const COMMAND_OVERHEAD: usize = 128;
/// The maximum size of a command. It leaves room for the enclosing message.
const COMMAND_SIZE_MAX: usize = MESSAGE_LEN_MAX - 1024;
/// The maximum number of commands in flight.
const IN_FLIGHT_MAX: usize = 8192;
/// The capacity of the queue. When it is full, callers wait.
const QUEUE_MAX: usize = 1024;
/// How long a probe may take before the connection counts as dead.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// How often an active link checks whether it needs a probe.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How often an active link measures the round-trip time.
const MEASURE_INTERVAL: Duration = Duration::from_secs(5);
/// The round-trip time is the minimum of this many recent samples.
const ROUND_TRIPS_KEPT: usize = 8;
const RECONNECT_WAIT_MIN: Duration = Duration::from_millis(50);
const RECONNECT_WAIT_MAX: Duration = Duration::from_secs(1);
/// After this many consecutive failures, a link stops reconnecting until the next command.
const RECONNECTS_MAX: u32 = 30;
/// The minimum timeout of an attempt.
const ATTEMPT_TIMEOUT_MIN: Duration = Duration::from_secs(1);
/// The time allowed for the server's work, added to four round trips. A write needs two: to the leader, and
/// from there to its quorum.
const SERVER_TIME: Duration = Duration::from_millis(500);
/// How often the timeout of an attempt can double.
const TIMEOUT_DOUBLINGS_MAX: u32 = 4;

/// The connection to one address.
#[derive(Debug)]
pub(crate) struct Link {
    jobs: mpsc::Sender<Job>,
    shared: Arc<Shared>,
    /// The process that runs the event loop and owns the sockets.
    process: u32,
    pub(crate) pace: Pace,
}

/// The timeout of one attempt. After it, the client retries with the same id at another replica, which has
/// either become the leader or knows the new one. So a paused or partitioned node costs one timeout instead
/// of the whole deadline. The timeout doubles after each of the earlier `timeouts`, so that retries do not
/// flood a slow cluster.
pub(crate) fn attempt_timeout(link: &Link, timeouts: u32) -> Duration {
    let round_trips = link.round_trip().unwrap_or_default() * 4;
    (round_trips + SERVER_TIME).max(ATTEMPT_TIMEOUT_MIN)
        * 2u32.pow(timeouts.min(TIMEOUT_DOUBLINGS_MAX))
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
        let shared = Arc::new(Shared {
            greeted: Mutex::new(connection.channel()),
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
            suspect: AtomicBool::new(false),
            refused: AtomicBool::new(false),
            untrusted: Mutex::default(),
            watches: watches::Pool::default(),
        });
        let (jobs, queue) = mpsc::channel(QUEUE_MAX);
        tokio::spawn(run(Arc::clone(&shared), queue, SmallRng::seed_from_u64(seed)));
        Ok(Self { jobs, shared, process: std::process::id(), pace: Pace::default() })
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
        *checked_at = Some(Instant::now());
        let (shared, timeout) = (Arc::clone(&self.shared), attempt_timeout(self, 0));
        tokio::spawn(async move {
            let _ = shared.hello(&shared.connection(), timeout).await;
        });
    }

    /// The smallest recent round trip, if any was measured.
    pub(crate) fn round_trip(&self) -> Option<Duration> {
        self.shared.round_trips.lock().iter().min().copied()
    }

    /// Whether the node has lost to a hedge, and sent nothing since.
    pub(crate) fn is_lagging(&self) -> bool {
        self.pace.lost_after.load(Ordering::Relaxed) == self.frames_received() + 1
    }

    /// The number of frames and probe replies so far.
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

    /// Sends a command and waits for its reply, for at most `timeout` and not beyond `deadline`. If
    /// `for_node` is set, the command is sent only to that node.
    ///
    /// An error has the outcome `Unknown` only if the command was put into a frame. An error from the server
    /// is returned as a reply. A command that is too large for a message is rejected here, because sending it
    /// would break the stream for all other commands.
    pub(crate) async fn send(
        &self,
        command: v1::Command,
        for_node: Option<NodeId>,
        timeout: Duration,
        deadline: Instant,
    ) -> Result<v1::Reply> {
        let received = self.shared.frames_received.load(Ordering::Relaxed);
        let give_up = (Instant::now() + timeout).min(deadline);
        let claim = Claim::default();
        let (reply, answer) = oneshot::channel();
        let job = Job { command, for_node, claim: claim.clone(), reply };
        let size = job.size();
        if size > COMMAND_SIZE_MAX {
            let message = format!(
                "the command has about {size} bytes, and the limit is {COMMAND_SIZE_MAX}: send a smaller value"
            );
            return Err(Error::new(Reason::ValueTooLarge, message));
        }
        let address = &self.shared.address;
        match timeout_at(give_up, self.jobs.send(job)).await {
            Ok(Ok(())) => {}
            Ok(Err(_)) => return Err(self.ended(&claim)),
            Err(_) => {
                let message = format!("the queue to {address} has been full for {timeout:?}");
                return Err(Error::new(Reason::Unreachable, message));
            }
        }
        match timeout_at(give_up, answer).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) => Err(self.ended(&claim)),
            Err(_) => {
                let silent = self.shared.frames_received.load(Ordering::Relaxed) == received;
                if silent && give_up < deadline {
                    self.shared.suspect.store(true, Ordering::Relaxed);
                }
                let message = format!("{address} did not reply in time");
                let outcome = claim.withdraw();
                Err(Error { outcome, ..Error::new(Reason::Unreachable, message) })
            }
        }
    }

    fn ended(&self, claim: &Claim) -> Error {
        let message =
            format!("the connection to {} was closed by this client", self.shared.address);
        Error { outcome: claim.withdraw(), ..Error::new(Reason::Unreachable, message) }
    }

    /// Sends `Hello`, and records the node's identity, its clock and the round-trip time.
    pub(crate) async fn hello(&self, timeout: Duration) -> Result<v1::HelloReply> {
        self.shared.hello(&self.shared.connection(), timeout).await
    }

    /// Requests the node's status. The reply identifies its cluster, so no `Hello` precedes it: a node that
    /// is full or has left the cluster rejects `Hello` but still reports its status.
    pub(crate) async fn status(&self, timeout: Duration) -> Result<v1::StatusReply> {
        let mut admin = admin_client(self.shared.connection().channel());
        let reply = self.shared.unary(timeout, admin.status(v1::StatusRequest {})).await?;
        if !reply.cluster_id.is_empty() {
            self.shared.transport.cluster.check(self.address(), &reply.cluster_id)?;
        }
        Ok(reply)
    }

    /// Requests the locations of ranges.
    pub(crate) async fn locate(
        &self,
        request: v1::LocateRequest,
        timeout: Duration,
    ) -> Result<v1::LocateReply> {
        let connection = self.shared.connection();
        self.shared.check(&connection, timeout).await?;
        let reply = self.shared.unary(timeout, client(&connection).locate(request)).await?;
        // If the node had no cluster at the first check, it has joined one since.
        self.shared.check(&connection, timeout).await?;
        Ok(reply)
    }

    /// Takes tokens of a rate limit.
    pub(crate) async fn take(
        &self,
        request: v1::TakeRequest,
        timeout: Duration,
    ) -> Result<v1::TakeReply> {
        let connection = self.shared.connection();
        let mut client = LimiterClient::new(connection.channel());
        let reply = match self.shared.check(&connection, timeout).await {
            Ok(()) => self.shared.unary(timeout, client.take(request)).await,
            Err(error) => Err(error),
        };
        if reply.as_ref().is_err_and(|error| error.kind() == Kind::Unavailable) {
            // Stop ranking this node as the nearest until it is measured again.
            self.shared.round_trips.lock().clear();
        }
        reply
    }

    /// An admin client on the connection that last replied to `Hello`. Call [`Link::hello`] first.
    pub(crate) fn admin(&self) -> AdminClient<Channel> {
        admin_client(self.shared.greeted.lock().clone())
    }

    /// Runs a unary call. After a timeout, the next call opens a new connection.
    pub(crate) async fn unary<T>(
        &self,
        timeout: Duration,
        call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
    ) -> Result<T> {
        self.shared.unary(timeout, call).await
    }
}

/// Settles the race between the event loop, which sends a queued command, and the caller, which withdraws it.
/// The first claim wins, so only commands that were really sent have an unknown outcome.
#[derive(Debug, Clone, Default)]
struct Claim(Arc<AtomicBool>);

impl Claim {
    /// Claims the command for sending. Returns false if it was withdrawn.
    fn send(&self) -> bool {
        !self.0.swap(true, Ordering::AcqRel)
    }

    /// Withdraws the command. Returns `NotApplied` if it was not sent yet.
    fn withdraw(&self) -> Outcome {
        if self.0.swap(true, Ordering::AcqRel) { Outcome::Unknown } else { Outcome::NotApplied }
    }
}

/// A queued command and the channel for its reply.
#[derive(Debug)]
struct Job {
    command: v1::Command,
    for_node: Option<NodeId>,
    claim: Claim,
    reply: oneshot::Sender<Result<v1::Reply>>,
}

impl Job {
    fn size(&self) -> usize {
        let data = self.command.operation.as_ref().map_or(0, |op| op.traits().data_len);
        let v1::Command { keyspace, token, request_id, .. } = &self.command;
        data + keyspace.len() + token.len() + request_id.len() + COMMAND_OVERHEAD
    }

    /// Fails the command as not applied. The caller may already have stopped waiting.
    fn refuse(self, why: &Error) {
        let error = Error { outcome: Outcome::NotApplied, ..why.clone() };
        let _ = self.reply.send(Err(error));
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
    /// The channel of the last connection whose `Hello` was accepted.
    greeted: Mutex<Channel>,
    contact: Mutex<Contact>,
    /// When the last background check began.
    checked_at: Mutex<Option<Instant>>,
    round_trips: Mutex<VecDeque<Duration>>,
    /// Counts received frames and successful probes.
    frames_received: AtomicU64,
    suspect: AtomicBool,
    /// Whether the last attempt to connect was refused, found no such host, or failed the certificate check.
    refused: AtomicBool,
    /// The last certificate error, kept until a call succeeds.
    untrusted: Mutex<Option<String>>,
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

    fn record_activity(&self) {
        self.frames_received.fetch_add(1, Ordering::Relaxed);
        self.suspect.store(false, Ordering::Relaxed);
    }

    async fn unary<T>(
        &self,
        timeout: Duration,
        call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
    ) -> Result<T> {
        match tokio::time::timeout(timeout, call).await {
            Ok(Ok(response)) => {
                self.refused.store(false, Ordering::Relaxed);
                *self.untrusted.lock() = None;
                Ok(response.into_inner())
            }
            Ok(Err(status)) => Err(self.explain(&status)),
            Err(_) => {
                self.renew();
                // Stop ranking this node as the nearest until it is measured again.
                self.round_trips.lock().clear();
                let message = format!("{} did not reply within {timeout:?}", self.address);
                Err(Error::unknown(Reason::Unreachable, message))
            }
        }
    }

    /// Converts a status to an error, and adds the node's address to transport errors.
    fn explain(&self, status: &tonic::Status) -> Error {
        let error = error_from_status(status);
        if error.reason != Reason::Unreachable {
            return error;
        }
        let causes = || successors(std::error::Error::source(status), |cause| cause.source());
        let mut untrusted = self.untrusted.lock();
        // A TLS alert closes the connection, and the gRPC library may report only that. Then the last alert still holds.
        let earlier = || untrusted.clone().filter(|_| causes().next().is_some());
        let refusal = causes().find_map(refusal).or_else(|| earlier().map(Refusal::Untrusted));
        self.refused.store(refusal.is_some(), Ordering::Relaxed);
        *untrusted = None;
        let message = match (refusal, causes().last()) {
            (Some(Refusal::Absent(what)), _) => format!("{what} {}", self.address),
            (Some(Refusal::Untrusted(why)), _) => {
                format!("{}: {}", self.address, untrusted.insert(why))
            }
            (None, Some(cause)) => format!("the connection to {} failed: {cause}", self.address),
            (None, None) => format!("{}: {}", self.address, error.message),
        };
        Error { message, ..error }
    }

    /// Sends `Hello`, and fails if the node belongs to another cluster.
    async fn hello(&self, connection: &Connection, timeout: Duration) -> Result<v1::HelloReply> {
        let sent_at = Instant::now();
        let request = v1::HelloRequest { region: self.region.clone() };
        let reply = self.unary(timeout, client(connection).hello(request)).await;
        let reply = reply.and_then(|reply| self.identify(connection, &reply).map(|()| reply));
        let node = connection.node().filter(|_| reply.is_ok());
        *self.contact.lock() = node.map_or(Contact::Failed, Contact::Node);
        let reply = reply?;
        *self.greeted.lock() = connection.channel();
        let mut round_trips = self.round_trips.lock();
        round_trips.push_back(sent_at.elapsed());
        if round_trips.len() > ROUND_TRIPS_KEPT {
            round_trips.pop_front();
        }
        drop(round_trips);
        self.ids.observe(&self.address, Timestamp(reply.clock));
        Ok(reply)
    }

    /// Checks the node that replied to `Hello`. The connection stays unchecked while the node or the client
    /// has no cluster.
    fn identify(&self, connection: &Connection, reply: &v1::HelloReply) -> Result<()> {
        let cluster = &self.transport.cluster;
        if reply.node == 0 {
            return Ok(());
        }
        if self.is_seed {
            cluster.adopt(&reply.cluster_id);
        }
        if !cluster.is_known() {
            return Ok(());
        }
        cluster.check(&self.address, &reply.cluster_id)?;
        cluster.check_incarnation(&self.address, reply.cluster_incarnation)?;
        if connection.confirm(NodeId(reply.node), reply.feature_level) {
            return Ok(());
        }
        Err(Error::new(Reason::Unreachable, format!("{} closed the connection", self.address)))
    }

    /// Sends `Hello` unless the connection is checked already.
    async fn check(&self, connection: &Connection, timeout: Duration) -> Result<()> {
        match connection.node() {
            Some(_) => Ok(()),
            None => self.hello(connection, timeout).await.map(drop),
        }
    }

    /// Opens the stream. It carries no command yet, so the check runs concurrently and costs no extra round
    /// trip.
    async fn open(&self) -> Result<Stream> {
        // Buffers one frame. Commands that arrive while the connection is busy are batched into the next.
        let (outgoing, mut frames) = mpsc::channel(1);
        let frames = futures::stream::poll_fn(move |cx| frames.poll_recv(cx));
        let connection = self.connection();
        let mut client = client(&connection);
        let checked = self.check(&connection, OPEN_TIMEOUT);
        let opened = self.unary(OPEN_TIMEOUT, client.stream(frames));
        let ((), incoming) = futures::future::try_join(checked, opened).await?;
        let node = connection.node().ok_or_else(|| {
            let message = format!("the node at {} has not joined the cluster", self.address);
            Error::new(Reason::Unreachable, message)
        })?;
        *self.contact.lock() = Contact::Node(node);
        Ok(Stream { connection, node, outgoing, incoming })
    }
}

fn client(connection: &Connection) -> LatitudeClient<Channel> {
    LatitudeClient::new(connection.channel())
        .max_decoding_message_size(MESSAGE_LEN_MAX)
        .max_encoding_message_size(MESSAGE_LEN_MAX)
}

fn admin_client(channel: Channel) -> AdminClient<Channel> {
    AdminClient::new(channel).max_decoding_message_size(MESSAGE_LEN_MAX)
}

/// Why another attempt to connect will most likely fail too.
enum Refusal {
    /// There is nothing to connect to. Holds the text that precedes the address in the message.
    Absent(&'static str),
    /// One side rejected the other's certificate.
    Untrusted(String),
}

fn refusal(cause: &(dyn std::error::Error + 'static)) -> Option<Refusal> {
    let error = cause.downcast_ref::<std::io::Error>()?;
    match error.kind() {
        std::io::ErrorKind::ConnectionRefused => {
            return Some(Refusal::Absent("nothing listens at"));
        }
        std::io::ErrorKind::PermissionDenied => return Some(Refusal::Untrusted(error.to_string())),
        _ => {}
    }
    // An unknown host has no error kind of its own. An unreachable name server gives another text, and may
    // recover.
    let is_unknown = error.to_string().contains("not known");
    is_unknown.then_some(Refusal::Absent("cannot resolve the host name of"))
}

struct Stream {
    /// The stream's own connection: the link may have opened another one since.
    connection: Connection,
    node: NodeId,
    outgoing: mpsc::Sender<v1::CommandFrame>,
    incoming: Streaming<v1::ReplyFrame>,
}

/// The event loop. Ends when the link is dropped.
async fn run(shared: Arc<Shared>, mut jobs: mpsc::Receiver<Job>, mut rng: SmallRng) {
    loop {
        let mut pump = Pump::new(&shared);
        // Stay idle until a command arrives.
        if jobs.recv_many(&mut pump.backlog, FRAME_COMMANDS_MAX).await == 0 {
            return;
        }
        let mut failure = match shared.open().await {
            Ok(stream) => match pump.run(stream, &mut jobs).await {
                Some(failure) => failure,
                None => return,
            },
            Err(failure) => failure,
        };
        pump.fail(&failure);

        let mut failed = 0;
        while failed < RECONNECTS_MAX {
            debug!(address = shared.address, %failure, "connection lost");
            shared.suspect.store(true, Ordering::Relaxed);
            shared.renew();
            let wait = (RECONNECT_WAIT_MIN * 2u32.pow(failed.min(8))).min(RECONNECT_WAIT_MAX);
            let wait = wait.mul_f64(rng.random_range(0.5..1.0));
            let reopen = async {
                sleep(wait).await;
                shared.open().await
            };
            tokio::pin!(reopen);
            let reopened = loop {
                tokio::select! {
                    biased;
                    reopened = &mut reopen => break reopened,
                    job = jobs.recv() => match job {
                        Some(job) => job.refuse(&failure),
                        None => return,
                    },
                }
            };
            failure = match reopened {
                Ok(stream) => {
                    failed = 0;
                    let mut pump = Pump::new(&shared);
                    let Some(failure) = pump.run(stream, &mut jobs).await else { return };
                    pump.fail(&failure);
                    failure
                }
                Err(failure) => {
                    failed += 1;
                    failure
                }
            };
        }
        // Stop reconnecting. The next command for this node tries again.
        shared.suspect.store(false, Ordering::Relaxed);
    }
}

/// Sends commands and dispatches replies for the lifetime of one stream.
struct Pump<'a> {
    shared: &'a Arc<Shared>,
    /// Taken from the queue and not yet in a frame.
    backlog: Vec<Job>,
    /// The commands in flight, by tag.
    pending: BTreeMap<u64, oneshot::Sender<Result<v1::Reply>>>,
    next_tag: u64,
}

impl<'a> Pump<'a> {
    fn new(shared: &'a Arc<Shared>) -> Self {
        Self { shared, backlog: Vec::new(), pending: BTreeMap::new(), next_tag: 1 }
    }

    /// Runs until the stream breaks, and returns the cause. Returns `None` if the link was dropped.
    async fn run(&mut self, stream: Stream, jobs: &mut mpsc::Receiver<Job>) -> Option<Error> {
        let Stream { connection, node, outgoing, mut incoming } = stream;
        self.shared.record_activity();
        let mut probe: Option<BoxFuture<'static, Result<()>>> = None;
        let mut probed_at = Instant::now();
        let mut received = self.shared.frames_received.load(Ordering::Relaxed);
        let mut used = false;
        let mut check_at = Instant::now() + CHECK_INTERVAL;
        loop {
            let room = self.pending.len() < IN_FLIGHT_MAX;
            tokio::select! {
                biased;
                frame = incoming.message() => match frame {
                    Ok(Some(frame)) => self.take(frame),
                    Ok(None) => {
                        let message = format!("{} closed the stream", self.shared.address);
                        return Some(Error::unknown(Reason::Unreachable, message));
                    }
                    Err(status) => return Some(self.shared.explain(&status)),
                },
                probed = async { probe.as_mut().expect("guarded").await }, if probe.is_some() => {
                    probe = None;
                    match probed {
                        Ok(()) => self.shared.record_activity(),
                        Err(failure) => return Some(failure),
                    }
                }
                permit = outgoing.reserve(), if room && !self.backlog.is_empty() => {
                    let Ok(permit) = permit else {
                        let message = format!("{} closed the stream", self.shared.address);
                        return Some(Error::unknown(Reason::Unreachable, message));
                    };
                    while self.backlog.len() < FRAME_COMMANDS_MAX {
                        let Ok(job) = jobs.try_recv() else { break };
                        self.backlog.push(job);
                    }
                    if !used && self.pending.is_empty() {
                        // The link was idle, so measure its silence from here.
                        check_at = Instant::now() + CHECK_INTERVAL;
                        received = self.shared.frames_received.load(Ordering::Relaxed);
                    }
                    let frame = self.frame(node, connection.feature_level());
                    if !frame.commands.is_empty() {
                        used = true;
                        permit.send(frame);
                    }
                }
                taken = jobs.recv_many(&mut self.backlog, FRAME_COMMANDS_MAX),
                    if room && self.backlog.is_empty() =>
                {
                    if taken == 0 {
                        return None;
                    }
                }
                () = sleep_until(check_at), if used || !self.pending.is_empty() => {
                    check_at = Instant::now() + CHECK_INTERVAL;
                    let received_now = self.shared.frames_received.load(Ordering::Relaxed);
                    let silent = received == received_now && !self.pending.is_empty()
                        || self.shared.suspect.load(Ordering::Relaxed);
                    received = received_now;
                    // Drop commands whose callers are gone. They would otherwise count as in flight until the
                    // stream ends.
                    self.pending.retain(|_, reply| !reply.is_closed());
                    if probe.is_none() && (silent || probed_at.elapsed() >= MEASURE_INTERVAL) {
                        probed_at = Instant::now();
                        probe = Some(self.probe(&connection));
                        used = false;
                    }
                }
            }
        }
    }

    fn probe(&self, connection: &Connection) -> BoxFuture<'static, Result<()>> {
        let (shared, connection) = (Arc::clone(self.shared), connection.clone());
        Box::pin(async move { shared.hello(&connection, PROBE_TIMEOUT).await.map(drop) })
    }

    /// Builds the next frame from as much of the backlog as fits. It is empty if all those commands were
    /// withdrawn.
    fn frame(&mut self, node: NodeId, feature_level: u32) -> v1::CommandFrame {
        let mut bytes = 0;
        let mut fits = 0;
        for job in self.backlog.iter().take(FRAME_COMMANDS_MAX) {
            bytes += job.size();
            if fits > 0 && bytes > FRAME_BYTES_MAX {
                break;
            }
            fits += 1;
        }
        let mut commands = Vec::with_capacity(fits);
        for job in self.backlog.drain(..fits) {
            if let Some(expected) = job.for_node.filter(|expected| *expected != node) {
                *self.shared.contact.lock() = Contact::Node(node);
                let address = &self.shared.address;
                let message =
                    format!("{expected} advertises {address}, but that address leads to {node}");
                job.refuse(&Error::new(Reason::Unreachable, message));
                continue;
            }
            if feature_level < VERSIONS_LEVEL
                && let Some(used) = feature::used_by(&job.command)
            {
                job.refuse(&feature::not_enabled(&self.shared.address, used));
                continue;
            }
            if job.reply.is_closed() || !job.claim.send() {
                continue;
            }
            let tag = self.next_tag;
            self.next_tag += 1;
            commands.push(v1::Command { tag, ..job.command });
            self.pending.insert(tag, job.reply);
        }
        v1::CommandFrame { commands }
    }

    fn take(&mut self, frame: v1::ReplyFrame) {
        self.shared.record_activity();
        if let Some(clock) = frame.replies.iter().map(|reply| reply.clock).max() {
            self.shared.ids.observe(&self.shared.address, Timestamp(clock));
        }
        for reply in frame.replies {
            // An unknown tag belongs to a command whose caller is gone.
            if let Some(waiting) = self.pending.remove(&reply.tag) {
                let _ = waiting.send(Ok(reply));
            }
        }
    }

    /// Fails all commands of a broken stream: sent ones with an unknown outcome, the others as not applied.
    fn fail(&mut self, why: &Error) {
        // Mark the link first, so that the failed commands are not retried on it.
        self.shared.suspect.store(true, Ordering::Relaxed);
        *self.shared.contact.lock() = Contact::Failed;
        for (_, waiting) in std::mem::take(&mut self.pending) {
            let error = Error::unknown(Reason::Unreachable, why.message.clone());
            let _ = waiting.send(Err(error));
        }
        let why = Error::new(Reason::Unreachable, why.message.clone());
        for job in self.backlog.drain(..) {
            job.refuse(&why);
        }
    }
}
