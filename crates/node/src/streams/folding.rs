//! Folding: proposes the deltas in an overlay to the Raft log, for each range that this node leads.
//!
//! ```text
//!   overlay, W ─▶ cursor (rule) ─▶ segments ─▶ proposer ─▶ log ─▶ every base ─▶ F ─▶ overlays pruned
//! ```
//!
//! One task serves all ranges of the node, and visits only those that have work. The task also admits a range's
//! first replicas as origins, and proposes `Sealed` once a stopped origin's deltas are all folded. After a
//! leader change, the new leader finds the origin in the state `Sealing` and continues.

mod pace;
mod postponements;
mod size;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, try_join_all};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use latitude_consensus::LeaderToken;
use latitude_probe::InjectedBug;
use latitude_range::{
    Body, FoldCursor, LOSING_FOLDS_RULES, Origin, OriginState, Segment, ValueType, has_folded,
};
use latitude_types::{Error, NodeId, OriginTimestamps, RangeId, Reason, Timestamp};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, sleep_until};

use self::pace::{Backlog, Pace, SPACING_MAX};
pub(super) use self::postponements::Postponement;
use self::size::SizeLimit;
use super::batching::FOLDS;
use super::thin::STREAMED_WITHIN;
use super::{State, Streams};
use crate::cluster::Cluster;
use crate::replica::Replicas;
use crate::replica::errors::not_leader;
use crate::replica::handle::Replica;

/// The batching delay between a change of the streams and the next fold.
const GATHER: Duration = Duration::from_millis(5);
/// How often to visit the ranges that still have work.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The pause after a failed proposal. A node that cannot propose fails immediately, and would otherwise spin.
const PAUSE: Duration = Duration::from_millis(50);
/// For this long after a large fold, deltas are folded only once their streams have reached the followers, so
/// that the leader can send thin entries. The period covers that wait plus one batching delay.
const BUSY_FOR: Duration = STREAMED_WITHIN.saturating_add(FOLDS.most());
/// The highest [`SizeLimit`] of one proposal. Two proposals fit into an entry.
const BYTES_MAX: usize = 500 << 10;
/// The maximum number of proposals in flight per range.
const IN_FLIGHT_MAX: usize = 4;

/// A request to fold a range's deltas up to the given origin timestamps.
pub(super) struct FoldRequest {
    range: RangeId,
    origin_timestamps: OriginTimestamps,
    queued: oneshot::Sender<Result<(), Error>>,
}

/// The folding state of a range that has work, or has folded recently.
#[derive(Default)]
struct FoldState {
    token: Option<LeaderToken>,
    cursor: FoldCursor,
    in_flight: usize,
    size_limit: SizeLimit,
    /// Set when a proposal fails. Proposals resume once none is in flight and this instant has passed.
    failed: Option<Instant>,
    /// A change of the range's origins or rules is in flight.
    changing: bool,
    /// The last proposal reached the size limit, so more deltas may be waiting.
    is_behind: bool,
    /// The number of deltas in the large proposals since the last small one. They count as one batch.
    batched: usize,
    /// The end of a busy range's batching delay.
    gathers_until: Option<Instant>,
    /// When the last fold with many deltas was proposed.
    was_busy: Option<Instant>,
    /// When the last fold was proposed.
    proposed: Option<Instant>,
    /// The range's deltas, as of their last growth or the last visit.
    backlog: Backlog,
    /// An origin is missing or sealing, or the range lacks a rule for folds.
    has_origin_work: bool,
    /// The replica has changed, or a large backlog has grown.
    needs_visit: bool,
    requests: Vec<FoldRequest>,
}

/// How much of a proposal was folded.
enum Reach {
    Whole,
    /// It stopped at a key that was locked while it was in flight or in a full entry, or it followed such a proposal.
    Part,
}

enum Outcome {
    Fold { range: RangeId, bytes: usize, took: Duration, result: Result<Reach, Error> },
    Origins(RangeId, Result<(), Error>),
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
        let mut changed = replicas.changes.subscribe();
        let mut next_poll = Instant::now() + POLL_INTERVAL;
        let mut wake_at = next_poll;
        let mut round_trip = Duration::ZERO;
        loop {
            tokio::select! {
                biased;
                Some(outcome) = pending.next(), if !pending.is_empty() => settle(&mut ranges, outcome, round_trip),
                Some(need) = self.requests.recv() => ranges.entry(need.range).or_default().requests.push(need),
                _ = changes.changed() => sleep(GATHER).await,
                () = sleep_until(wake_at) => {}
            }
            while let Ok(need) = self.requests.try_recv() {
                ranges.entry(need.range).or_default().requests.push(need);
            }
            while let Some(Some(outcome)) = pending.next().now_or_never() {
                settle(&mut ranges, outcome, round_trip);
            }
            changes.mark_unchanged();
            let now = Instant::now();
            let is_poll = now >= next_poll;
            if is_poll {
                next_poll = now + POLL_INTERVAL;
                let nodes = replicas.cluster.other_nodes().into_iter();
                let live = nodes.filter(|node| replicas.cluster.is_live(*node)).collect();
                round_trip = replicas.cluster.peers.round_trip_max();
                let mut state = streams.state();
                state.delivery.live = live;
                state.flow_control.round_trip = round_trip;
            }
            for range in if is_poll { changed.take_or_all(&replicas) } else { changed.take() } {
                ranges.entry(range).or_default().needs_visit = true;
            }
            let (pace, grown) = streams.take_grown();
            for (range, backlog) in grown {
                let folds = ranges.entry(range).or_default();
                folds.backlog = backlog;
                folds.needs_visit |= backlog == Backlog::Large;
            }
            wake_at = next_poll;
            ranges.retain(|range, folds| {
                if folds.is_due(pace, is_poll, now) {
                    match replicas.get(*range) {
                        Some(handle) => {
                            pending.extend(folds.step(&streams, &replicas.cluster, &handle, pace))
                        }
                        None => folds.give_up(|| not_leader(*range, None)),
                    }
                }
                if pace.is_prompt && folds.backlog != Backlog::Empty {
                    wake_at =
                        folds.rests_until(pace, now).map_or(wake_at, |until| until.min(wake_at));
                }
                folds.is_needed(now)
            });
        }
    }
}

fn settle(ranges: &mut BTreeMap<RangeId, FoldState>, outcome: Outcome, round_trip: Duration) {
    match outcome {
        Outcome::Fold { range, bytes, took, result } => {
            let folds = ranges.entry(range).or_default();
            folds.in_flight = folds.in_flight.saturating_sub(1);
            match result {
                Ok(Reach::Whole) => folds.size_limit.observe(bytes, took, round_trip),
                // Apply would skip every segment from the cursor on, and a busy range always has one in flight.
                Ok(Reach::Part) => folds.cursor.reset(),
                Err(error) => {
                    tracing::debug!(%range, %error, "a fold was not applied");
                    folds.failed = Some(Instant::now() + PAUSE);
                }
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

type PendingOutcome = BoxFuture<'static, Outcome>;

impl FoldState {
    fn is_needed(&self, now: Instant) -> bool {
        let has_work = self.backlog != Backlog::Empty || self.has_origin_work || self.is_urgent();
        let is_recent = self.proposed.is_some_and(|at| now < at + SPACING_MAX);
        has_work || is_recent || self.in_flight > 0 || self.changing
    }

    /// Whether this pass of the folder visits the range.
    fn is_due(&self, pace: Pace, is_poll: bool, now: Instant) -> bool {
        let may_fold = (is_poll || pace.is_prompt)
            && self.backlog != Backlog::Empty
            && self.rests_until(pace, now).is_none();
        may_fold || self.needs_visit || self.is_urgent() || is_poll && self.has_origin_work
    }

    /// The end of the batching delay and of the spacing, unless both have passed. An urgent fold ignores them.
    fn rests_until(&self, pace: Pace, now: Instant) -> Option<Instant> {
        let spaced = self.proposed.filter(|_| self.backlog != Backlog::Large);
        spaced.map(|at| at + pace.spacing).max(self.gathers_until).filter(|until| now < *until)
    }

    /// Drops the work of a range that this node does not lead. A new leadership is reported as a change.
    fn give_up(&mut self, error: impl Fn() -> Error) {
        (self.backlog, self.has_origin_work) = (Backlog::Empty, false);
        (self.is_behind, self.needs_visit) = (false, false);
        for need in self.requests.drain(..) {
            drop(need.queued.send(Err(error())));
        }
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
        pace: Pace,
    ) -> Vec<PendingOutcome> {
        let range = handle.id();
        let leadership = handle.group.leadership();
        if leadership.token != self.token {
            (self.token, self.is_behind) = (leadership.token, false);
            self.cursor.reset();
        }
        if self.token.is_none() {
            self.give_up(|| not_leader(range, leadership.leader));
            return Vec::new();
        }
        (self.backlog, self.needs_visit) = (streams.backlog(range), false);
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
        // The first replicas are admitted in one round, because each of them waits for all admissions.
        let mut changes: Vec<_> =
            missing_origins(handle, &origins).into_iter().map(Body::Admit).collect();
        if changes.is_empty() {
            changes.extend(missing_rules(handle, self.backlog));
        }
        self.has_origin_work = !changes.is_empty();
        for origin in origins.iter().filter(|origin| origin.state == OriginState::Sealing) {
            // A sealing origin reports through its stream where it stopped.
            let of = origin.admission();
            self.has_origin_work = true;
            handle.group.wake();
            match streams.stopped_at(range, of) {
                Some(at) if at <= origin.folded => changes = vec![Body::Sealed(of, at)],
                Some(at) => need.advance(origin.node, at),
                None => {}
            }
        }
        if !changes.is_empty() && may_propose && !self.changing {
            self.changing = true;
            let proposed: Vec<_> =
                changes.into_iter().map(|change| handle.proposer.propose_entry(change)).collect();
            let changed = try_join_all(proposed);
            pending.push(async move { Outcome::Origins(range, changed.await.map(drop)) }.boxed());
        }
        self.requests.retain(|need| !need.queued.is_closed());
        self.requests.iter().for_each(|wanted| need.join(&wanted.origin_timestamps));
        let is_awaited = need != OriginTimestamps::default();
        let is_due =
            is_awaited || self.is_urgent() || self.rests_until(pace, Instant::now()).is_none();
        if may_propose && is_due && self.in_flight < IN_FLIGHT_MAX {
            let may_wait = !is_awaited && self.was_busy.is_some_and(|at| at.elapsed() < BUSY_FOR);
            let awaits_delivery = !is_awaited && streams.awaits_delivery(range);
            let limit = |origin| {
                let by_age = may_wait.then(|| streams.probably_delivered(&cluster.peers, origin));
                let by_report = awaits_delivery.then(|| streams.delivered(origin)).flatten();
                let by_lock = streams.state().foldable_to(range, origin);
                Some((origin, by_age.into_iter().chain(by_report).chain(by_lock).min()?))
            };
            let limits = origins.iter().filter_map(|origin| limit(origin.node)).collect();
            let segments = streams.next_segments(self, handle, &origins, &need, &limits);
            let bytes: usize = segments.iter().map(Segment::size).sum();
            self.is_behind = bytes >= self.size_limit.bytes();
            self.batched += segments.iter().map(|segment| segment.deltas.len()).sum::<usize>();
            let batch = FOLDS.after(self.batched);
            if !self.is_behind {
                self.batched = 0;
            }
            if batch.is_some() {
                self.was_busy = Some(Instant::now());
            }
            if let Some(batch) = batch.or(may_wait.then_some(FOLDS.least())) {
                self.gathers_until = Some(Instant::now() + batch);
            }
            if !segments.is_empty() {
                self.in_flight += 1;
                let proposed = *self.proposed.insert(Instant::now());
                let folded = propose(handle, segments);
                let outcome =
                    move |result| Outcome::Fold { range, bytes, took: proposed.elapsed(), result };
                pending.push(folded.map(outcome).boxed());
            }
        }
        let cursor = &self.cursor;
        let mut waiting = Vec::new();
        for need in self.requests.drain(..) {
            match cursor.behind(&origins, &need.origin_timestamps) {
                None => drop(need.queued.send(Ok(()))),
                Some(origin) => {
                    if !streams.stopped_origins(range).contains(&origin) {
                        streams.nudge(cluster, origin);
                    }
                    waiting.push(need);
                }
            }
        }
        self.requests = waiting;
        pending
    }
}

/// Queues a fold at once. The result resolves when it is applied.
fn propose(handle: &Replica, segments: Vec<Segment>) -> BoxFuture<'static, Result<Reach, Error>> {
    let mut ends = OriginTimestamps::default();
    segments.iter().for_each(|segment| ends.advance(segment.origin, segment.to));
    let (applied, handle) = (handle.proposer.fold(segments), handle.clone());
    Box::pin(async move {
        applied.await?;
        let has_stopped = handle.group.summary().is_some_and(|summary| {
            (summary.meta.has_had_locks() || summary.meta.rules.keeps_changes)
                && !has_folded(&summary.meta.origins, &ends)
        });
        Ok(if has_stopped { Reach::Part } else { Reach::Whole })
    })
}

/// Returns the entry that begins the newest rules for folds, if a range needs it.
///
/// Replacing dependencies only saves reads. So a range that lacks nothing else stays quiet until it has deltas.
fn missing_rules(handle: &Replica, backlog: Backlog) -> Option<Body> {
    if !handle.has_streams() || handle.record.value_type != ValueType::Register {
        return None;
    }
    let rules = handle.group.summary()?.meta.rules;
    let lacks_rules = rules.version < LOSING_FOLDS_RULES;
    if rules.folds_replace_deps || !lacks_rules && backlog == Backlog::Empty {
        return None;
    }
    Some(Body::ReplaceDeps)
}

/// Returns the range's first replicas that are not origins yet. The controller admits later replicas, once
/// every member counts them.
fn missing_origins(handle: &Replica, origins: &[Origin]) -> Vec<NodeId> {
    let configuration = Arc::clone(&handle.group.configuration().borrow());
    if !handle.has_streams() || configuration.at() > 0 {
        return Vec::new();
    }
    let members = configuration.members();
    let replicas = handle.record.held().filter(|replica| members.contains(replica));
    let nodes = replicas.map(|replica| replica.node);
    nodes.filter(|node| !origins.iter().any(|origin| origin.node == *node)).collect()
}

impl Streams {
    fn next_segments(
        &self,
        FoldState { cursor, size_limit, .. }: &mut FoldState,
        handle: &Replica,
        origins: &[Origin],
        need: &OriginTimestamps,
        limits: &BTreeMap<NodeId, Timestamp>,
    ) -> Vec<Segment> {
        let range = handle.id();
        if need.highest() > Timestamp::ZERO {
            // D does not advance by itself while this node accepts no writes.
            self.advance_frontier();
        }
        let mut state = self.state();
        let is_postponed = self.is_postponed_in(&state, range);
        let State { overlays, watermarks, frontier, keys, .. } = &mut *state;
        let Some((overlay, (_, span))) = overlays.get_mut(&range).zip(keys.get(&range)) else {
            return Vec::new();
        };
        let watermarks = |origin| match origin == self.inner.node {
            true => Some(frontier.durable()),
            false => watermarks.of(range, origin),
        };
        let allowed = |origin| if is_postponed { need.of(origin) } else { Timestamp::MAX };
        let up_to = |origin| {
            limits.get(&origin).map_or(allowed(origin), |limit| allowed(origin).min(*limit))
        };
        let watermarks = |origin| Some(up_to(origin).min(watermarks(origin)?));
        let segments = cursor.next(origins, span, overlay, watermarks, need, size_limit.bytes());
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

#[cfg(test)]
mod tests {
    use latitude_range::Overlay;
    use latitude_types::KeySpan;

    use super::super::testing::{HERE, origins};
    use super::*;

    #[test]
    fn a_stopped_fold_resets_the_cursor_while_another_is_in_flight() {
        let (range, end) = (RangeId(7), Timestamp(5));
        let (origins, mut needed) = (origins(range, &[(HERE, 0)]), OriginTimestamps::default());
        needed.advance(HERE, end);
        for (reach, behind) in [(Reach::Whole, None), (Reach::Part, Some(HERE))] {
            let mut folds = FoldState { in_flight: 2, ..FoldState::default() };
            let (span, overlay) = (KeySpan::all(), Overlay::default());
            folds.cursor.next(&origins, &span, &overlay, |_| Some(end), &needed, BYTES_MAX);
            let mut ranges = BTreeMap::from([(range, folds)]);
            let outcome = Outcome::Fold { range, bytes: 1, took: PAUSE, result: Ok(reach) };
            settle(&mut ranges, outcome, Duration::ZERO);
            assert_eq!(ranges[&range].cursor.behind(&origins, &needed), behind);
        }
    }
}
