//! Strict requests at a follower whose leader is in another region.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::try_join;
use latitude_client::{Level, NodeId, RangeId, Reason, ReceiptDetail, Role, Transaction, wire};
use latitude_sim::workload::{KEYSPACE, Workload};
use latitude_sim::{ClientHost, Cluster, Layout};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep};

use super::script::{
    POLL_INTERVAL, SECOND, Script, command, get, layout, play, put, regions, split_at,
};
use crate::common::WITHIN;

const AP: u32 = 1;
const EU: u32 = 2;
const US: u32 = 3;
/// The time for syncs, and for messages within a region.
const MARGIN: Duration = ms(35);

const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

/// A keyspace with a voter in each region, and its leaders in us.
fn led_from_us(splits: &[&'static str]) -> wire::CreateKeyspaceRequest {
    let voter = |region: &str| wire::RegionReplicas { region: region.into(), replicas: 1 };
    wire::CreateKeyspaceRequest {
        place: ["us", "eu", "ap"].map(voter).to_vec(),
        ..split_at(splits)
    }
}

/// Runs a program in a node's region, with a new client whose seed is that node.
async fn near(
    script: &Script,
    node: u32,
    program: impl AsyncFnOnce(ClientHost) -> Result<()> + 'static,
) -> Result<()> {
    let start = move |cluster: &mut Cluster| {
        let region = cluster.layout().regions[node as usize - 1].clone();
        cluster.start_client_in(region, WITHIN, move |mut host| async move {
            host.restart_client(Some(node - 1));
            program(host).await
        })
    };
    let client = script.on(start).await;
    while !client.is_ready() {
        sleep(POLL_INTERVAL).await;
    }
    client.take().context("the client has no result")?.with_context(|| format!("near n{node}"))
}

async fn set_one_way(script: &Script, a: u32, b: u32, latency: Duration) {
    script.on(move |cluster| cluster.set_latency(a, b, (latency, latency))).await;
}

/// The median time of three calls. Each gets another key that starts with `prefix`.
async fn median<T>(
    prefix: &str,
    call: impl AsyncFn(String) -> latitude_client::Result<T>,
) -> Result<Duration> {
    let mut times = Vec::new();
    for number in 0..3 {
        let sent = Instant::now();
        call(format!("{prefix}{number}")).await?;
        times.push(sent.elapsed());
    }
    times.sort();
    Ok(times[1])
}

fn served_by(reply: &wire::Reply) -> u32 {
    reply.receipt.as_ref().map_or(0, |receipt| receipt.node)
}

fn has_value(reply: &wire::Reply) -> bool {
    matches!(&reply.result, Some(wire::reply::Result::Get(got)) if got.value.is_some())
}

async fn check_latencies(host: ClientHost, node: u32, limit: Duration) -> Result<()> {
    let strict = host.client.keyspace(KEYSPACE).with_receipt(ReceiptDetail::Full);
    let sent = Instant::now();
    let written = strict.put("a", "v").await?.receipt.context("no receipt")?;
    let first = sent.elapsed();
    let read = strict.get("a").await?.receipt.context("no receipt")?;
    let role = if node == US { Role::Leader } else { Role::Follower };
    for receipt in [&written, &read] {
        ensure!((receipt.node, receipt.role) == (NodeId(node), Some(role)), "{receipt}");
    }
    ensure!(node == US || written.durable_on == [NodeId(node), NodeId(US)], "{written:?}");

    // The other SDKs leave the routing to their node.
    let send = host.connect(node)?;
    let (cas, lock) = (format!("cas{node}"), format!("lock{node}"));
    let transact = async |key: String| strict.transact(Transaction::new().put(key, "v")).await;
    let times = [
        ("first request", first),
        ("get", median("k", async |key| strict.get(key).await).await?),
        ("put", median("k", async |key| strict.put(key, "v").await).await?),
        ("cas", median(&cas, async |key| strict.put_if_absent(key, "v").await).await?),
        ("transaction", median("k", transact).await?),
        ("lock", median(&lock, async |key| strict.try_lock(key, WITHIN).await).await?),
        ("get many", median("", async |_| strict.get_many(["a", "x"]).await).await?),
        ("raw put", median("", async |_| send(command(Level::Strict, put("x", "v"))).await).await?),
        ("raw get", median("", async |_| send(command(Level::Strict, get("x"))).await).await?),
    ];
    ensure!(times.iter().all(|(_, took)| took.abs_diff(limit) <= MARGIN), "{times:?}");
    Ok(())
}

#[test]
fn a_strict_request_takes_one_round_trip_to_the_nearest_region() {
    let layout =
        Layout { near: (ms(1), ms(1)), far: (ms(110), ms(110)), ..Layout::three_regions(1) };
    let keyspace = wire::CreateKeyspaceRequest { log_only: true, ..led_from_us(&["m"]) };
    play(layout, keyspace, async |script| {
        set_one_way(script, EU, US, ms(40)).await;
        set_one_way(script, AP, US, ms(80)).await;
        for key in ["a", "x"] {
            sleep(SECOND).await;
            script.strict().put(key, "v").await?;
        }
        for (node, limit) in [(EU, ms(80)), (US, ms(80)), (AP, ms(160))] {
            near(script, node, async move |host| {
                Box::pin(check_latencies(host, node, limit)).await
            })
            .await?;
        }
        Ok(())
    });
}

#[test]
fn a_read_of_the_sessions_causal_write_takes_one_round_trip() {
    let layout = Layout { near: (ms(1), ms(1)), far: (ms(80), ms(80)), ..Layout::three_regions(1) };
    play(layout, led_from_us(&[]), async |script| {
        near(script, AP, async |host| {
            let send = host.connect(AP)?;
            send(command(Level::Strict, put("k", "v"))).await?;
            for (level, key, has_session) in [
                (Level::Strict, "a", true),
                (Level::Sequential, "b", true),
                (Level::Strict, "c", false),
            ] {
                sleep(SECOND).await;
                let token = send(command(Level::Causal, put(key, "v"))).await?.token;
                let token = if has_session { token } else { Default::default() };
                let sent = Instant::now();
                let got = send(wire::Command { token, ..command(level, get(key)) }).await?;
                assert_eq!((served_by(&got), has_value(&got)), (AP, true), "{level}");
                assert!(sent.elapsed() < ms(160) + MARGIN, "{level}: {:?}", sent.elapsed());
            }
            Ok(())
        })
        .await
    });
}

/// The follower stops waiting for the fold, and must not serve the read without the write.
#[test]
fn a_follower_serves_no_strict_read_before_the_fold_of_its_session() {
    play(regions(3), led_from_us(&[]), async |script| {
        script.on(|cluster| cluster.isolate(EU)).await;
        let token = script.send(EU, Level::Causal, put("k", "v")).await?.token;
        let got =
            script.host.send(AP, wire::Command { token, ..command(Level::Strict, get("k")) }).await;
        assert_eq!(got.map_err(|error| error.reason), Err(Reason::NotFolded));
        Ok(())
    });
}

#[test]
fn in_one_region_only_the_leader_replies_to_strict_requests() {
    play(layout(2, 3), split_at(&[]), async |script| {
        let [leader, follower, _] = script.nodes_of("k").await?;
        for operation in [put("k", "v"), get("k")] {
            assert_eq!(served_by(&script.send(follower, Level::Strict, operation).await?), leader);
        }
        Ok(())
    });
}

#[test]
fn a_follower_leaves_the_harder_requests_to_its_leader() {
    play(regions(3), led_from_us(&[]), async |script| {
        near(script, AP, async |host| {
            let (send, strict) = (host.connect(AP)?, |operation| command(Level::Strict, operation));
            send(strict(put("k", "v"))).await?;
            assert_eq!(served_by(&send(strict(get("k"))).await?), AP);

            let acked = send(wire::Command { ack_replicas: 3, ..strict(put("k", "v")) }).await?;
            assert_eq!(served_by(&acked), US, "a write with ack_replicas");

            send(wire::Command { ttl_ms: Some(1), ..strict(put("due", "v")) }).await?;
            assert!(!has_value(&send(strict(get("due"))).await?), "a due key");

            for (len, node) in [(15 << 10, AP), (17 << 10, US)] {
                let written = host.client.keyspace(KEYSPACE).put("k", vec![0; len]).await?;
                assert_eq!(
                    written.receipt.context("no receipt")?.node,
                    NodeId(node),
                    "{len} bytes"
                );
            }
            Ok(())
        })
        .await?;
        script.on(|cluster| cluster.delay(US, AP, ms(400))).await;
        let late = script.send(AP, Level::Strict, get("k")).await?;
        assert_eq!((served_by(&late), has_value(&late)), (US, true), "a lagging follower");
        Ok(())
    });
}

/// The new leader may write below the timestamp in that reply, because the follower's vote did not carry it.
#[test]
fn a_follower_that_votes_while_the_reply_travels_discards_it() {
    let layout = Layout { far: (ms(100), ms(100)), ..regions(4) };
    play(layout, led_from_us(&[]), async |script| {
        let range = RangeId(script.range_of("k").await?.range_id);
        set_one_way(script, EU, US, ms(5)).await;
        set_one_way(script, EU, AP, ms(5)).await;
        script.on(|cluster| cluster.delay(US, AP, ms(300))).await;
        // By then, the follower has measured the delay, and refreshes no closed timestamp.
        let start = script.host.now() + 11 * SECOND;
        // The read reaches the leader after 100 ms, and the reply takes 400 ms.
        let read = near(script, AP, async move |host| {
            sleep(start - SECOND - host.now()).await;
            let send = host.connect(AP)?;
            assert_eq!(served_by(&send(command(Level::Strict, get("k"))).await?), AP);
            sleep(start - host.now()).await;
            assert_ne!(served_by(&send(command(Level::Strict, get("k"))).await?), AP);
            Ok(())
        });
        let transfer = near(script, US, async move |host| {
            sleep(start + ms(120) - host.now()).await;
            Ok(host.client.admin().transfer_leader(range, NodeId(EU)).await?)
        });
        try_join!(read, transfer).map(drop)
    });
}

/// Transfers leaders and splits ranges. Moves one replica, if a node has none.
async fn change_ranges(host: ClientHost) -> Result<()> {
    let admin = host.client.admin();
    for key in ["k001", "k002", "k003"] {
        let range = admin.ranges(KEYSPACE).await?.swap_remove(0);
        let nodes: Vec<_> = range.replicas.iter().map(|replica| replica.node).collect();
        let id = RangeId(range.range_id);
        let follower = nodes.iter().find(|node| **node != range.leader).context("no follower")?;
        while admin.transfer_leader(id, NodeId(*follower)).await.is_err() {
            sleep(ms(100)).await;
        }
        sleep(SECOND).await;
        // Nodes 1 and 4 are in the same region.
        let (from, to) = if nodes.contains(&1) { (1, 4) } else { (4, 1) };
        if key == "k001" && !nodes.contains(&to) {
            let moved = admin.move_replica(id, NodeId(from), NodeId(to), WITHIN).await?;
            ensure!(moved.done, "{}", moved.waits_for);
        }
        admin.split_range(KEYSPACE, key).await?;
        sleep(2 * SECOND).await;
    }
    Ok(())
}

/// Runs strict clients while ranges change. The messages to one node after another are delayed. If that node leads,
/// its followers apply entries long before it has their acknowledgements.
fn check_history(seed: u64, on_all_nodes: bool) {
    let mut cluster = Cluster::new(Layout { nodes: 5, ..Layout::coarse(seed) });
    cluster.init().unwrap();
    let workload = Workload {
        clients: 6,
        keys: 4,
        ranges: 1,
        on_all_nodes,
        strict: 8,
        chases: 6,
        pause_ms: (1, 60),
        ..Workload::default()
    };
    workload.prepare(&mut cluster).unwrap();
    let running = workload.start(&mut cluster);
    let changes = cluster.start_client(WITHIN, change_ranges);
    let mut random = SmallRng::seed_from_u64(seed);
    while !changes.is_ready() {
        assert!(cluster.now() < 2 * WITHIN, "the changes do not end");
        let slow: u32 = random.random_range(1..=5);
        for node in (1..=5).filter(|node| *node != slow) {
            cluster.delay(node, slow, ms(random.random_range(0..200)));
        }
        cluster.run_for(ms(700)).unwrap();
        cluster.remove_all_delays();
    }
    changes.take().unwrap().unwrap();
    let by_followers = running.by_followers();
    let summary = running.finish(&mut cluster, Duration::ZERO).unwrap().judge().unwrap();
    assert_eq!(cluster.failures(), []);
    assert!(by_followers.iter().all(|count| *count >= 10), "{by_followers:?} in {summary:?}");
}

#[test]
fn three_voters_stay_linearizable_through_transfers_moves_and_splits() {
    check_history(5, false);
}

#[test]
fn five_voters_stay_linearizable_through_transfers_and_splits() {
    check_history(6, true);
}
