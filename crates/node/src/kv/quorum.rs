//! Decides whether this node knows that a range has no quorum. A request that needs one is then refused at once.
//!
//! The evidence is that a majority of the voters is unreachable, or has not acknowledged this leader for a whole lease.
//! A missing leader is no evidence, so requests wait for an election or a transfer. Safety does not depend on this
//! module: a wrong verdict only refuses a request that could have been served.

use std::sync::Arc;
use std::time::Duration;

use latitude_directory::RangeRecord;
use latitude_types::{Error, NodeId, RangeId, ReplicaId};
use tokio::time::{Instant, sleep_until};

use crate::cluster::Cluster;
use crate::cluster::liveness::SUSPECT_AFTER;
use crate::replica::handle::{Replica, no_quorum};

/// A waiting request checks for a lost quorum after this time. A read under a lease is answered before.
const FIRST_CHECK: Duration = Duration::from_millis(20);
/// The interval of its further checks.
const CHECK_EVERY: Duration = Duration::from_millis(100);

/// The `NO_QUORUM` error for the range of a replica, if this node knows that the range has no quorum.
pub(crate) fn missing(cluster: &Cluster, handle: &Replica) -> Option<Error> {
    let group = &handle.group;
    if group.leads_without_quorum() {
        return Some(handle.no_quorum(group.status().unresponsive_voters()));
    }
    if cluster.peers.silences().is_empty() {
        return None;
    }
    // A leader that is reachable from here may reach voters that this node does not.
    let leader = group.leadership().leader.filter(|leader| !is_unreachable(cluster, leader.node));
    let directory = cluster.catalog.current();
    let leader_misses =
        |node| leader.is_none_or(|leader| cluster.peers.silences().reports(leader.node, node));
    let is_out =
        |node| directory.is_gone(node) || is_unreachable(cluster, node) && leader_misses(node);
    let configuration = Arc::clone(&group.configuration().borrow());
    // A joint configuration needs a majority of each set.
    configuration.voters.iter().find_map(|voters| majority_out(handle.id(), voters.iter(), is_out))
}

/// Like [`missing`], but uses the directory's record. For a request that no reachable node has served.
pub(crate) fn missing_by_record(cluster: &Cluster, record: &RangeRecord) -> Option<Error> {
    let directory = cluster.catalog.current();
    let is_out = |node| directory.is_gone(node) || is_unreachable(cluster, node);
    majority_out(record.id, record.voters.iter(), is_out)
}

/// Fails with `NO_QUORUM` if the failure detector reports most voters of the meta range.
pub(crate) fn check_meta(cluster: &Cluster) -> Result<(), Error> {
    let directory = cluster.catalog.current();
    let missing = directory.range(RangeId::META).and_then(|meta| missing_by_record(cluster, meta));
    missing.map_or(Ok(()), Err)
}

/// Resolves with the `NO_QUORUM` error once the quorum is known to be missing, or with `None` at `until`.
pub(crate) async fn lost(cluster: &Cluster, handle: &Replica, until: Instant) -> Option<Error> {
    let mut wait = FIRST_CHECK;
    loop {
        sleep_until(until.min(Instant::now() + wait)).await;
        let missing = missing(cluster, handle);
        if missing.is_some() || Instant::now() >= until {
            return missing;
        }
        wait = CHECK_EVERY;
    }
}

/// The `NO_QUORUM` error, if the remaining voters are not a majority.
fn majority_out<'a>(
    range: RangeId,
    voters: impl ExactSizeIterator<Item = &'a ReplicaId>,
    is_out: impl Fn(NodeId) -> bool,
) -> Option<Error> {
    let count = voters.len();
    let out: Vec<_> = voters.map(|voter| voter.node).filter(|node| is_out(*node)).collect();
    (!out.is_empty() && out.len() * 2 >= count).then(|| no_quorum(range, count, out))
}

/// Whether the failure detector reports a node, and the node has not returned since. The detector allows for pauses of
/// this process.
fn is_unreachable(cluster: &Cluster, node: NodeId) -> bool {
    if !cluster.is_suspect(node) {
        return false;
    }
    let state = cluster.peers.state(node);
    match state.last_seen() {
        Some(seen) => seen.elapsed() > SUSPECT_AFTER,
        // Either its process has exited, or it has never replied and may still be starting together with this
        // node.
        None => {
            state.last_reply.is_some()
                || cluster.time_since_reply(node) > cluster.liveness_timeout()
        }
    }
}
