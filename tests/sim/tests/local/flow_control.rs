//! Local writes slow down to the rate of their folds. Neither distance nor a partition slows them.

use std::time::Duration;

use futures::future::try_join_all;
use latitude_client::{Level, wire};
use latitude_sim::workload::KEYSPACE;
use latitude_sim::{Cluster, Layout};
use tokio::time::sleep;

use crate::common::{metric, run_near};
use crate::local::helpers::{
    KEYS, cluster_of, command, leader_of, others, put, turn_off_compression,
};

const WRITERS: u32 = 48;
const VALUE_LEN: usize = 16 << 10;
/// The pause after each put. The writers offer about 7 MB a second.
const PAUSE: Duration = Duration::from_millis(100);

/// Has each writer put `count` values into one range at `node`, and returns the highest latency.
fn write(cluster: &mut Cluster, node: u32, count: usize) -> Duration {
    run_near(cluster, node, move |host| async move {
        // The SDK would hide a refusal by retrying.
        let (host, send) = (&host, &host.connect(node)?);
        send(causal_put(0)).await?;
        let writer = |number: u32| async move {
            let mut longest = Duration::ZERO;
            sleep(PAUSE * number / WRITERS).await;
            for _ in 0..count {
                let sent = host.now();
                send(causal_put(number)).await?;
                longest = longest.max(host.now() - sent);
                sleep(PAUSE).await;
            }
            anyhow::Ok(longest)
        };
        let longest = try_join_all((0..WRITERS).map(writer)).await?;
        Ok(longest.into_iter().max().unwrap_or_default())
    })
}

fn causal_put(writer: u32) -> wire::Command {
    let operation = put(&format!("{}/{writer}", KEYS[0]), &"v".repeat(VALUE_LEN));
    wire::Command { timeout_ms: 10_000, ..command(KEYSPACE, Level::Causal, operation) }
}

#[test]
fn local_writes_slow_down_to_their_folds_and_never_reach_the_quota() {
    let mut layout = Layout::coarse(571);
    layout.limits.unfolded_bytes_max = 8 << 20;
    let mut cluster = cluster_of(layout);
    turn_off_compression(&mut cluster, KEYSPACE);
    let leader = leader_of(&mut cluster, KEYSPACE, KEYS[0]);
    for follower in others(leader) {
        cluster.throttle(leader, follower, 2_000_000);
    }
    let longest = write(&mut cluster, leader, 28);
    assert!(longest > 2 * PAUSE, "no write waited for a fold: {longest:?}");
    let waited =
        metric(&mut cluster, leader, "latitude_local_write_delay_seconds_total{cause=\"folds\"}");
    assert!(waited > longest.as_secs_f64(), "{waited} s");
}

#[test]
fn neither_a_distant_leader_nor_a_new_partition_slows_local_writes() {
    let mut cluster = cluster_of(Layout::coarse(572));
    let one_way = Duration::from_millis(100);
    for (one, other) in [(1, 2), (1, 3), (2, 3)] {
        cluster.set_latency(one, other, (one_way, one_way));
    }
    // The nodes measure the new round trips.
    cluster.run_for(Duration::from_secs(20)).unwrap();
    let [follower, _] = others(leader_of(&mut cluster, KEYSPACE, KEYS[0]));
    let connected = write(&mut cluster, follower, 12);
    cluster.isolate(follower);
    let cut_off = write(&mut cluster, follower, 8);
    assert!(connected.max(cut_off) < one_way / 2, "{connected:?}, then {cut_off:?}");
}
