//! Delivers a step to the leader of its range. Every step is safe to repeat.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::BoxFuture;
use latitude_consensus::AppliedWrite;
use latitude_directory::RangeRecord;
use latitude_range::{Extension, Step};
use latitude_types::{Error, Key, Kind, NodeId, Outcome, Reason};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::message::{self, Call, Message, Room, Served, Voted, keyspace_dropped, replica_of};
use super::relay;
use crate::cluster::replica_choice::{Backoff, ReplicaChoice, Target};
use crate::kv::{Kv, quorum};
use crate::replica::handle::Replica;
use crate::replica::proposer::Written;

/// The pauses after all voters have failed.
const BACKOFF: Backoff = Backoff {
    first: Duration::from_millis(10),
    longest: Duration::from_millis(200),
    growth_percent: 100,
};
/// How often a call checks whether its receiver can still serve it.
const CHECK_EVERY: Duration = Duration::from_millis(100);

/// The way of a call to its receiver.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Path {
    node: NodeId,
    relay: Option<NodeId>,
}

impl Target for Path {
    fn first_hop(self) -> NodeId {
        self.relay.unwrap_or(self.node)
    }
}

/// Tries the voters of the call's lowest key until one serves it, or `until` passes.
pub(super) fn deliver(
    kv: &Kv,
    mut call: Call,
    lowest: Key,
    until: Instant,
) -> BoxFuture<'_, Result<Served, Error>> {
    Box::pin(async move {
        let (mut choice, mut hint) = (ReplicaChoice::new(), None);
        // The receivers that have rejected the call in this round. Another path to them is useless.
        let mut replied = BTreeSet::new();
        let (mut outcome, mut last) = (Outcome::NotApplied, None);
        let error = loop {
            let range = kv.cluster.catalog.current().range_of(call.keyspace, &lowest).cloned();
            let Some(range) = range else { break keyspace_dropped() };
            call.timeout = until.saturating_duration_since(Instant::now());
            if call.timeout.is_zero() {
                let cause =
                    last.map_or_else(String::new, |error: Error| format!(": {}", error.message));
                break Error::new(
                    Reason::DeadlineExceeded,
                    format!("range {} did not reply in time{cause}", range.id),
                );
            }
            let here = replica_of(kv, call.keyspace, &lowest);
            let next =
                next_path(kv, &call.step, &range, here.as_ref(), hint.take(), &choice, &replied);
            let Some(path @ Path { node, .. }) = next else {
                if let Some(error) = quorum::missing_by_record(&kv.cluster, &range) {
                    break error;
                }
                let pause = choice.end_round(BACKOFF);
                // The shorter pauses cover the transfer of a leadership.
                let _stalled =
                    (pause == BACKOFF.longest).then(|| kv.transactions.stalled.add(call.header.id));
                sleep_until(until.min(Instant::now() + pause)).await;
                replied.clear();
                continue;
            };
            let error = match timeout_at(until, attempt(kv, path, &call, here.as_ref())).await {
                Ok(Ok(served)) => {
                    if here.is_none() {
                        kv.transactions.leaders.lock().insert(range.id, node);
                    }
                    return Ok(served);
                }
                Ok(Err(error)) => error,
                Err(_) => no_reply(node),
            };
            if error.may_have_applied() {
                outcome = Outcome::Unknown;
            }
            if matches!(error.reason, Reason::RangeNotHere | Reason::KeyspaceChanged) {
                kv.cluster.catalog.request_refresh();
            }
            if error.reason == Reason::NotFolded
                || !matches!(error.kind(), Kind::Redirect | Kind::Unavailable)
            {
                break error;
            }
            if error.reason != Reason::Unreachable {
                replied.insert(node);
            }
            choice.failed(path, Instant::now());
            hint = error.leader.as_ref().map(|leader| leader.node);
            last = Some(error);
        };
        Err(Error { outcome, leader: None, ..error })
    })
}

/// An untried path to the most likely leader. Relays come last, because most unreachable nodes are down.
fn next_path(
    kv: &Kv,
    step: &Step,
    range: &RangeRecord,
    here: Option<&Replica>,
    hint: Option<NodeId>,
    choice: &ReplicaChoice<Path>,
    replied: &BTreeSet<NodeId>,
) -> Option<Path> {
    let known = leader_of(here).or_else(|| kv.transactions.leaders.lock().get(&range.id).copied());
    let voters = range.voters.iter().map(|voter| voter.node);
    let nodes = hint.into_iter().chain(known).chain(voters);
    let nodes = nodes.filter(|node| !replied.contains(node));
    let direct = nodes.clone().map(|node| Path { node, relay: None });
    let relayed = nodes.filter(|node| !kv.cluster.is_reachable(*node)).flat_map(|node| {
        let mut relays = relay::candidates(kv, node);
        relays.retain(|relay| relay::may_carry(*relay, step, range));
        relays.into_iter().map(move |relay| Path { node, relay: Some(relay) })
    });
    choice.first(&*kv.cluster, direct.chain(relayed))
}

async fn attempt(
    kv: &Kv,
    Path { node, relay }: Path,
    call: &Call,
    here: Option<&Replica>,
) -> Result<Served, Error> {
    if kv.cluster.node()? == node {
        return message::serve(kv, call).await;
    }
    let step = Message::step(call);
    let (first_hop, message) = match relay {
        Some(relay) => (relay, step.relayed_to(node)),
        None => (node, step),
    };
    let known = leader_of(here);
    let has_new_leader =
        || leader_of(here).is_some_and(|leader| leader != node && Some(leader) != known);
    let lost = async {
        while kv.cluster.is_reachable(first_hop) && !has_new_leader() {
            // A node whose own requests still arrive stays reachable for much longer.
            let is_silent = !kv.cluster.peers.answers_pings(first_hop);
            let _stalled = is_silent.then(|| kv.transactions.stalled.add(call.header.id));
            sleep(CHECK_EVERY).await;
        }
    };
    tokio::select! {
        biased;
        Some(voted) = applied_here(kv, call, here) => Ok(Served::Voted(Box::new(voted))),
        served = message::send(kv, first_hop, message) => served,
        () = lost => Err(no_reply(node)),
    }
}

/// The result of the step at this node's voter, if that completes the quorum of a distant leader.
async fn applied_here(kv: &Kv, call: &Call, here: Option<&Replica>) -> Option<Voted> {
    // A replica has one waiter for each id, so an early Finish would displace its Prepare.
    let is_awaited = !matches!(call.step, Step::Forget { .. } | Step::EarlyFinish { .. })
        && call.room != Room::Measure;
    let handle = here.filter(|_| call.header.ack_replicas == 0 && is_awaited)?;
    handle.distant_leader(&kv.cluster)?;
    let awaited = handle.group.await_write(call.header.id, call.header.fingerprint);
    handle.group.request_offers();
    let AppliedWrite { operation, reply, at, commit_ts } = awaited.applied().await?;
    // All steps of a transaction have its id, also those of other nodes.
    if !operation.extensions.contains(&Extension::step(&call.step)) {
        return None;
    }
    let durable_on = handle.group.completed_quorum(at)?;
    Some(Voted {
        durable_on,
        ..Voted::new(handle, Written { reply, at, commit_ts, times: None }).ok()?
    })
}

fn leader_of(here: Option<&Replica>) -> Option<NodeId> {
    Some(here?.group.leadership().leader?.node)
}

pub(super) fn no_reply(node: NodeId) -> Error {
    Error::unknown(Reason::Unreachable, format!("{node} did not reply"))
}
