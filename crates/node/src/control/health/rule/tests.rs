use latitude_directory::{Address, Change, NodeRecord, NodeState, Placement};
use latitude_range::ValueType;
use latitude_rpc::pb::peer::peer_path::NoDetour;
use latitude_rpc::pb::peer::{DamagedReplica, PeerPath, ReachedNodes};
use latitude_rpc::pb::v1::ClusterHealth;
use latitude_types::{Epoch, Generation, KeySpan, KeyspaceId, StoreId};

use super::*;
use crate::control::health::advice::explain;
use crate::control::health::links::unequal_setting;

type Reports = BTreeMap<NodeId, HealthReport>;

/// A cluster with the meta range on some of its nodes.
fn cluster(nodes: u32, voters: &[u32]) -> Directory {
    let replica = |node: &u32| ReplicaId { node: NodeId(*node), generation: Generation(1) };
    let meta = RangeRecord {
        id: RangeId::META,
        epoch: Epoch(1),
        keyspace: KeyspaceId::META,
        span: KeySpan::all(),
        voters: voters.iter().map(replica).collect(),
        learners: Vec::new(),
        value_type: ValueType::Register,
        value_len_max: 1,
        log_only: true,
        change: Change::default(),
    };
    let node = |id| NodeRecord {
        id: NodeId(id),
        store: StoreId([id as u8; 16]),
        region: "eu".into(),
        zone: "a".into(),
        address: Address::default(),
        state: NodeState::Up,
    };
    Directory::of_meta(meta, (1..=nodes).map(node))
}

/// The reports of that cluster without a fault. n1 leads.
fn reports(nodes: u32, voters: &[u32]) -> Reports {
    let replica = |node| RunningReplica {
        range_id: RangeId::META.0,
        generation: 1,
        applied: 10,
        leader: (node == 1).then(|| LeaderView { term: 2, voters: voters.into(), silent: vec![] }),
        deposed: 0,
    };
    let report = |node| HealthReport {
        replicas: voters.contains(&node).then(|| replica(node)).into_iter().collect(),
        ..HealthReport::default()
    };
    (1..=nodes).map(|node| (NodeId(node), report(node))).collect()
}

fn health(nodes: u32, voters: &[u32], fault: impl FnOnce(&mut Reports)) -> ClusterHealth {
    let mut reports = reports(nodes, voters);
    fault(&mut reports);
    for report in reports.values_mut() {
        let nodes = (1..=nodes).filter(|node| !report.unreachable.contains(node)).collect();
        report.reached.get_or_insert(ReachedNodes { nodes });
    }
    explain(Survey::new(reports).evaluate(&cluster(nodes, voters)))
}

fn node(reports: &mut Reports, node: u32) -> &mut HealthReport {
    reports.get_mut(&NodeId(node)).unwrap()
}

fn needed(health: &ClusterHealth) -> Vec<u32> {
    health.needed.iter().map(|needed| needed.node).collect()
}

#[test]
fn the_required_number_of_voters_depends_on_the_cluster_size() {
    let is_healthy = |nodes, voters: &[u32]| health(nodes, voters, |_| {}).healthy();
    assert!(is_healthy(1, &[1]) && is_healthy(2, &[1]) && is_healthy(4, &[1, 2, 3]));
    assert!(!is_healthy(3, &[1]) && !is_healthy(5, &[1, 2, 3]));
    assert_eq!(needed(&health(3, &[1, 2, 3], |_| {})), [0; 0]);
    assert_eq!(needed(&health(2, &[1], |_| {})), [1], "healthy, but its only voter");
}

#[test]
fn after_any_fault_of_one_node_only_that_node_may_stop() {
    type Fault = fn(&mut Reports);
    let faults: [(&str, Fault); 11] = [
        ("n3 is unreachable", |all| drop(all.remove(&NodeId(3)))),
        ("1 of 1 range lacks replicas", |all| node(all, 3).replicas.clear()),
        ("1 of 1 range lacks replicas", |all| node(all, 3).replicas[0].generation = 2),
        ("n3 is behind", |all| node(all, 3).replicas[0].applied = 9),
        ("n3 is behind", |all| node(all, 1).replicas[0].leader.as_mut().unwrap().silent.push(3)),
        ("n3 is short of disk space", |all| node(all, 3).disk_full = true),
        ("n3 is short of inodes", |all| {
            let report = node(all, 3);
            (report.disk_full, report.lacks_inodes) = (true, true);
        }),
        ("n3 is stopping", |all| node(all, 3).stopping = true),
        ("n3 has a wrong clock", |all| node(all, 3).clock_unsynced = true),
        ("n3 is quarantined", |all| node(all, 3).quarantine = "a gap".into()),
        ("n3 has quarantined replicas", |all| {
            node(all, 3).damaged.push(DamagedReplica { range_id: 1, generation: 1 });
        }),
    ];
    for (problem, fault) in faults {
        let health = health(3, &[1, 2, 3], fault);
        assert!(!health.healthy() && health.problems[0] == problem, "{problem}: {health:?}");
        assert_eq!(
            (needed(&health), &health.under_replicated),
            (vec![1, 2], &vec![1]),
            "{problem}"
        );
        assert!(health.without_quorum.is_empty() && health.without_leader.is_empty(), "{problem}");
    }
}

#[test]
fn a_range_on_a_full_disk_lacks_replicas_only_if_one_is_missing() {
    for (lacks_inodes, problem) in
        [(false, "n3 is short of disk space"), (true, "n3 is short of inodes")]
    {
        let fill = |all: &mut Reports| {
            let report = node(all, 3);
            (report.disk_full, report.lacks_inodes) = (true, lacks_inodes);
        };
        assert_eq!(health(3, &[1, 2, 3], fill).problems, [problem]);
        let also_missing = health(3, &[1, 2, 3], |all| {
            fill(all);
            node(all, 2).replicas.clear();
        });
        assert_eq!(also_missing.problems, [problem, "1 of 1 range lacks replicas"]);
    }
}

#[test]
fn a_slow_node_is_named_with_its_cause_and_may_stop() {
    let disk = health(3, &[1, 2, 3], |all| node(all, 3).slow_sync_ms = 900);
    assert_eq!(disk.problems, ["n3 is slow: its disk takes 900 ms for a sync"]);
    assert!(disk.needed.is_empty() && disk.advice[0].starts_with("Check the disk of n3"));
    let starved = health(3, &[1, 2, 3], |all| {
        let report = node(all, 3);
        (report.stalled_percent, report.unreachable) = (80, vec![1, 2]);
        report.replicas[0].deposed = DEPOSED_MAX;
    });
    assert_eq!(
        starved.problems,
        ["n3 is slow: its process stalls for 80 % of the time", "r1 keeps losing its leader"]
    );
    assert_eq!(needed(&starved), [1, 2]);
}

#[test]
fn no_node_may_stop_without_a_steady_leader_or_a_current_directory() {
    type Fault = fn(&mut Reports);
    let faults: [(&str, Fault); 4] = [
        ("r1 has no leader", |all| node(all, 1).replicas[0].leader = None),
        ("r1 has no leader", |all| {
            node(all, 1).replicas[0].leader.as_mut().unwrap().silent.extend([2, 3]);
        }),
        ("r1 keeps losing its leader", |all| {
            all.values_mut().for_each(|report| report.replicas[0].deposed = 1);
        }),
        ("this node's list of ranges is out of date", |all| node(all, 2).directory_version = 9),
    ];
    for (problem, fault) in faults {
        let health = health(3, &[1, 2, 3], fault);
        assert!(health.problems.iter().any(|found| found == problem), "{problem}: {health:?}");
        assert_eq!(needed(&health), [1, 2, 3], "{problem}");
    }
}

#[test]
fn a_node_of_an_earlier_release_is_to_be_restarted_and_never_to_be_forgotten() {
    for outdated in [vec![NodeId(3)], vec![NodeId(2), NodeId(3)]] {
        let mut reports = reports(3, &[1, 2, 3]);
        reports.retain(|node, _| !outdated.contains(node));
        let mut survey = Survey::new(reports);
        survey.set_outdated(outdated);
        let found = explain(survey.evaluate(&cluster(3, &[1, 2, 3])));
        assert!(found.problems[0].ends_with("an earlier release"), "{found:?}");
        assert!(!found.problems.concat().contains("unreachable"), "{found:?}");
        let [advice] = &found.advice[..] else { panic!("{found:?}") };
        assert!(advice.starts_with("Restart n") && advice.contains("Do not forget"), "{advice}");
    }
}

#[test]
fn a_directory_is_old_only_if_its_version_is_known_and_below_the_required_one() {
    for (directory_version, is_old) in [(7, true), (8, false), (0, false)] {
        let report = HealthReport { directory_version, ..HealthReport::default() };
        let mut survey = Survey::new(reports(4, &[1, 2, 3]));
        survey.require_directory(8);
        survey.update([(NodeId(4), report)].into());
        let found = explain(survey.evaluate(&cluster(4, &[1, 2, 3])));
        assert_eq!(found.problems.concat(), if is_old { "n4 has an old directory" } else { "" });
        assert!(found.needed.is_empty(), "n4 may stop for its upgrade");
    }
}

#[test]
fn a_follower_of_a_busy_range_is_caught_up_once_it_has_reached_the_first_reports() {
    let mut first = reports(3, &[1, 2, 3]);
    node(&mut first, 3).replicas[0].applied = 7;
    let mut survey = Survey::new(first);
    assert_eq!(survey.lagging(), [NodeId(3)].into());
    let mut later = reports(3, &[1, 2, 3]);
    node(&mut later, 1).replicas[0].applied = 20;
    survey.update(later);
    assert!(explain(survey.evaluate(&cluster(3, &[1, 2, 3]))).healthy());
}

#[test]
fn a_replica_being_rebuilt_is_not_a_voter_even_if_the_leader_reports_no_voters() {
    let before = cluster(3, &[1, 2, 3]);
    let meta = before.range(RangeId::META).unwrap();
    let mut next = meta.target();
    next.voters[2].generation = meta.next_generation();
    let rebuilding = meta.begin(next, &before).unwrap();
    let directory = Directory::of_meta(rebuilding, before.nodes().cloned());
    let mut reports = reports(3, &[1, 2, 3]);
    node(&mut reports, 1).replicas[0].leader = Some(LeaderView::default());
    node(&mut reports, 3).replicas[0].generation = 2;
    assert_eq!(needed(&explain(Survey::new(reports).evaluate(&directory))), [1, 2]);
}

#[test]
fn a_range_that_grows_from_one_voter_needs_that_voter_until_the_change_is_recorded() {
    let before = cluster(3, &[1]);
    let mut meta = RangeRecord::clone(before.range(RangeId::META).unwrap());
    meta.learners.push(ReplicaId { node: NodeId(2), generation: Generation(1) });
    let joining = ReplicaId { node: NodeId(3), generation: meta.next_generation() };
    let next = Placement { voters: meta.replicas().chain([joining]).collect(), learners: vec![] };
    let growing = meta.begin(next, &before).unwrap();
    // The leader's joint configuration has all three.
    let mut reports = reports(3, &[1, 2, 3]);
    node(&mut reports, 3).replicas[0].generation = joining.generation.0;
    let directory = Directory::of_meta(growing, before.nodes().cloned());
    let health = explain(Survey::new(reports).evaluate(&directory));
    assert_eq!((health.healthy(), needed(&health)), (false, vec![1]));
}

#[test]
fn forgetting_a_node_is_advised_only_while_it_can_work() {
    let one_lost = health(3, &[1, 2, 3], |all| {
        all.remove(&NodeId(3));
        all.values_mut().for_each(|report| report.unreachable.push(3));
    });
    assert!(
        one_lost
            .advice
            .concat()
            .contains("`latitude admin node forget n3`: it discards the causal")
    );
    let two_lost = health(3, &[1, 2, 3], |all| all.retain(|node, _| node.0 == 1));
    assert_eq!(two_lost.without_quorum, [1]);
    let advice = two_lost.advice.concat();
    assert!(advice.contains("Start n2, n3") && !advice.contains("latitude admin"), "{advice}");
}

#[test]
fn a_broken_link_between_followers_makes_their_leader_needed() {
    let found = health(3, &[1, 2, 3], |all| cut(node(all, 3), 2, NoDetour::Off));
    assert_eq!(found.problems, ["the link n2-n3 is broken, and has no detour: --detours is off"]);
    assert_eq!(needed(&found), [1]);
}

fn cut(report: &mut HealthReport, peer: u32, reason: NoDetour) {
    report.unreachable.push(peer);
    report.paths.push(PeerPath {
        peer,
        no_detour: reason.into(),
        long_silent: true,
        ..PeerPath::default()
    });
}

fn detour(report: &mut HealthReport, peer: u32, relay: u32, probes_fail: bool) {
    report.paths.push(PeerPath { peer, relay: Some(relay), probes_fail, ..PeerPath::default() });
}

#[test]
fn a_detour_is_a_problem_and_needs_its_relay_only_while_the_link_fails() {
    let broken = health(4, &[1, 2, 3], |all| detour(node(all, 2), 1, 4, true));
    assert_eq!(broken.problems, ["the link n1-n2 is broken; n4 carries its traffic"]);
    assert_eq!(needed(&broken), [3, 4]);
    assert!(broken.needed[1].ranges.is_empty());

    let healed = health(4, &[1, 2, 3], |all| detour(node(all, 2), 1, 4, false));
    assert!(healed.healthy() && healed.needed.is_empty() && healed.advice.is_empty(), "{healed:?}");
    assert!(healed.links[0].description.starts_with("the link n1-n2 works again; n4 carries"));
}

#[test]
fn a_link_that_carries_pings_is_broken_only_if_its_probes_fail() {
    for probes_fail in [false, true] {
        let path = PeerPath {
            peer: 2,
            probes_fail,
            no_detour: NoDetour::Full.into(),
            ..PeerPath::default()
        };
        let found = health(3, &[1, 2, 3], |all| node(all, 1).paths.push(path));
        assert_eq!(found.healthy(), !probes_fail, "{found:?}");
    }
}

#[test]
fn a_quorum_across_a_detour_needs_a_relay_without_replicas() {
    let found = health(4, &[1, 2, 3], |all| {
        all.remove(&NodeId(3));
        detour(node(all, 1), 2, 4, true);
    });
    assert!(
        found.needed.iter().any(|needed| needed.node == 4 && needed.ranges == [1]),
        "{found:?}"
    );
}

#[test]
fn the_two_directions_of_a_link_are_one_problem() {
    let with_way_back = |way_back: fn(&mut HealthReport)| {
        let found = health(4, &[1, 2, 3], |all| {
            detour(node(all, 1), 2, 3, true);
            way_back(node(all, 2));
        });
        found.problems.concat()
    };
    assert_eq!(
        with_way_back(|report| detour(report, 1, 4, false)),
        "the link n1-n2 is broken; n3 and n4 carry its traffic"
    );
    assert_eq!(
        with_way_back(|report| report.unreachable.push(1)),
        "the link n1-n2 is broken; n3 carries its traffic, but not the connections that n2 opens: the search for a relay has not finished"
    );
}

#[test]
fn an_end_names_its_link_only_if_a_witness_outlasts_a_long_silence() {
    for (long_silent, has_witness) in [(true, true), (true, false), (false, true)] {
        let found = health(3, &[1, 2], |all| {
            all.remove(&NodeId(2));
            cut(node(all, 1), 2, NoDetour::Full);
            node(all, 1).paths[0].long_silent = long_silent;
            node(all, 3).unreachable.extend((!has_witness).then_some(2));
        });
        let is_link = long_silent && has_witness;
        assert_eq!(found.links.first().map(|link| link.no_detour()), is_link.then_some("full"));
        let advice = found.advice.concat();
        assert_eq!(
            ["Start", "--recover"].map(|text| advice.contains(text)),
            [!is_link; 2],
            "{advice}"
        );
    }
}

#[test]
fn the_problems_name_five_links_and_begin_with_those_without_a_detour() {
    let found = health(8, &[1, 2, 3, 4, 5], |all| {
        (2..=6).for_each(|peer| detour(node(all, 1), peer, 8, true));
        cut(node(all, 7), 1, NoDetour::Full);
    });
    assert!(found.problems[0].starts_with("the link n1-n7 is broken, and"), "{found:?}");
    assert_eq!((&*found.problems[5], found.links.len()), ("6 links are broken in all", 6));
}

#[test]
fn another_setting_for_detours_is_a_warning() {
    let mut reports = reports(3, &[1, 2, 3]);
    reports.values_mut().for_each(|report| report.detours = "any".into());
    assert_eq!(unequal_setting("any", &reports), None);
    node(&mut reports, 1).detours = "off".into();
    assert!(unequal_setting("off", &reports).unwrap().contains("n2 with --detours any"));
}

#[test]
fn the_end_of_a_broken_link_refers_to_a_node_that_reaches_both_ends() {
    for (reporters, refers) in [(&[][..], false), (&[1], true), (&[1, 3], false)] {
        let found = health(3, &[1, 2, 3], |all| {
            all.remove(&NodeId(2));
            reporters.iter().for_each(|reporter| node(all, *reporter).unreachable.push(2));
        });
        let advice = found.advice.concat();
        assert_eq!(["a link", "status at n3"].map(|text| advice.contains(text)), [refers; 2]);
        assert_eq!(advice.contains("forget"), reporters == [1, 3], "{advice}");
    }
}

#[test]
fn the_end_of_a_broken_link_does_not_claim_that_the_leader_at_the_other_end_is_gone() {
    let cases = [
        (&[1, 2, 3][..], &[2][..], "r1 has no leader that this node reaches"),
        (&[1, 2, 3], &[2, 3], "r1 has no leader"),
        (&[1, 3], &[2], "r1 has no quorum that this node reaches"),
        (&[1, 3], &[2, 3], "r1 has no quorum"),
    ];
    for (voters, reporters, problem) in cases {
        let found = health(3, voters, |all| {
            all.remove(&NodeId(1));
            reporters.iter().for_each(|reporter| node(all, *reporter).unreachable.push(1));
        });
        assert_eq!(found.problems.last().unwrap(), problem);
    }
}

#[test]
fn a_fault_of_a_node_is_not_a_broken_link() {
    let faults: [fn(&mut Reports); 2] =
        [|all| drop(all.remove(&NodeId(3))), |all| node(all, 3).clock_unsynced = true];
    for fault in faults {
        let found = health(3, &[1, 2, 3], |all| {
            node(all, 1).unreachable.push(3);
            fault(all);
        });
        assert!(!found.problems.concat().contains("link"), "{found:?}");
    }
}
