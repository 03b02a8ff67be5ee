//! The two steps in which a node takes a pin from its replicas.
//!
//! ```text
//!   prepare: start the histories ─▶ catch up ─▶ report the time that each replica needs
//!   take: confirm the cut ─▶ reach the moment ─▶ wait for the earlier locks ─▶ one snapshot of the store
//!        ─▶ copy the rows that were replaced since the moment ─▶ report the keys that the pin has
//! ```

use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use latitude_consistency::Moment;
use latitude_probe::InjectedBug;
use latitude_range::Reader;
use latitude_rpc::pb::v1;
use latitude_storage::{Lane, View, offload};
use latitude_types::{Error, KeySpan, Level, Reason, Timestamp};

use super::LongRead;
use super::held::{Pinned, PinnedRange, Pins, Snapshot};
use super::message::{Report, Step};
use crate::kv::read::locks;
use crate::kv::serve::Serving;
use crate::replica::handle::Replica;

/// The most replicas that wait for their leaders at a time.
const CONCURRENT_MAX: usize = 512;

/// A replica that has completed a step, and the last entry that the read needs from it.
struct Ready {
    handle: Replica,
    needed: Timestamp,
}

impl LongRead<'_> {
    /// Reports for each replica a time by which it has all writes that the read must include.
    pub(super) async fn prepare(&self) -> Result<v1::Reply, Error> {
        let (ready, failed) = self.on_replicas(Step::Prepare, self.moment()?).await;
        let marks = ready.iter().map(|ready| mark(&ready.handle.group.span(), ready.needed));
        Ok(Report { marks: marks.collect(), ..failed }.into_reply())
    }

    /// Pins the command's moment, and reports the pinned ranges.
    pub(super) async fn take(&self, id: u64) -> Result<v1::Reply, Error> {
        let (kv, moment) = (self.kv, self.moment()?);
        Pins::reserve(kv, id)?;
        let (ready, failed) = self.on_replicas(Step::Take, moment).await;

        let (engine, keyspace) = (Arc::clone(&kv.host.engine), self.keyspace.id);
        let (level, time, due_by) = (moment.level(), moment.time(), moment.due_by());
        let span = self.scan().span.clone();
        let pin = move || {
            let snapshot = Snapshot::new(engine, |engine| engine.lasting_snapshot());
            let view = &**snapshot.borrow_dependent();
            let mut ranges: Vec<_> =
                ready.iter().filter_map(|ready| pin_range(ready, view, time)).collect();
            ranges.sort_by(|a, b| a.meta.span.start().cmp(b.meta.span.start()));
            Pinned { keyspace, span, level, time, due_by, snapshot, ranges }
        };
        let pinned = offload(&*kv.host.engine, Lane::Foreground, pin).await;
        let mut marks: Vec<_> =
            pinned.ranges.iter().map(|range| mark(&range.meta.span, time)).collect();
        if !kv.pins.fill(id, pinned) {
            marks.clear();
        }
        Ok(Report { marks, ..failed }.into_reply())
    }

    fn moment(&self) -> Result<&Moment, Error> {
        let missing = || Error::new(Reason::ArgumentInvalid, "a new pin needs a moment");
        self.request.moment.as_deref().ok_or_else(missing)
    }

    /// Runs a step on the local replicas of the span. The report has only the failures.
    async fn on_replicas(&self, step: Step, moment: &Moment) -> (Vec<Ready>, Report) {
        let Self { kv, request, started, .. } = *self;
        let directory = kv.cluster.catalog.current();
        let ranges = directory.ranges_in(self.keyspace.id, &self.scan().span);
        let mut queued: Vec<_> = ranges.filter_map(|range| kv.replicas.get(range.id)).collect();
        queued.iter().for_each(|handle| handle.group.feed().keep_history());
        let (mut running, mut ready, mut failed) =
            (FuturesUnordered::new(), Vec::new(), Report::default());
        loop {
            while running.len() < CONCURRENT_MAX
                && let Some(handle) = queued.pop()
            {
                running.push(async move {
                    let serving = Serving { kv, handle: &handle, request, started };
                    // Each range gets its own copy, so that their number has no limit.
                    let mut moment = moment.clone();
                    let needed = match step {
                        Step::Prepare => serving.prepare_for_pin(&moment).await?,
                        _ => serving.settle_for_pin(&mut moment).await?,
                    };
                    Ok::<_, Error>((
                        Ready { handle, needed },
                        Some(moment).filter(Moment::needs_cut),
                    ))
                });
            }
            match running.next().await {
                Some(Ok((replica, None))) => ready.push(replica),
                Some(Ok((_, Some(next)))) => failed.add_next(next),
                Some(Err(error)) => failed.error = failed.error.or(Some(error)),
                None => return (ready, failed),
            }
        }
    }
}

impl Serving<'_> {
    /// Returns a time from which the replica has a history, and by which it has all writes that the read must include.
    async fn prepare_for_pin(&self, moment: &Moment) -> Result<Timestamp, Error> {
        let needed = self.prepare(moment).await?;
        // An open transaction may have been acknowledged already. It takes effect before the entry that unlocks it.
        if moment.level() == Level::Strict {
            self.wait_for_locks_before(needed.next()).await?;
        }
        Ok(needed.max(self.last_applied()))
    }

    /// Waits until no further write can take effect by the moment. Returns the entry that the snapshot must have.
    ///
    /// The result is useless if the moment then needs another cut.
    async fn settle_for_pin(&self, moment: &mut Moment) -> Result<Timestamp, Error> {
        if let Some(leader) = Box::pin(self.outside_cut(moment)).await? {
            moment.require_leader(self.handle.record.keyspace, leader);
            return Ok(moment.time());
        }
        let mut listed = moment.clone();
        listed.list(self.handle.id(), moment.time());
        self.prepare(&listed).await?;
        if !InjectedBug::PinSkipsLocks.is_on() {
            self.wait_for_locks_before(moment.time()).await?;
        }
        let (applied, spans) = (self.last_applied(), [self.request.span()]);
        Box::pin(self.check_open_transactions(moment, &spans, applied)).await;
        Ok(applied)
    }

    async fn wait_for_locks_before(&self, time: Timestamp) -> Result<(), Error> {
        let span = self.request.span();
        let spans = [&span];
        let unlocked = locks::unlocked(self.handle, &spans, time);
        self.wait_briefly(unlocked, || locks::still_locked(Reason::ReplicaBehind)).await
    }

    /// Apply publishes its summary before the locks, and its position after them.
    fn last_applied(&self) -> Timestamp {
        let group = &self.handle.group;
        let published = group.summary().map(|summary| summary.meta.last_commit_ts);
        group.applied_position().1.max(published.unwrap_or_default()).time
    }
}

/// The part of a pin for one replica. `None` if the snapshot cannot be rewound to `time`.
fn pin_range(ready: &Ready, snapshot: &dyn View, time: Timestamp) -> Option<PinnedRange> {
    // After a split, this span lacks the keys of the child, whose locks the replica has not waited for.
    let meta = Reader::new(ready.handle.id(), snapshot).ok()?.meta().clone();
    let applied = meta.last_commit_ts.time;
    // A reader finds a deleted key by its tombstone.
    if applied < ready.needed || meta.gc_commit_ts.time > time {
        return None;
    }
    let replaced = ready.handle.group.feed().history_between(time, applied)?;
    Some(PinnedRange { meta: Arc::new(meta), replaced })
}

fn mark(span: &KeySpan, time: Timestamp) -> v1::SpanMark {
    let (start, end) =
        (Bytes::copy_from_slice(span.start()), span.end().map(Bytes::copy_from_slice));
    v1::SpanMark { start, end, mark: time.0, keyspace_id: 0 }
}
