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

use super::balance::may_move;
use super::planner::Planner;
use super::{Cluster, Range, Reason, lead, readers};
use crate::Replicas;
use crate::load::Kind;

/// Proposes moves for busy ranges, the busiest first. Prefers a leadership transfer, because that copies no
/// data.
pub(super) fn propose(planner: &mut Planner<'_>) {
    let cluster = planner.cluster;
    let mut busy: Vec<_> =
        cluster.ranges.iter().filter(|(_, range)| is_busy(cluster, range)).collect();
    busy.sort_by(|(_, a), (_, b)| operations(b).total_cmp(&operations(a)));
    let mut transfers = 0;
    for &(id, range) in &busy {
        if transfers < planner.limits.changes
            && planner.may_improve(*id)
            && let Some((to, gain)) = cooler_leader(planner, range)
        {
            planner.prefer(*id, to, Reason::Load, gain);
            transfers += 1;
        }
    }
    for (id, range) in busy {
        if planner.has_capacity()
            && planner.may_improve(*id)
            && let Some((next, gain)) = cooler_replica(planner, *id, range)
        {
            planner.begin(*id, next, Reason::Load, gain);
        }
    }
}

fn cooler_leader(planner: &Planner<'_>, range: &Range) -> Option<(NodeId, f64)> {
    let (from, moved) = (range.leader()?, range.traffic.total(Kind::LEADER_OPS).steady());
    let gains = lead::candidates(planner.cluster, range)
        .filter_map(|to| Some((to, gain(planner, from, to, moved)?)));
    gains.min_by(|(a, _), (b, _)| planner.nodes[a].heat.total_cmp(&planner.nodes[b].heat))
}

/// Finds a move of a replica to a cooler node. The replica stays in its region, near its clients.
fn cooler_replica(planner: &Planner<'_>, id: RangeId, range: &Range) -> Option<(Replicas, f64)> {
    let sources = shares(planner.cluster, range, &range.record.current).into_iter();
    let moves = sources.filter(|(from, _)| planner.can_give(*from)).filter_map(|(from, moved)| {
        let mut targets = planner.nodes_in(&planner.nodes[&from].node.region);
        targets.sort_by(|a, b| {
            let (a, b) = (&planner.nodes[a], &planner.nodes[b]);
            a.heat.total_cmp(&b.heat).then(a.load.total_cmp(&b.load))
        });
        targets.into_iter().find_map(|to| {
            let gain = gain(planner, from, to, moved)?;
            Some((may_move(planner, id, from, to)?, gain))
        })
    });
    moves.max_by(|(_, a), (_, b)| a.total_cmp(b))
}

/// How much a move reduces the heat gap between two nodes. The gap must be well above the moved heat.
/// Otherwise a hot range would only make the next node hot, or noise would move it back.
fn gain(planner: &Planner<'_>, from: NodeId, to: NodeId, moved: f64) -> Option<f64> {
    let (thresholds, heat) = (&planner.cluster.thresholds, planner.nodes[&from].heat);
    let gap = heat - planner.nodes[&to].heat;
    let matters = heat >= thresholds.hot && moved >= thresholds.busy() && gap > heat / 4.0;
    (matters && gap > 1.5 * moved).then(|| gap - (gap - 2.0 * moved).abs())
}

/// Whether changing the replicas to `next` would make the heat of the nodes less even.
pub(super) fn worsens_balance(planner: &Planner<'_>, range: &Range, next: &Replicas) -> bool {
    let mut changes: BTreeMap<_, _> = shares(planner.cluster, range, next).into_iter().collect();
    for (node, heat) in shares(planner.cluster, range, &range.record.current) {
        *changes.entry(node).or_default() -= heat;
    }
    let heat = |node| planner.nodes.get(node).map_or(0.0, |stats| stats.heat);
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
        *leader += traffic.total(Kind::LEADER_OPS).steady();
    }
    for region in traffic.regions() {
        let is_remote = !readers::has_replica_in(cluster, replicas, region);
        let serves = |node| is_remote || cluster.is_in(node, region);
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
