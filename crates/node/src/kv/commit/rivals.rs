//! Refuses a transaction that cannot commit, before it locks any key.
//!
//! Under contention, most attempts have read a row that has changed since. In the logs, each of them would lock its keys
//! in the other ranges until its abort, and so fail further attempts.
//!
//! | step | reason |
//! | --- | --- |
//! | 1. A replica on this node has a later row than a condition, and no vote of the transaction. | Any later vote is a no. With a vote, the row may be this transaction's own. |
//! | 2. Another transaction of this node has read the same row, and writes it too. This one waits once, holding nothing. | At most one of them can commit. |
//! | 3. If that one has committed, this one is refused. Otherwise step 1 is repeated. | |
//!
//! A refusal says that no attempt has committed. A recreated keyspace knows nothing of an earlier attempt, so all this
//! applies only to transactions in one keyspace.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use latitude_range::{Condition, Precondition};
use latitude_types::{Dependencies, Key, KeyspaceId, OperationId, Timestamp};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use super::message::replica_of;
use super::request::Commit;
use crate::kv::Kv;
use crate::kv::disk::read_cached;
use crate::kv::serve::internal;

/// The longest wait for a rival. After that, the leaders' queues find out whether it is stuck.
const WAIT_MAX: Duration = Duration::from_millis(500);

/// A row as a transaction has read it: its key, and the time of its last change.
type ReadRow = (KeyspaceId, Key, Timestamp);
/// Gets the dependencies of a transaction's commit. It closes after the reply.
type Committed = watch::Receiver<Option<Dependencies>>;

/// The rows that this node's running transactions have read, and will write.
#[derive(Default)]
pub(super) struct Rivals(Mutex<BTreeMap<ReadRow, (OperationId, Committed)>>);

/// The entries of one transaction, until it is dropped.
pub(super) struct Claim<'a> {
    rivals: &'a Rivals,
    rows: Vec<ReadRow>,
    committed: watch::Sender<Option<Dependencies>>,
}

/// A condition that can never hold again.
pub(super) struct Refuted {
    pub(super) index: u32,
    /// A session with these dependencies sees the change.
    pub(super) deps: Dependencies,
}

/// Runs the steps for a transaction over several ranges.
pub(super) async fn check<'a>(
    kv: &'a Kv,
    commit: &Commit,
    id: OperationId,
    give_up: Instant,
) -> Result<Option<Claim<'a>>, Refuted> {
    if !commit.has_one_keyspace() {
        return Ok(None);
    }
    check_rows(kv, commit, id)?;
    let (rivals, rows) = (&kv.transactions.rivals, rows_to_replace(commit));
    if let Some((index, mut committed)) = rivals.find(&rows, id) {
        let now = Instant::now();
        let until = now + WAIT_MAX.min(give_up.saturating_duration_since(now) / 4);
        drop(timeout_at(until, committed.changed()).await);
        if let Some(deps) = committed.borrow().clone() {
            return Err(Refuted { index, deps });
        }
        check_rows(kv, commit, id)?;
    }
    Ok((!rows.is_empty()).then(|| rivals.claim(rows, id)))
}

/// Step 1. It reads only cached rows, and takes a snapshot only to confirm one.
fn check_rows(kv: &Kv, commit: &Commit, id: OperationId) -> Result<(), Refuted> {
    for (index, (keyspace, condition)) in (0..).zip(&commit.conditions) {
        if kv.seems_outdated(keyspace.id, keyspace.value_type, condition)
            && let Some(deps) =
                refute(kv, keyspace.id, condition, (&id, commit.request.fingerprint))
        {
            return Err(Refuted { index, deps });
        }
    }
    Ok(())
}

fn refute(
    kv: &Kv,
    keyspace: KeyspaceId,
    condition: &Condition,
    transaction: (&OperationId, Option<u64>),
) -> Option<Dependencies> {
    let handle = replica_of(kv, keyspace, &condition.key)?;
    let read = read_cached(|pass| {
        let base = handle.group.base(None).decoding(pass.decoder);
        let reader = base.reader().map_err(internal)?;
        let row = reader.refuting_row(condition, transaction).map_err(internal)?;
        Ok(row.map(|mut row| {
            row.deps.add_log(handle.id(), reader.meta().epoch, row.commit_ts);
            row.deps
        }))
    });
    read.ok()?.ok()?
}

/// The rows that a transaction writes if they are unchanged, each with the index of its condition.
fn rows_to_replace(commit: &Commit) -> Vec<(u32, ReadRow)> {
    let written: BTreeSet<_> = commit.writes.iter().map(|(_, write)| &write.key).collect();
    let rows = (0..).zip(&commit.conditions).filter_map(|(index, (keyspace, condition))| {
        let Condition { key, expected: Precondition::Changed(time) } = condition else {
            return None;
        };
        written.contains(key).then(|| (index, (keyspace.id, key.clone(), *time)))
    });
    rows.collect()
}

impl Rivals {
    fn find(&self, rows: &[(u32, ReadRow)], id: OperationId) -> Option<(u32, Committed)> {
        let claims = self.0.lock();
        rows.iter().find_map(|(index, row)| {
            let (_, committed) = claims.get(row).filter(|(holder, _)| *holder != id)?;
            Some((*index, committed.clone()))
        })
    }

    /// Claims the rows that no other transaction has claimed.
    fn claim(&self, rows: Vec<(u32, ReadRow)>, id: OperationId) -> Claim<'_> {
        let (mut claims, (committed, receiver)) = (self.0.lock(), watch::channel(None));
        let mut own = Vec::new();
        for (_, row) in rows {
            if let Entry::Vacant(free) = claims.entry(row.clone()) {
                free.insert((id, receiver.clone()));
                own.push(row);
            }
        }
        Claim { rivals: self, rows: own, committed }
    }
}

impl Claim<'_> {
    /// Refuses the transactions that wait for this one.
    pub(super) fn commit(self, deps: Dependencies) {
        self.committed.send_replace(Some(deps));
    }
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        let mut claims = self.rivals.0.lock();
        self.rows.iter().for_each(|row| drop(claims.remove(row)));
    }
}
