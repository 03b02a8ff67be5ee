//! The choice between the direct path and a relay.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use latitude_client::wire::{self, CreateKeyspaceRequest};
use latitude_client::{Level, NodeId, RangeId};
use latitude_node::Detours;
use latitude_rpc::pb::peer::Class;
use latitude_sim::cluster::Crash;
use latitude_sim::workload::KEYSPACE;
use latitude_sim::{Cluster, Layout};
use tokio::time::sleep;

use super::script::{self, SECOND, Script, get, play, put, split_at};

/// A detour works within this time.
const MASKED: Duration = Duration::from_secs(6);
const TRIANGLE: [&str; 3] = ["ap", "eu", "us"];
/// n4 is beside n1, and so the first relay of its links.
const SQUARE: [&str; 4] = ["ap", "eu", "us", "ap"];

/// One node for each entry of `regions`.
fn layout(regions: &[&str]) -> Layout {
    let mut layout = script::layout(1, regions.len() as u32).with_detours(Detours::Any);
    layout.regions = regions.iter().map(ToString::to_string).collect();
    layout.limits.leaders_kept_awake = 16;
    Layout { distinct_zones: true, ..layout }
}

/// The health events of a node, the oldest first.
async fn events_of(test: &Script, node: u32) -> Result<Vec<String>> {
    let request = wire::ListEventsRequest { kinds: vec!["health".into()], ..Default::default() };
    let mut reply = test.host.client_of(node).admin().events(request).await?;
    ensure!(reply.missing.iter().all(|missing| missing.node != node), "{reply:?}");
    reply.events.retain(|event| event.node == node);
    reply.events.sort_by_key(|event| event.unix_ms);
    Ok(reply.events.into_iter().map(|event| event.message).collect())
}

/// Those about its switches of the path to a peer.
async fn switches(test: &Script, node: u32, peer: u32) -> Result<Vec<String>> {
    let subjects = [format!("the link to n{peer} "), format!("the detour to n{peer} ")];
    let mut events = events_of(test, node).await?;
    events.retain(|event| subjects.iter().any(|subject| event.starts_with(subject)));
    Ok(events)
}

async fn drop_keyspace(test: &Script, name: &str) -> Result<()> {
    let admin = test.host.client_of(5).admin();
    for range in admin.ranges(name).await? {
        test.on(move |cluster| cluster.range_dropped(RangeId(range.range_id))).await;
    }
    Ok(admin.drop_keyspace(name).await.map(drop)?)
}

/// Checks the relay from n1 to a peer.
async fn expect_relay(test: &Script, peer: u32, relay: Option<u32>) -> Result<()> {
    let events = switches(test, 1, peer).await?;
    let named = events.last().and_then(|event| event.split_once("; n")?.1[..1].parse().ok());
    ensure!(named == relay, "expected {relay:?} at {:?}: {events:?}", test.host.now());
    Ok(())
}

async fn metric(test: &Script, node: u32, series: &str) -> Result<f64> {
    let text = test.host.client_of(node).admin().diagnose(NodeId(node)).await?.metrics;
    text.lines()
        .find_map(|line| line.strip_prefix(series)?.trim().parse().ok())
        .context("no series")
}

async fn after(test: &Script, fault: impl FnOnce(&mut Cluster) + 'static) {
    test.on(fault).await;
    sleep(MASKED).await;
}

/// Checks that no strict request at a node fails for some time.
async fn serves(test: &Script, node: u32, time: Duration) -> Result<()> {
    let until = test.host.now() + time;
    while test.host.now() < until {
        for operation in [put("k", "v"), get("k")] {
            let reply = test.send(node, Level::Strict, operation).await;
            reply.with_context(|| format!("at n{node}, {:?}", test.host.now()))?;
        }
    }
    Ok(())
}

/// The time until n1 accepts a strict write.
async fn outage(test: &Script) -> Duration {
    let began = test.host.now();
    let writes = (0..100u32).map(|attempt| {
        Box::pin(async move {
            sleep(attempt * SECOND / 10).await;
            test.send(1, Level::Strict, put("k", "v")).await
        })
    });
    drop(futures::future::select_ok(writes).await.expect("a write succeeds within 10 s"));
    test.host.now() - began
}

#[test]
fn a_detour_survives_restarts_and_its_return_fails_no_request() {
    play(layout(&TRIANGLE), split_at(&[]), async |test| {
        after(test, |cluster| cluster.partition(1, 2)).await;
        for node in [1, 3] {
            test.lead("k", 2).await?;
            test.on(move |cluster| cluster.crash(node, Crash::Killed)).await;
            sleep(SECOND).await;
            after(test, move |cluster| cluster.restart(node)).await;
            expect_relay(test, 2, Some(3)).await?;
            serves(test, 1, SECOND).await?;
        }
        test.lead("k", 2).await?;
        let round_trip = "latitude_round_trip_seconds{peer=\"2\"}";
        ensure!(metric(test, 1, round_trip).await? > 0.15);
        let warnings = test.host.client.status_of("node-1:7400").await?.warnings;
        ensure!(!warnings.concat().contains("--round-trip-max"), "{warnings:?}");

        test.on(Cluster::heal).await;
        serves(test, 1, 8 * SECOND).await?;
        ensure!(metric(test, 1, "latitude_detours").await? == 1.0);
        serves(test, 1, 9 * SECOND).await?;
        ensure!(metric(test, 1, round_trip).await? < 0.1);
        expect_relay(test, 2, None).await
    });
}

#[test]
fn a_status_in_flight_blames_only_the_relay_that_stalls_after_the_heal() {
    play(layout(&TRIANGLE), split_at(&[]), async |test| {
        after(test, |cluster| cluster.partition(1, 2)).await;
        after(test, Cluster::heal).await;
        expect_relay(test, 2, Some(3)).await?;
        test.on(|cluster| cluster.pause(3)).await;
        let health = test.host.client.status_of("node-1:7400").await?.health.unwrap_or_default();
        test.on(|cluster| cluster.resume(3)).await;
        ensure!(health.silent_nodes == [3], "{health:?}");
        Ok(())
    });
}

#[test]
fn a_relay_in_the_region_of_an_end_comes_first_and_another_replaces_it() {
    play(layout(&["ap", "eu", "us", "ap", "eu"]), split_at(&[]), async |test| {
        after(test, |cluster| cluster.add_firewall(5, 2)).await;
        after(test, |cluster| cluster.partition(1, 2)).await;
        expect_relay(test, 2, Some(4)).await?;
        after(test, |cluster| cluster.crash(4, Crash::PowerLost)).await;
        expect_relay(test, 2, Some(3)).await
    });
}

/// Leaves the link n1-n3 with a detour through n4, although its probes pass.
async fn break_and_heal(test: &Script) -> Result<()> {
    after(test, |cluster| cluster.partition(1, 3)).await;
    test.on(Cluster::heal).await;
    sleep(2 * SECOND).await;
    expect_relay(test, 3, Some(4)).await
}

#[test]
fn a_link_that_has_just_healed_carries_the_tunnels_of_another() {
    play(layout(&SQUARE), split_at(&[]), async |test| {
        test.lead("k", 2).await?;
        break_and_heal(test).await?;
        // Only n3 reaches both ends. n1 needs the healed link as the first leg, and n2 as the second.
        test.on(|cluster| [1, 4].into_iter().for_each(|node| cluster.partition(node, 2))).await;
        sleep(MASKED - 2 * SECOND).await;
        serves(test, 1, SECOND).await?;
        expect_relay(test, 2, Some(3)).await?;
        let back = switches(test, 2, 1).await?;
        ensure!(back == ["the link to n1 is broken; n3 carries its traffic"], "{back:?}");

        // The tunnels outlast the earlier detour.
        serves(test, 1, MASKED).await?;
        expect_relay(test, 3, None).await?;
        ensure!(switches(test, 1, 2).await?.len() == 1);
        Ok(())
    });
}

#[test]
fn a_node_that_dies_beside_a_flapping_link_causes_no_switch() {
    play(layout(&SQUARE), split_at(&[]), async |test| {
        test.lead("k", 3).await?;
        break_and_heal(test).await?;
        for crash in [Crash::Killed, Crash::PowerLost] {
            test.on(move |cluster| cluster.crash(2, crash)).await;
            for _ in 0..2 {
                serves(test, 1, 2 * SECOND).await?;
                test.on(|cluster| cluster.partition(1, 3)).await;
                serves(test, 1, 2 * SECOND).await?;
                test.on(Cluster::heal).await;
            }
            test.on(|cluster| cluster.restart(2)).await;
            sleep(3 * SECOND).await;
        }
        let count = metric(test, 1, "latitude_path_switches_total").await?;
        ensure!(count == 1.0, "{:?}", events_of(test, 1).await);
        Ok(())
    });
}

#[test]
fn failover_is_as_fast_as_without_detours_even_if_the_relay_dies_just_after_the_heal() {
    for (crash, was_cut) in
        [(Crash::PowerLost, false), (Crash::PowerLost, true), (Crash::Killed, true)]
    {
        let [without, with] = [Detours::Off, Detours::Any].map(|detours| {
            let took = Rc::new(Cell::new(Duration::ZERO));
            let result = Rc::clone(&took);
            play(layout(&TRIANGLE).with_detours(detours), split_at(&[]), async move |test| {
                if was_cut {
                    after(test, |cluster| cluster.partition(1, 3)).await;
                    test.on(Cluster::heal).await;
                    sleep(3 * SECOND).await;
                }
                let crash_at = test.host.now() + 2 * SECOND;
                serves(test, 1, SECOND).await?;
                ensure!(test.range_of("k").await?.leader == 2);
                sleep(crash_at.saturating_sub(test.host.now())).await;
                test.on(move |cluster| cluster.crash(2, crash)).await;
                result.set(outage(test).await);
                Ok(())
            });
            took.get()
        });
        println!("{crash:?}, after a cut: {was_cut}: {with:?} with detours, {without:?} without");
        // A suspicion may just miss a round of pings.
        assert!(with <= without + SECOND * 3 / 10);
    }
}

#[test]
fn an_election_needs_no_new_connection_if_the_relay_dies_just_after_the_heal() {
    play(layout(&TRIANGLE), split_at(&[]), async |test| {
        test.lead("k", 2).await?;
        after(test, |cluster| cluster.partition(1, 3)).await;
        after(test, Cluster::heal).await;
        expect_relay(test, 3, Some(2)).await?;
        after(test, |cluster| {
            cluster.block_new_connections(1, 3);
            cluster.block_new_connections(3, 1);
            cluster.crash(2, Crash::Killed);
        })
        .await;
        test.send(1, Level::Strict, get("k")).await?;
        test.on(Cluster::remove_firewalls).await;
        Ok(())
    });
}

#[test]
fn a_flapping_link_switches_at_most_twice_a_minute() {
    for (down, up) in [(3 * SECOND, 3 * SECOND), (SECOND * 3 / 2, SECOND)] {
        play(layout(&TRIANGLE), split_at(&[]), async move |test| {
            test.lead("k", 2).await?;
            let until = test.host.now() + 60 * SECOND;
            let flap = async {
                while test.host.now() < until {
                    test.on(|cluster| cluster.partition(1, 2)).await;
                    sleep(down).await;
                    test.on(Cluster::heal).await;
                    sleep(up).await;
                }
            };
            let mut longest = Duration::ZERO;
            let write = async {
                while test.host.now() < until {
                    longest = longest.max(outage(test).await);
                    sleep(SECOND).await;
                }
            };
            futures::future::join(flap, write).await;
            let events = switches(test, 1, 2).await?;
            ensure!(events.len() <= 2 && longest < MASKED, "{down:?}: {longest:?}, {events:?}");
            Ok(())
        });
    }
}

#[test]
fn outages_that_are_shorter_than_a_search_get_a_detour_when_they_repeat() {
    let far = (SECOND / 10, SECOND / 10);
    play(Layout { far, ..layout(&TRIANGLE) }, split_at(&[]), async |test| {
        for relay in [None, Some(3)] {
            test.on(|cluster| cluster.hold(1, 2)).await;
            sleep(2 * SECOND).await;
            test.on(Cluster::release_all).await;
            sleep(2 * SECOND).await;
            expect_relay(test, 2, relay).await?;
        }
        Ok(())
    });
}

#[test]
fn connections_that_a_short_cut_has_stalled_are_replaced_without_a_detour() {
    play(layout(&TRIANGLE), split_at(&[]), async |test| {
        test.lead("k", 2).await?;
        serves(test, 1, SECOND).await?;
        test.on(|cluster| cluster.partition(1, 2)).await;
        // The simulated network retransmits nothing, so these requests stall their connections for good.
        let lost = [put("k", "v"), get("k")].map(|request| test.send(1, Level::Strict, request));
        let heal = async {
            sleep(SECOND / 2).await;
            test.on(Cluster::heal).await;
            outage(test).await
        };
        let (_, took) = futures::future::join(futures::future::join_all(lost), heal).await;
        ensure!(took < 2 * SECOND, "the lanes waited for their timeout: {took:?}");
        ensure!(metric(test, 1, "latitude_path_switches_total").await? == 0.0);
        Ok(())
    });
}

#[test]
fn a_node_that_pauses_restarts_or_is_slow_causes_no_switch() {
    play(layout(&TRIANGLE), split_at(&[]), async |test| {
        for length in [300, 1_100, 1_400, 3_000].map(Duration::from_millis) {
            let steps: [fn(&mut Cluster); 4] = [
                |cluster| cluster.crash(2, Crash::Killed),
                |cluster| cluster.restart(2),
                |cluster| cluster.pause(2),
                |cluster| cluster.resume(2),
            ];
            for (step, wait) in steps.into_iter().zip([length, 3 * SECOND].repeat(2)) {
                test.on(step).await;
                sleep(wait).await;
            }
            // A paused node's clock stands still.
            test.on(|cluster| cluster.reset_clock(2)).await;
        }
        after(test, |cluster| cluster.slow_disk(2, 2 * SECOND)).await;
        after(test, |cluster| cluster.slow_disk(2, Duration::ZERO)).await;
        // Queues delay all replies to n1. Only a fresh connection shows that the link works.
        after(test, |cluster| {
            for lane in [Class::Heartbeat, Class::Raft, Class::Stream] {
                cluster.delay_lane(2, 1, lane, 3 * SECOND);
            }
        })
        .await;
        after(test, Cluster::remove_all_delays).await;
        for node in 1..=3 {
            let count = metric(test, node, "latitude_path_switches_total").await?;
            ensure!(count == 0.0, "n{node}: {:?}", switches(test, node, 2).await);
        }
        Ok(())
    });
}

#[test]
fn traffic_stays_out_of_the_regions_that_homes_and_placements_exclude() {
    play(layout(&["eu", "eu", "eu", "us", "ap"]), split_at(&[]), async |test| {
        let admin = test.host.client_of(5).admin();
        after(test, |cluster| (1..=3).for_each(|node| cluster.partition(node, 4))).await;
        expect_relay(test, 4, Some(5)).await?;

        let place = vec![wire::RegionReplicas { region: "eu".into(), replicas: 3 }];
        admin
            .create_keyspace(CreateKeyspaceRequest {
                name: "placed".into(),
                place,
                ..split_at(&[])
            })
            .await?;
        sleep(2 * SECOND).await;
        expect_relay(test, 4, None).await?;
        let warnings = test.host.client.status_of("node-5:7400").await?.warnings.concat();
        ensure!(warnings.contains("plaintext out of ap (keyspace placed) and us"), "{warnings}");
        drop_keyspace(test, "placed").await?;
        sleep(MASKED).await;
        expect_relay(test, 4, Some(5)).await?;

        let survive = wire::Survive::Zone as i32;
        let homes = vec![wire::Home { prefix: "acme/".into(), region: "eu".into(), survive }];
        admin
            .create_keyspace(CreateKeyspaceRequest { name: "homed".into(), homes, ..split_at(&[]) })
            .await?;
        after(test, |cluster| cluster.partition(1, 2)).await;
        expect_relay(test, 4, None).await?;
        let events = events_of(test, 1).await?.concat();
        ensure!(events.contains("to n4: keyspace homed keeps data out of ap"), "{events}");
        expect_relay(test, 2, Some(3)).await?;
        drop_keyspace(test, "homed").await?;
        after(test, |cluster| cluster.partition(1, 3)).await;
        expect_relay(test, 2, None).await
    });
}

#[test]
fn a_range_whose_quorum_needs_the_longest_detour_elects_a_leader_and_serves() {
    check_longest_detour(layout(&["ap", "eu", "us", "sa"]));
}

#[test]
fn a_range_with_leases_also_serves_over_the_longest_detour() {
    check_longest_detour(layout(&["ap", "eu", "us", "sa"]).with_leases());
}

fn check_longest_detour(layout: Layout) {
    play(layout, split_at(&[]), async |test| {
        let voters @ [leader, first, second] = test.nodes_of("k").await?;
        let relay = 10 - voters.iter().sum::<u32>();
        after(test, move |cluster| {
            // Each leg takes all of `--round-trip-max`.
            let one_way = cluster.layout().settings().heartbeat_interval / 4;
            cluster.set_latency(first, relay, (one_way, one_way));
            cluster.set_latency(second, relay, (one_way, one_way));
            cluster.partition(first, second);
            cluster.crash(leader, Crash::PowerLost);
        })
        .await;
        serves(test, first, MASKED).await?;
        // Only heartbeats keep the leader now.
        sleep(MASKED).await;
        serves(test, second, MASKED).await
    });
}

#[test]
fn a_link_that_drops_large_packets_keeps_its_detour() {
    play(layout(&TRIANGLE), split_at(&[]), async |test| {
        test.lead("k", 2).await?;
        test.on(|cluster| cluster.drop_large_packets(1, 2)).await;
        let value: Vec<_> = (0..8_000u32).flat_map(|at| at.wrapping_pow(7).to_be_bytes()).collect();
        test.host.client_of(2).keyspace(KEYSPACE).with_level(Level::Strict).put("k", value).await?;
        sleep(25 * SECOND).await;
        let events = switches(test, 2, 1).await?;
        ensure!(events == ["the link to n1 is broken; n3 carries its traffic"], "{events:?}");
        // n1 has sent no large packet yet.
        expect_relay(test, 2, Some(3)).await
    });
}
