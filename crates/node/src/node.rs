//! Builds the layers of a node from the bottom up, starts their tasks, and shuts them down.
//!
//! ```text
//!   start:  Host, Cluster, Auth, Replicas, Services ─▶ the clock settles ─▶ bootstrap finds a membership
//!   join:   Streams, Kv, Control ─▶ the tasks of all layers
//! ```

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use latitude_clock::HybridClock;
use latitude_consensus::{BackgroundBudget, Committer, Failpoints, SharedState, Snapshots, Turns};
use latitude_directory::{Address, Directory};
use latitude_storage::{Batch, Engine};
use latitude_types::StoreId;
use parking_lot::Mutex;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::admin;
use crate::api::connections::Connections;
use crate::api::gateway::Gateway;
use crate::api::metrics::Exporter;
use crate::api::service::Services;
use crate::auth::Auth;
use crate::cluster::identity::{Identity, IdentityError, Membership};
use crate::cluster::incarnations::{History, Incarnations, REPLACE_STORE};
use crate::cluster::leases::{Leases, Promise};
use crate::cluster::startup::AfterJoin;
use crate::cluster::{Cluster, stored_directory, wall_clock};
use crate::control::bootstrap::{self, Bootstrap};
use crate::control::recovery::Recovery;
use crate::control::{Control, balancer};
use crate::host::adversary::DelayedApply;
use crate::host::clock::{self, Clock};
use crate::host::config::NodeConfig;
use crate::host::disk::Shortages;
use crate::host::events::Events;
use crate::host::heavy_work::HeavyWork;
use crate::host::metrics::Metrics;
use crate::host::ports::Ports;
use crate::host::settings::RuntimeSettings;
use crate::host::syncs::TimedFlush;
use crate::host::tasks::{Tasks, spawn_detached};
use crate::host::throttle::Throttle;
use crate::host::write_queue::WriteQueue;
use crate::host::{Host, large_frames};
use crate::kv::Kv;
use crate::replica::Replicas;
use crate::streams::{LocalWatermarks, Streams};

/// How long a stopping node waits for its leadership transfers.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(10);
/// How long it then waits for requests in flight.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
/// The limit for the whole shutdown, including the store's last writes.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// A running node.
pub struct Node {
    services: Arc<Services>,
    server: JoinHandle<()>,
}

/// The reason why a node failed to start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The store cannot be used.
    #[error(transparent)]
    Storage(#[from] latitude_storage::Error),
    /// The node's identity in the store is invalid.
    #[error("{0}")]
    Identity(String),
    /// The node has other members, but no join list.
    #[error("{0}")]
    JoinMissing(String),
    /// The listen address cannot be bound.
    #[error("cannot listen on {address}: {source}")]
    Listen {
        /// The address.
        address: String,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// The snapshots left in the store cannot be recovered.
    #[error("cannot recover the store's snapshots: {0}")]
    Snapshots(String),
    /// An internal error.
    #[error("{0}")]
    Internal(String),
}

impl From<IdentityError> for StartError {
    fn from(error: IdentityError) -> Self {
        Self::Identity(error.to_string())
    }
}

impl Node {
    /// Starts a node on its ports. It serves once it is in a cluster.
    pub async fn start(config: NodeConfig, ports: Ports) -> Result<Self, StartError> {
        let Ports {
            clock: physical,
            process,
            net,
            engine,
            flush,
            failpoints,
            secrets,
            cpu,
            stalls,
            console,
            seed,
        } = ports;
        let mut identity = Identity::load(&*engine, config.store)?;
        let promise = Promise::load(&*engine, &config)?;
        let silent_until = promise.silent_until();
        // Check for damage before the first sync, which may hide it.
        if let Some(damage) = engine.damage() {
            let reason = format!("{damage}: its replicas neither vote nor serve. {REPLACE_STORE}");
            tracing::error!(%reason, "the store is damaged");
            identity.quarantine = Some(reason);
        }
        identity.starts += 1;
        let history = History::begin(&*engine, identity.starts, seed)?;
        let failpoints = match config.adversary {
            true => Arc::new(DelayedApply { failpoints, clock: Arc::clone(&physical) })
                as Arc<dyn Failpoints>,
            false => failpoints,
        };
        let snapshots = Snapshots::open(&*engine, config.snapshots, failpoints)
            .map_err(|error| StartError::Snapshots(error.to_string()))?;
        let background = BackgroundBudget::new(config.limits.background_bytes_per_second);
        let shared = SharedState::new(&config.snapshots, background);
        shared.spares().set_ranges_min(config.limits.busy_ranges_min);
        shared.spares().set_batching_pause(config.limits.batching_pause);
        let metrics = Metrics::new();
        let (committer, run_committer) =
            Committer::new(TimedFlush { flush, syncs: Arc::clone(&metrics.syncs) });
        committer.watch(&*engine);
        spawn_detached("committer", run_committer);
        let hybrid = HybridClock::start(
            Arc::clone(&physical),
            clock::durable_bound(&*engine)?,
            config.max_clock_offset,
        );
        persist_start(&*engine, &committer, &identity, &history, &promise).await?;
        // Not earlier: closing the store could hide damage that is not recorded yet.
        bootstrap::check_start(&config, &identity, &*engine).map_err(StartError::JoinMissing)?;
        let incarnations = Incarnations::new(history, Arc::clone(&engine), committer.clone())?;
        let clock = Clock::new(hybrid, Arc::clone(&engine), committer.clone());
        let leases = Leases::new(promise, silent_until, physical, clock.clone());
        let (listens_on, incoming) = net
            .listen(&config.listen)
            .await
            .map_err(|source| StartError::Listen { address: config.listen.clone(), source })?;
        let address = config
            .advertise
            .clone()
            .unwrap_or_else(|| Address { default: listens_on.clone(), from_region: Vec::new() });

        let connections =
            Connections::new(config.limits.connections_max, config.limits.unsent_bytes_max);
        let host = Arc::new(Host {
            settings: RuntimeSettings::new(&config, process),
            heavy_work: HeavyWork {
                turns: Arc::clone(shared.heavy_work()),
                engine: Arc::clone(&engine),
            },
            write_queue: WriteQueue::new(config.limits.large_write_bytes()),
            config,
            address,
            listens_on,
            engine,
            committer,
            net,
            clock,
            random: Mutex::new(SmallRng::seed_from_u64(seed)),
            metrics,
            events: Events::default(),
            tasks: Tasks::default(),
            started: Instant::now(),
            stopping: CancellationToken::new(),
            draining: AtomicBool::new(false),
            disk: Shortages::default(),
            throttle: Throttle::default(),
            large_frames: Turns::new(large_frames::TURNS_MAX),
            cpu: Mutex::default(),
            stalls,
        });
        let cluster = Arc::new(Cluster::new(&host, identity, incarnations, leases));
        let auth = Arc::new(Auth::new(&cluster, secrets));
        let kv = Arc::new(AfterJoin::new(&cluster));
        let replicas = Arc::new(Replicas::new(&cluster, snapshots, shared));
        let services = Arc::new(Services {
            recovery: Recovery::new(&replicas),
            replicas,
            bootstrap: Arc::new(Bootstrap::new(&cluster, &kv)),
            control: AfterJoin::new(&cluster),
            gateway: Arc::new(Gateway::new(&auth, &kv)),
            connections: Arc::new(connections),
            exporter: Exporter::new(&host.metrics),
            host: Arc::clone(&host),
            cluster,
            auth,
        });

        host.start(cpu);
        crate::replica::log_room::watch(&services.replicas);
        let server = services
            .start(incoming, console)
            .map_err(|error| StartError::Internal(error.to_string()))?;
        host.tasks.spawn("startup", start_up(Arc::clone(&services), kv));
        Ok(Self { services, server })
    }

    /// The bound address, including the port if the system chose it.
    pub fn listens_on(&self) -> &str {
        &self.services.host.listens_on
    }

    /// Safety warnings for the operator.
    pub fn warnings(&self) -> Vec<String> {
        admin::status::warnings(&self.services.auth)
    }

    /// The damage that reads and the scrub have found. A text names the table if the store did.
    pub fn damage_reports(&self) -> Vec<String> {
        let replicas = &self.services.replicas;
        let mut reports: Vec<_> = replicas.quarantined.lock().values().cloned().collect();
        reports.extend(replicas.scrub.lock().damaged.keys().cloned());
        reports
    }

    /// Sets the copies of the store that the status names. Each description starts with a path.
    pub fn set_store_copies(&self, copies: Vec<String>) {
        *self.services.replicas.store_copies.lock() = copies;
    }

    /// The node's current watermarks of local writes. `None` until it has joined a cluster.
    pub fn local_marks(&self) -> Option<LocalWatermarks> {
        let mut marks = self.services.control.get().ok()?.streams.watermarks();
        // A replica that was closed for its rebuild keeps its overlay, but serves no read and delays no delta.
        // Its quarantine ends before the replacement is installed and opened.
        let replicas = &self.services.replicas;
        let is_rebuilding = |range| {
            let directory = replicas.cluster.catalog.current();
            let joining = directory.range(range).and_then(|record| Some(record.joining()?.node));
            replicas.is_quarantined(range)
                || replicas.cluster.node().is_ok_and(|node| joining == Some(node))
        };
        let ranges = marks.held.chunk_by(|a, b| a.0 == b.0).map(|of_range| of_range[0].0);
        let closed: Vec<_> = ranges
            .filter(|range| replicas.get(*range).is_none() && is_rebuilding(*range))
            .collect();
        marks.held.retain(|(range, ..)| !closed.contains(range));
        Some(marks)
    }

    /// The directory that the node uses now.
    pub fn directory(&self) -> Arc<Directory> {
        self.services.replicas.cluster.catalog.current()
    }

    /// How many of the node's replicas are quiet.
    pub fn quiet_replicas(&self) -> usize {
        self.services.replicas.all().iter().filter(|handle| handle.group.is_quiet()).count()
    }

    /// Resolves with the reason when a fatal error stops the node.
    pub async fn failed(&self) -> String {
        self.services.host.failed().await
    }

    /// Transfers all leaderships, finishes the requests in flight, and stops.
    ///
    /// Returns `false` if that takes more than 30 seconds because the store is stalled. Acknowledged writes
    /// are still durable, and the caller must kill the process.
    pub async fn shut_down(self) -> bool {
        // Use a separate task: one that is blocked on a stalled store cannot time out.
        let stopping = spawn_detached("shutdown", self.stop_gracefully());
        matches!(timeout(STOP_TIMEOUT, stopping).await, Ok(Ok(())))
    }

    async fn stop_gracefully(self) {
        let Services { host, cluster, replicas, control, gateway, .. } = &*self.services;
        host.stopping.cancel();
        if let Ok(control) = control.get()
            && !balancer::leave(control, TRANSFER_TIMEOUT).await
        {
            tracing::warn!(
                "stopping while still the leader of some ranges: no other voter took over in time"
            );
        }
        // Not earlier: the node serves clients while it transfers its leaderships.
        gateway.drain(DRAIN_TIMEOUT).await;
        // Lets the last replies leave before the connections close.
        sleep(Duration::from_millis(50)).await;
        host.tasks.stop();
        for replica in replicas.all() {
            replica.stop().await;
        }
        let _ = timeout(Duration::from_secs(2), self.server).await;
        cluster.incarnations.persist_all().await;
        // HAZARD: the clock must issue no timestamp after this. No task is left that would request one.
        host.clock.seal().await;
    }
}

/// Persists the first batch of a start: the start count, any quarantine, and the lease promise of this or an
/// earlier incarnation.
async fn persist_start(
    engine: &dyn Engine,
    committer: &Committer,
    identity: &Identity,
    history: &History,
    promise: &Promise,
) -> Result<(), StartError> {
    let mut batch = Batch::new();
    identity.stage(&mut batch);
    history.stage(&mut batch);
    promise.stage(&mut batch);
    engine.write(batch)?;
    committer.durable().await.map_err(|error| StartError::Internal(error.to_string()))
}

/// Waits until the clock may issue timestamps, then joins a cluster.
async fn start_up(services: Arc<Services>, kv: Arc<AfterJoin<Kv>>) {
    let Services { host, cluster, bootstrap, recovery, .. } = &*services;
    recovery.wait().await;
    if let Err(reason) = bootstrap::check_store(cluster).await {
        return host.tasks.fail(reason);
    }
    wall_clock::settle(cluster).await;
    host.tasks.spawn("clock bound", host.clock.clone().run());
    bootstrap.start();
    if let Err(reason) = join(&services, &kv, bootstrap.membership().await) {
        host.tasks.fail(reason);
    }
}

/// Builds the layers that need a node id, and starts the tasks of a member.
fn join(
    services: &Services,
    kv_slot: &AfterJoin<Kv>,
    membership: &Membership,
) -> Result<(), String> {
    let Services { host, cluster, auth, replicas, .. } = services;
    let (streams, folder) = Streams::open(
        membership.node,
        host.clock.clone(),
        Arc::clone(&host.engine),
        host.committer.clone(),
        &host.config.limits,
        host.metrics.local_writes.clone(),
        Arc::clone(&host.write_queue),
    )
    .map_err(|error| {
        format!("the store's local writes cannot be read: {error}. {REPLACE_STORE}")
    })?;
    let kv = Arc::new(Kv::new(replicas, &streams));
    let control = Arc::new(Control::new(&kv));

    cluster.join(membership)?;
    // Bootstrap waits for the kv layer, and its caller may then use any other: so that one is published last.
    services.control.set(&control);
    kv_slot.set(&kv);

    cluster.start();
    let of_refresh = Arc::clone(replicas);
    auth.start(move || {
        let replicas = Arc::clone(&of_refresh);
        async move { replicas.refresh_catalog().await }
    });
    replicas.start();
    streams.start(folder, replicas);
    kv.start();
    control.start();
    Ok(())
}

impl NodeConfig {
    /// The region that the node of this store last had in its cluster.
    ///
    /// `None` if it has not joined a cluster yet, or if the store cannot be read, which its start then reports.
    pub fn stored_region(engine: &dyn Engine, store: StoreId) -> Option<String> {
        let membership = Identity::load(engine, store).ok()?.membership?;
        let directory = stored_directory::load(engine, &membership).ok()?;
        Some(directory.node(membership.node)?.region.clone())
    }
}
