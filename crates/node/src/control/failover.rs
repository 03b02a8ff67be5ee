//! Replaces lost leaders without waiting for their leases to end.
//!
//! ```text
//!   messages ─▶ suspected peers ─┐ pushed when they change, and repeated in ping replies
//!   suspicions of other nodes ───┴─▶ most voters suspect the leader? ─▶ the first remaining voter campaigns at once
//! ```
//!
//! Raft alone takes twice as long to detect a dead leader: a follower campaigns only after the lease and an
//! election timeout, which are sized for the longest distance. Raft's timeouts still cover the failures that
//! this task misses, and ranges in which a voter promises a lease.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use latitude_types::{RangeId, ReplicaId};
use tokio::time::Instant;

use crate::cluster::Cluster;
use crate::host::Host;
use crate::replica::handle::Replica;
use crate::replica::{Replicas, candidates, preference, quiescence};

/// The next voter in line waits this long, plus two round trips.
const NEXT_AFTER: Duration = Duration::from_millis(200);
/// It waits this much longer for each lost range: the voter before it has many elections to win.
const NEXT_AFTER_EACH: Duration = Duration::from_millis(1);
/// The line starts again this long after a campaign that has left this voter with the same leader.
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// In a range that has been idle this long, the voter with the lowest id does not compare logs: thousands of ranges
/// may lose their leader at once.
const WRITTEN_WITHIN_MS: u64 = 10_000;

/// For each range, its lost leader and the time from which the voters campaign, one after the other.
type LostLeaders = BTreeMap<RangeId, (ReplicaId, Instant)>;

/// Detects lost leaders until the node stops.
pub(crate) async fn run(replicas: Arc<Replicas>) {
    let cluster = &replicas.cluster;
    let (mut verdicts, mut lost) = (cluster.verdicts(), LostLeaders::new());
    while verdicts.changed().await.is_ok() {
        quiescence::update_liveness(&replicas);
        if replicas.host.is_draining() || cluster.peers.silences().is_empty() {
            lost.clear();
        } else {
            replace_lost_leaders(&replicas, &mut lost);
        }
    }
}

/// Starts a campaign in each range with a lost leader in which this voter is next in line.
fn replace_lost_leaders(replicas: &Replicas, lost: &mut LostLeaders) {
    let Replicas { host, cluster, .. } = replicas;
    let (ranges, now) = (replicas.awake(), Instant::now());
    lost.retain(|range, _| ranges.binary_search_by_key(range, Replica::id).is_ok());
    let spacing =
        NEXT_AFTER + NEXT_AFTER_EACH * lost.len() as u32 + 2 * cluster.peers.round_trip_max();
    for handle in ranges {
        let leader = lost_leader(cluster, &handle).filter(|_| !may_be_leased(cluster, &handle));
        let Some(leader) = leader else {
            lost.remove(&handle.id());
            continue;
        };
        let (known, since) = lost.entry(handle.id()).or_insert((leader, now));
        if *known != leader {
            (*known, *since) = (leader, now);
        }
        if place_in_line(cluster, &handle).is_some_and(|place| now >= *since + spacing * place) {
            *since = now + RETRY_AFTER;
            let compares_logs = must_compare_logs(replicas, &handle, leader);
            // A task of its own, so that a comparison delays no suspicion.
            host.tasks.spawn("early campaign", async move {
                // If it fails, Raft's own timeouts find the next leader.
                if let Err(error) = handle.group.fail_over(leader, compares_logs).await {
                    tracing::debug!(range = %handle.id(), %error, "the failover election failed");
                }
            });
        }
    }
}

/// Whether this voter must find the longest log before it campaigns.
fn must_compare_logs(replicas: &Replicas, handle: &Replica, lost: ReplicaId) -> bool {
    let (own, voters) = (handle.group.replica(), handle.group.voters());
    if voters.len() == 3 {
        // If the other voter has the longer log, it outbids this one.
        return false;
    }
    // The range may only seem idle, because this voter missed a write. Its futile campaign would then defeat
    // that of any voter with a lower id.
    let outranks_a_voter = voters.iter().any(|voter| *voter != lost && *voter < own);
    outranks_a_voter || has_recent_writes(&replicas.host, handle)
}

fn has_recent_writes(host: &Host, handle: &Replica) -> bool {
    let (now, written) = (host.clock.hybrid().peek(), handle.group.commit_ts_max().time);
    now.ms().saturating_sub(written.ms()) < WRITTEN_WITHIN_MS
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

/// The number of unsuspected voters that come before this node. The fittest is first, and the better rank wins a tie.
fn place_in_line(cluster: &Cluster, handle: &Replica) -> Option<u32> {
    let own = handle.group.replica();
    let directory = cluster.catalog.current();
    let record = directory.range(handle.id()).unwrap_or(&handle.record);
    let voters = handle.group.voters();
    let silent = cluster.peers.silences().reported_by(own.node);
    let in_line = record.voters.iter().filter(|voter| voters.contains(voter));
    let mut in_line: Vec<_> = in_line.filter(|voter| !silent.contains(&voter.node)).collect();
    in_line.sort_by_cached_key(|voter| {
        let fitness = candidates::reported(cluster, voter.node).fitness();
        (Reverse(fitness), preference::rank(&directory, record, voter.node))
    });
    in_line.into_iter().position(|voter| *voter == own).map(|place| place as u32)
}
