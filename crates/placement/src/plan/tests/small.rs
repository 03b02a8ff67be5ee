//! The limits on concurrent changes of nearly empty ranges.

use super::super::slots::SMALL_BYTES_MAX;
use super::*;

/// Four nodes, of which the first three have 100 ranges of this size.
fn with_size(bytes: Option<u64>) -> Cluster {
    let mut cluster =
        nodes(&[(1, "eu"), (2, "eu"), (3, "eu"), (4, "eu")]).with_ranges(100, &[1, 2, 3]);
    for range in cluster.ranges.values_mut() {
        (range.bytes, range.is_size_known) = (bytes.unwrap_or(0), bytes.is_some());
    }
    cluster
}

/// Starts the moves of one round, and returns their number.
fn start_moves(cluster: &mut Cluster, limits: Limits) -> usize {
    let mut moves = plan(cluster, &limits).next;
    moves.retain(|proposal| proposal.to.is_some());
    moves.iter().for_each(|proposal| cluster.apply(proposal));
    moves.len()
}

#[test]
fn only_ranges_that_are_known_to_be_small_leave_a_node_in_bulk() {
    let usual = Limits::default();
    for (bytes, limits, moves) in [
        (Some(SMALL_BYTES_MAX), usual, 64),
        (Some(SMALL_BYTES_MAX + 1), usual, 2),
        (None, usual, 2),
        (Some(0), Limits { changes: 1, ..usual }, 32),
    ] {
        let mut cluster = with_size(bytes);
        cluster.node(3).is_leaving = true;
        assert_eq!(start_moves(&mut cluster, limits), moves, "{bytes:?}");
        assert_eq!(start_moves(&mut cluster, limits), 0, "{bytes:?}");
    }
}

#[test]
fn small_and_large_ranges_do_not_wait_for_each_other() {
    for large in [1..=10, 91..=100] {
        let mut cluster = with_size(Some(0));
        large.for_each(|id| cluster.range(id).bytes = 1 << 30);
        cluster.node(3).is_leaving = true;
        assert_eq!(start_moves(&mut cluster, Limits::default()), 64 + 2);
    }
}

#[test]
fn small_damaged_replicas_are_rebuilt_in_bulk() {
    for (bytes, rebuilds) in [(0, 32), (1 << 30, 1)] {
        let mut cluster = with_size(Some(bytes));
        cluster.ranges.values_mut().for_each(|range| range.damaged = [replica(3)].into());
        cluster.nodes.remove(&NodeId(4));
        assert_eq!(start_moves(&mut cluster, Limits::default()), rebuilds);
    }
}

#[test]
fn small_ranges_move_for_balance_at_the_usual_pace() {
    assert_eq!(start_moves(&mut with_size(Some(0)), Limits::default()), 2);
}
