//! The work of a range's leader for a purge.

use std::sync::Arc;
use std::time::Duration;

use latitude_consensus::{Hints, Work as Background};
use latitude_range::{Body, OriginState, Purge, PurgePlan, Reader, Refusal};
use latitude_storage::{Column, Lane, Tier, key, offload};
use latitude_types::{Error, KeySpan, OPERATION_ID_LIFETIME, OriginTimestamps, RangeId, Timestamp};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::waiting;
use crate::kv::Kv;
use crate::kv::holds::Hold;
use crate::kv::serve::internal;
use crate::replica::errors::not_leader;
use crate::replica::handle::Replica;
use crate::streams::sweeper::PACE;

/// A leader reports its progress after this time, so that a failure repeats little work.
const SWEEP_TIME: Duration = Duration::from_secs(2);
/// It has this long for its first page. Without progress, the next round would pass the same tombstones of the store.
const FIRST_PAGE_TIME: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Work {
    Settle,
    Sweep,
    ForgetBounds,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Request {
    pub(super) work: Work,
    /// The time of the step.
    pub(super) time: Timestamp,
    /// The remaining keys. The leader ignores those outside its range.
    pub(super) span: KeySpan,
    pub(super) holds: Vec<Hold>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Progress {
    /// The keys that need no further work.
    pub(super) done: Option<KeySpan>,
    /// Why the next key does.
    pub(super) obstacles: Vec<String>,
}

impl Progress {
    pub(super) fn blocked(obstacle: String) -> Self {
        Self { done: None, obstacles: vec![obstacle] }
    }

    fn of_whole(handle: &Replica) -> Self {
        Self { done: Some(handle.group.span()), obstacles: Vec::new() }
    }
}

pub(crate) async fn serve(kv: &Kv, range: RangeId, request: Request) -> Result<Progress, Error> {
    let handle = kv.replicas.get(range).ok_or_else(|| not_leader(range, None))?;
    // From here on the base has every entry up to the step's time.
    kv.host.clock.merge(request.time).await?;
    handle.closes.call().await?;
    check_unfrozen(&handle)?;
    match request.work {
        Work::Settle => settle(kv, &handle, request.time).await,
        Work::Sweep => sweep(kv, &handle, &request).await,
        Work::ForgetBounds => forget_bounds(kv, &handle, &request).await,
    }
}

/// Turns every deletion up to `time` into a row of the base. The order matters: each kind of write can cause the next.
async fn settle(kv: &Kv, handle: &Replica, time: Timestamp) -> Result<Progress, Error> {
    // A transaction is acknowledged at its votes, before any range has applied its writes.
    if super::store::has_record(handle, time) {
        return Err(waiting("a transaction is open (see `latitude admin transactions`)"));
    }
    fold(kv, handle, time).await?;
    // The expiry task removes due keys and hidden lives, and each has a hint until then.
    let has_due_keys = read(kv, handle, move |base| {
        let hints = key::node::expiries_from(Timestamp::ZERO).scan();
        let first = base.view().scan(Column::Node, hints).next().transpose();
        let first = first.map_err(|error| internal(error.into()))?;
        let first = first.and_then(|(hint, _)| key::node::decode_expiry(&hint));
        Ok(first.is_some_and(|(due, ..)| due <= time)
            || Hints::are_missing(base.view(), base.meta()).unwrap_or(true))
    });
    match has_due_keys.await? {
        true => Ok(Progress::blocked(format!(
            "{} has keys that are about to expire",
            kv.cluster.node()?
        ))),
        false => Ok(Progress::of_whole(handle)),
    }
}

/// Folds all origins up to `time`.
async fn fold(kv: &Kv, handle: &Replica, time: Timestamp) -> Result<(), Error> {
    let behind = || {
        let origins = Arc::clone(&handle.group.origins().borrow());
        let behind =
            origins.iter().filter(|it| it.state != OriginState::Sealed && it.folded < time);
        Vec::from_iter(behind.map(|origin| (origin.node, origin.state)))
    };
    let mut must_fold = OriginTimestamps::default();
    for (node, state) in behind() {
        if state == OriginState::Lost || !kv.cluster.is_live(node) {
            return Err(waiting(format!("{node} may have local writes that are not in the log")));
        }
        must_fold.advance(node, time);
    }
    if must_fold == OriginTimestamps::default() {
        return Ok(());
    }
    kv.streams.propose_fold(handle.id(), must_fold).await?;
    handle.closes.call().await?;
    let unfolded =
        |(node, _)| waiting(format!("the local writes of {node} are not in the log yet"));
    behind().pop().map(unfolded).map_or(Ok(()), Err)
}

/// Purges page after page. Only a scan that finds nothing proves a page clean, because an entry may scan less than its plan.
async fn sweep(kv: &Kv, handle: &Replica, request: &Request) -> Result<Progress, Error> {
    let (began, holds) = (Instant::now(), intact_holds(kv, handle, request).await?);
    let mut purge = entry(request, &holds);
    let (mut done, mut folded) = (None, Timestamp::ZERO);
    while began.elapsed() < if done.is_some() { SWEEP_TIME } else { FIRST_PAGE_TIME } {
        let (now, planned) = (kv.host.clock.now().await?, purge.clone());
        let plan = read(kv, handle, move |base| {
            Ok((base.plan_purge(now, &planned).map_err(internal)?, base.meta().span.clone()))
        });
        let (plan, range): (PurgePlan, KeySpan) = plan.await?;
        kv.replicas.shared.background().spend(Background::Sweep, plan.cost()).await;
        let page_end = plan.next.as_ref().map(|key| key.as_bytes()).or(purge.span.end());
        let page_end = page_end.map(<[u8]>::to_vec);
        if plan.has_changes() {
            // The next scan must end here. Otherwise it finds new changes, the start never advances, and each scan
            // passes the store's tombstones of all earlier pages. The page is empty if one key has more rows than fit.
            if let Some(page) = KeySpan::new(purge.span.start(), page_end.as_deref()) {
                purge.span = page;
            }
            propose(handle, &purge).await?;
        } else if let Some(due) = plan.due.filter(|due| (folded.next()..=now).contains(due)) {
            fold(kv, handle, now).await?;
            folded = now.max(due);
        } else if plan.due.is_some() || plan.held.is_some() {
            let mut obstacles = obstacles_of(&holds, plan.held.unwrap_or_default());
            obstacles.extend(plan.due.map(|_| recent_deletions(request.time, now)));
            return Ok(Progress { done, obstacles });
        } else {
            let clean = KeySpan::new(request.span.start(), page_end.as_deref());
            done = clean.and_then(|it| it.intersection(&range));
            match page_end.and_then(|end| KeySpan::new(&end, request.span.end())) {
                Some(rest) => purge.span = rest,
                None => break,
            }
        }
        sleep(PACE).await;
    }
    Ok(Progress { done, obstacles: Vec::new() })
}

/// Every purge entry has this effect, but a sweep proposes none in a range without deleted rows. The entry also advances
/// the position of an idle consumer.
async fn forget_bounds(kv: &Kv, handle: &Replica, request: &Request) -> Result<Progress, Error> {
    let (time, holds) = (request.time, intact_holds(kv, handle, request).await?);
    propose(handle, &entry(request, &holds)).await?;
    let whole = Progress::of_whole(handle);
    let has_bounds = read(kv, handle, move |base| base.has_former_bounds(time).map_err(internal));
    match has_bounds.await? {
        false => Ok(whole),
        true => Ok(Progress { done: None, obstacles: obstacles_of(&holds, time) }),
    }
}

fn entry(request: &Request, holds: &[Hold]) -> Purge {
    let held_after = holds.iter().map(|hold| hold.mark).fold(Timestamp::MAX, Timestamp::min);
    Purge { span: request.span.clone(), up_to: request.time, held_after }
}

/// A position from before a dropped tombstone gets a reset anyway, so it holds nothing.
async fn intact_holds(kv: &Kv, handle: &Replica, request: &Request) -> Result<Vec<Hold>, Error> {
    let mut holds = request.holds.clone();
    let intact = read(kv, handle, move |base| {
        holds.retain(|hold| base.has_deletions_after(&hold.span, hold.mark).unwrap_or(true));
        Ok(holds)
    });
    intact.await
}

/// Names the holders that have not read the change at `time`.
fn obstacles_of(holds: &[Hold], time: Timestamp) -> Vec<String> {
    holds.iter().filter(|hold| hold.mark < time).map(Hold::obstacle).collect()
}

/// The same sentence in all ranges, so that the operator reads it once.
fn recent_deletions(step: Timestamp, now: Timestamp) -> String {
    let end = step.plus_ms(OPERATION_ID_LIFETIME.as_millis() as u64);
    let minutes = end.ms().saturating_sub(now.ms()).div_ceil(60_000).max(1);
    format!("recent deletions stay for up to {minutes} more min, so that no retry can undo them")
}

/// Returns once the entry has had its effect here.
async fn propose(handle: &Replica, purge: &Purge) -> Result<(), Error> {
    let merging = handle.group.merging();
    handle.proposer.propose_entry(Body::Purge(purge.clone())).await?;
    match handle.group.merging() == merging {
        true => check_unfrozen(handle),
        false => Err(Refusal::Frozen.into_error()),
    }
}

/// A frozen base ignores entries.
fn check_unfrozen(handle: &Replica) -> Result<(), Error> {
    handle.group.freeze().map_or(Ok(()), |_| Err(Refusal::Frozen.into_error()))
}

async fn read<T: Send + 'static>(
    kv: &Kv,
    handle: &Replica,
    read: impl FnOnce(&Reader<'_>) -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let (range, store) = (handle.id(), Arc::clone(&kv.host.engine));
    let job = move || read(&Reader::new(range, &*store.snapshot_in(Tier::Bulk)).map_err(internal)?);
    offload(&*kv.host.engine, Lane::Background, job).await
}
