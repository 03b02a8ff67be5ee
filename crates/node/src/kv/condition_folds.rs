//! Lets a condition on existence or value see the local writes of the node that receives it, whichever session has
//! made them (contract 1.2 rule 5).
//!
//! Before it routes the write, the node has the leader queue a fold. That fold is optional. Neither the log entry nor the
//! token names it, so it cannot fail the write. A request without a session needs none: see [`super::own_writes`].

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use latitude_range::{Condition, Expected, Op, Precondition};
use latitude_types::{Key, KeyspaceId, OriginTimestamps, RangeId, Timestamp};
use tokio::time::{Instant, sleep, timeout_at};

use super::commit::request::Commit;
use super::request::Request;
use super::{Kv, own_writes, quorum};
use crate::host::stages::Stage;

/// The longest wait. It leaves time for the session's own folds, and for the locks on the write's keys.
const WAIT_MAX: Duration = own_writes::WAIT_MAX.checked_div(2).unwrap();
/// The wait takes at most one part in this many of the request's time.
const TIMEOUT_DIVISOR: u32 = 4;
/// How often a waiting write checks whether a fold, a lock or a split has changed the folds that it needs.
const CHECK_EVERY: Duration = Duration::from_millis(10);

/// For each range, the origin timestamp up to which this node's stream should be folded.
type Needed = BTreeMap<RangeId, Timestamp>;

/// The wait before a write in one range. `None` if it needs no fold.
pub(super) fn before_write<'a>(
    kv: &'a Kv,
    request: &'a Request,
    keyspace: KeyspaceId,
    started: Instant,
) -> Option<BoxFuture<'a, ()>> {
    let (key, op, _) = request.operation.as_write()?;
    let keys = match op {
        Op::CompareAndSet { expected: Expected::Absent | Expected::Value(_), .. }
        | Op::AddWithin { .. } => vec![(keyspace, key)],
        Op::Touch(_) if request.plan.level.writes_through_log() => vec![(keyspace, key)],
        Op::Transact => {
            let conditions = request.operation.transaction()?.conditions.iter();
            conditions.filter(|of| is_on_content(of)).map(|of| (keyspace, &of.key)).collect()
        }
        _ => return None,
    };
    fold_keys(kv, request, keys, started)
}

/// The wait before a transaction on any keys. `None` if it needs no fold.
pub(super) fn before_commit<'a>(
    kv: &'a Kv,
    commit: &'a Commit,
    started: Instant,
) -> Option<BoxFuture<'a, ()>> {
    let on_content = commit.conditions.iter().filter(|(_, condition)| is_on_content(condition));
    let mut keys: Vec<_> = on_content.map(|(keyspace, of)| (keyspace.id, &of.key)).collect();
    // A counter may receive adds all the time. Their folds would fail the other conditions of every attempt.
    if keys.len() == commit.conditions.len() {
        let bounded = commit.writes.iter().filter(|(_, of)| matches!(of.op, Op::AddWithin { .. }));
        keys.extend(bounded.map(|(keyspace, of)| (keyspace.id, &of.key)));
    }
    fold_keys(kv, &commit.request, keys, started)
}

/// The other conditions compare with an earlier read of the base, so a fold could only fail them.
fn is_on_content(condition: &Condition) -> bool {
    match condition.expected {
        Precondition::Exists(_) | Precondition::Value(_) => true,
        Precondition::Version(_) | Precondition::Changed(_) | Precondition::Unchanged { .. } => {
            false
        }
    }
}

/// Boxed, so that the futures of other requests stay small.
fn fold_keys<'a>(
    kv: &'a Kv,
    request: &Request,
    keys: Vec<(KeyspaceId, &'a Key)>,
    started: Instant,
) -> Option<BoxFuture<'a, ()>> {
    if keys.is_empty() {
        return None;
    }
    // The write itself requires the session's folds, without an extra round trip.
    let required = request.session.as_ref()?.own().of(kv.cluster.node().ok()?);
    // Later local writes are concurrent, and must not prolong the wait.
    let acknowledged = kv.streams.last_own_write();
    let find_needed = move || kv.streams.own_foldable(&keys, required, acknowledged);
    let needed = Some(find_needed()).filter(|needed| !needed.is_empty())?;
    let share = request.deadline.saturating_duration_since(started) / TIMEOUT_DIVISOR;
    let until = started + share.min(WAIT_MAX);
    Some(Box::pin(async move {
        let _waiting = Stage::Dependency.begin();
        let _ = timeout_at(until, wait_for_folds(kv, needed, find_needed)).await;
    }))
}

/// Returns once each needed fold is queued, applied or stopped by a lock.
async fn wait_for_folds(kv: &Kv, mut needed: Needed, find_needed: impl Fn() -> Needed) {
    while !needed.is_empty() {
        let requests = join_all(needed.iter().map(|(range, last)| request_fold(kv, *range, *last)));
        let changed = async {
            loop {
                sleep(CHECK_EVERY).await;
                let now = find_needed();
                if now != needed {
                    return now;
                }
            }
        };
        // After a failed request, only `changed` is left. It sees the fold that the next leader proposes by itself.
        let now = tokio::select! {
            biased;
            true = async { requests.await.into_iter().all(|is_done| is_done) } => return,
            now = changed => now,
        };
        needed = now;
    }
}

/// Has the leader queue a fold ahead of all later writes. Returns `false` if the write should still wait for the fold.
async fn request_fold(kv: &Kv, range: RangeId, last: Timestamp) -> bool {
    let Some(handle) = kv.replicas.get(range) else { return true };
    if quorum::missing(&kv.cluster, &handle).is_some() {
        return true;
    }
    let (own, mut up_to) = (handle.group.replica().node, OriginTimestamps::default());
    up_to.advance(own, last);
    match handle.group.leadership().leader.map(|leader| leader.node) {
        Some(leader) if leader == own => kv.streams.propose_fold(range, up_to).await.is_ok(),
        Some(leader) => {
            kv.streams.mark_awaited();
            kv.cluster.peers.fold(leader, range, &up_to).await.is_ok()
        }
        None => false,
    }
}
