//! Following the streams of local writes of other nodes.
//!
//! ```text
//!   subscriber                                              origin, or a relay while the origin is not heard
//!   pull, pull, pull … (several under way) ───────────────▶ waits until there is something to say
//!   stored, synced ─▶ W, then V            ◀─────────────── stretch (from, to], up to D or the relay's W
//! ```
//!
//! A stretch says where it begins, so nothing rests on a connection or on who sends it: a stretch behind a gap
//! lifts nothing, and a node in doubt subscribes again from what it holds (INV-6). That several pulls are
//! under way keeps a stretch from waiting for the round trip of the one before.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesOrdered;
use latitude_probe::{InjectedBug, Mark};
use latitude_range::{Delta, Origin};
use latitude_rpc::pb::peer as pb;
use latitude_storage::Batch;
use latitude_types::{Dependencies, Epoch, Error, NodeId, RangeId, Reason, Timestamp};
use rand::Rng;
use tokio::time::{Instant, sleep};

use super::retention::RELAYED_MS;
use super::{State, Streams};
use crate::cluster::Cluster;
use crate::replica::Replicas;

/// Pulls under way to one origin.
const PULLS: u32 = 8;
/// The least and the longest time for which a sender gathers.
const GATHER_MS: (u32, u32) = (2, 100);
/// Pause after a failure, and between looks for something to subscribe to.
const PAUSE: Duration = Duration::from_millis(50);
/// For so long a subscription does without what the origin has refused.
const SKIPPED_FOR: Duration = Duration::from_secs(1);
/// A relay that brings nothing for so long is left.
const RELAY_SILENT_MAX: Duration = Duration::from_secs(1);
/// For so long a relay is followed that brings some of the ranges only. The others have their turns after it, and that
/// of the origin takes a while if it is not heard.
const RELAY_OF_SOME_FOR: Duration = Duration::from_secs(3);

/// Follows the streams of all other nodes, for as long as the node runs.
pub(crate) async fn keep(streams: Streams, replicas: Arc<Replicas>) {
    let mut changes = replicas.cluster.catalog.watch();
    let mut followed = BTreeSet::new();
    loop {
        let here = replicas.cluster.node().ok();
        let directory = replicas.cluster.catalog.current();
        // What those that have left took may still be on its way, from others.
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

/// Follows the stream of one node: as it sends it itself or, while it is not heard, as others hold it.
async fn follow(streams: Streams, replicas: Arc<Replicas>, origin: NodeId) {
    let mut turn = 0;
    // What each node has refused the last time: it is not asked for that the next time.
    let mut refusals: BTreeMap<NodeId, BTreeSet<RangeId>> = BTreeMap::new();
    loop {
        let ranges = wanted(&streams, origin);
        let relays = match replicas.cluster.is_live(origin) {
            true => Vec::new(),
            false => relays(&replicas, origin, &ranges),
        };
        // The origin has its turn too: whether it lives is known late.
        let (via, mut ranges) = match turn % (relays.len() + 1) {
            0 => (origin, ranges),
            relay => relays[relay - 1].clone(),
        };
        let skipped = refusals.remove(&via).unwrap_or_default();
        ranges.retain(|range| !skipped.contains(range));
        turn += 1;
        if !ranges.is_empty() {
            let (left_out, splits) = (skipped.clone(), streams.state().splits);
            let ended =
                subscribe(&streams, &replicas, Stream { origin, via, ranges, skipped }).await;
            let mut state = streams.state();
            if state.splits != splits {
                // Readers of the child wait for its stream, and a refusal may have been about other keys.
                state.refused_below.retain(|(of, _), _| *of != origin);
                turn -= 1;
                continue;
            }
            match ended {
                Ok(Some(mut refused)) => {
                    // The rest can be had there, at once.
                    refused.extend(left_out);
                    refusals.insert(via, refused);
                    turn -= 1;
                }
                Ok(None) => {}
                Err(error) => tracing::debug!(%origin, %via, %error, "a subscription ended"),
            }
        }
        sleep(PAUSE).await;
    }
}

/// The ranges here of which the node is an origin, as far as their bases say, and whose stream it can send from
/// where they are: below what it still has the base must come first, by the log.
fn wanted(streams: &Streams, origin: NodeId) -> BTreeSet<RangeId> {
    streams.state().followable(origin).collect()
}

/// The other nodes that are heard and have some of these ranges, with those ranges; the nearest first.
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
                // A child without a record has the members that it was opened with.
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

/// What to subscribe to.
struct Stream {
    origin: NodeId,
    via: NodeId,
    ranges: BTreeSet<RangeId>,
    /// Wanted too, and refused there a moment ago.
    skipped: BTreeSet<RangeId>,
}

impl Stream {
    /// Whether this is still what to ask that node for.
    ///
    /// - `since`: the subscription began.
    /// - `risen`: the stream last came further.
    fn is_wanted(
        &self,
        streams: &Streams,
        cluster: &Cluster,
        since: Instant,
        risen: Instant,
    ) -> bool {
        let Self { origin, via, ranges, skipped } = self;
        if via != origin {
            let wanted = wanted(streams, *origin);
            // Others have their turns too: a relay may be in need of one itself, or lack some of the ranges.
            return ranges.is_subset(&wanted)
                && !cluster.is_live(*origin)
                && risen.elapsed() < RELAY_SILENT_MAX
                && (*ranges == wanted || since.elapsed() < RELAY_OF_SOME_FOR);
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

/// One subscription to a stream, until it breaks, or something else is wanted, or some of it is refused: then the
/// ranges that are not to be asked for again.
async fn subscribe(
    streams: &Streams,
    replicas: &Replicas,
    stream: Stream,
) -> Result<Option<BTreeSet<RangeId>>, Error> {
    let began = Instant::now();
    let mut risen = began;
    let Stream { origin, via, ref ranges, .. } = stream;
    streams.leave_out_what_is_gone(origin, ranges);
    let mut subscribed = streams.subscribed(origin, ranges);
    if subscribed.len() < ranges.len() {
        // A replica has just left.
        return Ok(None);
    }
    let subscription = replicas.host.random.lock().next_u64();
    let mut pulls = FuturesOrdered::new();
    let mut told = 0;
    loop {
        let (held, shown) = streams.to_tell(origin, ranges);
        while pulls.len() < PULLS as usize {
            let round_trip = replicas.cluster.peers.state(via).round_trip.unwrap_or_default();
            let gather = (round_trip / PULLS).as_millis() as u32;
            let (noted, applied) = match via == origin {
                true => streams.logs_to_tell(ranges, told),
                false => Default::default(),
            };
            told = noted;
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
            return Ok(Some(streams.refused(origin, via, &stretch.refused)));
        }
        if stretch.unknown {
            return Err(Error::new(Reason::Internal, "it does not know the subscription"));
        }
        if stretch.to > stretch.from {
            risen = Instant::now();
            replicas.host.withhold().await;
        }
        let whole = streams.take_in(origin, via, ranges, &stretch).await?;
        streams.show_what_may_be(replicas);
        streams.learn_stable(origin, Timestamp(stretch.stable));
        streams.hear_stopped(origin, &stretch.stopped);
        if whole && via == origin {
            streams.answered(origin, stretch.nudge, Timestamp(stretch.to));
        }
        if !whole || !stream.is_wanted(streams, &replicas.cluster, began, risen) {
            return Ok(None);
        }
    }
}

impl Streams {
    /// What is folded here is not asked for if the origin has refused it, or if it is too old to be relayed.
    fn leave_out_what_is_gone(&self, origin: NodeId, ranges: &BTreeSet<RangeId>) {
        let old = self.inner.clock.hybrid().peek().ms().saturating_sub(RELAYED_MS);
        let mut state = self.state();
        let State { marks, refused_below, .. } = &mut *state;
        for range in ranges {
            let refused = refused_below.get(&(origin, *range)).copied().unwrap_or_default();
            let held = marks.of(*range, origin).unwrap_or_default();
            marks.go_on_from(*range, origin, refused.max(Timestamp::from_ms(old)).min(held));
        }
    }

    /// What to subscribe to, and from where.
    fn subscribed(&self, origin: NodeId, ranges: &BTreeSet<RangeId>) -> Vec<pb::SubscribedRange> {
        let state = self.state();
        let held = |range: &RangeId| state.marks.of(*range, origin).unwrap_or_default().0;
        let furthest = ranges.iter().map(held).max().filter(|_| InjectedBug::LiftOverGap.is_on());
        // Also where the base is further: what is stored without a gap can be relayed.
        let streamed = |range| state.marks.kept(range, origin).unwrap_or_default().1.0;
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

    /// A node does not have a stream from where it ends here, in some ranges. Those that it is not to be asked for
    /// again: the others are followed from where it has them, because the base here has what is before.
    pub(super) fn refused(
        &self,
        origin: NodeId,
        via: NodeId,
        refused: &[pb::SubscribedRange],
    ) -> BTreeSet<RangeId> {
        let mut state = self.state();
        let mut skipped = BTreeSet::new();
        for of in refused {
            let (range, above) = (RangeId(of.range_id), Timestamp(of.after));
            if state.marks.go_on_from(range, origin, above) {
                Mark::StreamGoesOnFurther.hit();
                continue;
            }
            skipped.insert(range);
            if via == origin {
                state.refused_below.insert((origin, range), above);
            }
        }
        skipped
    }

    /// Stores the rows of a stretch that are news, durably, and returns their deltas.
    async fn store_wanted(
        &self,
        ranges: &BTreeSet<RangeId>,
        from: Timestamp,
        mut rows: Vec<(Arc<Delta>, &Bytes)>,
    ) -> Result<Vec<Arc<Delta>>, Error> {
        let (storing, mut batch) = (self.inner.storing.lock().await, Batch::new());
        {
            let mut state = self.state();
            rows.retain(|(delta, _)| state.wants(ranges, from, delta));
            rows.iter().for_each(|(delta, row)| state.stage(delta, Bytes::clone(row), &mut batch));
        }
        if !rows.is_empty() {
            let durable = self.store(batch);
            drop(storing);
            durable.await?;
        }
        Ok(rows.into_iter().map(|(delta, _)| delta).collect())
    }

    /// Takes in a stretch of another node's stream: stored and synced first, then held, then it counts. `false`
    /// if there is a gap before it.
    pub(super) async fn take_in(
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
            if delta.origin != origin || delta.position <= from || delta.position > to {
                return Err(damaged(format!(
                    "a delta of {} in a stretch of {origin}",
                    delta.origin
                )));
            }
            rows.push((Arc::new(delta), bytes));
        }
        let deltas = self.store_wanted(ranges, from, rows).await?;
        let mut state = self.state();
        if via == origin && state.cut_off.contains(&origin) {
            // The leader has been told how much of it is held here.
            return Err(damaged(format!("{origin} has left the cluster")));
        }
        // By key, and only now: a range may have split during the sync.
        let placed =
            |delta: Arc<Delta>| (state.range_of(delta.keyspace, delta.key.as_bytes()), delta);
        let deltas: Vec<_> = deltas.into_iter().map(placed).collect();
        let State { overlays, marks, visible, active, standing, folded, kept, unfolded, .. } =
            &mut *state;
        if !deltas.is_empty() {
            *active = Some(Instant::now());
        }
        for (range, delta) in deltas {
            kept.stored(origin, range, delta.position);
            standing.hear(range, origin, delta.position);
            let is_folded = |mark: Timestamp| delta.position <= mark;
            // The base may be past it, or the replica have gone.
            let mark = marks.of(range, origin);
            if mark.is_some_and(is_folded) {
                Mark::StreamBehindLog.hit();
            }
            if mark.is_none_or(is_folded) {
                continue;
            }
            if let Some(overlay) = overlays.get_mut(&range) {
                let past = match InjectedBug::CausesIgnored.is_on() {
                    true => Dependencies::default(),
                    false => causes(&delta, folded.get(&range).map_or(&[], |known| known)),
                };
                visible.hold(range, origin, delta.position, past);
                overlay.insert(delta);
                unfolded.insert(range);
            }
        }
        let from = if InjectedBug::LiftOverGap.is_on() { Timestamp::ZERO } else { from };
        let whole = marks.lift_all(ranges, origin, from, to);
        if visible.of(origin) < to {
            Mark::HeldAndNotShown.hit();
        }
        drop(state);
        self.tell();
        Ok(whole)
    }
}

/// What must be here before a delta is shown. An origin may have been admitted again by an entry that is not applied
/// here yet: then that as well.
pub(super) fn causes(delta: &Delta, origins: &[Origin]) -> Dependencies {
    let mut past = delta.past.clone();
    let is_news = |origin: &Origin| origin.node == delta.origin && origin.admitted < delta.admitted;
    if origins.iter().any(is_news) {
        // A range that is served here is known by its number alone.
        past.add_log(delta.range, Epoch(1), delta.admitted);
    }
    past
}

impl State {
    /// Whether the base of a range knows an origin, and is not behind what the origin has said that it keeps.
    pub(super) fn can_follow(&self, origin: NodeId, range: RangeId) -> bool {
        self.marks.of(range, origin).is_some_and(|mark| self.is_offered(origin, range, mark))
    }

    /// The ranges that can follow an origin, in order.
    fn followable(&self, origin: NodeId) -> impl Iterator<Item = RangeId> {
        let marks = self.marks.of_origin(origin);
        marks
            .filter(move |(range, mark)| self.is_offered(origin, *range, *mark))
            .map(|(range, _)| range)
    }

    fn is_offered(&self, origin: NodeId, range: RangeId, from: Timestamp) -> bool {
        self.refused_below.get(&(origin, range)).is_none_or(|least| from >= *least)
    }

    /// Whether a delta of another node is news to the store: its range is here, knows the origin, and its stream has
    /// not come so far. If the base has it already, it is stored to be relayed.
    fn wants(&self, subscribed: &BTreeSet<RangeId>, from: Timestamp, delta: &Delta) -> bool {
        let range = self.range_of(delta.keyspace, delta.key.as_bytes());
        let kept = self.marks.kept(range, delta.origin).filter(|_| subscribed.contains(&range));
        // After a restart a stored row counts as proof of all before it.
        let follows = self.marks.of(range, delta.origin).is_some_and(|mark| from <= mark);
        follows && kept.is_some_and(|(_, streamed)| delta.position > streamed)
    }
}
