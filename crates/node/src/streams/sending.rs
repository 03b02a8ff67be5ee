//! Serves pulls: sends this node's own stream, and relays the stored parts of other streams.
//!
//! ```text
//!   own:    column Stream ── above the deleted rows, up to D ──▶ stretch (from, to]
//!   relay:  column Stream ── above the deleted or skipped rows, up to the last stretch received ──▶ stretch
//! ```
//!
//! A subscriber that requests deleted deltas is refused. Its base must catch up from the log (pitfall B16).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use latitude_directory::Directory;
use latitude_probe::{InjectedBug, Mark};
use latitude_range::Delta;
use latitude_rpc::pb::peer as pb;
use latitude_storage::{Column, View, key};
use latitude_streams::{Report, Spans};
use latitude_types::{KeySpan, KeyspaceId, NodeId, RangeId, Timestamp};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::batching::STRETCHES;
use super::ownership::Owner;
use super::{State, Streams};

/// How long a sender waits for a delta before it sends an empty stretch: on an active node, and on an idle
/// one. A subscriber that cannot wait sends a nudge.
const IDLE: (Duration, Duration) = (Duration::from_millis(100), Duration::from_millis(400));
/// For this long after a request has waited for the stream, senders use only the batching delay that
/// subscribers request.
const AWAITED_FOR: Duration = Duration::from_secs(5);
/// A stretch ends once it reaches this size, so at least one delta always fits.
const STRETCH_BYTES_MAX: usize = 512 << 10;

/// A subscription that this node serves.
pub(super) struct Subscriber {
    subscription: u64,
    ranges: Arc<BTreeSet<RangeId>>,
    wanted: Vec<Wanted>,
    by_key: Arc<Spans<RangeId>>,
    /// The subscriber needs no delta up to here.
    needs_above: Timestamp,
    /// The end of the last stretch. The lock is held while a pull is answered, so pulls are answered in
    /// order.
    sent: Mutex<Timestamp>,
    /// The version of [`State::holdings`] when this node last verified that it retains its own stream for
    /// all wanted ranges. 0: never verified.
    checked: AtomicU64,
    /// The number of deltas in the last stretch; 0 if it left a backlog.
    batched: AtomicUsize,
}

/// A range as its subscriber knows it. This node may have its keys in several ranges, or in a larger one.
struct Wanted {
    range: RangeId,
    /// `None`: the subscriber sent only the range id, and this node does not have that range.
    keys: Option<(KeyspaceId, KeySpan)>,
    /// The origin timestamp at which the subscription starts for this range.
    after: Timestamp,
}

impl Wanted {
    fn refused(&self, above: Timestamp) -> pb::SubscribedRange {
        pb::SubscribedRange { range_id: self.range.0, after: above.0, ..Default::default() }
    }
}

/// The nudges received from one node.
#[derive(Clone, Copy, Default)]
pub(super) struct Nudges {
    /// The highest nudge number, or 0 if no nudge had a number.
    last: u64,
    /// A nudge has arrived since the last stretch was built.
    is_pending: bool,
}

/// Answers a pull once there are deltas to send, a nudge arrives or the idle timeout expires.
pub(crate) async fn serve(streams: &Streams, from: NodeId, pull: pb::Pull) -> pb::Stretch {
    let own = streams.inner.node;
    let origin = if pull.origin == 0 { own } else { NodeId(pull.origin) };
    let Some(subscriber) = streams.subscriber(from, origin, &pull) else { return unknown() };
    if origin == own {
        let ranges = Arc::clone(&subscriber.ranges);
        let told = Report { ranges, held: Timestamp(pull.held), visible: Timestamp(pull.shown) };
        streams.on_report(from, told, Arc::clone(&subscriber.by_key));
        streams.on_applied_report(from, &pull.applied);
    }
    let mut sent = subscriber.sent.lock().await;
    let gather = Duration::from_millis(pull.gather_ms.into());
    let stretch = if origin == own {
        let batch = STRETCHES.after(subscriber.batched.load(Ordering::Relaxed));
        let (to, nudge) = streams.wait_for_own(from, *sent, gather, batch).await;
        streams.stretch(own, &subscriber, *sent, to).map(|stretch| {
            let is_whole = stretch.to >= to.0 && stretch.refused.is_empty();
            pb::Stretch { nudge: if is_whole { nudge } else { 0 }, ..stretch }
        })
    } else {
        // A range that is not on this node causes no wait. It is refused below.
        let to = streams.wait_for_relayed(origin, &subscriber.wanted, *sent, gather).await;
        let refused = match to {
            Some(to) if to <= *sent => streams.stalled_ranges(origin, &subscriber.wanted, *sent),
            _ => Vec::new(),
        };
        match refused.is_empty() {
            true => streams.stretch(origin, &subscriber, *sent, to.unwrap_or(*sent)),
            false => {
                Mark::StreamRefused.hit();
                Ok(pb::Stretch { refused, ..pb::Stretch::default() })
            }
        }
    };
    match stretch {
        Ok(stretch) => {
            if stretch.refused.is_empty() {
                *sent = Timestamp(stretch.to);
            }
            // A stretch that reached the size limit leaves a backlog, which is sent without a batching delay.
            let batched = if is_full(&stretch) { 0 } else { stretch.deltas.len() };
            subscriber.batched.store(batched, Ordering::Relaxed);
            let stable = streams.stable(origin).0;
            let delivered = streams.delivered(origin).unwrap_or_default();
            let left_out = streams.left_out(origin, delivered).iter().map(|node| node.0).collect();
            let used = streams.used_admissions(origin, Timestamp(stretch.to));
            pb::Stretch {
                stable,
                used_admission: used.latest.0,
                used_up_to: used.up_to.0,
                delivered: delivered.0,
                left_out,
                stopped: streams.stopped_reports(origin),
                ..stretch
            }
        }
        Err(error) => {
            tracing::error!(%origin, %error, "cannot read stored deltas for a subscriber");
            unknown()
        }
    }
}

/// Ends the subscription instead of sending a stretch that would take a key out of its home. The pulls of a
/// replica are in flight for seconds after its deletion. Its node then subscribes again, without that range.
pub(crate) fn confine(
    directory: &Directory,
    subscriber: NodeId,
    stretch: pb::Stretch,
) -> pb::Stretch {
    let leaves_home = |row: &Bytes| {
        Delta::key_of(row)
            .is_ok_and(|(keyspace, key)| directory.withholds(keyspace, key, subscriber))
    };
    if directory.confines_keys() && stretch.deltas.iter().any(leaves_home) {
        unknown()
    } else {
        stretch
    }
}

/// Whether a stretch has reached the size limit.
pub(super) fn is_full(stretch: &pb::Stretch) -> bool {
    stretch.deltas.iter().map(Bytes::len).sum::<usize>() >= STRETCH_BYTES_MAX
}

/// Scans the rows of a stream in (`from`, `to`], with their origin timestamps.
pub(super) fn stored(
    view: &dyn View,
    origin: NodeId,
    from: Timestamp,
    to: Timestamp,
) -> impl Iterator<Item = Result<(Timestamp, Bytes), String>> {
    view.scan(Column::Stream, key::stream::span(origin, from.next()..=to).into()).map(|row| {
        let (row_key, row) = row.map_err(|error| error.to_string())?;
        let (_, origin_ts) =
            key::stream::decode(&row_key).ok_or("the store has a corrupt key of a delta")?;
        Ok((origin_ts, row))
    })
}

fn unknown() -> pb::Stretch {
    pb::Stretch { unknown: true, ..pb::Stretch::default() }
}

impl Streams {
    /// Returns the subscription that a pull continues or starts. `None`: it is unknown, and the pull names no
    /// ranges.
    fn subscriber(&self, from: NodeId, origin: NodeId, pull: &pb::Pull) -> Option<Arc<Subscriber>> {
        let mut subscribers = self.inner.subscribers.lock();
        let known = subscribers.get(&(from, origin));
        if let Some(known) = known.filter(|known| known.subscription == pull.subscription) {
            return Some(Arc::clone(known));
        }
        let wanted = pull.ranges.iter().map(|asked| {
            let range = RangeId(asked.range_id);
            let keys = match asked.keyspace_id {
                // The subscriber runs a version without splits, which sends no key span.
                0 => self.state().keys.get(&range).cloned(),
                keyspace => KeySpan::new(&asked.start, asked.end.as_deref())
                    .map(|span| (KeyspaceId(keyspace), span)),
            };
            Wanted { range, keys, after: Timestamp(asked.after) }
        });
        let wanted: Vec<_> = wanted.collect();
        let mut by_key = Spans::default();
        for Wanted { range, keys, .. } in &wanted {
            keys.iter().for_each(|(keyspace, span)| by_key.set(*keyspace, span, *range));
        }
        let needs_above = wanted.iter().map(|wanted| self.needs_above(origin, wanted)).min()?;
        let new = Arc::new(Subscriber {
            needs_above,
            subscription: pull.subscription,
            ranges: Arc::new(wanted.iter().map(|wanted| wanted.range).collect()),
            sent: Mutex::new(wanted.iter().map(|wanted| wanted.after).min()?),
            wanted,
            by_key: Arc::new(by_key),
            checked: AtomicU64::new(0),
            batched: AtomicUsize::new(0),
        });
        subscribers.insert((from, origin), Arc::clone(&new));
        Some(new)
    }

    /// Returns the timestamp up to which a range needs no delta. The subscription to a newcomer starts at the last
    /// entry of its range, which may be days old. The deltas of the other ranges must not be sent again from there.
    fn needs_above(&self, origin: NodeId, wanted: &Wanted) -> Timestamp {
        let state = self.state();
        let is_newcomer = origin == self.inner.node
            && state.passive.contains(&wanted.range)
            && state.keys.get(&wanted.range) == wanted.keys.as_ref();
        if is_newcomer { state.frontier.durable() } else { wanted.after }
    }

    /// Waits for a durable write above `sent`, a nudge or the idle timeout. Returns the end of the next
    /// stretch, and the number of the last nudge that it answers.
    async fn wait_for_own(
        &self,
        from: NodeId,
        sent: Timestamp,
        gather: Duration,
        batch: Option<Duration>,
    ) -> (Timestamp, u64) {
        let (mut changes, mut nudges) = (self.changes(), self.inner.nudges.subscribe());
        nudges.mark_unchanged();
        let idle = if self.state().is_active() { IDLE.0 } else { IDLE.1 };
        let deadline = Instant::now() + idle;
        loop {
            if self.state().frontier_of_deltas() > sent {
                self.gather(gather, batch).await;
                let nudge = self.answer_nudge(from);
                return (self.state().frontier.durable(), nudge);
            }
            // A nudge may have arrived while no pull was waiting: after the last stretch, and before this
            // pull began to wait.
            if !self.is_nudged(from) {
                tokio::select! {
                    biased;
                    _ = changes.changed() => continue,
                    _ = nudges.changed() => {}
                    () = sleep_until(deadline) => {}
                }
            }
            // Read the nudge before D, so that D covers every write that was durable when the nudge arrived.
            let nudge = self.answer_nudge(from);
            return (self.advance_frontier(), nudge);
        }
    }

    /// Waits for at least `least`, and for up to `batch` while no request waits for the stream.
    async fn gather(&self, least: Duration, batch: Option<Duration>) {
        let (earliest, awaited) = (Instant::now() + least, self.inner.awaited.notified());
        let is_awaited = self.state().awaited.is_some_and(|at| at.elapsed() < AWAITED_FOR);
        if let Some(batch) = batch.filter(|_| !is_awaited) {
            // A timeout is the normal end of a batch.
            let _ = timeout(batch, awaited).await;
        }
        if Instant::now() < earliest {
            sleep_until(earliest).await;
        }
    }

    /// Like [`Self::wait_for_own`] for a relayed stream. Returns how far it has arrived, or `None` if this
    /// node does not receive it for one of the ranges.
    async fn wait_for_relayed(
        &self,
        origin: NodeId,
        ranges: &[Wanted],
        sent: Timestamp,
        gather: Duration,
    ) -> Option<Timestamp> {
        let mut changes = self.changes();
        let deadline = Instant::now() + IDLE.1;
        loop {
            let up_to = self.streamed(origin, ranges)?;
            if up_to > sent {
                sleep(gather).await;
                return self.streamed(origin, ranges);
            }
            tokio::select! {
                biased;
                _ = changes.changed() => {}
                () = sleep_until(deadline) => return Some(up_to),
            }
        }
    }

    /// Returns how far a stream has arrived in all of `ranges`. Folds do not count, because they store no
    /// rows to relay.
    fn streamed(&self, origin: NodeId, ranges: &[Wanted]) -> Option<Timestamp> {
        let state = self.state();
        let streamed = |wanted| Some(state.relayed(origin, wanted)?.1);
        // `None` sorts first, so one unknown range makes the result `None`.
        ranges.iter().map(streamed).min().flatten()
    }

    /// Returns refusals for the ranges in which this relay has nothing above `sent`, if other ranges have
    /// more. The stalled ranges would block the others.
    fn stalled_ranges(
        &self,
        origin: NodeId,
        ranges: &[Wanted],
        sent: Timestamp,
    ) -> Vec<pb::SubscribedRange> {
        let state = self.state();
        let known = |wanted| Some((wanted, state.relayed(origin, wanted)?));
        let (stalled, further): (Vec<_>, Vec<_>) =
            ranges.iter().filter_map(known).partition(|(_, (_, streamed))| *streamed <= sent);

        match further.is_empty() {
            true => Vec::new(),
            false => {
                stalled.into_iter().map(|(wanted, (above, _))| wanted.refused(above)).collect()
            }
        }
    }

    /// Builds the stretch with the subscriber's deltas in (`from`, `to`]. It ends earlier if it reaches the
    /// size limit.
    fn stretch(
        &self,
        origin: NodeId,
        subscriber: &Subscriber,
        from: Timestamp,
        to: Timestamp,
    ) -> Result<pb::Stretch, String> {
        let to = to.max(from);
        let mut stretch = pb::Stretch { from: from.0, to: to.0, ..pb::Stretch::default() };
        // Take the snapshot before the check. A concurrently deleted row is then in the snapshot, or the
        // check detects its deletion.
        let view = self.inner.engine.snapshot();
        let mut refused = Vec::new();
        let state = self.state();
        // `from` never decreases, so a check stays valid until the holdings change.
        let is_checked = origin == self.inner.node
            && subscriber.checked.load(Ordering::Relaxed) == state.holdings.version();
        let unchecked = if is_checked { &[] } else { &subscriber.wanted[..] };
        for wanted in unchecked {
            // A range that is not on this node is refused. The subscriber retries later.
            let above = state.sends_above(self.inner.node, origin, wanted);
            let is_kept =
                |above| from.max(wanted.after) >= above || InjectedBug::RelayForgets.is_on();
            if !above.is_some_and(is_kept) {
                refused.push(wanted.refused(above.unwrap_or_default()));
            }
        }
        if refused.is_empty() {
            subscriber.checked.store(state.holdings.version(), Ordering::Relaxed);
        }
        drop(state);
        if !refused.is_empty() {
            Mark::StreamRefused.hit();
            return Ok(pb::Stretch { refused, ..pb::Stretch::default() });
        }
        let from = from.max(subscriber.needs_above);
        if to <= from {
            return Ok(stretch);
        }
        let mut bytes = 0;
        for row in stored(&*view, origin, from, to) {
            let (origin_ts, row) = row?;
            if bytes >= STRETCH_BYTES_MAX {
                // The stretch has every delta below this row.
                stretch.to = origin_ts.0 - 1;
                break;
            }
            let (keyspace, key) = Delta::key_of(&row).map_err(|error| error.to_string())?;
            if subscriber.by_key.at(keyspace, key).is_some() {
                if origin != self.inner.node {
                    Mark::StreamRelayed.hit();
                }
                bytes += row.len();
                stretch.deltas.push(row);
            }
        }
        Ok(stretch)
    }

    /// Records that a request waits for this node's stream to reach other nodes, and ends the current
    /// batching delays.
    pub(crate) fn mark_awaited(&self) {
        self.state().awaited = Some(Instant::now());
        self.inner.awaited.notify_waiters();
    }

    /// Handles a nudge: `from` requests a stretch immediately.
    pub(crate) fn on_nudge(&self, from: NodeId, number: u64) {
        self.mark_awaited();
        let mut nudged = self.inner.nudged.lock();
        let nudges = nudged.entry(from).or_default();
        *nudges = Nudges { last: number.max(nudges.last), is_pending: true };
        drop(nudged);
        self.inner.nudges.send_replace(());
    }

    /// Whether `from` has an unanswered nudge.
    fn is_nudged(&self, from: NodeId) -> bool {
        self.inner.nudged.lock().get(&from).is_some_and(|nudges| nudges.is_pending)
    }

    /// Marks the nudges of `from` as answered, and returns the highest number.
    fn answer_nudge(&self, from: NodeId) -> u64 {
        let mut nudged = self.inner.nudged.lock();
        let nudges = nudged.entry(from).or_default();
        nudges.is_pending = false;
        nudges.last
    }
}

impl State {
    /// Returns the origin timestamp above which this node retains a stream in `range`.
    ///
    /// `None`: the stream is unknown, or is stalled because the base is behind the deltas that the origin
    /// retains. A stalled range would block the subscriber's other ranges.
    pub(super) fn kept_above(
        &self,
        here: NodeId,
        origin: NodeId,
        range: RangeId,
    ) -> Option<Timestamp> {
        match origin == here {
            true => self.holdings.own_above(range),
            false if !self.can_follow(origin, range) => None,
            false => self.watermarks.stored(range, origin).map(|(above, _)| above),
        }
    }

    /// Returns the maximum of [`Self::kept_above`] over the wanted keys.
    fn sends_above(&self, here: NodeId, origin: NodeId, wanted: &Wanted) -> Option<Timestamp> {
        let (keyspace, span) = wanted.keys.as_ref()?;
        self.holdings.owners().covering(*keyspace, span)?.into_iter().try_fold(
            Timestamp::ZERO,
            |most, owner| {
                let above = match owner {
                    Owner::Range(range) => self.kept_above(here, origin, *range),
                    Owner::Gap { own_above, .. } => own_above.filter(|_| origin == here),
                };
                Some(most.max(above?))
            },
        )
    }

    /// Returns the interval of a remote stream that is stored for all wanted keys.
    fn relayed(&self, origin: NodeId, wanted: &Wanted) -> Option<(Timestamp, Timestamp)> {
        let (keyspace, span) = wanted.keys.as_ref()?;
        let all = (Timestamp::ZERO, Timestamp(u64::MAX));
        self.holdings.owners().covering(*keyspace, span)?.into_iter().try_fold(
            all,
            |(from, to), owner| {
                let (above, streamed) = self.watermarks.stored(owner.range()?, origin)?;
                Some((from.max(above), to.min(streamed)))
            },
        )
    }

    /// Returns D, capped at this node's last write.
    pub(super) fn frontier_of_writes(&self) -> Timestamp {
        self.last_write.min(self.frontier.durable())
    }

    /// Returns D, capped at this node's last write or decision.
    fn frontier_of_deltas(&self) -> Timestamp {
        self.last_write.max(self.last_decision).min(self.frontier.durable())
    }
}

#[cfg(test)]
mod tests {
    use latitude_storage::Engine;
    use latitude_storage::memory::{MemoryDisk, MemoryEngine};

    use super::super::testing::{HERE, origins, row, streams};
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_busy_stream_batches_longer_unless_requests_wait_for_it() {
        let engine: Arc<dyn Engine> = Arc::new(MemoryEngine::open(&MemoryDisk::new()).unwrap());
        let (streams, range, from) = (streams(&engine), RangeId(3), NodeId(2));
        streams.open_range(range, &origins(range, &[(HERE, 0)]), true);
        let ranges = vec![pb::SubscribedRange { range_id: range.0, ..Default::default() }];
        let pull = pb::Pull { subscription: 1, ranges, gather_ms: 2, ..Default::default() };
        let gathered_ms = async |deltas| {
            for _ in 0..deltas {
                let mut state = streams.state();
                let origin_ts = state.frontier.durable().next();
                engine.write(row(HERE, range, origin_ts.0)).unwrap();
                state.last_write = state.frontier.advance(origin_ts);
            }
            let began = Instant::now();
            assert_eq!(serve(&streams, from, pull.clone()).await.deltas.len(), deltas);
            began.elapsed().as_millis()
        };
        for (deltas, ms) in [(1, 2), (9, 2), (9, 10), (1, 10), (9, 2)] {
            assert_eq!(gathered_ms(deltas).await, ms);
        }
        streams.on_nudge(from, 1);
        assert_eq!([gathered_ms(9).await, gathered_ms(9).await], [2, 2]);
        sleep(AWAITED_FOR).await;
        assert_eq!(gathered_ms(9).await, 10);

        for (deltas, ms) in [(32, 10), (31, 35), (32, 10)] {
            assert_eq!(gathered_ms(deltas).await, ms);
        }
        let nudge = async {
            sleep(Duration::from_millis(5)).await;
            streams.on_nudge(from, 2);
        };
        assert_eq!(tokio::join!(gathered_ms(32), nudge).0, 5, "a request ends the batch");
    }
}
