//! Replaces lost leaders without waiting for their leases to end.
//!
//! ```text
//!   messages ─▶ suspected peers ─┐ exchanged in ping replies
//!   suspicions of other nodes ───┴─▶ most voters suspect the leader? ─▶ the first remaining voter campaigns at once
//! ```
//!
//! Raft alone takes twice as long to detect a dead leader: a follower campaigns only after the lease and an
//! election timeout, which are sized for the longest distance. Raft's timeouts still cover the failures that
//! this task misses, and ranges in which a voter promises a lease.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use latitude_consensus::Transport;
use latitude_types::{RangeId, ReplicaId};
use tokio::time::{Instant, sleep};

use crate::cluster::Cluster;
use crate::host::Host;
use crate::replica::handle::Replica;
use crate::replica::{Replicas, quiescence};

/// If this task wakes this late, the whole machine may have paused. Missing messages then prove nothing.
const LATE: Duration = Duration::from_millis(150);
/// The next voter in line waits this long, plus two round trips.
const NEXT_AFTER: Duration = Duration::from_millis(200);
/// It waits this much longer for each lost range: the voter before it has many elections to win.
const NEXT_AFTER_EACH: Duration = Duration::from_millis(1);
/// In a range that has been idle this long, the voter with the lowest id does not compare logs: thousands of ranges
/// may lose their leader at once.
const WRITTEN_WITHIN_MS: u64 = 10_000;

/// Detects lost leaders until the node stops.
pub(crate) async fn run(replicas: Arc<Replicas>) {
    let every = replicas.cluster.ping_interval();
    let mut awake_since = Instant::now();
    let mut lost: BTreeMap<RangeId, (ReplicaId, Instant)> = BTreeMap::new();
    loop {
        let due = Instant::now() + every;
        sleep(every).await;
        if due.elapsed() > LATE {
            awake_since = Instant::now();
        }
        replicas.cluster.update_suspects(awake_since);
        quiescence::update_liveness(&replicas);
        if replicas.host.is_draining() {
            continue;
        }
        if replicas.cluster.peers.silences().is_empty() {
            lost.clear();
            continue;
        }
        let ranges = replicas.awake();
        lost.retain(|range, _| ranges.binary_search_by_key(range, Replica::id).is_ok());
        let turn = NEXT_AFTER
            + NEXT_AFTER_EACH * lost.len() as u32
            + 2 * replicas.cluster.peers.round_trip_max();
        let mut campaigns = Vec::new();
        for handle in &ranges {
            let leader = lost_leader(&replicas.cluster, handle)
                .filter(|_| !may_be_leased(&replicas.cluster, handle));
            let Some(leader) = leader else {
                lost.remove(&handle.id());
                continue;
            };
            let is_news = lost.get(&handle.id()).is_none_or(|(known, _)| *known != leader);
            let (known, since) = lost.entry(handle.id()).or_insert((leader, Instant::now()));
            if *known != leader {
                (*known, *since) = (leader, Instant::now());
            }
            let Some(place) = place_in_line(&replicas, handle) else { continue };
            if since.elapsed() >= turn * place {
                // If it fails, Raft's own timeouts find the next leader.
                *since = Instant::now() + Duration::from_secs(1);
                campaigns.push(campaign(&replicas.host, handle, leader));
            } else if is_news && has_recent_writes(&replicas.host, handle) {
                campaign_if_ahead(&replicas, handle, leader);
            }
        }
        join_all(campaigns).await;
    }
}

fn has_recent_writes(host: &Host, handle: &Replica) -> bool {
    let (now, written) = (host.clock.hybrid().peek(), handle.group.commit_ts_max().time);
    now.ms().saturating_sub(written.ms()) < WRITTEN_WITHIN_MS
}

/// Saves a message between regions if the only other voter was the spare one, and so cannot win.
fn campaign_if_ahead(replicas: &Replicas, handle: &Replica, lost: ReplicaId) {
    let mut others = Vec::from_iter(handle.group.voters());
    others.retain(|voter| ![lost, handle.group.replica()].contains(voter));
    if let [first] = others[..]
        && !replicas.cluster.peers.is_near(first.node)
    {
        let handle = handle.clone();
        // After a failure, this voter still has its own turn.
        let campaign = async move { drop(handle.group.fail_over_if_ahead(lost, first).await) };
        replicas.host.tasks.spawn("early campaign", campaign);
    }
}

async fn campaign(host: &Host, handle: &Replica, lost: ReplicaId) {
    // The range may only seem idle, because this voter missed a write. Its futile campaign would then defeat
    // that of any voter with a lower id.
    let own = handle.group.replica();
    let outranks_a_voter = handle.group.voters().iter().any(|voter| *voter != lost && *voter < own);
    let compares_logs = outranks_a_voter || has_recent_writes(host, handle);
    if let Err(error) = handle.group.fail_over(lost, compares_logs).await {
        tracing::debug!(range = %handle.id(), %error, "the failover election failed");
    }
}

/// The leader of a range, if most voters suspect it. A joint configuration needs a majority of each set.
fn lost_leader(cluster: &Cluster, handle: &Replica) -> Option<ReplicaId> {
    let leadership = handle.group.leadership();
    let leader = leadership.leader.filter(|_| leadership.token.is_none())?;
    let configuration = Arc::clone(&handle.group.configuration().borrow());
    let silences = cluster.peers.silences();
    let nodes = |set: &BTreeSet<ReplicaId>| set.iter().map(|voter| voter.node).collect();
    let is_suspected = configuration
        .voters
        .iter()
        .all(|set| silences.is_suspected_by_most(leader.node, &nodes(set)));
    (is_suspected && !configuration.voters.is_empty()).then_some(leader)
}

/// Whether any voter promises a lease. One is enough: the leader may not know that the others have withdrawn theirs.
fn may_be_leased(cluster: &Cluster, handle: &Replica) -> bool {
    cluster.leases.any_promised(handle.group.voters().into_iter().map(|voter| voter.node))
}

/// The number of unsuspected voters that come before this node. The preferred leader is first. Voters that decline
/// leaderships come late, and those with a full disk last, because they reject writes.
fn place_in_line(replicas: &Replicas, handle: &Replica) -> Option<u32> {
    let Replicas { host, cluster, .. } = replicas;
    let own = handle.group.replica();
    let directory = cluster.catalog.current();
    let record = directory.range(handle.id()).unwrap_or(&handle.record);
    let voters = handle.group.voters();
    let silent = cluster.peers.silences().reported_by(own.node);
    let in_line = record.voters.iter().filter(|voter| voters.contains(voter));
    let mut in_line: Vec<_> = in_line.filter(|voter| !silent.contains(&voter.node)).collect();
    in_line.sort_by_cached_key(|voter| {
        if **voter == own {
            return (host.is_disk_full(), cluster.declines_leaders());
        }
        let state = cluster.peers.state(voter.node);
        (state.is_disk_full, state.declines_leaders)
    });
    in_line.into_iter().position(|voter| *voter == own).map(|place| place as u32)
}
