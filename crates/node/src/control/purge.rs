//! Erases deleted data from all stores. The leader of the meta range drives the steps. See `docs/internals/purge.md`.
//!
//! | step | acts on | ends when |
//! | --- | --- | --- |
//! | Settle | each range's leader ([`keys`]) | every earlier write and expiry is in a log |
//! | Bounds | the directory ([`bounds`]) | each range begins with an existing key |
//! | Sweep | each range's leader | no base has a row with deleted data |
//! | Drain | each node ([`store`]) | it has applied the sweeps, and has no other copy that it could send |
//! | Erase | each node | it has rewritten its files |
//!
//! A row has the step and its time. Each step can be repeated, so a new leader begins the current one again.

mod bounds;
mod consumers;
pub(super) mod keys;
pub(super) mod store;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use futures::{StreamExt, stream};
use latitude_directory::{Directory, KeyspaceRecord, Purge, PurgeCall, PurgeStep, Purges, key};
use latitude_types::{Error, KeySpan, KeyspaceId, NodeId, RangeId, Reason, Timestamp};
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep, timeout};

use self::keys::{Progress, Request, Work};
use super::Control;
use super::messages::{self, Message};
use crate::kv::lookup::CONSUMERS;
use crate::kv::meta::{self, WRITE_WITHIN};
use crate::kv::{Kv, holds};
use crate::replica::errors::not_leader;

/// The shortest and the longest pause after a round that has met an obstacle. A long round gets a long pause.
const PAUSE: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(20));
/// The time limit of a message.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(30);
/// The most ranges that work for a purge at a time.
const CONCURRENT_MAX: usize = 16;
/// The most sentences in a list of obstacles or remains.
const LISTED_MAX: usize = 20;

/// Advances the purges while this node leads the meta range, until the node stops.
pub(super) async fn run(control: Arc<Control>) {
    let kv = &*control.kv;
    let is_pending = |purges: &Purges| purges.running.is_some() || purges.queued.is_some();
    loop {
        kv.cluster
            .catalog
            .wait_for(|directory| is_pending(&directory.purges()).then_some(()))
            .await;
        let deposed = async {
            while leads(kv) {
                sleep(PAUSE.0).await;
            }
        };
        tokio::select! {
            biased;
            () = deposed => report(kv, []),
            advanced = Box::pin(advance(&control)) => match advanced {
                Ok(()) => continue,
                Err(error) => report(kv, [error.message]),
            },
        }
        sleep(PAUSE.0).await;
    }
}

fn leads(kv: &Kv) -> bool {
    kv.replicas.get(RangeId::META).is_some_and(|meta| meta.leads())
}

/// Completes the current step, and records the next one.
async fn advance(control: &Control) -> Result<(), Error> {
    let kv = &*control.kv;
    let running = meta::newest_with_quorum(&kv.replicas).await?.purges().running;
    let remains = match &running {
        Some(purge) => complete(control, purge).await?,
        None => Vec::new(),
    };
    report(kv, []);
    // Each reading is above every write that its node has acknowledged, and above every entry that it has proposed.
    let clocks = match running.as_ref().is_some_and(|purge| purge.step.next().is_none()) {
        true => kv.cluster.catalog.current().nodes().map(|_| Timestamp::ZERO).collect(),
        false => from_all_nodes::<Timestamp>(kv, Message::Clock).await,
    };
    let (time, remains) = (clocks.iter().copied().max().unwrap_or_default(), listed(remains));
    let advance = |purges: &mut Purges| {
        if purges.running == running {
            purges.advance(time, clocks.len() as u32, remains.clone());
        }
    };
    let purges = update(kv, advance).await?;
    tracing::info!(step = ?purges.running.map(|purge| purge.step), "a purge has advanced");
    Ok(())
}

/// Returns once a step is complete, with the places that only the operator can clear.
async fn complete(control: &Control, purge: &Purge) -> Result<Vec<String>, Error> {
    let kv = &*control.kv;
    match purge.step {
        PurgeStep::Settle => on_all_keys(kv, purge, Work::Settle).await,
        PurgeStep::Bounds => return Box::pin(bounds::remove(control, purge)).await,
        PurgeStep::Sweep => {
            on_all_keys(kv, purge, Work::Sweep).await;
            on_all_keys(kv, purge, Work::ForgetBounds).await;
            // A keyspace that was dropped meanwhile has missed these steps.
            bounds::until_retired(kv).await;
            return Box::pin(consumers::remains(kv, purge)).await;
        }
        PurgeStep::Drain | PurgeStep::Erase => {
            from_all_nodes::<()>(kv, Message::PurgedStore(purge.time)).await;
        }
    }
    Ok(Vec::new())
}

/// Changes the row of the purges, and returns its new content.
pub(crate) async fn update(kv: &Kv, change: impl Fn(&mut Purges)) -> Result<Purges, Error> {
    let (key, deadline) = (key::purges(), Instant::now() + WRITE_WITHIN);
    loop {
        let row = meta::get(kv, &key, deadline).await?;
        let mut purges = Purges::decode(row.as_deref());
        change(&mut purges);
        if meta::compare_and_set(kv, &key, row.map(Vec::from), purges.encode(), deadline).await? {
            kv.cluster.catalog.request_refresh();
            return Ok(purges);
        }
    }
}

/// Whether a purge sweeps and compacts a keyspace. The consumers have keys of all others.
fn covers(call: &PurgeCall, keyspace: &KeyspaceRecord) -> bool {
    call.keyspace.is_none_or(|id| id == keyspace.id) || keyspace.name == CONSUMERS
}

/// Repeats a message until every node has replied without an error, including the nodes that join meanwhile.
async fn from_all_nodes<T: DeserializeOwned>(kv: &Kv, message: Message) -> Vec<T> {
    let mut replies: BTreeMap<NodeId, T> = BTreeMap::new();
    loop {
        let (began, directory) = (Instant::now(), kv.cluster.catalog.current());
        replies.retain(|node, _| !directory.is_gone(*node));
        let missing =
            directory.nodes().map(|node| node.id).filter(|node| !replies.contains_key(node));
        let missing = Vec::from_iter(missing);
        if missing.is_empty() {
            return replies.into_values().collect();
        }
        // The report names the others.
        let live = missing.iter().copied().filter(|node| kv.cluster.is_live(*node));
        let send = |node| {
            let sent = in_time(messages::send::<T>(kv, node, message.clone()));
            async move { (node, sent.await) }
        };
        let mut obstacles = Vec::new();
        for (node, reply) in join_all(Vec::from_iter(live.map(send))).await {
            match reply {
                Ok(reply) => drop(replies.insert(node, reply)),
                Err(error) => obstacles.push(error.message),
            }
        }
        if missing.iter().any(|node| !replies.contains_key(node)) {
            pause(kv, began, obstacles).await;
        }
    }
}

/// Has the leaders do some work until it covers every key. It goes by keys, because ranges split and merge.
async fn on_all_keys(kv: &Kv, purge: &Purge, work: Work) {
    let directory = kv.cluster.catalog.current();
    let covered = directory.keyspaces().filter(|keyspace| covers(&purge.call, keyspace));
    let mut rest: BTreeMap<_, _> = covered.map(|it| (it.id, vec![KeySpan::all()])).collect();
    loop {
        let (began, directory) = (Instant::now(), kv.cluster.catalog.current());
        rest.retain(|id, spans| !spans.is_empty() && directory.range_at(*id, &[]).is_some());
        if rest.is_empty() {
            return;
        }
        let holds = match work {
            Work::Settle => Ok(Vec::new()),
            Work::Sweep | Work::ForgetBounds => holds::read(kv, &directory).await,
        };
        let mut obstacles = Vec::from_iter(holds.as_ref().err().map(|error| error.message.clone()));
        let requests = holds.map(|holds| requests(&directory, &rest, (work, purge.time), &holds));
        let send = |(keyspace, range, request): (KeyspaceId, RangeId, Request)| async move {
            let message = Message::PurgeKeys(range, Box::new(request));
            (keyspace, range, in_time(messages::to_leader::<Progress>(kv, range, message)).await)
        };
        let mut results =
            stream::iter(requests.unwrap_or_default()).map(send).buffer_unordered(CONCURRENT_MAX);
        let mut is_moving = false;
        while let Some((keyspace, range, result)) = results.next().await {
            let failed = |error: Error| Progress::blocked(format!("{range}: {}", error.message));
            let Progress { done, obstacles: own } = result.unwrap_or_else(failed);
            if let Some((done, spans)) = done.zip(rest.get_mut(&keyspace)) {
                let left = Vec::from_iter(spans.iter().flat_map(|keys| keys.without(&done)));
                is_moving |= std::mem::replace(spans, left) != *spans && own.is_empty();
            }
            obstacles.extend(own);
        }
        match is_moving {
            true => report(kv, obstacles),
            false => pause(kv, began, obstacles).await,
        }
    }
}

/// One request for each range that has remaining keys.
fn requests(
    directory: &Directory,
    rest: &BTreeMap<KeyspaceId, Vec<KeySpan>>,
    (work, time): (Work, Timestamp),
    holds: &[holds::Hold],
) -> Vec<(KeyspaceId, RangeId, Request)> {
    let mut requests = BTreeMap::new();
    for (keyspace, span) in
        rest.iter().flat_map(|(id, spans)| spans.iter().map(move |it| (*id, it)))
    {
        for range in directory.ranges_in(keyspace, span) {
            requests.entry(range.id).or_insert_with(|| {
                let holds = holds.iter().filter(|hold| {
                    hold.keyspace == keyspace && hold.span.intersection(&range.span).is_some()
                });
                let request =
                    Request { work, time, span: span.clone(), holds: holds.cloned().collect() };
                (keyspace, range.id, request)
            });
        }
    }
    requests.into_values().collect()
}

async fn in_time<T>(call: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    timeout(MESSAGE_TIMEOUT, call)
        .await
        .unwrap_or_else(|_| Err(waiting("a node did not reply in time")))
}

/// The error for an obstacle that a later round may not meet.
fn waiting(obstacle: impl Into<String>) -> Error {
    Error::new(Reason::DeadlineExceeded, obstacle.into())
}

/// Reports the obstacles of a round, and waits before the next one.
async fn pause(kv: &Kv, began: Instant, obstacles: Vec<String>) {
    report(kv, obstacles);
    sleep((4 * began.elapsed()).clamp(PAUSE.0, PAUSE.1)).await;
}

fn report(kv: &Kv, obstacles: impl IntoIterator<Item = String>) {
    kv.replicas.purge.lock().obstacles = listed(obstacles);
}

/// Sorts sentences, and limits their number.
fn listed(sentences: impl IntoIterator<Item = String>) -> Vec<String> {
    let all = BTreeSet::from_iter(sentences);
    let more = (all.len() > LISTED_MAX).then(|| format!("{} more", all.len() - LISTED_MAX));
    all.into_iter().take(LISTED_MAX).chain(more).collect()
}

/// The obstacles of the current step, from any node.
pub(crate) async fn obstacles(kv: &Kv) -> Result<Vec<String>, Error> {
    in_time(messages::to_leader(kv, RangeId::META, Message::PurgeObstacles)).await
}

/// A node that is down blocks a later step too, so it is always named.
pub(super) fn obstacles_here(kv: &Kv) -> Result<Vec<String>, Error> {
    if !leads(kv) {
        return Err(not_leader(RangeId::META, None));
    }
    let down = kv.cluster.other_nodes().into_iter().filter(|node| !kv.cluster.is_live(*node));
    let mut obstacles = Vec::from_iter(down.map(|node| {
        format!("{node} is down: start it, or run `latitude admin node forget {node}` if it will not return")
    }));
    obstacles.extend_from_slice(&kv.replicas.purge.lock().obstacles);
    Ok(obstacles)
}
