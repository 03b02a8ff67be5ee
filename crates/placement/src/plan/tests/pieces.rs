//! Tests of moves that need disk space, and of ranges that split so that they can move.

use proptest::prelude::*;

use super::*;

const GIB: u64 = 1 << 30;
const NOTHING: [&str; 0] = [];

/// Four nodes, of which the first three hold ranges of these sizes in GiB.
fn joined(sizes: &[u64]) -> Cluster {
    let mut cluster = nodes(&[(1, "eu"), (2, "eu"), (3, "eu"), (4, "eu")]);
    cluster = cluster.with_ranges(sizes.len() as u64, &[1, 2, 3]);
    cluster.ranges.values_mut().zip(sizes).for_each(|(range, size)| range.bytes = size * GIB);
    Cluster { splits_for_moves: true, ..cluster }
}

impl Cluster {
    fn with_disk(mut self, node: u32, used: u64, size: u64) -> Self {
        (self.node(node).disk_used, self.node(node).disk_size) = (used * GIB, size * GIB);
        self
    }

    /// Executes all moves and splits, and returns the reasons for the splits.
    fn settle_with_splits(&mut self) -> Vec<Reason> {
        let mut reasons = Vec::new();
        for _ in 0..1000 {
            let plan = plan(self, &Limits::default());
            plan.next.iter().for_each(|proposal| self.apply(proposal));
            self.finish_changes();
            if let Some(split) = plan.split {
                self.range(split.range.0).bytes /= 2;
                let half = self.ranges[&split.range].clone();
                self.ranges.insert(RangeId(self.ranges.len() as u64 + 1), half);
                reasons.push(split.reason);
            } else if plan.next.is_empty() {
                return reasons;
            }
        }
        panic!("still changing");
    }

    fn gib_on(&self, node: u32) -> u64 {
        let is_there = |range: &&Range| range.record.current.iter().any(|one| one.node.0 == node);
        self.ranges.values().filter(is_there).map(|range| range.bytes).sum::<u64>() / GIB
    }
}

#[test]
fn a_new_node_gets_its_share_of_one_large_range() {
    let mut cluster = joined(&[16, 0, 0, 0]);
    assert_eq!(cluster.settle_with_splits(), [Reason::Balance]);
    assert!((1..=4).all(|node| cluster.gib_on(node) >= 8), "{cluster:?}");
    let mut fixed = Cluster { splits_for_moves: false, ..joined(&[16, 0, 0, 0]) };
    assert_eq!(fixed.settle_with_splits(), []);
}

#[test]
fn no_range_splits_if_whole_ranges_give_a_fair_share() {
    let mut cluster = joined(&[12; 8]);
    assert_eq!((cluster.settle_with_splits(), cluster.gib_on(4)), (vec![], 72));
}

#[test]
fn a_range_moves_only_to_a_disk_with_room_for_twice_its_size() {
    let mut cluster = joined(&[16; 4]).with_disk(4, 0, 30);
    assert!(cluster.plan().iter().all(|line| line.contains("lead")), "{:?}", cluster.plan());
    let splits = cluster.settle_with_splits();
    assert!((20..=22).contains(&cluster.gib_on(4)) && splits.len() <= 6, "{splits:?} {cluster:?}");
}

#[test]
fn concurrent_moves_to_one_disk_all_have_room_for_their_snapshots() {
    let moves = |size| {
        let mut cluster = joined(&[10, 10]).with_disk(4, 0, size);
        cluster.node(3).health = Health::Dead;
        cluster.plan()
    };
    assert_eq!(moves(40), ["r1 repair 1 2 4"]);
    assert_eq!(moves(45), ["r1 repair 1 2 4", "r2 repair 1 2 4"]);
}

#[test]
fn a_repair_may_use_a_disk_that_is_too_full_for_other_moves() {
    let mut cluster = joined(&[5]).with_disk(4, 80, 100);
    cluster.node(3).zone = "2".into();
    assert_eq!(cluster.plan(), NOTHING);
    cluster.node(3).health = Health::Dead;
    assert_eq!(cluster.plan(), ["r1 repair 1 2 4"]);
    cluster.nodes.extend(nodes(&[(5, "eu")]).nodes);
    assert_eq!(cluster.with_disk(5, 60, 100).plan(), ["r1 repair 1 2 5"]);
}

#[test]
fn a_range_splits_for_a_repair_only_if_a_piece_fits() {
    let lost = |used| {
        let mut cluster = joined(&[16]).with_disk(4, used, 100);
        cluster.node(3).health = Health::Dead;
        cluster
    };
    let mut tight = lost(70);
    assert!(tight.plan()[0].contains("1 without enough disk for the whole range"));
    assert_eq!((tight.settle_with_splits(), tight.gib_on(4)), (vec![Reason::Repair], 16));
    assert_eq!(lost(95).settle_with_splits(), []);
}

#[test]
fn a_piece_leaves_a_full_disk() {
    let mut cluster = joined(&[16]).with_disk(1, 88, 100).with_disk(4, 65, 100);
    assert_eq!(cluster.settle_with_splits()[0], Reason::Space);
    assert_eq!(cluster.node(1).disk_used, 80 * GIB);
}

proptest! {
    #[test]
    fn a_join_needs_few_splits(sizes in prop::collection::vec(prop_oneof![Just(0u64), 1..=16u64], 1..12)) {
        let mut cluster = joined(&sizes);
        let splits = cluster.settle_with_splits();
        prop_assert!(splits.len() <= 4, "{splits:?}");
    }

    #[test]
    fn splits_end_in_every_cluster(mut cluster in properties::clusters()) {
        (cluster.splits_for_moves, cluster.thresholds.bytes) = (true, 8);
        let before = cluster.ranges.len();
        let splits = cluster.settle_with_splits();
        prop_assert!(splits.len() <= 7 * before);
    }
}
