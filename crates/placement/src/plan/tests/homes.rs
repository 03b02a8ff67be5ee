//! Ranges whose home overrides the placement of their keyspace.

use std::time::Duration;

use super::*;
use crate::geography::RoundTrips;
use crate::{NodeInfo, Survive, home_voters};

const NODES: [(u32, &str); 6] = [(1, "eu"), (2, "eu"), (3, "eu"), (4, "us"), (5, "ap"), (6, "sa")];

/// One range with a home, in a keyspace that follows readers.
fn with_home(voters: &[u32], region: &str, survive: Survive) -> Cluster {
    let mut cluster = nodes(&NODES).with_ranges(1, voters);
    let keyspace = Keyspace { follows_readers: true, ..Keyspace::default() };
    cluster.range(1).home = Some(Box::new(keyspace.at_home(region, survive)));
    cluster.keyspaces.insert(KEYSPACE, keyspace);
    cluster
}

/// The regions of the replicas after all moves, the leader first.
fn regions(mut cluster: Cluster) -> Vec<&'static str> {
    cluster.settle();
    cluster.range(1).record.current.iter().map(|one| NODES[one.node.0 as usize - 1].1).collect()
}

#[test]
fn replicas_move_until_the_goal_of_their_home_is_met() {
    assert_eq!(regions(with_home(&[4, 5, 6], "eu", Survive::Zone)), ["eu"; 3]);
    let spread = regions(with_home(&[1, 2, 3], "us", Survive::Region));
    assert!(matches!(spread[..], ["us", second, third] if second != third), "{spread:?}");
}

#[test]
fn neither_readers_nor_a_repair_copy_a_range_out_of_its_home() {
    let mut cluster = with_home(&[1, 2, 3], "eu", Survive::Zone);
    cluster.range(1).traffic.add("us", Kind::LocalRead, Rate::constant(900.0));
    assert_eq!(cluster.plan(), [""; 0]);
    cluster.node(3).health = Health::Dead;
    let plan = cluster.plan();
    assert!(matches!(&plan[..], [why] if why.contains("no node in region eu")), "{plan:?}");
    cluster.nodes.remove(&NodeId(3));
    assert_eq!(regions(cluster), ["eu"; 3]);
}

#[test]
fn a_home_that_survives_a_region_is_repaired_elsewhere() {
    let mut cluster = with_home(&[4, 1, 5], "us", Survive::Region);
    cluster.node(4).health = Health::Dead;
    assert_eq!(regions(cluster), ["eu", "ap", "sa"]);
}

/// The round trips from us to eu, ap and sa.
fn from_us(ms: [u64; 3]) -> RoundTrips {
    let mut round_trips = RoundTrips::default();
    for (region, ms) in ["eu", "ap", "sa"].into_iter().zip(ms) {
        round_trips.record("us", region, Duration::from_millis(ms));
    }
    round_trips
}

#[test]
fn a_new_home_gets_the_nearest_regions() {
    let nodes = NODES.map(|(id, region)| NodeInfo {
        id: NodeId(id),
        region: region.into(),
        zone: String::new(),
        live: true,
        replicas: id as usize,
        leaders: 0,
    });
    let voters = |ms| home_voters(&nodes, "us", Survive::Region, &from_us(ms)).unwrap().to_string();
    assert_eq!(voters([200, 90, 40]), "us=1,sa=1,ap=1");
    assert_eq!(voters([3, 2, 1]), "us=1,eu=1,ap=1");
}

#[test]
fn a_voter_of_a_home_moves_to_a_much_nearer_region() {
    for (ms, last) in
        [([80, 121, 100], "sa"), ([80, 120, 100], "ap"), ([1, 11, 1], "ap"), ([80, 80, 20], "sa")]
    {
        let mut cluster = with_home(&[4, 1, 5], "us", Survive::Region);
        cluster.round_trips = from_us(ms);
        assert_eq!(regions(cluster), ["us", "eu", last], "{ms:?}");
    }
}

#[test]
fn balancing_moves_no_voter_away_from_its_home() {
    for (eu_ms, moves) in [(111, false), (110, true)] {
        let mut cluster = nodes(&NODES).with_ranges(12, &[4, 5, 6]);
        for range in cluster.ranges.values_mut() {
            range.home = Some(Box::new(Keyspace::default().at_home("us", Survive::Region)));
        }
        cluster.round_trips = from_us([eu_ms, 100, 100]);
        assert_eq!(!cluster.plan().is_empty(), moves, "{eu_ms} ms");
    }
}

#[test]
fn a_goal_needs_three_zones_or_three_regions() {
    let nodes = NODES.map(|(id, region)| NodeInfo {
        id: NodeId(id),
        region: region.into(),
        zone: id.to_string(),
        live: region != "ap",
        replicas: 0,
        leaders: 0,
    });
    for (count, region, survive, expected) in [
        (3, "eu", Survive::Zone, "eu=3"),
        (2, "eu", Survive::Zone, "region eu has only 2 (1, 2)"),
        (6, "us", Survive::Region, "us=1,eu=1,sa=1"),
        (4, "us", Survive::Region, "the cluster has only 2 (eu, us)"),
        (4, "mars", Survive::Zone, "choose one of eu, us"),
    ] {
        let voters = home_voters(&nodes[..count], region, survive, &RoundTrips::default());
        let text = voters.map_or_else(|error| error.message, |voters| voters.to_string());
        assert!(text.contains(expected), "{text}");
    }
}

#[test]
fn the_nodes_of_a_home_get_no_majority_of_the_meta_range() {
    let meta = |count: usize, voters: &[u32]| {
        let mut cluster = nodes(&NODES[..count]).with_ranges(1, voters);
        cluster.keyspaces.get_mut(&KEYSPACE).unwrap().is_meta = true;
        regions(cluster)
    };
    assert_eq!(meta(5, &[1, 4, 5]), ["eu", "us", "ap"]);
    assert_eq!(meta(5, &[1, 2, 3, 4, 5]), ["eu", "us", "ap"]);
    assert_eq!(meta(6, &[1, 4, 5]).len(), 5);
}
