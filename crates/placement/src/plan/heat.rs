//! Moves work off hot nodes. The heat of a node is the number of operations per second that it handles for
//! busy ranges.
//!
//! Heat and bytes are balanced separately. With one combined score, a hot range would push the idle replicas
//! off its node. That would not reduce the heat, and the replicas would return when the hot spot moves on.
//!
//! Each change here lowers the sum of the squared heat of all nodes, and the changes that balance replicas
//! and leaders never raise it. So planning converges.

use std::collections::BTreeMap;

use latitude_types::{NodeId, RangeId};

use super::board::Board;
use super::even::may_move;
use super::{Cluster, Range, Reason, lead, readers};
use crate::Replicas;
use crate::load::Kind;

/// Proposes moves for busy ranges, the busiest first. Prefers a leadership transfer, because that copies no
/// data.
pub(super) fn propose(board: &mut Board<'_>) {
    let cluster = board.cluster;
    let mut busy: Vec<_> =
        cluster.ranges.iter().filter(|(_, range)| is_busy(cluster, range)).collect();
    busy.sort_by(|(_, a), (_, b)| operations(b).total_cmp(&operations(a)));
    let mut transfers = 0;
    for &(id, range) in &busy {
        if transfers < board.limits.changes
            && board.may_improve(*id)
            && let Some((to, gain)) = cooler_leader(board, range)
        {
            board.prefer(*id, to, Reason::Load, gain);
            transfers += 1;
        }
    }
    for (id, range) in busy {
        if board.has_room()
            && board.may_improve(*id)
            && let Some((next, gain)) = cooler_replica(board, *id, range)
        {
            board.begin(*id, next, Reason::Load, gain);
        }
    }
}

fn cooler_leader(board: &Board<'_>, range: &Range) -> Option<(NodeId, f64)> {
    let (from, moved) = (range.leader()?, range.traffic.total(Kind::LED).steady());
    let gains = lead::candidates(board.cluster, range)
        .filter_map(|to| Some((to, gain(board, from, to, moved)?)));
    gains.min_by(|(a, _), (b, _)| board.nodes[a].heat.total_cmp(&board.nodes[b].heat))
}

/// Finds a move of a replica to a cooler node. The replica stays in its region, near its clients.
fn cooler_replica(board: &Board<'_>, id: RangeId, range: &Range) -> Option<(Replicas, f64)> {
    let givers = shares(board.cluster, range, &range.record.at_rest).into_iter();
    let moves = givers.filter(|(from, _)| board.can_give(*from)).filter_map(|(from, moved)| {
        let mut takers = board.nodes_in(&board.nodes[&from].node.region);
        takers.sort_by(|a, b| {
            let (a, b) = (&board.nodes[a], &board.nodes[b]);
            a.heat.total_cmp(&b.heat).then(a.load.total_cmp(&b.load))
        });
        takers.into_iter().find_map(|to| {
            let gain = gain(board, from, to, moved)?;
            Some((may_move(board, id, from, to)?, gain))
        })
    });
    moves.max_by(|(_, a), (_, b)| a.total_cmp(b))
}

/// How much a move reduces the heat gap between two nodes. The gap must be well above the moved heat.
/// Otherwise a hot range would only make the next node hot, or noise would move it back.
fn gain(board: &Board<'_>, from: NodeId, to: NodeId, moved: f64) -> Option<f64> {
    let (thresholds, heat) = (&board.cluster.thresholds, board.nodes[&from].heat);
    let gap = heat - board.nodes[&to].heat;
    let matters = heat >= thresholds.hot && moved >= thresholds.busy() && gap > heat / 4.0;
    (matters && gap > 1.5 * moved).then(|| gap - (gap - 2.0 * moved).abs())
}

/// Whether changing the replicas to `next` would make the heat of the nodes less even.
pub(super) fn grows(board: &Board<'_>, range: &Range, next: &Replicas) -> bool {
    let mut changes: BTreeMap<_, _> = shares(board.cluster, range, next).into_iter().collect();
    for (node, heat) in shares(board.cluster, range, &range.record.at_rest) {
        *changes.entry(node).or_default() -= heat;
    }
    let heat = |node| board.nodes.get(node).map_or(0.0, |tally| tally.heat);
    let squares = changes.iter().map(|(node, by)| by * (2.0 * heat(node) + by));
    // A rounding error must not prevent a move between equal nodes.
    squares.sum::<f64>() > 1e-3
}

/// The heat that a range with these replicas adds to each of their nodes. Empty unless the range is busy.
pub(super) fn shares(cluster: &Cluster, range: &Range, replicas: &Replicas) -> Vec<(NodeId, f64)> {
    if !is_busy(cluster, range) {
        return Vec::new();
    }
    let traffic = &range.traffic;
    let writes = traffic.total(Kind::WRITES).steady();
    let mut shares: Vec<_> = replicas.iter().map(|replica| (replica.node, writes)).collect();
    if let Some((_, leader)) = shares.first_mut() {
        *leader += traffic.total(Kind::LED).steady();
    }
    for region in traffic.regions() {
        let is_far = !readers::are_served(cluster, replicas, region);
        let serves = |node| is_far || cluster.is_in(node, region);
        let servers = replicas.iter().filter(|replica| serves(replica.node)).count();
        let each = traffic.sent_by(region, Kind::LOCAL_READS).steady() / servers as f64;
        shares.iter_mut().filter(|(node, _)| serves(*node)).for_each(|(_, heat)| *heat += each);
    }
    shares
}

pub(super) fn is_busy(cluster: &Cluster, range: &Range) -> bool {
    operations(range) >= cluster.thresholds.busy()
}

fn operations(range: &Range) -> f64 {
    range.traffic.total(Kind::ALL).steady()
}
