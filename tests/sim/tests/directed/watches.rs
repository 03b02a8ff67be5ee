//! Watches. The prefixes `v12` to `v18` are the numbers of pitfalls in `docs/internals/pitfalls.md`.

mod shared;
pub(super) mod watcher;

use std::cell::Cell;
use std::time::Duration;

use anyhow::{Context, Result};
use latitude_client::{Level, NodeId, Transaction, wire};
use latitude_sim::cluster::Crash;
use latitude_sim::{Cluster, Layout};
use tokio::time::sleep;
use watcher::Watcher;

use super::script::{POLL_INTERVAL, SECOND, Script, layout, play, put, quiet, regions, split_at};

/// This long after its last watch, no replica of a range has a change buffer.
const BUFFERS_DROPPED: Duration = Duration::from_secs(73);

#[test]
fn v14_a_watch_of_idle_ranges_leaves_them_quiet() {
    let ranges = wire::CreateKeyspaceRequest { ranges: 16, ..split_at(&[]) };
    play(layout(1, 4), ranges, async |script| {
        let replicas = script.until_quiet().await?;
        let mut watcher = Watcher::open(script, 1, Level::Sequential).await?;
        script.until_quiet().await?;
        for _ in 0..10 {
            watcher.read_frame().await?;
            assert!(!watcher.is_stalled);
            assert_eq!(script.on(quiet).await, replicas);
        }
        script.strict().put("k", "v").await?;
        assert_eq!(watcher.up_to("k").await?, ["k=v"]);
        assert_eq!(script.on(quiet).await, replicas - 3, "a write wakes only its own range");
        Ok(())
    });
}

/// Writes `a` and `x` in turn during `change`. A watch at `node` must report each write as a separate event.
async fn reports_every_write(
    script: &Script,
    node: u32,
    change: impl Future<Output = Result<()>>,
) -> Result<()> {
    let mut watcher = Watcher::open(script, node, Level::Sequential).await?;
    let is_over = Cell::new(false);
    let change = async {
        sleep(SECOND / 2).await;
        change.await?;
        sleep(SECOND).await;
        is_over.set(true);
        anyhow::Ok(())
    };
    let write = async {
        let mut count = 0;
        while !is_over.get() {
            count += 1;
            for key in ["a", "x"] {
                script.strict().put(key, count.to_string()).await?;
            }
            sleep(POLL_INTERVAL).await;
        }
        for key in ["a", "x"] {
            script.strict().delete(key).await?;
        }
        anyhow::Ok(count)
    };
    let read = async {
        let mut events = watcher.up_to("a deleted").await?;
        if !events.iter().any(|event| event.starts_with("x deleted")) {
            events.extend(watcher.up_to("x deleted").await?);
        }
        anyhow::Ok(events)
    };
    let ((), count, events) = futures::try_join!(change, write, read)?;
    for key in ["a", "x"] {
        let puts = (1..=count).map(|value| format!("{key}={value}"));
        let expected: Vec<_> = puts.chain([format!("{key} deleted")]).collect();
        let found: Vec<_> = events.iter().filter(|event| event.starts_with(key)).cloned().collect();
        assert_eq!(found, expected);
    }
    assert_eq!(events.len(), 2 * (count + 1));
    Ok(())
}

/// A layout in which no replica needs a snapshot to catch up.
fn long_logs(seed: u64, nodes: u32) -> Layout {
    Layout { snapshots: Default::default(), ..layout(seed, nodes) }
}

#[test]
fn a_watch_reports_every_write_across_a_failover() {
    play(long_logs(2, 3), split_at(&[]), async |script| {
        script.lead("a", 2).await?;
        let failover = async {
            script.on(|cluster| cluster.crash(2, Crash::PowerLost)).await;
            Ok(script.strict().get("a").await.map(drop)?)
        };
        reports_every_write(script, 1, Box::pin(failover)).await
    });
}

#[test]
fn v16_a_watch_reports_every_write_across_a_split() {
    play(long_logs(3, 3), split_at(&[]), async |script| {
        reports_every_write(script, 1, script.split("m")).await
    });
    // A node without the meta range learns of a split late, and meanwhile polls the parent for the child's keys.
    play(long_logs(3, 7), split_at(&[]), async |script| {
        script.place("a", [1, 2, 3]).await?;
        let ranges = script.host.client.admin().ranges("").await?;
        let has_meta = |node: &u32| {
            let meta = ranges.iter().filter(|range| range.range_id == 1);
            meta.flat_map(|range| &range.replicas).any(|replica| replica.node == *node)
        };
        let node =
            (4..=7).rfind(|node| !has_meta(node)).context("all nodes have the meta range")?;
        reports_every_write(script, node, script.split("m")).await
    });
}

#[test]
fn a_watch_reports_every_write_while_its_replica_moves_away_and_back() {
    play(long_logs(4, 4), split_at(&[]), async |script| {
        script.place("a", [1, 2, 3]).await?;
        let moves = async {
            script.place("a", [2, 3, 4]).await?;
            script.place("a", [1, 3, 4]).await
        };
        reports_every_write(script, 1, moves).await
    });
}

#[test]
fn a_watch_leaves_a_follower_that_waits_for_a_snapshot() {
    let mut layout = layout(11, 3);
    layout.snapshots.bytes_per_second = 16 << 10;
    play(layout, split_at(&[]), async |script| {
        let [_, _, late] = script.nodes_of("k").await?;
        for key in ["a", "b", "c", "d"] {
            script.strict().put(key, super::snapshots::random_bytes(256 << 10, u8::MAX)).await?;
        }
        script.until("the replicas are equal", |c| c.replicas_differ().is_none()).await?;
        let position = Watcher::open(script, late, Level::Sequential).await?.close();
        script.on(move |cluster| cluster.isolate(late)).await;
        script.strict().put("k", "v").await?;
        script.purge_log("filler").await?;
        script.on(Cluster::heal).await;
        sleep(3 * SECOND).await;
        Watcher::resume(script, late, position).await?.up_to("k=v").await?;
        assert_eq!(script.rows(late).await.values, 4, "the follower has caught up");
        Ok(())
    });
}

/// The node cannot persist its clock bound, so it accepts no message from a peer (INV-1, INV-2).
#[test]
fn a_node_whose_disk_hangs_reports_a_stall_and_another_node_continues_the_watch() {
    play(layout(11, 3), split_at(&[]), async |script| {
        let [_, other, late] = script.nodes_of("k").await?;
        let position = Watcher::open(script, late, Level::Sequential).await?.close();
        script.on(move |cluster| cluster.isolate(late)).await;
        script.strict().put("k", "v").await?;
        script.purge_log("filler").await?;
        script.on(move |cluster| (cluster.slow_disk(late, 36_000 * SECOND), cluster.heal())).await;
        sleep(4 * SECOND).await;
        // The clocks of an idle cluster stand still. This write takes them beyond the node's bound.
        script.host.client_behind(other).keyspace("default").put("tick", "v").await?;
        sleep(SECOND).await;
        let mut watcher = Watcher::resume(script, late, position).await?;
        tokio::time::timeout(5 * SECOND, watcher.until(|watcher| watcher.is_stalled)).await??;
        Watcher::resume(script, other, watcher.close()).await?.up_to("k=v").await?;
        assert_eq!(script.rows(late).await.values, 0, "the follower has caught up");
        Ok(())
    });
}

#[test]
fn v17_a_watch_reports_the_changes_that_its_replica_receives_in_a_snapshot() {
    play(layout(5, 3), split_at(&[]), async |script| {
        let [_, _, late] = script.nodes_of("a").await?;
        let mut watcher = Watcher::open(script, late, Level::Sequential).await?;
        script.strict().put("a", "1").await?;
        assert_eq!(watcher.up_to("a").await?, ["a=1"]);
        let position = watcher.position();
        script.on(move |cluster| cluster.isolate(late)).await;
        script.strict().put("b", "2").await?;
        script.strict().delete("a").await?;
        script.purge_log("filler").await?;
        watcher.until(|watcher| watcher.is_stalled).await?;
        let installed =
            script.on(|cluster| (cluster.heal(), cluster.snapshots_installed()).1).await;
        script.until("a snapshot arrives", move |c| c.snapshots_installed() > installed).await?;
        // The stalled watch has kept the buffer in use, but may continue at another replica.
        let mut resumed = Watcher::resume(script, late, position).await?;
        let events = resumed.until(|watcher| watcher.caught_up).await?;
        assert_eq!(events, ["a deleted merged", "b=2 merged", "filler deleted merged"]);
        watcher.up_to("b=2").await?;
        Ok(())
    });
}

#[test]
fn v18_a_watch_that_resumes_at_a_lagging_replica_does_not_go_back() {
    play(long_logs(6, 3), split_at(&[]), async |script| {
        let [leader, _, late] = script.nodes_of("k").await?;
        let mut watcher = Watcher::open(script, leader, Level::Sequential).await?;
        script.on(move |cluster| cluster.isolate(late)).await;
        for value in ["1", "2"] {
            script.strict().put("k", value).await?;
        }
        assert_eq!(watcher.up_to("k=2").await?, ["k=1", "k=2"]);
        let mut watcher = Watcher::resume(script, late, watcher.close()).await?;
        watcher.read_frame().await?;
        script.on(Cluster::heal).await;
        script.until("the replicas are equal", |c| c.replicas_differ().is_none()).await?;
        script.strict().put("k", "3").await?;
        assert_eq!(watcher.up_to("k=3").await?, ["k=3"]);
        Ok(())
    });
}

#[test]
fn v13_a_watch_that_resumes_after_an_expiry_loses_the_key() {
    play(layout(7, 3), split_at(&[]), async |script| {
        let mut live = Watcher::open(script, 1, Level::Strict).await?;
        script.strict().with_ttl(SECOND).put("k", "v").await?;
        assert_eq!(live.up_to("k").await?, ["k=v"]);
        let position = live.position();
        assert_eq!(live.up_to("k").await?, ["k expired"]);
        drop(live);
        sleep(BUFFERS_DROPPED).await;
        let mut resumed = Watcher::resume(script, 2, position).await?;
        assert_eq!(resumed.up_to("k").await?, ["k deleted merged"]);
        Ok(())
    });
}

/// Deletes a key while a watch is closed, and resumes the watch long after the default lifetime of a tombstone.
/// Returns its events.
async fn resume_late(script: &Script) -> Result<Vec<String>> {
    for key in ["dead", "live"] {
        script.strict().put(key, "v").await?;
    }
    let position = Watcher::open(script, 1, Level::Strict).await?.close();
    script.strict().delete("dead").await?;
    sleep(BUFFERS_DROPPED).await;
    script.age("dead").await?;
    let mut watcher = Watcher::resume(script, 2, position).await?;
    watcher.until(|watcher| watcher.caught_up).await
}

#[test]
fn v12_a_watch_that_resumes_after_a_sweep_gets_a_reset() {
    play(layout(8, 3), split_at(&[]), async |script| {
        assert_eq!(resume_late(script).await?, ["reset", "live=v merged"]);
        Ok(())
    });
}

#[test]
fn keeping_deletes_avoids_the_reset() {
    let keeping = wire::CreateKeyspaceRequest { keep_deletes_ms: 1_800_000, ..split_at(&[]) };
    play(layout(9, 3), keeping, async |script| {
        assert_eq!(resume_late(script).await?, ["dead deleted merged"]);
        script.age("dead").await?;
        assert_eq!(script.rows(2).await.deleted, 0, "the tombstone stays forever");
        Ok(())
    });
}

#[test]
fn a_causal_watch_goes_on_in_a_region_that_is_cut_off_and_resumes_elsewhere_without_going_back() {
    play(regions(10), split_at(&[]), async |script| {
        let [leader, _, cut_off] = script.nodes_of("k").await?;
        let mut watcher = Watcher::open(script, cut_off, Level::Causal).await?;
        script.on(move |cluster| cluster.isolate(cut_off)).await;
        script.strict().put("k", "older").await?;
        sleep(5 * SECOND).await;
        script.send(cut_off, Level::Causal, put("k", "newer")).await?;
        watcher.up_to("k=newer").await?;
        let mut watcher = Watcher::resume(script, leader, watcher.close()).await?;
        for _ in 0..3 {
            watcher.read_frame().await?;
        }
        script.on(Cluster::heal).await;
        script.strict().put("last", "v").await?;
        let events = watcher.up_to("last").await?;
        assert!(!events.iter().any(|event| event.starts_with("k=older")), "{events:?}");
        Ok(())
    });
}

#[test]
fn a_watch_that_resumes_after_each_write_repeats_no_unfolded_one() {
    play(regions(12), split_at(&[]), async |script| {
        let [_, _, cut_off] = script.nodes_of("k").await?;
        script.send(cut_off, Level::Causal, put("admitted", "v")).await?;
        sleep(5 * SECOND).await;
        let mut positions = Vec::new();
        for level in [Level::Causal, Level::Eventual] {
            positions.push(Watcher::open(script, cut_off, level).await?.close());
        }
        script.on(move |cluster| cluster.isolate(cut_off)).await;
        for key in ["a", "b", "c"] {
            script.send(cut_off, Level::Causal, put(key, "v")).await?;
            for position in &mut positions {
                let mut watcher = Watcher::resume(script, cut_off, position.clone()).await?;
                assert_eq!(watcher.up_to(key).await?, [format!("{key}=v")]);
                *position = watcher.close();
            }
        }
        Ok(())
    });
}

#[test]
fn a_watch_that_opens_without_a_quorum_is_stalled_before_it_is_caught_up() {
    play(regions(13), split_at(&[]), async |script| {
        let [_, _, cut_off] = script.nodes_of("k").await?;
        let request = Watcher::open(script, cut_off, Level::Sequential).await?.close();
        script.on(move |cluster| cluster.isolate(cut_off)).await;
        sleep(10 * SECOND).await;
        let mut watcher = Watcher::resume(script, cut_off, request).await?;
        watcher.until(|watcher| watcher.caught_up).await?;
        assert!(watcher.is_stalled);
        script.on(Cluster::heal).await;
        watcher.until(|watcher| !watcher.is_stalled).await?;
        Ok(())
    });
}

/// Forgets a node, after watches have reported its local write. Returns the later events of four watches: at causal
/// and eventual, with the write as a change and in the initial content.
async fn forget_an_origin(script: &Script, loses_write: bool) -> Result<Vec<Vec<String>>> {
    let [leader, _, origin] = script.nodes_of("k").await?;
    script.strict().put("k", "base").await?;
    sleep(5 * SECOND).await;
    let mut watchers = Vec::new();
    for level in [Level::Causal, Level::Eventual] {
        watchers.push(Watcher::open(script, origin, level).await?);
    }
    script.on(move |cluster| cluster.isolate(origin)).await;
    script.send(origin, Level::Causal, put("k", "local")).await?;
    let mut moved = Vec::new();
    for live in watchers {
        let initial =
            wire::WatchRequest { initial: true, position: Default::default(), ..live.position() };
        for mut watcher in [live, Watcher::resume(script, origin, initial).await?] {
            watcher.up_to("k=local").await?;
            // The position passes through a replica that lacks the write.
            let mut watcher = Watcher::resume(script, leader, watcher.close()).await?;
            watcher.read_frame().await?;
            moved.push(watcher.close());
        }
    }
    if !loses_write {
        script.on(Cluster::heal).await;
        sleep(10 * SECOND).await;
    }
    script.on(move |cluster| cluster.crash(origin, Crash::Killed)).await;
    sleep(5 * SECOND).await;
    script.host.client.admin().set_node(NodeId(origin), wire::NodeState::Gone).await?;
    sleep(15 * SECOND).await;
    let nodes = script.on(|cluster| cluster.nodes()).await;
    let mut events = Vec::new();
    for (position, node) in
        moved.into_iter().zip(nodes.iter().filter(|node| **node != origin).cycle())
    {
        let mut watcher = Watcher::resume(script, *node, position).await?;
        events.push(watcher.until(|watcher| watcher.caught_up).await?);
    }
    Ok(events)
}

#[test]
fn a_watch_resets_its_keys_when_a_reported_write_is_lost_with_its_node() {
    // With five nodes, the log removes the sealed origin, and one watch polls another node.
    for nodes in [3, 5] {
        play(layout(14, nodes), split_at(&[]), async |script| {
            assert_eq!(forget_an_origin(script, true).await?, [["reset", "k=base merged"]; 4]);
            Ok(())
        });
    }
}

#[test]
fn a_watch_resets_no_key_when_the_writes_of_a_forgotten_node_are_folded() {
    play(layout(15, 3), split_at(&[]), async |script| {
        let events = forget_an_origin(script, false).await?.concat();
        assert!(events.iter().all(|event| event.starts_with("k=local")), "{events:?}");
        Ok(())
    });
}

#[test]
fn a_fold_that_loses_repeats_no_event_and_fails_no_condition() {
    play(layout(16, 3), split_at(&[]), async |script| {
        let [leader, _, cut_off] = script.nodes_of("k").await?;
        script.on(move |cluster| cluster.isolate(cut_off)).await;
        script.send(cut_off, Level::Causal, put("k", "old")).await?;
        sleep(SECOND).await;
        let mut watcher = Watcher::open(script, leader, Level::Sequential).await?;
        script.strict().put("k", "new").await?;
        watcher.up_to("k=new").await?;
        let position = watcher.close();
        let read = script.strict().get_many(["k"]).await?.value.remove(0).context("k is absent")?;
        sleep(BUFFERS_DROPPED).await;
        script.on(Cluster::heal).await;
        sleep(10 * SECOND).await;
        let mut watcher = Watcher::resume(script, leader, position).await?;
        assert_eq!(watcher.until(|watcher| watcher.caught_up).await?, [""; 0]);
        let update = Transaction::new().if_changed_at("k", read.changed).put("k", "newer");
        assert!(script.strict().transact(update).await?.value.is_applied());
        Ok(())
    });
}
