//! Folding: proposes the deltas in an overlay to the Raft log, for each range that this node leads.
//!
//! ```text
//!   overlay, W ─▶ cursor (rule) ─▶ segments ─▶ proposer ─▶ log ─▶ every base ─▶ F ─▶ overlays pruned
//! ```
//!
//! One task serves all ranges of the node, so an idle range costs nothing. The task also admits a range's
//! first replicas as origins, and proposes `Sealed` once a stopped origin's deltas are all folded. After a
//! leader change, the new leader finds the origin in the state `Sealing` and continues.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use latitude_consensus::{LeaderToken, LogPosition};
use latitude_probe::InjectedBug;
use latitude_range::{Body, FoldCursor, Origin, OriginState, Segment};
use latitude_types::{Error, NodeId, OriginTimestamps, RangeId, Reason, Timestamp};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, sleep_until};

use super::batching::FOLDS;
use super::thin::STREAMED_WITHIN;
use super::{State, Streams};
use crate::cluster::Cluster;
use crate::replica::Replicas;
use crate::replica::handle::Replica;
use crate::replica::proposer::not_leader;
use crate::replica::quiescence::Visits;

/// The batching delay between a change of the streams and the next fold.
const GATHER: Duration = Duration::from_millis(5);
/// How often to check for changes that send no notification: a new leadership, or a replica that is not an
/// origin yet.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// If more ranges than this have deltas, folds wait for the next poll. Otherwise each delta would get its own
/// entry.
const PROMPT_MAX: usize = 32;
/// The pause after a failed proposal. A node that cannot propose fails immediately, and would otherwise spin.
const PAUSE: Duration = Duration::from_millis(50);
/// For this long after a large fold, deltas are folded only once their streams have reached the followers, so
/// that the leader can send thin entries. The period covers that wait plus one batching delay.
const BUSY_FOR: Duration = STREAMED_WITHIN.saturating_add(FOLDS.most());
/// The approximate size limit of one proposal. Two proposals fit into an entry.
const BYTES_MAX: usize = 500 << 10;
/// The maximum number of proposals in flight per range.
const IN_FLIGHT_MAX: usize = 4;

/// A request to fold a range's deltas up to the given origin timestamps.
pub(super) struct FoldRequest {
    range: RangeId,
    origin_timestamps: OriginTimestamps,
    queued: oneshot::Sender<Result<(), Error>>,
}

/// The folding state of a range that this node leads.
#[derive(Default)]
struct FoldState {
    token: Option<LeaderToken>,
    cursor: FoldCursor,
    in_flight: usize,
    /// Set when a proposal fails. Proposals resume once none is in flight and this instant has passed.
    failed: Option<Instant>,
    /// A change of the range's origins is in flight.
    changing: bool,
    /// The last proposal reached the size limit, so more deltas may be waiting.
    is_behind: bool,
    /// The number of deltas in the large proposals since the last small one. They count as one batch.
    batched: usize,
    /// The end of a busy range's batching delay.
    gathers_until: Option<Instant>,
    /// When the last fold with many deltas was proposed.
    was_busy: Option<Instant>,
    requests: Vec<FoldRequest>,
}

enum Outcome {
    /// The batching delay of a busy range has ended.
    Gathered,
    Fold(RangeId, Result<LogPosition, Error>),
    Origins(RangeId, Result<LogPosition, Error>),
}

impl Streams {
    /// Proposes to fold the deltas up to the given origin timestamps. This node must lead the range.
    ///
    /// Resolves once the fold is queued ahead of all later proposals. The fold may still fail.
    pub(crate) async fn propose_fold(
        &self,
        range: RangeId,
        origin_timestamps: OriginTimestamps,
    ) -> Result<(), Error> {
        let (queued, answer) = oneshot::channel();
        let gone = || Error::new(Reason::ShuttingDown, "the node is stopping");
        self.inner
            .fold_requests
            .send(FoldRequest { range, origin_timestamps, queued })
            .map_err(|_| gone())?;
        answer.await.unwrap_or_else(|_| Err(gone()))
    }
}

/// The task that folds the deltas of all ranges that this node leads.
pub(crate) struct Folder {
    requests: mpsc::UnboundedReceiver<FoldRequest>,
}

impl Folder {
    pub(super) fn new(requests: mpsc::UnboundedReceiver<FoldRequest>) -> Self {
        Self { requests }
    }

    /// Folds until the node stops.
    pub(crate) async fn run(mut self, streams: Streams, replicas: Arc<Replicas>) {
        let mut ranges: BTreeMap<RangeId, FoldState> = BTreeMap::new();
        let mut pending = FuturesUnordered::new();
        let mut changes = streams.changes();
        let mut visits = Visits::default();
        let mut polled = Instant::now();
        loop {
            tokio::select! {
                biased;
                Some(outcome) = pending.next(), if !pending.is_empty() => settle(&mut ranges, outcome),
                Some(need) = self.requests.recv() => ranges.entry(need.range).or_default().requests.push(need),
                _ = changes.changed() => sleep(GATHER).await,
                () = sleep(POLL_INTERVAL) => {}
            }
            while let Ok(need) = self.requests.try_recv() {
                ranges.entry(need.range).or_default().requests.push(need);
            }
            while let Some(Some(outcome)) = pending.next().now_or_never() {
                settle(&mut ranges, outcome);
            }
            changes.mark_unchanged();
            let is_poll = polled.elapsed() >= POLL_INTERVAL;
            let mut due = streams.unfolded(if is_poll { usize::MAX } else { PROMPT_MAX });
            due.extend(
                ranges.iter().filter(|(_, folds)| folds.is_urgent()).map(|(range, _)| *range),
            );
            if is_poll {
                polled = Instant::now();
                due.extend(visits.next(&replicas).iter().map(Replica::id));
            }
            for handle in due.iter().filter_map(|range| replicas.get(*range)) {
                pending.extend(ranges.entry(handle.id()).or_default().step(
                    &streams,
                    &replicas.cluster,
                    &handle,
                ));
            }
            let is_quiet = |range: &RangeId| is_poll && !due.contains(range);
            ranges.retain(|range, folds| {
                folds.is_in_use() || folds.token.is_some() && !is_quiet(range)
            });
        }
    }
}

fn settle(ranges: &mut BTreeMap<RangeId, FoldState>, outcome: Outcome) {
    match outcome {
        Outcome::Gathered => {}
        Outcome::Fold(range, result) => {
            let folds = ranges.entry(range).or_default();
            folds.in_flight = folds.in_flight.saturating_sub(1);
            if let Err(error) = result {
                tracing::debug!(%range, %error, "a fold was not applied");
                folds.failed = Some(Instant::now() + PAUSE);
            }
        }
        Outcome::Origins(range, result) => {
            let folds = ranges.entry(range).or_default();
            folds.changing = false;
            if let Err(error) = result {
                tracing::debug!(%range, %error, "an origin was not admitted or sealed");
                folds.failed = Some(Instant::now() + PAUSE);
            }
        }
    }
}

type PendingOutcome = futures::future::BoxFuture<'static, Outcome>;

impl FoldState {
    fn is_in_use(&self) -> bool {
        self.in_flight > 0 || self.changing || !self.requests.is_empty()
    }

    fn is_urgent(&self) -> bool {
        self.is_behind || !self.requests.is_empty()
    }

    /// Proposes the origin changes and folds that are due, and answers the requests that they satisfy.
    fn step(
        &mut self,
        streams: &Streams,
        cluster: &Cluster,
        handle: &Replica,
    ) -> Vec<PendingOutcome> {
        let range = handle.id();
        let leadership = handle.group.leadership();
        if leadership.token != self.token {
            (self.token, self.is_behind) = (leadership.token, false);
            self.cursor.reset();
        }
        if self.token.is_none() {
            let error = not_leader(range, leadership.leader);
            for need in self.requests.drain(..) {
                drop(need.queued.send(Err(error.clone())));
            }
            return Vec::new();
        }
        let origins = Arc::clone(&handle.group.origins().borrow());
        let mut pending = Vec::new();
        // Resetting the cursor also retries segments that apply skipped, for example after a gap.
        if self.in_flight == 0 {
            if !InjectedBug::FoldGap.is_on() {
                self.cursor.reset();
            }
            self.failed = self.failed.filter(|until| Instant::now() < *until);
        }
        let may_propose = self.failed.is_none();
        let mut need = OriginTimestamps::default();
        let mut change = missing_origin(handle, &origins).map(Body::Admit);
        for origin in origins.iter().filter(|origin| origin.state == OriginState::Sealing) {
            // A sealing origin reports through its stream where it stopped.
            let of = origin.admission();
            handle.group.wake();
            match streams.stopped_at(range, of) {
                Some(at) if at <= origin.folded => change = Some(Body::Sealed(of, at)),
                Some(at) => need.advance(origin.node, at),
                None => {}
            }
        }
        if let Some(change) = change.filter(|_| may_propose && !self.changing) {
            self.changing = true;
            let changed = handle.proposer.propose_entry(change);
            pending.push(async move { Outcome::Origins(range, changed.await) }.boxed());
        }
        self.requests.retain(|need| !need.queued.is_closed());
        self.requests.iter().for_each(|wanted| need.join(&wanted.origin_timestamps));
        self.gathers_until.take_if(|until| *until <= Instant::now());
        let is_due = self.gathers_until.is_none() || self.is_urgent();
        if may_propose && is_due && self.in_flight < IN_FLIGHT_MAX {
            let may_wait = need == OriginTimestamps::default()
                && self.was_busy.is_some_and(|at| at.elapsed() < BUSY_FOR);
            let up_to = |origin| match may_wait {
                true => streams.delivered(&cluster.peers, origin),
                false => Timestamp(u64::MAX),
            };
            let segments = streams.next_segments(&mut self.cursor, handle, &origins, &need, up_to);
            self.is_behind = segments.iter().map(Segment::size).sum::<usize>() >= BYTES_MAX;
            self.batched += segments.iter().map(|segment| segment.deltas.len()).sum::<usize>();
            let batch = FOLDS.after(self.batched);
            if !self.is_behind {
                self.batched = 0;
            }
            if batch.is_some() {
                self.was_busy = Some(Instant::now());
            }
            if let Some(batch) = batch.or(may_wait.then_some(FOLDS.least())) {
                let until = Instant::now() + batch;
                self.gathers_until = Some(until);
                pending.push(sleep_until(until).map(|()| Outcome::Gathered).boxed());
            }
            if !segments.is_empty() {
                self.in_flight += 1;
                let folded = handle.proposer.fold(segments);
                pending.push(async move { Outcome::Fold(range, folded.await) }.boxed());
            }
        }
        let cursor = &self.cursor;
        let mut waiting = Vec::new();
        for need in self.requests.drain(..) {
            match cursor.behind(&origins, &need.origin_timestamps) {
                None => drop(need.queued.send(Ok(()))),
                Some(origin) => {
                    streams.nudge(cluster, origin);
                    waiting.push(need);
                }
            }
        }
        self.requests = waiting;
        pending
    }
}

/// Returns one of the range's first replicas that is not an origin yet. The controller admits later replicas,
/// once every member counts them.
fn missing_origin(handle: &Replica, origins: &[Origin]) -> Option<NodeId> {
    let configuration = Arc::clone(&handle.group.configuration().borrow());
    if !handle.has_streams() || configuration.at() > 0 {
        return None;
    }
    let members = configuration.members();
    let replicas = handle.record.held().filter(|replica| members.contains(replica));
    let mut nodes = replicas.map(|replica| replica.node);
    nodes.find(|node| !origins.iter().any(|origin| origin.node == *node))
}

impl Streams {
    /// Returns the ranges with unfolded deltas, or an empty set if there may be more than `most`.
    fn unfolded(&self, most: usize) -> BTreeSet<RangeId> {
        let State { overlays, unfolded, .. } = &mut *self.state();
        if unfolded.len() > most {
            return BTreeSet::new();
        }
        unfolded.retain(|range| overlays.get(range).is_some_and(|overlay| !overlay.is_empty()));
        unfolded.clone()
    }

    fn next_segments(
        &self,
        cursor: &mut FoldCursor,
        handle: &Replica,
        origins: &[Origin],
        need: &OriginTimestamps,
        up_to: impl Fn(NodeId) -> Timestamp,
    ) -> Vec<Segment> {
        let range = handle.id();
        if need.highest() > Timestamp::ZERO {
            // D does not advance by itself while this node accepts no writes.
            self.advance_frontier();
        }
        let mut state = self.state();
        let State { overlays, watermarks, frontier, keys, .. } = &mut *state;
        let Some((overlay, (_, span))) = overlays.get_mut(&range).zip(keys.get(&range)) else {
            return Vec::new();
        };
        let watermarks = |origin| match origin == self.inner.node {
            true => Some(frontier.durable()),
            false => watermarks.of(range, origin),
        };
        let watermarks = |origin| Some(up_to(origin).min(watermarks(origin)?));
        let segments = cursor.next(origins, span, overlay, watermarks, need, BYTES_MAX);
        if InjectedBug::OverlayDropped.is_on() {
            for segment in &segments {
                let dropped = origins.iter().find(|origin| origin.node == segment.origin);
                let dropped = dropped.map(|origin| Origin { folded: segment.to, ..origin.clone() });
                overlay.prune(dropped.as_slice());
            }
        }
        segments
    }
}
