//! Chooses the nodes for the first replicas of a new keyspace.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use latitude_directory::NodeState;
use latitude_placement::geography::RoundTrips;
use latitude_placement::plan::leader_region;
use latitude_placement::{NodeInfo, PerRegion, Policy, ReplicaSet, place};
use latitude_types::{Error, NodeId};
use tokio::time::{Instant, sleep, timeout};

use crate::cluster::Cluster;
use crate::control::loads::Loads;
use crate::control::planner::view::FOLLOW_LOAD;
use crate::control::records::node_info;
use crate::host::distances::NEAR;
use crate::kv::Kv;

/// The pause between two checks of node liveness.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Places replicas on live nodes. If the policy needs other nodes too, they get a minority of each range's voters.
pub(super) async fn place_on_live(
    cluster: &Cluster,
    policy: &Policy,
    learners: &PerRegion,
    ranges: usize,
) -> Result<Vec<ReplicaSet>, Error> {
    let deadline = Instant::now() + cluster.liveness_timeout();
    loop {
        let nodes = nodes_with_load(cluster);
        let refusal = match place(&nodes, policy, learners, ranges) {
            Ok(placed) => return Ok(placed),
            Err(refusal) => refusal,
        };
        let is_up = |id: &&NodeId| nodes.iter().any(|node| node.id == **id && node.live);
        let has_quorum =
            |set: &ReplicaSet| set.voters.iter().filter(is_up).count() * 2 > set.voters.len();
        let all: Vec<_> = nodes.iter().cloned().map(as_last_resort).collect();
        let Ok(placed) = place(&all, policy, learners, ranges) else { return Err(refusal.into()) };
        // A node that has just joined may be live without having replied yet.
        let may_be_live = |node: &NodeInfo| {
            !node.live
                && cluster.peers.state(node.id).last_reply.is_none()
                && Instant::now() < deadline
        };
        if !nodes.iter().any(may_be_live) {
            return if placed.iter().all(has_quorum) { Ok(placed) } else { Err(refusal.into()) };
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Gives new ranges their first leaders in the region to which the rebalancer would move them. A keyspace such as
/// `locks` is used as soon as it exists.
pub(super) async fn lead_from_best_region(kv: &Kv, prefer: &str, placed: &mut [ReplicaSet]) {
    let (cluster, directory) = (&kv.cluster, kv.cluster.catalog.current());
    let clients: BTreeSet<&str> = directory.nodes().map(|node| node.region.as_str()).collect();
    let clients = Vec::from_iter(clients);
    if !kv.host.config.rebalance
        || directory.is_paused()
        || clients.len() == 1
        || prefer == FOLLOW_LOAD
    {
        return;
    }
    let mut round_trips = RoundTrips::default();
    // Among near nodes, no region is central.
    if !clients.contains(&prefer) && cluster.peers.distance_max() >= NEAR {
        // A silent node must not delay the keyspace. The rebalancer then moves its leaders later.
        let loads = timeout(POLL_INTERVAL + 2 * cluster.peers.round_trip_max(), Loads::collect(kv));
        round_trips = loads.await.unwrap_or_default().round_trips(&directory);
    }
    let region = |node: &NodeId| directory.node(*node).map_or("", |record| record.region.as_str());
    let first = placed.first().and_then(|set| set.voters.first()).map_or("", region);
    for ReplicaSet { voters, .. } in placed {
        let regions: Vec<&str> = voters.iter().map(region).collect();
        let best =
            leader_region(&round_trips, &clients, &regions, (regions[0], first)).unwrap_or(prefer);
        if let Some(index) =
            voters.iter().position(|node| region(node) == best && cluster.is_live(*node))
        {
            voters[..=index].rotate_right(1);
            voters[1..].sort_unstable();
        }
    }
}

/// Makes a node that is not live eligible, but so loaded that placement prefers any live node of its zone.
fn as_last_resort(node: NodeInfo) -> NodeInfo {
    const LOAD: usize = u32::MAX as usize;
    if node.live { node } else { NodeInfo { live: true, replicas: LOAD, leaders: LOAD, ..node } }
}

/// The nodes that may receive replicas, with their replica and leader counts from the directory.
pub(super) fn nodes_with_load(cluster: &Cluster) -> Vec<NodeInfo> {
    let directory = cluster.catalog.current();
    let mut replicas: BTreeMap<NodeId, usize> = BTreeMap::new();
    let mut leaders: BTreeMap<NodeId, usize> = BTreeMap::new();
    for range in directory.ranges() {
        for replica in range.replicas() {
            *replicas.entry(replica.node).or_default() += 1;
        }
        if let Some(preferred) = range.voters.first() {
            *leaders.entry(preferred.node).or_default() += 1;
        }
    }
    directory
        .nodes()
        .filter(|record| record.state == NodeState::Up)
        .map(|record| NodeInfo {
            live: cluster.is_live(record.id),
            replicas: replicas.get(&record.id).copied().unwrap_or(0),
            leaders: leaders.get(&record.id).copied().unwrap_or(0),
            ..node_info(record)
        })
        .collect()
}
