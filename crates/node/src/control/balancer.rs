//! Transfers leaderships to spread them over the nodes, and away from this node while it has a fault. The rules are
//! in `latitude_placement`.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use futures::{StreamExt, stream};
use latitude_placement::load::Meter;
use latitude_placement::slowness::Slowness;
use latitude_placement::{RangeInfo, ReplicaInfo, Transfer, TransferCause, rebalance_leaders};
use latitude_probe::Mark;
use latitude_rpc::pb::peer::{HealthReport, HealthRequest};
use latitude_streams::Reachability;
use latitude_types::{NodeId, RangeId, ReplicaId};
use tokio::time::{Instant, sleep, timeout};

use super::Control;
use crate::cluster::Cluster;
use crate::control::records::node_info;
use crate::replica::handle::Replica;
use crate::replica::{candidates, preference};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The shortest time between two attempts to give up leaderships.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// The cooldown of a range after this task has transferred its leadership, in election timeouts.
const COOLDOWN_TIMEOUTS: u32 = 3;
/// The most concurrent transfers for balancing, except those of urgent ranges.
const TRANSFERS_MAX: usize = 4;
/// The most concurrent transfers when a node gives up all its leaderships.
const HAND_OVERS_MAX: usize = 256;
/// While no leader moves, one check is skipped for every this many replicas, because a check also visits
/// quiescent ones. Each load period still has a check.
const REPLICAS_PER_CHECK: usize = 256;

/// Balances leaders until the node stops.
pub(crate) async fn run(control: Arc<Control>) {
    let cooldown = control.host.config.settings.election_timeout_max * COOLDOWN_TIMEOUTS;
    let mut in_cooldown: BTreeMap<RangeId, Instant> = BTreeMap::new();
    let mut fenced = false;
    let mut skipped = 0;
    let skipped_max =
        (control.host.config.thresholds.period().as_secs() as usize).saturating_sub(1);
    loop {
        // Each waiting write wakes this task, so a pause comes first.
        sleep(RETRY_PAUSE).await;
        let woken = control.replicas.wake_balancer.notified();
        _ = timeout(CHECK_INTERVAL - RETRY_PAUSE, woken).await;
        if control.host.is_draining() {
            continue;
        }
        let was_fenced = std::mem::replace(&mut fenced, control.cluster.peers.is_unsynced());
        match (was_fenced, fenced) {
            (false, true) => {
                Mark::NodeFenced.hit();
                tracing::warn!(
                    "this node's clock differs from those of most nodes: transferring its leaderships"
                );
            }
            (true, false) => {
                Mark::NodeUnfenced.hit();
                tracing::info!("this node's clock agrees with those of most nodes again");
            }
            _ => {}
        }
        if fenced {
            // This node's clock disagrees with the majority, so it must not assign timestamps.
            hand_over(&control, CHECK_INTERVAL).await;
            continue;
        }
        if control.host.is_disk_full() {
            // As a leader it would reject every write. It keeps a range only if no other voter has space.
            let mut led = control.replicas.all();
            led.retain(|handle| handle.leads());
            transfer_all(&control.cluster, led, |handle| {
                transfer_target(&control, handle, TransferCause::DiskFull, |_| true)
            })
            .await;
            continue;
        }
        hand_over_unreachable(&control).await;
        if let Some(slowness) = control.cluster.slowness() {
            hand_over_slow(&control, slowness).await;
            continue;
        }
        in_cooldown.retain(|_, since| since.elapsed() < cooldown);
        let replicas = control.replicas.count();
        if in_cooldown.is_empty() && skipped < (replicas / REPLICAS_PER_CHECK).min(skipped_max) {
            skipped += 1;
            continue;
        }
        skipped = 0;
        balance(&control, &mut in_cooldown).await;
    }
}

async fn balance(control: &Control, in_cooldown: &mut BTreeMap<RangeId, Instant>) {
    let Ok(own) = control.cluster.node() else { return };
    let directory = control.cluster.catalog.current();
    let handles = control.replicas.all();
    let mut ranges = Vec::with_capacity(handles.len());
    for handle in &handles {
        let status = handle.group.status();
        let leader = status.leadership.leader.map(|replica| replica.node);
        // Only the leader knows which followers have caught up, and only it can transfer. But ranges led
        // elsewhere must be counted. Otherwise each node would see its peers as idle, and leaderships would
        // bounce between them.
        let (id, replicas) = (handle.id(), Vec::new());
        let only_counted = RangeInfo {
            id,
            replicas,
            leader,
            is_changing: false,
            is_urgent: false,
            transferring_to: None,
        };
        if leader != Some(own) {
            ranges.push(only_counted);
            continue;
        }
        let record = directory.range(handle.id()).unwrap_or(&handle.record);
        let is_changing =
            record.next().is_some() || !record.leaving().is_empty() || record.merging().is_some();
        let is_held = in_cooldown.contains_key(&handle.id());
        if record.voters.first() == Some(&handle.group.replica()) && !is_held {
            // The range stays with its preferred leader, so its voters need no rating.
            ranges.push(only_counted);
            continue;
        }
        let rank = |node| preference::rank(&directory, record, node);
        // An even spread is no reason to move a leader to a less preferred region.
        let is_fit = |replica: ReplicaId| {
            let candidate = candidates::of_voter(&control.cluster, handle, &status, replica);
            TransferCause::Balance.accepts(candidate.fitness()) && rank(replica.node) <= rank(own)
        };
        let replicas = record.replicas().map(|replica| ReplicaInfo {
            node: replica.node,
            is_voter: status.voters.contains(&replica),
            is_fit: replica == handle.group.replica() || is_fit(replica),
        });
        ranges.push(RangeInfo {
            id: handle.id(),
            replicas: replicas.collect(),
            leader,
            // A dead replica keeps leaving until its node returns, so this must not count as a transfer.
            is_changing: status.joint || is_changing,
            is_urgent: directory.prefer(record.keyspace).is_some()
                || control.kv.meters.read(handle, Meter::is_busy) == Some(true),
            transferring_to: is_held.then_some(own),
        });
    }
    let nodes: Vec<_> = directory
        .nodes()
        .map(|record| {
            let mut info = node_info(record);
            info.live = record.id == own || is_node_fit(&control.cluster, record.id);
            info
        })
        .collect();
    let elsewhere = directory.ranges().filter(|range| range.replica_on(own).is_none());
    let other_voters = elsewhere.flat_map(|range| &range.voters).map(|voter| voter.node);
    let planned = rebalance_leaders(&nodes, &ranges, other_voters, TRANSFERS_MAX);
    let mut by_target: BTreeMap<NodeId, Vec<Replica>> = BTreeMap::new();
    for Transfer { range, to, .. } in planned {
        in_cooldown.insert(range, Instant::now());
        if control.cluster.leases.are_in_use() {
            Mark::TransferUnderLease.hit();
        }
        by_target.entry(to).or_default().extend(control.replicas.get(range));
    }
    // Each transfer takes a round trip, so they run concurrently.
    let transfers = by_target.into_iter().map(|(to, led)| async move {
        if is_still_fit(&control.cluster, to).await {
            transfer_all(&control.cluster, led, |_| Some(to)).await;
        }
    });
    join_all(transfers).await;
}

fn is_node_fit(cluster: &Cluster, node: NodeId) -> bool {
    TransferCause::Balance.accepts(candidates::of_node(cluster, node).fitness())
}

/// Rates a node by a new report, because it may have begun to stop or filled its disk since the last poll.
async fn is_still_fit(cluster: &Cluster, node: NodeId) -> bool {
    let Some(report) = health_of(cluster, node).await else { return false };
    cluster.peers.on_health_report(node, &report);
    is_node_fit(cluster, node)
}

async fn health_of(cluster: &Cluster, node: NodeId) -> Option<HealthReport> {
    let report = cluster.peers.health(node, HealthRequest::default());
    timeout(cluster.liveness_timeout(), report).await.ok()?.ok()
}

/// Transfers each leadership to which most voters cannot connect. They cannot forward requests to this node, but they
/// receive its heartbeats, so they would never elect another leader.
async fn hand_over_unreachable(control: &Control) {
    let cluster = &control.cluster;
    let Ok(own) = cluster.node() else { return };
    let mut silences = Reachability::default();
    for peer in cluster.other_nodes() {
        if cluster.cannot_connect(peer)
            && cluster.is_live(peer)
            && let Some(report) = health_of(cluster, peer).await
        {
            silences.report(peer, report.unreachable.into_iter().map(NodeId).collect());
        }
    }
    if silences.is_empty() {
        return;
    }
    let voters_of = |handle: &Replica| -> BTreeSet<NodeId> {
        handle.group.voters().iter().map(|voter| voter.node).collect()
    };
    let mut led = control.replicas.all();
    led.retain(|handle| handle.leads() && silences.is_suspected_by_most(own, &voters_of(handle)));
    transfer_all(&control.cluster, led, |handle| {
        let voters = voters_of(handle);
        // If the others can connect nowhere, only this node can win an election.
        let reaches_quorum = |target| {
            let reached = voters.iter().filter(|voter| !silences.reports(target, **voter));
            silences.reports(target, own) && reached.count() * 2 > voters.len()
        };
        transfer_target(control, handle, TransferCause::Forced, reaches_quorum)
    })
    .await;
}

/// Transfers each leadership for which a fit voter is known to be much faster. Another voter may be about to find that
/// it is slow too.
async fn hand_over_slow(control: &Control, slowness: Slowness) {
    let cluster = &control.cluster;
    let is_faster = |node| cluster.pace_of(node).is_some_and(|pace| slowness.is_outpaced_by(pace));
    let mut led = control.replicas.all();
    led.retain(|handle| handle.leads());
    transfer_all(cluster, led, |handle| {
        transfer_target(control, handle, TransferCause::Slow, is_faster)
    })
    .await;
}

/// Transfers the leaderships of a node that is stopping. Returns whether the first attempts finished within `time_limit`.
pub(crate) async fn leave(control: &Control, time_limit: Duration) -> bool {
    let deadline = Instant::now() + time_limit;
    // The successors need this node for their quorums until they have found the end of a farther voter's log, and sent
    // it the rest. That takes about five of their round trips, which may be longer than this node's.
    let support_successors =
        || sleep((7 * control.cluster.peers.distance_max()).min(time_limit / 5));
    offer_to_preferred(control, time_limit / 4).await;
    let is_done = hand_over(control, deadline.saturating_duration_since(Instant::now())).await;
    support_successors().await;
    // A node that stopped just before this one may have transferred its ranges here in the meantime.
    if offer_to_preferred(control, time_limit / 10).await {
        support_successors().await;
    }
    is_done
}

/// Makes one attempt to transfer each leadership to its best-ranked voter without a flaw. Returns whether there was such
/// a voter. Only [`hand_over`] retries, and it starts with the longest log: a preferred voter may be too slow to catch up.
async fn offer_to_preferred(control: &Control, time_limit: Duration) -> bool {
    let cluster = &control.cluster;
    let mut led = control.replicas.all();
    led.retain(|handle| handle.leads());
    let voters = led.iter().flat_map(|handle| handle.group.voters()).map(|voter| voter.node);
    let mut peers: BTreeSet<NodeId> = voters.collect();
    peers.retain(|node| cluster.node() != Ok(*node) && cluster.is_reachable(*node));
    // A peer may have begun to stop since the last poll.
    let polls = join_all(peers.into_iter().map(|node| is_still_fit(cluster, node)));
    _ = timeout(control.host.config.settings.heartbeat_interval.min(time_limit), polls).await;

    let choose =
        |handle: &Replica| transfer_target(control, handle, TransferCause::Balance, |_| true);
    let has_target = led.iter().any(|handle| choose(handle).is_some());
    _ = timeout(time_limit, transfer_all(cluster, led, choose)).await;
    has_target
}

/// Transfers every leadership that another node can take. Returns whether that finished within `time_limit`.
async fn hand_over(control: &Control, time_limit: Duration) -> bool {
    let deadline = Instant::now() + time_limit;
    loop {
        let mut led = control.replicas.all();
        led.retain(|handle| handle.leads() && another_voter_runs(&control.cluster, handle));
        if led.is_empty() || Instant::now() >= deadline {
            return led.is_empty();
        }
        // Retry until the deadline: a voter may still become eligible.
        transfer_all(&control.cluster, led, |handle| {
            transfer_target(control, handle, TransferCause::Forced, |_| Instant::now() < deadline)
        })
        .await;
        sleep(RETRY_PAUSE).await;
    }
}

/// Transfers each leadership to the voter that `choose` returns, if it returns one.
async fn transfer_all(
    cluster: &Cluster,
    led: Vec<Replica>,
    choose: impl Fn(&Replica) -> Option<NodeId>,
) {
    let choose = &choose;
    let transfer = |handle: Replica| async move {
        let Some(to) = choose(&handle) else { return };
        let transferred = match cluster.is_starved() {
            true => handle.group.transfer_unconfirmed(to).await,
            false => handle.group.transfer_leader(to).await,
        };
        match transferred {
            Ok(()) => tracing::debug!(range = %handle.id(), %to, "transferred leadership"),
            Err(error) => {
                tracing::debug!(range = %handle.id(), %error, "leadership transfer failed")
            }
        }
    };
    stream::iter(led).for_each_concurrent(HAND_OVERS_MAX, transfer).await;
}

/// Whether another voter may still be running. The last node of a cluster that shuts down has none to wait
/// for.
fn another_voter_runs(cluster: &Cluster, handle: &Replica) -> bool {
    let runs = |voter: &ReplicaId| !cluster.peers.state(voter.node).has_ended();
    handle.group.voters().iter().filter(|voter| **voter != handle.group.replica()).any(runs)
}

/// The best target for a leadership transfer among the voters that pass `is_allowed`. Among equally fit voters, the
/// longest log wins, and then the better [rank](preference::Rank). For [`TransferCause::Balance`], the rank comes first.
fn transfer_target(
    control: &Control,
    handle: &Replica,
    cause: TransferCause,
    is_allowed: impl Fn(NodeId) -> bool,
) -> Option<NodeId> {
    let (group, status) = (&handle.group, handle.group.status());
    let mut voters = Vec::from_iter(status.voters.iter().copied());
    voters.retain(|voter| *voter != group.replica() && is_allowed(voter.node));
    let directory = control.cluster.catalog.current();
    let record = directory.range(handle.id()).unwrap_or(&handle.record);
    // Equal voters share the ranges. Otherwise the balancer would move half of them again.
    let offset = handle.id().0.checked_rem(voters.len() as u64)?;
    voters.rotate_left(offset as usize);
    voters.sort_by_cached_key(|voter| {
        let rank = preference::rank(&directory, record, voter.node);
        let rank_first = (cause == TransferCause::Balance).then_some(rank);
        (rank_first, Reverse(group.matched(*voter)), rank)
    });
    let rate = |voter: ReplicaId| {
        (voter.node, candidates::of_voter(&control.cluster, handle, &status, voter))
    };
    // Keep the target of a transfer in flight. Two targets would compete in the election.
    let begun = status.leadership.token.and_then(|token| group.transfer_target(token));
    let kept = cause.choose(begun.filter(|voter| voters.contains(voter)).map(rate));
    kept.or_else(|| cause.choose(voters.into_iter().map(rate)))
}
