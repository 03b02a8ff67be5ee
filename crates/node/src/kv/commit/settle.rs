//! Ends a transaction without its coordinator: sends Ask to all its ranges, then Finish and Forget.
//!
//! That is safe at any time, and on several nodes at once. It aborts only a transaction that lacks a vote or a keyspace,
//! or a read-only one with a range that does not reply.
//!
//! A [decision](super::early_reply) replaces the Ask. It may be the only proof of an acknowledged commit, because a
//! dropped keyspace takes its votes with it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use latitude_directory::Directory;
use latitude_probe::InjectedBug;
use latitude_range::{Outcome, Record};
use latitude_types::{
    Dependencies, Error, KeyspaceId, Level, NodeId, OperationId, RangeId, Reason, WriteTime,
};

use super::message::{Header, Message};
use super::monitor::ask_coordinator;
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
    let decided = match find_decision(kv, record, &directory, !dropped.is_empty()).await {
        Ok(decided) => decided,
        Err(error) => {
            let mut ranges = record.attempt.first_keys().filter_map(|(keyspace, key)| {
                Some((directory.range_of(keyspace, &key)?.id, error.message.clone()))
            });
            return BTreeMap::from_iter(ranges.next());
        }
    };
    let outcome = if let Some((version, deps)) = decided {
        round.depend_on(deps);
        Some(Outcome::Committed(version))
    } else {
        round.run(Phase::Ask, round.deadline(), |_| false).await;
        round.final_outcome()
    };
    if let Some(outcome) = outcome {
        round.finish(outcome, round.deadline()).await;
        if matches!(outcome, Outcome::Committed(_)) {
            round.forget().await;
        }
    }
    round.failures()
}

/// The version of a committed transaction, and the dependencies of its votes.
type Decided = (WriteTime, Dependencies);

/// Looks for a decision on this node. Before an abort for a dropped keyspace, it also asks the
/// coordinator, unless that is gone.
async fn find_decision(
    kv: &Kv,
    record: &Record,
    directory: &Directory,
    has_dropped_keyspace: bool,
) -> Result<Option<Decided>, Error> {
    let coordinator = record.attempt.coordinator;
    if let Some(version) = record.committed {
        // An Ask that reports the drop would make the other ranges ignore their decisions.
        return Ok(has_dropped_keyspace.then(|| (version, record.deps.clone())));
    }
    if record.attempt.reads.is_read_only || !kv.has_new_tokens() {
        return Ok(None);
    }
    let here = stored_decision(kv, coordinator, record.id, record.fingerprint);
    let may_answer = directory.node(coordinator).is_some() && !directory.is_gone(coordinator);
    if here.is_some()
        || !has_dropped_keyspace
        || !may_answer
        || InjectedBug::DecisionUnasked.is_on()
    {
        return Ok(here);
    }
    let answer = match kv.cluster.node() == Ok(coordinator) {
        true => own_decision(kv, record.id, record.fingerprint),
        false => {
            ask_coordinator(kv, coordinator, Message::DecisionOf(record.id, record.fingerprint))
                .await
        }
    };
    answer.map_err(|error| {
        let message = format!(
            "a keyspace was dropped, and only {coordinator} knows whether the transaction has committed: {}. If that \
             node will not return, run `latitude admin node forget`",
            error.message
        );
        Error { message, ..error }
    })
}

/// The unfolded decision of a transaction that this node has coordinated. If there is none, it will store none: a
/// later attempt finds an earlier vote. A folded decision has committed its record, which an Ask finds.
pub(super) fn own_decision(
    kv: &Kv,
    id: OperationId,
    fingerprint: Option<u64>,
) -> Result<Option<Decided>, Error> {
    if kv.transactions.is_running(&id) {
        return Err(Error::new(Reason::ReplicaBehind, "it still works on the transaction"));
    }
    Ok(stored_decision(kv, kv.cluster.node()?, id, fingerprint))
}

fn stored_decision(
    kv: &Kv,
    coordinator: NodeId,
    id: OperationId,
    fingerprint: Option<u64>,
) -> Option<Decided> {
    let delta = kv.streams.decision_of(coordinator, &id, fingerprint)?;
    Some((delta.decision()?.version, delta.deps.clone()))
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
