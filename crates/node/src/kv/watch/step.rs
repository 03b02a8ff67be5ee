//! Collects the changes that a replica has now, from its change buffer where possible, and else from its base.

use std::sync::Arc;

use latitude_consensus::FeedView;
use latitude_probe::InjectedBug;
use latitude_range::{Budget, Buffered, ChangePage, RangeMeta, Reader, Since};
use latitude_types::{Error, KeySpan, Reason, Timestamp};

use super::poll::{Close, Poll, Polled, Purpose};
use super::rows::{self, NoRows};
use super::unfolded::Folds;
use super::{kept, local, passed};
use crate::kv::Kv;
use crate::kv::read::locks::SnapshotLocks;
use crate::kv::serve::internal;
use crate::replica::closed_timestamps::gone;
use crate::replica::handle::Replica;
use crate::streams::NewDeltas;

pub(super) enum Step {
    Done(Box<Polled>),
    /// The replica must apply an entry after the one at this time first.
    Behind(Timestamp),
}

/// A poll's keys in one range, divided by the source of their changes.
pub(super) struct Plan {
    pub(super) meta: Arc<RangeMeta>,
    span: KeySpan,
    /// The keys whose changes are all in the buffer, with their marks.
    pub(super) buffered: Vec<(KeySpan, Timestamp)>,
    /// The changes of those keys.
    pub(super) read: Buffered,
    /// The keys that need a scan.
    pub(super) unbuffered: Vec<(KeySpan, Since)>,
    /// The keys that follow the kept changes, with their marks.
    kept: Vec<(KeySpan, Timestamp)>,
}

impl Plan {
    /// Returns the time of the replica's last entry instead if the replica is behind a mark.
    fn new(feed: FeedView<'_>, handle: &Replica, poll: &Poll) -> Result<Self, Timestamp> {
        let FeedView { meta, buffer, has_gap } = feed;
        let span =
            if InjectedBug::MarkPastSplit.is_on() { &handle.record.span } else { &meta.span };
        let (mut buffered, mut unbuffered, mut kept) = (Vec::new(), Vec::new(), Vec::new());
        for (keys, since) in &poll.pieces {
            let Some(keys) = keys.intersection(span) else { continue };
            let since = match *since {
                Since::Past(time) => Since::After(time.min(buffer.to())),
                since => since,
            };
            match since {
                // A watch that began here would need a scan at once.
                Since::Now if has_gap => return Err(buffer.to()),
                Since::Now => buffered.push((keys, buffer.to())),
                Since::After(mark) if mark > buffer.to() && !InjectedBug::MarkIgnored.is_on() => {
                    return Err(buffer.to());
                }
                Since::After(mark) if poll.every_change => kept.push((keys, mark)),
                Since::After(mark) if mark >= buffer.start_of(&keys) => {
                    buffered.push((keys, mark.min(buffer.to())));
                }
                since => unbuffered.push((keys, since)),
            }
        }
        let read = buffer.read(&buffered, poll.budget);
        Ok(Self { meta: Arc::clone(meta), span: span.clone(), buffered, read, unbuffered, kept })
    }
}

/// Returns the changes of a poll's keys without waiting for new ones.
pub(super) async fn step(kv: &Kv, handle: &Replica, poll: &Poll) -> Result<Step, Error> {
    // Read the closed timestamp first, so that the changes include everything up to it.
    let needs_closed =
        matches!(poll.purpose, Purpose::Read | Purpose::Moment) || poll.close == Close::Now;
    let reached = || handle.closed_timestamps.reached(handle.group.applied_position().0);
    let closed = needs_closed.then(reached).flatten();
    closed.iter().for_each(|closed| handle.group.rely_on_closed(closed.time));
    // Read the overlay before the buffer: a delta that has left the overlay is in the buffer by then.
    let deltas = local::new_deltas(kv, handle, poll)?;
    let plan = match handle.group.feed().read(|feed| Plan::new(feed, handle, poll)) {
        Some(Ok(plan)) => plan,
        Some(Err(applied)) => return Ok(Step::Behind(applied)),
        None => return Err(gone()),
    };
    if poll.pieces.first().is_none_or(|(first, _)| !plan.span.contains(first.start())) {
        return Err(moved());
    }
    if poll.every_change && !plan.meta.rules.keeps_changes {
        // A mark from before the range's switch would get a reset, as after a recovery.
        return Err(Error::new(Reason::ReplicaBehind, "the replica does not keep its changes yet"));
    }
    let applied = plan.meta.last_commit_ts.time;
    let closed = closed.map_or(applied, |closed| closed.time.max(applied));
    let (unlocked_to, passed) = match SnapshotLocks::of(handle, &plan.meta) {
        // The buffer gets the newer entries in a moment.
        SnapshotLocks::Unknown if needs_closed => return Ok(Step::Behind(applied)),
        SnapshotLocks::Known(locks) if poll.passes_stuck => {
            let (spans, now) = (Vec::from_iter(poll.spans()), kv.host.clock.estimate());
            let stuck = passed::list(&locks, poll.keyspace.1, &spans, now);
            (passed::unlocked_to(&locks, &spans, now), stuck)
        }
        locks => (locks.unlocked_to(poll.spans()).unwrap_or_default(), Vec::new()),
    };
    let mut polled = Polled {
        range: (plan.meta.id, plan.meta.epoch),
        span: plan.span.clone(),
        marks: Vec::new(),
        resets: Vec::new(),
        changes: Vec::new(),
        last_change: Default::default(),
        deps: Default::default(),
        hidden: Timestamp::ZERO,
        applied,
        closed: closed.min(unlocked_to),
        seen: poll.seen.clone(),
        has_all_deltas: deltas.is_none(),
        has_more: false,
        is_stalled: false,
        scanned: 0,
        passed,
        folds: deltas.is_some().then(|| Folds::new(&plan.meta.origins)),
        held: Vec::new(),
        details: Vec::new(),
    };
    match add_changes(kv, handle, poll, plan, deltas, &mut polled).await {
        Ok(()) => {}
        Err(NoRows::Held(keys)) => polled.hold_back(poll, keys),
        Err(NoRows::Failed(error)) => return Err(error),
    }
    Ok(Step::Done(Box::new(polled)))
}

/// Adds the changes from the buffer, the overlay and the base to a result, with their marks.
async fn add_changes(
    kv: &Kv,
    handle: &Replica,
    poll: &Poll,
    mut plan: Plan,
    deltas: Option<NewDeltas>,
    polled: &mut Polled,
) -> Result<(), NoRows> {
    match deltas {
        Some(deltas) => local::merge(kv, handle, poll, deltas, &mut plan, polled).await?,
        None => polled.changes = std::mem::take(&mut plan.read.changes),
    }
    let is_new = !poll.level.writes_through_log()
        || poll.pieces.iter().any(|(_, since)| matches!(since, Since::Now | Since::Past(_)));
    for (keys, mark) in plan.buffered {
        if is_new || mark < plan.read.up_to || InjectedBug::MarkIgnored.is_on() {
            polled.marks.push((keys, mark.max(plan.read.up_to)));
        }
    }
    polled.has_more |= plan.read.up_to < polled.applied;
    let (mut bytes, mut gaps) = (polled.changes.iter().map(|it| it.size()).sum(), Vec::new());
    if !plan.kept.is_empty() {
        polled.marks.extend(plan.kept.iter().filter(|_| is_new).cloned());
        (bytes, gaps) = Box::pin(kept::add_page(kv, handle, poll, plan.kept, polled)).await?;
        plan.unbuffered.extend(gaps.iter().map(|keys| (keys.clone(), Since::Start)));
    }
    match poll.budget {
        _ if plan.unbuffered.is_empty() => {}
        // One large entry and one large row together would not fit in a message.
        Budget::About(most) if bytes < most + (1 << 20) => {
            let first = polled.marks.len();
            scan(kv, handle, poll, plan.unbuffered, most, polled).await?;
            // An earlier watch may have reported these keys, so their changes since then would be a silent gap.
            if poll.every_change
                && poll.deleted_after.is_some_and(|began| polled.last_change.time > began)
            {
                (polled.resets, gaps) = (Vec::new(), vec![KeySpan::all()]);
            }
            for (scanned, _) in &polled.marks[first..] {
                polled.resets.extend(gaps.iter().filter_map(|gap| gap.intersection(scanned)));
            }
        }
        Budget::About(_) | Budget::AtMost(_) => polled.has_more = true,
    }
    let changed = polled.changes.iter().map(|change| change.commit_ts);
    polled.last_change = changed.fold(polled.last_change, Ord::max);
    Ok(())
}

/// Scans one page of the base. Its keys get the mark of the snapshot, and follow the buffer from there.
async fn scan(
    kv: &Kv,
    handle: &Replica,
    poll: &Poll,
    mut pieces: Vec<(KeySpan, Since)>,
    bytes_max: usize,
    polled: &mut Polled,
) -> Result<(), NoRows> {
    // The oldest marks come first. Otherwise a client that is too slow for the buffer would repeat its first page.
    pieces.sort_by_key(|(_, since)| *since);
    let spans: Vec<_> = pieces.iter().map(|(span, _)| span.clone()).collect();
    let (span, replica, deleted_after) = (polled.span.clone(), handle.clone(), poll.deleted_after);
    let read = move |reader: &Reader<'_>| {
        let locks = SnapshotLocks::of(&replica, reader.meta());
        if reader.meta().span != span && !InjectedBug::MarkPastSplit.is_on() {
            return Err(moved());
        }
        let mut page = ChangePage::default();
        for (keys, since) in &pieces {
            let added = match deleted_after.filter(|_| *since == Since::Start) {
                _ if page.is_full(bytes_max) => break,
                Some(mark) => reader.existing_or_deleted_since(keys, mark, &mut page, bytes_max),
                None => reader.changed_since(keys, *since, &mut page, bytes_max),
            };
            added.map_err(internal)?;
        }
        Ok((page, reader.meta().last_commit_ts.time, reader.unfolded(), locks))
    };
    // Long scans use the engine's threads even if they would hit the cache.
    let is_short = matches!(poll.purpose, Purpose::Read | Purpose::Moment);
    let (page, mark, merged, locks) = rows::read(kv, handle, poll, &spans, is_short, read).await?;
    if is_short && poll.pieces.iter().all(|(_, since)| *since == Since::Start) {
        // All rows come from the snapshot, which may be newer than the buffer.
        let unlocked_to = locks.unlocked_to(poll.spans()).unwrap_or_default();
        polled.closed = polled.closed.max(mark.min(unlocked_to));
    }
    polled.folds.iter_mut().for_each(|folds| folds.show(&merged));
    polled.has_more |= page.scanned != spans;
    // The buffer reaches the snapshot's entry a moment later.
    polled.has_more |= !is_short && mark > polled.applied;
    polled.marks.extend(page.scanned.into_iter().map(|keys| (keys, mark)));
    polled.changes.extend(page.changes);
    polled.deps.join(&page.deps);
    polled.hidden = polled.hidden.max(page.hidden);
    (polled.resets, polled.last_change, polled.scanned) =
        (page.resets, page.last_change, page.work.max(1));
    Ok(())
}

pub(super) fn moved() -> Error {
    Error::new(Reason::RangeMoved, "the range has split")
}
