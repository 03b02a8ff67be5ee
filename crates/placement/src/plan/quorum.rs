//! Ranges that have lost their quorum. Their replicas cannot change, so the plan reports a remedy to the
//! operator.

use latitude_types::ReplicaId;

use super::{Cluster, Range};

/// Whether a replica is undamaged and its node is reachable.
pub(super) fn can_vote(cluster: &Cluster, range: &Range, replica: ReplicaId) -> bool {
    cluster.nodes.get(&replica.node).is_some_and(|node| node.health.answers())
        && !range.damaged.contains(&replica)
}

/// Whether the meta range has lost its quorum. No record can change then.
pub fn meta_lacks_quorum(cluster: &Cluster) -> bool {
    let mut ranges = cluster.ranges.values();
    ranges.any(|range| cluster.keyspaces[&range.keyspace].is_meta && is_lost(cluster, range))
}

/// Whether a range has lost its quorum. During a change, the log may have the old or the new voters, so both
/// sets must lack a majority.
fn is_lost(cluster: &Cluster, range: &Range) -> bool {
    [&range.record.current.voters, &range.target().voters].into_iter().all(|voters| {
        voters.iter().filter(|voter| can_vote(cluster, range, **voter)).count() * 2 <= voters.len()
    })
}

/// Explains why a range has no quorum and how to recover. Returns `None` if the range has a quorum.
pub(super) fn explain_lost_quorum(cluster: &Cluster, range: &Range) -> Option<String> {
    if !is_lost(cluster, range) {
        return None;
    }
    let (mut missing, mut unreachable) = (Vec::new(), Vec::new());
    let mut quarantined = None;
    for voter in range.record.current.voters.iter().filter(|one| !can_vote(cluster, range, **one)) {
        let node = voter.node;
        if !cluster.nodes.contains_key(&node) {
            missing.push(format!("{node} has left"));
        } else if cluster.nodes[&node].is_quarantined {
            missing.push(format!("the store of {node} is quarantined"));
            quarantined = Some(node);
        } else if range.damaged.contains(voter) {
            missing.push(format!("the replica on {node} is damaged"));
        } else {
            missing.push(format!("{node} is unreachable"));
            unreachable.push(node.to_string());
        }
    }
    let effect = match cluster.keyspaces[&range.keyspace].is_meta {
        true => "no range can be repaired or moved",
        false => "its replicas cannot change",
    };
    let last_resort = "see `latitude recover --help`";
    let remedy = match (unreachable.is_empty(), quarantined) {
        (true, Some(node)) => format!("Read `latitude admin status` before you stop {node}"),
        (true, None) => format!("Keep the stores, which hold the last copies, and {last_resort}"),
        (false, _) => format!(
            "Restart {} with the same store. If the stores are lost, {last_resort}",
            unreachable.join(" or ")
        ),
    };
    Some(format!("the range has no quorum ({}), so {effect}. {remedy}", missing.join(", ")))
}
