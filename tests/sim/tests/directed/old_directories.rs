//! No node keeps an old directory, and the status names a node that cannot get a newer one.

use anyhow::Result;
use latitude_client::{NodeId, RangeId, wire};
use latitude_sim::cluster::Crash;
use latitude_sim::{ClientHost, Cluster, Layout};
use tokio::time::sleep;

use super::script::{SECOND, layout};
use crate::common::WITHIN;

/// The only node that starts without a replica of the meta range.
const ELSEWHERE: u32 = 4;
const KEYSPACE: &str = "shop";

/// A cluster with a keyspace that has no origins, so that its replicas can leave while they are down.
fn started(layout: Layout) -> Cluster {
    let mut cluster = Cluster::new(layout);
    cluster.init().unwrap();
    cluster.run_for(SECOND).unwrap();
    let request =
        wire::CreateKeyspaceRequest { name: KEYSPACE.into(), log_only: true, ..Default::default() };
    run_at(&mut cluster, 1, async |host| Ok(host.client.admin().create_keyspace(request).await?));
    cluster.run_for(3 * SECOND).unwrap();
    cluster
}

fn run_at<T: 'static>(
    cluster: &mut Cluster,
    node: u32,
    program: impl AsyncFnOnce(ClientHost) -> Result<T> + 'static,
) -> T {
    let result = cluster.run_client_in("eu", WITHIN, move |mut host| async move {
        host.restart_client(Some(node - 1));
        program(host).await
    });
    result.unwrap().unwrap()
}

fn problems_at(cluster: &mut Cluster, node: u32) -> String {
    let status = run_at(cluster, node, async |host| Ok(host.client.admin().status().await?));
    assert_eq!(status.node, node);
    status.health.unwrap().problems.join("; ")
}

async fn change_directory(host: &ClientHost, compress: bool) -> Result<()> {
    let request = wire::AlterKeyspaceRequest {
        name: KEYSPACE.into(),
        compress: Some(compress),
        ..Default::default()
    };
    Ok(host.client.admin().alter_keyspace(request).await.map(drop)?)
}

/// Moves a follower of a keyspace's only range. Its node applies the first `entries` of the move, and misses the others
/// because of `fault`. After its return it must delete the replica, and have the current directory.
fn miss_end_of_move(
    cluster: &mut Cluster,
    keyspace: &str,
    entries: usize,
    fault: fn(&mut Cluster, u32),
) {
    let ranges = run_at(cluster, 1, async |host| Ok(host.client.admin().ranges("").await?));
    let status = ranges.iter().find(|range| range.keyspace == keyspace).unwrap();
    let range = RangeId(status.range_id);
    let (holders, free): (Vec<u32>, Vec<u32>) =
        (1..=ELSEWHERE).partition(|node| cluster.holds(*node, range));
    let old = holders.into_iter().find(|node| ![1, status.leader].contains(node)).unwrap();
    let moved = cluster.start_client(WITHIN, |mut host| async move {
        host.restart_client(Some(0));
        host.client.admin().move_replica(range, NodeId(old), NodeId(free[0]), WITHIN).await
    });
    for _ in 0..entries {
        let applied = cluster.applied_rows(old).remove(&range);
        while cluster.applied_rows(old).remove(&range) == applied {
            assert!(!moved.is_ready(), "the move has fewer than {entries} entries");
            cluster.step().unwrap();
        }
    }
    fault(cluster, old);
    while !moved.is_ready() {
        cluster.step().unwrap();
    }
    assert!(moved.take().unwrap().unwrap().done);
    // The leader stops sending to the old replica.
    cluster.run_for(2 * SECOND).unwrap();
    cluster.heal();
    cluster.restart(old);
    cluster.run_for(6 * SECOND).unwrap();
    assert!(!cluster.holds(old, range), "n{old} keeps {range} after {entries} entries of its move");
    assert_eq!([1, old].map(|node| problems_at(cluster, node)), ["", ""]);
}

fn kill(cluster: &mut Cluster, node: u32) {
    cluster.crash(node, Crash::Killed);
}

/// These entries make the old voter a learner, and change the record.
#[test]
fn a_node_that_misses_its_removal_from_the_meta_range_catches_up() {
    let mut cluster = started(layout(1, ELSEWHERE));
    for entries in 3..=5 {
        miss_end_of_move(&mut cluster, "(meta)", entries, kill);
    }
    miss_end_of_move(&mut cluster, "(meta)", 4, Cluster::isolate);
}

/// Entry 3 makes the old voter a learner.
#[test]
fn a_learner_that_misses_its_removal_from_another_range_is_deleted() {
    let mut cluster = started(layout(2, ELSEWHERE));
    miss_end_of_move(&mut cluster, KEYSPACE, 3, kill);
    miss_end_of_move(&mut cluster, KEYSPACE, 3, Cluster::isolate);
}

#[test]
fn a_node_that_reaches_only_an_outdated_replica_of_the_meta_range_polls_other_nodes() {
    // n1 to n5 have the meta range. n5 is outdated, and n7 reaches only n5 and n6.
    let mut cluster = started(layout(3, 7));
    assert!(cluster.holds(5, RangeId::META));
    for node in 1..=4 {
        cluster.partition(node, 5);
        cluster.partition(node, 7);
    }
    run_at(&mut cluster, 1, async |host| change_directory(&host, false).await);
    cluster.run_for(8 * SECOND).unwrap();
    let known = run_at(&mut cluster, 7, async |host| Ok(host.client.admin().keyspaces().await?));
    assert!(known.iter().any(|keyspace| keyspace.compress == Some(false)), "{known:?}");
}

#[test]
fn the_status_names_a_node_that_cannot_fetch_the_directory() {
    let mut cluster = started(layout(4, ELSEWHERE));
    let is_named = |cluster: &mut Cluster, node: u32| {
        problems_at(cluster, node).contains("n4 has an old directory")
    };
    (1..ELSEWHERE).for_each(|node| cluster.add_firewall(ELSEWHERE, node));
    run_at(&mut cluster, 1, async |host| change_directory(&host, false).await);
    assert!(!is_named(&mut cluster, 1), "the change is recent");
    cluster.run_for(6 * SECOND).unwrap();
    assert!((1..ELSEWHERE).all(|node| is_named(&mut cluster, node)));

    kill(&mut cluster, 3);
    cluster.restart(3);
    // It joins, and then reaches its peers.
    while cluster.watermarks(3).is_none() {
        cluster.step().unwrap();
    }
    cluster.run_for(SECOND).unwrap();
    assert!(is_named(&mut cluster, 3), "by a node that has just started");

    cluster.remove_firewalls();
    cluster.run_for(5 * SECOND).unwrap();
    assert_eq!(problems_at(&mut cluster, 1), "");
}

/// The round trip exceeds the shortest timeout of a poll.
#[test]
fn steady_changes_behind_slow_links_are_no_old_directory() {
    let far = (SECOND * 11 / 10, SECOND * 11 / 10);
    // The Raft timing allows `far` if the list has two regions.
    let regions = vec!["eu".into(); 2];
    let mut cluster = started(Layout { regions, far, ..layout(5, ELSEWHERE) });
    (1..ELSEWHERE).for_each(|node| cluster.set_latency(node, ELSEWHERE, far));
    // The measured round trip rises by a sixteenth with each ping.
    cluster.run_for(30 * SECOND).unwrap();
    cluster.start_client(WITHIN, |mut host| async move {
        host.restart_client(Some(0));
        for compress in [false, true].into_iter().cycle() {
            change_directory(&host, compress).await.unwrap();
            sleep(SECOND / 2).await;
        }
    });
    for node in [1, ELSEWHERE].repeat(4) {
        assert_eq!(problems_at(&mut cluster, node), "", "at n{node}");
    }
}
