//! A node of the cluster, in this process: what it is told, and its life from the first log line to
//! the last.

mod network;
mod open_files;
mod signals;

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::ValueEnum;
use latitude_clock::SkewedClock;
use latitude_consensus::{Failpoints, NoFailpoints, Settings, SnapshotSettings, Step};
use latitude_node::adapters::{FlushThread, SystemClock, SystemSecrets};
use latitude_node::{Limits, Node, NodeConfig, Ports, StartError, Thresholds};
use latitude_rpc::net::{Net, Tcp};
use latitude_storage::Engine;
use latitude_storage_rocksdb::RocksEngine;
use latitude_tls::Tls;
use latitude_types::{RangeId, StoreId};
use rand::RngExt;
use rand::rngs::StdRng;
use serde::{Deserialize, Serialize};
use tokio::runtime::{Handle, RuntimeFlavor};

use self::signals::Signals;
use crate::settings::Shares;
use crate::telemetry::{LogFilter, LogFormat};
use latitude_cli::address::{Address, PlaceName};
use latitude_cli::units::{ByteCount, Millis};

/// Everything a node is told when it starts: complete, and found to make sense together.
///
/// Holds, because [`crate::settings::settle`] refuses everything else:
/// `2 × round_trip_max ≤ heartbeat_interval`,
/// `4 × heartbeat_interval ≤ election_timeout_min < election_timeout_max`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct StartOptions {
    /// The region the node is in.
    pub region: PlaceName,
    /// Whether a node that is already in a cluster keeps its region instead.
    pub keeps_region: bool,
    /// The zone in the region: what fails together.
    pub zone: PlaceName,
    /// The directory of the store; created if it does not exist.
    pub store: PathBuf,
    /// The address to listen on. Port 0: one the system chooses.
    pub listen: Address,
    /// The address by which others reach the node. `None`: the one it listens on.
    pub advertise: Option<Address>,
    /// The address by which nodes and clients of these regions reach it instead.
    pub advertise_from: BTreeMap<PlaceName, Address>,
    /// Nodes of the cluster to find the others by; may name this node too. Empty: the node is a cluster
    /// of its own, and makes it when its store is new. Otherwise it waits for `latitude init`.
    pub join: Vec<Address>,
    /// The directory of the certificates. `None`: connections are not encrypted.
    pub certs: Option<PathBuf>,
    /// Whether connections without TLS are accepted too.
    pub allow_plaintext: bool,
    /// How long the node serves users by permissions that it cannot confirm.
    pub permissions_max_age: Millis,
    /// The common name in the certificates of nodes.
    pub node_cert_name: String,
    /// The budget that sizes all caches and buffers, at least 128 MiB.
    pub memory: ByteCount,
    /// Memory for blocks of the store read from disk, at least 8 MiB.
    pub cache_size: ByteCount,
    /// Writes are refused while the store's disk has less free than this, or than the store may need for itself. Zero:
    /// never.
    pub free_space_floor: ByteCount,
    /// Requests taken at once before others are refused, at least 1.
    pub max_requests_in_flight: u32,
    /// Local writes of a range that are not in its log yet take so much at most, at least 1 MiB.
    pub unfolded_bytes: ByteCount,
    /// A range's log is shortened once it holds so much, at least 1 MiB.
    pub snapshot_log_bytes: ByteCount,
    /// What the node sends of snapshots in a second, at least 64 KiB.
    pub snapshot_bytes_per_second: ByteCount,
    /// How far clocks of nodes may differ: 1 ms to 60 s.
    pub max_clock_offset: Millis,
    /// The largest round trip between nodes the cluster is planned for: 1 ms to 10 s.
    pub round_trip_max: Millis,
    /// How often a leader is heard from, at least.
    pub heartbeat_interval: Millis,
    /// How long a follower waits for its leader before it stands for election, at least.
    pub election_timeout_min: Millis,
    /// The same, at most: each wait is drawn between the two.
    pub election_timeout_max: Millis,
    /// How strict reads are proved.
    pub read_mode: ReadMode,
    /// Whether replicas move by themselves.
    pub rebalance: bool,
    /// The replicas of a node that has not answered for so long are replaced.
    pub replace_after: Millis,
    /// Whether ranges split by themselves.
    pub auto_split: bool,
    /// A larger range splits.
    pub split_size: ByteCount,
    /// A range or node is hot from so many operations a second.
    pub hot_rate: u32,
    /// A range must be hot for so long before it splits.
    pub load_window: Millis,
    /// How log lines look.
    pub log_format: LogFormat,
    /// Which log lines are written.
    pub log_level: LogFilter,
    /// Whether the node gives the worst answers that levels allow.
    pub adversary: bool,
    /// For tests: added to the physical clock, in milliseconds.
    pub clock_skew_ms: i64,
    /// The settings that are not defaults, by their names in the configuration file.
    pub explicit: BTreeSet<&'static str>,
    /// Warnings about the settings, for the log.
    pub warnings: Vec<String>,
}

/// How a leader proves a strict read.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum ReadMode {
    /// By asking a quorum
    ReadIndex,
    /// By its lease
    Lease,
}

impl From<ReadMode> for latitude_node::ReadMode {
    fn from(mode: ReadMode) -> Self {
        match mode {
            ReadMode::ReadIndex => Self::ReadIndex,
            ReadMode::Lease => Self::Lease,
        }
    }
}

/// Runs the node until it is told to stop, by SIGTERM, by SIGINT, or by a fault it cannot go on with.
pub(crate) fn run(options: StartOptions) -> anyhow::Result<()> {
    crate::telemetry::init(options.log_format, &options.log_level)?;
    crate::telemetry::abort_on_panic();
    for warning in &options.warnings {
        tracing::warn!("{warning}");
    }
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let mut engine = None;
    let result = runtime.block_on(serve(options, &mut engine));
    // What still runs hears nothing of the outside any more; waiting for it would only be late.
    runtime.shutdown_timeout(Duration::from_millis(200));
    // On this thread: closing the store flushes it, and RocksDB aborts if the process ends during that.
    drop(engine);
    result
}

/// What to do about a node that did not start, if that is known.
pub(crate) fn hint(error: &anyhow::Error) -> Option<&'static str> {
    match error.downcast_ref::<latitude_storage::Error>().map(|error| error.kind) {
        Some(latitude_storage::Kind::InUse) => {
            return Some(
                "a node runs on it already: ask it with `latitude admin status`; another node needs a directory of \
                 its own, with --store, and an address of its own, with --listen",
            );
        }
        Some(latitude_storage::Kind::Corrupt) => {
            return Some(
                "the disk or a file on it is damaged. In a cluster of several nodes, move the store away and start the \
                 node with an empty one, with --join and the same address: the other replicas restore its ranges",
            );
        }
        _ => {}
    }
    match error.downcast_ref::<StartError>() {
        Some(StartError::Listen { source, .. }) if source.kind() == ErrorKind::AddrInUse => Some(
            "is a node running there already? `latitude admin status` asks it; another one needs an address of its \
             own, with --listen",
        ),
        _ => None,
    }
}

/// Leaves the store in `engine`, for the caller to close.
async fn serve(options: StartOptions, engine: &mut Option<Arc<dyn Engine>>) -> anyhow::Result<()> {
    let mut signals = Signals::listen()?;
    let tls = network::tls(&options)?;
    let (config, ports) = open(&options, tls.as_ref())?;
    *engine = Some(Arc::clone(&ports.engine));
    let (alone, region) = (config.join.is_empty(), config.region.clone());
    let node = Node::start(config, ports).await?;
    tracing::info!(
        address = node.listens_on(),
        region,
        store = %options.store.display(),
        memory = %options.memory,
        "listening{}",
        if alone { "" } else { "; if the cluster is new, run `latitude init` against one of its nodes" },
    );
    tokio::select! {
        biased;
        never = warn_daily(&node) => match never {},
        reason = node.failed() => anyhow::bail!("{reason}"),
        () = signals.told_to_stop(tls.as_ref()) => {}
    }
    tracing::info!("stopping: other nodes take over; a second signal stops at once");
    let stopped = tokio::select! {
        stopped = node.shut_down() => stopped,
        () = signals.told_to_stop(tls.as_ref()) => anyhow::bail!("stopped at once, by a second signal"),
    };
    if !stopped {
        tracing::error!(
            "the store is stalled, so the process kills itself: all that was acknowledged is on the disk"
        );
        crate::telemetry::flush();
        // Threads still wait inside the store, and an ordinary end would wait for them.
        rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::KILL)?;
    }
    tracing::info!("stopped");
    Ok(())
}

/// Logs what an operator should know about the safety of the node, now and every day.
async fn warn_daily(node: &Node) -> Infallible {
    loop {
        for warning in node.warnings() {
            tracing::warn!("{warning}");
        }
        tokio::time::sleep(Duration::from_secs(24 * 3600)).await;
    }
}

/// Opens the store and the rest of the real world.
fn open(options: &StartOptions, tls: Option<&Tls>) -> anyhow::Result<(NodeConfig, Ports)> {
    if options.adversary {
        tracing::warn!(
            "--adversary: answers are late, old and sometimes lost, as far as levels allow. For tests of applications only"
        );
    }
    if options.store.is_file() {
        anyhow::bail!("{} is a file, and a store is a directory", options.store.display());
    }
    let advertised = network::advertised(options, tls)?;
    let shares = Shares::of(options.memory);
    let store_options = latitude_storage_rocksdb::Options {
        block_cache_bytes: options.cache_size.0 as usize,
        write_buffer_bytes: shares.write_buffer.0 as usize,
        // The rest is for connections.
        open_files_max: u32::try_from(open_files::limit() / 2).ok(),
        ..latitude_storage_rocksdb::Options::default()
    };
    let new_store = StoreId(rand::make_rng::<StdRng>().random());
    let engine = RocksEngine::open_or_create(&options.store, new_store, &store_options)?;
    if engine.was_migrated() {
        tracing::info!("the store is migrated to a new format: older versions cannot open it");
    }
    let store = engine.store_id();
    let engine: Arc<dyn Engine> = Arc::new(engine.wait_by(aside));
    let clock = SkewedClock::new(SystemClock::new());
    clock.set_offset_us(options.clock_skew_ms * 1000);
    let settings = Settings {
        heartbeat_interval: options.heartbeat_interval.0,
        election_timeout_min: options.election_timeout_min.0,
        election_timeout_max: options.election_timeout_max.0,
    };
    let config = NodeConfig {
        store,
        region: region(options, &*engine, store),
        zone: options.zone.as_str().to_string(),
        listen: options.listen.to_string(),
        advertise: advertised,
        join: options.join.iter().map(ToString::to_string).collect(),
        settings: settings.validated(options.round_trip_max.0)?,
        read_mode: options.read_mode.into(),
        max_clock_offset: options.max_clock_offset.0,
        limits: Limits {
            memory_bytes: options.memory.0,
            requests_in_flight_max: options.max_requests_in_flight as usize,
            free_space_floor: options.free_space_floor.0,
            permissions_age_max: options.permissions_max_age.0,
            connections_max: connections_max(),
            unfolded_bytes_max: usize::try_from(options.unfolded_bytes.0).unwrap_or(usize::MAX),
            node_unfolded_bytes_max: shares.unfolded.max(options.unfolded_bytes).0 as usize,
            laggards_bytes_max: shares.laggards.0 as usize,
            unsent_bytes_max: shares.unsent.0 as usize,
            ..Limits::default()
        },
        snapshots: SnapshotSettings {
            log_bytes_max: options.snapshot_log_bytes.0,
            log_cache_bytes: shares.log_cache.0 as usize,
            bytes_per_second: options.snapshot_bytes_per_second.0,
        },
        rebalance: options.rebalance,
        auto_split: options.auto_split,
        thresholds: Thresholds {
            bytes: options.split_size.0,
            hot: options.hot_rate.into(),
            window: options.load_window.0,
        },
        replace_after: options.replace_after.0,
        adversary: options.adversary,
    };
    let ports = Ports {
        clock: Arc::new(clock),
        net: tls.map_or(Arc::new(Tcp) as Arc<dyn Net>, |tls| Arc::new(tls.clone())),
        flush: Box::new(FlushThread::start(Arc::clone(&engine))),
        engine,
        failpoints: failpoints()?,
        secrets: Arc::new(SystemSecrets),
        seed: rand::make_rng::<StdRng>().random(),
    };
    Ok((config, ports))
}

/// The node's region. Only `--region` and the configuration file move a node that is already in a cluster.
fn region(options: &StartOptions, engine: &dyn Engine, store: StoreId) -> String {
    let wanted = options.region.as_str();
    match NodeConfig::stored_region(engine, store) {
        Some(stored) if options.keeps_region && stored != wanted => {
            if options.explicit.contains("region") {
                tracing::warn!(
                    "LATITUDE_REGION is {wanted}, but this node stays in region {stored}: use --region to move it"
                );
            }
            stored
        }
        _ => wanted.to_string(),
    }
}

/// Runs what may block for long so that the other tasks of its thread go on elsewhere.
fn aside(run: &mut dyn FnMut()) {
    let flavor = Handle::try_current().map(|runtime| runtime.runtime_flavor());
    match flavor {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(run),
        _ => run(),
    }
}

/// How many connections others may open, of the files that this process may have open: half are the store's,
/// and an eighth is for the connections that the node opens itself, and for the rest.
fn connections_max() -> usize {
    let files = open_files::limit();
    usize::try_from(files / 2 - files / 8).unwrap_or(usize::MAX)
}

/// For tests: the environment variable `LATITUDE_ABORT_AT` names the step of a snapshot at which the
/// process is to end, as if it were killed there. Without it every step passes.
fn failpoints() -> anyhow::Result<Arc<dyn Failpoints>> {
    match std::env::var("LATITUDE_ABORT_AT") {
        Ok(step) if !step.is_empty() => {
            Ok(Arc::new(AbortAt(step.parse().map_err(anyhow::Error::msg)?)))
        }
        _ => Ok(Arc::new(NoFailpoints)),
    }
}

struct AbortAt(Step);

impl Failpoints for AbortAt {
    fn reached(&self, range: RangeId, step: Step) -> std::io::Result<()> {
        if step == self.0 {
            tracing::error!(%range, %step, "aborted, as LATITUDE_ABORT_AT says");
            crate::telemetry::flush();
            std::process::abort();
        }
        Ok(())
    }
}
