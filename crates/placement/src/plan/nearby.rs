//! Keeps the voters of a home that survives a region in the regions nearest to it.
//!
//! A voter comes nearer if it is much too far, and balancing moves none that would then be a little too far. The two
//! thresholds differ, so that noise moves no voter back and forth. A repair ignores distance.

use std::collections::BTreeSet;
use std::time::Duration;

use latitude_types::NodeId;

use super::balance::least_loaded;
use super::planner::Planner;
use super::{Prefer, Range, lead, readers};
use crate::Replicas;
use crate::home::EQUALLY_NEAR;

fn is_much_farther(distance: Duration, best: Duration) -> bool {
    distance > best + (2 * EQUALLY_NEAR).max(best / 5)
}

fn is_farther(distance: Duration, best: Duration) -> bool {
    distance > best + EQUALLY_NEAR.max(best / 10)
}

/// Replaces the farthest voter by one in the nearest region that has none, if the voters are much too far.
pub(super) fn nearer_voters(planner: &Planner<'_>, range: &Range) -> Option<Replicas> {
    let (cluster, current) = (planner.cluster, &range.record.current);
    let regions = regions_by_distance(planner, range)?;
    let voters = by_distance(planner, &regions, current.voters.iter().map(|voter| voter.node))?;
    voters.iter().zip(&regions).find(|(voter, best)| is_much_farther(voter.0, best.0))?;
    let &(farthest, from) = voters.last()?;
    let old = *current.voters.iter().find(|voter| voter.node == from)?;
    let &(_, region) = regions.iter().find(|(distance, region)| {
        is_farther(farthest, *distance) && !lead::votes_in(cluster, range, region)
    })?;
    if !planner.can_give(from)
        || readers::keeps_replica(cluster, range, &cluster.nodes[&from].region)
    {
        return None;
    }
    let learner = current.learners.iter().copied().find(|one| cluster.is_in(one.node, region));
    let new = learner.or_else(|| {
        let mut nodes = planner.nodes_in(region);
        nodes.retain(|node| planner.nodes[node].is_below_target_with(range.bytes));
        Some(range.new_on(least_loaded(planner, range, &nodes)?))
    })?;
    let mut next = range.with_moved(old, new);
    next.learners.retain(|learner| *learner != new);
    Some(next)
}

/// Whether a move to another region would leave the voters of a home too far from it.
pub(super) fn strays(planner: &Planner<'_>, range: &Range, from: NodeId, to: NodeId) -> bool {
    let is_too_far = || {
        let regions = regions_by_distance(planner, range)?;
        let staying =
            range.record.current.voters.iter().map(|voter| voter.node).filter(|node| *node != from);
        let voters = by_distance(planner, &regions, staying.chain([to]))?;
        Some(voters.iter().zip(&regions).any(|(voter, best)| is_farther(voter.0, best.0)))
    };
    planner.nodes[&from].region != planner.nodes[&to].region && is_too_far().unwrap_or(false)
}

/// The measured regions with their distance from the range's home, nearest first. `None` unless that home survives a
/// region.
fn regions_by_distance<'a>(
    planner: &Planner<'a>,
    range: &Range,
) -> Option<Vec<(Duration, &'a str)>> {
    let Some(Prefer::Region(home)) = &range.home.as_ref()?.prefer else { return None };
    let cluster = planner.cluster;
    let staying = cluster.nodes.values().filter(|node| !node.is_leaving);
    let measured = staying.filter_map(|node| {
        Some((cluster.round_trips.between(home, &node.region)?, node.region.as_str()))
    });
    Some(measured.collect::<BTreeSet<_>>().into_iter().collect())
}

/// The nodes with the distances of their regions, nearest first. `None` if one is not measured.
fn by_distance(
    planner: &Planner<'_>,
    regions: &[(Duration, &str)],
    nodes: impl Iterator<Item = NodeId>,
) -> Option<BTreeSet<(Duration, NodeId)>> {
    let distance = |node| regions.iter().find(|(_, region)| planner.cluster.is_in(node, region));
    nodes.map(|node| Some((distance(node)?.0, node))).collect()
}
