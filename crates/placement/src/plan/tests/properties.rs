//! Property tests that simulate the plans for random clusters until each is stable.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;

use super::*;
use crate::{Policy, REPLICAS_DEFAULT};

pub(super) const REGIONS: [&str; 3] = ["eu", "us", "ap"];

fn node() -> impl Strategy<Value = Node> {
    let health = prop_oneof![
        8 => Just(Health::Reachable),
        1 => Just(Health::Unreachable),
        1 => Just(Health::Dead),
        1 => Just(Health::Returned),
    ];
    let place = (prop::sample::select(&REGIONS[..]), 0..3u32);
    let disk = prop_oneof![3 => Just(0u64), 1 => 200..1000u64];
    (place, health, prop::bool::weighted(0.1), disk).prop_map(
        |((region, zone), health, is_leaving, disk_size)| Node {
            region: region.into(),
            zone: zone.to_string(),
            health,
            is_leaving,
            disk_used: 0,
            disk_size,
            is_quarantined: false,
            cpu: None,
        },
    )
}

/// Generates clusters of any shape, with randomly placed ranges.
pub(super) fn clusters() -> impl Strategy<Value = Cluster> {
    let range = (1usize..=5, 0usize..=2, any::<u64>(), 0..4u64, 0..50u64, 0..20u32);
    let policies = prop::sample::select(vec![
        ("spread", ""),
        ("eu=1,us=1,ap=1", ""),
        ("eu=3", "us=1"),
        ("eu=2,us=1", "eu=1,ap=1"),
    ]);
    let nodes = prop::collection::vec(node(), 1..12);
    (nodes, prop::collection::vec(range, 0..25), prop::collection::vec(policies, 4)).prop_map(
        |(nodes, ranges, policies)| {
            let nodes: BTreeMap<_, _> = (1..).map(NodeId).zip(nodes).collect();
            let mut cluster = Cluster { nodes, ..Cluster::default() };
            for (id, (voters, learners)) in (0..).zip(policies) {
                let learners = learners.parse().unwrap_or_default();
                let voters = voters.parse().unwrap();
                let prefer = match id {
                    0 => Some(Prefer::FollowLoad),
                    1 => Some(Prefer::Region("us".into())),
                    _ => None,
                };
                let keyspace =
                    Keyspace { voters, learners, prefer, follows_readers: id != 3, is_meta: false };
                cluster.keyspaces.insert(KeyspaceId(id), keyspace);
            }
            for (id, (voters, learners, seed, keyspace, bytes, operations)) in (1..).zip(ranges) {
                let mut nodes: Vec<_> = cluster.nodes.keys().copied().collect();
                // Any order works, as long as the seed determines it.
                nodes.sort_by_key(|node| {
                    (seed ^ u64::from(node.0)).wrapping_mul(0x9e37_79b9_7f4a_7c15)
                });
                let mut replicas = nodes.iter().map(|node| replica(node.0));
                let at_rest = Replicas {
                    voters: replicas.by_ref().take(voters).collect(),
                    learners: replicas.take(learners).collect(),
                };
                for replica in at_rest.iter() {
                    cluster.nodes.get_mut(&replica.node).unwrap().disk_used += bytes;
                }
                let damaged = at_rest.iter().filter(|_| seed % 9 == 0).take(1).collect();
                let mut traffic = Traffic::default();
                for bits in [seed >> 8, seed >> 24].map(|bits| bits as usize) {
                    let rate = Rate::constant(f64::from(operations.pow(3)) / 4.0);
                    traffic.add(REGIONS[bits % 3], Kind::ALL[bits % 4], rate);
                }
                let range = Range {
                    keyspace: KeyspaceId(keyspace as u32),
                    record: Desired { current: at_rest, ..Desired::default() },
                    next_generation: Generation(2),
                    damaged,
                    bytes,
                    traffic,
                    is_size_known: seed % 2 == 0,
                    is_unmeasured: false,
                    in_cooldown: false,
                    home: None,
                };
                cluster.ranges.insert(RangeId(id), range);
            }
            cluster
        },
    )
}

/// Whether the healthy replicas are enough to satisfy the keyspace's policy.
pub(super) fn meets_policy(cluster: &Cluster, range: &Range) -> bool {
    let is_healthy = |replica: &&ReplicaId| {
        let node = &cluster.nodes[&replica.node];
        node.health != Health::Dead && !node.is_leaving && !range.damaged.contains(*replica)
    };
    let in_region = |replicas: &[ReplicaId], region: &str| {
        let there = replicas.iter().filter(|replica| cluster.nodes[&replica.node].region == region);
        there.filter(is_healthy).count()
    };
    let Replicas { voters, learners } = &range.record.current;
    let keyspace = &cluster.keyspaces[&range.keyspace];
    let votes = match &keyspace.voters {
        Policy::Spread => {
            let nodes = cluster.nodes.values().filter(|node| !node.is_leaving).count();
            let wanted = if nodes < REPLICAS_DEFAULT { 1 } else { REPLICAS_DEFAULT };
            voters.iter().filter(is_healthy).count() >= wanted
        }
        Policy::PerRegion(regions) => {
            regions.iter().all(|(region, count)| in_region(voters, region) >= count as usize)
        }
    };
    let mut regions = keyspace.learners.iter();
    votes && regions.all(|(region, count)| in_region(learners, region) >= count as usize)
}

proptest! {
    #[test]
    fn every_cluster_converges_and_no_range_falls_below_its_policy(mut cluster in clusters()) {
        let limits = Limits::default();
        for round in 0.. {
            prop_assert!(round < 300, "still moving");
            let met: Vec<_> = cluster.ranges.iter()
                .filter(|(_, range)| meets_policy(&cluster, range))
                .map(|(id, _)| *id)
                .collect();
            let plan = plan(&cluster, &limits);
            for proposal in &plan.next {
                let range = &cluster.ranges[&proposal.range];
                if let Action::Begin(next) = &proposal.action {
                    let nodes: BTreeSet<_> = next.iter().map(|replica| replica.node).collect();
                    prop_assert_eq!(nodes.len(), next.iter().count(), "one on each node");
                    let new = next.iter().filter(|new| range.record.current.iter().all(|old| old != *new));
                    let new: Vec<_> = new.collect();
                    prop_assert!(new.len() <= 1 && !next.voters.is_empty());
                    prop_assert!(new.iter().all(|new| new.generation == range.next_generation));
                }
                cluster.apply(proposal);
            }
            cluster.finish_changes();
            for id in met {
                prop_assert!(meets_policy(&cluster, &cluster.ranges[&id]), "{} in {:?}", id, plan);
            }
            if plan.next.is_empty() {
                let blocked: BTreeSet<_> = plan.blocked.iter().map(|blocked| blocked.range).collect();
                for (id, range) in &cluster.ranges {
                    prop_assert!(meets_policy(&cluster, range) || blocked.contains(id));
                }
                break;
            }
        }
    }

    /// Each range has one replica in each region, and nodes join and leave the regions.
    #[test]
    fn resizing_a_cluster_needs_nearly_the_minimum_number_of_copies(
        regions in prop::collection::vec((3u32..6, 0u32..4, 0u32..3), 1..=3), ranges in 0u64..30
    ) {
        let mut cluster = Cluster::default();
        let policy: Vec<_> = REGIONS[..regions.len()].iter().map(|region| format!("{region}=1")).collect();
        cluster = cluster.with_policy(&policy.join(","), "");
        let add = |cluster: &mut Cluster, region: &str, count: u32| {
            for _ in 0..count {
                let id = NodeId(cluster.nodes.len() as u32 + 1);
                cluster.nodes.insert(id, Node { region: region.into(), ..Node::default() });
            }
        };
        for (region, (nodes, ..)) in REGIONS.iter().zip(&regions) {
            add(&mut cluster, region, *nodes);
        }
        for range in 0..ranges {
            let mut first = 1;
            let voters: Vec<_> = regions.iter().map(|(nodes, ..)| {
                let node = first + range as u32 % nodes;
                first += nodes;
                node
            }).collect();
            cluster = cluster.with_ranges(1, &voters);
        }
        let mut least = 0;
        let mut first = 1;
        for (region, (nodes, joining, leaving)) in REGIONS.iter().zip(&regions) {
            add(&mut cluster, region, *joining);
            (first..first + leaving).for_each(|id| cluster.node(id).is_leaving = true);
            first += nodes;
            least += min_copies(&cluster, region);
        }
        let plan = preview(cluster, &Limits::default());
        prop_assert!(plan.blocked.is_empty());
        let copies = plan.next.iter().filter(|proposal| matches!(proposal.action, Action::Begin(_))).count();
        prop_assert!(copies * 5 <= least * 6, "{copies} copies, {least} would suffice");
    }
}

#[test]
fn a_large_cluster_converges() {
    let node = |id: u32| (id, REGIONS[id as usize % 3]);
    let mut cluster = nodes(&(0..297).map(node).collect::<Vec<_>>());
    for id in 0..10_000 {
        let mut voters = [0, 1, 2].map(|region| id % 99 * 3 + region);
        voters.rotate_left(id as usize % 3);
        cluster = cluster.with_ranges(1, &voters);
    }
    cluster.nodes.extend(nodes(&(297..300).map(node).collect::<Vec<_>>()).nodes);
    cluster.node(5).is_leaving = true;
    let least: usize = REGIONS.iter().map(|region| min_copies(&cluster, region)).sum();
    let plan = preview(cluster, &Limits { changes: 100, per_node: 50 });
    let copies = plan.next.iter().filter(|proposal| proposal.reason != Reason::Lead).count();
    assert!(
        plan.blocked.is_empty() && copies * 5 <= least * 6,
        "{copies} copies, {least} would suffice"
    );
}

/// The minimum number of copies that empties the region's leaving nodes and leaves no other node with two
/// more replicas than another.
fn min_copies(cluster: &Cluster, region: &str) -> usize {
    let held = |id: &NodeId| {
        let ranges = cluster.ranges.values();
        ranges
            .filter(|range| range.record.current.iter().any(|replica| replica.node == *id))
            .count()
    };
    let (leaving, staying): (Vec<_>, Vec<_>) = cluster
        .nodes
        .iter()
        .filter(|(_, node)| node.region == region)
        .partition(|(_, node)| node.is_leaving);
    let leaving: usize = leaving.iter().map(|(id, _)| held(id)).sum();
    let staying: Vec<_> = staying.iter().map(|(id, _)| held(id)).collect();
    let low = (leaving + staying.iter().sum::<usize>()) / staying.len();
    let lacking: usize = staying.iter().map(|held| low.saturating_sub(*held)).sum();
    let above: usize = staying.iter().map(|held| held.saturating_sub(low + 1)).sum();
    lacking.max(leaving + above)
}
