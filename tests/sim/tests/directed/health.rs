//! The output of `admin status` while a cluster has a fault.

use std::time::Duration;

use anyhow::Context;
use latitude_client::Reason;
use latitude_client::wire::{ClusterHealth, CreateKeyspaceRequest, StatusReply};
use latitude_node::Detours;
use latitude_sim::cluster::Crash;
use latitude_sim::{Cluster, Layout};

use crate::common::run_near;

const SECOND: Duration = Duration::from_secs(1);

fn started(seed: u64) -> Cluster {
    let mut cluster = Cluster::new(Layout::small(seed));
    cluster.init().unwrap();
    cluster.run_for(3 * SECOND).unwrap();
    assert_eq!(health(&mut cluster).problems, [""; 0]);
    cluster
}

fn status_at(cluster: &mut Cluster, node: u32) -> StatusReply {
    run_near(cluster, node, |host| async move {
        Ok(host.client.status_of(&format!("node-{node}:7400")).await?)
    })
}

fn health_at(cluster: &mut Cluster, node: u32) -> ClusterHealth {
    status_at(cluster, node).health.context("the node is in no cluster").unwrap()
}

fn health(cluster: &mut Cluster) -> ClusterHealth {
    health_at(cluster, 1)
}

fn needed(health: &ClusterHealth) -> Vec<u32> {
    health.needed.iter().map(|needed| needed.node).collect()
}

#[test]
fn a_full_disk_at_another_node_is_not_healthy() {
    let mut cluster = started(301);
    cluster.set_free_space(3, 1 << 20);
    cluster.run_for(2 * SECOND).unwrap();
    let found = health(&mut cluster);
    assert_eq!((&*found.problems[0], needed(&found)), ("n3 is short of disk space", vec![1, 2]));
    cluster.set_free_space(3, 1 << 40);
    cluster.run_for(5 * SECOND).unwrap();
    assert!(health(&mut cluster).healthy());
}

#[test]
fn a_keyspace_is_created_while_a_node_is_down_and_gets_its_third_replica_later() {
    let mut cluster = started(302);
    cluster.crash(3, Crash::Killed);
    assert!(!health(&mut cluster).healthy(), "before any heartbeat is missed");
    cluster.run_for(5 * SECOND).unwrap();
    run_near(&mut cluster, 1, |host| async move {
        let request = CreateKeyspaceRequest { name: "t".into(), ranges: 3, ..Default::default() };
        host.client.admin().create_keyspace(request).await?;
        host.client.keyspace("t").put("k", "v").await?;
        Ok(())
    });
    let found = health(&mut cluster);
    assert_eq!((found.under_replicated.len(), needed(&found)), (5, vec![1, 2]), "{found:?}");
    cluster.restart(3);
    cluster.run_for(5 * SECOND).unwrap();
    let found = health(&mut cluster);
    assert!(found.healthy() && found.needed.is_empty(), "{found:?}");
    assert_eq!(cluster.replicas_differ(), None);
}

#[test]
fn status_reports_a_lost_quorum_and_a_change_is_rejected_immediately() {
    let mut cluster = started(305);
    [2, 3].into_iter().for_each(|node| cluster.crash(node, Crash::Killed));
    cluster.run_for(3 * SECOND).unwrap();
    assert_eq!(health(&mut cluster).without_quorum, [1, 2]);
    let (error, took) = run_near(&mut cluster, 1, |mut host| async move {
        host.restart_client(Some(0));
        let request = CreateKeyspaceRequest { name: "t".into(), ..Default::default() };
        let begun = host.now();
        Ok((host.client.admin().create_keyspace(request).await.unwrap_err(), host.now() - begun))
    });
    assert!(error.reason == Reason::NoQuorum && !error.may_have_applied(), "{error}");
    assert!(took < 2 * SECOND, "the SDK retries for a second: {took:?}");
}

#[test]
fn repeated_elections_are_not_healthy_until_they_have_ended_for_a_minute() {
    let mut cluster = started(303);
    for node in [1, 2, 3].repeat(3) {
        cluster.pause(node);
        cluster.run_for(4 * SECOND).unwrap();
        cluster.resume(node);
        cluster.run_for(SECOND).unwrap();
    }
    cluster.run_for(3 * SECOND).unwrap();
    let found = health(&mut cluster);
    assert!(!found.healthy() && !found.unstable.is_empty(), "{found:?}");
    cluster.run_for(60 * SECOND).unwrap();
    assert_eq!(health(&mut cluster).problems, [""; 0]);
}

#[test]
fn a_round_trip_above_the_setting_is_a_warning() {
    let mut cluster = started(304);
    let warns = |cluster: &mut Cluster| {
        status_at(cluster, 1).warnings.concat().contains("round trip to n3")
    };
    assert!(!warns(&mut cluster));
    let one_way = cluster.layout().settings().heartbeat_interval / 2;
    cluster.set_latency(1, 3, (one_way, one_way));
    cluster.run_for(30 * SECOND).unwrap();
    assert!(warns(&mut cluster));
}

#[test]
fn every_node_names_a_broken_link_and_why_it_has_no_detour() {
    let mut cluster = started(306);
    run_near(&mut cluster, 1, |host| async move {
        let request = CreateKeyspaceRequest { name: "t".into(), ranges: 3, ..Default::default() };
        Ok(host.client.admin().create_keyspace(request).await?)
    });
    cluster.run_for(SECOND).unwrap();
    cluster.partition(2, 3);
    cluster.run_for(4 * SECOND).unwrap();
    for node in 1..=3 {
        let found = health_at(&mut cluster, node);
        assert_eq!(
            found.problems[0], "the link n2-n3 is broken, and has no detour: --detours is off",
            "at n{node}"
        );
        assert!(!found.problems.concat().contains("behind"), "{found:?}");
    }
    cluster.heal();
    cluster.run_for(5 * SECOND).unwrap();
    assert_eq!(health(&mut cluster).problems, [""; 0]);
}

#[test]
fn every_node_names_a_detour_which_is_a_problem_only_while_the_link_fails() {
    let mut cluster = Cluster::new(Layout::small(307).with_detours(Detours::Any));
    cluster.init().unwrap();
    cluster.run_for(3 * SECOND).unwrap();
    cluster.partition(1, 2);
    cluster.run_for(5 * SECOND).unwrap();
    for node in 1..=3 {
        let found = health_at(&mut cluster, node);
        assert_eq!(
            found.problems,
            ["the link n1-n2 is broken; n3 carries its traffic"],
            "at n{node}"
        );
        assert_eq!(needed(&found), [3], "at n{node}");
    }
    cluster.heal();
    // One probe may still time out, and the next ones must pass for 3 s.
    cluster.run_for(8 * SECOND).unwrap();
    let found = health(&mut cluster);
    assert!(found.healthy() && found.needed.is_empty() && found.links.len() == 1, "{found:?}");
}

#[test]
fn a_node_that_falls_silent_never_looks_like_a_broken_link() {
    let mut cluster = started(308);
    // The witness n2 gets a later reply than n1, as after a crash between two pings.
    let interval = cluster.layout().settings().heartbeat_interval;
    cluster.partition(1, 3);
    cluster.run_for(interval * 3 / 4).unwrap();
    cluster.partition(2, 3);
    cluster.run_for(interval * 13 / 4).unwrap();
    for _ in 0..16 {
        let found = health(&mut cluster);
        assert!(found.links.is_empty(), "{found:?}");
        cluster.run_for(interval / 4).unwrap();
    }
}
