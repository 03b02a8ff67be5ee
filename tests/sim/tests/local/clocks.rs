//! Incorrect clocks. A node whose wall clock jumps continues by its monotonic clock. A node whose clocks are
//! both wrong accepts no writes, and none of its timestamps wins over the writes of other nodes.

mod lagging_ids;

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use latitude_client::{Level, NodeId, Reason, ReceiptDetail, Session, wire};
use latitude_sim::cluster::Crash;
use latitude_sim::workload::KEYSPACE;
use latitude_sim::{Cluster, Layout};

use crate::common::run_near;
use crate::local::helpers::{KEYS, address_of, cluster, cluster_of, command, new_id, put};

/// How far clocks may differ.
const OFFSET_MAX: Duration = Duration::from_millis(500);

/// After a restart, a node's clock is at its durable bound, seconds ahead, until real time has caught up. The
/// other nodes reject writes whose ids have such a time.
#[test]
fn a_restarted_node_gives_no_client_a_timestamp_from_the_future() {
    let mut cluster = cluster(93);
    for _ in 0..2 {
        cluster.crash(1, Crash::Killed);
        cluster.restart(1);
        run_near(&mut cluster, 1, |host| async move {
            let keyspace = host.client.keyspace(KEYSPACE);
            for round in 0..100 {
                for level in [Level::Causal, Level::Strict] {
                    let keyspace = keyspace.clone().with_level(level);
                    keyspace.put(KEYS[round % KEYS.len()], "v").await?;
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            Ok(())
        });
    }
}

/// Pitfall 22: the other nodes fence the node, so it stops issuing timestamps. A birth from its clock would
/// win for 10 s.
#[test]
fn a_node_whose_clock_is_far_ahead_accepts_no_write_and_its_timestamps_never_win() {
    let mut cluster = cluster(92);
    let skewed_node = 3;
    run_near(&mut cluster, 1, |host| async move {
        let strict = host.client.keyspace(KEYSPACE).with_level(Level::Strict);
        for key in KEYS {
            strict.put(key, "before").await?;
        }
        Ok(())
    });
    cluster.leap(skewed_node, Duration::from_secs(10));
    cluster.run_for(Duration::from_secs(3)).unwrap();
    run_near(&mut cluster, skewed_node, move |host| async move {
        let mut sequence = 0;
        for level in [Level::Causal, Level::Eventual, Level::Strict, Level::Sequential] {
            for key in KEYS {
                // Once with an id of the correct time, and once without an id, so that the node would have to
                // create one.
                for named in [true, false] {
                    sequence += 1;
                    let id = named.then(|| new_id(&host, sequence));
                    let command = command(KEYSPACE, level, put(key, "of the liar"));
                    let command = wire::Command { id, timeout_ms: 500, ..command };
                    let Err(refused) = host.send(skewed_node, command).await else {
                        let nodes =
                            host.client.status_of(&address_of(&host, skewed_node).await?).await?;
                        bail!("{key} is written {level}, with an id: {named}; {nodes:?}");
                    };
                    ensure!(!refused.may_have_applied(), "{level}: {refused}");
                    let is_local = !level.writes_through_log();
                    ensure!(
                        !is_local || refused.reason == Reason::ClockUnsynced,
                        "{level}: {refused}"
                    );
                }
            }
        }
        Ok(())
    });
    // Nodes with correct clocks continue, and their timestamps are accurate.
    run_near(&mut cluster, 1, |host| async move {
        let keyspace = host.client.keyspace(KEYSPACE).with_receipt(ReceiptDetail::Full);
        for (at, key) in KEYS.into_iter().enumerate() {
            let level = [Level::Causal, Level::Strict][at % 2];
            let put = keyspace.clone().with_level(level).put(key, "of the others").await?;
            let receipt = put.receipt.context("the reply has no receipt")?;
            ensure!(receipt.node != NodeId(skewed_node), "{receipt}");
            let time = put.value.time.unix_ms();
            let ahead = Duration::from_millis(time.saturating_sub(host.unix_ms()));
            ensure!(ahead < OFFSET_MAX, "{level}: {ahead:?} ahead");
        }
        Ok(())
    });
    cluster.reset_clock(skewed_node);
    // It stays fenced until real time has passed the timestamps that it issued. Then it catches up.
    cluster.run_for(Duration::from_secs(40)).unwrap();
    for node in 1..=3 {
        run_near(&mut cluster, node, move |host| async move {
            // The strict read comes first: without a session a sequential read may return any old value.
            let keyspace = host.client.keyspace(KEYSPACE).with_session(Session::new());
            for key in KEYS {
                for level in Level::ALL {
                    let got = keyspace.clone().with_level(level).get(key).await?;
                    let got = got.value.context("the written key is missing")?;
                    ensure!(&got.bytes[..] == b"of the others", "{level} at {node}: {got:?}");
                }
            }
            // It also accepts writes again.
            let near = host.client.keyspace(KEYSPACE).with_level(Level::Causal);
            let near = near.with_receipt(ReceiptDetail::Short);
            let put = near.put(format!("{}/{node}", KEYS[0]), "v").await?;
            let receipt = put.receipt.context("the reply has no receipt")?;
            ensure!(receipt.node == NodeId(node), "{receipt}");
            Ok(())
        });
    }
    assert_eq!(cluster.replicas_differ(), None);
}

const HOUR_MS: i64 = 3_600_000;

/// Writes at that node only, at log and local levels, and checks the times.
fn writes_at(cluster: &mut Cluster, node: u32) {
    run_near(cluster, node, move |host| async move {
        let origin = move |level| {
            let keyspace = host.client.keyspace("default").with_level(level);
            keyspace.with_timeout(Duration::from_secs(2)).with_receipt(ReceiptDetail::Full)
        };
        for level in [Level::Causal, Level::Eventual] {
            let put =
                origin(level).put("k", "v").await.context("a node with a correct clock refused")?;
            let receipt = put.receipt.context("the reply has no receipt")?;
            ensure!(receipt.node == NodeId(node), "{receipt}");
        }
        origin(Level::Strict).put("k", "v").await?;
        Ok(())
    });
}

fn restart(cluster: &mut Cluster, nodes: &[u32]) {
    nodes.iter().for_each(|node| cluster.crash(*node, Crash::PowerLost));
    // A node that is alone resumes at its clock's bound, which is up to 3 s ahead at the crash.
    cluster.run_for(Duration::from_secs(2)).unwrap();
    nodes.iter().for_each(|node| cluster.restart(*node));
    cluster.run_for(Duration::from_secs(8)).unwrap();
}

/// A clock that is an hour ahead for five seconds must not make its node unavailable for hours.
#[test]
fn a_wall_clock_that_is_an_hour_ahead_for_a_moment_costs_nothing() {
    let mut cluster = cluster(93);
    cluster.skew(3, HOUR_MS);
    cluster.run_for(Duration::from_secs(5)).unwrap();
    writes_at(&mut cluster, 3);
    cluster.reset_clock(3);
    cluster.run_for(Duration::from_secs(1)).unwrap();
    writes_at(&mut cluster, 3);
    restart(&mut cluster, &[3]);
    writes_at(&mut cluster, 3);
}

#[test]
fn a_node_that_starts_with_a_wrong_clock_reports_it_and_serves_once_it_is_corrected() {
    for wrong in [HOUR_MS, -HOUR_MS] {
        let mut cluster = cluster(94);
        cluster.crash(3, Crash::Killed);
        cluster.skew(3, wrong);
        cluster.restart(3);
        cluster.run_for(Duration::from_secs(5)).unwrap();
        run_near(&mut cluster, 1, |host| async move {
            let put = command(KEYSPACE, Level::Causal, put(KEYS[0], "never"));
            let refused = host.send(3, put).await.map(drop).unwrap_err();
            ensure!(refused.reason == Reason::ClockUnsynced, "{refused}");
            ensure!(refused.message.contains("those of most nodes"), "{refused}");
            let status = host.client.status_of("node-3:7400").await?;
            ensure!(status.not_serving.contains("those of most nodes"), "{status:?}");
            Ok(())
        });
        cluster.reset_clock(3);
        cluster.run_for(Duration::from_secs(5)).unwrap();
        writes_at(&mut cluster, 3);
    }
}

/// Starts n3 with a clock that is an hour ahead.
fn restart_ahead(cluster: &mut Cluster) {
    cluster.crash(3, Crash::Killed);
    cluster.skew(3, HOUR_MS);
    cluster.restart(3);
    cluster.run_for(Duration::from_secs(8)).unwrap();
}

#[test]
fn a_node_that_knows_its_clock_is_wrong_does_not_use_it_when_it_is_cut_off() {
    let mut cluster = cluster(98);
    restart_ahead(&mut cluster);
    cluster.isolate(3);
    cluster.run_for(Duration::from_secs(8)).unwrap();

    // A corrected clock needs no peer.
    cluster.reset_clock(3);
    cluster.run_for(Duration::from_secs(8)).unwrap();
    run_near(&mut cluster, 3, |host| async move {
        Ok(host.send(3, command(KEYSPACE, Level::Eventual, put(KEYS[0], "v"))).await.map(drop)?)
    });

    // After a timestamp from the wrong clock, this restart would wait for an hour.
    cluster.heal();
    restart(&mut cluster, &[3]);
    writes_at(&mut cluster, 3);
}

/// Connecting and reading a clock take more than a second together.
#[test]
fn a_node_checks_its_clock_against_distant_peers() {
    let one_way = Duration::from_millis(240);
    let mut cluster = cluster_of(Layout { far: (one_way, one_way), ..Layout::coarse(99) });
    restart_ahead(&mut cluster);
    run_near(&mut cluster, 3, |host| async move {
        let status = host.client.status_of("node-3:7400").await?;
        ensure!(status.not_serving.contains("ahead of those of most nodes"), "{status:?}");
        Ok(())
    });
}

/// Their timestamps are an hour ahead of all wall clocks, but the nodes agree with each other.
#[test]
fn nodes_whose_durable_bounds_are_an_hour_ahead_together_serve_at_once() {
    let mut cluster = cluster(95);
    (1..=3).for_each(|node| cluster.skew(node, -HOUR_MS));
    cluster.run_for(Duration::from_secs(5)).unwrap();
    (1..=3).for_each(|node| writes_at(&mut cluster, node));
    restart(&mut cluster, &[2]);
    writes_at(&mut cluster, 2);
    restart(&mut cluster, &[1, 2, 3]);
    (1..=3).for_each(|node| writes_at(&mut cluster, node));
}

#[test]
fn a_node_alone_goes_on_from_a_bound_that_is_an_hour_ahead() {
    let mut cluster = Cluster::new(Layout { nodes: 1, ..Layout::small(96) });
    cluster.init().unwrap();
    writes_at(&mut cluster, 1);
    cluster.skew(1, -HOUR_MS);
    writes_at(&mut cluster, 1);
    restart(&mut cluster, &[1]);
    writes_at(&mut cluster, 1);
}

/// A single node has no peer to decide which of its clocks is correct: its machine may have slept, or its
/// wall clock may be wrong for a moment.
#[test]
fn a_single_node_follows_its_wall_clock_once_that_is_stable_for_a_minute() {
    let mut cluster = Cluster::new(Layout { nodes: 1, ..Layout::small(97) });
    cluster.skew(1, -HOUR_MS);
    cluster.init().unwrap();
    cluster.reset_clock(1);
    let behind = |cluster: &mut Cluster| {
        run_near(cluster, 1, |host| async move {
            let put = host.client.keyspace("default").put("k", "v").await?;
            Ok(host.unix_ms().saturating_sub(put.value.time.unix_ms()))
        })
    };
    cluster.run_for(Duration::from_secs(50)).unwrap();
    let before = behind(&mut cluster);
    assert!(before > HOUR_MS as u64 / 2, "{before} ms behind");
    cluster.run_for(Duration::from_secs(15)).unwrap();
    let after = behind(&mut cluster);
    assert!(after < 1_000, "{after} ms behind");
}
