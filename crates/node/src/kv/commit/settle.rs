//! Ends a transaction without its coordinator: sends Ask to all its ranges, then Finish and Forget.
//!
//! That is safe at any time, and on several nodes at once. It aborts only a transaction that lacks a vote or a keyspace,
//! or a read-only one with a range that does not reply.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use latitude_directory::Directory;
use latitude_range::{Outcome, Record};
use latitude_types::{Dependencies, KeyspaceId, Level, RangeId};

use super::message::Header;
use super::round::{Phase, Reach, Round};
use crate::kv::Kv;

/// Starts one attempt to settle a transaction, unless this node is making one.
pub(crate) fn start(kv: &Kv, record: &Arc<Record>) {
    if !kv.transactions.settling.lock().insert(record.id) {
        return;
    }
    let (tasks, kv, record) = (&kv.host.tasks, kv.clone(), Arc::clone(record));
    tasks.spawn("settle transaction", async move {
        let awaited = Box::pin(settle(&kv, &record)).await;
        if awaited.is_empty() {
            kv.host.metrics.settled_transactions.inc();
        } else {
            tracing::debug!(id = %record.id, ?awaited, "cannot settle a transaction");
        }
        kv.transactions.awaited.lock().insert(record.id, awaited);
        kv.transactions.settling.lock().remove(&record.id);
    });
}

/// Returns the ranges that have failed, with their errors.
async fn settle(kv: &Kv, record: &Record) -> BTreeMap<RangeId, String> {
    let Some(directory) = directory_for(kv, record).await else {
        return [(RangeId::META, "cannot check whether a keyspace was dropped".into())].into();
    };
    let dropped = missing_keyspaces(&directory, record);
    let header = Header {
        id: record.id,
        answered_below: 0,
        fingerprint: record.fingerprint,
        level: Level::Strict,
        clock: record.id.birth,
        deps: Dependencies::default(),
        region: String::new(),
        ack_replicas: 0,
    };
    let mut round = Round::new(kv, header, &record.attempt, &directory, &dropped);
    round.resume(record);
    // A long outage of one range must not fill the logs of the others.
    let awaited = kv.transactions.awaited_ranges(&record.id);
    if !awaited.is_empty() && round.check_quorums(Reach::WithRelays).is_err() {
        // A range that has returned may know the outcome, or need it.
        let down = round.failures();
        if awaited.keys().all(|range| down.contains_key(range)) {
            return down;
        }
    }
    round.run(Phase::Ask, round.deadline(), |_| false).await;
    if let Some(outcome) = round.final_outcome() {
        round.finish(outcome, round.deadline()).await;
        if matches!(outcome, Outcome::Committed(_)) {
            round.forget().await;
        }
    }
    round.failures()
}

/// A directory that lacks a keyspace of the transaction only if it was dropped. This node's may be older than the
/// keyspace.
async fn directory_for(kv: &Kv, record: &Record) -> Option<Arc<Directory>> {
    let directory = kv.cluster.catalog.current();
    if missing_keyspaces(&directory, record).iter().all(|keyspace| directory.was_dropped(*keyspace))
    {
        return Some(directory);
    }
    Box::pin(kv.replicas.refresh_catalog()).await.then(|| kv.cluster.catalog.current())
}

fn missing_keyspaces(directory: &Directory, record: &Record) -> BTreeSet<KeyspaceId> {
    let mut missing: BTreeSet<_> =
        record.attempt.first_keys().map(|(keyspace, _)| keyspace).collect();
    for keyspace in directory.keyspaces() {
        missing.remove(&keyspace.id);
    }
    missing
}
