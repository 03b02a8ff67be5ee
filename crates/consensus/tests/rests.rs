//! The spare follower of a busy node rests, but only while no commit and no request needs it.

use std::time::Duration;

use latitude_consensus::{Group, LeaderToken};
use latitude_types::NodeId;
use tokio::time::{Instant, sleep};

use crate::common::{Cluster, replica};

const MS: Duration = Duration::from_millis(1);
const PERIOD: Duration = Duration::from_millis(100);

/// Node 1 leads, and its one range makes it busy. Node 3 rests.
struct Busy {
    cluster: Cluster,
    token: LeaderToken,
}

impl Busy {
    async fn new() -> Self {
        let (cluster, token) = Cluster::with_delay(2 * MS).await.lead().await;
        cluster.node(1).context.shared.spares().set_ranges_min(1);
        // The followers accept their first shared heartbeat.
        sleep(2 * cluster.settings.heartbeat_interval).await;
        let busy = Self { cluster, token };
        busy.write_for(2 * PERIOD).await;
        busy.begin_rest().await;
        busy
    }

    fn leader(&self) -> &Group {
        self.cluster.group(1)
    }

    fn batches(&self) -> u64 {
        self.cluster.node(1).context.shared.spares().batches()
    }

    /// The number of the leader's entries that a follower lacks.
    fn missing(&self, node: u32) -> u64 {
        self.leader().status().last_index - self.cluster.group(node).status().last_index
    }

    /// Returns the latency of the put.
    async fn put(&self, value: &str) -> Duration {
        let began = Instant::now();
        self.cluster.put(1, self.token, "k", value).await.expect("a quorum is up");
        began.elapsed()
    }

    /// Writes sequentially, and returns the latencies.
    async fn write_for(&self, duration: Duration) -> Vec<Duration> {
        let (until, mut latencies) = (Instant::now() + duration, Vec::new());
        while Instant::now() < until {
            latencies.push(self.put("v").await);
        }
        latencies
    }

    /// Writes until shortly after the next batch.
    async fn begin_rest(&self) {
        let (before, began) = (self.batches(), Instant::now());
        while self.batches() == before {
            assert!(began.elapsed() < 20 * PERIOD, "no follower rests");
            self.put("v").await;
        }
        self.write_for(12 * MS).await;
    }

    /// Checks that only the first write after a fault is slow.
    async fn assert_one_pause(&self, pause_max: Duration) {
        let latencies = self.write_for(5 * PERIOD).await;
        let others_are_fast = latencies[1..].iter().all(|latency| *latency <= 5 * MS);
        assert!(latencies[0] <= pause_max && others_are_fast, "{latencies:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn both_followers_apply_once_in_a_period_and_the_spare_one_gets_one_append() {
    let busy = Busy::new().await;
    let applied = |node| busy.cluster.group(node).applied_position().0.index;
    let (batches, calls) = (busy.batches(), busy.cluster.net.calls(1, 3));
    let mut positions = [Vec::new(), Vec::new()];
    for _ in 0..125 {
        assert_eq!(busy.put("v").await, 4 * MS);
        positions[0].push(applied(2));
        positions[1].push(applied(3));
    }
    positions.iter_mut().for_each(Vec::dedup);
    assert_eq!(busy.batches() - batches, 5);
    // Each follower also gets up to four periodic heartbeats.
    assert!(busy.cluster.net.calls(1, 3) - calls <= 9);
    assert!(positions.iter().all(|applied| applied.len() == 6), "{positions:?}");

    sleep(PERIOD + 5 * MS).await;
    assert_eq!([applied(2), applied(3)], [applied(1); 2]);
}

#[tokio::test(start_paused = true)]
async fn a_broken_connection_to_the_other_follower_ends_the_rest_at_once() {
    let busy = Busy::new().await;
    busy.cluster.net.isolate(2);
    busy.assert_one_pause(5 * MS).await;
}

#[tokio::test(start_paused = true)]
async fn a_hanging_disk_of_the_leader_or_the_other_follower_ends_the_rest_after_50_ms() {
    for node in [2, 1] {
        let busy = Busy::new().await;
        busy.cluster.hold_syncs(Some(node));
        busy.assert_one_pause(60 * MS).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_becomes_the_slower_one_becomes_the_spare_one() {
    let busy = Busy::new().await;
    busy.cluster.net.set_detour(2, 10 * MS);
    busy.write_for(3 * PERIOD).await;
    busy.begin_rest().await;
    let latencies = busy.write_for(PERIOD / 2).await;
    assert!(latencies.iter().all(|latency| *latency == 4 * MS), "{latencies:?}");
    assert!(busy.missing(2) > 10 && busy.missing(3) == 0);
}

#[tokio::test(start_paused = true)]
async fn a_waiting_request_or_a_request_for_offers_ends_the_rest() {
    for (node, wake) in [(1, Group::pause_batching as fn(&Group)), (3, Group::request_offers)] {
        let busy = Busy::new().await;
        assert!(busy.missing(3) > 0);
        wake(busy.cluster.group(node));
        sleep(5 * MS).await;
        let applied = [1, 2, 3].map(|node| busy.cluster.group(node).applied_position().0);
        assert_eq!(applied, [applied[0]; 3], "woken at node {node}");
        let batches = busy.batches();
        busy.write_for(3 * PERIOD).await;
        assert_eq!(busy.batches(), batches);
        busy.begin_rest().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_range_with_over_64_kib_in_a_period_has_no_rest_for_a_second() {
    let busy = Busy::new().await;
    busy.put(&"v".repeat(64 << 10)).await;
    busy.write_for(PERIOD).await;
    let batches = busy.batches();
    busy.write_for(9 * PERIOD).await;
    assert_eq!(busy.batches(), batches);
    busy.begin_rest().await;
}

#[tokio::test(start_paused = true)]
async fn a_resting_follower_does_not_lag_and_can_become_the_leader() {
    let busy = Busy::new().await;
    futures::future::join_all((0..300).map(|_| busy.put("v"))).await;
    assert!(busy.missing(3) > 300);
    let (leader, status) = (busy.leader(), busy.leader().status());
    assert!(status.caught_up.contains(&replica(3)) && leader.keeps_up(&status, replica(3)));
    assert!(leader.lags().contains(&(NodeId(3), 0)), "{:?}", leader.lags());

    let began = Instant::now();
    leader.transfer_leader(NodeId(3)).await.expect("it keeps up");
    assert_eq!(busy.cluster.leader_other_than(1).await.0, 3);
    assert!(began.elapsed() <= 30 * MS, "{:?}", began.elapsed());
}
