//! A replica catches up from a kept log, although its disk fails in the middle.

use std::time::Duration;

use latitude_consensus::SnapshotSettings;
use tokio::time::{sleep, timeout};

use crate::common::{Cluster, written};

#[tokio::test(start_paused = true)]
async fn a_replica_whose_disk_fills_during_its_catch_up_continues_from_the_log() {
    let short = SnapshotSettings { log_bytes_max: 16 << 10, ..SnapshotSettings::default() };
    let (mut cluster, token) = Cluster::with(Duration::from_millis(5), short).await.lead().await;
    let snapshots = cluster.node(1).context.snapshots.clone();
    let shared = cluster.node(1).context.shared.clone();
    shared.log_room().set(1 << 30);
    cluster.crash(3).await;
    // The disk will reject only the large value.
    let value = |key| "x".repeat(if key == 100 { 600_000 } else { 5_000 });
    for key in 0..120 {
        assert!(written(&cluster.put(1, token, &format!("k{key}"), &value(key)).await.unwrap()));
    }
    sleep(Duration::from_secs(2)).await;
    assert!(shared.log_room().kept_bytes() > 1_000_000);

    cluster.disk(3).set_free_space(590_000);
    cluster.start(3).await.unwrap();
    timeout(Duration::from_secs(60), cluster.group(3).failed()).await.expect("the disk is full");
    sleep(Duration::from_secs(2)).await;
    cluster.crash(3).await;
    cluster.disk(3).set_free_space(1 << 30);
    cluster.start(3).await.unwrap();

    cluster.applied_everywhere(cluster.group(1).status().applied_index).await;
    assert!((0..120).all(|key| cluster.value(3, &format!("k{key}")) == Some(value(key))));
    assert_eq!(snapshots.stats().bytes_sent(), 0);
    cluster.wait("no log is kept", || (shared.log_room().kept_bytes() == 0).then_some(())).await;
}
