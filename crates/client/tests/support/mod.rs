//! A fake cluster with real gRPC, an in-memory network and scripted replies. It stores values and
//! deduplicates writes by id, so that a test can count how often a write took effect.

mod admin;
mod limiter;
mod locks;
mod net;
mod types;
mod watches;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use latitude_client::{Client, ClusterIdentity, Error, NodeId, RangeId, Reason};
use latitude_consistency::Token;
use latitude_rpc::net::Net;
use latitude_rpc::pb::v1;
use latitude_rpc::pb::v1::admin_server::AdminServer;
use latitude_rpc::pb::v1::latitude_server::{Latitude, LatitudeServer};
use latitude_rpc::{error_to_pb, status_from_error};
use latitude_types::{ClusterId, CommitTimestamp, Epoch, LeaderHint, Timestamp};
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::Instant;
use tonic::{Request, Response, Status, Streaming};

pub(crate) use net::MemoryNet;
pub(crate) use watches::{WatchCall, event, frame, heartbeat, put};

/// How a node handles a command.
#[derive(Debug, Clone)]
pub(crate) enum Act {
    /// Serves it if the node leads the range, and otherwise redirects to the leader.
    Serve,
    /// Returns this error without applying the command.
    Fail(Error),
    /// Refuses the write with `ID_BEHIND`, with a clock that is ahead by this many milliseconds.
    IdBehind(u64),
    /// Never replies.
    Silent,
    /// Applies it and cuts the connection before the reply.
    ApplyAndCut,
    /// Applies it and never replies.
    ApplyOnly,
    /// Serves it after a while.
    After(Duration),
    /// Serves it and changes the reply.
    Change(fn(&mut v1::Reply)),
}

/// A range of the fake cluster.
#[derive(Debug, Clone)]
pub(crate) struct FakeRange {
    pub(crate) id: u64,
    pub(crate) start: &'static str,
    pub(crate) end: Option<&'static str>,
    pub(crate) leader: u32,
}

/// A command as a node received it.
#[derive(Debug, Clone)]
pub(crate) struct Seen {
    pub(crate) node: u32,
    pub(crate) at: Instant,
    pub(crate) command: v1::Command,
}

impl Seen {
    pub(crate) fn id(&self) -> &v1::OperationId {
        self.command.id.as_ref().expect("a write carries an id")
    }
}

#[derive(Default)]
struct State {
    ranges: Vec<FakeRange>,
    values: BTreeMap<Bytes, (Bytes, v1::Version)>,
    types: types::Types,
    results: BTreeMap<(Bytes, u64), v1::reply::Result>,
    /// How many writes took effect.
    applied: u64,
    scripts: BTreeMap<u32, VecDeque<Act>>,
    /// Each node's act after its script has ended.
    defaults: BTreeMap<u32, Act>,
    seen: Vec<Seen>,
    /// Commands per frame.
    frames: Vec<usize>,
    streams: usize,
    reports_progress: bool,
    locates: usize,
    /// The number of times that all nodes were replaced.
    replacements: u32,
    /// The error for the lookups of each keyspace.
    locate_failures: BTreeMap<String, Error>,
    clock_ms: u64,
    admin_calls: Vec<(u32, &'static str)>,
    admin_failures: BTreeMap<u32, Status>,
    /// The region of each node. The default is `eu`.
    regions: BTreeMap<u32, &'static str>,
    /// Each node's delay before it replies to `Hello`.
    round_trips: BTreeMap<u32, Duration>,
    /// The nodes that run 0.5.0.
    old_nodes: BTreeSet<u32>,
    /// Whether a lock has created the keyspace `locks`.
    has_locks: bool,
    /// The watch calls that the test has not taken yet.
    watches: VecDeque<WatchCall>,
}

/// The cluster: three nodes at `n1:7400` to `n3:7400`, one range led by n1.
#[derive(Clone)]
pub(crate) struct Cluster {
    pub(crate) net: Arc<MemoryNet>,
    state: Arc<Mutex<State>>,
    started: Instant,
    watch_opened: Arc<Notify>,
}

pub(crate) const NODES: [u32; 3] = [1, 2, 3];

fn members(replacements: u32) -> [u32; 3] {
    NODES.map(|node| node + 3 * replacements)
}

pub(crate) fn address(node: u32) -> String {
    format!("n{node}:7400")
}

impl Cluster {
    pub(crate) async fn start() -> Self {
        let ranges = vec![FakeRange { id: 7, start: "", end: None, leader: 1 }];
        Self::start_with(ranges).await
    }

    pub(crate) async fn start_with(ranges: Vec<FakeRange>) -> Self {
        let state = State { ranges, clock_ms: 1_000_000, ..State::default() };
        let cluster = Self {
            net: Arc::new(MemoryNet::default()),
            state: Arc::new(Mutex::new(state)),
            started: Instant::now(),
            watch_opened: Arc::default(),
        };
        for node in NODES {
            cluster.serve(node).await;
        }
        cluster
    }

    async fn serve(&self, node: u32) {
        let (_, incoming) = self.net.listen(&address(node)).await.unwrap();
        let fake = FakeNode { node, cluster: self.clone() };
        let admin = admin::FakeAdmin { node, cluster: self.clone() };
        let server = tonic::transport::Server::builder()
            .max_concurrent_streams(1024)
            .add_service(LatitudeServer::new(fake))
            .add_service(v1::limiter_server::LimiterServer::new(limiter::FakeLimiter))
            .add_service(AdminServer::new(admin));
        tokio::spawn(server.serve_with_incoming(incoming));
    }

    /// Moves everything to three new nodes in `region`. The old ones stop after `overlap`.
    pub(crate) async fn replace_nodes(&self, region: &'static str, overlap: Duration) {
        let before = self.state.lock().unwrap().replacements;
        for node in members(before + 1) {
            self.serve(node).await;
            self.place(node, region, Duration::ZERO);
            self.set_leader(node);
        }
        self.state.lock().unwrap().replacements += 1;
        tokio::time::sleep(overlap).await;
        for node in members(before) {
            self.net.refuse(&address(node));
        }
    }

    pub(crate) fn fail_locates(&self, keyspace: &str, reason: Reason) {
        let error = Error::new(reason, "the lookup is rejected");
        self.state.lock().unwrap().locate_failures.insert(keyspace.into(), error);
    }

    /// A client with n1 and n2 as its seeds.
    pub(crate) fn client(&self) -> Client {
        self.client_in("")
    }

    pub(crate) fn client_in(&self, region: &str) -> Client {
        Client::builder()
            .region(region)
            .seeds([address(1), address(2)])
            .net(Arc::clone(&self.net) as Arc<dyn Net>)
            .random_seed(7)
            .build()
    }

    /// Scripts how a node handles its next commands, one act for each.
    pub(crate) fn script(&self, node: u32, acts: impl IntoIterator<Item = Act>) {
        self.state.lock().unwrap().scripts.entry(node).or_default().extend(acts);
    }

    /// Sets how a node handles all commands after its script has ended.
    pub(crate) fn set_default(&self, node: u32, act: Act) {
        self.state.lock().unwrap().defaults.insert(node, act);
    }

    /// Makes later streams report progress.
    pub(crate) fn report_progress(&self) {
        self.state.lock().unwrap().reports_progress = true;
    }

    /// Restarts a node with version 0.5.0.
    pub(crate) fn downgrade(&self, node: u32) {
        self.state.lock().unwrap().old_nodes.insert(node);
        self.net.cut(&address(node));
    }

    /// Waits for the next watch call at any node.
    pub(crate) async fn next_watch(&self) -> WatchCall {
        loop {
            if let Some(call) = self.state.lock().unwrap().watches.pop_front() {
                return call;
            }
            self.watch_opened.notified().await;
        }
    }

    pub(crate) fn set_ranges(&self, ranges: Vec<FakeRange>) {
        self.state.lock().unwrap().ranges = ranges;
    }

    pub(crate) fn set_leader(&self, leader: u32) {
        for range in &mut self.state.lock().unwrap().ranges {
            range.leader = leader;
        }
    }

    /// Sets a node's region and round-trip time.
    pub(crate) fn place(&self, node: u32, region: &'static str, round_trip: Duration) {
        let mut state = self.state.lock().unwrap();
        state.regions.insert(node, region);
        state.round_trips.insert(node, round_trip);
    }

    /// Sets the cluster's clock back.
    pub(crate) fn set_clock_back(&self, ms: u64) {
        self.state.lock().unwrap().clock_ms -= ms;
    }

    /// Sets the cluster's clock forward. To a client, this looks like its own suspension.
    pub(crate) fn set_clock_forward(&self, ms: u64) {
        self.state.lock().unwrap().clock_ms += ms;
    }

    /// The cluster's clock.
    pub(crate) fn now(&self) -> Timestamp {
        self.clock()
    }

    pub(crate) fn applied(&self) -> u64 {
        self.state.lock().unwrap().applied
    }

    pub(crate) fn seen(&self) -> Vec<Seen> {
        self.state.lock().unwrap().seen.clone()
    }

    pub(crate) fn frames(&self) -> Vec<usize> {
        self.state.lock().unwrap().frames.clone()
    }

    pub(crate) fn streams(&self) -> usize {
        self.state.lock().unwrap().streams
    }

    pub(crate) fn locates(&self) -> usize {
        self.state.lock().unwrap().locates
    }

    /// Makes a node fail all admin calls with this status.
    pub(crate) fn fail_admin(&self, node: u32, failure: Status) {
        self.state.lock().unwrap().admin_failures.insert(node, failure);
    }

    /// Returns and clears the recorded admin calls, as (node, method).
    pub(crate) fn take_admin_calls(&self) -> Vec<(u32, &'static str)> {
        std::mem::take(&mut self.state.lock().unwrap().admin_calls)
    }

    fn clock(&self) -> Timestamp {
        let ms = self.state.lock().unwrap().clock_ms;
        Timestamp::from_ms(ms + self.started.elapsed().as_millis() as u64)
    }
}

impl State {
    fn act(&mut self, node: u32) -> Act {
        let next = self.scripts.get_mut(&node).and_then(VecDeque::pop_front);
        next.or_else(|| self.defaults.get(&node).cloned()).unwrap_or(Act::Serve)
    }

    fn check_keyspace(&self, name: &str) -> Result<(), Error> {
        if name == "nowhere" || name == "locks" && !self.has_locks {
            let message = format!("no keyspace is called {name:?}");
            return Err(Error::new(Reason::KeyspaceUnknown, message));
        }
        Ok(())
    }

    fn range_of(&self, key: &[u8]) -> FakeRange {
        let covers = |range: &&FakeRange| {
            range.start.as_bytes() <= key && range.end.is_none_or(|end| key < end.as_bytes())
        };
        self.ranges.iter().find(covers).expect("the ranges cover all keys").clone()
    }

    fn serve(&mut self, node: u32, clock: Timestamp, command: &v1::Command) -> v1::reply::Result {
        use v1::command::Operation;
        let operation = command.operation.clone().expect("a command holds an operation");
        // As far as routing goes, a reverse scan is at the key below its end.
        let range = match &operation {
            Operation::Get(get) => self.range_of(&get.key),
            Operation::Put(put) | Operation::PutKeepingExpiry(put) => self.range_of(&put.key),
            Operation::GetMany(many) => self.range_of(&many.keys[0]),
            Operation::Transact(_)
            | Operation::Commit(_)
            | Operation::Join(_)
            | Operation::DeletePrefix(_)
            | Operation::Query(_) => self.range_of(&Bytes::new()),
            Operation::Touch(touch) => self.range_of(&touch.key),
            Operation::Persist(persist) => self.range_of(&persist.key),
            Operation::Edit(edit) => self.range_of(&edit.key),
            Operation::GetPart(get) => self.range_of(&get.key),
            Operation::Lock(lock) => self.range_of(&lock.key),
            Operation::RenewLock(renew) => self.range_of(&renew.key),
            Operation::Unlock(unlock) => self.range_of(&unlock.key),
            Operation::Delete(delete) => self.range_of(&delete.key),
            Operation::CompareAndSet(cas) | Operation::CompareAndSetKeepingExpiry(cas) => {
                self.range_of(&cas.key)
            }
            Operation::Scan(scan) if scan.reverse => {
                let starts = self.ranges.iter().map(|range| range.start.as_bytes());
                let below =
                    starts.filter(|start| scan.end.as_deref().is_none_or(|end| *start < end));
                self.range_of(below.max().unwrap_or_default())
            }
            Operation::Scan(scan) => self.range_of(&scan.start),
            Operation::CounterAdd(add) => self.range_of(&add.key),
            Operation::CounterReset(reset) => self.range_of(&reset.key),
            Operation::SetAdd(add) => self.range_of(&add.key),
            Operation::SetRemove(remove) => self.range_of(&remove.key),
            Operation::MapPut(put) => self.range_of(&put.key),
            Operation::MapRemove(remove) => self.range_of(&remove.key),
            Operation::FlagEnable(enable) => self.range_of(&enable.key),
            Operation::FlagDisable(disable) => self.range_of(&disable.key),
        };
        if range.id != command.range_id && command.range_id != 0 {
            return error(&Error::new(Reason::RangeMoved, "the key is in another range"));
        }
        let read =
            matches!(operation, Operation::Get(_) | Operation::GetMany(_) | Operation::Scan(_));
        let any_replica = read && command.level > v1::Level::Strict as i32;
        if range.leader != node && command.no_forward && !any_replica {
            return error(&not_leader(range.id, Some(range.leader)));
        }
        let version = v1::Version {
            time: clock.0,
            writer: Some(v1::version::Writer::Node(node)),
            sequence: self.applied,
        };
        if command.id.as_ref().is_some_and(|id| clock > Timestamp(id.birth).plus_ms(ID_LIFETIME_MS))
        {
            return error(&id_expired());
        }
        let id = command.id.as_ref().map(|id| (id.client.clone(), id.sequence));
        if let Some(first) = id.as_ref().and_then(|id| self.results.get(id)) {
            return first.clone();
        }
        // The one keyspace whose values are siblings.
        let siblings = command.keyspace == "notes";
        let result = match operation {
            Operation::Get(get) => return v1::reply::Result::Get(self.get(&get.key, &version)),
            Operation::GetMany(many) => {
                let results = many.keys.iter().map(|key| self.get(key, &version)).map(|got| {
                    let changed = got.version.as_ref().map_or(0, |version| version.time);
                    v1::GetResult { changed, ..got }
                });
                return v1::reply::Result::GetMany(v1::GetManyResult {
                    results: results.collect(),
                });
            }
            // Only counted: the tests look at the command and its id.
            Operation::Transact(_) => v1::reply::Result::Transact(v1::TransactResult {
                applied: true,
                version: Some(version),
                ..Default::default()
            }),
            Operation::Lock(_) | Operation::RenewLock(_) | Operation::Unlock(_) => {
                self.has_locks |= command.keyspace == "locks";
                locks::apply(&mut self.values, operation, version)
            }
            Operation::Scan(scan) => return self.scan(&scan, &range),
            // A test supplies the page.
            Operation::Query(_) => return v1::reply::Result::Scan(v1::ScanResult::default()),
            Operation::Put(put) if !siblings => {
                self.values.insert(put.key, (put.value, version.clone()));
                v1::reply::Result::Write(v1::WriteResult { version: Some(version) })
            }
            Operation::Delete(delete) if !siblings => {
                self.values.remove(&delete.key);
                v1::reply::Result::Write(v1::WriteResult { version: Some(version) })
            }
            Operation::CompareAndSet(cas) => {
                use v1::compare_and_set::Expected;
                let found = self.values.get(&cas.key);
                let applied = match cas.expected.expect("a condition") {
                    Expected::Absent(_) => found.is_none(),
                    Expected::Value(value) => found.is_some_and(|(held, _)| *held == value),
                    Expected::Version(version) => found.is_some_and(|(_, held)| *held == version),
                };
                let version = if applied {
                    match cas.new_value {
                        Some(value) => self.values.insert(cas.key, (value, version.clone())),
                        None => self.values.remove(&cas.key),
                    };
                    Some(version)
                } else {
                    found.map(|(_, version)| version.clone())
                };
                v1::reply::Result::CompareAndSet(v1::CompareAndSetResult { applied, version })
            }
            typed => self.types.write(typed, version),
        };
        self.applied += 1;
        self.results.extend(id.map(|id| (id, result.clone())));
        result
    }

    fn get(&self, key: &Bytes, now: &v1::Version) -> v1::GetResult {
        self.types.get(key, now).unwrap_or_else(|| {
            let (value, version) = self.values.get(key).cloned().unzip();
            v1::GetResult { value, version, ..Default::default() }
        })
    }

    fn scan(&self, scan: &v1::Scan, range: &FakeRange) -> v1::reply::Result {
        // The bounds of the range that lie inside the scan.
        let lower = Some(Bytes::from(range.start)).filter(|lower| *lower > scan.start);
        let upper = range
            .end
            .map(Bytes::from)
            .filter(|upper| scan.end.as_ref().is_none_or(|end| upper < end));
        let start = Bound::Included(lower.as_ref().unwrap_or(&scan.start));
        let end = upper.as_ref().or(scan.end.as_ref()).map_or(Bound::Unbounded, Bound::Excluded);
        let inside = self.values.range::<Bytes, _>((start, end));
        let row = |(key, (value, version)): (&Bytes, &(Bytes, v1::Version))| v1::Row {
            key: key.clone(),
            value: if scan.keys_only { Bytes::new() } else { value.clone() },
            version: Some(version.clone()),
            typed: None,
            expiry: None,
        };
        let limit = scan.limit as usize;
        let (rows, resume): (Vec<_>, _) = if scan.reverse {
            let all: Vec<_> = inside.rev().map(row).collect();
            let resume = (all.len() > limit).then(|| all[limit - 1].key.clone());
            (all, resume)
        } else {
            let all: Vec<_> = inside.map(row).collect();
            let resume = (all.len() > limit).then(|| all[limit].key.clone());
            (all, resume)
        };
        let resume = resume.or(if scan.reverse { lower } else { upper });
        let rows = rows.into_iter().take(limit).collect();
        v1::reply::Result::Scan(v1::ScanResult { rows, resume, ..Default::default() })
    }
}

fn error(error: &Error) -> v1::reply::Result {
    v1::reply::Result::Error(error_to_pb(error))
}

/// The error of a node that is not the leader.
pub(crate) fn not_leader(range: u64, leader: Option<u32>) -> Error {
    let leader = leader.map(|node| LeaderHint { range: RangeId(range), node: NodeId(node) });
    Error { leader, ..Error::new(Reason::NotLeader, "another node leads the range") }
}

/// How long after its birth a write is accepted.
const ID_LIFETIME_MS: u64 = 600_000;

/// The error for an expired id. Its outcome is unknown, because a node does not know of earlier attempts.
pub(crate) fn id_expired() -> Error {
    Error::unknown(Reason::IdExpired, "the write's id is more than ten minutes old")
}

/// The error for a write whose result is no longer stored.
pub(crate) fn id_retired() -> Error {
    Error::unknown(Reason::IdRetired, "the write was answered before")
}

/// The error for a session that is ahead of the node's clock.
pub(crate) fn token_from_future() -> Error {
    Error::new(Reason::TokenFromFuture, "the session is ahead of this node's clock")
}

/// The identity of the cluster in all tokens.
pub(crate) const CLUSTER: ClusterIdentity =
    ClusterIdentity { id: ClusterId([9; 16]), incarnation: 1 };

/// The token after a command: it depends on a log entry of the range with the commit timestamp `clock`.
fn token_after(command: &v1::Command, clock: Timestamp, node: u32) -> Bytes {
    let mut token = match &command.token[..] {
        [] => Token::new(CLUSTER),
        bytes => Token::decode_for(bytes, CLUSTER).expect("the client sends tokens as it got them"),
    };
    let commit_ts = CommitTimestamp { time: clock, node: NodeId(node) };
    token.observe_entry(RangeId(command.range_id), Epoch(command.range_epoch), commit_ts);
    token.encode().into()
}

struct FakeNode {
    node: u32,
    cluster: Cluster,
}

impl FakeNode {
    /// Starts to handle a command. The reply may come later or never.
    fn take(&self, command: v1::Command, replies: &mpsc::UnboundedSender<v1::Reply>) {
        let (node, cluster) = (self.node, self.cluster.clone());
        let tag = command.tag;
        let seen = Seen { node, at: Instant::now(), command: command.clone() };
        let act = {
            let mut state = cluster.state.lock().unwrap();
            state.seen.push(seen);
            state.act(node)
        };
        let serve = move || {
            let clock = cluster.clock();
            let result = cluster.state.lock().unwrap().serve(node, clock, &command);
            let receipt = v1::Receipt {
                node,
                range_id: command.range_id,
                level_asked: command.level,
                level_given: command.level,
                covers_session: true,
                ..Default::default()
            };
            let reported = command.receipt() != v1::ReceiptDetail::None;
            // Like a real node, return a token only if the command has one or requests a receipt.
            let continued = reported || !command.token.is_empty();
            v1::Reply {
                tag: command.tag,
                clock: clock.0,
                token: if continued { token_after(&command, clock, node) } else { Bytes::new() },
                receipt: reported.then_some(receipt),
                moment: None,
                result: Some(result),
            }
        };
        match act {
            Act::Change(change) => {
                let mut reply = serve();
                change(&mut reply);
                drop(replies.send(reply));
            }
            Act::Serve => drop(replies.send(serve())),
            Act::Fail(failure) => {
                let result = Some(error(&failure));
                drop(replies.send(v1::Reply { tag, result, ..Default::default() }));
            }
            Act::IdBehind(ahead_ms) => {
                let result = Some(error(&Error::new(Reason::IdBehind, "a younger write exists")));
                let clock = self.cluster.clock().plus_ms(ahead_ms).0;
                drop(replies.send(v1::Reply { tag, clock, result, ..Default::default() }));
            }
            Act::Silent => {}
            Act::ApplyOnly => drop(serve()),
            Act::ApplyAndCut => {
                serve();
                self.cluster.net.cut(&address(node));
            }
            Act::After(wait) => {
                let replies = replies.clone();
                tokio::spawn(async move {
                    tokio::time::sleep(wait).await;
                    drop(replies.send(serve()));
                });
            }
        }
    }
}

#[tonic::async_trait]
impl Latitude for FakeNode {
    type StreamStream = BoxStream<'static, Result<v1::ReplyFrame, Status>>;

    async fn execute(&self, _: Request<v1::Command>) -> Result<Response<v1::Reply>, Status> {
        Err(Status::unimplemented("the client uses the stream"))
    }

    async fn batch(
        &self,
        _: Request<v1::BatchRequest>,
    ) -> Result<Response<v1::BatchReply>, Status> {
        Err(Status::unimplemented("the client uses the stream"))
    }

    async fn stream(
        &self,
        request: Request<Streaming<v1::CommandFrame>>,
    ) -> Result<Response<Self::StreamStream>, Status> {
        self.cluster.state.lock().unwrap().streams += 1;
        let mut incoming = request.into_inner();
        let (replies, mut ready) = mpsc::unbounded_channel();
        let reports_progress = self.cluster.state.lock().unwrap().reports_progress;
        let (read, frames_read) = watch::channel(0);
        let node = Self { node: self.node, cluster: self.cluster.clone() };
        tokio::spawn(async move {
            while let Ok(Some(frame)) = incoming.message().await {
                read.send_modify(|frames| *frames += u64::from(reports_progress));
                if !frame.commands.is_empty() {
                    node.cluster.state.lock().unwrap().frames.push(frame.commands.len());
                }
                for command in frame.commands {
                    node.take(command, &replies);
                }
            }
        });
        let mut reports = tokio::time::interval(Duration::from_millis(250));
        let outgoing = futures::stream::poll_fn(move |cx| match ready.poll_recv(cx) {
            Poll::Pending if reports_progress => reports.poll_tick(cx).map(|_| Some(Vec::new())),
            polled => polled.map(|reply| Some(vec![reply?])),
        })
        .map(move |replies| {
            Ok(v1::ReplyFrame { replies, frames_read: *frames_read.borrow(), ..Default::default() })
        });
        Ok(Response::new(outgoing.boxed()))
    }

    type WatchStream = BoxStream<'static, Result<v1::WatchFrame, Status>>;

    async fn watch(
        &self,
        request: Request<v1::WatchRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let request = request.into_inner();
        let mut state = self.cluster.state.lock().unwrap();
        state.check_keyspace(&request.keyspace).map_err(|error| status_from_error(&error))?;
        let (frames, mut ready) = mpsc::channel(1);
        state.watches.push_back(WatchCall { node: self.node, request, frames });
        self.cluster.watch_opened.notify_one();
        Ok(Response::new(futures::stream::poll_fn(move |cx| ready.poll_recv(cx)).boxed()))
    }

    async fn hello(
        &self,
        _: Request<v1::HelloRequest>,
    ) -> Result<Response<v1::HelloReply>, Status> {
        let round_trip = self.cluster.state.lock().unwrap().round_trips.get(&self.node).copied();
        tokio::time::sleep(round_trip.unwrap_or_default()).await;
        let is_old = self.cluster.state.lock().unwrap().old_nodes.contains(&self.node);
        let (feature_level, version) = if is_old { (8, "0.5.0") } else { (9, "0.6.0") };
        Ok(Response::new(v1::HelloReply {
            feature_level,
            version: version.into(),
            node: self.node,
            clock: self.cluster.clock().0,
            ..Default::default()
        }))
    }

    async fn locate(
        &self,
        request: Request<v1::LocateRequest>,
    ) -> Result<Response<v1::LocateReply>, Status> {
        let request = request.into_inner();
        let mut state = self.cluster.state.lock().unwrap();
        state.locates += 1;
        if let Some(error) = state.locate_failures.get(&request.keyspace) {
            return Err(status_from_error(error));
        }
        let members = members(state.replacements);
        state.check_keyspace(&request.keyspace).map_err(|error| status_from_error(&error))?;
        let above_start =
            |range: &&FakeRange| range.end.is_none_or(|end| *request.start < *end.as_bytes());
        let ranges = state.ranges.iter().filter(above_start).map(|range| v1::RangeLocation {
            range_id: range.id,
            epoch: 1,
            start: range.start.into(),
            end: range.end.map(Into::into),
            nodes: members.to_vec(),
            leader: range.leader,
            relays: Vec::new(),
        });
        let nodes = members.map(|node| v1::NodeLocation {
            node,
            address: address(node),
            region: state.regions.get(&node).copied().unwrap_or("eu").into(),
            zone: "a".into(),
        });
        Ok(Response::new(v1::LocateReply {
            keyspace_id: 16,
            default_level: v1::Level::Strict as i32,
            ranges: ranges.collect(),
            nodes: nodes.to_vec(),
            version: state.replacements.into(),
        }))
    }
}
