//! Closes the replicas of a removed store, which only grow stale, except those that may have the last copy of a write.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use latitude_rpc::pb::peer::HealthReport;
use latitude_types::{NodeId, RangeId, ReplicaId};

use crate::replica::Replicas;

/// Closes each replica whose range has an intact quorum on peers.
///
/// The reports must have been requested after this node noticed the removal. If several stores of a range are removed,
/// the last node to notice then counts none of them.
pub(super) async fn close_others(replicas: &Replicas, reports: &BTreeMap<NodeId, HealthReport>) {
    for handle in replicas.all() {
        let configuration = Arc::clone(&handle.group.configuration().borrow());
        if has_intact_quorum(handle.id(), &configuration.voters, reports) {
            replicas.close(handle.id()).await;
        }
    }
}

/// Whether a majority of each set of voters is intact. Fewer voters may all have missed a committed write.
pub(super) fn has_intact_quorum(
    range: RangeId,
    voter_sets: &[BTreeSet<ReplicaId>],
    reports: &BTreeMap<NodeId, HealthReport>,
) -> bool {
    let is_intact = |voter: &&ReplicaId| {
        reports.get(&voter.node).is_some_and(|report| {
            report.quarantine.is_empty()
                && report.damaged.iter().all(|damaged| damaged.range_id != range.0)
        })
    };
    !voter_sets.is_empty()
        && voter_sets
            .iter()
            .all(|voters| voters.iter().filter(is_intact).count() * 2 > voters.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_one_voter_of_three_nor_the_target_of_a_move_is_a_quorum() {
        let has_quorum = |sets: &[&[u32]], intact: &[u32]| {
            let voter = |node: &u32| ReplicaId { node: NodeId(*node), ..ReplicaId::default() };
            let sets: Vec<_> = sets.iter().map(|set| set.iter().map(voter).collect()).collect();
            let reports = intact.iter().map(|node| (NodeId(*node), HealthReport::default()));
            has_intact_quorum(RangeId(7), &sets, &reports.collect())
        };
        assert!(has_quorum(&[&[1, 2, 3]], &[2, 3]));
        assert!(!has_quorum(&[&[1, 2, 3]], &[3]));
        assert!(!has_quorum(&[&[1], &[2]], &[2, 3]));
        assert!(!has_quorum(&[], &[2, 3]));
    }
}
