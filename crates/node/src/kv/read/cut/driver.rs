//! Drives the cuts of some nodes, one after the other. The reads that have arrived before a cut share it.
//!
//! ```text
//!   reads ─▶ queue ─▶ pause all, read their clocks ─▶ T = the highest ─▶ resume all ─┬─▶ reply ─▶ rest
//!              ▲                                                                     │
//!              └──────────────── a node has proposed: double the limit ◀─────────────┘
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use latitude_probe::InjectedBug;
use latitude_types::{Error, KeyspaceId, NodeId, Reason, Timestamp};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use super::confirm;
use super::message::{self, Call, Resumed, Take, Taken};
use crate::host::distances::NEAR;
use crate::kv::Kv;

/// A pause lasts at most this many round trips between its nodes, but it may always last [`LIMIT_MIN`].
const LIMIT_ROUND_TRIPS: u32 = 3;
const LIMIT_MIN: Duration = Duration::from_millis(2);
/// Retries raise the limit up to this.
const LIMIT_MAX: Duration = Duration::from_secs(1);
/// How long a queue keeps a raised limit, and how long it exists without a read.
const MEMORY: Duration = Duration::from_secs(10);
/// After a pause that has held a proposal, the nodes propose for this many times as long.
const REST_FACTOR: u32 = 2;

/// The queue of each set of members.
#[derive(Default)]
pub(super) struct Queues(Mutex<BTreeMap<BTreeSet<NodeId>, mpsc::UnboundedSender<Waiter>>>);

/// A read that waits for a cut.
struct Waiter {
    take: Take,
    /// The limit that a failed cut has asked for. Zero at first.
    limit: Duration,
    answer: oneshot::Sender<Result<Taken, Error>>,
}

/// The result of both exchanges with the members.
struct Outcome {
    taken: Taken,
    /// Whether a longer pause may name more nodes.
    is_worth_repeating: bool,
    /// The time between the two exchanges.
    took: Duration,
    has_held: bool,
}

/// Returns a cut that begins after this call.
pub(super) async fn take(kv: &Kv, mut take: Take) -> Result<Taken, Error> {
    let ranges = std::mem::take(&mut take.ranges);
    let mut taken = if take.members.iter().eq([&kv.cluster.node()?]) {
        // Without a message, the pause is too short to be worth sharing.
        exchange(kv, &take, LIMIT_MAX).await?.taken
    } else {
        let (answer, received) = oneshot::channel();
        enqueue(kv, Waiter { take, limit: Duration::ZERO, answer });
        let stopped = |_| Error::new(Reason::ShuttingDown, "the node stopped during the request");
        received.await.map_err(stopped)??
    };
    taken.confirmed = confirm::ask_all(kv, ranges, taken.time, &taken.named).await;
    Ok(taken)
}

fn enqueue(kv: &Kv, waiter: Waiter) {
    let mut queues = kv.cuts.queues.0.lock();
    let queue = queues.entry(waiter.take.members.clone()).or_insert_with_key(|members| {
        let (queue, waiting) = mpsc::unbounded_channel();
        kv.host.tasks.spawn("cuts", run(kv.clone(), members.clone(), waiting));
        queue
    });
    drop(queue.send(waiter));
}

/// Starts the cuts of one queue.
async fn run(kv: Kv, members: BTreeSet<NodeId>, mut waiting: mpsc::UnboundedReceiver<Waiter>) {
    let mut raised: Option<(Instant, Duration)> = None;
    let mut previous: Option<Taken> = None;
    while let Some(mut batch) = next_batch(&kv, &members, &mut waiting).await {
        if let Some(taken) = previous.take().filter(|_| InjectedBug::EarlierCutShared.is_on()) {
            batch.into_iter().for_each(|waiter| drop(waiter.answer.send(Ok(taken.clone()))));
            continue;
        }
        batch.retain(|waiter| !waiter.answer.is_closed());
        let Some(asked) = batch.iter().map(|waiter| waiter.limit).max() else { continue };
        let began = Instant::now();
        raised = raised.filter(|(at, limit)| began < *at + MEMORY && asked <= *limit);
        raised = raised.or((!asked.is_zero()).then_some((began, asked)));
        let usual = usual_limit(&kv, &members);
        let limit = match raised {
            Some((_, limit)) => limit.max(usual),
            // Without a pause, a cut succeeds if the nodes have nothing to propose.
            None if are_far_apart(&kv, &members) => Duration::ZERO,
            None => usual,
        };
        // A cut may wait for a dead node for longer than its pause lasts. The next one does not wait for that.
        let (report, reported) = oneshot::channel();
        kv.host.tasks.spawn("cut", serve(kv.clone(), batch, limit, report));
        let outcome = timeout(2 * limit, reported).await.ok().and_then(Result::ok);
        let held_for = match &outcome {
            Some(outcome) if !outcome.has_held => Duration::ZERO,
            Some(outcome) => outcome.took.min(limit),
            None => limit,
        };
        previous = outcome.map(|outcome| outcome.taken);
        let rested = began + (1 + REST_FACTOR) * held_for;
        if Instant::now() < rested {
            sleep_until(rested).await;
        }
    }
}

/// Waits for a read, and returns all that have arrived. `None`: the queue was unused, and has been removed.
async fn next_batch(
    kv: &Kv,
    members: &BTreeSet<NodeId>,
    waiting: &mut mpsc::UnboundedReceiver<Waiter>,
) -> Option<Vec<Waiter>> {
    let first = timeout(MEMORY, waiting.recv()).await.ok().flatten();
    let mut queues = kv.cuts.queues.0.lock();
    let others = std::iter::from_fn(|| waiting.try_recv().ok());
    let batch: Vec<_> = first.into_iter().chain(others).collect();
    if batch.is_empty() {
        queues.remove(members);
        return None;
    }
    Some(batch)
}

/// Makes one cut for some reads, and answers them or queues them again.
async fn serve(kv: Kv, batch: Vec<Waiter>, limit: Duration, report: oneshot::Sender<Outcome>) {
    let mut all = batch[0].take.clone();
    for Waiter { take, .. } in &batch {
        all.keyspaces.extend(&take.keyspaces);
        all.required.extend(&take.required);
        all.patience = all.patience.max(take.patience);
    }
    let outcome = exchange(&kv, &all, limit).await;
    let retry = outcome.as_ref().ok().filter(|it| it.is_worth_repeating && limit < LIMIT_MAX);
    let longer = retry.map(|it| (2 * limit.max(it.took)).clamp(LIMIT_MIN, LIMIT_MAX));
    for waiter in batch {
        match longer {
            Some(limit) => enqueue(&kv, Waiter { limit, ..waiter }),
            None => {
                let taken = outcome.as_ref().map(|outcome| outcome.taken.clone());
                drop(waiter.answer.send(taken.map_err(Error::clone)));
            }
        }
    }
    drop(outcome.map(|outcome| report.send(outcome).is_ok()));
}

/// Pauses the members, chooses the time, and resumes them.
async fn exchange(kv: &Kv, take: &Take, limit: Duration) -> Result<Outcome, Error> {
    let (began, own) = (Instant::now(), kv.cluster.node()?);
    let cut = (own, kv.host.clock.now().await?);
    let keyspaces = || BTreeSet::<KeyspaceId>::clone(&take.keyspaces);
    kv.host.metrics.cuts.driven.inc();

    let pause = Call::Pause { cut, keyspaces: keyspaces(), limit };
    let clocks: BTreeMap<_, Timestamp> = gather(kv, take, &take.members, &pause).await;
    let time = match InjectedBug::CutAtDriversClock.is_on() {
        true => cut.1,
        false => clocks.values().copied().fold(cut.1, Timestamp::max),
    };

    let (resume, took) = (Call::Resume { cut, keyspaces: keyspaces(), time }, began.elapsed());
    let paused: BTreeSet<_> = clocks.into_keys().collect();
    // A late node must not wait for its limit. The time may be below its clock, so the cut cannot name it.
    let late = take.members.difference(&paused).filter(|node| **node != own);
    late.for_each(|node| message::notify(kv, *node, &resume));
    let resumed: BTreeMap<_, Resumed> = gather(kv, take, &paused, &resume).await;

    let unbroken = resumed.iter().filter(|(_, resumed)| resumed.is_unbroken);
    let named: BTreeSet<_> = unbroken.map(|(node, _)| *node).collect();
    Ok(Outcome {
        is_worth_repeating: named.len() < resumed.len()
            && take.required.iter().all(|node| resumed.contains_key(node)),
        has_held: resumed.values().any(|resumed| resumed.has_held),
        taken: Taken { time, named, confirmed: Vec::new() },
        took,
    })
}

/// Calls nodes at once, and returns the replies that arrive in time. The cut omits a slow node that no read requires.
async fn gather<T: DeserializeOwned>(
    kv: &Kv,
    take: &Take,
    nodes: &BTreeSet<NodeId>,
    call: &Call,
) -> BTreeMap<NodeId, T> {
    let began = Instant::now();
    // That leaves a third of the pause for the second message.
    let prompt = usual_limit(kv, nodes) * 2 / 3;
    let mut running = FuturesUnordered::new();
    for node in nodes.iter().copied() {
        running.push(async move { (node, message::call::<T>(kv, node, call).await) });
    }
    let mut awaited: BTreeSet<_> = take.required.intersection(nodes).copied().collect();
    let mut replies = BTreeMap::new();
    loop {
        let until = began + if awaited.is_empty() { prompt } else { take.patience.max(prompt) };
        let Ok(Some((node, reply))) = timeout_at(until, running.next()).await else {
            return replies;
        };
        awaited.remove(&node);
        replies.extend(reply.ok().map(|reply| (node, reply)));
    }
}

fn usual_limit(kv: &Kv, members: &BTreeSet<NodeId>) -> Duration {
    let round_trips = members.iter().filter_map(|node| kv.cluster.peers.state(*node).round_trip);
    LIMIT_MIN.max(LIMIT_ROUND_TRIPS * round_trips.max().unwrap_or_default())
}

fn are_far_apart(kv: &Kv, members: &BTreeSet<NodeId>) -> bool {
    members.iter().any(|node| kv.cluster.peers.state(*node).distance.get() > Some(NEAR))
}
