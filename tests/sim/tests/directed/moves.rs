//! Replicas that move to other nodes, while clients read and write at every level and nodes fail.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, ensure};
use latitude_client::{NodeId, RangeId, Reason};
use latitude_sim::cluster::Crash;
use latitude_sim::workload::{KEYSPACE, Workload};
use latitude_sim::{ClientHost, Cluster, Layout};
use rand::RngExt;
use tokio::time::sleep;

use crate::common::run_near;

/// How long a move may take, faults included.
const WITHIN: Duration = Duration::from_secs(120);

/// The period of the faults, in half seconds.
const ROUND: u32 = 16;

/// Moves a replica of some range to a node that has none, this many times.
async fn move_some(mut host: ClientHost, nodes: u32, times: usize) -> Result<usize> {
    let admin = host.client.admin();
    let mut moved = 0;
    while moved < times {
        let Ok(ranges) = admin.ranges(KEYSPACE).await else {
            sleep(Duration::from_millis(100)).await;
            continue;
        };
        let range = &ranges[host.random.random_range(0..ranges.len())];
        let has: Vec<_> = range.replicas.iter().map(|replica| replica.node).collect();
        let free: Vec<_> = (1..=nodes).filter(|node| !has.contains(node)).collect();
        let from = NodeId(has[host.random.random_range(0..has.len())]);
        let to = NodeId(free[host.random.random_range(0..free.len())]);
        let range = RangeId(range.range_id);
        host.log(&format!("{range}: from {from} to {to}"));
        loop {
            match admin.move_replica(range, from, to, WITHIN).await {
                Ok(reply) => {
                    ensure!(reply.done, "{range} from {from} to {to}: {}", reply.waits_for);
                    moved += 1;
                    break;
                }
                // The list of ranges was stale.
                Err(error) if error.reason == Reason::ArgumentInvalid => break,
                Err(error) if error.is_retryable() || error.may_have_applied() => {
                    sleep(Duration::from_millis(200)).await;
                }
                Err(error) => return Err(error.into()),
            }
        }
        host.log(&format!("{range}: moved to {to}"));
    }
    Ok(moved)
}

fn workload() -> Workload {
    Workload {
        clients: 6,
        strict: 3,
        local: 7,
        typed: 4,
        deletes: 1,
        chases: 3,
        ..Workload::default()
    }
}

/// Moves this many replicas, one after the other, and calls `inject` every half second. Returns a summary.
fn run(seed: u64, nodes: u32, times: usize, mut inject: impl FnMut(&mut Cluster, u32)) -> String {
    let tick = Duration::from_millis(10);
    let layout = Layout { nodes, tick, near: (tick, 2 * tick), ..Layout::three_regions(seed) };
    let mut cluster = Cluster::new(layout);
    cluster.init().unwrap();
    workload().prepare(&mut cluster).unwrap();
    cluster.run_for(Duration::from_secs(5)).unwrap();
    let running = workload().start(&mut cluster);
    let moves = cluster.start_client(WITHIN, |host| move_some(host, nodes, times));
    let deadline = cluster.now() + WITHIN * times as u32;
    let mut round = 0;
    // Continue to the end of a round, when no node is down.
    while !moves.is_ready() || round % ROUND != ROUND - 1 {
        assert!(cluster.now() < deadline, "seed {seed}: the moves do not end");
        cluster.run_for(Duration::from_millis(500)).unwrap();
        round += 1;
        inject(&mut cluster, round);
    }
    assert_eq!(moves.take().unwrap().unwrap(), times);
    cluster.run_for(Duration::from_secs(5)).unwrap();
    let seen = running.finish(&mut cluster, Duration::ZERO).unwrap();
    assert_eq!(cluster.replicas_differ(), None);
    let summary = seen.judge().unwrap();
    format!("seed {seed}: {times} moves in {:?}, {summary:?}", cluster.now())
}

#[test]
fn replicas_move_while_clients_go_on() {
    for seed in seeds(61, 2) {
        println!("{}", run(seed, 5, 6, |_, _| {}));
    }
}

/// Each node in turn loses power, and is later cut off.
#[test]
fn moves_go_on_after_crashes_and_partitions() {
    for seed in seeds(71, 3) {
        let summary = run(seed, 5, 5, |cluster, round| {
            let node = (seed as u32 + round / ROUND) % 5 + 1;
            match round % ROUND {
                2 => cluster.crash(node, Crash::PowerLost),
                8 => cluster.restart(node),
                10 => cluster.isolate(node),
                15 => cluster.heal(),
                _ => {}
            }
        });
        println!("{summary}");
    }
}

/// How many replicas each node has, of all ranges but the meta range.
async fn replicas_by_node(host: &ClientHost) -> Result<BTreeMap<u32, usize>> {
    let mut counts = BTreeMap::new();
    for range in host.client.admin().ranges("").await? {
        for replica in range.replicas.iter().filter(|_| range.keyspace != "(meta)") {
            *counts.entry(replica.node).or_default() += 1;
        }
    }
    Ok(counts)
}

/// Keyspaces are created while two nodes are down. When the nodes are back, they take their share of the
/// replicas, and clients notice nothing.
#[test]
fn returning_nodes_get_their_share_of_replicas_automatically() {
    let mut cluster = Cluster::new(Layout { nodes: 5, rebalance: true, ..Layout::coarse(81) });
    cluster.init().unwrap();
    cluster.run_for(Duration::from_secs(5)).unwrap();
    for node in [4, 5] {
        cluster.crash(node, Crash::PowerLost);
    }
    cluster.run_for(Duration::from_secs(10)).unwrap();
    workload().prepare(&mut cluster).unwrap();
    let count = |cluster: &mut Cluster| {
        run_near(cluster, 1, |host| async move { replicas_by_node(&host).await })
    };
    let before = count(&mut cluster);
    let running = workload().start(&mut cluster);
    for node in [4, 5] {
        cluster.restart(node);
    }
    // Nodes 1 and 4 share a region, and so do 2 and 5.
    let is_even = |counts: &BTreeMap<u32, usize>| {
        let of = |node| counts.get(&node).copied().unwrap_or(0);
        of(1).abs_diff(of(4)) <= 2 && of(2).abs_diff(of(5)) <= 2
    };
    assert!(!is_even(&before), "{before:?}");
    let deadline = cluster.now() + WITHIN;
    loop {
        let counts = count(&mut cluster);
        if is_even(&counts) {
            println!("from {before:?} to {counts:?}");
            break;
        }
        assert!(cluster.now() < deadline, "the new nodes do not get their share: {counts:?}");
        cluster.run_for(Duration::from_secs(2)).unwrap();
    }
    cluster.run_for(Duration::from_secs(5)).unwrap();
    let seen = running.finish(&mut cluster, Duration::ZERO).unwrap();
    assert_eq!(cluster.replicas_differ(), None);
    println!("{:?} after {:?}", seen.judge().unwrap(), cluster.now());
}

/// The seeds to run. `LATITUDE_MOVE_SEEDS` overrides their number.
fn seeds(first: u64, count: u64) -> impl Iterator<Item = u64> {
    let count_override =
        std::env::var("LATITUDE_MOVE_SEEDS").ok().and_then(|count| count.parse().ok());
    first..first + count_override.unwrap_or(count)
}
