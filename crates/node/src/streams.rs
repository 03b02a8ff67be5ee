//! Local writes at this node: those it takes, those of others it holds, and what of them may be shown.
//!
//! ```text
//!   put (causal) ─▶ position + place in the queue ─▶ Stream column ─▶ sync ─▶ D ─▶ acknowledged, shown, sent
//!                        one lock (INV-5)
//!   other origins ─▶ stretches of their streams ─▶ Stream column ─▶ sync ─▶ W (INV-6) ─▶ causes met ─▶ V (INV-7)
//!                                                         │
//!   base has folded ──────────── prunes ────────────▶ overlays, in memory, by range
//! ```
//!
//! Pulled in stretches from their origins, or from other nodes that hold them (`streams`, `sending`). What nodes report
//! of them decides what is stable (`standing`).
//!
//! The rules are `latitude_streams`'s and `latitude_range`'s; here they meet the disk and the clock. Everything
//! in the column `Stream` is loaded at the start, so an overlay survives restarts, and a snapshot of the base
//! that is installed touches none of it (pitfall 10).
//!
//! One lock for all of it: an origin timestamp and its place in the queue, the frontier and what is shown, an overlay
//! and its watermark must not be seen apart.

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
mod watermarks;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use latitude_consensus::{Bases, Committer, Origins};
use latitude_probe::InjectedBug;
use latitude_range::{Delta, Origin, OriginState, Overlay, Reader, Shown};
use latitude_storage::{Batch, Column, Engine, key};
use latitude_streams::{Followers, Frontier, Spans, Unmet, Visible, Watermarks};
use latitude_types::{
    Dependencies, Error, KeySpan, KeyspaceId, NodeId, OperationId, OriginTimestamps, RangeId,
    Reason, Timestamp,
};
use parking_lot::{Mutex, MutexGuard};
use prometheus_client::metrics::histogram::Histogram;
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::Instant;

use self::overlays::Overlays;
use self::ownership::{Owner, Unclaimed};
use crate::host::clock::Clock;
use crate::host::config::Limits;
use crate::kv::request::RoutingKey;
pub(crate) use checkpoint::keep as keep_standing;
pub(crate) use dependencies::{
    behind_told, demand_of, follow_base, has_logs, keep as keep_showing, unmet_logs,
};
pub(crate) use folding::Folder;
pub(crate) use receiving::keep as keep_streams;
pub(crate) use retention::keep as keep_little;
pub(crate) use seal::keep as keep_sealed;
pub(crate) use sending::serve as serve_pull;
pub(crate) use sequencer::Draft;
pub(crate) use sweeper::keep as keep_swept;
pub(crate) use thin::WithStreams;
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

    /// A replica of the range is open here, with such a base. It takes part in the streams of local writes if this node
    /// is an origin of the range, or if the range is new (`is_new`); else from when it is one, or
    /// [leads](Streams::lead). Before that its old base would hold up what this node shows of all ranges.
    ///
    /// [`Streams::know_members`] was called for it, and no client can write to it yet.
    pub(crate) fn open_range(&self, range: RangeId, origins: &Arc<Origins>, is_new: bool) {
        let mut state = self.state();
        state.claim(range, origins.keyspace, &origins.span);
        state.apart.insert(range);
        if is_new || self.is_among(origins) {
            self.take_part(&mut state, range, origins);
        }
    }

    fn is_among(&self, origins: &[Origin]) -> bool {
        origins.iter().any(|origin| origin.node == self.inner.node)
    }

    /// Whether the replica of a range here takes no part in streams yet.
    pub(crate) fn is_apart(&self, range: RangeId) -> bool {
        self.state().apart.contains(&range)
    }

    /// This node leads the range, and is to fold what its origins take.
    pub(crate) fn lead(&self, range: RangeId, origins: &Arc<Origins>) {
        self.take_part(&mut self.state(), range, origins);
    }

    /// Begins to hold and to show the local writes of a range.
    fn take_part(&self, state: &mut State, range: RangeId, origins: &Arc<Origins>) {
        let here = self.inner.node;
        if !state.apart.remove(&range) {
            return;
        }
        origins.span.end().into_iter().for_each(|end| state.shrink(range, end));
        let State { overlays, visible, unclaimed, folded, kept, last_write, removed, keys, .. } =
            state;
        let overlay = overlays.open(range);
        let claimed = keys.get(&range).map(|(keyspace, span)| unclaimed.take(*keyspace, span));
        let mut stored = OriginTimestamps::default();
        for delta in claimed.unwrap_or_default() {
            kept.stored(delta.origin, range, delta.position);
            let is_known = origins.iter().any(|origin| origin.node == delta.origin);
            if !is_known && delta.admitted <= origins.stamp {
                // Its origin was removed: the base has it.
                removed.insert((range, delta.origin));
                continue;
            }
            if delta.origin != here {
                stored.raise(delta.origin, delta.position);
                visible.hold(
                    range,
                    delta.origin,
                    delta.position,
                    receiving::causes(&delta, origins),
                );
            }
            overlay.insert(delta);
        }
        // What this node takes in it comes after all that it has taken so far.
        kept.expect(here, range, last_write.next());
        folded.remove(&range);
        state.unfolded.insert(range);
        self.fold(state, range, origins);
        // Every delta up to these marks was synced before the mark was noted, and those that have gone since are
        // folded: a delta is dropped after the batch that folds it was written to the same write-ahead log.
        let State { marks, standing, .. } = state;
        // A node reports a delta as held before it notes the mark. Stretches are stored in order and only folded rows
        // go, so the last row proves the mark. Rows of an earlier replica are below the fold of this node's admission.
        let proving =
            origins.iter().filter(|of| of.state < OriginState::Sealed && self.is_among(origins));
        let proved = proving.map(|of| (of.node, stored.of(of.node)));
        for (origin, noted) in standing.take_former(range).into_iter().chain(proved) {
            let folded = marks.of(range, origin).unwrap_or_default();
            marks.lift(range, origin, folded, noted);
        }
        // What an earlier incarnation has dropped is folded.
        state.keep_own_above(range, folded_of(origins, here));
        self.tell();
    }

    /// The replica of a range cannot be opened here. This node takes nothing in it, but what it took goes on to the
    /// others: the store has all of that that the base does not. Unless they are told so, they wait for it, and
    /// show nothing of this node in any range (B13).
    pub(crate) fn cannot_open(&self, range: RangeId) {
        match Reader::new(range, &*self.inner.engine) {
            Ok(base) => {
                let folded = folded_of(&base.meta().origins, self.inner.node);
                let mut state = self.state();
                state.claim(range, base.meta().keyspace, &base.meta().span);
                state.keep_own_above(range, folded);
                self.tell();
            }
            Err(error) => {
                tracing::error!(%range, %error, "what this node took in a range cannot be sent");
            }
        }
    }

    /// The replica has left this node.
    pub(crate) fn close_range(&self, range: RangeId) {
        let mut state = self.state();
        state.overlays.close(range);
        state.apart.remove(&range);
        state.removed.retain(|(of, _)| *of != range);
        state.release(range);
        state.folded.remove(&range);
        state.marks.forget(range);
        state.visible.forget(range);
        state.own_above.remove(&range);
        state.own_changes += 1;
        state.stopped.forget(range);
        state.refused_below.retain(|(_, refused), _| *refused != range);
        state.standing.take_former(range);
        state.standing.logs.leave(range);
        state.standing.leave(range);
        let last = state.frontier.last();
        state.kept.leave(self.inner.node, range, last);
        drop(state);
        self.forget_marks(range);
        self.tell();
    }

    /// The base of a range has folded so far; every later snapshot shows it.
    ///
    /// Called by the task that follows the base, and before anything is concluded from which origins there are: an
    /// answer that follows an origin's admission must not be given without it (pitfall 12).
    pub(crate) fn folded(&self, range: RangeId, origins: &Arc<Origins>) {
        let mut state = self.state();
        match state.apart.contains(&range) && self.is_among(origins) {
            true => self.take_part(&mut state, range, origins),
            false => self.fold(&mut state, range, origins),
        }
    }

    fn fold(&self, state: &mut State, range: RangeId, origins: &Arc<Origins>) {
        if let Some(end) = origins.span.end() {
            state.shrink(range, end);
        }
        let State { overlays, marks, visible, folded, standing, stopped, removed, .. } = state;
        let Some(overlay) = overlays.get_mut(&range) else { return };
        // A late report brings nothing new; and an origin that has stopped must not seem to go on.
        if folded.get(&range).is_some_and(|known| known.at >= origins.at) {
            return;
        }
        let before = folded.insert(range, Arc::clone(origins));
        self.observe_folded(overlay, origins);
        stopped.retain(range, origins);
        overlay.prune(origins);
        let is_origin = |node: NodeId| origins.iter().any(|origin| origin.node == node);
        removed.retain(|(of, node)| *of != range || !is_origin(*node));
        let before = before.iter().flat_map(|before| before.iter());
        for gone in before.map(|origin| origin.node).filter(|node| !is_origin(*node)) {
            overlay.remove_origin(gone);
            marks.retain_origins(range, |origin| origin != gone);
            visible.retain_origins(range, |origin| origin != gone);
            removed.insert((range, gone));
        }
        for origin in origins.iter() {
            if marks.of(range, origin.node).is_some_and(|mark| mark < origin.folded) {
                standing.hear(range, origin.node, origin.folded);
            }
            marks.folded(range, origin.node, origin.folded);
            visible.folded(range, origin.node, origin.folded);
            marks.seal(range, origin.node, origin.state == OriginState::Sealed);
            if origin.node == self.inner.node && origin.state == OriginState::Sealing {
                self.inner.sealing.notify_one();
            }
        }
        self.tell();
    }

    /// Shows what may be shown by now.
    pub(crate) fn advance(&self, logs_met: impl FnMut(&Dependencies) -> bool) {
        let mut state = self.state();
        let State { marks, visible, .. } = &mut *state;
        let changed = visible.advance(self.inner.node, marks, logs_met);
        drop(state);
        if changed {
            self.tell();
        }
    }

    /// Whether a delta is held and not shown.
    pub(crate) fn is_blocked(&self) -> bool {
        self.state().visible.blocked().next().is_some()
    }

    /// The dependencies that keep the first hidden delta of each origin from being shown.
    pub(crate) fn blocked(&self) -> Vec<Dependencies> {
        self.state().visible.blocked().map(|(_, _, past)| past.clone()).collect()
    }

    /// What of these origin timestamps, and of what tokens need not say, cannot be read here yet: in one range or,
    /// without one, in every range here.
    pub(crate) fn unreadable(
        &self,
        range: Option<RangeId>,
        seen: &OriginTimestamps,
    ) -> Option<Unmet> {
        let seen = self.with_unsaid(seen);
        let state = self.state();
        state.visible.unreadable(self.inner.node, range, &seen, &state.marks)
    }

    /// Of which other origin of a range local writes up to such an origin timestamp are not held here.
    pub(crate) fn lacked(&self, range: RangeId, positions: &OriginTimestamps) -> Option<NodeId> {
        let state = self.state();
        let is_lacked = |(origin, held): &(NodeId, Timestamp)| {
            *origin != self.inner.node && *held < positions.of(*origin)
        };
        state.marks.taking_in(range).find(is_lacked).map(|(origin, _)| origin)
    }

    /// How far the streams of a range's origins are held and shown here, at least.
    pub(crate) fn readable(&self, range: RangeId) -> OriginTimestamps {
        let state = self.state();
        let own = self.inner.node;
        let mut readable = OriginTimestamps::default();
        for (origin, held) in state.marks.taking_in(range) {
            let shown = state.visible.of(origin);
            readable.raise(origin, if origin == own { shown } else { shown.min(held) });
        }
        readable
    }

    /// Whether a copy of the write is held here and not folded yet.
    pub(crate) fn holds(&self, range: RangeId, id: &OperationId) -> bool {
        self.state().overlays.get(&range).is_some_and(|overlay| overlay.of_id(id).is_some())
    }

    /// The other origins of a range that may take more.
    pub(crate) fn origins_of(&self, range: RangeId) -> Vec<NodeId> {
        let state = self.state();
        let origins = state.marks.taking_in(range).map(|(origin, _)| origin);
        origins.filter(|origin| *origin != self.inner.node).collect()
    }

    /// The deltas that a causal read of these keys shows: of each origin those whose causes are met here. To be
    /// asked before the read takes its snapshot of the base.
    pub(crate) fn causal_look(&self, range: RangeId, span: &KeySpan) -> Shown {
        self.state().shown(range, span, |state, origin| state.visible.of(origin))
    }

    /// The same for an eventual read: everything that is durable here.
    pub(crate) fn eventual_look(&self, range: RangeId, span: &KeySpan) -> Shown {
        self.state().shown(range, span, |state, origin| match origin == self.inner.node {
            true => state.frontier.durable(),
            false => state.marks.of(range, origin).unwrap_or_default(),
        })
    }

    /// Whether a base that has folded so far, or this node's overlay beside it, shows that none of the session's
    /// own writes in the range is missing from the base (contract 1.2 rule 4). If not: of which origin
    /// something is, or may be.
    pub(crate) fn own_unfolded(
        &self,
        range: RangeId,
        span: &KeySpan,
        origins: &[Origin],
        own: &OriginTimestamps,
    ) -> Option<NodeId> {
        let cut = InjectedBug::OwnCut.is_on().then(|| self.state().visible.clone());
        let behind = |origin: &&Origin| {
            let needed = own.of(origin.node);
            let is_cut = cut.as_ref().is_some_and(|cut| needed <= cut.of(origin.node));
            !is_cut && origin.folded < origin.capped(needed)
        };
        let mut behind = origins.iter().filter(behind).peekable();
        behind.peek().filter(|_| !InjectedBug::OwnIgnored.is_on())?;
        let state = self.state();
        let first = behind.peek().map(|origin| origin.node);
        // After a later split the overlay lacks deltas of that base's keys.
        let is_same = state.keys.get(&range).is_some_and(|(_, now)| now == span);
        let Some(overlay) = state.overlays.get(&range).filter(|_| is_same) else { return first };
        let here = self.inner.node;
        behind
            .find(|origin| {
                let held = if origin.node == here {
                    state.frontier.durable()
                } else {
                    state.marks.of(range, origin.node).unwrap_or_default()
                };
                let needed = origin.capped(own.of(origin.node));
                held < needed || !overlay.has_none(origin.node, origin.folded, needed)
            })
            .map(|origin| origin.node)
    }

    /// Up to where this node has taken local writes of these keys that the base may lack: of those that are durable,
    /// and may be acknowledged.
    pub(crate) fn own_beside(
        &self,
        keyspace: KeyspaceId,
        at: RoutingKey<'_>,
        span: impl FnOnce() -> KeySpan,
    ) -> Option<Timestamp> {
        let mut state = self.state();
        let own = self.inner.node;
        let Owner::Range(range) = *state.owner(keyspace, at)? else {
            return Some(state.frontier_of_writes()).filter(|last| *last > Timestamp::ZERO);
        };
        // Nearly always there is none.
        state.overlays.get(&range)?.first_of(own)?;
        let durable = |state: &State, origin| match origin == own {
            true => state.frontier.durable(),
            false => Timestamp::ZERO,
        };
        let unfolded = state.shown(range, &span(), durable).unfolded(state.folded.get(&range)?);
        unfolded.get(&own).map(|(_, highest)| *highest)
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

    /// Counts how long the writes taken here that are folded now were on their way into the log.
    fn observe_folded(&self, overlay: &Overlay, origins: &[Origin]) {
        let Inner { node, clock, folded_after, .. } = &*self.inner;
        let Some(own) = origins.iter().find(|origin| origin.node == *node) else { return };
        let now_ms = clock.hybrid().physical_us() / 1_000;
        for delta in overlay.of_origin(*node, Timestamp::ZERO, own.folded) {
            let took_ms = now_ms.saturating_sub(delta.position.unix_ms());
            folded_after.observe(took_ms as f64 / 1_000.0);
        }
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
    /// The deltas of these keys, of each origin up to the origin timestamp that `limit` returns.
    fn shown(
        &mut self,
        range: RangeId,
        span: &KeySpan,
        limit: impl Fn(&Self, NodeId) -> Timestamp,
    ) -> Shown {
        let Some(overlay) = self.overlays.get_mut(&range) else { return Shown::default() };
        overlay.index();
        self.overlays[&range].shown(span, |origin| limit(self, origin))
    }

    fn is_active(&self) -> bool {
        self.active.is_some_and(|active| active.elapsed() < ACTIVE)
    }
}
