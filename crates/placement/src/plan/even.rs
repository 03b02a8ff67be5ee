//! Optional moves that balance replicas across regions and zones, disks, and nodes.
//!
//! Each change moves one replica of a healthy range to another node. The replica keeps its role, and its new
//! region and zone hold no more replicas of the range than the old ones did.

use std::collections::BTreeMap;

use latitude_types::{NodeId, RangeId, ReplicaId};

use super::board::{Board, DISK_FULL, Refusal};
use super::{Range, Reason, heat, lead, readers};
use crate::{Policy, Replicas};

/// How many fewer replicas of the same range share a replica's region, and its zone, after a move.
type Relief = (isize, isize);

/// Moves replicas out of regions, then zones, that hold several replicas of one range.
pub(super) fn spread(board: &mut Board<'_>) {
    let mut zones: BTreeMap<usize, Vec<NodeId>> = BTreeMap::new();
    for (id, tally) in &board.nodes {
        zones.entry(tally.zone).or_default().push(*id);
    }
    let cluster = board.cluster;
    for (id, range) in &cluster.ranges {
        if !board.has_room() {
            return;
        }
        if is_spread(board, range) || !board.may_improve(*id) {
            continue;
        }
        let mut best: Option<(Relief, ReplicaId, NodeId)> = None;
        // On a tie, move the replica on the most loaded node, and keep the preferred leader.
        let mut olds: Vec<_> =
            range.record.at_rest.iter().filter(|old| board.can_give(old.node)).collect();
        olds.reverse();
        olds.sort_by(|a, b| board.nodes[&b.node].load.total_cmp(&board.nodes[&a.node].load));
        for old in olds {
            for nodes in zones.values() {
                let Some(relief) = relief(board, range, old, nodes[0]) else { continue };
                if relief > best.map_or((0, 0), |(most, ..)| most) {
                    let to = emptiest(board, range, nodes);
                    best = to.map(|to| (relief, old, to)).or(best);
                }
            }
        }
        if let Some((relief, old, to)) = best {
            let gain = if relief.0 > 0 { relief.0 } else { relief.1 };
            let next = range.with_moved(old, range.new_on(to));
            board.begin(*id, next, Reason::Spread, gain as f64);
        }
    }
}

/// The least loaded node that can take a replica of the range. Returns `None` while that node is busy, to
/// wait for the best node.
pub(super) fn emptiest(board: &Board<'_>, range: &Range, nodes: &[NodeId]) -> Option<NodeId> {
    let fit = nodes.iter().filter_map(|node| match board.can_take(*node, range) {
        Ok(()) => Some((*node, true)),
        Err(Refusal::Busy) => Some((*node, false)),
        Err(_) => None,
    });
    let load = |node: NodeId| board.nodes[&node].load;
    let best = fit.min_by(|(a, _), (b, _)| load(*a).total_cmp(&load(*b)));
    best.filter(|(_, is_free)| *is_free).map(|(node, _)| node)
}

/// Moves replicas off disks that are nearly full.
pub(super) fn space(board: &mut Board<'_>) {
    let cluster = board.cluster;
    for (from, node) in cluster.nodes.iter().filter(|(_, node)| node.disk_size > 0) {
        let full = node.disk_size / 100 * DISK_FULL;
        while board.nodes[from].disk_used > full && board.can_give(*from) && board.has_room() {
            let over = board.nodes[from].disk_used - full;
            let mut ranges: Vec<_> = board.nodes[from].ranges.iter().copied().collect();
            // Prefer the smallest replica that frees enough space, or else the largest.
            ranges.sort_by_key(|id| match board.cluster.ranges[id].bytes {
                bytes if bytes < over => (1, u64::MAX - bytes),
                bytes => (0, bytes),
            });
            let mut takers: Vec<_> = board.nodes.keys().copied().collect();
            takers.sort_by(|a, b| board.nodes[a].load.total_cmp(&board.nodes[b].load));
            let fit = ranges.into_iter().find_map(|id| {
                takers.iter().find_map(|to| Some((id, may_move(board, id, *from, *to)?)))
            });
            let Some((id, next)) = fit else { break };
            let gain = board.cluster.ranges[&id].bytes as f64;
            board.begin(id, next, Reason::Space, gain);
        }
    }
}

/// Moves replicas from heavily loaded nodes to lightly loaded ones. Does nothing while required changes are
/// waiting: they have priority, and also go to the least loaded nodes.
pub(super) fn balance(board: &mut Board<'_>) {
    let mut has_moved = !board.waits;
    while has_moved {
        has_moved = false;
        for from in by_load(board).into_iter().rev() {
            if !board.has_room() {
                return;
            }
            if let Some((id, next, gain)) = relieve(board, from) {
                board.begin(id, next, Reason::Balance, gain);
                has_moved = true;
            }
        }
    }
}

/// The nodes that take part in balancing, least loaded first.
fn by_load(board: &Board<'_>) -> Vec<NodeId> {
    let takes_part = |node: &super::Node| node.health.answers() && !node.is_leaving;
    let nodes = board.nodes.iter().filter(|(_, tally)| takes_part(tally.node));
    let mut nodes: Vec<_> = nodes.map(|(id, tally)| (*id, tally.load)).collect();
    nodes.sort_by(|(_, a), (_, b)| a.total_cmp(b));
    nodes.into_iter().map(|(id, _)| id).collect()
}

/// Finds a replica to move from a node to the least loaded node that can take it. The source must be above
/// its fair share and the target below it, or the replica would move again later.
fn relieve(board: &Board<'_>, from: NodeId) -> Option<(RangeId, Replicas, f64)> {
    if !board.can_give(from) {
        return None;
    }
    let takers = by_load(board);
    // For each region: the total load, including that of nodes that will lose it, and the number of nodes
    // that share it.
    let mut regions: BTreeMap<usize, (f64, f64)> = BTreeMap::new();
    for tally in board.nodes.values() {
        regions.entry(tally.region).or_default().0 += tally.load;
    }
    for taker in &takers {
        regions.entry(board.nodes[taker].region).or_default().1 += 1.0;
    }
    let giver = &board.nodes[&from];
    takers.into_iter().find_map(|to| {
        let taker = &board.nodes[&to];
        let (a, b) = (regions[&giver.region], regions[&taker.region]);
        let mean = (a.0 + b.0) / (a.1 + b.1);
        let gap = giver.load - taker.load;
        if gap <= mean / 10.0 || giver.load <= mean || taker.load >= mean {
            return None;
        }
        // A node that is too busy to give a replica is also too busy to take one. This skips the search
        // through all replicas.
        if !board.can_give(to) {
            return None;
        }
        let (id, next) = fit(board, from, to, gap)?;
        let moved = board.load(&board.cluster.ranges[&id]);
        Some((id, next, gap - (gap - 2.0 * moved).abs()))
    })
}

/// Finds the replica whose move leaves the smallest gap between two nodes. It must be small enough that the
/// planner will not move it back.
fn fit(board: &Board<'_>, from: NodeId, to: NodeId, gap: f64) -> Option<(RangeId, Replicas)> {
    let mut best: Option<((f64, bool), RangeId, Replicas)> = None;
    for id in &board.nodes[&from].ranges {
        let range = &board.cluster.ranges[id];
        let load = board.load(range);
        let leads = range.record.at_rest.voters.first().is_some_and(|first| first.node == from);
        let left = ((gap - 2.0 * load).abs(), leads);
        let is_better = best.as_ref().is_none_or(|(least, ..)| left < *least);
        if gap > 1.5 * load
            && is_better
            && let Some(next) = may_move(board, *id, from, to)
            && !heat::grows(board, range, &next)
        {
            best = Some((left, *id, next));
        }
    }
    best.map(|(_, id, next)| (id, next))
}

/// Returns the range's replicas with one moved, if the range stays healthy and its spread gets no worse.
pub(super) fn may_move(
    board: &Board<'_>,
    id: RangeId,
    from: NodeId,
    to: NodeId,
) -> Option<Replicas> {
    let range = &board.cluster.ranges[&id];
    let old = range.record.at_rest.iter().find(|replica| replica.node == from)?;
    let is_fit = relief(board, range, old, to)? >= (0, 0)
        && board.may_improve(id)
        && board.can_take(to, range).is_ok();
    is_fit.then(|| match heat::is_busy(board.cluster, range) {
        // The leader's work must not shift to a third node.
        true => range.with_replaced(from, to),
        false => range.with_moved(old, range.new_on(to)),
    })
}

/// How much the spread improves if `old` moves to `to`. `None` if the replica may not leave its region.
fn relief(board: &Board<'_>, range: &Range, old: ReplicaId, to: NodeId) -> Option<Relief> {
    let Replicas { voters, learners } = &range.record.at_rest;
    let votes = voters.contains(&old);
    let may_go_far = votes && board.cluster.keyspaces[&range.keyspace].voters == Policy::Spread;
    if !may_go_far && board.nodes[&old.node].region != board.nodes[&to].region {
        return None;
    }
    let kind = if votes { voters } else { learners };
    let others = || kind.iter().copied().filter(|other| *other != old);
    let (now, then) = (board.neighbours(old.node, others()), board.neighbours(to, others()));
    // The last voter of a region stays if another rule would move a replica back there.
    let here = board.nodes[&old.node].node.region.as_str();
    let is_wanted = || {
        lead::region(board.cluster, range) == Some(here)
            || readers::remain(board.cluster, range, here)
    };
    if now.0 == 0 && !board.cluster.is_in(to, here) && is_wanted() {
        return None;
    }
    Some((now.0 as isize - then.0 as isize, now.1 as isize - then.1 as isize))
}

/// Whether no two replicas with the same role share a region. This is a fast check for the common case.
fn is_spread(board: &Board<'_>, range: &Range) -> bool {
    let Replicas { voters, learners } = &range.record.at_rest;
    [voters, learners].into_iter().all(|kind| {
        let regions: Vec<_> =
            kind.iter().map(|one| Some(board.nodes.get(&one.node)?.region)).collect();
        regions.iter().enumerate().all(|(at, one)| one.is_some() && !regions[..at].contains(one))
    })
}
