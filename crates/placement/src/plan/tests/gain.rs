//! Tests of the conditions for a split by load.

use super::*;
use crate::load::Cpu;

const SHORT: Cpu = Cpu { cores: 4.0, used: 3.8, idle: 0.1 };
const IDLE: Cpu = Cpu { cores: 4.0, used: 0.2, idle: 3.7 };

/// Three regions with a node each, and busy ranges that n1 leads.
fn hot(ranges: u64, leader: Cpu, others: Option<Cpu>) -> Cluster {
    let mut cluster = nodes(&[(1, "eu"), (2, "us"), (3, "ap")]).with_ranges(ranges, &[1, 2, 3]);
    for range in cluster.ranges.values_mut() {
        range.traffic.add("eu", Kind::StrictRead, Rate::constant(5000.0));
    }
    (cluster.node(1).cpu, cluster.node(2).cpu, cluster.node(3).cpu) =
        (Some(leader), others, others);
    cluster
}

fn gain(cluster: &Cluster, applying: f64) -> Result<(), NoGain> {
    split_gain(cluster, &cluster.ranges[&RangeId(1)], NodeId(1), applying)
}

#[test]
fn a_leader_that_is_short_of_cpu_splits_until_each_node_has_a_busy_range() {
    assert_eq!(gain(&hot(2, SHORT, Some(IDLE)), 0.0), Ok(()));
    assert_eq!(gain(&hot(3, SHORT, Some(IDLE)), 0.0), Err(NoGain::EnoughBusyRanges));
    let with_idle_ranges = |count| hot(1, SHORT, Some(IDLE)).with_ranges(count, &[1, 2, 3]);
    assert_eq!(gain(&with_idle_ranges(94), 0.0), Ok(()));
    assert_eq!(gain(&with_idle_ranges(95), 0.0), Err(NoGain::EnoughRanges));
}

#[test]
fn a_light_load_causes_no_split_even_beside_a_process_that_takes_all_cpu() {
    for leader in [IDLE, Cpu { idle: 0.0, ..IDLE }] {
        assert_eq!(
            gain(&hot(1, leader, Some(IDLE)), 0.0),
            Err(NoGain::NotShort(NodeId(1), leader))
        );
    }
}

#[test]
fn no_range_splits_unless_another_node_reports_enough_idle_cpu() {
    let third_of_a_machine = Cpu { cores: 2.0, used: 0.6, idle: 0.1 };
    let follower_of_many_writes = Cpu { cores: 4.0, used: 1.9, idle: 2.1 };
    let small = Cpu { cores: 1.0, used: 0.0, idle: 1.0 };
    for (leader, others) in [
        (third_of_a_machine, Some(third_of_a_machine)),
        (SHORT, Some(follower_of_many_writes)),
        (SHORT, Some(small)),
        (SHORT, None),
    ] {
        assert_eq!(gain(&hot(1, leader, others), 1.0), Err(NoGain::NoIdleCpu(NodeId(1), leader)));
    }
}

#[test]
fn a_range_that_saturates_its_apply_task_splits_on_a_node_with_idle_cores() {
    let large = |used| Cpu { cores: 16.0, used, idle: 16.0 - used };
    let cluster = |used| hot(1, large(used), Some(large(2.0)));
    assert_eq!(gain(&cluster(4.0), 0.9), Ok(()));
    assert!(matches!(gain(&cluster(4.0), 0.5), Err(NoGain::NotShort(..))));
    assert!(matches!(gain(&cluster(0.3), 0.9), Err(NoGain::NotShort(..))), "it waits for its disk");
}

#[test]
fn only_nodes_that_could_lead_count() {
    let mut cluster = hot(1, SHORT, Some(IDLE));
    cluster.keyspaces.get_mut(&KEYSPACE).unwrap().prefer = Some(Prefer::Region("eu".into()));
    assert_eq!(gain(&cluster, 0.0), Err(NoGain::NoOtherLeader));
    let spare = Node { region: "eu".into(), cpu: Some(IDLE), ..Node::default() };
    cluster.nodes.insert(NodeId(4), spare);
    assert_eq!(gain(&cluster, 0.0), Ok(()));
    cluster.node(4).is_leaving = true;
    assert_eq!(gain(&cluster, 0.0), Err(NoGain::NoOtherLeader));
}
