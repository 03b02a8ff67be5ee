//! Streams of local writes while ranges change: one is dropped, one is new, one has a replica that cannot be opened.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use latitude_client::{Level, NodeId, RangeId, Reason, ReceiptDetail, Session, wire};
use latitude_sim::cluster::{ClientHost, Crash};
use latitude_sim::workload::KEYSPACE;
use latitude_sim::{Cluster, Layout};

use crate::common::run_near;
use crate::local::{KEYS, cluster};

/// How often a busy client writes.
const BUSY: Duration = Duration::from_millis(100);

async fn create(host: &ClientHost, name: &str, voters: &[&str], learners: &[&str]) -> Result<()> {
    let one = |region: &&str| wire::RegionReplicas { region: (*region).into(), replicas: 1 };
    let request = wire::CreateKeyspaceRequest {
        name: name.into(),
        place: voters.iter().map(one).collect(),
        learners: learners.iter().map(one).collect(),
        ..wire::CreateKeyspaceRequest::default()
    };
    host.client.admin().create_keyspace(request).await?;
    Ok(())
}

/// A node restarts while it still has local writes of a keyspace that was just dropped. No other node pulls
/// them, and they must not block the truncation of the stream forever.
#[test]
fn deltas_of_a_dropped_keyspace_do_not_block_stream_truncation() {
    let mut cluster = cluster(51);
    let dropped = run_near(&mut cluster, 1, |host| async move {
        create(&host, "dropped", &["ap", "eu", "us"], &[]).await?;
        let near = host.client.keyspace("dropped").with_level(Level::Causal);
        for at in 0..20 {
            near.put(format!("k{at}"), "v").await?;
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
        let ranges = host.client.admin().ranges("dropped").await?;
        Ok(RangeId(ranges.first().context("the keyspace has no range")?.range_id))
    });
    cluster.range_dropped(dropped);
    run_near(&mut cluster, 1, |host| async move {
        host.client.admin().drop_keyspace("dropped").await?;
        Ok(())
    });
    // Long enough for the replica to be deleted, and too short for the retention task to run.
    cluster.run_for(Duration::from_millis(500)).unwrap();
    cluster.crash(2, Crash::Killed);
    let left = |cluster: &Cluster| Some(cluster.stream_rows(2, 1)?.values().sum::<usize>());
    cluster.restart(2);
    cluster.run_for(Duration::from_millis(200)).unwrap();
    assert!(left(&cluster) > Some(19), "{:?}: there was nothing to drop", left(&cluster));
    run_near(&mut cluster, 1, |host| async move {
        let near = host.client.keyspace(KEYSPACE).with_level(Level::Causal);
        let until = host.now() + Duration::from_secs(50);
        while host.now() < until {
            near.put(KEYS[0], "v").await?;
            tokio::time::sleep(BUSY).await;
        }
        Ok(())
    });
    // At most the writes of ten seconds and of one retention interval remain.
    let left = left(&cluster);
    assert!(left < Some(200), "{left:?} rows");
}

/// The visible prefix of an origin is one timestamp for all ranges. So a range that the origin cannot open
/// must not stall its stream at the other nodes.
#[test]
fn a_replica_that_cannot_be_opened_hides_no_local_write_of_its_node() {
    let mut cluster = cluster(52);
    let (broken, whole) = (KEYS[0], KEYS[1]);
    // No other node receives this write, but it survives: the damage is in the log, not in the stream.
    cluster.isolate(3);
    let range = run_near(&mut cluster, 3, move |host| async move {
        let near = host.client.keyspace(KEYSPACE).with_level(Level::Causal);
        let put = near.with_receipt(ReceiptDetail::Full).put(broken, "taken before").await?;
        let receipt = put.receipt.context("the reply has no receipt")?;
        ensure!(receipt.node == NodeId(3), "{receipt}");
        Ok(receipt.range)
    });
    cluster.crash(3, Crash::Killed);
    assert!(cluster.damage_log(3, range, 1));
    cluster.restart(3);
    cluster.heal();
    cluster.run_for(Duration::from_secs(5)).unwrap();
    let token = run_near(&mut cluster, 3, move |host| async move {
        let status = host.client.status_of("node-3:7400").await?;
        ensure!(status.quarantine.contains(&format!("range {range}")), "{}", status.quarantine);
        let session = Session::new();
        let near = host.client.keyspace(KEYSPACE).with_level(Level::Causal);
        let near = near.with_session(session.clone()).with_receipt(ReceiptDetail::Full);
        let receipt =
            near.put(whole, "taken after").await?.receipt.context("the reply has no receipt")?;
        ensure!(receipt.node == NodeId(3), "{receipt}");
        session.token().context("the session has no token")
    });
    cluster.run_for(Duration::from_secs(1)).unwrap();
    for node in [1, 2] {
        let token = token.clone();
        run_near(&mut cluster, node, move |host| {
            let token = token.clone();
            async move {
                let near = host.client.keyspace(KEYSPACE).with_level(Level::Causal);
                let near = near.with_receipt(ReceiptDetail::Full);
                let session = Session::from_token(&token)?;
                for (key, expected) in [(whole, "taken after"), (broken, "taken before")] {
                    let got = near.clone().with_session(session.clone()).get(key).await?;
                    let receipt = got.receipt.context("the reply has no receipt")?;
                    ensure!(receipt.node == NodeId(node), "{key}: {receipt}");
                    let value = got.value.map(|value| value.bytes);
                    ensure!(value.as_deref() == Some(expected.as_bytes()), "{key}: {value:?}");
                }
                Ok(())
            }
        });
    }
}

/// Tokens omit writes that are visible at every node which shares a range with the origin. That set of nodes
/// must include a new range's replicas before the range's first write. Otherwise a node that lacks the write
/// would be assumed to have it.
#[test]
fn a_token_lists_writes_that_a_replica_of_a_new_range_lacks() {
    let regions = ["r1", "r2", "r3", "r4", "r5"].map(String::from).to_vec();
    let far = (Duration::from_millis(5), Duration::from_millis(5));
    let mut cluster = Cluster::new(Layout { nodes: 5, regions, far, ..Layout::small(53) });
    cluster.init().unwrap();
    // The keyspace `default` is on the first three nodes: n4 shares no range with n5.
    let (origin, other) = (4, 5);
    run_near(
        &mut cluster,
        origin,
        |host| async move { create(&host, "busy", &["r4"], &["r1"]).await },
    );
    // Restart it, so that it does not persist its progress at the same moment as the origin.
    cluster.crash(1, Crash::Killed);
    cluster.run_for(Duration::from_millis(300)).unwrap();
    cluster.restart(1);
    cluster.run_for(Duration::from_secs(5)).unwrap();
    for phase in [0_u64, 3, 6] {
        cluster.run_for(Duration::from_millis(100 * phase)).unwrap();
        let name = format!("new{phase}");
        let new = name.clone();
        run_near(&mut cluster, origin, move |host| {
            let new = new.clone();
            async move {
                create(&host, &new, &["r2", "r4", "r5"], &[]).await?;
                let near = host.client.keyspace(&new).with_receipt(ReceiptDetail::Full);
                let near = near.with_level(Level::Causal);
                loop {
                    if let Ok(put) = near.put("first", "v").await
                        && put.receipt.is_some_and(|receipt| receipt.node == NodeId(origin))
                    {
                        return Ok(());
                    }
                }
            }
        });
        cluster.partition(origin, 2);
        cluster.partition(origin, other);
        let new = name.clone();
        let tokens = run_near(&mut cluster, origin, move |host| {
            let new = new.clone();
            async move {
                let session = Session::new();
                let near = |name: &str| host.client.keyspace(name).with_level(Level::Causal);
                near(&new).with_session(session.clone()).put("k", "mine").await?;
                let mut tokens = Vec::new();
                for _ in 0..20 {
                    tokio::time::sleep(Duration::from_millis(50)).await;
                    // There are writes in other keyspaces, so that progress is reported.
                    near("busy").put("k", "v").await?;
                    near("busy").with_session(session.clone()).get("k").await?;
                    tokens.push(session.token().context("the session has no token")?);
                }
                Ok(tokens)
            }
        });
        run_near(&mut cluster, other, move |host| {
            let (name, tokens) = (name.clone(), tokens.clone());
            async move {
                for (at, token) in tokens.iter().enumerate().step_by(4) {
                    let near = host.client.keyspace(&name).with_receipt(ReceiptDetail::Full);
                    let near = near.with_session(Session::from_token(token)?);
                    let near = near.with_timeout(Duration::from_secs(1));
                    match near.with_level(Level::Causal).get("k").await {
                        Ok(got) => ensure!(
                            got.value.is_some_and(|value| &value.bytes[..] == b"mine"),
                            "{name}, token {at}: {:?}",
                            got.receipt
                        ),
                        Err(error) => ensure!(error.reason == Reason::ReplicaBehind, "{error}"),
                    }
                }
                Ok(())
            }
        });
        cluster.heal();
        cluster.run_for(Duration::from_secs(2)).unwrap();
    }
}
