//! Optional moves that balance replicas across regions and zones, disks, and nodes.
//!
//! Each change moves one replica of a healthy range to another node. The replica keeps its role, and its new
//! region and zone hold no more replicas of the range than the old ones did.

use std::collections::BTreeMap;

use latitude_types::{NodeId, RangeId, ReplicaId};

use super::planner::{DISK_FULL, Planner, Rejection};
use super::{Range, Reason, heat, lead, nearby, readers};
use crate::{Policy, Replicas};

/// How many fewer replicas of the same range share a replica's region, and its zone, after a move.
type SpreadGain = (isize, isize);

/// Moves replicas out of regions, then zones, that hold several replicas of one range.
pub(super) fn spread(planner: &mut Planner<'_>) {
    let mut zones: BTreeMap<usize, Vec<NodeId>> = BTreeMap::new();
    for (id, stats) in &planner.nodes {
        zones.entry(stats.zone).or_default().push(*id);
    }
    let cluster = planner.cluster;
    for (id, range) in &cluster.ranges {
        if !planner.has_capacity() {
            return;
        }
        if is_spread(planner, range) || !planner.may_improve(*id) {
            continue;
        }
        let mut best: Option<(SpreadGain, ReplicaId, NodeId)> = None;
        // On a tie, move the replica on the most loaded node, and keep the preferred leader.
        let mut olds: Vec<_> =
            range.record.current.iter().filter(|old| planner.can_give(old.node)).collect();
        olds.reverse();
        olds.sort_by(|a, b| planner.nodes[&b.node].load.total_cmp(&planner.nodes[&a.node].load));
        for old in olds {
            for nodes in zones.values() {
                let Some(spread_gain) = spread_gain(planner, range, old, nodes[0]) else {
                    continue;
                };
                if spread_gain > best.map_or((0, 0), |(most, ..)| most) {
                    let to = least_loaded(planner, range, nodes);
                    best = to.map(|to| (spread_gain, old, to)).or(best);
                }
            }
        }
        if let Some((spread_gain, old, to)) = best {
            let gain = if spread_gain.0 > 0 { spread_gain.0 } else { spread_gain.1 };
            let next = range.with_moved(old, range.new_on(to));
            planner.begin(*id, next, Reason::Spread, gain as f64);
        }
    }
}

/// The least loaded node that can take a replica of the range. Returns `None` while that node is busy, to
/// wait for the best node.
pub(super) fn least_loaded(
    planner: &Planner<'_>,
    range: &Range,
    nodes: &[NodeId],
) -> Option<NodeId> {
    let candidates = nodes.iter().filter_map(|node| match planner.can_take(*node, range) {
        Ok(()) => Some((*node, true)),
        Err(Rejection::Busy) => Some((*node, false)),
        Err(_) => None,
    });
    let load = |node: NodeId| planner.nodes[&node].load;
    let best = candidates.min_by(|(a, _), (b, _)| load(*a).total_cmp(&load(*b)));
    best.filter(|(_, is_free)| *is_free).map(|(node, _)| node)
}

/// Moves replicas off disks that are nearly full.
pub(super) fn space(planner: &mut Planner<'_>) {
    let cluster = planner.cluster;
    for (from, node) in cluster.nodes.iter().filter(|(_, node)| node.disk_size > 0) {
        let full = node.disk_size / 100 * DISK_FULL;
        while planner.nodes[from].disk_used > full
            && planner.can_give(*from)
            && planner.has_capacity()
        {
            let over = planner.nodes[from].disk_used - full;
            let mut ranges: Vec<_> = planner.nodes[from].ranges.iter().copied().collect();
            // Prefer the smallest replica that frees enough space, or else the largest.
            ranges.sort_by_key(|id| match planner.cluster.ranges[id].bytes {
                bytes if bytes < over => (1, u64::MAX - bytes),
                bytes => (0, bytes),
            });
            let mut targets: Vec<_> = planner.nodes.keys().copied().collect();
            targets.sort_by(|a, b| planner.nodes[a].load.total_cmp(&planner.nodes[b].load));
            let chosen = ranges.into_iter().find_map(|id| {
                targets.iter().find_map(|to| Some((id, may_move(planner, id, *from, *to)?)))
            });
            let Some((id, next)) = chosen else { break };
            let gain = planner.cluster.ranges[&id].bytes as f64;
            planner.begin(id, next, Reason::Space, gain);
        }
    }
}

/// Moves replicas from heavily loaded nodes to lightly loaded ones. Does nothing while required changes are
/// waiting: they have priority, and also go to the least loaded nodes.
pub(super) fn balance(planner: &mut Planner<'_>) {
    let mut has_moved = !planner.has_waiting_change;
    while has_moved {
        has_moved = false;
        for from in by_load(planner).into_iter().rev() {
            if !planner.has_capacity() {
                return;
            }
            if let Some((id, next, gain)) = balancing_move(planner, from) {
                planner.begin(id, next, Reason::Balance, gain);
                has_moved = true;
            }
        }
    }
}

/// The nodes that take part in balancing, least loaded first.
fn by_load(planner: &Planner<'_>) -> Vec<NodeId> {
    let takes_part = |node: &super::Node| node.health.answers() && !node.is_leaving;
    let nodes = planner.nodes.iter().filter(|(_, stats)| takes_part(stats.node));
    let mut nodes: Vec<_> = nodes.map(|(id, stats)| (*id, stats.load)).collect();
    nodes.sort_by(|(_, a), (_, b)| a.total_cmp(b));
    nodes.into_iter().map(|(id, _)| id).collect()
}

/// Finds a replica to move from a node to the least loaded node that can take it.
fn balancing_move(planner: &Planner<'_>, from: NodeId) -> Option<(RangeId, Replicas, f64)> {
    if !planner.can_give(from) {
        return None;
    }
    // A node that is too busy to give a replica is also too busy to take one. This skips the search through
    // all replicas.
    uneven_nodes(planner, from).filter(|(to, _)| planner.can_give(*to)).find_map(|(to, gap)| {
        let (id, next) = best_replica(planner, from, to, gap)?;
        let moved = planner.load(&planner.cluster.ranges[&id]);
        Some((id, next, gap - (gap - 2.0 * moved).abs()))
    })
}

/// The nodes that should get load from a node, least loaded first, each with the gap between the two. The
/// source must be above its fair share and the target below it, or a replica would move again later.
pub(super) fn uneven_nodes(
    planner: &Planner<'_>,
    from: NodeId,
) -> impl Iterator<Item = (NodeId, f64)> {
    let targets = by_load(planner);
    // For each region: the total load, including that of nodes that will lose it, and the number of nodes
    // that share it.
    let mut regions: BTreeMap<usize, (f64, f64)> = BTreeMap::new();
    for stats in planner.nodes.values() {
        regions.entry(stats.region).or_default().0 += stats.load;
    }
    for target in &targets {
        regions.entry(planner.nodes[target].region).or_default().1 += 1.0;
    }
    let source = &planner.nodes[&from];
    targets.into_iter().filter_map(move |to| {
        let target = &planner.nodes[&to];
        let (a, b) = (regions[&source.region], regions[&target.region]);
        let mean = (a.0 + b.0) / (a.1 + b.1);
        let gap = source.load - target.load;
        (gap > mean / 10.0 && source.load > mean && target.load < mean).then_some((to, gap))
    })
}

/// Finds the replica whose move leaves the smallest gap between two nodes. It must be small enough that the
/// planner will not move it back.
fn best_replica(
    planner: &Planner<'_>,
    from: NodeId,
    to: NodeId,
    gap: f64,
) -> Option<(RangeId, Replicas)> {
    let mut best: Option<((f64, bool), RangeId, Replicas)> = None;
    for id in &planner.nodes[&from].ranges {
        let range = &planner.cluster.ranges[id];
        let load = planner.load(range);
        let leads = range.record.current.voters.first().is_some_and(|first| first.node == from);
        let left = ((gap - 2.0 * load).abs(), leads);
        let is_better = best.as_ref().is_none_or(|(least, ..)| left < *least);
        if gap > 1.5 * load
            && is_better
            && let Some(next) = may_move(planner, *id, from, to)
            && !heat::worsens_balance(planner, range, &next)
        {
            best = Some((left, *id, next));
        }
    }
    best.map(|(_, id, next)| (id, next))
}

/// Returns the range's replicas with one moved, if the range stays healthy and its spread gets no worse.
pub(super) fn may_move(
    planner: &Planner<'_>,
    id: RangeId,
    from: NodeId,
    to: NodeId,
) -> Option<Replicas> {
    let range = &planner.cluster.ranges[&id];
    let old = range.record.current.iter().find(|replica| replica.node == from)?;
    let is_fit = keeps_spread(planner, range, from, to)
        && planner.may_improve(id)
        && planner.can_take(to, range).is_ok();
    is_fit.then(|| match heat::is_busy(planner.cluster, range) {
        // The leader's work must not shift to a third node.
        true => range.with_replaced(from, to),
        false => range.with_moved(old, range.new_on(to)),
    })
}

/// Whether the replica on `from` may move to `to` without making the range's spread worse. Only a full disk
/// justifies a move away from a home.
pub(super) fn keeps_spread(planner: &Planner<'_>, range: &Range, from: NodeId, to: NodeId) -> bool {
    let old = range.record.current.iter().find(|replica| replica.node == from);
    let source = &planner.nodes[&from];
    let is_full =
        source.node.disk_size > 0 && source.disk_used > source.node.disk_size / 100 * DISK_FULL;
    old.and_then(|old| spread_gain(planner, range, old, to)).is_some_and(|gain| gain >= (0, 0))
        && (is_full || !nearby::strays(planner, range, from, to))
}

/// How much the spread improves if `old` moves to `to`. `None` if the replica may not leave its region.
fn spread_gain(
    planner: &Planner<'_>,
    range: &Range,
    old: ReplicaId,
    to: NodeId,
) -> Option<SpreadGain> {
    let Replicas { voters, learners } = &range.record.current;
    let votes = voters.contains(&old);
    let may_change_region = votes && planner.cluster.placement(range).voters == Policy::Spread;
    if !may_change_region && planner.nodes[&old.node].region != planner.nodes[&to].region {
        return None;
    }
    let kind = if votes { voters } else { learners };
    let others = || kind.iter().copied().filter(|other| *other != old);
    let (now, then) = (planner.neighbours(old.node, others()), planner.neighbours(to, others()));
    // The last voter of a region stays if another rule would move a replica back there.
    let here = planner.nodes[&old.node].node.region.as_str();
    let is_wanted = || {
        lead::region(planner.cluster, range) == Some(here)
            || readers::keeps_replica(planner.cluster, range, here)
    };
    if now.0 == 0 && !planner.cluster.is_in(to, here) && is_wanted() {
        return None;
    }
    Some((now.0 as isize - then.0 as isize, now.1 as isize - then.1 as isize))
}

/// Whether no two replicas with the same role share a region. This is a fast check for the common case.
fn is_spread(planner: &Planner<'_>, range: &Range) -> bool {
    let Replicas { voters, learners } = &range.record.current;
    [voters, learners].into_iter().all(|kind| {
        let regions: Vec<_> =
            kind.iter().map(|one| Some(planner.nodes.get(&one.node)?.region)).collect();
        regions.iter().enumerate().all(|(at, one)| one.is_some() && !regions[..at].contains(one))
    })
}
