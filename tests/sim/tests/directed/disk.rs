//! A node's behaviour when its disk is full, has free space again, or fails.

use std::time::Duration;

use latitude_client::{Client, Level, wire};
use latitude_consensus::SnapshotSettings;
use latitude_sim::cluster::Crash;
use latitude_sim::{Cluster, Layout};
use latitude_types::{RangeId, Reason};

use super::script;

const WITHIN: Duration = Duration::from_secs(60);
const A_LITTLE: u64 = 1 << 20;
const PLENTY: u64 = 1 << 40;

/// A cluster that is ready to serve.
fn cluster(seed: u64) -> Cluster {
    let mut cluster = Cluster::new(Layout::small(seed));
    cluster.init().expect("the cluster initializes");
    cluster.run_for(Duration::from_secs(3)).expect("the invariants hold");
    cluster
}

async fn put(client: &Client, key: &str, value: &str) -> Result<(), latitude_types::Error> {
    let keyspace =
        client.keyspace("default").with_level(Level::Strict).with_timeout(Duration::from_secs(20));
    keyspace.put(key, value.to_string()).await.map(drop)
}

async fn get(client: &Client, key: &str) -> Option<Vec<u8>> {
    let answer = client
        .keyspace("default")
        .with_level(Level::Strict)
        .get(key)
        .await
        .expect("reads are served");
    answer.value.map(|value| value.bytes.to_vec())
}

#[test]
fn a_full_disk_rejects_writes_and_serves_reads_until_space_is_freed() {
    let mut cluster = cluster(3);
    let before =
        cluster.run_client(WITHIN, |host| async move { put(&host.client, "k", "1").await });
    before.unwrap().expect("there is room");
    for node in cluster.nodes() {
        cluster.set_free_space(node, A_LITTLE);
    }
    cluster.run_for(Duration::from_secs(3)).unwrap();
    let (refused, seen) = cluster
        .run_client(WITHIN, |host| async move {
            let refused = put(&host.client, "k", "2").await.expect_err("there is no room");
            (refused, get(&host.client, "k").await)
        })
        .unwrap();
    assert!(refused.to_string().contains(Reason::DiskFull.name()), "{refused}");
    assert!(!refused.may_have_applied(), "{refused}");
    assert_eq!(seen.as_deref(), Some(&b"1"[..]));
    for node in cluster.nodes() {
        cluster.set_free_space(node, PLENTY);
    }
    cluster.run_for(Duration::from_secs(3)).unwrap();
    let after = cluster.run_client(WITHIN, |host| async move { put(&host.client, "k", "3").await });
    after.unwrap().expect("there is room again, and no node was restarted");
}

#[test]
fn a_node_whose_disk_fills_while_it_waits_for_its_clock_serves_once_there_is_room() {
    let mut cluster = cluster(3);
    let get_from_n3 = |cluster: &mut Cluster| {
        let get = script::command(Level::Strict, script::get("k"));
        let get = wire::Command { keyspace: "default".into(), ..get };
        cluster.run_client(WITHIN, |host| async move { host.send(3, get).await }).unwrap()
    };
    cluster.crash(3, Crash::Killed);
    cluster.restart(3);
    cluster.run_for(Duration::from_millis(300)).unwrap();
    cluster.set_free_space(3, 0);
    cluster.run_for(Duration::from_secs(5)).unwrap();
    let refused = get_from_n3(&mut cluster).expect_err("the node has not started");

    cluster.set_free_space(3, PLENTY);
    cluster.run_for(Duration::from_secs(5)).unwrap();
    get_from_n3(&mut cluster).expect("the node serves");
    assert!(refused.to_string().contains("cannot write to its disk"), "{refused}");
    assert_eq!(cluster.failures(), []);
}

#[test]
fn a_disk_without_inodes_is_full_from_its_floor_until_twice_that_is_free() {
    let mut cluster = cluster(6);
    for (inodes, is_full) in [(64, false), (63, true), (127, true), (128, false)] {
        for node in cluster.nodes() {
            cluster.set_free_inodes(node, Some(inodes));
        }
        cluster.run_for(Duration::from_millis(1_500)).unwrap();
        let (written, status) = cluster
            .run_client(WITHIN, |host| async move {
                let keyspace = host.client.keyspace("default").with_level(Level::Strict);
                keyspace.delete("k").await.expect("deletes are accepted");
                let written = keyspace.with_timeout(Duration::from_secs(2)).put("k", "v").await;
                assert_eq!(get(&host.client, "k").await.is_some(), written.is_ok());
                (written.map(drop), host.client.admin().status().await.expect("the node replies"))
            })
            .unwrap();
        let problems = status.health.expect("the node is in a cluster").problems;
        let is_named = problems.iter().any(|problem| problem == "n1, n2, n3 are short of inodes");
        assert_eq!((written.is_err(), is_named), (is_full, is_full), "{inodes}: {problems:?}");
        let warns = status.warnings.iter().any(|warning| warning.contains("short of inodes"));
        assert_eq!(warns, is_full, "{inodes}: {:?}", status.warnings);
        if let Err(error) = written {
            assert!(error.reason == Reason::DiskFull && !error.may_have_applied(), "{error}");
            assert!(error.to_string().contains("short of inodes"), "{error}");
        }
    }
}

#[test]
fn a_node_whose_sync_fails_stops_and_the_others_lose_nothing() {
    let mut cluster = cluster(4);
    let before =
        cluster.run_client(WITHIN, |host| async move { put(&host.client, "k", "1").await });
    before.unwrap().expect("the write succeeds");
    cluster.fail_next_sync(1);
    cluster.run_for(Duration::from_secs(5)).unwrap();
    let stopped = cluster.failures();
    assert!(matches!(&stopped[..], [(1, why)] if why.contains("sync")), "{stopped:?}");
    let (seen, written) = cluster
        .run_client(WITHIN, |host| async move {
            let written = put(&host.client, "other", "2").await;
            (get(&host.client, "k").await, written)
        })
        .unwrap();
    written.expect("two of three nodes are a quorum");
    assert_eq!(seen.as_deref(), Some(&b"1"[..]));
}

#[test]
fn a_replica_whose_log_is_damaged_is_quarantined_and_its_node_and_the_others_go_on() {
    let mut cluster = cluster(5);
    let before =
        cluster.run_client(WITHIN, |host| async move { put(&host.client, "k", "1").await });
    before.unwrap().expect("the write succeeds");
    cluster.crash(1, Crash::Killed);
    // The range of the keyspace `default` comes after the meta range.
    assert!(cluster.damage_log(1, RangeId(2), 1));
    cluster.restart(1);
    cluster.run_for(Duration::from_secs(5)).unwrap();
    assert_eq!(cluster.failures(), [], "the node keeps running");
    let (quarantine, seen) = cluster
        .run_client(WITHIN, |host| async move {
            let quarantine =
                host.client.status_of("node-1:7400").await.map(|status| status.quarantine);
            (quarantine, get(&host.client, "k").await)
        })
        .unwrap();
    let quarantine = quarantine.expect("the node answers");
    assert!(quarantine.contains("range r2"), "{quarantine:?}");
    assert_eq!(seen.as_deref(), Some(&b"1"[..]));
}

/// Installing a snapshot takes as long as the disk needs, and the sender must not time out meanwhile. If it
/// did, it would send a new snapshot, which would also be outdated when installed, for as long as clients
/// write.
#[test]
fn a_snapshot_that_takes_long_to_install_is_sent_once() {
    let mut cluster = Cluster::new(Layout {
        snapshots: SnapshotSettings { log_bytes_max: 128 << 10, ..SnapshotSettings::default() },
        ..Layout::small(5)
    });
    cluster.init().expect("the cluster initializes");
    cluster.run_for(Duration::from_secs(3)).expect("the invariants hold");
    let write = |cluster: &mut Cluster, from: u32, count: u32, pause: u64| {
        let written = cluster.run_client(WITHIN, move |host| async move {
            for at in from..from + count {
                put(&host.client, &format!("k{at}"), &"v".repeat(500)).await?;
                tokio::time::sleep(Duration::from_millis(pause)).await;
            }
            Ok::<_, latitude_types::Error>(())
        });
        written.unwrap().expect("two of three nodes are a quorum");
    };
    cluster.isolate(3);
    write(&mut cluster, 0, 400, 1);
    // The leader purges no entry of an append in flight. Once that has failed, only a snapshot helps.
    cluster.run_for(Duration::from_secs(30)).unwrap();
    let installed = cluster.snapshots_installed();
    cluster.slow_disk(3, Duration::from_secs(2));
    cluster.heal();
    write(&mut cluster, 400, 150, 100);
    assert_eq!(
        cluster.snapshots_installed() - installed,
        1,
        "the replica then catches up from the log"
    );
    cluster.slow_disk(3, Duration::ZERO);
    cluster.run_for(Duration::from_secs(10)).unwrap();
    assert_eq!(cluster.replicas_differ(), None);
}
