//! Sends a step through a third node while the link to its receiver is cut.
//!
//! Only the replicas of a record settle its transaction. Without a relay, one cut link would keep its keys locked,
//! although all its ranges have quorums. A relay stores nothing, and every step is safe to repeat.

use std::time::Duration;

use bytes::Bytes;
use latitude_directory::RangeRecord;
use latitude_range::Step;
use latitude_types::{Error, NodeId, Reason};

use super::delivery::no_reply;
use crate::kv::Kv;

/// The reachable nodes that do not report `target` as silent, nearest first.
pub(super) fn candidates(kv: &Kv, target: NodeId) -> Vec<NodeId> {
    let cluster = &kv.cluster;
    if cluster.catalog.current().is_gone(target) {
        return Vec::new();
    }
    let mut nodes = cluster.other_nodes();
    nodes.retain(|node| *node != target && kv.cluster.is_reachable(*node));
    nodes.retain(|node| !cluster.peers.silences().reports(*node, target));
    nodes.sort_by_cached_key(|node| cluster.peers.state(*node).round_trip.unwrap_or(Duration::MAX));
    nodes
}

/// Whether a node may relay a step for a range.
pub(super) fn may_carry(relay: NodeId, step: &Step, range: &RangeRecord) -> bool {
    match step {
        // It takes no lock, so its client can try another node, as for a plain write.
        Step::Commit(_) => false,
        // Its values must stay in the regions of the range.
        Step::Prepare(_) => range.replica_on(relay).is_some(),
        Step::Ask { .. } | Step::Finish { .. } | Step::EarlyFinish { .. } | Step::Forget { .. } => {
            true
        }
    }
}

/// Whether this node reaches a majority of a range's voters, but only with relays.
pub(super) fn completes_majority(kv: &Kv, range: &RangeRecord) -> bool {
    let voters = range.voters.iter().map(|voter| voter.node);
    let (direct, cut): (Vec<_>, Vec<_>) = voters.partition(|node| kv.cluster.is_reachable(*node));
    let relayed = cut.iter().filter(|node| !candidates(kv, **node).is_empty()).count();
    let majority = range.voters.len() / 2 + 1;
    direct.len() < majority && direct.len() + relayed >= majority
}

/// On the relay: sends an encoded message to its receiver, and returns the encoded response.
pub(super) async fn forward(kv: &Kv, target: NodeId, message: Bytes) -> Result<Bytes, Error> {
    if !kv.cluster.is_reachable(target) {
        return Err(Error::new(Reason::Unreachable, format!("{target} is unreachable")));
    }
    tokio::select! {
        biased;
        response = kv.cluster.peers.transaction(target, message) => response,
        () = kv.cluster.until_unreachable(target) => Err(no_reply(target)),
    }
}
