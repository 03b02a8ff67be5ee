//! The node as a member of a cluster: its identity, its peers and its copy of the directory.
//!
//! [`Cluster`] exists from the start of the process, and has no node id until [`Cluster::join`]. Its tasks ping and judge the
//! peers, compare wall clocks with them, find peers at new addresses, persist the catalog, and quarantine the store if a
//! peer reports that it is an old copy.
//!
//! This layer knows ranges only as records in the directory. It knows nothing about open replicas, users or requests.

pub(crate) mod catalog;
pub(crate) mod discovery;
pub(crate) mod identity;
pub(crate) mod incarnations;
pub(crate) mod join_list;
pub(crate) mod leases;
pub(crate) mod liveness;
pub(crate) mod lost;
pub(crate) mod outdated;
mod pace;
mod pauses;
pub(crate) mod peers;
pub(crate) mod replica_choice;
pub(crate) mod startup;
pub(crate) mod status;
pub(crate) mod stored_directory;
mod verdicts;
pub(crate) mod wall_clock;

use std::sync::Arc;

use latitude_placement::slowness::Detector;
use latitude_types::{ClusterIdentity, Error, NodeId, Reason};
use parking_lot::Mutex;
use tokio::sync::{Notify, SetOnce, watch};

use self::catalog::Catalog;
use self::identity::{Identity, Membership};
use self::incarnations::Incarnations;
use self::leases::Leases;
use self::lost::PeerReports;
use self::peers::Peers;
use self::startup::StartupPhase;
use self::verdicts::Verdicts;
use crate::host::Host;

/// The status of a node that has left the cluster.
pub(crate) const HAS_LEFT: &str =
    "the node has left the cluster permanently: stop it; to join again it needs an empty store";

/// The node's identity and its view of the other nodes.
pub(crate) struct Cluster {
    pub(crate) host: Arc<Host>,
    pub(crate) catalog: Catalog,
    pub(crate) peers: Peers,
    pub(crate) leases: Leases,
    /// This incarnation of the store, and the last known incarnation of each peer.
    pub(crate) incarnations: Incarnations,
    /// The node's record in its store. [`Cluster::save_identity`] changes it.
    pub(crate) identity: Mutex<Identity>,
    /// Notified when the store is quarantined, or a peer accepts this incarnation.
    pub(crate) quarantine_changed: Notify,
    /// The step that a starting node is in. `None`: it waits for `latitude init`.
    pub(crate) phase: watch::Sender<Option<StartupPhase>>,
    peer_reports: Mutex<PeerReports>,
    membership: Arc<SetOnce<Membership>>,
    verdicts: Verdicts,
    pace: Mutex<Detector>,
}

impl Cluster {
    pub(crate) fn new(
        host: &Arc<Host>,
        identity: Identity,
        incarnations: Incarnations,
        leases: Leases,
    ) -> Self {
        let (catalog, membership) = (Catalog::new(), Arc::default());
        Self {
            host: Arc::clone(host),
            peers: Peers::new(host, &catalog, &leases, &incarnations, &membership),
            catalog,
            leases,
            incarnations,
            identity: Mutex::new(identity),
            quarantine_changed: Notify::new(),
            phase: watch::Sender::new(Some(StartupPhase::Opening)),
            peer_reports: Mutex::default(),
            membership,
            verdicts: Verdicts::default(),
            pace: Mutex::default(),
        }
    }

    /// Makes the node a member, and loads the directory that the store has.
    pub(crate) fn join(&self, membership: &Membership) -> Result<(), String> {
        let directory = stored_directory::load(&*self.host.engine, membership)
            .map_err(|error| format!("cannot read the cluster record in the store: {error}"))?;
        self.catalog.restore(directory);
        tracing::info!(node = %membership.node, cluster = %membership.cluster, "joined the cluster");
        self.membership.set(membership.clone()).map_err(|_| "the node has joined twice".into())
    }

    /// Starts the layer's tasks. The node has joined.
    pub(crate) fn start(self: &Arc<Self>) {
        let (tasks, this) = (&self.host.tasks, || Arc::clone(self));
        tasks.spawn(
            "lease silence",
            self.leases.clone().forget_former_promise(Arc::clone(&self.host)),
        );
        tasks.spawn("incarnations", incarnations::run(this()));
        tasks.spawn("catalog persistence", stored_directory::run(this()));
        tasks.spawn("liveness", liveness::run(this()));
        tasks.spawn("verdicts", verdicts::run(this()));
        tasks.spawn("pace", pace::run(this()));
        tasks.spawn("wall clock", wall_clock::run(this()));
        tasks.spawn("peer discovery", discovery::run(this()));
    }

    /// The node's membership, once it has joined.
    pub(crate) fn membership(&self) -> Option<&Membership> {
        self.membership.get()
    }

    /// The cluster's id, once the node has joined.
    pub(crate) fn id(&self) -> Option<ClusterIdentity> {
        self.membership().map(|membership| membership.cluster)
    }

    /// The incarnation of the cluster, or 0 until the node has joined.
    pub(crate) fn incarnation(&self) -> u32 {
        self.id().map_or(0, |cluster| cluster.incarnation)
    }

    /// The node's id, or [`Cluster::not_joined`].
    pub(crate) fn node(&self) -> Result<NodeId, Error> {
        self.membership().map(|membership| membership.node).ok_or_else(|| self.not_joined())
    }

    /// The error for a request that arrives before the node serves.
    pub(crate) fn not_joined(&self) -> Error {
        match &*self.phase.borrow() {
            Some(phase) => phase.error(),
            None if self.membership().is_some() => StartupPhase::LoadingDirectory.error(),
            None => Error::new(
                Reason::NotInitialized,
                "this node belongs to no cluster yet: run `latitude init` against one of the nodes",
            ),
        }
    }

    /// Whether the node was decommissioned or forgotten.
    pub(crate) fn has_left(&self) -> bool {
        self.node().is_ok_and(|own| self.catalog.current().is_gone(own))
    }

    /// Why the node does not serve. `None`: it serves, or it waits for `latitude init`.
    pub(crate) fn not_serving(&self) -> Option<String> {
        match self.membership() {
            Some(_) if self.has_left() => Some(HAS_LEFT.into()),
            Some(_) => wall_clock::problem(self),
            None => self.phase.borrow().as_ref().map(|phase| phase.why().to_string()),
        }
    }

    /// Why the whole store is quarantined, if it is: it may lack writes that it acknowledged.
    pub(crate) fn quarantine(&self) -> Option<String> {
        let quarantine =
            self.host.store_removal().or_else(|| self.identity.lock().quarantine.clone());
        quarantine.or_else(|| self.incarnations.unconfirmed_reason().map(str::to_string))
    }
}
