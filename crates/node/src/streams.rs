//! Local writes: the causal and eventual writes that a node accepts without its range's leader.
//!
//! ```text
//!   put (causal) ─▶ origin timestamp + queue slot ─▶ Stream column ─▶ sync ─▶ D ─▶ acknowledged, visible, sent
//!                        one lock (INV-5)
//!   other origins ─▶ stretches ─▶ Stream column ─▶ sync ─▶ W (INV-6) ─▶ dependencies met ─▶ V (INV-7)
//!                                      │
//!   base has folded ──── prunes ──▶ overlays, in memory, by range
//! ```
//!
//! [`Streams`] holds this node's deltas and those that it has received. The rules are in `latitude_streams` and
//! `latitude_range`; this layer adds the disk, the clock and the network. Its tasks write the queue ([`sequencer`]),
//! pull the streams of other origins ([`receiving`]), fold deltas into the Raft log ([`folding`]), persist watermarks
//! ([`checkpoint`]) and delete data that is not needed any more ([`retention`], [`sweeper`]).
//!
//! The whole `Stream` column is loaded at the start. So an overlay survives a restart, and installing a snapshot of the
//! base does not affect it (pitfall 10). One lock guards all state: an origin timestamp and its queue slot, or an overlay
//! and its watermark, must change together.
//!
//! `Streams` does not hold [`Replicas`], and functions that need both take both. Each Raft group holds the streams through
//! its transport ([`thin`]), so that would be a reference cycle. This layer knows nothing about sessions or routing.

mod applied;
mod batching;
mod checkpoint;
mod copies;
mod decisions;
mod delivery;
mod dependencies;
mod first_replicas;
mod flow_control;
mod folding;
mod freshness;
#[cfg(test)]
mod fuzz;
mod holdings;
mod locked;
mod merging;
mod missing;
mod new_origins;
mod newcomers;
mod overlays;
mod ownership;
mod ranges;
mod readmissions;
mod receiving;
mod recent;
pub(crate) mod requests;
mod retention;
mod retired;
mod seal;
mod sending;
mod sequencer;
mod surveys;
pub(crate) mod sweeper;
#[cfg(test)]
mod testing;
mod thin;
pub(crate) mod unfolded;
mod visibility;
mod watched;
mod watermarks;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use latitude_consensus::{Bases, Committer, Origins};
use latitude_range::{Delta, Origin};
use latitude_storage::{Batch, Column, Engine, key};
use latitude_streams::{Followers, Frontier, Spans, UsedAdmissions, Visible, Watermarks};
use latitude_types::{Error, KeySpan, KeyspaceId, NodeId, RangeId, Reason, Timestamp};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::Instant;

use self::folding::Folder;
use self::holdings::Holdings;
use self::overlays::Overlays;
use self::ownership::{Owner, Unclaimed};
use crate::host::clock::Clock;
use crate::host::config::Limits;
use crate::host::metrics::local_writes::LocalWrites;
use crate::host::write_queue::WriteQueue;
use crate::replica::Replicas;
pub(crate) use checkpoint::persisted_watermarks;
pub(crate) use decisions::{DecidedKey, unfinished};
pub(crate) use dependencies::{behind_reported, demand_of, follow_base, unmet_logs};
pub(crate) use missing::{Demand, Missing};
pub(crate) use sending::{confine, serve as serve_pull};
pub(crate) use sequencer::{Accepted, Draft};
pub(crate) use watched::NewDeltas;
pub use watermarks::LocalWatermarks;

/// A node counts as active for this long after the last local write. Senders then advance idle streams more
/// often.
const ACTIVE: Duration = Duration::from_secs(5);

/// The local writes stored on this node. Clones are cheap and share their state.
#[derive(Clone)]
pub(crate) struct Streams {
    inner: Arc<Inner>,
}

struct Inner {
    node: NodeId,
    clock: Clock,
    engine: Arc<dyn Engine>,
    committer: Committer,
    /// The approximate memory limit for the unfolded deltas of one range, in bytes.
    quota: usize,
    /// The limit for all ranges together, in bytes.
    node_quota: usize,
    /// See [`Limits::laggards_bytes_max`].
    laggards_bytes_max: usize,
    metrics: LocalWrites,
    state: Mutex<State>,
    /// See [`Streams::may_have_deltas`].
    may_have_deltas: AtomicBool,
    /// Signals a change of D, W, V or an overlay.
    changed: watch::Sender<()>,
    /// Wakes the writer when a delta is queued.
    queued: Notify,
    /// Signals that a request has started to wait for this node's stream.
    awaited: Notify,
    /// Wakes the senders, so that they send the frontier immediately.
    nudges: watch::Sender<()>,
    /// The nudges received, by sender.
    nudged: Mutex<BTreeMap<NodeId, sending::Nudges>>,
    /// Signals that a subscriber has reported its progress on this node's stream.
    reports: watch::Sender<()>,
    /// Signals that a range on this node has a new origin.
    origin_added: Notify,
    /// Wakes the seal task when this node must stop accepting local writes in a range.
    sealing: Notify,
    /// Requests to the folder.
    fold_requests: mpsc::UnboundedSender<folding::FoldRequest>,
    /// Shared by the births of merged ranges, and exclusive for the start of a checkpoint.
    births: tokio::sync::RwLock<()>,
    /// The subscriptions that this node serves, by subscriber and origin.
    subscribers: Mutex<BTreeMap<(NodeId, NodeId), Arc<sending::Subscriber>>>,
}

struct State {
    frontier: Frontier,
    queue: Vec<sequencer::Queued>,
    watermarks: Watermarks,
    visible: Visible,
    overlays: Overlays,
    /// The ranges whose overlays have received deltas since the folder last took this set.
    grown: BTreeSet<RangeId>,
    /// The key span of each range on this node.
    keys: BTreeMap<RangeId, (KeyspaceId, KeySpan)>,
    /// The inverse of `keys`, and the part of this node's own stream that is stored for each range.
    holdings: Holdings,
    /// The ranges of this node's latest subscription to each origin.
    subscribed: BTreeMap<NodeId, BTreeSet<RangeId>>,
    /// Counts the times that a range on this node has lost keys to a split or a merge.
    splits: u64,
    /// The latest known origins of each range's base, with their fold progress.
    folded: BTreeMap<RangeId, Arc<Origins>>,
    /// Ranges whose replicas have not joined the streams yet. They join when this node becomes an origin or
    /// the leader.
    passive: BTreeSet<RangeId>,
    /// The [`first_replicas`] that serve no causal request and no local write yet.
    unready: BTreeSet<RangeId>,
    /// Origins that were removed from a range. Their stored deltas can be deleted.
    removed: BTreeSet<(RangeId, NodeId)>,
    /// Replicas that have left the streams, but are still in the store.
    undeleted: BTreeSet<RangeId>,
    /// Reports of origins that have stopped in a range. Each is kept until the range's log has sealed the
    /// origin.
    stopped: seal::Stopped,
    /// Origins that have left the cluster permanently. Their deltas are accepted only from relays.
    cut_off: BTreeSet<NodeId>,
    /// This node's persisted progress on remote streams.
    checkpoint: checkpoint::Checkpoint,
    /// The progress that subscribers have reported on this node's stream.
    followers: Followers,
    /// The key spans of the ranges that each subscriber's report covers.
    followed: BTreeMap<NodeId, Arc<Spans<RangeId>>>,
    /// How far the streams have arrived at other nodes.
    delivery: delivery::Delivery,
    flow_control: flow_control::FlowControl,
    /// The locks of the ranges that have any.
    locks: BTreeMap<RangeId, Arc<latitude_range::Locks>>,
    /// The ranges that fold only on request, or did so recently.
    postponements: BTreeMap<RangeId, folding::Postponement>,
    surveys: surveys::Surveys,
    /// The age of this node's view of each remote stream.
    freshness: freshness::Freshness,
    /// By origin and range: the origin refused a subscription, because it retains only the deltas above this
    /// timestamp.
    refused_below: BTreeMap<(NodeId, RangeId), Timestamp>,
    unclaimed: Unclaimed,
    /// The location of each stream's rows in the store.
    row_index: retention::RowIndex,
    /// The origin timestamp of this node's last local write.
    last_write: Timestamp,
    /// The same for its last decision, since it has started.
    last_decision: Timestamp,
    /// An upper bound on the times of the admissions under which this node has ever accepted a write.
    own_admission: Timestamp,
    /// The same for a prefix of each remote stream.
    used_admissions: BTreeMap<NodeId, UsedAdmissions>,
    /// The approximate size of this node's own stream in the store.
    own_bytes: usize,
    /// The time of the last local write that this node accepted or received.
    active: Option<Instant>,
    /// When a request last waited for this node's stream.
    awaited: Option<Instant>,
}

impl Streams {
    /// Loads the stored deltas. Also returns the [`Folder`], for [`Self::start`].
    ///
    /// # Errors
    /// The store is unreadable, or has a row that this version cannot decode.
    pub(crate) fn open(
        node: NodeId,
        clock: Clock,
        engine: Arc<dyn Engine>,
        committer: Committer,
        limits: &Limits,
        metrics: LocalWrites,
        write_queue: Arc<WriteQueue>,
    ) -> Result<(Self, Folder), String> {
        let mut unclaimed = Unclaimed::default();
        let (mut last_write, mut own_bytes) = (Timestamp::ZERO, 0);

        let everything = key::stream::everything();
        for row in engine.scan(Column::Stream, everything.into()) {
            let (_, row) = row.map_err(|error| error.to_string())?;
            let delta = Delta::decode(&row).map_err(|error| error.to_string())?;
            if delta.origin == node {
                last_write = last_write.max(delta.origin_ts);
                own_bytes += row.len();
            }
            unclaimed.insert(Arc::new(delta));
        }
        let mut holdings = Holdings::default();
        for gap in Bases::gaps(&*engine).map_err(|error| error.to_string())? {
            let own_above = Some(folded_of(&gap.origins, node));
            let owner = Owner::Gap { own_above, watermarks: Vec::new() };
            holdings.set_owner(gap.keyspace, &gap.span, owner);
        }
        // All rows of a newly opened store are durable, and the clock is above their timestamps.
        let (mut frontier, mut visible) = (Frontier::default(), Visible::default());
        visible.advance_own(node, frontier.advance(clock.hybrid().peek()));
        let mut state = State {
            frontier,
            queue: Vec::new(),
            watermarks: Watermarks::default(),
            visible,
            overlays: Overlays::default(),
            grown: BTreeSet::new(),
            keys: BTreeMap::new(),
            holdings,
            subscribed: BTreeMap::new(),
            splits: 0,
            folded: BTreeMap::new(),
            passive: BTreeSet::new(),
            unready: BTreeSet::new(),
            removed: BTreeSet::new(),
            undeleted: BTreeSet::new(),
            stopped: seal::Stopped::default(),
            cut_off: BTreeSet::new(),
            checkpoint: checkpoint::Checkpoint::load(&*engine, node)?,
            followers: Followers::default(),
            followed: BTreeMap::new(),
            delivery: delivery::Delivery::default(),
            flow_control: flow_control::FlowControl::new(write_queue),
            locks: BTreeMap::new(),
            postponements: BTreeMap::new(),
            surveys: surveys::Surveys::default(),
            freshness: freshness::Freshness::new(clock.hybrid().peek()),
            refused_below: BTreeMap::new(),
            unclaimed,
            row_index: retention::RowIndex::default(),
            last_write,
            last_decision: Timestamp::ZERO,
            own_admission: clock.hybrid().peek(),
            used_admissions: BTreeMap::new(),
            own_bytes,
            active: None,
            awaited: None,
        };
        state.count_gaps();
        let (fold_requests, folder) = mpsc::unbounded_channel();
        let inner = Inner {
            node,
            clock,
            engine,
            committer,
            quota: limits.unfolded_bytes_max,
            node_quota: limits.node_unfolded_bytes_max,
            laggards_bytes_max: limits.laggards_bytes_max,
            metrics,
            may_have_deltas: AtomicBool::new(!state.unclaimed.is_empty()),
            state: Mutex::new(state),
            changed: watch::Sender::new(()),
            queued: Notify::new(),
            awaited: Notify::new(),
            nudges: watch::Sender::new(()),
            nudged: Mutex::default(),
            reports: watch::Sender::new(()),
            origin_added: Notify::new(),
            sealing: Notify::new(),
            fold_requests,
            births: Default::default(),
            subscribers: Mutex::default(),
        };
        Ok((Self { inner: Arc::new(inner) }, Folder::new(folder)))
    }

    /// Starts the layer's tasks.
    pub(crate) fn start(&self, folder: Folder, replicas: &Arc<Replicas>) {
        let tasks = &replicas.host.tasks;
        let (streams, host) = (self.clone(), Arc::clone(&replicas.host));
        tasks.spawn("stream writer", async move {
            if let Err(error) = streams.run_writer().await {
                host.tasks.fail(format!("cannot store causal and eventual writes: {error}"));
            }
        });
        tasks.spawn("folding", folder.run(self.clone(), Arc::clone(replicas)));
        tasks.spawn("stream retention", retention::run(self.clone()));
        tasks.spawn("sweeper", sweeper::run(self.clone(), Arc::clone(replicas)));
        tasks.spawn("stream subscriptions", receiving::run(self.clone(), Arc::clone(replicas)));
        tasks.spawn("seal", seal::run(self.clone()));
        tasks.every(
            "blocked deltas",
            dependencies::POLL_INTERVAL,
            dependencies::unblocker(self.clone(), Arc::clone(replicas)),
        );
        tasks.spawn("stream checkpoint", checkpoint::run(self.clone(), Arc::clone(replicas)));
    }

    /// Subscribes to changes of D, W, V and the overlays.
    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        let mut changes = self.inner.changed.subscribe();
        changes.mark_unchanged();
        changes
    }

    /// Advances D towards the current time and returns it. This node assigns no further origin timestamp at
    /// or below D.
    pub(crate) fn advance_frontier(&self) -> Timestamp {
        let mut state = self.state();
        // Read the clock under the lock that assigns origin timestamps. If the clock is at its bound, D
        // stays.
        if let Ok(now) = self.inner.clock.hybrid().now() {
            let durable = state.frontier.advance(now);
            state.visible.advance_own(self.inner.node, durable);
        }
        state.frontier.durable()
    }

    fn notify(&self) {
        self.inner.changed.send_replace(());
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.inner.state.lock()
    }

    /// Writes the batch before returning. The future resolves once the batch is durable.
    fn store(&self, batch: Batch) -> impl Future<Output = Result<(), Error>> {
        let failed = |message: String| Error::unknown(Reason::Internal, message);
        let written = self.inner.engine.write(batch);
        async move {
            written.map_err(|error| failed(error.to_string()))?;
            self.inner.committer.durable().await.map_err(|error| failed(error.to_string()))
        }
    }
}

fn folded_of(origins: &[Origin], node: NodeId) -> Timestamp {
    let of_node = origins.iter().find(|origin| origin.node == node);
    of_node.map(|origin| origin.folded).unwrap_or_default()
}

impl State {
    fn is_active(&self) -> bool {
        self.active.is_some_and(|active| active.elapsed() < ACTIVE)
    }
}
