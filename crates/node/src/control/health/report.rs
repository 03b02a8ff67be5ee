//! Builds this node's health report.

use latitude_placement::slowness::Slowness;
use latitude_rpc::pb::peer::{
    DamagedReplica, HealthReport, HealthRequest, LeaderView, PeerPath, ReachedNodes,
    RunningReplica, peer_path,
};
use latitude_types::{RangeId, ReplicaId};

use crate::cluster::Cluster;
use crate::cluster::peers::{NoDetour, PathReport};
use crate::host::Host;
use crate::replica::Replicas;
use crate::replica::handle::Replica;
use crate::replica::stored::StoredReplicas;

/// This node's report.
pub(crate) fn report(replicas: &Replicas, request: HealthRequest) -> HealthReport {
    let running = if request.replicas { replicas.all() } else { Vec::new() };
    let damaged = damaged(replicas).into_iter().map(|(range, replica)| DamagedReplica {
        range_id: range.0,
        generation: replica.generation.0,
    });
    let store_damaged =
        replicas.cluster.node().is_ok_and(|own| replicas.cluster.has_damaged_store(own));
    let cluster = &replicas.cluster;
    let unreachable = cluster
        .other_nodes()
        .into_iter()
        .filter(|node| cluster.time_since_reply(*node) > cluster.liveness_timeout());
    let (slow_sync_ms, stalled_percent) = match cluster.slowness() {
        Some(Slowness::Syncs(ms)) => (ms, 0),
        Some(Slowness::Starved(percent)) => (0, percent),
        None => (0, 0),
    };
    let reached = cluster
        .other_nodes()
        .into_iter()
        .filter(|node| cluster.is_live(*node) && !cluster.has_damaged_store(*node));
    HealthReport {
        reached: Some(ReachedNodes { nodes: reached.map(|node| node.0).collect() }),
        unreachable: unreachable.map(|node| node.0).collect(),
        detours: replicas.host.config.detours.name().to_owned(),
        paths: if request.replicas { paths(cluster) } else { Vec::new() },
        store_damaged,
        awaited_ranges: replicas.awaited_ranges.lock().iter().map(|range| range.0).collect(),
        quarantine: replicas.cluster.quarantine().unwrap_or_default(),
        damaged: damaged.collect(),
        store_copies: replicas.store_copies.lock().clone(),
        disk_full: replicas.host.is_disk_full(),
        lacks_inodes: replicas.host.lacks_inodes(),
        sizes: replicas.sizes.own.lock().clone(),
        shedding: replicas.host.metrics.shedding.report(),
        write_limit: replicas.host.throttle.reported_limit().unwrap_or(0),
        snapshots: super::snapshots::outgoing(replicas, request),
        stopping: replicas.host.stopping.is_cancelled(),
        clock_unsynced: replicas.cluster.peers.is_unsynced(),
        slow_sync_ms,
        stalled_percent,
        directory_version: replicas.cluster.catalog.current().version(),
        replicas: running.iter().map(|handle| replica(&replicas.host, handle)).collect(),
    }
}

/// The paths that use a relay or fail.
fn paths(cluster: &Cluster) -> Vec<PeerPath> {
    // The last replies of a dead node reach all peers within a ping interval and a round trip.
    // Their sum is less than half of the liveness timeout.
    let long_silence = cluster.liveness_timeout() * 3 / 2;
    let to_wire = |path: PathReport| PeerPath {
        peer: path.peer.0,
        relay: path.relay.map(|relay| relay.0),
        probes_fail: path.do_probes_fail,
        no_detour: no_detour(path.no_detour).into(),
        round_trip_us: path.round_trip.unwrap_or_default().as_micros() as u64,
        long_silent: cluster.time_since_reply(path.peer) > long_silence,
    };
    let paths = cluster.peers.path_reports().into_iter();
    let is_faulty = |path: &PathReport| {
        path.relay.is_some() || path.no_detour.is_some() || !cluster.is_live(path.peer)
    };
    paths.filter(is_faulty).map(to_wire).collect()
}

fn no_detour(reason: Option<NoDetour>) -> peer_path::NoDetour {
    match reason {
        None | Some(NoDetour::Searching) => peer_path::NoDetour::Searching,
        Some(NoDetour::Off) => peer_path::NoDetour::Off,
        Some(NoDetour::NoRelay) => peer_path::NoDetour::NoRelay,
        Some(NoDetour::Forbidden) => peer_path::NoDetour::Forbidden,
        Some(NoDetour::Full) => peer_path::NoDetour::Full,
    }
}

/// Why the node of a report is slow, if it is.
pub(super) fn slowness(report: &HealthReport) -> Option<Slowness> {
    match (report.slow_sync_ms, report.stalled_percent) {
        (0, 0) => None,
        (ms, 0) => Some(Slowness::Syncs(ms)),
        (_, percent) => Some(Slowness::Starved(percent)),
    }
}

/// The replicas that are quarantined on their own.
fn damaged(replicas: &Replicas) -> Vec<(RangeId, ReplicaId)> {
    let Ok(own) = replicas.cluster.node() else { return Vec::new() };
    let ranges: Vec<_> = replicas.quarantined.lock().keys().copied().collect();
    if ranges.is_empty() {
        return Vec::new();
    }
    // The generation comes from the store: the directory may name the replacement already.
    let Ok(stored) = StoredReplicas::load(&*replicas.host.engine, own) else { return Vec::new() };
    ranges.into_iter().filter_map(|range| Some((range, stored.of(range)?))).collect()
}

fn replica(host: &Host, handle: &Replica) -> RunningReplica {
    let group = &handle.group;
    let leader = group.leadership().token.map(|token| {
        let status = group.status();
        LeaderView {
            term: token.term,
            voters: status.voters.iter().map(|voter| voter.node.0).collect(),
            silent: status.unresponsive.iter().map(|member| member.node.0).collect(),
        }
    });
    RunningReplica {
        range_id: handle.id().0,
        generation: group.replica().generation.0,
        applied: group.applied_position().0.index,
        leader,
        deposed: host.metrics.times_deposed(handle.id()),
    }
}
