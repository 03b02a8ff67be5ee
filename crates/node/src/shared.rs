//! What the tasks of a node share.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use latitude_consensus::{Committer, GroupContext, Registry, Snapshots};
use latitude_rpc::net::Net;
use latitude_storage::Engine;
use latitude_types::{ClusterIdentity, Error, NodeId, RangeId, Reason};
use parking_lot::{Mutex, RwLock};
use rand::rngs::SmallRng;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use crate::api::connections::Connections;
use crate::auth::access::expiry;
use crate::auth::limiter::Limiter;
use crate::auth::login::Logins;
use crate::cluster::catalog::Catalog;
use crate::cluster::identity::{Identity, Membership};
use crate::cluster::incarnations::Incarnations;
use crate::cluster::leases::Leases;
use crate::cluster::peers::Peers;
use crate::cluster::startup::{BEGINS_WITHIN, StartupPhase};
use crate::cluster::{HAS_LEFT, liveness, wall_clock};
use crate::control::health::Evidence;
use crate::host::clock::Clock;
use crate::host::config::NodeConfig;
use crate::host::log_throttle::LogThrottle;
use crate::host::metrics::Metrics;
use crate::kv::meters::Meters;
use crate::kv::write_ids::OwnIds;
use crate::replica::handle::Replica;
use crate::streams::{Streams, WithStreams};

/// What the tasks of a node share.
pub(crate) struct Shared {
    pub(crate) config: NodeConfig,
    /// Where others reach this node.
    pub(crate) address: latitude_directory::Address,
    /// Where it listens.
    pub(crate) listens_on: String,
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) net: Arc<dyn Net>,
    pub(crate) committer: Committer,
    /// What the snapshots of all ranges share.
    pub(crate) snapshots: Snapshots,
    pub(crate) clock: Clock,
    pub(crate) leases: Leases,
    /// This incarnation of the store, and what is remembered of others.
    pub(crate) incarnations: Incarnations,
    pub(crate) registry: Registry,
    pub(crate) catalog: Catalog,
    pub(crate) metrics: Arc<Metrics>,
    /// The directory changed, or a replica is wanted for another reason.
    pub(crate) reconcile: Notify,
    /// The store's rows about the node; changed only under this lock.
    pub(crate) identity: Mutex<Identity>,
    /// The node's place in a cluster, once it has one.
    pub(crate) joined: watch::Sender<Option<Membership>>,
    /// What the node does before it serves, while it needs nothing but time for that.
    pub(crate) phase: watch::Sender<Option<StartupPhase>>,
    /// Held by the task that founds a cluster here.
    pub(crate) founding: tokio::sync::Mutex<()>,
    /// Set when the node has joined a cluster.
    pub(crate) peers: OnceLock<Peers>,
    /// Set when the node has joined a cluster.
    pub(crate) streams: OnceLock<Streams>,
    pub(crate) ranges: RwLock<BTreeMap<RangeId, Replica>>,
    /// What the changes of replicas wait for, of the ranges that this node leads.
    pub(crate) progress: Mutex<BTreeMap<RangeId, String>>,
    /// Replicas that cannot be opened, and why: they neither vote nor serve until they are rebuilt.
    pub(crate) quarantined: Mutex<BTreeMap<RangeId, String>>,
    /// What is known about the health of the cluster.
    pub(crate) evidence: Evidence,
    /// Those that others have opened.
    pub(crate) connections: Arc<Connections>,
    pub(crate) logins: Logins,
    pub(crate) limiter: Limiter,
    pub(crate) meters: Meters,
    /// When the meta range last confirmed the users and roles that this node knows.
    pub(crate) permissions_confirmed: Mutex<Option<Instant>>,
    /// The users and reasons of refusals that were logged lately.
    pub(crate) refusals: LogThrottle<(String, &'static str)>,
    /// Requests in hand.
    pub(crate) admission: Arc<Semaphore>,
    /// Too little space is left for writes.
    pub(crate) disk_full: watch::Sender<bool>,
    /// The node was told to stop. It still serves while it transfers its leaderships.
    pub(crate) stopping: CancellationToken,
    /// The node hands over and takes nothing new.
    pub(crate) draining: watch::Sender<bool>,
    pub(crate) stop: CancellationToken,
    /// Why the node must stop, once it must.
    pub(crate) fatal: watch::Sender<Option<String>>,
    pub(crate) started: Instant,
    pub(crate) own_ids: Mutex<OwnIds>,
    pub(crate) random: Mutex<SmallRng>,
}

impl Shared {
    /// The node's place in a cluster.
    pub(crate) fn membership(&self) -> Option<Membership> {
        self.joined.borrow().clone()
    }

    /// The node's cluster, without a copy of its whole membership.
    pub(crate) fn cluster(&self) -> Option<ClusterIdentity> {
        self.joined.borrow().as_ref().map(|membership| membership.cluster)
    }

    /// The node's number; an error while it has none.
    pub(crate) fn node(&self) -> Result<NodeId, Error> {
        let joined = self.joined.borrow();
        joined.as_ref().map(|membership| membership.node).ok_or_else(|| self.not_joined())
    }

    /// The error of a node that is in no cluster: it will be soon, or a person must make one.
    pub(crate) fn not_joined(&self) -> Error {
        match &*self.phase.borrow() {
            Some(phase) => phase.error(),
            None => Error::new(
                Reason::NotInitialized,
                "this node belongs to no cluster yet: run `latitude init` against one of the nodes",
            ),
        }
    }

    /// Waits for a moment while the node begins: what is asked of it then is mostly served at once.
    pub(crate) async fn begun(&self) {
        let mut joined = self.joined.subscribe();
        if joined.borrow_and_update().is_some() {
            return;
        }
        let mut phase = self.phase.subscribe();
        let begun = async {
            tokio::select! {
                biased;
                _ = joined.wait_for(Option::is_some) => {}
                _ = phase.wait_for(Option::is_none) => {}
            }
        };
        let _ = timeout(BEGINS_WITHIN, begun).await;
    }

    /// Whether the node has left the cluster for ever.
    pub(crate) fn has_left(&self) -> bool {
        self.node().is_ok_and(|own| self.catalog.current().is_gone(own))
    }

    /// What an operator should know about the safety of the node.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let mut warnings = self.net.warnings(&self.listens_on);
        warnings.extend(expiry::warning(self));
        warnings.extend(liveness::distance_warning(self));
        warnings
    }

    /// Why the node does not serve yet, or gives no times; `None`: all is well, or a person must make a cluster.
    pub(crate) fn not_serving(&self) -> Option<String> {
        match self.joined.borrow().is_some() {
            true if self.has_left() => Some(HAS_LEFT.into()),
            true => wall_clock::trouble(self),
            false => self.phase.borrow().as_ref().map(|phase| phase.why().to_string()),
        }
    }

    /// The way to other nodes. Only for what runs once the node is in a cluster.
    pub(crate) fn peers(&self) -> &Peers {
        self.peers.get().expect("set before the node says that it has joined")
    }

    /// Local writes. Only for what runs once the node is in a cluster.
    pub(crate) fn streams(&self) -> &Streams {
        self.streams.get().expect("set before the node says that it has joined")
    }

    /// Asks an origin to tell how far its stream is, now or with others in a moment. This node itself always knows.
    pub(crate) fn nudge(&self, origin: NodeId) {
        if self.node() == Ok(origin) {
            return;
        }
        let (streams, peers) = (self.streams().clone(), self.peers().clone());
        let Some(at) = streams.next_nudge(origin) else { return };
        tokio::spawn(async move {
            // Not even a tick of the timer, if it need not be.
            if at > Instant::now() {
                sleep_until(at).await;
            }
            let number = streams.begin_nudge(origin);
            if peers.nudge(origin, number).await.is_err() {
                streams.forget_nudge(origin, number);
            }
        });
    }

    /// Why no replica of this node votes or serves, if none does: its store may lack what it acknowledged.
    pub(crate) fn quarantine(&self) -> Option<String> {
        let quarantine = self.identity.lock().quarantine.clone();
        quarantine.or_else(|| self.incarnations.trial().map(str::to_string))
    }

    /// The node's replica of a range.
    pub(crate) fn range(&self, id: RangeId) -> Option<Replica> {
        self.ranges.read().get(&id).cloned()
    }

    /// Every replica of the node.
    pub(crate) fn all_ranges(&self) -> Vec<Replica> {
        self.ranges.read().values().cloned().collect()
    }

    /// What a Raft group needs of the node.
    pub(crate) fn group_context(&self) -> GroupContext {
        GroupContext {
            engine: Arc::clone(&self.engine),
            committer: self.committer.clone(),
            transport: Arc::new(WithStreams::new(self)),
            settings: self.config.settings,
            snapshots: self.snapshots.clone(),
            silent_until: self.leases.silent_until(),
        }
    }

    /// The node must stop; the first reason is kept.
    pub(crate) fn fail(&self, reason: String) {
        // Nothing that could go wrong with the log may come before it.
        self.stop.cancel();
        self.fatal.send_if_modified(|fatal| {
            let first = fatal.is_none();
            if first {
                *fatal = Some(reason.clone());
            }
            first
        });
        tracing::error!(%reason, "the node must stop");
    }
}
