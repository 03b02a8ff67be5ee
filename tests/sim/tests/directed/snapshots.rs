//! Snapshots as an operator sees them.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use latitude_client::NodeId;
use latitude_client::wire::SnapshotStatus;
use latitude_sim::cluster::Crash;
use latitude_sim::{ClientHost, Cluster, Layout};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::repair::{DEFAULT, eventually, started};
use crate::common::run_near;

/// Random bytes up to `max`, which determines how well they compress.
pub(super) fn random_bytes(len: usize, max: u8) -> Vec<u8> {
    let mut random = SmallRng::seed_from_u64(1);
    (0..len).map(|_| random.random_range(0..=max)).collect()
}

/// The snapshot of the keyspace `default` in the status of its receiver.
async fn snapshot(host: &ClientHost) -> Result<Option<SnapshotStatus>> {
    let health = host.client.status_of("node-3:7400").await?.health.context("n3 is starting")?;
    Ok(health.snapshots.into_iter().find(|snapshot| snapshot.range_id == DEFAULT.0))
}

#[test]
fn the_status_shows_why_a_snapshot_fails_and_then_its_compressed_progress() {
    const BYTES: usize = 800_000;
    let mut layout = Layout::coarse(121);
    (layout.snapshots.log_bytes_max, layout.snapshots.bytes_per_second) = (64 << 10, 16 << 10);
    let mut cluster = started(layout);
    cluster.crash(3, Crash::Killed);
    cluster.run_for(Duration::from_secs(5)).unwrap();
    run_near(&mut cluster, 1, |host| async move {
        for (key, value) in random_bytes(BYTES, 3).chunks(BYTES / 20).enumerate() {
            host.client.keyspace("default").put(key.to_string(), value.to_vec()).await?;
        }
        Ok(())
    });
    cluster.run_for(Duration::from_secs(3)).unwrap();
    cluster.restart(3);
    cluster.set_free_space(3, 1 << 20);
    eventually(&mut cluster, 1, |host| async move {
        let error = snapshot(&host).await?.and_then(|snapshot| snapshot.last_error);
        let expected = "the disk has too little free space for the snapshot";
        ensure!(error.as_deref() == Some(expected), "{error:?}");
        Ok(())
    });
    cluster.set_free_space(3, 1 << 40);
    eventually(&mut cluster, 1, |host| async move {
        let snapshot = snapshot(&host).await?.context("no snapshot is listed")?;
        ensure!(snapshot.state == "sending" && snapshot.percent >= Some(50), "{snapshot:?}");
        assert!(snapshot.bytes < BYTES as u64 * 2 / 5, "{snapshot:?}");
        Ok(())
    });
    eventually(&mut cluster, 1, |host| async move {
        ensure!(snapshot(&host).await?.is_none(), "the snapshot is still listed");
        Ok(())
    });
    cluster.run_for(Duration::from_secs(2)).unwrap();
    assert_eq!(cluster.replicas_differ(), None);
}

#[test]
fn an_interrupted_snapshot_ends_with_its_cancelled_move() {
    let mut layout = Layout { nodes: 4, rebalance: false, ..Layout::coarse(122) };
    layout.snapshots.bytes_per_second = 4 << 10;
    let mut cluster = Cluster::new(layout);
    cluster.init().unwrap();
    let (from, to) = run_near(&mut cluster, 2, |host| async move {
        for (key, value) in random_bytes(120_000, u8::MAX).chunks(12_000).enumerate() {
            host.client.keyspace("default").put(key.to_string(), value.to_vec()).await?;
        }
        let admin = host.client.admin();
        // These two nodes share a region.
        let replicas = admin.ranges("default").await?.remove(0).replicas;
        let is_on_first = replicas.iter().any(|replica| replica.node == 1);
        let (from, to) = if is_on_first { (1, 4) } else { (4, 1) };
        admin.move_replica(DEFAULT, NodeId(from), NodeId(to), Duration::from_secs(2)).await?;
        Ok((from, to))
    });
    eventually(&mut cluster, from, |host| async move {
        ensure!(snapshot(&host).await?.is_some_and(|snapshot| snapshot.bytes > 0), "no rows yet");
        Ok(())
    });
    // The cluster cancels a move whose target is down.
    cluster.crash(to, Crash::Killed);
    cluster.run_for(Duration::from_secs(5)).unwrap();
    eventually(&mut cluster, from, |host| async move {
        ensure!(snapshot(&host).await?.is_none(), "the snapshot is still listed");
        Ok(())
    });
}
