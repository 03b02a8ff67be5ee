//! Leaders go to the central region, but do not follow the noise of a busy machine.

use std::time::Duration;

use anyhow::{Result, ensure};
use latitude_client::wire;
use latitude_node::Detours;
use latitude_sim::Layout;
use latitude_sim::workload::KEYSPACE;
use tokio::time::sleep;

use super::script::{SECOND, Script, play, regions, split_at};

/// Six ranges. The round trips ap–eu, ap–us and eu–us are at first 220 ms, and then as given.
fn with_round_trips(ms: [u64; 3], check: impl AsyncFnOnce(&Script) -> Result<()> + 'static) {
    let one_way = |round_trip: u64| {
        (Duration::from_millis(round_trip / 2), Duration::from_millis(round_trip / 2))
    };
    let mut layout =
        Layout { rebalance: true, far: one_way(220), ..regions(1) }.with_detours(Detours::Any);
    layout.thresholds.window = 4 * SECOND;
    play(layout, split_at(&["b", "c", "d", "e", "f"]), async move |script| {
        script
            .on(move |cluster| {
                for ((from, to), ms) in [(1, 2), (1, 3), (2, 3)].into_iter().zip(ms) {
                    cluster.set_latency(from, to, one_way(ms));
                }
            })
            .await;
        sleep(20 * SECOND).await;
        check(script).await
    });
}

/// The leader and the term of each range.
async fn leaders(script: &Script) -> Result<Vec<(u32, u64)>> {
    let ranges = script.host.client.admin().ranges(KEYSPACE).await?;
    Ok(ranges.iter().map(|range| (range.leader, range.term)).collect())
}

#[test]
fn leaders_move_to_the_central_region_and_stay_there() {
    with_round_trips([220, 160, 80], async |script| {
        let central = leaders(script).await?;
        ensure!(central.iter().all(|(leader, _)| *leader == 3), "{central:?}");
        sleep(10 * SECOND).await;
        ensure!(leaders(script).await? == central);
        // Measured along this detour, ap would be the central region.
        script.on(|cluster| cluster.partition(2, 3)).await;
        sleep(30 * SECOND).await;
        ensure!(leaders(script).await? == central);
        Ok(())
    });
}

#[test]
fn new_keyspaces_start_in_the_central_or_the_preferred_region() {
    with_round_trips([220, 160, 80], async |script| {
        let client = &script.host.client;
        client
            .admin()
            .create_keyspace(wire::CreateKeyspaceRequest {
                name: "preferred".into(),
                ranges: 3,
                prefer: "eu".into(),
                ..Default::default()
            })
            .await?;
        let _lock = client.locks().try_lock("job", 10 * SECOND).await?;
        for (keyspace, leader) in [("preferred", 2), ("locks", 3)] {
            let ranges = client.admin().ranges(keyspace).await?;
            // A transfer would have begun a second term.
            ensure!(
                ranges.iter().all(|range| (range.leader, range.term) == (leader, 1)),
                "{ranges:?}"
            );
        }
        Ok(())
    });
}

#[test]
fn leaders_stay_spread_while_a_nearby_node_replies_slowly() {
    with_round_trips([0, 0, 0], async |script| {
        let spread = leaders(script).await?;
        ensure!((1..=3).all(|node| spread.iter().any(|(leader, _)| *leader == node)), "{spread:?}");
        for to in [2, 3] {
            script.on(move |cluster| cluster.delay(1, to, SECOND / 10)).await;
        }
        sleep(30 * SECOND).await;
        ensure!(leaders(script).await? == spread);
        Ok(())
    });
}
