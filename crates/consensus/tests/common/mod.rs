//! A test cluster: replicas of one range in one process, over links that can be delayed, cut and counted.

#![allow(dead_code, reason = "each test file uses a part of it")]

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use latitude_consensus::{
    Appended, Birth, Class, Committer, Creation, Failpoints, Flush, Group, GroupContext,
    LeaderToken, OpenError, ProposeError, Registry, Settings, SharedState, SnapshotSettings,
    Snapshots, Step, Transport, TransportError, seed_thread_rng,
};
use latitude_range::{
    AUDIT_FORMAT, Audit, Body, Entry, Op, Operation, RangeMeta, Reader, Reply, Write, WriteResult,
};
use latitude_storage::memory::{MemoryDisk, MemoryEngine};
use latitude_storage::{Batch, Column, Engine, View, key};
use latitude_types::{
    ClientId, CommitTimestamp, Dependencies, Epoch, Generation, Key, KeySpan, KeyspaceId, Level,
    NodeId, OperationId, OperationKind, OriginTimestamps, RangeId, ReplicaId, Timestamp,
};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::Instant;

/// The range of every test.
pub(crate) const RANGE: RangeId = RangeId(7);

/// A link stops replying after this many calls.
const CALLS_MAX: usize = 100_000;

/// The replica of a node.
pub(crate) fn replica(node: u32) -> ReplicaId {
    ReplicaId { node: NodeId(node), generation: Generation(1) }
}

type LinkKey = (NodeId, ReplicaId, Class);
type Answer = Result<Bytes, TransportError>;

struct Message {
    due: Instant,
    range: RangeId,
    body: Bytes,
    answer: oneshot::Sender<Answer>,
}

/// The kind of a message.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Kind {
    /// Shared heartbeats.
    Shared,
    /// A heartbeat or a probe of one range.
    Heartbeat,
    /// Entries, commit notices, votes and snapshots.
    Log,
}

#[derive(Default)]
struct NetState {
    registries: BTreeMap<NodeId, Registry>,
    delay: Duration,
    /// The additional latency of calls to a node.
    detours: BTreeMap<NodeId, Duration>,
    /// The time that a message needs on a connection for large appends.
    large_crossing: Duration,
    /// When the last such message has crossed.
    large_crossed: Option<Instant>,
    /// Whether each node is in a region of its own.
    has_regions: bool,
    /// The nodes that promise a lease.
    promising: BTreeSet<NodeId>,
    /// Cut directions: from, to.
    cut: BTreeSet<(u32, u32)>,
    /// The nodes that receive no message of these kinds.
    blocked: BTreeSet<(u32, Kind)>,
    /// The number of calls of each kind.
    kinds: BTreeMap<Kind, usize>,
    /// The number of calls from one node to another.
    calls: BTreeMap<(u32, u32), usize>,
    /// The bytes of the calls to each node, without heartbeats.
    log_bytes: BTreeMap<u32, usize>,
    connections: BTreeMap<LinkKey, mpsc::UnboundedSender<Message>>,
}

/// The links between the nodes.
#[derive(Clone, Default)]
pub(crate) struct Net(Arc<Mutex<NetState>>);

impl Net {
    fn lock(&self) -> MutexGuard<'_, NetState> {
        self.0.lock()
    }

    /// Sets the latency of every message, each way.
    pub(crate) fn set_delay(&self, delay: Duration) {
        self.lock().delay = delay;
    }

    /// Makes calls to a node take longer than others.
    pub(crate) fn set_detour(&self, node: u32, more: Duration) {
        self.lock().detours.insert(NodeId(node), more);
    }

    /// Slows down the connections for large appends. They report their progress.
    pub(crate) fn set_large_crossing(&self, time: Duration) {
        self.lock().large_crossing = time;
    }

    /// Puts each node into a region of its own.
    pub(crate) fn separate_regions(&self) {
        self.lock().has_regions = true;
    }

    /// Makes a node promise a lease.
    pub(crate) fn promise_lease(&self, node: u32) {
        self.lock().promising.insert(NodeId(node));
    }

    /// Cuts one direction between two nodes; messages in flight are lost.
    pub(crate) fn cut(&self, from: u32, to: u32) {
        self.lock().cut.insert((from, to));
    }

    /// Cuts all links of a node, in both directions.
    pub(crate) fn isolate(&self, node: u32) {
        for other in (1..=5).filter(|other| *other != node) {
            self.cut(node, other);
            self.cut(other, node);
        }
    }

    /// Heals all cuts.
    pub(crate) fn heal(&self) {
        let mut state = self.lock();
        state.cut.clear();
        state.blocked.clear();
    }

    /// Makes later messages of these kinds to a node fail, until the network is healed.
    pub(crate) fn block(&self, to: u32, kinds: &[Kind]) {
        self.lock().blocked.extend(kinds.iter().map(|kind| (to, *kind)));
    }

    /// The number of calls of a kind so far, between any nodes.
    pub(crate) fn calls_of(&self, kind: Kind) -> usize {
        self.lock().kinds.get(&kind).copied().unwrap_or(0)
    }

    /// The number of calls from `from` to `to` so far.
    pub(crate) fn calls(&self, from: u32, to: u32) -> usize {
        self.lock().calls.get(&(from, to)).copied().unwrap_or(0)
    }

    /// The bytes of the calls to a node so far, without heartbeats. Failed calls count.
    pub(crate) fn log_bytes(&self, to: u32) -> usize {
        self.lock().log_bytes.get(&to).copied().unwrap_or(0)
    }

    fn passes(&self, from: NodeId, to: NodeId) -> Result<(), TransportError> {
        if self.lock().cut.contains(&(from.0, to.0)) {
            return Err(TransportError(format!("the link from {from} to {to} is cut")));
        }
        Ok(())
    }

    /// Delivers the messages of one connection in order, without waiting for replies.
    async fn deliver(self, (from, to, _): LinkKey, mut messages: mpsc::UnboundedReceiver<Message>) {
        while let Some(Message { due, range, body, answer }) = messages.recv().await {
            tokio::time::sleep_until(due).await;
            let dispatched = self.passes(from, to.node).and_then(|()| {
                let registry = self.lock().registries.get(&to.node).cloned();
                let registry = registry.ok_or(TransportError(format!("{to} is down")))?;
                registry
                    .dispatch(from, range, to.generation, &body)
                    .map_err(|error| TransportError(error.to_string()))
            });
            let net = self.clone();
            let mut reply = async move {
                let reply = dispatched?.await.map_err(|error| TransportError(error.to_string()))?;
                let delay = net.lock().delay;
                tokio::time::sleep(delay).await;
                net.passes(to.node, from)?;
                Ok(reply)
            }
            .boxed();
            match futures::poll!(&mut reply) {
                std::task::Poll::Ready(reply) => drop(answer.send(reply)),
                std::task::Poll::Pending => {
                    tokio::spawn(async move { drop(answer.send(reply.await)) });
                }
            }
        }
    }
}

/// A node's end of the links.
struct End {
    net: Net,
    from: NodeId,
}

impl Transport for End {
    fn is_in_other_region(&self, node: NodeId) -> bool {
        self.net.lock().has_regions && node != self.from
    }

    fn last_progress(&self, _: NodeId, class: Class) -> Option<Instant> {
        let crossed = self.net.lock().large_crossed.filter(|_| class == Class::LargeAppends)?;
        Some(crossed.min(Instant::now()))
    }

    fn promises_lease(&self) -> bool {
        self.net.lock().promising.contains(&self.from)
    }

    fn call(
        &self,
        to: ReplicaId,
        range: RangeId,
        class: Class,
        body: Bytes,
    ) -> BoxFuture<'static, Answer> {
        let kind = match class {
            _ if range != RANGE => Kind::Shared,
            Class::Heartbeat => Kind::Heartbeat,
            _ => Kind::Log,
        };
        let calls = {
            let mut state = self.net.lock();
            *state.kinds.entry(kind).or_default() += 1;
            if kind == Kind::Log {
                *state.log_bytes.entry(to.node.0).or_default() += body.len();
            }
            let calls = state.calls.entry((self.from.0, to.node.0)).or_default();
            *calls += 1;
            *calls
        };
        if calls > CALLS_MAX {
            // A busy loop would block this thread and the paused clock forever. Stop it here, so that the
            // test can check the number of calls.
            return std::future::pending().boxed();
        }
        if let Err(error) = self.net.passes(self.from, to.node) {
            return async move { Err(error) }.boxed();
        }
        let mut state = self.net.lock();
        if state.blocked.contains(&(to.node.0, kind)) {
            return async move { Err(TransportError(format!("{kind:?} is blocked"))) }.boxed();
        }
        let detour = state.detours.get(&to.node).copied().unwrap_or_default();
        let mut due = Instant::now() + state.delay + detour;
        if class == Class::LargeAppends {
            due += state.large_crossing;
            state.large_crossed = Some(due);
        }
        let key = (self.from, to, class);
        let connection = state.connections.entry(key).or_insert_with(|| {
            let (sender, receiver) = mpsc::unbounded_channel();
            tokio::spawn(self.net.clone().deliver(key, receiver));
            sender
        });
        let (answer, answered) = oneshot::channel();
        assert!(
            connection.send(Message { due, range, body, answer }).is_ok(),
            "connections never end"
        );
        async move { answered.await.unwrap_or_else(|_| Err(TransportError("lost".into()))) }.boxed()
    }
}

/// The planned faults of nodes.
#[derive(Default)]
pub(crate) struct Plan {
    /// The step, and how many more times a node that reaches it crashes.
    crash_at: Option<(Step, u32)>,
    /// One in this many unsynced batches survives; 0: none.
    spares: usize,
    crashed: Vec<u32>,
    /// The node whose syncs wait.
    held: Option<u32>,
}

/// The syncs of one node, which follow the plan.
struct Syncs {
    node: u32,
    engine: Arc<MemoryEngine>,
    plan: Arc<Mutex<Plan>>,
}

impl Flush for Syncs {
    fn flush(&mut self) -> BoxFuture<'_, latitude_storage::Result<()>> {
        Box::pin(async move {
            while self.plan.lock().held == Some(self.node) {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            self.engine.sync()
        })
    }
}

/// The failpoints of one node, which follow the plan.
struct Crashes {
    node: u32,
    disk: MemoryDisk,
    plan: Arc<Mutex<Plan>>,
}

impl Failpoints for Crashes {
    fn reached(&self, _: RangeId, step: Step) -> std::io::Result<()> {
        let mut plan = self.plan.lock();
        match &mut plan.crash_at {
            Some((at, times)) if *at == step && *times > 0 => *times -= 1,
            _ => return Ok(()),
        }
        plan.spares += 1;
        let spares = plan.spares;
        self.disk.crash(|unsynced| if spares.is_multiple_of(2) { unsynced / spares } else { 0 });
        plan.crashed.push(self.node);
        Err(std::io::Error::other(format!("node {} crashes at {step}", self.node)))
    }
}

/// A node that is up.
pub(crate) struct Up {
    pub(crate) engine: Arc<MemoryEngine>,
    pub(crate) committer: Committer,
    pub(crate) context: GroupContext,
    pub(crate) registry: Registry,
    pub(crate) group: Group,
    run: [tokio::task::JoinHandle<()>; 6],
}

/// A running node whose replica is not open.
pub(crate) struct Powered {
    pub(crate) engine: Arc<MemoryEngine>,
    context: GroupContext,
    run: tokio::task::JoinHandle<()>,
    pub(crate) registry: Registry,
}

/// A node that expects a replica.
pub(crate) struct Expecting {
    node: u32,
    pub(crate) powered: Powered,
    made: Arc<Notify>,
}

impl Expecting {
    /// Stops the node and waits until its engine is closed.
    pub(crate) async fn crash(self) {
        self.powered.run.abort();
        self.powered.registry.stop_expecting(RANGE).await;
        let engine = Arc::downgrade(&self.powered.engine);
        drop(self);
        while engine.strong_count() > 0 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}

/// The metadata of the range before its first entry.
fn range_meta() -> RangeMeta {
    RangeMeta::new(RANGE, KeyspaceId::DEFAULT, KeySpan::all(), 1 << 20, true)
}

/// Three nodes with a replica each.
pub(crate) struct Cluster {
    pub(crate) net: Net,
    pub(crate) settings: Settings,
    pub(crate) snapshots: SnapshotSettings,
    plan: Arc<Mutex<Plan>>,
    /// How long a node stays silent after its start, if at all.
    pub(crate) silence: Option<Duration>,
    disks: BTreeMap<u32, MemoryDisk>,
    /// The replica ids of nodes that were added later.
    replicas: BTreeMap<u32, ReplicaId>,
    up: BTreeMap<u32, Up>,
    clock: Mutex<u64>,
}

impl Cluster {
    /// Three replicas with the same first rows; none has campaigned.
    pub(crate) async fn new() -> Self {
        Self::with_delay(Duration::from_millis(5)).await
    }

    /// Like [`Self::new`], with this latency each way.
    pub(crate) async fn with_delay(delay: Duration) -> Self {
        Self::with(delay, SnapshotSettings::default()).await
    }

    /// Like [`Self::with_delay`], with these snapshot settings.
    pub(crate) async fn with(delay: Duration, snapshots: SnapshotSettings) -> Self {
        seed_thread_rng(7);
        let net = Net::default();
        net.set_delay(delay);
        let disks = (1..=3).map(|node| (node, MemoryDisk::new())).collect();
        let settings = Settings::for_round_trip(2 * delay);
        let mut cluster = Self {
            net,
            settings,
            snapshots,
            plan: Arc::default(),
            silence: None,
            disks,
            replicas: BTreeMap::new(),
            up: BTreeMap::new(),
            clock: Mutex::new(1_000),
        };
        let birth =
            Birth { meta: range_meta(), voters: (1..=3).map(replica).collect(), learners: vec![] };
        for node in 1..=3 {
            let engine =
                MemoryEngine::open(cluster.disk(node)).expect("no other engine has the disk open");
            let mut batch = Batch::new();
            birth.stage(replica(node), &engine, &mut batch);
            engine.write(batch).expect("the disk has space");
            engine.sync().expect("the sync succeeds");
        }
        for node in 1..=3 {
            cluster.start(node).await.expect("the replica was just created");
        }
        cluster
    }

    /// A new cluster whose leader is node 1.
    pub(crate) async fn led() -> (Self, LeaderToken) {
        Self::new().await.lead().await
    }

    /// Makes node 1 the leader. It wins, because no other node campaigns.
    pub(crate) async fn lead(self) -> (Self, LeaderToken) {
        let cluster = self;
        cluster.group(1).campaign_at_birth().await;
        let (leader, token) = cluster.leader().await;
        assert_eq!(leader, 1);
        // A leader accepts writes only after a quorum has acknowledged it.
        cluster.group(1).read_index(Duration::from_secs(10)).await.expect("all are up");
        (cluster, token)
    }

    pub(crate) fn disk(&self, node: u32) -> &MemoryDisk {
        &self.disks[&node]
    }

    pub(crate) fn node(&self, node: u32) -> &Up {
        &self.up[&node]
    }

    pub(crate) fn group(&self, node: u32) -> &Group {
        &self.node(node).group
    }

    /// Starts a node from its disk.
    pub(crate) async fn start(&mut self, node: u32) -> Result<(), OpenError> {
        let powered = self.power_on(node);
        self.open(node, powered).await
    }

    /// Starts a node without opening its replica.
    fn power_on(&self, node: u32) -> Powered {
        let engine = Arc::new(
            MemoryEngine::open(self.disk(node)).expect("no other engine has the disk open"),
        );
        let (committer, run) = Committer::new(Syncs {
            node,
            engine: Arc::clone(&engine),
            plan: Arc::clone(&self.plan),
        });
        let run = tokio::spawn(run);
        let crashes = Crashes { node, disk: self.disk(node).clone(), plan: Arc::clone(&self.plan) };
        let snapshots = Snapshots::open(&*engine, self.snapshots, Arc::new(crashes));
        let context = GroupContext {
            snapshots: snapshots.expect("the store reads"),
            shared: SharedState::new(&self.snapshots, Default::default()),
            engine: Arc::clone(&engine) as Arc<dyn Engine>,
            committer,
            transport: Arc::new(End { net: self.net.clone(), from: NodeId(node) }),
            settings: self.settings,
            silent_until: self.silence.map(|silence| Instant::now() + silence),
        };
        Powered { engine, context, run, registry: Registry::default() }
    }

    /// Opens the replica of a node that was started.
    async fn open(&mut self, node: u32, powered: Powered) -> Result<(), OpenError> {
        let Powered { engine, context, run, registry } = powered;
        let replica = self.replicas.get(&node).copied().unwrap_or_else(|| replica(node));
        let group = match Group::open(&context, RANGE, replica).await {
            Ok(group) => group,
            Err(error) => {
                run.abort();
                return Err(error);
            }
        };
        let silent = group.clone();
        let run = [
            run,
            tokio::spawn(group.run_log_trimming()),
            tokio::spawn(group.run_audits()),
            tokio::spawn(group.run_offers()),
            tokio::spawn(registry.clone().drive(self.settings, 0)),
            tokio::spawn(async move { silent.end_silence().await }),
        ];
        registry.insert(group.clone());
        self.net.lock().registries.insert(NodeId(node), registry.clone());
        let committer = context.committer.clone();
        self.up.insert(node, Up { engine, committer, context, registry, group, run });
        Ok(())
    }

    /// Starts an empty node that expects this replica.
    pub(crate) fn expect(&mut self, replica: ReplicaId) -> Expecting {
        let node = replica.node.0;
        self.disks.insert(node, MemoryDisk::new());
        self.replicas.insert(node, replica);
        let powered = self.power_on(node);
        let made = Arc::new(Notify::new());
        let notify = Arc::clone(&made);
        let stage_row = |batch: &mut Batch| {
            batch.put(Column::Node, key::node::replica(RANGE), b"noted".to_vec());
        };
        let creation =
            Creation::new(&powered.context, replica, range_meta(), stage_row, move || {
                notify.notify_one()
            });
        powered.registry.expect(creation);
        self.net.lock().registries.insert(replica.node, powered.registry.clone());
        Expecting { node, powered, made }
    }

    /// Opens the replica that a node expected.
    pub(crate) async fn open_created(&mut self, expecting: Expecting) {
        let Expecting { node, powered, made } = expecting;
        made.notified().await;
        powered.registry.stop_expecting(RANGE).await;
        self.open(node, powered).await.expect("it was just created");
    }

    /// Restarts a node that lost power while its replica was being created. Returns whether the replica
    /// exists.
    pub(crate) async fn restart_created(&mut self, replica: ReplicaId) -> bool {
        self.plan.lock().crashed.clear();
        let powered = self.power_on(replica.node.0);
        let replica_row = powered.engine.get(Column::Node, &key::node::replica(RANGE));
        if replica_row.expect("the store reads").is_none() {
            powered.run.abort();
            return false;
        }
        self.open(replica.node.0, powered).await.expect("its replica row exists");
        true
    }

    /// Cuts a node's power: everything not synced is lost.
    pub(crate) async fn crash(&mut self, node: u32) {
        self.disk(node).crash(|_| 0);
        self.tear_down(node).await;
    }

    /// Makes nodes lose power when they reach this snapshot step, `times` times in total.
    pub(crate) fn crash_at(&self, step: Step, times: u32) {
        self.plan.lock().crash_at = Some((step, times));
    }

    /// Makes the syncs of a node wait until the next call.
    pub(crate) fn hold_syncs(&self, node: Option<u32>) {
        self.plan.lock().held = node;
    }

    /// The number of crashes that are left of those planned by [`Cluster::crash_at`].
    pub(crate) fn crashes_left(&self) -> u32 {
        let plan = self.plan.lock();
        plan.crash_at.map_or(0, |(_, times)| times)
    }

    /// Restarts every node that has crashed by [`Cluster::crash_at`]; returns the number of crashes.
    pub(crate) async fn restart_crashed(&mut self) -> usize {
        let mut count = 0;
        loop {
            let Some(node) = self.plan.lock().crashed.pop() else {
                return count;
            };
            count += 1;
            if self.up.contains_key(&node) {
                self.tear_down(node).await;
            }
            // The node may crash again during startup, which puts it back on the list.
            let started = self.start(node).await;
            let again = self.plan.lock().crashed.contains(&node);
            assert!(again || started.is_ok(), "{:?}", started.err());
        }
    }

    /// Takes down a node whose disk has crashed already.
    async fn tear_down(&mut self, node: u32) {
        self.net.lock().registries.remove(&NodeId(node));
        let up = self.up.remove(&node).expect("the node is up");
        up.registry.remove(RANGE);
        up.group.stop().await;
        up.run.iter().for_each(tokio::task::JoinHandle::abort);
    }

    /// The nodes that are up.
    pub(crate) fn nodes(&self) -> Vec<u32> {
        self.up.keys().copied().collect()
    }

    /// Shuts a node down cleanly.
    pub(crate) async fn shut_down(&mut self, node: u32) {
        self.net.lock().registries.remove(&NodeId(node));
        let up = self.up.remove(&node).expect("the node is up");
        up.registry.remove(RANGE);
        up.group.stop().await;
        up.run.iter().for_each(tokio::task::JoinHandle::abort);
        let engine = Arc::downgrade(&up.engine);
        drop(up);
        self.wait("the engine is closed", || (engine.strong_count() == 0).then_some(())).await;
    }

    /// Waits until a node leads, at most a minute.
    pub(crate) async fn leader(&self) -> (u32, LeaderToken) {
        self.leader_other_than(0).await
    }

    /// Waits until a node other than `former` leads.
    pub(crate) async fn leader_other_than(&self, former: u32) -> (u32, LeaderToken) {
        let found = self.wait("a node leads", || {
            self.up
                .iter()
                .filter(|(node, _)| **node != former)
                .find_map(|(node, up)| up.group.leadership().token.map(|token| (*node, token)))
        });
        found.await
    }

    /// Waits until `poll` returns a value, at most a minute.
    pub(crate) async fn wait<T>(&self, condition: &str, mut poll: impl FnMut() -> Option<T>) -> T {
        let deadline = Instant::now() + Duration::from_secs(60);
        loop {
            if let Some(value) = poll() {
                return value;
            }
            assert!(Instant::now() < deadline, "not within a minute: {condition}");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// An entry that puts a value, with the next commit timestamp.
    pub(crate) fn entry(&self, key: &str, value: &str) -> (CommitTimestamp, Bytes) {
        let mut clock = self.clock.lock();
        *clock += 1;
        let commit_ts = CommitTimestamp { time: Timestamp::from_ms(*clock), node: NodeId(1) };
        let operation = Operation {
            id: OperationId {
                birth: commit_ts.time,
                client: ClientId([9; 16]),
                sequence: *clock,
                kind: OperationKind::Log,
            },
            answered_below: 0,
            level: Level::Strict,
            key: Key::new(key.as_bytes()).expect("a short key"),
            op: Op::Put { value: Bytes::copy_from_slice(value.as_bytes()) },
            removed_ids: vec![],
            must_fold: OriginTimestamps::default(),
            deps: Dependencies::default(),
            extensions: vec![],
        };
        let entry = Entry {
            commit_ts,
            range: RANGE,
            epoch: Epoch(1),
            keyspace: KeyspaceId::DEFAULT,
            body: Body::Write(Write { segments: vec![], operations: vec![operation] }),
        };
        (commit_ts, entry.encode())
    }

    /// An audit entry, with the next commit timestamp.
    pub(crate) fn audit_entry(&self) -> Bytes {
        let (commit_ts, _) = self.entry("k", "never proposed");
        let body = Body::Audit(Audit { format: AUDIT_FORMAT });
        let (epoch, keyspace) = (Epoch(1), KeyspaceId::DEFAULT);
        Entry { commit_ts, range: RANGE, epoch, keyspace, body }.encode()
    }

    /// Proposes a put at a node and waits for its outcome.
    pub(crate) async fn put(
        &self,
        node: u32,
        token: LeaderToken,
        key: &str,
        value: &str,
    ) -> Result<Appended, ProposeError> {
        let (_, entry) = self.entry(key, value);
        self.group(node).propose(token, entry).await?.await
    }

    /// The value of a key in a node's base.
    pub(crate) fn value(&self, node: u32, key: &str) -> Option<String> {
        let engine = &self.node(node).engine;
        let view = engine.snapshot();
        let reader = Reader::new(RANGE, &*view).expect("the range has a base");
        let row = reader.get(&Key::new(key.as_bytes()).expect("a short key"));
        let value = row.expect("the row reads")?.value().cloned()?;
        Some(String::from_utf8(value.to_vec()).expect("tests write text"))
    }

    /// Waits until every node that is up has applied `index`.
    pub(crate) async fn applied_everywhere(&self, index: u64) {
        for up in self.up.values() {
            let applied = tokio::time::timeout(Duration::from_secs(60), up.group.applied(index));
            applied.await.expect("within a minute").expect("the group runs");
        }
    }
}

/// Whether the range applied the proposal's write, rather than rejected it.
pub(crate) fn written(appended: &Appended) -> bool {
    matches!(
        &appended.applied.replies[..],
        [Reply { result: Ok(WriteResult::Written { .. }), duplicate: false, .. }]
    )
}
