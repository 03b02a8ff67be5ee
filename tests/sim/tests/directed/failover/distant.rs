//! How long a failover takes between the regions of the benchmarks, and the faults that must cause none.

mod successors;

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use latitude_client::{Level, Reason, wire};
use latitude_node::Detours;
use latitude_rpc::pb::peer::Class;
use latitude_sim::cluster::Crash;
use latitude_sim::workload::KEYSPACE;
use latitude_sim::{Cluster, Layout};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;

use crate::directed::script::{SECOND, Script, layout, play, put, split_at};

const MS: Duration = Duration::from_millis(1);
const EU: u32 = 1;
const US: u32 = 2;
const AP: u32 = 3;

/// Raft's own timeouts need about 5 s in this layout.
fn distant() -> Layout {
    let regions = ["eu", "us", "ap"].map(String::from).into();
    Layout { regions, far: (110 * MS, 110 * MS), snapshots: Default::default(), ..layout(1, 3) }
}

/// Runs a script with round trips of 80, 150 and 220 ms, on a range that us leads. Its next voter is eu.
fn play_distant(layout: Layout, script: impl AsyncFnOnce(&Script) -> Result<()> + 'static) {
    play_placed(layout, ["us", "eu", "ap"], 1, script);
}

/// The same with this order of the regions, and this number of ranges.
fn play_placed(
    layout: Layout,
    regions: [&str; 3],
    ranges: u32,
    script: impl AsyncFnOnce(&Script) -> Result<()> + 'static,
) {
    let place = regions.map(|region| wire::RegionReplicas { region: region.into(), replicas: 1 });
    let keyspace = wire::CreateKeyspaceRequest { place: place.into(), ranges, ..split_at(&[]) };
    play(layout, keyspace, async move |test| {
        let client = test.host.name().clone();
        test.on(move |cluster| {
            cluster.set_latency(US, EU, (40 * MS, 40 * MS));
            cluster.set_latency(US, AP, (75 * MS, 75 * MS));
            cluster.place_near_all_nodes(&client);
        })
        .await;
        while test.range_of("k").await?.leader != US {
            sleep(SECOND).await;
        }
        test.send(US, Level::Strict, put("k", "v")).await?;
        sleep(2 * SECOND).await;
        script(test).await
    });
}

/// Injects a fault, and returns the time until eu has served one of ten puts a second.
async fn outage(
    test: &Script,
    value: &'static str,
    fault: impl FnOnce(&mut Cluster) + 'static,
) -> Result<Duration> {
    test.on(fault).await;
    let began = test.host.now();
    let attempt = async |number: u32| {
        sleep(number * 100 * MS).await;
        test.send(EU, Level::Strict, put("k", value)).await
    };
    let mut attempts: FuturesUnordered<_> = (0..100).map(attempt).collect();
    while let Some(result) = attempts.next().await {
        match result {
            Ok(_) => return Ok(test.host.now() - began),
            Err(error) => ensure!(error.reason != Reason::DiskFull, "{error}"),
        }
    }
    bail!("no put succeeds within 10 s")
}

/// Kills the leader behind a proxy, which resets the connections to it.
fn kill(cluster: &mut Cluster) {
    cluster.refuse_connections(EU, US, 80 * MS);
    cluster.refuse_connections(AP, US, 150 * MS);
    cluster.crash(US, Crash::Killed);
}

fn isolate(cluster: &mut Cluster) {
    cluster.isolate(US);
}

/// Resets all connections between two nodes.
fn reset(cluster: &mut Cluster, a: u32, b: u32) {
    let (a, b) = (cluster.host(a), cluster.host(b));
    cluster.reset_hosts(&a, &b);
    cluster.reset_hosts(&b, &a);
}

/// Checks that the range keeps its leadership during the faults, and for 3 s afterwards.
async fn keeps_leader(test: &Script, faults: impl Future<Output = ()>) -> Result<()> {
    let before = test.range_of("k").await?;
    faults.await;
    sleep(3 * SECOND).await;
    test.send(before.leader, Level::Strict, put("k", "v")).await?;
    let after = test.range_of("k").await?;
    ensure!((after.leader, after.term) == (before.leader, before.term), "{before:?}: {after:?}");
    Ok(())
}

#[test]
fn a_dead_leader_costs_a_second_and_a_silent_one_less_than_two() {
    let cases = [
        ("killed", kill as fn(&mut Cluster), 1, 1_150),
        ("large puts", kill, 70 << 10, 1_150),
        ("isolated", isolate, 1, 1_900),
    ];
    let late = Rc::new(RefCell::new(Vec::new()));
    for (name, fault, value_len, limit_ms) in cases {
        let late = Rc::clone(&late);
        play_distant(distant(), async move |test| {
            let before = test.range_of("k").await?;
            let took = outage(test, "v".repeat(value_len).leak(), fault).await?;
            println!("{name}: {took:?}");
            late.borrow_mut().extend((took > limit_ms * MS).then_some((name, took)));
            // A node without a quorum still reports the old leader.
            let after = test.host.client_of(EU).admin().ranges(KEYSPACE).await?.remove(0);
            ensure!((after.leader, after.term) == (EU, before.term + 1), "{name}: {after:?}");
            Ok(())
        });
    }
    assert_eq!(late.take(), []);
}

#[test]
fn a_full_voter_with_the_longest_log_wins_and_hands_over_without_an_error() {
    play_distant(distant(), async |test| {
        test.on(|cluster| cluster.set_free_space(EU, 1 << 20)).await;
        // The other nodes poll for the free space.
        sleep(4 * SECOND).await;
        test.on(|cluster| cluster.delay_lane(US, AP, Class::Raft, 20 * SECOND)).await;
        test.send(US, Level::Strict, put("k", "v")).await?;
        let took = outage(test, "v", kill).await?;
        println!("{took:?}");
        ensure!(took <= 1_950 * MS, "{took:?}");
        ensure!(test.range_of("k").await?.leader == AP);
        Ok(())
    });
}

#[test]
fn with_equal_logs_a_leader_hands_over_to_its_next_voter() {
    play_distant(distant(), async |test| {
        let before = test.range_of("k").await?;
        test.on(|cluster| cluster.set_free_space(US, 1 << 20)).await;
        sleep(5 * SECOND).await;
        let after = test.range_of("k").await?;
        ensure!((after.leader, after.term) == (EU, before.term + 1), "{after:?}");
        Ok(())
    });
}

#[test]
fn a_dead_leader_keeps_its_lease() {
    let layout = distant().with_leases();
    let lease = layout.settings().election_timeout_max;
    play_distant(layout, async move |test| {
        let took = outage(test, "v", kill).await?;
        ensure!(took > lease, "{took:?}");
        Ok(())
    });
}

#[test]
fn resets_and_one_refusing_link_elect_nobody() {
    play_distant(distant(), async |test| {
        for followers in [&[EU][..], &[AP], &[EU, AP]] {
            let resets = move |cluster: &mut Cluster| {
                followers.iter().for_each(|follower| reset(cluster, *follower, US));
            };
            keeps_leader(test, test.on(resets)).await?;
        }
        let refusal = async {
            test.on(|cluster| cluster.refuse_connections(EU, US, 80 * MS)).await;
            test.on(|cluster| reset(cluster, EU, US)).await;
            // The other follower's redial succeeds, so it is no second witness.
            for _ in 0..3 {
                sleep(1_500 * MS).await;
                test.on(|cluster| reset(cluster, AP, US)).await;
            }
        };
        keeps_leader(test, refusal).await
    });
}

#[test]
fn two_refusing_links_among_five_voters_elect_nobody() {
    let place = vec![wire::RegionReplicas { region: "eu".into(), replicas: 5 }];
    play(layout(1, 5), wire::CreateKeyspaceRequest { place, ..split_at(&[]) }, async |test| {
        let leader = test.range_of("k").await?.leader;
        let refusals = test.on(move |cluster| {
            for follower in (1..=5).filter(|node| *node != leader).take(2) {
                cluster.refuse_connections(follower, leader, 10 * MS);
                reset(cluster, follower, leader);
            }
        });
        keeps_leader(test, refusals).await
    });
}

/// The simulated network retransmits nothing, so the test stalls a link for as long as TCP would need.
#[test]
fn a_tenth_of_the_packets_lost_elects_nobody() {
    play_distant(distant(), async |test| {
        let until = test.host.now() + 40 * SECOND;
        let lose_packets = async |follower: u32, round_trip: Duration| {
            let mut random = SmallRng::seed_from_u64(follower.into());
            while test.host.now() < until {
                // A ping and a reply in each direction, four times a second.
                sleep(SECOND / 16).await;
                if random.random_bool(0.1) {
                    let mut timeout = 200 * MS + round_trip;
                    test.on(move |cluster| cluster.hold(follower, US)).await;
                    sleep(timeout).await;
                    while random.random_bool(0.1) {
                        timeout *= 2;
                        sleep(timeout).await;
                    }
                    test.on(move |cluster| cluster.release(follower, US)).await;
                }
            }
        };
        let losses = futures::future::join(lose_packets(EU, 80 * MS), lose_packets(AP, 150 * MS));
        keeps_leader(test, losses.map(drop)).await
    });
}

#[test]
fn a_detour_to_the_leader_causes_no_election_and_allows_an_early_one() {
    play_distant(distant().with_detours(Detours::Any), async |test| {
        let faults = async {
            test.on(|cluster| cluster.partition(EU, US)).await;
            sleep(6 * SECOND).await;
            // This also breaks the tunnel.
            test.on(|cluster| reset(cluster, AP, US)).await;
            sleep(3 * SECOND).await;
        };
        keeps_leader(test, faults).await?;
        test.send(EU, Level::Strict, put("k", "v")).await?;
        let took = outage(test, "v", kill).await?;
        println!("{took:?}");
        ensure!(took <= 2 * SECOND, "{took:?}");
        Ok(())
    });
}
