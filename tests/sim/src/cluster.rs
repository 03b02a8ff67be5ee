//! Nodes and clients of one simulated cluster.
//!
//! Faults are in `cluster/faults.rs`, the program of a node's host is in `cluster/program.rs`.

mod activity;
mod faults;
mod moves;
mod program;
mod rows;
mod shared_hosts;

pub use faults::RowPart;
pub(crate) use moves::{Move, MoveStep};
pub use rows::RowCounts;

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use activity::Activity;
use anyhow::{Result, anyhow, bail};
use futures::future::LocalBoxFuture;
use futures::stream::{BoxStream, StreamExt, TryStreamExt};
use latitude_client::{Client, wire};
use latitude_clock::{MAX_CLOCK_OFFSET_DEFAULT, PhysicalClock, SkewedClock};
use latitude_consensus::{Settings, SnapshotSettings, Step, seed_thread_rng};
use latitude_node::{Cpu, Detours, Limits, LocalWatermarks, NodeConfig, ReadMode, Thresholds};
use latitude_range::Content;
use latitude_rpc::error_from_status;
use latitude_rpc::net::{Net, channel};
use latitude_rpc::pb::v1::admin_client::AdminClient;
use latitude_rpc::pb::v1::latitude_client::LatitudeClient;
use latitude_storage::View;
use latitude_storage::memory::MemoryDisk;
use latitude_types::{
    CommitTimestamp, Error, Key, KeyspaceId, RangeId, Reason, StoreId, Timestamp, WriteTime,
};
use program::{CrashPoint, Failure, NextReadMode, OpenEngine, Program, RunningNode};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::Notify;
use turmoil::Sim;

use crate::clock::{NodeClock, SimClock};
use crate::cpu::SimCpu;
use crate::disk::SyncDelay;
use crate::invariants::{self, Invariants, KeyHistory};
use crate::links::Links;
use crate::net::SimNet;
use crate::seeds::{align_task_ids, derive};
use crate::trace::{Kind, Trace};
use crate::violation::Violation;

const PORT: u16 = 7400;
/// Connect timeout of a client that sends single commands.
const DIAL_TIMEOUT: Duration = Duration::from_secs(3);
/// Segments in flight in one direction of a connection.
const TCP_CAPACITY: usize = 65_536;

/// The topology and settings of a cluster.
#[derive(Clone, Debug)]
pub struct Layout {
    /// The seed of all randomness.
    pub seed: u64,
    /// One step of simulated time. Hosts run in turn for this long, and messages arrive between steps. A message takes
    /// at least one step, so nothing that a node sends in the step in which it loses power has arrived.
    pub tick: Duration,
    /// The number of nodes.
    pub nodes: u32,
    /// Regions, assigned to the nodes in turn.
    pub regions: Vec<String>,
    /// Whether each node has a zone of its own. Otherwise each region has one zone.
    pub distinct_zones: bool,
    /// Minimum and maximum latency of a message within a region.
    pub near: (Duration, Duration),
    /// Minimum and maximum latency of a message between regions.
    pub far: (Duration, Duration),
    /// Log compaction thresholds and the snapshot rate limit.
    pub snapshots: SnapshotSettings,
    /// How a leader confirms its leadership for strict reads.
    pub read_mode: ReadMode,
    /// The limits above which a node refuses requests.
    pub limits: Limits,
    /// Whether replicas are rebalanced automatically.
    pub rebalance: bool,
    /// When a range is large or hot.
    pub thresholds: Thresholds,
    /// Node 1 initializes the cluster alone and the others join it. Otherwise all nodes initialize it
    /// together.
    pub founded_by_one: bool,
    /// Whether `--join` is one name for all nodes, instead of a list.
    pub joins_by_one_name: bool,
    /// The replicas of a node that is unreachable for this long are replaced.
    pub replace_after: Duration,
    /// Nodes return the weakest results that each level allows.
    pub adversary: bool,
    /// The feature level until `admin upgrade finish`. `None`: the highest.
    pub founding_level: Option<u32>,
    /// The relays that may carry the traffic of a broken link. The default is none, so that a test's cut has its effect.
    pub detours: Detours,
}

impl Layout {
    /// Three nodes in one region.
    pub fn small(seed: u64) -> Self {
        Self {
            seed,
            tick: Duration::from_millis(1),
            nodes: 3,
            regions: vec!["eu".into()],
            distinct_zones: false,
            near: (Duration::from_millis(1), Duration::from_millis(5)),
            far: (Duration::from_millis(40), Duration::from_millis(40)),
            snapshots: SnapshotSettings::default(),
            read_mode: ReadMode::ReadIndex,
            // Without kept logs, a short outage exercises snapshots.
            limits: Limits { kept_log_percent: 0, ..Limits::default() },
            rebalance: false,
            thresholds: Thresholds::default(),
            founded_by_one: false,
            joins_by_one_name: false,
            replace_after: Duration::from_secs(900),
            adversary: false,
            founding_level: None,
            detours: Detours::Off,
        }
    }

    /// Three nodes, each in a region of its own.
    pub fn three_regions(seed: u64) -> Self {
        Self { regions: vec!["ap".into(), "eu".into(), "us".into()], ..Self::small(seed) }
    }

    /// [`Layout::three_regions`] with ticks of 4 ms, for tests that run long or have many clients. Each tick
    /// visits every pair of hosts.
    pub fn coarse(seed: u64) -> Self {
        Self::three_regions(seed).with_coarse_ticks()
    }

    /// The same layout with the ticks of [`Layout::coarse`].
    pub fn with_coarse_ticks(self) -> Self {
        let tick = Duration::from_millis(4);
        Self { tick, near: (tick, 2 * tick), ..self }
    }

    /// The same layout with lease reads.
    pub fn with_leases(self) -> Self {
        Self { read_mode: ReadMode::Lease, ..self }
    }

    /// The same layout with this setting of `--detours`.
    pub fn with_detours(self, detours: Detours) -> Self {
        Self { detours, ..self }
    }

    pub(crate) fn region_of(&self, at: u32) -> String {
        let at = at as usize % self.regions.len().max(1);
        self.regions.get(at).cloned().unwrap_or_default()
    }

    /// The Raft settings of its nodes.
    pub fn settings(&self) -> Settings {
        Settings::for_round_trip(self.round_trip_max())
    }

    fn round_trip_max(&self) -> Duration {
        let one_way =
            if self.regions.len() > 1 { self.far.1.max(self.near.1) } else { self.near.1 };
        2 * (one_way + self.tick)
    }
}

/// How a node goes down. In both cases a random prefix of its unsynced writes survives: the real engine keeps
/// its write-ahead log in the process until it syncs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Crash {
    /// The process is killed: its connections close.
    Killed,
    /// The power is cut: its connections do not close.
    PowerLost,
}

/// A cluster whose nodes are called 1, 2, …, in the order of their ids.
pub struct Cluster {
    sim: Sim<'static>,
    layout: Layout,
    clock: SimClock,
    trace: Trace,
    invariants: Invariants,
    links: Links,
    nodes: BTreeMap<u32, SimNode>,
    random: SmallRng,
    clients: u32,
    /// Hosts and their regions, in the order in which they were added.
    hosts: Vec<(Arc<str>, String)>,
    /// The hosts of [`Cluster::run_client_in`].
    shared_hosts: BTreeMap<Arc<str>, shared_hosts::NextTask>,
    /// The snapshot step at which nodes lose power, and the number of crashes that remain.
    armed: Arc<Mutex<Option<(Step, u32)>>>,
}

/// The parts of a node that survive its crashes.
struct SimNode {
    host: Arc<str>,
    disk: MemoryDisk,
    ports_clock: NodeClock,
    clock: Arc<SkewedClock<NodeClock>>,
    sync_delay: SyncDelay,
    cpu: SimCpu,
    /// The number of faults that currently pause the node.
    paused: u32,
    up: bool,
    failure: Failure,
    engine: OpenEngine,
    node: RunningNode,
    activity: Activity,
    crash_point: Arc<CrashPoint>,
    read_mode: NextReadMode,
    sigterm: Arc<Notify>,
    has_exited: Arc<AtomicBool>,
}

/// The result of a client that may still run.
pub struct Pending<T> {
    host: Arc<str>,
    result: Arc<Mutex<Option<T>>>,
}

impl<T> Pending<T> {
    /// The client's host.
    pub fn host(&self) -> &Arc<str> {
        &self.host
    }

    /// Takes the result, if the client has finished.
    pub fn take(&self) -> Option<T> {
        self.result.lock().expect(NO_PANIC).take()
    }

    /// Whether the client has finished and its result has not been taken.
    pub fn is_ready(&self) -> bool {
        self.result.lock().expect(NO_PANIC).is_some()
    }
}

/// The environment of a client's program.
pub struct ClientHost {
    /// An SDK client that has not connected yet.
    pub client: Client,
    /// The client's own random number generator.
    pub random: SmallRng,
    /// The client's region.
    pub region: String,
    build: Box<dyn Fn(u64, Option<u32>) -> Client>,
    net: SimNet,
    host: Arc<str>,
    clock: SimClock,
    trace: Trace,
    invariants: Invariants,
}

/// A client's program. It is boxed, or the compiler would copy tokio's task code for each of several hundred programs.
type ClientTask = LocalBoxFuture<'static, turmoil::Result>;

impl ClientHost {
    fn into_task<T: 'static, F: Future<Output = T> + 'static>(
        self,
        program: impl FnOnce(Self) -> F,
    ) -> (Pending<T>, ClientTask) {
        let pending = Pending { host: Arc::clone(&self.host), result: Arc::default() };
        let (program, slot) = (program(self), Arc::clone(&pending.result));
        let task = async move {
            let value = program.await;
            *slot.lock().expect(NO_PANIC) = Some(value);
            Ok(())
        };
        (pending, Box::pin(task))
    }

    /// Records the claim of a read receipt: every entry of the range with a commit timestamp below `time` is
    /// at or before `index`.
    pub fn on_receipt(&self, range: RangeId, index: u64, time: Timestamp) {
        self.invariants.on_receipt(&self.host, range, index, time);
    }

    /// Records that a write was acknowledged.
    pub fn acknowledged(&self, version: &WriteTime) {
        self.invariants.acknowledged(&self.host, version);
    }

    /// Records an acknowledged write of a session that had observed no timestamp above `seen`.
    pub fn wrote(&self, seen: Timestamp, version: &WriteTime) {
        self.invariants.wrote(&self.host, seen, version);
    }

    /// Replaces the SDK by a new one, which knows only the address of node `at`, counted from 0 and wrapping
    /// around; `None`: the addresses of all nodes.
    pub fn restart_client(&mut self, at: Option<u32>) {
        self.client = (self.build)(self.random.random(), at);
    }

    /// Another client, whose only seed is this node.
    pub fn client_of(&self, node: u32) -> Client {
        (self.build)(self.random.clone().random(), Some(node - 1))
    }

    /// Another client, which reaches only this node. The node must forward its requests.
    pub fn client_behind(&self, node: u32) -> Client {
        let seed = derive(self.random.clone().random(), &address_of(node));
        let net = Arc::new(self.net.clone().only_to(address_of(node)));
        Client::builder().seeds([address_of(node)]).net(net).random_seed(seed).build()
    }

    /// Sends one command unchanged to one node, without retries.
    pub async fn send(
        &self,
        node: u32,
        command: wire::Command,
    ) -> latitude_client::Result<wire::Reply> {
        self.connect(node)?(command).await
    }

    /// Returns a function like [`Self::send`] that keeps its connection.
    pub fn connect(
        &self,
        node: u32,
    ) -> latitude_client::Result<impl AsyncFn(wire::Command) -> latitude_client::Result<wire::Reply>>
    {
        let channel = channel(Arc::new(self.net.clone()), &address_of(node), DIAL_TIMEOUT)
            .map_err(|error| Error::new(Reason::Internal, error.to_string()))?;
        Ok(async move |command: wire::Command| {
            let reply = LatitudeClient::new(channel.clone()).execute(command).await;
            reply.map(|reply| reply.into_inner()).map_err(|status| error_from_status(&status))
        })
    }

    /// Requests an audit from one node, without retries.
    pub async fn audit(&self, node: u32, request: wire::AuditRequest) -> Result<wire::AuditReply> {
        let channel = channel(Arc::new(self.net.clone()), &address_of(node), DIAL_TIMEOUT)?;
        Ok(AdminClient::new(channel).audit(request).await?.into_inner())
    }

    /// Requests a transfer of leadership from one node, without retries.
    pub async fn transfer_leader(&self, node: u32, range_id: u64, to_node: u32) -> Result<()> {
        let channel = channel(Arc::new(self.net.clone()), &address_of(node), DIAL_TIMEOUT)?;
        let request = wire::TransferLeaderRequest { range_id, to_node };
        AdminClient::new(channel).transfer_leader(request).await?;
        Ok(())
    }

    /// Opens a stream of commands to one node, on a new connection.
    pub async fn stream(
        &self,
        node: u32,
        frames: BoxStream<'static, wire::CommandFrame>,
    ) -> latitude_client::Result<BoxStream<'static, latitude_client::Result<wire::ReplyFrame>>>
    {
        let channel = channel(Arc::new(self.net.clone()), &address_of(node), DIAL_TIMEOUT)
            .map_err(|error| Error::new(Reason::Internal, error.to_string()))?;
        let opened = LatitudeClient::new(channel).stream(frames).await;
        let frames = opened.map_err(|status| error_from_status(&status))?.into_inner();
        Ok(frames.map_err(|status| error_from_status(&status)).boxed())
    }

    /// Opens a watch at one node. It does not resume after an error.
    pub async fn watch(
        &self,
        node: u32,
        request: wire::WatchRequest,
    ) -> latitude_client::Result<BoxStream<'static, latitude_client::Result<wire::WatchFrame>>>
    {
        let channel = channel(Arc::new(self.net.clone()), &address_of(node), DIAL_TIMEOUT)
            .map_err(|error| Error::new(Reason::Internal, error.to_string()))?;
        let opened = LatitudeClient::new(channel).watch(request).await;
        let frames = opened.map_err(|status| error_from_status(&status))?.into_inner();
        Ok(frames.map_err(|status| error_from_status(&status)).boxed())
    }

    /// The name of the client's host.
    pub fn name(&self) -> &Arc<str> {
        &self.host
    }

    /// Adds a line about the client to the trace.
    pub fn log(&self, text: &str) {
        self.trace.log(Kind::Client, &self.host, &"cluster".into(), text);
    }

    /// Time since the simulation began.
    pub fn now(&self) -> Duration {
        Duration::from_micros(self.clock.elapsed_us())
    }

    /// True time, in milliseconds since 1970.
    pub fn unix_ms(&self) -> u64 {
        self.clock.wall_us() / 1_000
    }
}

fn address_of(node: u32) -> String {
    format!("node-{node}:{PORT}")
}

pub(crate) const NO_PANIC: &str = "no thread panics while holding this lock";

impl Cluster {
    /// Lays out a cluster; its nodes start with the first step and wait for [`Cluster::init`].
    pub fn new(layout: Layout) -> Self {
        // Seeds openraft's thread-local generator, which all nodes use in the order of their steps.
        seed_thread_rng(derive(layout.seed, "openraft"));
        align_task_ids();
        let sim = turmoil::Builder::new()
            .rng_seed(derive(layout.seed, "turmoil"))
            .tick_duration(layout.tick)
            // Each run has its own, shorter time limit.
            .simulation_duration(Duration::from_secs(86_400))
            .tcp_capacity(TCP_CAPACITY)
            .min_message_latency(layout.near.0)
            .max_message_latency(layout.near.1)
            .build();
        let clock = SimClock::default();
        let mut cluster = Self {
            sim,
            trace: Trace::new(clock.clone()),
            invariants: Invariants::new(clock.clone()),
            clock,
            links: Links::default(),
            nodes: BTreeMap::new(),
            random: SmallRng::seed_from_u64(derive(layout.seed, "cluster")),
            clients: 0,
            hosts: Vec::new(),
            shared_hosts: BTreeMap::new(),
            armed: Arc::default(),
            layout,
        };
        for node in 1..=cluster.layout.nodes {
            cluster.add_node(node);
        }
        cluster
    }

    /// Starts a further node, which joins the running cluster. Returns its number, which decides its region.
    pub fn join_node(&mut self) -> u32 {
        let node = self.nodes.len() as u32 + 1;
        self.add_node(node);
        node
    }

    fn join_list(&self, node: u32) -> Vec<String> {
        if node == 1 && self.layout.founded_by_one {
            vec![address_of(node)]
        } else if self.layout.joins_by_one_name {
            let hosts: Vec<_> =
                (1..=self.layout.nodes).map(|node| format!("node-{node}")).collect();
            vec![format!("{}:{PORT}", hosts.join("+"))]
        } else {
            self.seeds()
        }
    }

    fn add_node(&mut self, node: u32) {
        let host: Arc<str> = format!("node-{node}").into();
        let disk = MemoryDisk::new();
        let ports_clock = NodeClock::new(self.clock.clone());
        let clock = Arc::new(SkewedClock::new(ports_clock.clone()));
        let sync_delay = SyncDelay::default();
        let cpu = SimCpu::default();
        let failure = Failure::default();
        let engine: OpenEngine = Arc::new(Mutex::new(Weak::new()));
        let running: RunningNode = Arc::new(Mutex::new(Weak::new()));
        let activity = Activity::default();
        let crash_point = Arc::new(CrashPoint::new(disk.clone(), Arc::clone(&self.armed)));
        let read_mode = Arc::new(Mutex::new(self.layout.read_mode));
        let (sigterm, has_exited) = (Arc::new(Notify::new()), Arc::new(AtomicBool::new(false)));
        let program = Program {
            config: NodeConfig {
                store: StoreId([node as u8; 16]),
                region: self.layout.region_of(node - 1),
                zone: if self.layout.distinct_zones { format!("z{node}") } else { "a".into() },
                listen: format!("{host}:{PORT}"),
                advertise: None,
                join: self.join_list(node),
                replace_store: false,
                settings: self.layout.settings(),
                read_mode: self.layout.read_mode,
                max_clock_offset: MAX_CLOCK_OFFSET_DEFAULT,
                limits: self.layout.limits,
                snapshots: self.layout.snapshots,
                rebalance: self.layout.rebalance,
                auto_split: true,
                auto_merge: true,
                http_api: false,
                http_hosts: Vec::new(),
                thresholds: self.layout.thresholds,
                replace_after: self.layout.replace_after,
                adversary: self.layout.adversary,
                founding_level: self.layout.founding_level,
                detours: self.layout.detours,
                recover: false,
            },
            host: Arc::clone(&host),
            disk: disk.clone(),
            clock: Arc::clone(&clock),
            sync_delay: sync_delay.clone(),
            cpu: cpu.clone(),
            stalls: ports_clock.clone(),
            net: SimNet::new(Arc::clone(&host), self.links.clone(), self.trace.clone())
                .of_node(self.invariants.clone()),
            trace: self.trace.clone(),
            invariants: self.invariants.clone(),
            seed: derive(self.layout.seed, &host),
            starts: AtomicU64::new(0),
            failure: Arc::clone(&failure),
            engine: Arc::clone(&engine),
            node: Arc::clone(&running),
            activity: activity.clone(),
            crash_point: Arc::clone(&crash_point),
            read_mode: Arc::clone(&read_mode),
            sigterm: Arc::clone(&sigterm),
            has_exited: Arc::clone(&has_exited),
        };
        let program = Arc::new(program);
        self.sim.host(&*host, move || {
            let program = Arc::clone(&program);
            async move {
                program.run().await;
                std::future::pending().await
            }
        });
        let region = self.layout.region_of(node - 1);
        self.place(&host, region);
        let sim_node = SimNode {
            host,
            disk,
            ports_clock,
            clock,
            sync_delay,
            cpu,
            paused: 0,
            up: true,
            failure,
            engine,
            node: running,
            activity,
            crash_point,
            read_mode,
            sigterm,
            has_exited,
        };
        self.nodes.insert(node, sim_node);
    }

    /// Sets the latency between a new host and the others, and holds its links to paused nodes.
    fn place(&mut self, host: &Arc<str>, region: String) {
        let others = self.hosts.clone();
        self.hosts.push((Arc::clone(host), region));
        for (other, _) in &others {
            self.reset_latency(host, other);
        }
        let paused = self.nodes.values().filter(|sim_node| sim_node.paused > 0);
        for (node, times) in
            paused.map(|sim_node| (Arc::clone(&sim_node.host), sim_node.paused)).collect::<Vec<_>>()
        {
            (0..times).for_each(|_| self.hold_hosts(host, &node));
        }
    }

    fn seeds(&self) -> Vec<String> {
        (1..=self.layout.nodes).map(address_of).collect()
    }

    /// The cluster's layout.
    pub fn layout(&self) -> &Layout {
        &self.layout
    }

    /// The node numbers.
    pub fn nodes(&self) -> Vec<u32> {
        self.nodes.keys().copied().collect()
    }

    /// Sets the CPU that a node measures from now on. With `None` it reports none.
    pub fn set_cpu(&self, node: u32, cpu: Option<Cpu>) {
        self.sim_node(node).cpu.set(cpu);
    }

    /// Time since the simulation began.
    pub fn now(&self) -> Duration {
        self.sim.elapsed()
    }

    /// The events so far.
    pub fn trace(&self) -> &Trace {
        &self.trace
    }

    /// How often the invariants were checked. A run with no checks proves nothing.
    pub fn invariant_checks(&self) -> u64 {
        self.invariants.batches_checked()
    }

    /// The number of elections seen, and of receipts checked against later entries.
    pub fn elections_and_receipts(&self) -> (u64, u64) {
        self.invariants.elections_and_receipts()
    }

    /// The number of snapshots installed.
    pub fn snapshots_installed(&self) -> u64 {
        self.invariants.replacements()
    }

    /// Starts a client. Clients are put into the regions of the nodes in turn.
    pub fn start_client<T, F>(
        &mut self,
        timeout: Duration,
        program: impl FnOnce(ClientHost) -> F,
    ) -> Pending<T>
    where
        T: 'static,
        F: Future<Output = T> + 'static,
    {
        self.start_client_in(self.layout.region_of(self.clients), timeout, program)
    }

    /// The bytes that nodes have sent to each other so far.
    pub fn bytes_between_nodes(&self) -> u64 {
        self.links.node_bytes()
    }

    /// Starts a client in a region.
    pub fn start_client_in<T: 'static, F: Future<Output = T> + 'static>(
        &mut self,
        region: String,
        timeout: Duration,
        program: impl FnOnce(ClientHost) -> F,
    ) -> Pending<T> {
        let host = format!("client-{}", self.clients + 1).into();
        let client = self.new_client(host, &region, timeout);
        let (pending, task) = client.into_task(program);
        self.sim.client(&*pending.host, task);
        self.place(&pending.host, region);
        pending
    }

    fn new_client(&mut self, host: Arc<str>, region: &str, timeout: Duration) -> ClientHost {
        self.clients += 1;
        let seed = derive(self.layout.seed, &format!("client-{}", self.clients));
        let net = SimNet::new(Arc::clone(&host), self.links.clone(), self.trace.clone());
        let dialled: Arc<dyn Net> = Arc::new(net.clone());
        let (seeds, here) = (self.seeds(), region.to_owned());
        let build = move |seed, at: Option<u32>| {
            let known = match at {
                Some(at) => vec![seeds[at as usize % seeds.len()].clone()],
                None => seeds.clone(),
            };
            let client = Client::builder().seeds(known).region(&here).timeout(timeout);
            client.net(Arc::clone(&dialled)).random_seed(seed).build()
        };
        let random = SmallRng::seed_from_u64(derive(seed, "program"));
        ClientHost {
            client: build(seed, None),
            random,
            region: region.to_owned(),
            build: Box::new(build),
            net,
            host,
            clock: self.clock.clone(),
            trace: self.trace.clone(),
            invariants: self.invariants.clone(),
        }
    }

    /// Runs a client's program, which must end `within` this time.
    pub fn run_client<T, F>(
        &mut self,
        within: Duration,
        program: impl FnOnce(ClientHost) -> F,
    ) -> Result<T>
    where
        T: 'static,
        F: Future<Output = T> + 'static,
    {
        let pending = self.start_client(within, program);
        self.await_client(&pending, within)
    }

    /// Runs the cluster until a started client has finished.
    pub fn await_client<T>(&mut self, pending: &Pending<T>, within: Duration) -> Result<T> {
        let deadline = self.now() + within + Duration::from_secs(5);
        while self.now() < deadline {
            self.step()?;
            if let Some(value) = pending.take() {
                return Ok(value);
            }
        }
        bail!("a client's program did not finish within {within:?}")
    }

    /// Initializes the cluster through the admin API.
    pub fn init(&mut self) -> Result<()> {
        // A node refuses connections until it listens.
        self.run_for(Duration::from_millis(500))?;
        let within = Duration::from_secs(60);
        self.run_client(within, |host| async move { host.client.admin().init(Some(within)).await })?
            .map(drop)
            .map_err(|error| anyhow!("cannot initialize the cluster: {error}"))
    }

    /// Counts from now on how often a node sends these bytes to another node. It misses compressed messages.
    pub fn search_traffic(&self, bytes: &[u8]) {
        self.links.search(bytes);
    }

    /// The count of [`Self::search_traffic`].
    pub fn traffic_matches(&self) -> usize {
        self.links.matches()
    }

    /// The watermarks of a node that is running.
    pub fn watermarks(&self, node: u32) -> Option<LocalWatermarks> {
        self.nodes[&node].node.lock().expect(NO_PANIC).upgrade()?.local_marks()
    }

    /// Advances the simulation by one tick.
    pub fn step(&mut self) -> Result<()> {
        self.sim.step().map_err(|error| anyhow!("the simulation stopped: {error}"))?;
        self.clock.stepped(self.sim.elapsed().as_micros() as u64);
        for node in self.nodes() {
            let sim_node = self.sim_node(node);
            if sim_node.crash_point.take_reached() {
                // The power loss caused any error that the node reported, so that error is not a failure.
                sim_node.failure.lock().expect(NO_PANIC).take();
                self.crash(node, Crash::PowerLost);
            } else if sim_node.has_exited.swap(false, Ordering::Relaxed) {
                self.crash(node, Crash::Killed);
                self.refuse_until_restart(node);
            }
        }
        for sim_node in self.nodes.values() {
            self.invariants.check_watermarks(&sim_node.host, || {
                let node = sim_node.node.lock().expect(NO_PANIC).upgrade()?;
                sim_node.activity.take_has_run().then(|| node.local_marks())?
            });
        }
        match self.invariants.violation() {
            Some(found) => Err(anyhow!(found).context(format!("after {:?}", self.now()))),
            None => Ok(()),
        }
    }

    /// Advances the simulation by this much time.
    pub fn run_for(&mut self, time: Duration) -> Result<()> {
        let until = self.now() + time;
        while self.now() < until {
            self.step()?;
        }
        Ok(())
    }

    /// Lets time pass for the clocks of all nodes, which is much cheaper than simulating it. No timer fires
    /// earlier, and clients notice it only in replies.
    pub fn skip(&self, time: Duration) {
        self.clock.skip(time.as_micros() as u64);
    }

    /// Records that the keyspace of a range is dropped, so that its replicas may be deleted.
    pub fn range_dropped(&self, range: RangeId) {
        self.invariants.dropped(range);
    }

    /// The local writes that won a register when they were folded: version, key, content, and the entry's commit
    /// timestamp.
    pub(crate) fn folded(&self) -> Vec<(WriteTime, Key, Content, CommitTimestamp)> {
        self.invariants.winners()
    }

    /// The history of a keyspace's keys in the applied logs.
    pub(crate) fn history(&self, keyspace: KeyspaceId) -> KeyHistory {
        self.invariants.history(keyspace)
    }

    /// A row in which replicas of one range differ, if there is one. They also differ while one has applied less.
    pub fn replicas_differ(&self) -> Option<Violation> {
        let engines: Vec<_> = self
            .nodes
            .values()
            .filter_map(|sim_node| {
                let engine = sim_node.engine.lock().expect(NO_PANIC).upgrade()?;
                Some((Arc::clone(&sim_node.host), engine))
            })
            .collect();
        let stores: Vec<_> = engines
            .iter()
            .map(|(host, engine)| (Arc::clone(host), &**engine as &dyn View))
            .collect();
        self.invariants.lost_replica(&stores).or_else(|| invariants::difference(&stores))
    }

    fn sim_node(&self, node: u32) -> &SimNode {
        self.nodes.get(&node).expect("the node exists")
    }

    /// The name of a node's host.
    pub fn host(&self, node: u32) -> Arc<str> {
        Arc::clone(&self.sim_node(node).host)
    }
}
