//! Replicas that are lost, damaged or leaving, in any combination.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::properties::{REGIONS, clusters, meets_policy};
use super::*;

fn in_one_region(count: u32) -> Cluster {
    nodes(&(1..=count).map(|id| (id, "eu")).collect::<Vec<_>>())
}

fn previewed(cluster: Cluster) -> Vec<String> {
    describe_plan(&preview(cluster, &Limits::default()))
}

#[test]
fn a_lost_voter_is_replaced_before_a_leaving_one() {
    let mut cluster = in_one_region(5).with_ranges(1, &[1, 2, 3]);
    cluster.node(1).is_leaving = true;
    cluster.node(3).health = Health::Dead;
    assert_eq!(previewed(cluster.clone()), ["r1 repair 1 2 4", "r1 repair 2 4 5"]);
    cluster.nodes.remove(&NodeId(3));
    assert_eq!(previewed(cluster.clone()), ["r1 repair 1 2 4", "r1 repair 2 4 5"]);
    cluster.nodes.remove(&NodeId(5));
    assert_eq!(cluster.plan()[0], "r1 repair 1 2 4", "the only spare node takes the lost one");
}

#[test]
fn ranges_with_a_lost_voter_come_before_those_with_a_leaving_one() {
    let mut cluster = in_one_region(5).with_ranges(1, &[1, 2, 4]).with_ranges(1, &[2, 3, 4]);
    cluster.node(1).is_leaving = true;
    cluster.node(3).health = Health::Dead;
    assert_eq!(
        describe_plan(&plan(&cluster, &Limits { changes: 1, per_node: 2 })),
        ["r2 repair 2 4 5"]
    );
}

#[test]
fn a_forgotten_voter_is_replaced_while_another_region_lacks_a_node() {
    let cluster = nodes(&[(1, "eu"), (2, "us"), (4, "ap")]).with_ranges(1, &[1, 2, 3]);
    let cluster = cluster.with_policy("eu=1,us=1,ap=1", "mars=1");
    assert_eq!(cluster.plan()[0], "r1 repair 1 2 4");
}

#[test]
fn a_damaged_replica_is_rebuilt_in_place_without_a_spare_node_on_a_disk_that_is_nearly_full() {
    let mut cluster = in_one_region(3).with_ranges(1, &[1, 2, 3]);
    cluster.range(1).damaged.insert(replica(3));
    cluster.range(1).bytes = 5;
    (cluster.node(3).disk_size, cluster.node(3).disk_used) = (100, 91);
    assert!(cluster.plan()[0].contains("1 without enough disk"), "{:?}", cluster.plan());
    cluster.node(3).disk_used = 90;
    assert_eq!(cluster.plan(), ["r1 repair 1 2 3"]);
}

#[test]
fn a_rebuild_is_cancelled_only_if_its_new_replica_is_lost() {
    let mut cluster = in_one_region(4).with_ranges(1, &[1, 2, 3]);
    cluster.range(1).damaged.insert(replica(3));
    let rebuild = plan(&cluster, &Limits::default()).next.remove(0);
    cluster.apply(&rebuild);
    cluster.range(1).damaged.clear();
    for health in [Health::Reachable, Health::Unreachable, Health::Returned] {
        cluster.node(3).health = health;
        assert_eq!(cluster.plan(), [""; 0], "{health:?}");
    }
    cluster.node(3).health = Health::Dead;
    assert_eq!(cluster.plan(), ["r1 repair cancel"]);
    cluster.node(3).health = Health::Reachable;
    cluster.range(1).damaged.insert(ReplicaId { generation: Generation(2), ..replica(3) });
    assert_eq!(cluster.plan(), ["r1 repair cancel"]);
}

#[test]
fn a_damaged_replica_stays_while_its_range_has_no_quorum() {
    let mut cluster = in_one_region(4).with_ranges(1, &[1, 2, 3]);
    cluster.range(1).damaged.insert(replica(3));
    cluster.node(2).health = Health::Unreachable;
    let why = "r1 repair the range has no quorum (n2 is unreachable, the replica on n3 is damaged), so its \
               replicas cannot change. Restart n2 with the same store. If the stores are lost, see \
               `latitude recover --help`";
    assert_eq!(cluster.plan(), [why]);
}

#[test]
fn no_restart_is_advised_for_a_quarantined_store() {
    let mut cluster = in_one_region(4).with_ranges(1, &[1, 2, 3]);
    cluster.range(1).damaged.insert(replica(3));
    (cluster.node(2).health, cluster.node(2).is_quarantined) = (Health::Dead, true);
    let why = cluster.plan().concat();
    assert!(why.contains("before you stop n2") && !why.contains("Restart"), "{why}");
}

#[test]
fn nothing_is_planned_while_the_meta_range_has_no_quorum() {
    let mut cluster = in_one_region(6).with_ranges(1, &[1, 2, 3]).with_ranges(1, &[3, 4, 5]);
    cluster = cluster.with_ranges(1, &[2, 3, 4]);
    cluster.keyspaces.insert(KeyspaceId::META, Keyspace { is_meta: true, ..Keyspace::default() });
    cluster.range(1).keyspace = KeyspaceId::META;
    (cluster.node(2).health, cluster.node(3).health) = (Health::Unreachable, Health::Dead);
    let [why] = &previewed(cluster)[..] else { panic!("only the meta range is blocked") };
    assert!(why.contains("no range can be repaired or moved. Restart n2 or n3 with"), "{why}");
}

#[test]
fn the_promotion_of_a_returned_replica_is_cancelled_if_its_node_dies_again() {
    let mut cluster = in_one_region(4).with_ranges(1, &[1, 2, 4]);
    let record = &mut cluster.range(1).record;
    record.current.learners.push(replica(3));
    record.next = Some(Replicas { voters: [1, 2, 3].map(replica).into(), learners: vec![] });
    cluster.node(3).health = Health::Returned;
    assert_eq!(cluster.plan(), [""; 0]);
    cluster.node(3).health = Health::Dead;
    assert_eq!(cluster.plan(), ["r1 repair cancel"]);
}

fn has_quorum(cluster: &Cluster, range: &Range) -> bool {
    quorum::explain_lost_quorum(cluster, range).is_none()
}

/// Adds failures that [`clusters`] rarely has, and enough spare nodes for every policy.
fn with_failures(mut cluster: Cluster, fates: &[u8]) -> Cluster {
    let ids: Vec<_> = cluster.nodes.keys().copied().collect();
    for (id, fate) in ids.into_iter().zip(fates) {
        match fate {
            0 => drop(cluster.nodes.remove(&id)),
            1 | 2 => cluster.node(id.0).is_leaving = true,
            _ => {}
        }
    }
    for (id, region) in (100..).zip(REGIONS.iter().flat_map(|region| [region; 5])) {
        cluster.nodes.insert(NodeId(id), Node { region: (*region).into(), ..Node::default() });
    }
    let mut ranges = cluster.ranges.clone();
    ranges.retain(|_, range| has_quorum(&cluster, range));
    Cluster { ranges, ..cluster }
}

/// Executes plans until one proposes no change, and returns the changes that remain blocked.
fn settle(cluster: &mut Cluster) -> Vec<Blocked> {
    for _ in 0..500 {
        let plan = plan(cluster, &Limits::default());
        if plan.next.is_empty() {
            return plan.blocked;
        }
        plan.next.iter().for_each(|proposal| cluster.apply(proposal));
        cluster.finish_changes();
        assert!(cluster.ranges.values().all(|range| has_quorum(cluster, range)), "{plan:?}");
    }
    panic!("the planner does not converge");
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn every_range_with_a_quorum_and_spare_nodes_reaches_full_replication(
        cluster in clusters(), fates in prop::collection::vec(0..10u8, 12), returns in any::<bool>()
    ) {
        let mut cluster = with_failures(cluster, &fates);
        settle(&mut cluster);
        // A node is only temporarily unreachable: it either returns or counts as dead.
        for node in cluster.nodes.values_mut().filter(|node| node.health == Health::Unreachable) {
            node.health = if returns { Health::Reachable } else { Health::Dead };
        }
        prop_assert_eq!(settle(&mut cluster), []);
        for range in cluster.ranges.values() {
            for replica in range.record.current.iter() {
                prop_assert!(quorum::can_vote(&cluster, range, replica), "{:?}", range);
                prop_assert!(!cluster.nodes[&replica.node].is_leaving, "{:?}", range);
            }
            prop_assert!(meets_policy(&cluster, range), "{:?}", range);
        }
    }
}
