//! Leaders that move, or stay, because of the distances between regions.

use std::time::Duration;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;
use crate::geography::RoundTrips;

const WORLD: [u64; 3] = [80, 160, 220];

/// The round trips eu–us, us–ap and eu–ap.
fn round_trips(ms: [u64; 3]) -> RoundTrips {
    let mut round_trips = RoundTrips::default();
    for ((from, to), ms) in [("eu", "us"), ("us", "ap"), ("eu", "ap")].into_iter().zip(ms) {
        round_trips.record(from, to, Duration::from_millis(ms));
    }
    round_trips
}

/// Three regions that lead four ranges each.
fn spread(ms: [u64; 3]) -> Cluster {
    let cluster =
        Cluster { round_trips: round_trips(ms), ..nodes(&[(1, "eu"), (2, "us"), (3, "ap")]) };
    cluster.with_ranges(4, &[1, 2, 3]).with_ranges(4, &[2, 3, 1]).with_ranges(4, &[3, 1, 2])
}

/// The leaders in eu, us and ap, once nothing moves any more.
fn leaders(cluster: &mut Cluster) -> [usize; 3] {
    let moves = cluster.settle();
    assert!(moves.len() <= 12, "leaders move back and forth: {:?}", &moves[..12]);
    [1, 2, 3].map(|node| {
        cluster.ranges.values().filter(|range| range.leader() == Some(NodeId(node))).count()
    })
}

#[test]
fn leaders_move_to_the_central_region_and_stay_for_half_the_gain() {
    let mut cluster = spread(WORLD);
    assert_eq!(leaders(&mut cluster), [0, 12, 0]);
    assert!(explain(&cluster, RangeId(1), "k").unwrap().reasons[1].contains("central region"));
    cluster.round_trips = round_trips([80, 160, 190]);
    assert_eq!(leaders(&mut cluster), [0, 12, 0]);
    cluster.round_trips = round_trips([5, 5, 5]);
    assert_eq!(leaders(&mut cluster), [0, 12, 0]);
    cluster.round_trips = round_trips([4, 4, 4]);
    assert_eq!(leaders(&mut cluster), [4, 4, 4]);
}

#[test]
fn leaders_stay_spread_over_regions_within_10_ms() {
    for ms in [[0, 0, 9], [9, 9, 9]] {
        assert_eq!(leaders(&mut spread(ms)), [4, 4, 4], "{ms:?}");
    }
}

#[test]
fn below_a_gain_of_10_ms_and_20_percent_leaders_gather_where_most_are() {
    for (ms, expected) in [
        ([10, 10, 10], [13, 0, 0]),
        ([12, 12, 21], [13, 0, 0]),
        ([100, 100, 124], [13, 0, 0]),
        ([12, 12, 22], [0, 13, 0]),
        ([100, 100, 125], [0, 13, 0]),
    ] {
        assert_eq!(leaders(&mut spread(ms).with_ranges(1, &[1, 2, 3])), expected, "{ms:?}");
    }
}

#[test]
fn a_preference_overrides_the_central_region() {
    assert_eq!(leaders(&mut spread(WORLD).with_policy("ap=1,eu=1,us=1", "")), [0, 0, 12]);
}

#[test]
fn a_hot_central_node_gives_leaders_away_until_the_load_ends() {
    // At the first rate, no single range is busy.
    for (rate, ms) in [(240.0, WORLD), (1000.0, WORLD), (1000.0, [50, 50, 50])] {
        let mut cluster = spread(ms);
        cluster.settle();
        (1..=12).for_each(|range| cluster.send(range, Kind::StrictRead, &[("eu", rate)]));
        assert!(leaders(&mut cluster)[1] <= 10, "{rate}");
        (1..=12).for_each(|range| cluster.send(range, Kind::StrictRead, &[]));
        assert_eq!(leaders(&mut cluster), [0, 12, 0]);
    }
}

#[test]
fn a_leader_does_not_circle_through_a_hot_node_of_the_central_region() {
    let mut cluster = nodes(&[(1, "us"), (2, "us"), (3, "ap")])
        .with_ranges(1, &[1, 2, 3])
        .with_ranges(2, &[1])
        .with_ranges(1, &[2]);
    cluster.round_trips = round_trips(WORLD);
    // The other ranges only add to the counts, and make n2 hot.
    cluster.keyspaces.insert(
        KeyspaceId(17),
        Keyspace { voters: "us=1".parse().unwrap(), ..Keyspace::default() },
    );
    for id in 2..=4 {
        cluster.range(id).keyspace = KeyspaceId(17);
        cluster.range(id).in_cooldown = true;
    }
    cluster.send(1, Kind::StrictRead, &[("us", 2.0)]);
    cluster.send(4, Kind::StrictRead, &[("us", 3000.0)]);
    assert_eq!(leaders(&mut cluster), [2, 2, 0]);
}

#[test]
fn leaders_stay_while_the_planner_has_only_its_own_report() {
    let mut cluster = spread(WORLD);
    cluster.settle();
    cluster.round_trips = RoundTrips::default();
    cluster.round_trips.record("ap", "us", Duration::from_millis(160));
    cluster.round_trips.record("ap", "eu", Duration::from_millis(220));
    cluster.ranges.values_mut().for_each(|range| range.is_unmeasured = true);
    assert_eq!(leaders(&mut cluster), [0, 12, 0]);
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn every_cluster_with_distances_converges(
        mut cluster in properties::clusters(), ms in prop::array::uniform3(0..250u64)
    ) {
        cluster.round_trips = round_trips(ms);
        cluster.keyspaces.values_mut().for_each(|keyspace| *keyspace = Keyspace::default());
        for round in 0.. {
            let plan = plan(&cluster, &Limits::default());
            prop_assert!(round < 300, "still moving: {:?}", describe_plan(&plan));
            if plan.next.is_empty() {
                break;
            }
            plan.next.iter().for_each(|proposal| cluster.apply(proposal));
            cluster.finish_changes();
        }
    }
}
