//! Chooses preferred leaders. A record lists the preferred leader first, and the leader balancer transfers
//! leadership to it.

use std::cmp::Reverse;

use latitude_types::NodeId;

use super::balance::least_loaded;
use super::planner::Planner;
use super::{Cluster, Prefer, Range, Reason, central, heat, nearby};
use crate::load::Kind;
use crate::{Policy, Replicas};

/// A leader that follows load stays in its region while it serves at least this many operations per second.
const IN_USE: f64 = 0.1;

/// Moves preferred leaders to the preferred or the central region, and spreads them evenly over the nodes.
pub(super) fn propose(planner: &mut Planner<'_>) {
    let mut left = planner.limits.changes;
    let mut ranges: Vec<_> = planner.cluster.ranges.iter().collect();
    // Start with the ranges of the node that has the most leaders.
    ranges.sort_by_cached_key(|(_, range)| {
        Reverse(range.leader().and_then(|leader| Some(planner.nodes.get(&leader)?.leaders)))
    });
    for (id, range) in ranges {
        if left == 0 {
            return;
        }
        if planner.has_capacity()
            && let Some(next) = voter_for_region(planner, range)
            && planner.may_improve(*id)
        {
            planner.begin(*id, next, Reason::Lead, 1.0);
        } else if let Some((to, gain)) = better_leader(planner, range)
            && planner.may_improve(*id)
        {
            planner.prefer(*id, to, Reason::Lead, gain);
            left -= 1;
        } else if planner.has_capacity()
            && let Some(next) = nearby::nearer_voters(planner, range)
            && planner.may_improve(*id)
        {
            planner.begin(*id, next, Reason::Lead, 1.0);
        }
    }
}

/// The region in which the range's leader should be, or `None` for any region.
pub(super) fn region<'a>(cluster: &'a Cluster, range: &'a Range) -> Option<&'a str> {
    let keyspace = cluster.placement(range);
    match &keyspace.prefer {
        Some(Prefer::Region(region)) => Some(region),
        Some(Prefer::FollowLoad)
            if range.is_unmeasured || range.traffic.total(Kind::LEADER_OPS).peak() >= IN_USE =>
        {
            let present = || Some(cluster.nodes.get(&range.leader()?)?.region.as_str());
            range.traffic.dominant().filter(|_| !range.is_unmeasured).or_else(present)
        }
        _ => keyspace.voters.leader_region(),
    }
}

/// The voters in the preferred region, or all voters if that region has none.
pub(super) fn candidates<'a>(
    cluster: &'a Cluster,
    range: &'a Range,
) -> impl Iterator<Item = NodeId> + Clone + 'a {
    let region = region(cluster, range).filter(|region| votes_in(cluster, range, region));
    let voters = range.record.current.voters.iter().map(|voter| voter.node);
    voters.filter(move |node| region.is_none_or(|region| cluster.is_in(*node, region)))
}

pub(super) fn votes_in(cluster: &Cluster, range: &Range, region: &str) -> bool {
    range.record.current.voters.iter().any(|voter| cluster.is_in(voter.node, region))
}

fn better_leader(planner: &Planner<'_>, range: &Range) -> Option<(NodeId, f64)> {
    if let Some(central) = central::better_leader(planner, range) {
        return Some((central, 1.0));
    }
    let leaders = |node: NodeId| planner.nodes.get(&node).map_or(0, |stats| stats.leaders);
    let (now, candidates) = (range.leader()?, candidates(planner.cluster, range));
    let is_misplaced = candidates.clone().all(|node| node != now);
    let most = leaders(now);
    let evens = |node| {
        leaders(node) + 2 <= most
            && !heat::worsens_balance(planner, range, &range.led_by(node))
            && !central::retains(planner, range, now, node)
    };
    let better = candidates.filter(|node| is_misplaced || evens(*node));
    let best = better.min_by_key(|node| (leaders(*node), *node))?;
    Some((best, most.saturating_sub(leaders(best)) as f64))
}

/// Moves a voter into the preferred region, if it has none and the policy allows voters in any region. An
/// existing learner in that region is promoted. When leaders follow load, only a busy range is worth the
/// copy.
fn voter_for_region(planner: &Planner<'_>, range: &Range) -> Option<Replicas> {
    let cluster = planner.cluster;
    let region = region(cluster, range).filter(|region| !votes_in(cluster, range, region))?;
    let keyspace = cluster.placement(range);
    let is_worthwhile =
        keyspace.prefer != Some(Prefer::FollowLoad) || heat::is_busy(cluster, range);
    let mut next = range.record.current.clone();
    let old = next.voters.pop()?;
    if keyspace.voters != Policy::Spread || !is_worthwhile || !planner.can_give(old.node) {
        return None;
    }
    let is_spare = keyspace.learners.iter().all(|(demanded, _)| demanded != region);
    let learner = next.learners.iter().position(|one| is_spare && cluster.is_in(one.node, region));
    next.voters.push(match learner {
        Some(at) => next.learners.remove(at),
        None => range.new_on(least_loaded(planner, range, &planner.nodes_in(region))?),
    });
    Some(next)
}
