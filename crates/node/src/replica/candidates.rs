//! Collects the facts by which `latitude_placement` rates a voter as the next leader.

use std::time::Duration;

use latitude_consensus::GroupStatus;
use latitude_placement::Candidate;
use latitude_types::{NodeId, ReplicaId};

use crate::cluster::Cluster;
use crate::replica::handle::Replica;

/// A starved node allows replies to be this much older, because they wait until its process runs again.
const STALL_ALLOWANCE: Duration = Duration::from_secs(2);

/// The flaws that a node reports about itself. All voters agree on them, so an election can order its candidates by them.
pub(crate) fn reported(cluster: &Cluster, node: NodeId) -> Candidate {
    if cluster.node() == Ok(node) {
        return Candidate {
            is_stopping: cluster.host.stopping.is_cancelled(),
            has_wrong_clock: cluster.peers.is_unsynced(),
            is_disk_full: cluster.host.is_disk_full(),
            declines: cluster.declines_leaders(),
            ..Candidate::default()
        };
    }
    let state = cluster.peers.state(node);
    Candidate {
        is_stopping: state.is_stopping,
        has_wrong_clock: state.is_clock_unsynced,
        is_disk_full: state.is_disk_full,
        declines: state.declines_leaders,
        ..Candidate::default()
    }
}

/// The flaws that all replicas of a peer share.
pub(crate) fn of_node(cluster: &Cluster, node: NodeId) -> Candidate {
    let state = cluster.peers.state(node);
    let offset = Duration::from_millis(cluster.peers.clock_offset_ms(node).unsigned_abs());
    let is_starved = cluster.is_starved();
    // If this node's clock is wrong, or it reads replies late, every peer has an offset.
    let has_offset = offset > cluster.host.config.max_clock_offset
        && !cluster.peers.is_unsynced()
        && !is_starved;
    let is_live = match is_starved {
        true => cluster.time_since_reply(node) <= cluster.liveness_timeout() + STALL_ALLOWANCE,
        false => cluster.is_live(node),
    };
    Candidate {
        is_unreachable: !is_live || state.has_ended(),
        has_just_started: cluster.leases.may_be_silent(node),
        is_stopping: state.is_stopping,
        has_wrong_clock: state.is_clock_unsynced || has_offset,
        is_disk_full: state.is_disk_full,
        cannot_connect: cluster.cannot_connect(node),
        declines: state.declines_leaders || cluster.keeps_failing(node),
        ..Candidate::default()
    }
}

/// The flaws of another voter of a range that this node leads.
pub(crate) fn of_voter(
    cluster: &Cluster,
    handle: &Replica,
    status: &GroupStatus,
    voter: ReplicaId,
) -> Candidate {
    let directory = cluster.catalog.current();
    let record = directory.range(handle.id()).unwrap_or(&handle.record);
    let staying = record.next().map_or(&record.voters, |next| &next.voters);
    let is_origin = handle.group.origins().borrow().iter().any(|origin| origin.node == voter.node);
    Candidate {
        lacks_log: match cluster.is_starved() {
            true => !handle.group.has_log(status, voter),
            false => !handle.group.keeps_up(status, voter),
        },
        is_no_origin: handle.has_streams() && !is_origin,
        is_leaving: !staying.contains(&voter),
        ..of_node(cluster, voter.node)
    }
}
