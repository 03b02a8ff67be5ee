//! Transfers leaderships to spread them over the nodes. The rule is in `latitude_placement`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use futures::{StreamExt, stream};
use latitude_placement::{RangeInfo, ReplicaInfo, rebalance_leaders};
use latitude_probe::Mark;
use latitude_rpc::pb::peer::{HealthReport, HealthRequest};
use latitude_streams::Reachability;
use latitude_types::{NodeId, RangeId, ReplicaId};
use tokio::time::{Instant, sleep, timeout};

use super::Control;
use crate::cluster::Cluster;
use crate::control::health::is_short_of_disk;
use crate::control::records::node_info;
use crate::replica::handle::Replica;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The cooldown of a range after this task has transferred its leadership, in election timeouts.
const COOLDOWN_TIMEOUTS: u32 = 3;
/// The most concurrent transfers for balancing.
const TRANSFERS_MAX: usize = 4;
/// The most concurrent transfers when a node gives up all its leaderships.
const HAND_OVERS_MAX: usize = 256;
/// While no leader moves, one check is skipped for every this many replicas, because a check also visits
/// quiescent ones.
const REPLICAS_PER_CHECK: usize = 256;

/// Balances leaders until the node stops.
pub(crate) async fn run(control: Arc<Control>) {
    let cooldown = control.host.config.settings.election_timeout_max * COOLDOWN_TIMEOUTS;
    let mut in_cooldown: BTreeMap<RangeId, Instant> = BTreeMap::new();
    let mut fenced = false;
    let mut skipped = 0;
    loop {
        sleep(CHECK_INTERVAL).await;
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
            transfer_all(led, |handle| {
                transfer_target(&control, handle, |node| has_space(&control, node))
            })
            .await;
            continue;
        }
        hand_over_unreachable(&control).await;
        in_cooldown.retain(|_, since| since.elapsed() < cooldown);
        let replicas = control.replicas.count();
        if in_cooldown.is_empty() && skipped < replicas / REPLICAS_PER_CHECK {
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
    let mut led: BTreeMap<NodeId, usize> = BTreeMap::new();
    let mut ranges = Vec::with_capacity(handles.len());
    for handle in &handles {
        let status = handle.group.status();
        let leader = status.leadership.leader.map(|replica| replica.node);
        if let Some(leader) = leader {
            *led.entry(leader).or_default() += 1;
        }
        // Only the leader knows which followers have caught up, and only it can transfer. But ranges led
        // elsewhere must be counted. Otherwise each node would see its peers as idle, and leaderships would
        // bounce between them.
        if leader != Some(own) {
            let (id, replicas) = (handle.id(), Vec::new());
            ranges.push(RangeInfo { id, replicas, leader, is_joint: false, transferring_to: None });
            continue;
        }
        let record = directory.range(handle.id()).unwrap_or(&handle.record);
        let origins = Arc::clone(&handle.group.origins().borrow());
        // A voter that is not an origin yet lacks the others' local writes, and would only transfer the
        // leadership again.
        let may_lead =
            |node| !handle.has_streams() || origins.iter().any(|origin| origin.node == node);
        let is_changing = record.next().is_some() || !record.leaving().is_empty();
        let replicas = record.replicas().map(|replica| ReplicaInfo {
            node: replica.node,
            is_voter: status.voters.contains(&replica) && may_lead(replica.node),
            is_caught_up: replica == handle.group.replica()
                || handle.group.keeps_up(&status, replica),
        });
        ranges.push(RangeInfo {
            id: handle.id(),
            replicas: replicas.collect(),
            leader,
            is_joint: status.joint,
            transferring_to: (is_changing || in_cooldown.contains_key(&handle.id())).then_some(own),
        });
    }
    let nodes: Vec<_> = directory
        .nodes()
        .map(|record| {
            let mut info = node_info(record);
            info.live = can_take_over(&control.cluster, record.id)
                && has_space(control, record.id)
                && is_steady(control, record.id)
                && !control.cluster.cannot_connect(record.id);
            info.leaders = led.get(&record.id).copied().unwrap_or(0);
            info
        })
        .collect();
    let mine = |transfer: &latitude_placement::Transfer| transfer.from == own;
    let mut transfers = Vec::new();
    for transfer in rebalance_leaders(&nodes, &ranges, TRANSFERS_MAX).into_iter().filter(mine) {
        let Some(handle) = control.replicas.get(transfer.range) else { continue };
        in_cooldown.insert(transfer.range, Instant::now());
        if control.cluster.leases.are_in_use() {
            Mark::TransferUnderLease.hit();
        }
        transfers.push(async move {
            if !is_fit_to_lead(&control.cluster, transfer.to).await {
                return;
            }
            match handle.group.transfer_leader(transfer.to).await {
                Ok(()) => {
                    tracing::debug!(range = %transfer.range, to = %transfer.to, "transferred leadership")
                }
                Err(error) => tracing::debug!(range = %transfer.range, %error, "leadership transfer failed"),
            }
        });
    }
    // Each transfer takes a round trip, so they run concurrently.
    join_all(transfers).await;
}

/// Whether a node is live, and would not refuse a transfer because it has just started.
fn can_take_over(cluster: &Cluster, node: NodeId) -> bool {
    cluster.is_live(node) && !cluster.leases.may_be_silent(node)
}

/// Checks with a node that it is neither stopping nor short of disk, since its last report may be older. A leadership
/// would end with the process of a stopping node, and a full one would refuse the range's writes.
async fn is_fit_to_lead(cluster: &Cluster, node: NodeId) -> bool {
    if !cluster.peers.state(node).reports_health {
        return true;
    }
    health_of(cluster, node).await.is_some_and(|report| !report.stopping && !report.disk_full)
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
    led.retain(|handle| handle.leads() && silences.is_lost(own, &voters_of(handle)));
    transfer_all(led, |handle| {
        let voters = voters_of(handle);
        // If the others can connect nowhere, only this node can win an election.
        let reaches_quorum = |target| {
            let reached = voters.iter().filter(|voter| !silences.reports(target, **voter));
            silences.reports(target, own) && reached.count() * 2 > voters.len()
        };
        transfer_target(control, handle, reaches_quorum)
    })
    .await;
}

fn is_steady(control: &Control, node: NodeId) -> bool {
    !control.cluster.peers.state(node).declines_leaders
}

fn has_space(control: &Control, node: NodeId) -> bool {
    !is_short_of_disk(control, node)
}

/// Transfers every leadership that another node can take. Returns whether that finished within `time_limit`.
pub(crate) async fn hand_over(control: &Control, time_limit: Duration) -> bool {
    let deadline = Instant::now() + time_limit;
    loop {
        let mut led = control.replicas.all();
        led.retain(|handle| handle.leads() && another_voter_runs(&control.cluster, handle));
        if led.is_empty() || Instant::now() >= deadline {
            return led.is_empty();
        }
        // Retry until the deadline: a voter may still become eligible.
        transfer_all(led, |handle| transfer_target(control, handle, |_| Instant::now() < deadline))
            .await;
        sleep(Duration::from_millis(50)).await;
    }
}

/// Transfers each leadership to the voter that `choose` returns, if it returns one.
async fn transfer_all(led: Vec<Replica>, choose: impl Fn(&Replica) -> Option<ReplicaId>) {
    let choose = &choose;
    let transfer = |handle: Replica| async move {
        if let Some(to) = choose(&handle)
            && let Err(error) = handle.group.transfer_leader(to.node).await
        {
            tracing::debug!(range = %handle.id(), %error, "leadership transfer failed");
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

/// The best target for a leadership transfer among the voters that pass `is_fit`. Prefers one with disk
/// space, then one that does not pause often, then the longest log.
fn transfer_target(
    control: &Control,
    handle: &Replica,
    is_fit: impl Fn(NodeId) -> bool,
) -> Option<ReplicaId> {
    let (group, status) = (&handle.group, handle.group.status());
    let can_lead = |voter: &ReplicaId| {
        *voter != group.replica()
            && is_fit(voter.node)
            && can_take_over(&control.cluster, voter.node)
            && group.keeps_up(&status, *voter)
    };
    let voters = status.voters.iter().copied().filter(can_lead);
    // Keep the target of a transfer in flight. Two targets would compete in the election.
    let begun = status.leadership.token.and_then(|token| group.transfer_target(token));
    begun.filter(can_lead).or(voters.max_by_key(|voter| {
        (has_space(control, voter.node), is_steady(control, voter.node), group.matched(*voter))
    }))
}
