//! Merges two neighbours into a new range. The leader of the left one drives the steps. See `docs/internals/merges.md`.
//!
//! ```text
//!   reserve ─▶ lead both, drain ─▶ fold, Freeze ─▶ all members confirm ─▶ Merge ─▶ each member's birth ─▶ record
//!      └───────────────┴────────────────┴─────────────────┴─ a failure ─▶ `abandon`: Cancel, Cancel, release
//! ```
//!
//! The `Merge` entry decides. A driver that fails before it only returns, because [`abandon`] ends each attempt that has no
//! driver. After it, the members finish the merge like a split.

pub(super) mod abandon;
pub(super) mod confirm;

use std::time::Duration;

use futures::future::{try_join, try_join_all};
use latitude_directory::{Counter, Directory, Homes, RELEASE_0_7_LEVEL, RangeRecord, key};
use latitude_placement::plan::Pair;
use latitude_range::{Body, Freeze, Merging, Range};
use latitude_storage::{Lane, offload};
use latitude_types::{Error, NodeId, RangeId, Reason};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout, timeout_at};

pub(crate) use self::abandon::run;
use super::messages::{self, Message};
use super::{controller, split};
use crate::host::events::EventKind;
use crate::kv::Kv;
use crate::kv::deadlines::Wait;
use crate::kv::meta::{self, WRITE_WITHIN};
use crate::replica::errors::not_leader;
use crate::replica::handle::Replica;

/// The longest time for which Prepares are held back, until the open transactions have ended.
const DRAIN_MAX: Duration = Duration::from_secs(1);
/// The longest time from the freeze to the decision. Log writes wait meanwhile.
const CONFIRM: Wait = Wait { fixed: Duration::from_millis(500), round_trips: 3 };
/// The time limit of a whole attempt.
const ATTEMPT_MAX: Duration = WRITE_WITHIN.saturating_mul(2);
/// The pause before a range without a leader is tried again.
const ELECTION_PAUSE: Duration = Duration::from_millis(50);

/// The ranges of one attempt.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct Attempt {
    left: RangeId,
    right: RangeId,
    into: RangeId,
}

/// Why the cluster cannot merge ranges at all. `None` if it can.
pub(crate) fn why_unavailable(directory: &Directory) -> Option<&'static str> {
    (directory.enabled_level() < RELEASE_0_7_LEVEL)
        .then_some("merges need `latitude admin upgrade finish`")
}

/// Merges pairs that share no range, all at once and from any node. Returns the new range of each, or its error.
pub(crate) async fn merge_all(
    kv: &Kv,
    pairs: &[Pair],
) -> Result<Vec<Result<RangeId, Error>>, Error> {
    // The marker starts the task that finishes interrupted splits and merges.
    split::mark_first(kv).await?;
    let deadline = Instant::now() + WRITE_WITHIN;
    let first = meta::allocate(kv, Counter::Range, pairs.len() as u64, deadline).await?;
    let merge = async |(id, &Pair { left, right, .. }): (u64, &Pair)| {
        let attempt = Attempt { left, right, into: RangeId(id) };
        let driven = messages::to_leader::<()>(kv, left, Message::Drive(attempt));
        timeout(ATTEMPT_MAX, Box::pin(driven))
            .await
            .unwrap_or_else(|_| Err(attempt.timed_out()))?;
        Ok(attempt.into)
    };
    let results = futures::future::join_all((first..).zip(pairs).map(merge)).await;
    kv.cluster.catalog.request_refresh();
    Ok(results)
}

/// Makes one attempt. This node must lead the left range.
pub(super) async fn drive(kv: &Kv, attempt: Attempt) -> Result<(), Error> {
    let Attempt { left, right, into } = attempt;
    let missing = || attempt.refused("a replica is not open on their leader");
    let halves = [
        kv.replicas.get(left).ok_or_else(|| not_leader(left, None))?,
        kv.replicas.get(right).ok_or_else(missing)?,
    ];
    if !halves[0].leads() {
        return Err(not_leader(left, halves[0].group.leadership().leader));
    }
    let _driving = kv.replicas.merges.drive(into);
    let steps = async {
        let freezes = reserve(kv, attempt, &halves).await?;
        lead_right(kv, attempt, &halves[1]).await?;
        let _held = drain(kv, attempt, &halves).await?;
        freeze_and_confirm(kv, attempt, &halves, freezes).await?;
        decide(kv, attempt, &halves[0]).await?;
        tracing::info!(%left, %right, %into, "two ranges have merged");
        kv.host.metrics.merges.inc();
        kv.host
            .record_event(EventKind::Merge, format!("{left} and {right} have merged into {into}"));
        kv.replicas.registry.wait_for(|| kv.replicas.get(into)).await;
        split::write_record(kv, into).await?;
        kv.cluster.catalog.wait_for(|directory| directory.has_ended(left).then_some(())).await;
        Ok(())
    };
    timeout(WRITE_WITHIN, Box::pin(steps)).await.unwrap_or_else(|_| Err(attempt.timed_out()))
}

/// Step 1: puts the attempt into both records, so that neither range moves or splits. Returns their `Freeze` entries.
///
/// The homes are a condition, because a new home needs the bound that the merge would remove.
async fn reserve(kv: &Kv, attempt: Attempt, halves: &[Replica; 2]) -> Result<[Freeze; 2], Error> {
    let Attempt { left, right, into } = attempt;
    // The requester may have a newer directory.
    let knows_both = |directory: &Directory| {
        [left, right].iter().all(|range| directory.lineage(*range).is_some()).then_some(())
    };
    kv.cluster.catalog.wait_for(knows_both).await;
    let directory = kv.cluster.catalog.current();
    let records = check_records(&directory, attempt)?;
    let (mut conditions, mut writes, mut states) = (Vec::new(), Vec::new(), Vec::new());
    for (record, handle) in records.into_iter().zip(halves) {
        // Read first: the entry has no effect if the configuration changes after this.
        states.push((record.epoch, handle.group.configuration().borrow().at()));
        check_replica(kv, attempt, record, handle)?;
        let reserved = record.reserve(into).map_err(|error| attempt.refused(&error.to_string()))?;
        conditions.push((key::range(record.id), directory.stored(record)));
        writes.push((key::range(record.id), directory.row_of(&reserved)));
    }
    let keyspace = records[0].keyspace;
    conditions.push((key::homes(keyspace), directory.homes_row(keyspace).map(Homes::encode)));
    if !meta::transact(kv, conditions, writes, Instant::now() + WRITE_WITHIN).await? {
        return Err(attempt.refused("a record has just changed"));
    }
    let has_reservation = |directory: &Directory| {
        directory
            .range(left)
            .filter(|record| record.merging() == Some(into))
            .map(|_| directory.version())
    };
    let directory_version = kv.cluster.catalog.wait_for(has_reservation).await;
    Ok([states[0], states[1]].map(|(epoch, members_at)| Freeze {
        into,
        left,
        right,
        epoch,
        members_at,
        directory_version,
    }))
}

fn check_records(directory: &Directory, attempt: Attempt) -> Result<[&RangeRecord; 2], Error> {
    let left = directory.range(attempt.left).map(|left| &**left);
    let right =
        left.and_then(|left| directory.next_range(left)).filter(|next| next.id == attempt.right);
    let (left, right) =
        left.zip(right).ok_or_else(|| attempt.refused("they are no neighbours any more"))?;
    let obstacle = if directory.home_of(left) != directory.home_of(right) {
        Some("a home begins or ends between them")
    } else if !left.is_placed_like(right) {
        Some("they are on different nodes")
    } else {
        why_unavailable(directory)
    };
    obstacle.map_or(Ok([left, right]), |why| Err(attempt.refused(why)))
}

/// Finds the obstacles that would otherwise cancel the attempt while log writes wait.
fn check_replica(
    kv: &Kv,
    attempt: Attempt,
    record: &RangeRecord,
    handle: &Replica,
) -> Result<(), Error> {
    let (range, own) = (record.id, handle.group.replica());
    if handle.group.epoch() != record.epoch || !controller::is_at_rest(record, handle) {
        return Err(attempt.refused(&format!("{range} has just split, or is moving a replica")));
    }
    let status = handle.group.status();
    for member in record.replicas().filter(|member| *member != own) {
        if !kv.cluster.is_live(member.node) {
            return Err(attempt.refused(&format!("{} is unreachable", member.node)));
        }
        if handle.leads() && !handle.group.has_log(&status, member) {
            return Err(attempt.refused(&format!("{} is behind the log of {range}", member.node)));
        }
    }
    let is_active = |node: NodeId| {
        let is_it = |origin: &latitude_range::Origin| {
            origin.node == node && origin.state == latitude_range::OriginState::Active
        };
        handle.group.origins().borrow().iter().any(is_it)
    };
    match record.replicas().find(|member| handle.has_streams() && !is_active(member.node)) {
        Some(member) => Err(attempt.refused(&format!(
            "{} is not an active origin of {range} (see `latitude admin origins`)",
            member.node
        ))),
        None => Ok(()),
    }
}

/// Step 2: takes the leadership of the right range, so that one node can fold both to the same timestamps.
async fn lead_right(kv: &Kv, attempt: Attempt, right: &Replica) -> Result<(), Error> {
    let (own, until) =
        (kv.cluster.node()?, Instant::now() + 2 * right.group.settings().election_timeout_max);
    let transferred = async {
        loop {
            let seen = right.group.leadership();
            if seen.token.is_some() {
                // This waits for the first round of the leadership.
                return right.close().await.map(drop);
            }
            match messages::to_leader::<()>(
                kv,
                attempt.right,
                Message::HandOver(attempt.right, own),
            )
            .await
            {
                Ok(()) => drop(right.group.leadership_changed(&seen).await),
                Err(_) => sleep(ELECTION_PAUSE).await,
            }
        }
    };
    let late = |_| Err(attempt.refused("the leader of the second one did not hand it over"));
    timeout_at(until, transferred).await.unwrap_or_else(late)
}

/// Step 3: holds back new Prepares, and waits until neither range has the record of a transaction.
async fn drain(
    kv: &Kv,
    attempt: Attempt,
    halves: &[Replica; 2],
) -> Result<[impl Send + use<>; 2], Error> {
    let since = kv.host.clock.now().await?;
    let held = halves.each_ref().map(|half| half.hold_prepares(since));
    let has_records = |half: &&Replica| half.group.locks().borrow().records().next().is_some();
    let drained = async {
        while let Some(half) = halves.iter().find(has_records) {
            let mut locks = half.group.locks();
            if locks.wait_for(|locks| locks.records().next().is_none()).await.is_err() {
                return;
            }
        }
    };
    let open = |_| attempt.refused("a transaction stays open (see `latitude admin transactions`)");
    timeout(DRAIN_MAX, drained).await.map_err(open)?;
    Ok(held)
}

/// Steps 4 and 5: folds both ranges to the same timestamps, freezes them, and waits until every member has that on its disk.
///
/// A member that lacked a frozen base could not make the merged one.
async fn freeze_and_confirm(
    kv: &Kv,
    attempt: Attempt,
    halves: &[Replica; 2],
    freezes: [Freeze; 2],
) -> Result<(), Error> {
    let limit = CONFIRM.duration(&kv.cluster.peers);
    let queue = |at: usize, segments: Vec<_>| {
        let proposer = &halves[at].proposer;
        if !segments.is_empty() {
            // If it fails, the bases cannot be joined.
            drop(proposer.fold(segments));
        }
        proposer.propose_entry(Body::Freeze(freezes[at]))
    };
    let frozen = kv.streams.fold_equally(halves, queue).map_err(|why| attempt.refused(why))?;
    let members = halves[0].group.configuration().borrow().members();
    let confirmed = members
        .into_iter()
        .map(|member| messages::send::<()>(kv, member.node, Message::Confirm(attempt, limit)));
    let late = |_| attempt.refused("a replica did not confirm in time");
    timeout(limit, try_join(try_join_all(frozen), try_join_all(confirmed)))
        .await
        .map_err(late)?
        .map(drop)
}

/// Step 6: checks that every member will be able to join the two bases, and decides.
async fn decide(kv: &Kv, attempt: Attempt, left: &Replica) -> Result<(), Error> {
    let engine = std::sync::Arc::clone(&kv.host.engine);
    let join = move || Range::join(attempt.left, attempt.right, &*engine.snapshot()).map(drop);
    let joined = offload(&*kv.host.engine, Lane::Foreground, join).await;
    joined.map_err(|error| attempt.refused(&error.to_string()))?;
    // The birth may stop the replica before it replies.
    let proposed = left.proposer.propose_entry(Body::Merge(attempt.into)).await;
    let is_decided = matches!(left.group.merging(), Some(Merging::Decided(_)));
    if is_decided || left.was_replaced(&kv.replicas).await {
        return Ok(());
    }
    proposed.and(Err(attempt.refused("another leader has cancelled the attempt")))
}

impl Attempt {
    fn refused(self, why: &str) -> Error {
        let message = format!("{} and {} cannot merge now: {why}", self.left, self.right);
        Error::new(Reason::RangeFrozen, message).retry_after(Duration::from_millis(100))
    }

    fn timed_out(self) -> Error {
        let message =
            format!("the merge of {} and {} timed out: it is safe to retry", self.left, self.right);
        Error::unknown(Reason::DeadlineExceeded, message)
    }
}
