//! The node's open replicas.
//!
//! [`Replicas`] maps each range to its [`Replica`]: a Raft group with a proposer, shared read rounds and closed
//! timestamps. Each replica has its own tasks ([`tasks`]). The layer's tasks keep the catalog current, send Raft
//! heartbeats and refresh closed timestamps.
//!
//! This layer does not decide which replicas exist: the reconciler of the control layer opens and deletes them. It knows
//! nothing about local writes or client requests.

mod ancestors;
pub(crate) mod candidates;
pub(crate) mod catalog_sync;
pub(crate) mod changes;
pub(crate) mod closed_timestamps;
mod closing;
pub(crate) mod distant;
pub(crate) mod errors;
mod floors;
pub(crate) mod gate;
pub(crate) mod handle;
pub(crate) mod holds;
pub(crate) mod idle;
pub(crate) mod lock_queue;
pub(crate) mod log_room;
pub(crate) mod lost_rows;
mod merging;
pub(crate) mod preference;
mod prompt_commits;
pub(crate) mod proposer;
pub(crate) mod quarantine;
pub(crate) mod quiescence;
mod scrub;
pub(crate) mod single_flight;
pub(crate) mod sizes;
pub(crate) mod stored;
mod tasks;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use latitude_consensus::{Registry, SharedState, Snapshots};
use latitude_storage::scrub::Report;
use latitude_types::{RangeId, Timestamp};
use parking_lot::{Mutex, RwLock};
use tokio::sync::Notify;

use self::changes::Changes;
use self::floors::MetFloors;
use self::gate::Gates;
use self::handle::Replica;
use self::prompt_commits::PromptCommits;
use self::proposer::EntryBudget;
use crate::cluster::Cluster;
use crate::host::Host;

/// The replicas that are open on this node.
pub(crate) struct Replicas {
    pub(crate) host: Arc<Host>,
    pub(crate) cluster: Arc<Cluster>,
    /// Dispatches Raft messages to the groups.
    pub(crate) registry: Registry,
    /// The snapshot transfers of all ranges.
    pub(crate) snapshots: Snapshots,
    pub(crate) shared: SharedState,
    /// Damaged replicas, with the reason. They wait for a rebuild.
    pub(crate) quarantined: Mutex<BTreeMap<RangeId, String>>,
    /// The ranges that the stuck transactions in these replicas wait for.
    pub(crate) awaited_ranges: Mutex<BTreeSet<RangeId>>,
    /// A description of each copy of the store that the removal of a damaged table has left.
    pub(crate) store_copies: Mutex<Vec<String>>,
    pub(crate) sizes: sizes::KeyspaceSizes,
    /// The last report of the store's scrub.
    pub(crate) scrub: Mutex<Report>,
    /// Notified when a replica may have to be opened, replaced or deleted although the directory is the same.
    pub(crate) reconcile: Notify,
    /// Notified when a write waits until this node, whose disk is full, has transferred its leaderships.
    pub(crate) wake_balancer: Notify,
    /// The replicas whose leader, members or origins have changed.
    pub(crate) changes: Changes,
    /// The ranges with a closed timestamp that is not stored yet.
    newly_closed: Mutex<BTreeSet<RangeId>>,
    met_floors: MetFloors,
    outdated: ancestors::Outdated,
    pub(crate) merges: merging::Merges,
    /// The positions for which sweeps keep tombstones.
    pub(crate) holds: Mutex<holds::Holds>,
    pub(crate) purge: Mutex<PurgeProgress>,
    pub(crate) prompt_commits: Arc<PromptCommits>,
    entry_budget: Arc<EntryBudget>,
    pub(crate) gates: Gates,
    /// The last reply with rows of the directory.
    served_directory: catalog_sync::LastReply,
    open: RwLock<BTreeMap<RangeId, Replica>>,
    opened: AtomicU64,
}

/// This node's part in the running purge.
#[derive(Default)]
pub(crate) struct PurgeProgress {
    /// The time of the last step that the store has completed since the node started.
    pub(crate) completed: Timestamp,
    /// Why the store has not completed the current one.
    pub(crate) store_obstacle: Option<String>,
    /// The obstacles in the whole cluster, while this node leads the meta range.
    pub(crate) obstacles: Vec<String>,
}

impl Replicas {
    pub(crate) fn new(cluster: &Arc<Cluster>, snapshots: Snapshots, shared: SharedState) -> Self {
        let config = &cluster.host.config;
        let entry_budget = EntryBudget::new(
            config.limits.entry_budget_bytes,
            config.settings.election_timeout_max,
        );
        Self {
            host: Arc::clone(&cluster.host),
            cluster: Arc::clone(cluster),
            registry: Registry::default(),
            snapshots,
            shared,
            quarantined: Mutex::default(),
            awaited_ranges: Mutex::default(),
            store_copies: Mutex::default(),
            sizes: Default::default(),
            scrub: Mutex::default(),
            reconcile: Notify::new(),
            wake_balancer: Notify::new(),
            changes: Changes::default(),
            newly_closed: Mutex::default(),
            met_floors: MetFloors::default(),
            outdated: Default::default(),
            merges: Default::default(),
            holds: Mutex::default(),
            purge: Mutex::default(),
            prompt_commits: Arc::default(),
            entry_budget: Arc::new(entry_budget),
            gates: Gates::default(),
            served_directory: Default::default(),
            open: RwLock::default(),
            opened: AtomicU64::new(0),
        }
    }

    /// Starts the layer's tasks. The node has joined.
    pub(crate) fn start(self: &Arc<Self>) {
        let Host { tasks, config, .. } = &*self.host;
        tasks.spawn("stage sorter", self.shared.stages().clone().sort());
        tasks.spawn("catalog sync", catalog_sync::run(Arc::clone(self)));
        let heartbeats =
            self.registry.clone().drive(config.settings, config.limits.leaders_kept_awake);
        tasks.spawn("raft heartbeats", heartbeats);
        tasks.every("closed timestamps", closing::PASS_EVERY, closing::job(Arc::clone(self)));
        tasks.spawn("store closed timestamps", closed_timestamps::stored::run(Arc::clone(self)));
        tasks.spawn("scrub", scrub::run(Arc::clone(self)));
    }

    /// The open replica of a range.
    pub(crate) fn get(&self, range: RangeId) -> Option<Replica> {
        self.open.read().get(&range).cloned()
    }

    /// All open replicas, ordered by range.
    pub(crate) fn all(&self) -> Vec<Replica> {
        self.open.read().values().cloned().collect()
    }

    /// The open replicas that are not quiet, ordered by range.
    pub(crate) fn awake(&self) -> Vec<Replica> {
        let awake = self.registry.awake();
        let open = self.open.read();
        awake.iter().filter_map(|range| open.get(range).cloned()).collect()
    }

    /// The nodes that may lead a range, the most likely first: the leader that the replica here knows, then the voters.
    /// Unreachable nodes come last.
    pub(crate) fn likely_leaders(
        &self,
        record: &latitude_directory::RangeRecord,
    ) -> Vec<latitude_types::NodeId> {
        let known =
            self.get(record.id).and_then(|handle| Some(handle.group.leadership().leader?.node));
        let voters =
            record.voters.iter().map(|voter| voter.node).filter(|node| Some(*node) != known);
        let mut nodes: Vec<_> = known.into_iter().chain(voters).collect();
        nodes.sort_by_cached_key(|node| !self.cluster.is_reachable(*node));
        nodes
    }

    pub(crate) fn count(&self) -> usize {
        self.open.read().len()
    }

    /// How many replicas have been opened. A job that reads it before a visit of all replicas notices the later ones.
    fn opened(&self) -> u64 {
        self.opened.load(Ordering::SeqCst)
    }

    /// Makes a replica reachable for requests.
    pub(crate) fn insert(&self, replica: Replica) {
        let range = replica.id();
        self.open.write().insert(range, replica);
        self.opened.fetch_add(1, Ordering::SeqCst);
        self.met_floors.invalidate();
        if range == RangeId::META {
            self.cluster.catalog.set_local(true);
        }
    }

    /// Makes a replica unreachable for requests and Raft messages. The caller stops it.
    pub(crate) fn remove(&self, range: RangeId) -> Option<Replica> {
        if range == RangeId::META {
            self.cluster.catalog.set_local(false);
        }
        let replica = self.open.write().remove(&range);
        self.registry.remove(range);
        replica
    }

    /// Stops a replica if it is open, and keeps its rows.
    pub(crate) async fn close(&self, range: RangeId) {
        if let Some(replica) = self.remove(range) {
            replica.stop().await;
        }
    }
}
