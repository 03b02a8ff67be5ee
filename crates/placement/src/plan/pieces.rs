//! Finds a range that must split because it is too large for a move.
//!
//! A keyspace has few large ranges. A new node may then get no fair share of them, or lack the disk for one.
//! More ranges cost CPU, so this rule is the last resort: it names one range, and only while nothing moves. It
//! prefers the smallest range, which yields a suitable piece with the fewest splits. It stops at the base of the
//! size limit.

use latitude_types::{NodeId, RangeId};

use super::balance::{keeps_spread, uneven_nodes};
use super::planner::{DISK_FULL, Planner};
use super::{Range, Reason, Split, heat};

/// A node lacks its share while it holds less than this part of the mean bytes of the nodes.
const SHARE_MIN: f64 = 0.6;

/// The range to split now, if any.
pub(super) fn choose(planner: &Planner<'_>) -> Option<Split> {
    if !planner.cluster.splits_for_moves || planner.has_changes() {
        return None;
    }
    let required = planner.too_large.iter().copied();
    let divisible = required.filter(|split| is_divisible(planner, split.range));
    let smallest = divisible.min_by_key(|split| (split.reason, bytes(planner, &split.range)));
    smallest.or_else(|| for_space(planner)).or_else(|| for_balance(planner))
}

fn for_space(planner: &Planner<'_>) -> Option<Split> {
    let mut full = planner.nodes.iter().filter(|(_, stats)| {
        stats.node.disk_size > 0 && stats.disk_used > stats.node.disk_size / 100 * DISK_FULL
    });
    let range = full.find_map(|(from, _)| {
        planner.nodes.keys().find_map(|to| smallest_for_move(planner, *from, *to))
    })?;
    Some(Split { range, reason: Reason::Space })
}

fn for_balance(planner: &Planner<'_>) -> Option<Split> {
    let held = |node: &NodeId| -> f64 {
        planner.nodes[node].ranges.iter().map(|id| bytes(planner, id) as f64).sum()
    };
    let mean = planner.nodes.keys().map(held).sum::<f64>() / planner.staying.max(1) as f64;
    let lacking: Vec<_> =
        planner.nodes.keys().filter(|node| held(node) < SHARE_MIN * mean).collect();
    if lacking.is_empty() {
        return None;
    }
    let range = planner.nodes.keys().find_map(|from| {
        let mut targets = uneven_nodes(planner, *from).filter(|(to, _)| lacking.contains(&to));
        targets.find_map(|(to, _)| smallest_for_move(planner, *from, to))
    })?;
    Some(Split { range, reason: Reason::Balance })
}

/// The smallest range of which a piece could move between two nodes.
fn smallest_for_move(planner: &Planner<'_>, from: NodeId, to: NodeId) -> Option<RangeId> {
    let range = |id: &RangeId| -> &Range { &planner.cluster.ranges[id] };
    let held = &planner.nodes[&from].ranges;
    // Such a range may be able to move soon, without a split.
    if held.iter().map(range).any(|range| range.in_cooldown || range.is_unmeasured) {
        return None;
    }
    let suitable = held.iter().filter(|id| {
        is_divisible(planner, **id)
            && planner.may_improve(**id)
            && keeps_spread(planner, range(id), from, to)
            && planner.can_take_piece(to, range(id))
            && !heat::worsens_balance(planner, range(id), &range(id).with_replaced(from, to))
    });
    suitable.min_by_key(|id| bytes(planner, id)).copied()
}

fn is_divisible(planner: &Planner<'_>, id: RangeId) -> bool {
    let (cluster, range) = (planner.cluster, &planner.cluster.ranges[&id]);
    range.bytes > cluster.thresholds.bytes
        && !cluster.keyspaces[&range.keyspace].is_meta
        && range.damaged.is_empty()
        && range.record.leaving.is_empty()
}

fn bytes(planner: &Planner<'_>, id: &RangeId) -> u64 {
    planner.cluster.ranges[id].bytes
}
