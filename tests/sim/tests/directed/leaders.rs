//! Leader transfers away from a full, slow, starved or failing node, and back after its recovery.

use std::time::Duration;

use anyhow::{Result, ensure};
use latitude_client::{Event, Level, RangeId, wire};
use latitude_sim::cluster::Crash;
use latitude_sim::workload::KEYSPACE;
use latitude_sim::{Cluster, Layout};
use tokio::time::sleep;

use super::script::{SECOND, Script, layout, play, put, regions, split_at};

const FULL: u64 = 1 << 20;

/// Runs a script on a keyspace that prefers the region of n3.
fn led_by_n3(seed: u64, ranges: u32, script: impl AsyncFnOnce(&Script) -> Result<()> + 'static) {
    let tick = Duration::from_millis(10);
    let mut layout = Layout { tick, near: (tick, tick), rebalance: true, ..regions(seed) };
    layout.thresholds.window = 8 * SECOND;
    let prefer = layout.regions[2].clone();
    play(
        layout,
        wire::CreateKeyspaceRequest { prefer, ranges, ..Default::default() },
        async move |test| {
            until_n3_leads(test, ranges as usize, 5).await?;
            script(test).await
        },
    );
}

/// Waits at most `seconds` until each range has a leader, and n3 leads `count` of them. Returns the time taken.
async fn until_n3_leads(test: &Script, count: usize, seconds: u32) -> Result<Duration> {
    let began = test.host.now();
    loop {
        let ranges = test.host.client.admin().ranges(KEYSPACE).await?;
        let leaders: Vec<_> = ranges.iter().map(|range| range.leader).collect();
        let took = test.host.now() - began;
        ensure!(took <= seconds * SECOND, "n3 should lead {count} after {took:?}: {leaders:?}");
        if !leaders.contains(&0) && leaders.iter().filter(|node| **node == 3).count() == count {
            return Ok(took);
        }
        sleep(SECOND / 2).await;
    }
}

/// Sends strict writes to n1. Each must succeed within `latency_max`, and their range must keep its leader.
async fn write_steadily(test: &Script, seconds: u32, latency_max: Duration) -> Result<()> {
    let (before, until) = (test.range_of("k").await?, test.host.now() + seconds * SECOND);
    while test.host.now() < until {
        let sent = test.host.now();
        test.send(1, Level::Strict, put("k", "v")).await?;
        let took = test.host.now() - sent;
        ensure!(took <= latency_max, "the write at {sent:?} took {took:?}");
        sleep(SECOND / 4).await;
    }
    let after = test.range_of("k").await?;
    ensure!(after.term == before.term, "{before:?} became {after:?}");
    Ok(())
}

#[test]
fn a_preferred_node_gets_no_leader_while_it_is_full_and_then_all_at_once() {
    led_by_n3(1, 32, async |test| {
        test.on(|cluster| cluster.set_free_space(3, FULL)).await;
        until_n3_leads(test, 0, 5).await?;
        write_steadily(test, 10, SECOND).await?;
        test.on(|cluster| cluster.set_free_space(3, 1 << 40)).await;
        until_n3_leads(test, 32, 6).await.map(drop)
    });
}

#[test]
fn the_sdk_and_every_node_find_the_successor_of_a_full_leader() {
    play(layout(7, 4), split_at(&[]), async |test| {
        test.strict().put("k", "before").await?;
        let leader = test.range_of("k").await?.leader;
        test.on(move |cluster| cluster.set_free_space(leader, FULL)).await;
        sleep(5 * SECOND).await;
        test.strict().put("k", "routed").await?;
        // The other SDKs leave the routing to their node. One node is the full one, and one has no replica.
        for gateway in 1..=4 {
            test.send(gateway, Level::Strict, put("k", "forwarded")).await?;
        }
        Ok(())
    });
}

#[test]
fn a_full_follower_does_not_succeed_a_dead_leader() {
    // One of the two followers would be first in line.
    for place in [1, 2] {
        play(layout(7, 3), split_at(&[]), async move |test| {
            let nodes = test.nodes_of("k").await?;
            let (full, fit) = (nodes[place], nodes[3 - place]);
            test.on(move |cluster| cluster.set_free_space(full, FULL)).await;
            sleep(5 * SECOND).await;
            test.strict().put("k", "before").await?;
            let before = test.range_of("k").await?;
            test.on(move |cluster| cluster.crash(nodes[0], Crash::Killed)).await;
            sleep(5 * SECOND).await;
            let after = test.range_of("k").await?;
            let took_one_election = after.term == before.term + 1;
            ensure!(after.leader == fit && took_one_election, "{before:?} became {after:?}");
            Ok(())
        });
    }
}

#[test]
fn a_peer_stays_full_although_its_report_is_missed() {
    led_by_n3(2, 1, async |test| {
        for node in [1, 2, 3] {
            test.on(move |cluster| cluster.set_free_space(node, FULL)).await;
            sleep(4 * SECOND).await;
        }
        let term = test.range_of("k").await?.term;
        // The link returns at different times between two polls.
        for _ in 0..4 {
            test.on(|cluster| cluster.partition(2, 3)).await;
            sleep(SECOND * 7 / 2).await;
            test.on(|cluster| cluster.heal()).await;
            sleep(4 * SECOND).await;
        }
        ensure!(test.range_of("k").await?.term == term, "the range went to a full node");
        Ok(())
    });
}

async fn health(test: &Script) -> Result<wire::ClusterHealth> {
    Ok(test.host.client.status_of("node-1:7400").await?.health.unwrap_or_default())
}

/// Checks that the status names n3 with this cause, and that n3 may stop. A slow node can miss a survey.
async fn is_named(test: &Script, cause: &str) -> Result<()> {
    let (problem, deadline) = (format!("n3 is slow: {cause}"), test.host.now() + 5 * SECOND);
    loop {
        let found = health(test).await?;
        if found.problems.concat().contains(&problem)
            && found.needed.iter().all(|needed| needed.node != 3)
        {
            return Ok(());
        }
        ensure!(test.host.now() < deadline, "{found:?}");
    }
}

#[test]
fn a_slow_disk_loses_its_leaders_and_waits_twice_as_long_after_a_relapse() {
    led_by_n3(3, 12, async |test| {
        for probation in [15, 30] {
            test.on(|cluster| cluster.slow_disk(3, SECOND / 2)).await;
            until_n3_leads(test, 0, 20).await?;
            // The other two nodes share the ranges.
            sleep(3 * SECOND).await;
            is_named(test, "its disk").await?;
            write_steadily(test, 17, SECOND * 2 / 3).await?;
            test.on(|cluster| cluster.slow_disk(3, Duration::ZERO)).await;
            sleep(9 * SECOND).await;
            let found = health(test).await?;
            ensure!(found.healthy(), "on probation: {found:?}");
            let took = until_n3_leads(test, 12, probation + 3).await?;
            ensure!(took > (probation - 5) * SECOND, "the leaders returned after {took:?}");
        }
        Ok(())
    });
}

/// Cuts links for long enough to replace a leader, and lets the nodes connect again.
async fn cut_and_heal(test: &Script, cut: fn(&mut Cluster)) {
    test.on(cut).await;
    sleep(5 * SECOND).await;
    test.on(Cluster::heal).await;
    sleep(4 * SECOND).await;
}

#[test]
fn a_node_that_is_cut_off_again_and_again_waits_for_its_leaders() {
    led_by_n3(9, 4, async |test| {
        for probation in [0, 15, 30] {
            cut_and_heal(test, |cluster| cluster.isolate(3)).await;
            if probation > 0 {
                let range = RangeId(test.range_of("k").await?.range_id);
                let reasons = test.host.client.admin().explain_range(range).await?.reasons.concat();
                ensure!(reasons.contains("n3 has crashed, paused or been cut off"), "{reasons}");
            }
            let took = until_n3_leads(test, 4, probation + 3).await?;
            ensure!(took + 5 * SECOND > probation * SECOND, "the leaders returned after {took:?}");
        }
        Ok(())
    });
}

/// Repeats a cut that hides n3 from n1, and checks that n1 still returns a leadership to n3 at once.
fn n1_does_not_blame_n3_for(cut: fn(&mut Cluster)) {
    led_by_n3(10, 1, async move |test| {
        for _ in 0..3 {
            cut_and_heal(test, cut).await;
        }
        let term = test.range_of("k").await?.term;
        test.lead("k", 1).await?;
        sleep(5 * SECOND).await;
        let range = test.range_of("k").await?;
        ensure!(range.leader == 3 && range.term == term + 2, "after term {term}: {range:?}");
        Ok(())
    });
}

#[test]
fn a_node_that_was_cut_off_keeps_no_leader_from_its_peers() {
    n1_does_not_blame_n3_for(|cluster| cluster.isolate(1));
}

#[test]
fn a_link_that_keeps_failing_keeps_no_leader_from_its_other_end() {
    n1_does_not_blame_n3_for(|cluster| cluster.partition(1, 3));
}

/// Lets a node run for only 0.1 s in every 0.7 s, and never returns.
async fn starve(test: &Script, node: u32) -> Result<()> {
    loop {
        test.on(move |cluster| cluster.pause(node)).await;
        sleep(SECOND * 6 / 10).await;
        test.on(move |cluster| cluster.resume(node)).await;
        sleep(SECOND / 10).await;
    }
}

#[test]
fn a_node_without_a_replica_does_not_wait_for_the_redirect_of_a_starved_node() {
    play(layout(8, 4), split_at(&[]), async |test| {
        let replicas = test.nodes_of("k").await?;
        let gateway = (1..=4).find(|node| !replicas.contains(node)).unwrap();
        let check = async {
            sleep(23 * SECOND).await;
            let mut latencies = Vec::new();
            for _ in 0..20 {
                let sent = test.host.now();
                test.send(gateway, Level::Strict, put("k", "v")).await?;
                latencies.push(test.host.now() - sent);
                sleep(SECOND / 8).await;
            }
            ensure!(latencies.iter().all(|took| *took < SECOND / 4), "{latencies:?}");
            Ok(())
        };
        tokio::select! {
            biased;
            result = check => result,
            result = starve(test, replicas[0]) => result,
        }
    });
}

#[test]
fn a_starved_node_loses_its_leaders_and_gets_none_back() {
    led_by_n3(4, 12, async |test| {
        let check = async {
            until_n3_leads(test, 0, 20).await?;
            sleep(3 * SECOND).await;
            is_named(test, "its process").await?;
            write_steadily(test, 17, SECOND * 2 / 3).await
        };
        tokio::select! {
            biased;
            result = check => result,
            result = starve(test, 3) => result,
        }
    });
}

#[test]
fn neither_a_slow_link_nor_equally_slow_disks_move_a_leader() {
    led_by_n3(5, 1, async |test| {
        test.on(|cluster| cluster.delay(3, 2, SECOND / 2)).await;
        write_steadily(test, 15, 3 * SECOND).await?;
        test.on(|cluster| cluster.remove_all_delays()).await;
        for delay in [SECOND / 2, Duration::ZERO] {
            for node in [1, 2, 3] {
                test.on(move |cluster| cluster.slow_disk(node, delay)).await;
            }
            write_steadily(test, 15, 3 * SECOND).await?;
            let problems = health(test).await?.problems.concat();
            ensure!(!problems.contains("slow"), "{problems}");
        }
        Ok(())
    });
}

#[test]
fn a_slow_leader_stays_without_a_fit_voter_and_is_not_slow_without_peers() {
    led_by_n3(6, 1, async |test| {
        for node in [1, 2] {
            test.on(move |cluster| cluster.set_free_space(node, FULL)).await;
        }
        let term = test.range_of("k").await?.term;
        test.on(|cluster| cluster.slow_disk(3, SECOND / 2)).await;
        sleep(20 * SECOND).await;
        ensure!(test.range_of("k").await?.term == term, "the range went to a full node");
        test.on(|cluster| cluster.isolate(3)).await;
        // The reports of the peers expire after 10 s.
        for is_slow in [true, false] {
            sleep(6 * SECOND).await;
            let found = test.host.client.status_of("node-3:7400").await?.health.unwrap_or_default();
            ensure!(found.problems.concat().contains("n3 is slow") == is_slow, "{found:?}");
        }
        Ok(())
    });
}

/// Each node holds only some ranges, so it sees only some leaders of its peers.
#[test]
fn leaders_settle_and_keys_expire_while_one_of_five_nodes_is_down() {
    let tick = Duration::from_millis(10);
    let layout = Layout { tick, near: (tick, tick), ..layout(1, 5) };
    play(layout, wire::CreateKeyspaceRequest { ranges: 25, ..Default::default() }, async |test| {
        let terms = async || -> Result<Vec<u64>> {
            let ranges = test.host.client.admin().ranges(KEYSPACE).await?;
            Ok(ranges.iter().map(|range| range.term).collect())
        };
        let [leader, ..] = test.nodes_of("k").await?;
        test.on(move |cluster| cluster.crash(leader, Crash::Killed)).await;
        sleep(10 * SECOND).await;
        let settled = terms().await?;
        test.strict().with_ttl(SECOND).put("k", "v").await?;
        let mut watch = test.strict().watch_span("k", None::<&str>).await?;
        sleep(8 * SECOND).await;
        let later = terms().await?;
        ensure!(later == settled, "the terms {settled:?} became {later:?}");
        let events = watch.barrier().await?;
        ensure!(matches!(events[..], [Event::Delete { .. }]), "{events:?}");
        Ok(())
    });
}

#[test]
fn ranges_that_wait_for_a_dead_replica_do_not_keep_the_others_from_their_preferred_leaders() {
    let tick = Duration::from_millis(10);
    let (near, replace_after) = ((tick, tick), 10 * SECOND);
    let layout = Layout { tick, near, rebalance: true, replace_after, ..layout(1, 5) };
    play(layout, wire::CreateKeyspaceRequest { ranges: 25, ..Default::default() }, async |test| {
        let ranges = async || test.host.client.admin().ranges(KEYSPACE).await;
        let is_on_n5 = |range: &wire::RangeStatus| range.replicas.iter().any(|it| it.node == 5);
        let prefers_n4 = |range: &wire::RangeStatus| range.replicas[0].node == 4;
        test.on(|cluster| cluster.crash(5, Crash::Killed)).await;
        while ranges().await?.iter().any(|range| is_on_n5(range) && range.replicas.len() < 4) {
            sleep(SECOND).await;
        }
        test.on(|cluster| cluster.terminate(4)).await;
        test.until("n4 has stopped", |cluster| !cluster.is_up(4)).await?;
        let mut healthy = ranges().await?;
        healthy.retain(|range| prefers_n4(range) && !is_on_n5(range) && range.leader != 4);
        ensure!(!healthy.is_empty(), "n4 has lost no healthy range");
        test.on(|cluster| cluster.restart(4)).await;
        sleep(15 * SECOND).await;
        let mut stuck = ranges().await?;
        stuck.retain(|range| prefers_n4(range) && !is_on_n5(range) && range.leader != 4);
        ensure!(stuck.is_empty(), "{stuck:?}");
        Ok(())
    });
}
