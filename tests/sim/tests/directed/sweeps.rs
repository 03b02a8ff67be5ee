//! Tombstones and ids guard against late copies of writes. They are dropped once no copy can arrive, and not
//! before. Each test takes half an hour of simulated time, mostly idle.

use std::time::Duration;

use anyhow::{Result, ensure};
use latitude_client::{Level, wire};
use latitude_sim::cluster::Crash;
use latitude_sim::workload::{KEYSPACE, Workload};
use latitude_sim::{ClientHost, Cluster, Layout, RowCounts};

use crate::common::run_near;

const LIKES: &str = "likes";
const CARTS: &str = "carts";
const ADDS: i64 = 20;

/// Long ticks make idle minutes cheap.
fn layout(seed: u64) -> Layout {
    let tick = Duration::from_millis(40);
    Layout { tick, near: (tick, tick), ..Layout::three_regions(seed) }
}

fn cluster(seed: u64) -> Cluster {
    let mut cluster = Cluster::new(layout(seed));
    cluster.init().unwrap();
    Workload::default().prepare(&mut cluster).unwrap();
    for (name, of) in [(LIKES, wire::ValueType::Counter), (CARTS, wire::ValueType::Set)] {
        run_near(&mut cluster, 1, move |host| async move {
            let request = wire::CreateKeyspaceRequest {
                name: name.into(),
                r#type: of as i32,
                ranges: 1,
                ..wire::CreateKeyspaceRequest::default()
            };
            host.client.admin().create_keyspace(request).await?;
            Ok(())
        });
    }
    cluster.run_for(Duration::from_secs(5)).unwrap();
    cluster
}

fn run_minutes(cluster: &mut Cluster, minutes: u64) {
    cluster.run_for(Duration::from_secs(minutes * 60)).unwrap();
}

/// Checks the expected values at every level.
async fn find(host: &ClientHost) -> Result<()> {
    for level in Level::ALL {
        let of = |name: &str| host.client.keyspace(name).with_level(level);
        for key in ["k000", "k001"] {
            let got = of(KEYSPACE).get(key).await?.value;
            ensure!(got.is_none(), "{level}: the deleted {key} is back: {got:?}");
        }
        let sum = of(LIKES).counter("photo").await?.value;
        ensure!(sum == ADDS + 1, "{level}: {sum} likes");
        let gone = of(CARTS).members("bob").await?.value;
        ensure!(gone.is_empty(), "{level}: a removed element is back: {gone:?}");
        let there = of(CARTS).members("alice").await?.value;
        ensure!(there == ["milk"], "{level}: {there:?}");
    }
    Ok(())
}

#[test]
fn deleted_keys_stay_deleted_and_their_tombstones_are_swept() {
    let mut cluster = cluster(41);
    for other in [1, 2] {
        cluster.partition(3, other);
    }
    cluster.run_for(Duration::from_secs(3)).unwrap();
    // Writes that no other node sees for long: they are older than the deletions.
    run_near(&mut cluster, 3, |host| async move {
        let of = |name: &str| host.client.keyspace(name).with_level(Level::Causal);
        for key in ["k000", "k001"] {
            of(KEYSPACE).put(key, "old").await?;
        }
        of(LIKES).add("photo", 1).await?;
        of(CARTS).set_add("alice", "milk").await?;
        Ok(())
    });
    cluster.crash(3, Crash::PowerLost);
    cluster.heal();
    run_near(&mut cluster, 1, |host| async move {
        let of = |name: &str, level| host.client.keyspace(name).with_level(level);
        // One key through the log, one at a local level.
        for (key, level) in [("k000", Level::Strict), ("k001", Level::Causal)] {
            of(KEYSPACE, level).put(key, "new").await?;
            of(KEYSPACE, level).delete(key).await?;
        }
        for _ in 0..ADDS {
            of(LIKES, Level::Causal).add("photo", 1).await?;
        }
        of(CARTS, Level::Causal).set_add("bob", "bread").await?;
        of(CARTS, Level::Causal).set_remove("bob", "bread").await?;
        Ok(())
    });
    cluster.run_for(Duration::from_secs(5)).unwrap();
    // Tombstones of two registers and a set. Ids of this side's likes, and of an add and its removal.
    let kept = RowCounts { values: 1, deleted: 3, ids: ADDS as usize + 2, ..RowCounts::default() };
    let keys = |cluster: &Cluster| [1, 2].map(|node| cluster.rows(node).unwrap());
    assert_eq!(keys(&cluster), [kept; 2]);

    // Nothing is dropped while node 3 has older writes. The interim leaders of its ranges must also stay in
    // place, and not pass the ranges back and forth.
    let (elections, _) = cluster.elections_and_receipts();
    run_minutes(&mut cluster, 11);
    assert!(cluster.elections_and_receipts().0 <= elections + 4, "leaders do not stay");
    assert_eq!(keys(&cluster), [kept; 2]);
    cluster.restart(3);
    cluster.run_for(Duration::from_secs(10)).unwrap();
    for node in 1..=3 {
        run_near(&mut cluster, node, |host| async move { find(&host).await });
    }

    // Allow ten minutes for expiry, and time for a sweep and for idle origins to be advanced.
    run_minutes(&mut cluster, 12);
    let kept = RowCounts { values: 2, deleted: 0, ids: 0, ..RowCounts::default() };
    for node in 1..=3 {
        assert_eq!(cluster.rows(node), Some(kept), "node {node}");
        run_near(&mut cluster, node, |host| async move { find(&host).await });
    }
    assert_eq!(cluster.replicas_differ(), None);

    // After one more pass and the closing entry, a range without writes gets no more entries.
    run_minutes(&mut cluster, 5);
    let applied = cluster.applied_rows(1);
    run_minutes(&mut cluster, 3);
    assert_eq!(cluster.applied_rows(1), applied);
}

/// Runs three minutes on each side of a restart of all nodes, of which node 1 returns last. Returns the number of
/// scans.
fn scans_around_a_restart(cluster: &mut Cluster) -> usize {
    let before = cluster.trace().bulk_reads();
    run_minutes(cluster, 3);
    (1..=3).for_each(|node| cluster.crash(node, Crash::PowerLost));
    (2..=3).for_each(|node| cluster.restart(node));
    run_minutes(cluster, 3);
    cluster.restart(1);
    cluster.run_for(Duration::from_secs(10)).unwrap();
    cluster.trace().bulk_reads() - before
}

#[test]
fn a_range_is_read_only_while_it_has_garbage_also_after_restarts_and_leader_changes() {
    let mut cluster = Cluster::new(layout(42));
    cluster.init().unwrap();
    Workload::default().prepare(&mut cluster).unwrap();
    run_near(&mut cluster, 1, |host| async move {
        for key in ["a", "b", "c"] {
            host.client.keyspace(KEYSPACE).put(key, "1").await?;
        }
        Ok(())
    });
    assert_eq!(scans_around_a_restart(&mut cluster), 0);

    assert_eq!(cluster.trace().releases(), 0);
    run_near(&mut cluster, 1, |host| async move {
        Ok(host.client.keyspace(KEYSPACE).delete("b").await.map(drop)?)
    });
    cluster.run_for(Duration::from_secs(5)).unwrap();
    assert_eq!(cluster.trace().releases(), 3, "each replica frees the row's space");
    assert!(scans_around_a_restart(&mut cluster) > 0);
    // The tombstone expires, a pass drops it, and another one finds the range clean.
    run_minutes(&mut cluster, 15);
    for node in 1..=3 {
        assert_eq!(
            cluster.rows(node),
            Some(RowCounts { values: 2, deleted: 0, ids: 0, ..RowCounts::default() })
        );
    }
    assert_eq!(scans_around_a_restart(&mut cluster), 0);
}
