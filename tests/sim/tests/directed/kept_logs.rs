//! A node that was absent catches up from the logs that the others have kept for it.

use anyhow::{Result, ensure};
use latitude_client::{NodeId, RangeId};
use latitude_sim::Layout;
use latitude_sim::cluster::Crash;
use tokio::time::sleep;

use super::script::{SECOND, Script, layout, play, split_at};

const LOG_BYTES_MAX: u64 = 16 << 10;
const VALUE_BYTES: usize = 8 << 10;
/// These keys exceed four times the budget for all logs of a node.
const MANY: u8 = 80;

fn keeping(seed: u64, nodes: u32) -> Layout {
    let mut layout = layout(seed, nodes);
    layout.snapshots.log_bytes_max = LOG_BYTES_MAX;
    layout.limits.kept_log_percent = 25;
    layout
}

impl Script {
    async fn write_keys(&self, prefix: &str, count: u8) -> Result<()> {
        for number in 0..count {
            self.strict().put(format!("{prefix}{number}"), vec![number; VALUE_BYTES]).await?;
        }
        Ok(())
    }

    async fn check_keys(&self, prefix: &str, count: u8) -> Result<()> {
        for number in 0..count {
            let value = self.strict().get(format!("{prefix}{number}")).await?.value;
            let is_intact = value.is_some_and(|value| value.bytes[..] == [number; VALUE_BYTES]);
            ensure!(is_intact, "{prefix}{number} is lost");
        }
        Ok(())
    }

    /// Crashes a follower, and writes until the others keep long logs. Returns the leader first, and that follower last.
    async fn begin_absence(&self) -> Result<[u32; 3]> {
        let nodes = self.nodes_of("a").await?;
        self.on(move |cluster| cluster.crash(nodes[2], Crash::PowerLost)).await;
        self.write_keys("a", MANY).await?;
        sleep(3 * SECOND).await;
        for node in [nodes[0], nodes[1]] {
            let bytes = self.on(move |cluster| cluster.log_bytes(node)).await;
            ensure!(bytes > 32 * LOG_BYTES_MAX, "node {node} keeps {bytes} bytes");
        }
        Ok(nodes)
    }

    async fn until_purged(&self, nodes: [u32; 2]) -> Result<()> {
        self.until("the logs are short", move |cluster| {
            nodes.iter().all(|node| cluster.log_bytes(*node) < 8 * LOG_BYTES_MAX)
        })
        .await
    }

    /// Restarts a node, and waits until it has caught up. Returns the number of snapshots so far.
    async fn end_absence(&self, node: u32) -> Result<u64> {
        self.on(move |cluster| cluster.restart(node)).await;
        self.write_keys("z", 20).await?;
        self.until_quiet().await?;
        self.until("the replicas are equal", |cluster| cluster.replicas_differ().is_none()).await?;
        Ok(self.on(|cluster| cluster.snapshots_installed()).await)
    }
}

#[test]
fn an_absent_node_needs_no_snapshot_despite_a_split_restarts_and_a_new_leader() {
    play(keeping(1, 3), split_at(&[]), async |script| {
        // The first split needs all nodes.
        script.split("0").await?;
        sleep(SECOND).await;
        let [leader, follower, absent] = script.begin_absence().await?;
        script.split("m").await?;
        script.write_keys("x", 20).await?;
        for node in [leader, follower] {
            script.on(move |cluster| cluster.crash(node, Crash::PowerLost)).await;
            script.on(move |cluster| cluster.restart(node)).await;
            script.write_keys("b", 5).await?;
        }
        sleep(3 * SECOND).await;
        script.lead("a", follower).await?;
        // The child waits for its parent for seconds.
        script.on(move |cluster| cluster.throttle(follower, absent, 128 << 10)).await;
        assert_eq!(script.end_absence(absent).await?, 0);
        script.until_purged([leader, follower]).await
    });
}

#[test]
fn power_losses_and_a_full_disk_during_the_catch_up_lose_nothing() {
    play(keeping(2, 3), split_at(&[]), async |script| {
        let [leader, follower, absent] = script.begin_absence().await?;
        script.on(move |cluster| cluster.throttle(leader, absent, 64 << 10)).await;
        for is_full in [false, true] {
            script.on(move |cluster| cluster.restart(absent)).await;
            sleep(3 * SECOND).await;
            let kept = script.on(move |cluster| cluster.log_bytes(leader)).await;
            ensure!(kept > 8 * LOG_BYTES_MAX, "the catch-up has ended too early");
            if is_full {
                script.on(move |cluster| cluster.set_free_space(absent, 1 << 20)).await;
                sleep(SECOND).await;
            }
            script.on(move |cluster| cluster.crash(absent, Crash::PowerLost)).await;
            script.on(move |cluster| cluster.set_free_space(absent, 1 << 40)).await;
        }
        assert_eq!(script.end_absence(absent).await?, 0);
        script.until_purged([leader, follower]).await?;
        script.lead("a", absent).await?;
        script.check_keys("a", MANY).await
    });
}

#[test]
fn a_filling_disk_purges_the_kept_log_before_it_refuses_writes() {
    let layout = keeping(3, 3);
    let free = layout.limits.free_space_floor + (1 << 20);
    play(layout, split_at(&[]), async move |script| {
        let [leader, follower, absent] = script.begin_absence().await?;
        for node in [leader, follower] {
            script.on(move |cluster| cluster.set_free_space(node, free)).await;
        }
        script.until_purged([leader, follower]).await?;
        assert_eq!(script.end_absence(absent).await?, 1);
        script.check_keys("a", MANY).await
    });
}

#[test]
fn a_log_that_is_much_larger_than_its_range_is_not_kept() {
    play(keeping(4, 3), split_at(&[]), async |script| {
        let [leader, follower, absent] = script.nodes_of("a").await?;
        script.on(move |cluster| cluster.crash(absent, Crash::PowerLost)).await;
        for _ in 0..24 {
            script.write_keys("a", 1).await?;
        }
        script.until_purged([leader, follower]).await?;
        assert_eq!(script.end_absence(absent).await?, 1);
        Ok(())
    });
}

#[test]
fn no_log_is_kept_for_a_replica_that_was_replaced() {
    play(keeping(5, 4), split_at(&[]), async |script| {
        let [leader, follower, absent] = script.begin_absence().await?;
        let spare = (1..=4).find(|node| ![leader, follower, absent].contains(node)).unwrap();
        let range = RangeId(script.range_of("a").await?.range_id);
        let admin = script.host.client.admin();
        admin.move_replica(range, NodeId(absent), NodeId(spare), SECOND).await?;
        script.until_purged([leader, follower]).await
    });
}

#[test]
fn damage_in_a_kept_log_rebuilds_the_replica_that_sends_it() {
    play(Layout { rebalance: true, ..keeping(6, 3) }, split_at(&[]), async |script| {
        let [.., absent] = script.begin_absence().await?;
        // The first entries leave the cache.
        script.write_keys("b", MANY).await?;
        let status = script.range_of("a").await?;
        let (range, leader) = (RangeId(status.range_id), status.leader);
        assert!(script.on(move |cluster| cluster.damage_log(leader, range, 25)).await);
        script.on(move |cluster| cluster.restart(absent)).await;
        script.until("it is rebuilt", |cluster| cluster.snapshots_installed() > 0).await?;
        assert_eq!(script.end_absence(absent).await?, 1);
        let status = script.host.client.status_of(&format!("node-{leader}:7400")).await?;
        ensure!(status.quarantine.is_empty(), "{}", status.quarantine);
        script.check_keys("a", MANY).await
    });
}
