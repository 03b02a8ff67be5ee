//! Subscribes to the streams of other origins, and stores their deltas.
//!
//! ```text
//!   subscriber                                              origin, or a relay while the origin is unreachable
//!   pull, pull, pull … (several in flight) ───────────────▶ waits for deltas, a nudge or the idle timeout
//!   stored, synced ─▶ W, then V            ◀─────────────── stretch (from, to], up to D or the relay's W
//! ```
//!
//! Each stretch names its start, so safety depends on neither the connection nor the sender. A stretch that
//! follows a gap does not advance W, and the node subscribes again from its watermark (INV-6). Several pulls
//! are in flight, so that a stretch need not wait for the round trip of the previous one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesOrdered;
use latitude_probe::{InjectedBug, Mark};
use latitude_range::{Delta, Origin};
use latitude_rpc::pb::peer as pb;
use latitude_storage::{Batch, Column, key};
use latitude_streams::UsedAdmissions;
use latitude_types::{Dependencies, Epoch, Error, NodeId, RangeId, Reason, Timestamp};
use rand::Rng;
use tokio::time::{Instant, sleep};

use super::retention::RELAYED_MS;
use super::sending::is_full;
use super::{State, Streams};
use crate::cluster::Cluster;
use crate::replica::Replicas;

/// The number of pulls in flight per subscription.
const PULLS: u32 = 8;
/// The minimum and maximum batching delay that a subscriber requests.
const GATHER_MS: (u32, u32) = (2, 100);
/// The pause between subscription attempts.
const PAUSE: Duration = Duration::from_millis(50);
/// A subscription omits the ranges that the origin refused for this long.
const SKIPPED_FOR: Duration = Duration::from_secs(1);
/// A subscriber leaves a relay that makes no progress for this long.
const RELAY_STALL_MAX: Duration = Duration::from_secs(1);
/// A subscriber stays this long with a relay that serves only some of the ranges. It then tries the other
/// senders in turn, and the attempt at an unreachable origin is slow.
const PARTIAL_RELAY_FOR: Duration = Duration::from_secs(3);

/// Starts a subscription task for every other node, until this node stops.
pub(crate) async fn run(streams: Streams, replicas: Arc<Replicas>) {
    let mut changes = replicas.cluster.catalog.watch();
    let mut followed = BTreeSet::new();
    loop {
        let here = replicas.cluster.node().ok();
        let directory = replicas.cluster.catalog.current();
        // Include nodes that have left, because relays may still have their deltas.
        for node in directory.nodes().chain(directory.gone_nodes()).map(|node| node.id) {
            if Some(node) != here && followed.insert(node) {
                let follow = follow(streams.clone(), Arc::clone(&replicas), node);
                replicas.host.tasks.spawn("stream subscription", follow);
            }
        }
        if changes.changed().await.is_err() {
            return;
        }
    }
}

/// Follows one origin's stream: directly, or through relays while the origin is unreachable.
async fn follow(streams: Streams, replicas: Arc<Replicas>, origin: NodeId) {
    let mut attempt = 0;
    // The ranges that each sender last refused. The next subscription at that sender omits them.
    let mut refusals: BTreeMap<NodeId, BTreeSet<RangeId>> = BTreeMap::new();
    loop {
        shares_a_range(&streams, origin).await;
        let ranges = wanted(&streams, origin);
        let relays = match replicas.cluster.is_live(origin) {
            true => Vec::new(),
            false => relays(&replicas, origin, &ranges),
        };
        // The origin stays in the rotation, because liveness information lags.
        let (via, mut ranges) = match attempt % (relays.len() + 1) {
            0 => (origin, ranges),
            relay => relays[relay - 1].clone(),
        };
        let mut skipped = refusals.remove(&via).unwrap_or_default();
        ranges.retain(|range| !skipped.contains(range));
        streams.begin_subscription(origin, &mut ranges, &mut skipped);
        attempt += 1;
        if !ranges.is_empty() {
            let (left_out, splits) = (skipped.clone(), streams.state().splits);
            let ended =
                subscribe(&streams, &replicas, Subscription { origin, via, ranges, skipped }).await;
            let mut state = streams.state();
            if state.splits != splits {
                // Subscribe again immediately: readers of the child wait for its stream. A refusal may have
                // concerned other keys.
                state.refused_below.retain(|(of, _), _| *of != origin);
                attempt -= 1;
                continue;
            }
            match ended {
                Ok(Some(mut refused)) => {
                    // Retry the same sender with the remaining ranges.
                    refused.extend(left_out);
                    refusals.insert(via, refused);
                    attempt -= 1;
                }
                Ok(None) => {}
                Err(error) => tracing::debug!(%origin, %via, %error, "a subscription ended"),
            }
        }
        sleep(PAUSE).await;
    }
}

/// Waits until a range on this node has the origin. In a large cluster, most nodes never do.
async fn shares_a_range(streams: &Streams, origin: NodeId) {
    loop {
        let added = streams.inner.origin_added.notified();
        if streams.state().watermarks.of_origin(origin).next().is_some() {
            return;
        }
        added.await;
    }
}

/// Returns the ranges to subscribe to at `origin`. Omits a range whose watermark is below the deltas that the
/// origin retains: its base must catch up from the log first.
fn wanted(streams: &Streams, origin: NodeId) -> BTreeSet<RangeId> {
    streams.state().followable(origin).collect()
}

/// Returns the reachable nodes that can relay some of `ranges`, each with those ranges, nearest first.
fn relays(
    replicas: &Replicas,
    origin: NodeId,
    ranges: &BTreeSet<RangeId>,
) -> Vec<(NodeId, BTreeSet<RangeId>)> {
    let here = replicas.cluster.node().ok();
    let directory = replicas.cluster.catalog.current();
    let mut relays: Vec<_> = directory
        .nodes()
        .map(|node| node.id)
        .filter(|node| *node != origin && Some(*node) != here && replicas.cluster.is_live(*node))
        .map(|node| {
            let has = |range: &RangeId| {
                // A child that is not in the directory yet has the members that it was opened with.
                let record = directory
                    .range(*range)
                    .cloned()
                    .or_else(|| Some(Arc::clone(&replicas.get(*range)?.record)));
                record.is_some_and(|record| record.replica_on(node).is_some())
            };
            (node, ranges.iter().copied().filter(has).collect::<BTreeSet<_>>())
        })
        .filter(|(_, ranges)| !ranges.is_empty())
        .collect();
    relays.sort_by_key(|(node, _)| replicas.cluster.peers.state(*node).round_trip);
    relays
}

/// A subscription to the stream of `origin`, served by `via`.
struct Subscription {
    origin: NodeId,
    via: NodeId,
    ranges: BTreeSet<RangeId>,
    /// Ranges that are omitted because the sender recently refused them.
    skipped: BTreeSet<RangeId>,
}

impl Subscription {
    /// Whether the subscription should continue. It started at `since`, and last advanced at `progressed`.
    fn is_wanted(
        &self,
        streams: &Streams,
        cluster: &Cluster,
        since: Instant,
        progressed: Instant,
    ) -> bool {
        let Self { origin, via, ranges, skipped } = self;
        if via != origin {
            let wanted = wanted(streams, *origin);
            // Rotate to other senders: this relay may depend on a relay itself, or lack some of the ranges.
            return ranges.is_subset(&wanted)
                && !cluster.is_live(*origin)
                && progressed.elapsed() < RELAY_STALL_MAX
                && (*ranges == wanted || since.elapsed() < PARTIAL_RELAY_FOR);
        }
        if !skipped.is_empty() && since.elapsed() > SKIPPED_FOR {
            return false;
        }
        let state = streams.state();
        state
            .followable(*origin)
            .filter(|range| !skipped.contains(range))
            .eq(ranges.iter().copied())
    }
}

/// Runs one subscription until it fails, becomes outdated or is refused. After a refusal, returns the ranges
/// to omit from the next attempt.
async fn subscribe(
    streams: &Streams,
    replicas: &Replicas,
    stream: Subscription,
) -> Result<Option<BTreeSet<RangeId>>, Error> {
    let began = Instant::now();
    let mut progressed = began;
    let Subscription { origin, via, ref ranges, .. } = stream;
    streams.skip_unavailable(origin, ranges);
    let mut subscribed = streams.subscribed(origin, ranges);
    if subscribed.len() < ranges.len() {
        // A replica has just left this node.
        return Ok(None);
    }
    let subscription = replicas.host.random.lock().next_u64();
    let mut pulls = FuturesOrdered::new();
    let mut reported = 0;
    let mut is_wanted = true;
    loop {
        let (held, shown) = streams.progress_to_report(origin, ranges);
        while is_wanted && pulls.len() < PULLS as usize {
            let round_trip = replicas.cluster.peers.state(via).round_trip.unwrap_or_default();
            let gather = (round_trip / PULLS).as_millis() as u32;
            let (persisted, applied) = match via == origin {
                true => streams.applied_to_report(ranges, reported),
                false => Default::default(),
            };
            reported = persisted;
            let pull = pb::Pull {
                subscription,
                ranges: std::mem::take(&mut subscribed),
                gather_ms: gather.clamp(GATHER_MS.0, GATHER_MS.1),
                origin: origin.0,
                held: held.0,
                shown: shown.0,
                applied,
            };
            pulls.push_back(replicas.cluster.peers.pull(via, &pull));
        }
        let Some(answer) = pulls.next().await else { return Ok(None) };
        let stretch = answer.map_err(|error| Error::new(Reason::Unreachable, error.0))?;
        if !stretch.refused.is_empty() {
            return Ok(Some(streams.on_refused(origin, via, &stretch.refused)));
        }
        if stretch.unknown {
            return Err(Error::new(Reason::Internal, "the sender does not know the subscription"));
        }
        if stretch.to > stretch.from {
            replicas.host.withhold(&stretch.deltas).await;
            progressed = Instant::now();
        }
        let is_contiguous = streams.receive_stretch(origin, via, ranges, &stretch).await?;
        streams.advance_visible(replicas);
        streams.learn_stable(origin, Timestamp(stretch.stable));
        streams.on_stopped_report(origin, &stretch.stopped);
        if is_contiguous && via == origin {
            streams.on_nudge_reply(origin, stretch.nudge, Timestamp(stretch.to));
            let delivery = &mut streams.state().delivery;
            delivery.reported.insert(origin, Timestamp(stretch.delivered));
            delivery
                .left_out
                .insert(origin, stretch.left_out.iter().copied().map(NodeId).collect());
        }
        is_wanted = is_wanted && stream.is_wanted(streams, &replicas.cluster, began, progressed);
        // More of a backlog is in flight behind a full stretch. A new subscription would wait for it, and request it again.
        let continues = is_contiguous && (is_wanted || is_full(&stretch));
        if !continues {
            return Ok(None);
        }
    }
}

impl Streams {
    /// Skips the folded part of the stream if the origin has refused it, or if it is too old to be relayed.
    fn skip_unavailable(&self, origin: NodeId, ranges: &BTreeSet<RangeId>) {
        let old = self.inner.clock.hybrid().peek().ms().saturating_sub(RELAYED_MS);
        let mut state = self.state();
        let State { watermarks, refused_below, .. } = &mut *state;
        for range in ranges {
            let refused = refused_below.get(&(origin, *range)).copied().unwrap_or_default();
            let held = watermarks.of(*range, origin).unwrap_or_default();
            watermarks.skip_to(*range, origin, refused.max(Timestamp::from_ms(old)).min(held));
        }
    }

    /// Returns the ranges of a first pull, each with its key span and starting timestamp.
    fn subscribed(&self, origin: NodeId, ranges: &BTreeSet<RangeId>) -> Vec<pb::SubscribedRange> {
        let state = self.state();
        let held = |range: &RangeId| state.watermarks.of(*range, origin).unwrap_or_default().0;
        let furthest =
            ranges.iter().map(held).max().filter(|_| InjectedBug::AdvanceOverGap.is_on());
        // Start where the stream ended, even if the base is ahead: only an interval without gaps can be
        // relayed.
        let streamed = |range| state.watermarks.stored(range, origin).unwrap_or_default().1.0;
        let after = |range| furthest.unwrap_or_else(|| streamed(range));
        let subscribed = |range: &RangeId| {
            let (keyspace, span) = state.keys.get(range)?;
            Some(pb::SubscribedRange {
                range_id: range.0,
                after: after(*range),
                keyspace_id: keyspace.0,
                start: Bytes::copy_from_slice(span.start()),
                end: span.end().map(Bytes::copy_from_slice),
            })
        };
        ranges.iter().filter_map(subscribed).collect()
    }

    /// Handles a sender's refusal of ranges whose next deltas it does not have. A range resumes at the
    /// sender's first delta if its base covers the gap. Returns the other ranges, which the next subscription
    /// must omit.
    pub(super) fn on_refused(
        &self,
        origin: NodeId,
        via: NodeId,
        refused: &[pb::SubscribedRange],
    ) -> BTreeSet<RangeId> {
        let mut state = self.state();
        let mut skipped = BTreeSet::new();
        for of in refused {
            let (range, above) = (RangeId(of.range_id), Timestamp(of.after));
            if state.watermarks.skip_to(range, origin, above) {
                Mark::StreamResumesAfterGap.hit();
                continue;
            }
            skipped.insert(range);
            if via == origin {
                state.refused_below.insert((origin, range), above);
            }
        }
        skipped
    }

    /// Stores and syncs the new rows of a stretch, and returns their deltas.
    async fn store_wanted(
        &self,
        ranges: &BTreeSet<RangeId>,
        from: Timestamp,
        mut rows: Vec<(Arc<Delta>, &Bytes)>,
    ) -> Result<Vec<Arc<Delta>>, Error> {
        {
            let state = self.state();
            rows.retain(|(delta, _)| state.wants(ranges, from, delta));
        }
        let mut batch = Batch::new();
        for (delta, row) in &rows {
            let key = key::stream::delta(delta.origin, delta.origin_ts);
            batch.put(Column::Stream, key, Bytes::clone(row));
        }
        if !rows.is_empty() {
            self.store(batch).await?;
        }
        Ok(rows.into_iter().map(|(delta, _)| delta).collect())
    }

    /// Syncs the deltas of a stretch, adds them to the overlays, and then advances W. Returns `false` if a
    /// gap precedes the stretch.
    pub(super) async fn receive_stretch(
        &self,
        origin: NodeId,
        via: NodeId,
        ranges: &BTreeSet<RangeId>,
        stretch: &pb::Stretch,
    ) -> Result<bool, Error> {
        let (from, to) = (Timestamp(stretch.from), Timestamp(stretch.to));
        let damaged = |message: String| Error::new(Reason::Internal, message);
        let mut rows = Vec::with_capacity(stretch.deltas.len());
        for bytes in &stretch.deltas {
            let delta = Delta::decode(bytes).map_err(|error| damaged(error.to_string()))?;
            if delta.origin != origin || delta.origin_ts <= from || delta.origin_ts > to {
                return Err(damaged(format!(
                    "invalid stretch of {origin}: a delta of {} has the wrong origin or timestamp",
                    delta.origin
                )));
            }
            rows.push((Arc::new(delta), bytes));
        }
        let deltas = self.store_wanted(ranges, from, rows).await?;
        let mut state = self.state();
        if via == origin && state.cut_off.contains(&origin) {
            // This node has reported its final watermark for the origin to the leader.
            return Err(damaged(format!("{origin} has left the cluster")));
        }
        // Look up the ranges by key after the sync, because a range may have split during it.
        let placed =
            |delta: Arc<Delta>| (state.range_of(delta.keyspace, delta.key.as_bytes()), delta);
        let deltas: Vec<_> = deltas.into_iter().map(placed).collect();
        let State {
            overlays,
            watermarks,
            visible,
            active,
            checkpoint,
            folded,
            row_index,
            grown,
            ..
        } = &mut *state;
        if !deltas.is_empty() {
            *active = Some(Instant::now());
        }
        for (range, delta) in deltas {
            row_index.stored(origin, range, delta.origin_ts);
            checkpoint.on_delta(range, origin, delta.origin_ts);
            let is_folded = |mark: Timestamp| delta.origin_ts <= mark;
            // The base may have folded the delta, or the replica may have left.
            let mark = watermarks.of(range, origin);
            if mark.is_some_and(is_folded) {
                Mark::StreamBehindLog.hit();
            }
            if mark.is_none_or(is_folded) {
                continue;
            }
            if let Some(overlay) = overlays.get_mut(&range) {
                let deps = match InjectedBug::CausesIgnored.is_on() {
                    true => Dependencies::default(),
                    false => deps_of(&delta, folded.get(&range).map_or(&[], |known| known)),
                };
                visible.hold(range, origin, delta.origin_ts, deps);
                overlay.insert(delta);
                grown.insert(range);
            }
        }
        let from = if InjectedBug::AdvanceOverGap.is_on() { Timestamp::ZERO } else { from };
        let is_contiguous = watermarks.advance_all(ranges, origin, from, to);
        if visible.of(origin) < to {
            Mark::HeldAndNotVisible.hit();
        }
        let (latest, up_to) = (Timestamp(stretch.used_admission), Timestamp(stretch.used_up_to));
        state.on_used_admissions(origin, UsedAdmissions { latest, up_to });
        self.publish_has_deltas(&state);
        drop(state);
        self.notify();
        Ok(is_contiguous)
    }
}

/// Returns the dependencies that must be met before a delta is visible. They include the origin's
/// admission, if this replica has not applied that entry yet.
pub(super) fn deps_of(delta: &Delta, origins: &[Origin]) -> Dependencies {
    let mut deps = delta.deps.clone();
    let has_admission =
        |origin: &Origin| origin.node == delta.origin && origin.admitted >= delta.admitted;
    if !origins.iter().any(has_admission) {
        // The epoch does not matter: a range on this node is identified by its id alone.
        deps.add_log(delta.range, Epoch(1), delta.admitted);
    }
    deps
}

impl State {
    /// Whether the range knows `origin`, and its watermark is not below the deltas that the origin retains.
    pub(super) fn can_follow(&self, origin: NodeId, range: RangeId) -> bool {
        self.watermarks.of(range, origin).is_some_and(|mark| self.is_offered(origin, range, mark))
    }

    /// Returns the ranges that can follow `origin`, in ascending order.
    fn followable(&self, origin: NodeId) -> impl Iterator<Item = RangeId> {
        let watermarks = self.watermarks.of_origin(origin);
        watermarks
            .filter(move |(range, mark)| self.is_offered(origin, *range, *mark))
            .map(|(range, _)| range)
    }

    fn is_offered(&self, origin: NodeId, range: RangeId, from: Timestamp) -> bool {
        self.refused_below.get(&(origin, range)).is_none_or(|least| from >= *least)
    }

    /// Whether a remote delta should be stored: its range is subscribed, knows the origin, and has not
    /// received the stream this far. A delta that is already folded is still stored, for relaying.
    fn wants(&self, subscribed: &BTreeSet<RangeId>, from: Timestamp, delta: &Delta) -> bool {
        let range = self.range_of(delta.keyspace, delta.key.as_bytes());
        let interval =
            self.watermarks.stored(range, delta.origin).filter(|_| subscribed.contains(&range));
        // Store nothing after a gap: a restart treats a stored row as proof that all earlier deltas arrived.
        let follows = self.watermarks.of(range, delta.origin).is_some_and(|mark| from <= mark);
        follows && interval.is_some_and(|(_, streamed)| delta.origin_ts > streamed)
    }
}
