//! A node's life: from its store and its ports to the last task.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use latitude_clock::HybridClock;
use latitude_consensus::{Committer, Failpoints, Registry, Snapshots};
use latitude_directory::{Address, LEVEL};
use latitude_rpc::net::{self, Incoming};
use latitude_rpc::pb::peer::Greeting;
use latitude_storage::Batch;
use parking_lot::{Mutex, RwLock};
use rand::SeedableRng;
use rand::rngs::SmallRng;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tonic::transport::Server;

use crate::api::connections::Connections;
use crate::api::service;
use crate::auth::access;
use crate::auth::limiter::Limiter;
use crate::auth::login::Logins;
use crate::cluster::catalog::{self, Catalog};
use crate::cluster::identity::{Identity, IdentityError, Membership};
use crate::cluster::incarnations::{self, History, Incarnations, REPLACE_STORE};
use crate::cluster::leases::{Leases, Promise};
use crate::cluster::peers::{Peers, PeersConfig, region_addresses};
use crate::cluster::startup::StartupPhase;
use crate::cluster::{discovery, liveness, wall_clock};
use crate::control::{
    announce, balancer, bootstrap, controller, events, failover, health, loads, planner,
    reconciler, split,
};
use crate::host::adversary::Late;
use crate::host::clock::{self, Clock};
use crate::host::config::NodeConfig;
use crate::host::disk;
use crate::host::log_throttle::LogThrottle;
use crate::host::metrics::Metrics;
use crate::host::ports::Ports;
use crate::kv::meters;
use crate::kv::write_ids::OwnIds;
use crate::replica::{catalog_sync, closed_timestamps, quiescence};
use crate::shared::Shared;
use crate::streams::{self, LocalMarks, Streams};

/// How long a stopping node waits for others to take over its ranges.
const HAND_OVER_PATIENCE: Duration = Duration::from_secs(10);
/// How long it then waits for what it has in hand.
const DRAIN_PATIENCE: Duration = Duration::from_secs(10);
/// How long all of that may take, and what the store must still write.
const STOP_PATIENCE: Duration = Duration::from_secs(30);

/// A running node.
pub struct Node {
    shared: Arc<Shared>,
    server: JoinHandle<()>,
    listens_on: String,
}

/// A node did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The store cannot be used.
    #[error(transparent)]
    Storage(#[from] latitude_storage::Error),
    /// The store's rows about the node cannot be used.
    #[error("{0}")]
    Identity(String),
    /// The address cannot be listened on.
    #[error("{address} cannot be listened on: {source}")]
    Listen {
        /// The address.
        address: String,
        /// What the system says.
        source: std::io::Error,
    },
    /// What is left of snapshots in the store cannot be used.
    #[error("the store's snapshots: {0}")]
    Snapshots(String),
    /// A fault of ours.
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
        let Ports { clock: physical, net, engine, flush, failpoints, secrets, seed } = ports;
        let mut identity = Identity::load(&*engine, config.store)?;
        let promise = Promise::of_start(&*engine, &config)?;
        let silent_until = promise.silent_until();
        // Decided before anything is synced: a sync may hide what was found.
        if let Some(damage) = engine.damage() {
            let reason = format!("{damage}: its replicas neither vote nor serve. {REPLACE_STORE}");
            tracing::error!(%reason, "the store is damaged");
            identity.quarantine = Some(reason);
        }
        identity.starts += 1;
        let history = History::begin(&*engine, identity.starts, seed)?;
        let failpoints = match config.adversary {
            true => Arc::new(Late(failpoints)) as Arc<dyn Failpoints>,
            false => failpoints,
        };
        let snapshots = Snapshots::open(&*engine, config.snapshots, failpoints)
            .map_err(|error| StartError::Snapshots(error.to_string()))?;
        let (committer, run_committer) = Committer::new(FlushBox(flush));
        committer.watch(&*engine);
        tokio::spawn(run_committer);
        let hybrid = HybridClock::start(
            Arc::clone(&physical),
            clock::durable_bound(&*engine)?,
            config.max_clock_offset,
        );
        first_batch(&*engine, &committer, &identity, &history, &promise).await?;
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
        let mut random = SmallRng::seed_from_u64(seed);
        let limits = &config.limits;
        let connections = Connections::new(limits.connections_max, limits.unsent_bytes_max);
        let shared = Arc::new(Shared {
            connections: Arc::new(connections),
            admission: Arc::new(Semaphore::new(config.limits.requests_in_flight_max)),
            logins: Logins::new(secrets),
            limiter: Limiter::default(),
            meters: meters::Meters::default(),
            permissions_confirmed: Mutex::default(),
            refusals: LogThrottle::default(),
            address,
            listens_on: listens_on.clone(),
            engine,
            committer,
            snapshots,
            clock,
            leases,
            incarnations,
            registry: Registry::default(),
            catalog: Catalog::new(),
            net,
            metrics: Arc::new(Metrics::new()),
            reconcile: Notify::new(),
            joined: watch::Sender::new(None),
            phase: watch::Sender::new(Some(StartupPhase::Opening)),
            founding: tokio::sync::Mutex::default(),
            peers: OnceLock::new(),
            streams: OnceLock::new(),
            ranges: RwLock::default(),
            progress: Mutex::default(),
            quarantined: Mutex::default(),
            evidence: health::Evidence::default(),
            stopping: CancellationToken::new(),
            disk_full: watch::Sender::new(false),
            draining: watch::Sender::new(false),
            stop: CancellationToken::new(),
            fatal: watch::Sender::new(None),
            started: Instant::now(),
            own_ids: Mutex::new(OwnIds::new(&mut random)),
            random: Mutex::new(random),
            identity: Mutex::new(identity),
            config,
        });
        tokio::spawn(Arc::clone(&shared.connections).keep(shared.stop.clone()));
        tokio::spawn(watch_committer(Arc::clone(&shared)));
        tokio::spawn(disk::keep(Arc::clone(&shared)));
        tokio::spawn(forget_former_promise(Arc::clone(&shared)));
        let server = serve(&shared, incoming)?;
        tokio::spawn(begin(Arc::clone(&shared)));
        Ok(Self { shared, server, listens_on })
    }

    /// Where the node listens: its port is known here if it was chosen by the system.
    pub fn listens_on(&self) -> &str {
        &self.listens_on
    }

    /// What an operator should know about the safety of the node.
    pub fn warnings(&self) -> Vec<String> {
        self.shared.warnings()
    }

    /// What the node holds true of local writes at this moment; `None` while it is in no cluster.
    pub fn local_marks(&self) -> Option<LocalMarks> {
        self.shared.streams.get().map(Streams::marks)
    }

    /// How many of the node's replicas are quiet.
    pub fn quiet_replicas(&self) -> usize {
        self.shared.all_ranges().iter().filter(|handle| handle.group.is_quiet()).count()
    }

    /// Resolves when the node must stop by itself, with the reason.
    pub async fn failed(&self) -> String {
        let mut fatal = self.shared.fatal.subscribe();
        let reason = fatal.wait_for(Option::is_some).await.map(|reason| reason.clone());
        match reason {
            Ok(reason) => reason.unwrap_or_default(),
            Err(_) => std::future::pending().await,
        }
    }

    /// Hands over every range it leads, finishes what it has in hand, and stops. `false`: it has not in 30 seconds,
    /// because its store is stalled; what it acknowledged is durable, and the process can only be killed.
    pub async fn shut_down(self) -> bool {
        // By itself: the task that waits for a stalled store does not notice how late it is.
        let stopping = tokio::spawn(self.wind_up());
        matches!(timeout(STOP_PATIENCE, stopping).await, Ok(Ok(())))
    }

    async fn wind_up(self) {
        let Self { shared, server, .. } = self;
        shared.stopping.cancel();
        if shared.membership().is_some() && !balancer::hand_over(&shared, HAND_OVER_PATIENCE).await
        {
            tracing::warn!(
                "this node stops while it still leads: no other voter took over in time"
            );
        }
        // Only now: while others took over, clients were still served here.
        shared.draining.send_replace(true);
        let all = shared.config.limits.requests_in_flight_max as u32;
        let _ = timeout(DRAIN_PATIENCE, shared.admission.acquire_many(all)).await;
        // Replies on their way leave before the connections close.
        sleep(Duration::from_millis(50)).await;
        shared.stop.cancel();
        for handle in shared.all_ranges() {
            handle.stop().await;
        }
        let _ = timeout(Duration::from_secs(2), server).await;
        shared.incarnations.note_all().await;
        // HAZARD: from here on the clock must give nothing, and nothing is left that would ask it.
        shared.clock.seal().await;
    }
}

/// What a start writes first, synced: the start is counted, what was found is noted; and what this incarnation promises
/// to leaders, or a former one did, is kept.
async fn first_batch(
    engine: &dyn latitude_storage::Engine,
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

/// Has a node that listens take its place, once its clock may give times.
async fn begin(shared: Arc<Shared>) {
    let settled = async {
        wall_clock::settle(&shared).await;
        shared.clock.begin().await
    };
    let is_settled = tokio::select! {
        biased;
        () = shared.stop.cancelled() => return,
        is_settled = settled => is_settled,
    };
    if !is_settled {
        // The committer tells the node that the store has failed.
        return;
    }
    tokio::spawn(shared.clock.clone().keep(shared.stop.clone()));
    let (membership, founding) = {
        let identity = shared.identity.lock();
        (identity.membership.clone(), identity.plan.is_some())
    };
    let alone = shared.config.join.is_empty();
    shared.phase.send_replace(Some(match &membership {
        Some(_) => StartupPhase::Opening,
        None if alone || founding => StartupPhase::Founding,
        None => StartupPhase::Looking,
    }));
    match membership {
        Some(membership) => join_cluster(&shared, membership),
        None if founding => {}
        None if alone => {
            let shared = Arc::clone(&shared);
            tokio::spawn(async move {
                if let Err(error) = bootstrap::init(&shared, Duration::from_secs(60)).await {
                    shared.fail(format!("no cluster could be made of this node: {error}"));
                }
            });
        }
        None => {
            tokio::spawn(bootstrap::look_for_cluster(Arc::clone(&shared)));
        }
    }
    if founding {
        tokio::spawn(bootstrap::resume(shared));
    }
}

/// Serves connections until the node stops.
fn serve(shared: &Arc<Shared>, incoming: Incoming) -> Result<JoinHandle<()>, StartError> {
    let routes =
        service::routes(shared).map_err(|error| StartError::Internal(error.to_string()))?;
    let stop = shared.stop.clone();
    let server = Server::builder()
        .accept_http1(true)
        .max_concurrent_streams(1024)
        // A log entry arrives in one frame, and so leaves with one system call.
        .max_frame_size(256 << 10)
        .initial_stream_window_size(16 << 20)
        .initial_connection_window_size(32 << 20)
        .http2_max_pending_accept_reset_streams(Some(64))
        .http2_keepalive_interval(Some(net::KEEPALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(net::KEEPALIVE_TIMEOUT))
        .add_routes(routes)
        .serve_with_incoming_shutdown(shared.connections.accept(incoming), stop.cancelled_owned());
    let shared = Arc::clone(shared);
    Ok(tokio::spawn(async move {
        if let Err(error) = server.await {
            shared.fail(format!("the server stopped: {error}"));
        }
    }))
}

async fn watch_committer(shared: Arc<Shared>) {
    tokio::select! {
        biased;
        () = shared.stop.cancelled() => {}
        // HAZARD: what the disk holds is unknown now; only a new process that reads it can go on.
        message = shared.committer.failed() => shared.fail(format!("the store has failed: {message}")),
    }
}

/// Once the node has been silent for it, no leader counts on what a former incarnation promised.
async fn forget_former_promise(shared: Arc<Shared>) {
    let Some(until) = shared.leases.silent_until() else { return };
    tokio::select! {
        biased;
        () = shared.stop.cancelled() => {}
        () = tokio::time::sleep_until(until) => {
            if let Some(batch) = shared.leases.after_silence()
                && let Err(error) = shared.engine.write(batch)
            {
                // It stays in the store, and the next start is silent for it once more.
                tracing::warn!(%error, "a former promise could not be forgotten");
            }
        }
    }
}

/// Begins a node's life in a cluster: from here on it says and hears things.
pub(crate) fn join_cluster(shared: &Arc<Shared>, membership: Membership) {
    let greeting = Greeting {
        cluster_id: Bytes::copy_from_slice(&membership.cluster.id.0),
        cluster_incarnation: membership.cluster.incarnation,
        node: membership.node.0,
        store_id: Bytes::copy_from_slice(&shared.config.store.0),
        feature_level: LEVEL,
        restores_folds: true,
        reports_health: true,
        address: shared.address.default.clone(),
        region_addresses: region_addresses(&shared.address),
        store_starts: shared.identity.lock().starts,
        lease_us: shared.leases.promised_us(),
        lives: shared.incarnations.told(),
        ..Greeting::default()
    };
    let peers = Peers::new(PeersConfig {
        net: Arc::clone(&shared.net),
        clock: shared.clock.clone(),
        catalog: shared.catalog.clone(),
        leases: shared.leases.clone(),
        incarnations: shared.incarnations.clone(),
        greeting,
        region: shared.config.region.clone(),
        silence_max: shared.config.settings.election_timeout_max.max(Duration::from_secs(1)),
        stop: shared.stop.clone(),
    });
    if shared.peers.set(peers).is_err() {
        // Two calls at once, for the same place: the other one does the rest.
        return;
    }
    let opened = Streams::open(
        membership.node,
        shared.clock.clone(),
        Arc::clone(&shared.engine),
        shared.committer.clone(),
        &shared.config.limits,
        shared.metrics.local_write_folded(),
    );
    let (streams, folder) = match opened {
        Ok(opened) => opened,
        Err(error) => {
            shared
                .fail(format!("the store's local writes cannot be read: {error}. {REPLACE_STORE}"));
            return;
        }
    };
    let _ = shared.streams.set(streams.clone());
    match catalog::known_before(&*shared.engine, &membership) {
        Ok(directory) => shared.catalog.offer(directory),
        Err(error) => {
            shared.fail(format!("the store's note of the cluster cannot be read: {error}"));
            return;
        }
    }
    tracing::info!(node = %membership.node, cluster = %membership.cluster, "in the cluster");
    shared.joined.send_replace(Some(membership));
    tokio::spawn({
        let shared = Arc::clone(shared);
        async move {
            if let Err(error) = streams.run_writer(shared.stop.clone()).await {
                shared.fail(format!("local writes cannot be written: {error}"));
            }
        }
    });
    tokio::spawn(folder.run(Arc::clone(shared)));
    tokio::spawn(streams::keep_little(Arc::clone(shared)));
    let stable = {
        let shared = Arc::clone(shared);
        move || shared.streams().all_stable()
    };
    tokio::spawn(streams::keep_swept(Arc::clone(shared), stable));
    tokio::spawn(streams::keep_streams(Arc::clone(shared)));
    tokio::spawn(streams::keep_sealed(Arc::clone(shared)));
    tokio::spawn(streams::keep_showing(Arc::clone(shared)));
    tokio::spawn(streams::keep_standing(Arc::clone(shared)));
    tokio::spawn(reconciler::keep(Arc::clone(shared)));
    tokio::spawn(incarnations::keep(Arc::clone(shared)));
    tokio::spawn(catalog_sync::keep(Arc::clone(shared)));
    tokio::spawn(catalog::keep_noted(Arc::clone(shared)));
    tokio::spawn(liveness::keep(Arc::clone(shared)));
    tokio::spawn(health::keep(Arc::clone(shared)));
    tokio::spawn(quiescence::keep(Arc::clone(shared)));
    tokio::spawn(failover::keep(Arc::clone(shared)));
    tokio::spawn(events::keep(Arc::clone(shared)));
    tokio::spawn(closed_timestamps::keep(Arc::clone(shared)));
    tokio::spawn(balancer::keep(Arc::clone(shared)));
    tokio::spawn(controller::keep(Arc::clone(shared)));
    tokio::spawn(split::keep(Arc::clone(shared)));
    tokio::spawn(planner::keep(Arc::clone(shared)));
    tokio::spawn(loads::keep(Arc::clone(shared)));
    tokio::spawn(wall_clock::keep(Arc::clone(shared)));
    tokio::spawn(announce::keep(Arc::clone(shared)));
    tokio::spawn(discovery::look_for_others(Arc::clone(shared)));
    if shared.net.is_encrypted() {
        tokio::spawn(access::expiry::keep_confirmed(Arc::clone(shared)));
    }
}

/// The port's flush, as the committer takes it.
struct FlushBox(Box<dyn latitude_consensus::Flush>);

impl latitude_consensus::Flush for FlushBox {
    fn flush(&mut self) -> futures::future::BoxFuture<'_, latitude_storage::Result<()>> {
        self.0.flush()
    }
}
