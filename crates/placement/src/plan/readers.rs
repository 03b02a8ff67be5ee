//! Adds learners in regions that read a range often and have no replica of it.
//!
//! The record does not mark these learners. Once [`remain`] returns false for the region, the keyspace's
//! policy removes the learner as surplus.

use super::board::Board;
use super::even::emptiest;
use super::{Cluster, Range, Reason};
use crate::Replicas;
use crate::load::Kind;

pub(super) fn propose(board: &mut Board<'_>) {
    let cluster = board.cluster;
    for (id, range) in &cluster.ranges {
        for (region, reads) in far(cluster, range) {
            if cluster.keyspaces[&range.keyspace].follows_readers
                && board.has_room()
                && board.may_improve(*id)
                && let Some(to) = emptiest(board, range, &board.nodes_in(region))
            {
                let mut next = range.record.at_rest.clone();
                next.learners.push(range.new_on(to));
                board.begin(*id, next, Reason::Readers, reads);
            }
        }
    }
}

/// The regions that justify a learner, with their read rates. A learner receives every write, so the region's
/// reads must exceed the range's writes.
pub(super) fn far<'a>(
    cluster: &'a Cluster,
    range: &'a Range,
) -> impl Iterator<Item = (&'a str, f64)> {
    let traffic = &range.traffic;
    traffic.regions().filter(|region| !region.is_empty()).filter_map(|region| {
        let reads = traffic.sent_by(region, Kind::LOCAL_READS).steady();
        let is_worth =
            reads >= cluster.thresholds.busy() && reads > traffic.total(Kind::WRITES).peak();
        (is_worth && !are_served(cluster, &range.record.at_rest, region)).then_some((region, reads))
    })
}

/// Whether a region keeps its replica for its readers. A quarter of the read rate that adds a learner is
/// enough to keep it.
pub(super) fn remain(cluster: &Cluster, range: &Range, region: &str) -> bool {
    let reads = range.traffic.sent_by(region, Kind::LOCAL_READS).peak();
    cluster.keyspaces[&range.keyspace].follows_readers
        && (range.is_unmeasured || reads >= cluster.thresholds.busy() / 4.0)
}

pub(super) fn are_served(cluster: &Cluster, replicas: &Replicas, region: &str) -> bool {
    replicas.iter().any(|replica| cluster.is_in(replica.node, region))
}
