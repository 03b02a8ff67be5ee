//! The work of every node for a purge. The node follows the step in its directory, and the meta range's leader polls it.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use latitude_consensus::Bases;
use latitude_directory::{Directory, Purge, PurgeStep};
use latitude_storage::{Column, Engine, Kind, Lane, key, offload};
use latitude_types::{Error, KeySpan, NodeId, RangeId, ReplicaId, Timestamp};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::{covers, waiting};
use crate::cluster::stored_directory;
use crate::kv::Kv;
use crate::kv::expiry::drop_hints_of_absent_keys;
use crate::replica::handle::Replica;
use crate::replica::stored::StoredReplicas;

/// The pause after an obstacle.
const PAUSE: Duration = Duration::from_millis(500);
/// The pause after the store could not begin its erasure. Each attempt reads all hints.
const ERASE_PAUSE: Duration = Duration::from_secs(10);
/// The pause after it has failed later. Each attempt ends all pins, and may rewrite many files.
const REWRITE_PAUSE: Duration = Duration::from_secs(300);
/// The time limit of a step in one replica.
const REPLICA_TIMEOUT: Duration = Duration::from_secs(10);
/// The most replicas that work at a time.
const CONCURRENT_MAX: usize = 32;

/// Completes the steps Drain and Erase of each purge, until the node stops.
pub(crate) async fn run(kv: Arc<Kv>) {
    let own_step =
        |directory: &Directory| directory.purges().running.filter(|it| it.step >= PurgeStep::Drain);
    loop {
        let purge = kv.cluster.catalog.wait_for(own_step).await;
        let has_ended =
            |directory: &Directory| (own_step(directory).as_ref() != Some(&purge)).then_some(());
        let completed = async {
            Box::pin(complete(&kv, &purge)).await;
            kv.replicas.purge.lock().completed = purge.time;
            std::future::pending().await
        };
        tokio::select! {
            biased;
            () = kv.cluster.catalog.wait_for(has_ended) => kv.replicas.purge.lock().store_obstacle = None,
            () = completed => {}
        }
    }
}

/// Fails with the obstacle unless the store has completed the step with this time.
pub(crate) fn confirm(kv: &Kv, time: Timestamp) -> Result<(), Error> {
    let (node, progress) = (kv.cluster.node()?, kv.replicas.purge.lock());
    match &progress.store_obstacle {
        _ if progress.completed == time => Ok(()),
        Some(obstacle) => Err(waiting(format!("on {node}, {obstacle}"))),
        None => Err(waiting(format!("{node} is checking its store"))),
    }
}

/// The step Erase drains again, because a replica or a delta may have arrived since.
async fn complete(kv: &Kv, purge: &Purge) {
    let mut caught_up = BTreeSet::new();
    loop {
        let drained = check_drained(kv, purge.time, &mut caught_up).await;
        let erased = match drained {
            Ok(()) if purge.step == PurgeStep::Drain => return,
            Ok(()) => erase(kv, purge).await,
            Err(obstacle) => Err((obstacle, PAUSE)),
        };
        let Err((obstacle, pause)) = erased else { return };
        report(kv, obstacle);
        sleep(pause).await;
    }
}

fn report(kv: &Kv, obstacle: String) {
    kv.replicas.purge.lock().store_obstacle = Some(obstacle);
}

/// Succeeds if the node has no copy of data from before `time`, except in its logs, its hints and its old files.
async fn check_drained(
    kv: &Kv,
    time: Timestamp,
    caught_up: &mut BTreeSet<(RangeId, ReplicaId)>,
) -> Result<(), String> {
    let (node, directory) = (kv.cluster.node().map_err(text)?, kv.cluster.catalog.current());
    let replicas = all_replicas(kv, node, &directory)?;
    // A replica that lags has the rows that the sweeps have dropped.
    let id = |handle: &Replica| (handle.id(), handle.group.replica());
    let lagging =
        Vec::from_iter(replicas.iter().filter(|it| !caught_up.contains(&id(it))).cloned());
    let catch_up = |handle: Replica| async move {
        match timeout(REPLICA_TIMEOUT, handle.catch_up()).await {
            Ok(Ok(_)) => Ok(id(&handle)),
            _ => Err(format!("the replica of {} has not caught up", handle.id())),
        }
    };
    let mut results = stream::iter(lagging).map(catch_up).buffer_unordered(CONCURRENT_MAX);
    while let Some(replica) = results.try_next().await? {
        caught_up.insert(replica);
    }
    // A record has the keys of its transaction in all keyspaces.
    if replicas.iter().any(|handle| has_record(handle, time)) {
        return Err("a transaction is open (see `latitude admin transactions`)".into());
    }
    if !stored_directory::is_stored(&*kv.host.engine, &directory, node).map_err(text)? {
        return Err("the directory is not stored yet".into());
    }
    let store = Arc::clone(&kv.host.engine);
    let other_copy = offload(&*kv.host.engine, Lane::Background, move || other_copy(&*store, time));
    other_copy.await?.map_or(Ok(()), |copy| Err(format!("the store still has {copy}")))?;
    kv.host.committer.durable().await.map_err(text)
}

/// The replicas of the node, if its store has exactly those of the directory, and all are open.
fn all_replicas(kv: &Kv, node: NodeId, directory: &Directory) -> Result<Vec<Replica>, String> {
    if kv.host.is_store_removed() || kv.cluster.identity.lock().quarantine.is_some() {
        return Err("the store is out of service (see `latitude admin status`)".into());
    }
    let mut stored =
        BTreeSet::from_iter(StoredReplicas::load(&*kv.host.engine, node).map_err(text)?.iter());
    let mut replicas = Vec::new();
    for (_, record) in directory.replicas_on(node) {
        let missing = || format!("the replica of {} is damaged, or has not arrived yet", record.id);
        let handle = kv.replicas.get(record.id).ok_or_else(missing)?;
        stored.remove(&(record.id, handle.group.replica()));
        replicas.push(handle);
    }
    stored.first().map_or(Ok(replicas), |(range, _)| {
        Err(format!("the old replica of {range} is not deleted yet"))
    })
}

/// Whether a transaction that has voted up to `time` still has its record.
pub(super) fn has_record(handle: &Replica, time: Timestamp) -> bool {
    handle.group.locks().borrow().records().any(|record| record.voted.time <= time)
}

/// Names rows outside the bases that may be from before `time`.
fn other_copy(engine: &dyn Engine, time: Timestamp) -> Result<Option<&'static str>, String> {
    let first =
        |column, rows: key::Span| engine.scan(column, rows.scan()).next().transpose().map_err(text);
    if !engine.staged().map_err(text)?.is_empty()
        || first(Column::Node, key::node::installings())?.is_some()
        || first(Column::Node, key::node::all_unhinted())?.is_some()
    {
        return Ok(Some("a snapshot to install"));
    }
    if !Bases::gaps(engine).map_err(text)?.is_empty() {
        return Ok(Some("the rows of a range that has split or merged"));
    }
    let mut rest = key::stream::everything();
    while let Some((row, _)) = first(Column::Stream, rest.clone())? {
        let (origin, origin_ts) = key::stream::decode(&row).ok_or("a delta has a damaged key")?;
        if origin_ts <= time {
            return Ok(Some("causal or eventual writes for other nodes"));
        }
        rest.start = key::stream::span(origin, ..).end;
    }
    Ok(None)
}

/// Removes the last copies, and rewrites the files. An error comes with the pause before the next attempt.
async fn erase(kv: &Kv, purge: &Purge) -> Result<(), (String, Duration)> {
    // All logs: an entry of a transaction has the keys of other keyspaces.
    let erase_log = |handle: Replica| async move {
        match timeout(REPLICA_TIMEOUT, handle.group.erase_log()).await {
            Ok(true) => Ok(()),
            _ => Err((format!("the log of {} stays for another replica", handle.id()), PAUSE)),
        }
    };
    let logs = stream::iter(kv.replicas.all()).map(erase_log).buffer_unordered(CONCURRENT_MAX);
    logs.try_collect::<()>().await?;
    drop_hints_of_absent_keys(kv).await.map_err(|error| (text(error), ERASE_PAUSE))?;

    let directory = kv.cluster.catalog.current();
    let spared = directory.keyspaces().filter(|keyspace| !covers(&purge.call, keyspace));
    let spared =
        spared.map(|keyspace| key::base::value_span(keyspace.id, &KeySpan::all())).collect();
    let (store, (done, mut erased)) = (Arc::clone(&kv.host.engine), oneshot::channel());
    let start = move || store.erase(spared, Box::new(move |result| drop(done.send(result))));
    offload(&*kv.host.engine, Lane::Background, start).await;
    if let Ok(at_once) = erased.try_recv() {
        return at_once.map_err(|error| (error.message, ERASE_PAUSE));
    }
    report(kv, "the files are being rewritten".into());
    // The engine waits for each older snapshot, and an export renews its pin for hours.
    kv.pins.drop_all();
    let stopped = |_| Err(latitude_storage::Error::new(Kind::Fatal, "the store has stopped"));
    erased.await.unwrap_or_else(stopped).map_err(|error| (error.message, REWRITE_PAUSE))
}

fn text(error: impl Display) -> String {
    error.to_string()
}
