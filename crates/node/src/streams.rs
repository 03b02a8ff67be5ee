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
mod dependencies;
mod folding;
mod freshness;
#[cfg(test)]
mod fuzz;
mod overlays;
mod ownership;
mod ranges;
mod receiving;
mod retention;
mod runs;
mod seal;
mod sending;
mod sequencer;
mod sweeper;
mod tail;
#[cfg(test)]
mod testing;
mod thin;
pub(crate) mod unfolded;
mod visibility;
mod watermarks;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use latitude_consensus::{Bases, Committer, Origins};
use latitude_range::{Delta, Origin};
use latitude_storage::{Batch, Column, Engine, key};
use latitude_streams::{Followers, Frontier, Spans, Visible, Watermarks};
use latitude_types::{Error, KeySpan, KeyspaceId, NodeId, RangeId, Reason, Timestamp};
use parking_lot::{Mutex, MutexGuard};
use prometheus_client::metrics::histogram::Histogram;
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::Instant;

use self::folding::Folder;
use self::overlays::Overlays;
use self::ownership::{Owner, Unclaimed};
use crate::host::clock::Clock;
use crate::host::config::Limits;
use crate::replica::Replicas;
pub(crate) use dependencies::{behind_told, demand_of, follow_base, has_logs, unmet_logs};
pub(crate) use sending::serve as serve_pull;
pub(crate) use sequencer::Draft;
pub use watermarks::LocalMarks;

/// For so long after the last local write streams are lifted often.
const ACTIVE: Duration = Duration::from_secs(5);

/// The local writes at this node. Cheap to clone; all clones are the same.
#[derive(Clone)]
pub(crate) struct Streams {
    inner: Arc<Inner>,
}

struct Inner {
    node: NodeId,
    clock: Clock,
    engine: Arc<dyn Engine>,
    committer: Committer,
    /// Unfolded deltas of one range take about this much memory at most.
    quota: usize,
    /// The same for all ranges together.
    node_quota: usize,
    /// See [`Limits::laggards_bytes_max`].
    laggards_bytes_max: usize,
    /// Seconds from an origin timestamp given here to its fold being applied here.
    folded_after: Histogram,
    state: Mutex<State>,
    /// Something of what is held, shown or durable has changed.
    changed: watch::Sender<()>,
    /// Something was queued to be written.
    queued: Notify,
    /// A request has begun to wait for this node's stream.
    awaited: Notify,
    /// A request has asked for the frontier at once.
    nudges: watch::Sender<()>,
    /// The number of each node's last nudge.
    nudged: Mutex<BTreeMap<NodeId, sending::Nudges>>,
    /// A node has reported how far it holds this node's stream.
    told: watch::Sender<()>,
    /// This node is to stop taking local writes in some range.
    sealing: Notify,
    /// Held while rows of another origin are noted and written, and while runs are taken and deleted: the deletion of a
    /// span must not take along a row that arrives in between.
    storing: tokio::sync::Mutex<()>,
    /// To the folder.
    needs: mpsc::UnboundedSender<folding::Need>,
    /// By subscriber and origin.
    subscribers: Mutex<BTreeMap<(NodeId, NodeId), Arc<sending::Subscriber>>>,
}

struct State {
    frontier: Frontier,
    queue: Vec<sequencer::Queued>,
    marks: Watermarks,
    visible: Visible,
    overlays: Overlays,
    /// Every range whose overlay holds deltas. The folder removes the others.
    unfolded: BTreeSet<RangeId>,
    /// The keys of each range here.
    keys: BTreeMap<RangeId, (KeyspaceId, KeySpan)>,
    /// The same by key, and the gaps.
    owners: Spans<Owner>,
    /// How often a range here has shrunk.
    splits: u64,
    /// What was told last of each range's base.
    folded: BTreeMap<RangeId, Arc<Origins>>,
    /// Ranges whose replicas here take no part in streams yet: this node is to be an origin there, or to lead.
    apart: BTreeSet<RangeId>,
    /// Origins that ranges here had, and have not any more: what is stored of them may go.
    removed: BTreeSet<(RangeId, NodeId)>,
    /// Origins that have stopped in a range, as they say: until all replicas know it by the range's log.
    stopped: seal::Stopped,
    /// Origins that have left the cluster for ever: nothing more comes from themselves.
    cut_off: BTreeSet<NodeId>,
    /// How far this node stands with others' streams, as noted.
    standing: checkpoint::Standing,
    /// What others have told of this node's stream.
    followers: Followers,
    /// The keys of the ranges that each of them has reported on.
    followed: BTreeMap<NodeId, Arc<Spans<RangeId>>>,
    /// As of when others' streams are known here.
    fresh: freshness::Fresh,
    /// Of this node's own writes in a range the store has what is positioned above this.
    own_above: BTreeMap<RangeId, Timestamp>,
    /// Counts the changes of `owners` and `own_above`, from 1.
    ///
    /// HAZARD: a change that is not counted lets this node send its stream with a gap.
    own_changes: u64,
    /// An origin keeps of a range only what is positioned above this, it has said.
    refused_below: BTreeMap<(NodeId, RangeId), Timestamp>,
    unclaimed: Unclaimed,
    /// Where the rows of streams begin in the store.
    kept: retention::Kept,
    tail: tail::Tail,
    /// The origin timestamp of this node's last local write.
    last_write: Timestamp,
    /// What the store has of this node's own stream takes about this much there.
    own_bytes: usize,
    /// The last local write, here or from elsewhere.
    active: Option<Instant>,
    /// When a request last waited for this node's stream.
    awaited: Option<Instant>,
}

impl Streams {
    /// The local writes as the store has them, and the task that folds them.
    ///
    /// # Errors
    /// The store cannot be read, or holds what this version does not know.
    pub(crate) fn open(
        node: NodeId,
        clock: Clock,
        engine: Arc<dyn Engine>,
        committer: Committer,
        limits: &Limits,
        folded_after: Histogram,
    ) -> Result<(Self, Folder), String> {
        let (mut unclaimed, mut kept) = (Unclaimed::default(), retention::Kept::default());
        let (mut last_write, mut own_bytes) = (Timestamp::ZERO, 0);

        let everything = key::stream::everything();
        for row in engine.scan(Column::Stream, everything.into()) {
            let (_, row) = row.map_err(|error| error.to_string())?;
            let delta = Delta::decode(&row).map_err(|error| error.to_string())?;
            if delta.origin == node {
                last_write = last_write.max(delta.position);
                own_bytes += row.len();
            }
            kept.runs(delta.origin).note(delta.position, None, row.len());
            unclaimed.insert(Arc::new(delta));
        }
        let mut owners = Spans::default();
        for gap in Bases::gaps(&*engine).map_err(|error| error.to_string())? {
            let own_above = Some(folded_of(&gap.origins, node));
            owners.set(gap.keyspace, &gap.span, Owner::Gap { own_above, marks: Vec::new() });
        }
        // What a store shows when it is opened is durable, and the clock is above all of it.
        let (mut frontier, mut visible) = (Frontier::default(), Visible::default());
        visible.show_own(node, frontier.lift(clock.hybrid().peek()));
        let mut state = State {
            frontier,
            queue: Vec::new(),
            marks: Watermarks::default(),
            visible,
            overlays: Overlays::default(),
            unfolded: BTreeSet::new(),
            keys: BTreeMap::new(),
            owners,
            splits: 0,
            folded: BTreeMap::new(),
            apart: BTreeSet::new(),
            removed: BTreeSet::new(),
            stopped: seal::Stopped::default(),
            cut_off: BTreeSet::new(),
            standing: checkpoint::Standing::load(&*engine, node)?,
            followers: Followers::default(),
            followed: BTreeMap::new(),
            fresh: freshness::Fresh::new(clock.hybrid().peek()),
            own_above: BTreeMap::new(),
            own_changes: 1,
            refused_below: BTreeMap::new(),
            unclaimed,
            kept,
            tail: tail::Tail::default(),
            last_write,
            own_bytes,
            active: None,
            awaited: None,
        };
        state.count_gaps();
        let (needs, folder) = mpsc::unbounded_channel();
        let inner = Inner {
            node,
            clock,
            engine,
            committer,
            quota: limits.unfolded_bytes_max,
            node_quota: limits.node_unfolded_bytes_max,
            laggards_bytes_max: limits.laggards_bytes_max,
            folded_after,
            state: Mutex::new(state),
            changed: watch::Sender::new(()),
            queued: Notify::new(),
            awaited: Notify::new(),
            nudges: watch::Sender::new(()),
            nudged: Mutex::default(),
            told: watch::Sender::new(()),
            sealing: Notify::new(),
            storing: tokio::sync::Mutex::default(),
            needs,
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
                host.tasks.fail(format!("local writes cannot be written: {error}"));
            }
        });
        tasks.spawn("folding", folder.run(self.clone(), Arc::clone(replicas)));
        tasks.spawn("stream retention", retention::keep(self.clone()));
        tasks.spawn("sweeper", sweeper::keep(self.clone(), Arc::clone(replicas)));
        tasks.spawn("stream subscriptions", receiving::keep(self.clone(), Arc::clone(replicas)));
        tasks.spawn("seal", seal::keep(self.clone()));
        tasks.every(
            "blocked deltas",
            dependencies::LOOK_EVERY,
            dependencies::unblocker(self.clone(), Arc::clone(replicas)),
        );
        tasks.spawn("stream checkpoint", checkpoint::keep(self.clone(), Arc::clone(replicas)));
    }

    /// Something of what is held, shown or durable here changes.
    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        let mut changes = self.inner.changed.subscribe();
        changes.mark_unchanged();
        changes
    }

    /// Takes a time at or below which no origin timestamp will be given any more, and tells how far this node's own
    /// writes are durable.
    pub(crate) fn lift(&self) -> Timestamp {
        let mut state = self.state();
        // Under this lock, as origin timestamps are. Without a time (its bound is being raised) the frontier stays.
        if let Ok(now) = self.inner.clock.hybrid().now() {
            let durable = state.frontier.lift(now);
            state.visible.show_own(self.inner.node, durable);
        }
        state.frontier.durable()
    }

    fn tell(&self) {
        self.inner.changed.send_replace(());
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.inner.state.lock()
    }

    /// Writes rows before it returns, and resolves once they are durable.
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
