//! Origins that are sealed and admitted again: whichever node is killed, no acknowledged write is lost, none
//! counts twice, and no request waits for writes that cannot come.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use latitude_client::wire::{OriginState, OriginStatus};
use latitude_client::{Level, NodeId, RangeId, Reason, ReceiptDetail, Session};
use latitude_sim::cluster::{ClientHost, Crash};
use latitude_sim::workload::{KEYSPACE, Workload};
use latitude_sim::{Cluster, Layout};
use tokio::time::sleep;

use crate::common::run_near;
use crate::local::helpers::{KEYS, cluster_of};

/// The timeout of one admin call.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The time limit for all calls together.
const WITHIN: Duration = Duration::from_secs(120);

/// Seals a node in every range, or admits it again.
async fn set_everywhere(host: ClientHost, node: u32, wanted: OriginState) -> Result<()> {
    let (admin, node) = (host.client.admin(), NodeId(node));
    let ranges = ranges(&host, "").await?;
    ensure!(!ranges.is_empty(), "a node that has just started lists no range");
    for range in ranges {
        loop {
            let within = Duration::from_secs(5);
            let set = match wanted {
                OriginState::Sealed => admin.seal(range, node, within).await,
                _ => admin.admit(range, node, within).await,
            };
            match set {
                Ok(origin) => {
                    ensure!(origin.state() == wanted, "{origin:?}");
                    host.log(&format!("{node} is {:?} in {range}", origin.state()));
                    break;
                }
                Err(error) if error.is_retryable() => sleep(Duration::from_millis(100)).await,
                Err(error) => bail!("{range}: {error}"),
            }
        }
    }
    Ok(())
}

async fn ranges(host: &ClientHost, keyspace: &str) -> Result<Vec<RangeId>> {
    loop {
        match host.client.admin().ranges(keyspace).await {
            Ok(ranges) => {
                let of_data = ranges.into_iter().filter(|range| range.keyspace != "(meta)");
                return Ok(of_data.map(|range| RangeId(range.range_id)).collect());
            }
            Err(error) if error.is_retryable() => sleep(Duration::from_millis(100)).await,
            Err(error) => return Err(error.into()),
        }
    }
}

/// A node's report on an origin, for every range.
async fn origins(host: &ClientHost, at: u32, of: u32) -> Result<Vec<OriginStatus>> {
    let nodes = host.client.admin().nodes().await?;
    let target =
        nodes.iter().find(|node| node.node == at).context("the node is not in the cluster")?;
    let reply = host.client.origins_at(&target.address, "").await?;
    Ok(reply.origins.into_iter().filter(|origin| origin.node == of).collect())
}

/// The node that accepts a causal write of each key, for a client near a node.
fn accepted_by(cluster: &mut Cluster, near: u32) -> Vec<NodeId> {
    run_near(cluster, near, |host| async move {
        let keyspace = host.client.keyspace(KEYSPACE).with_level(Level::Causal);
        let keyspace = keyspace.with_receipt(ReceiptDetail::Full);
        let mut accepted_by = Vec::new();
        // The client discovers the nodes.
        keyspace.get(KEYS[0]).await?;
        for key in KEYS {
            let put = keyspace.put(key, "mine").await?;
            accepted_by.push(put.receipt.context("the reply has no receipt")?.node);
        }
        Ok(accepted_by)
    })
}

fn run_until(cluster: &mut Cluster, mut is_done: impl FnMut() -> bool) {
    let deadline = cluster.now() + WITHIN;
    while !is_done() {
        assert!(cluster.now() < deadline, "it takes too long");
        cluster.run_for(Duration::from_millis(100)).unwrap();
    }
}

/// Pitfall 17: clients continually write and read registers, counters and sets at every level. The leader is
/// killed, and so is the node that is sealed. All of the simulation's checkers run.
#[test]
fn an_origin_is_sealed_and_readmitted_while_clients_write_and_nodes_are_killed() {
    for (seed, first, second) in [(51, 1, 2), (52, 3, 1), (53, 2, 3)] {
        let mut cluster = Cluster::new(Layout::coarse(seed));
        cluster.init().unwrap();
        let workload = Workload {
            clients: 6,
            strict: 3,
            local: 7,
            typed: 4,
            deletes: 1,
            chases: 3,
            ..Workload::default()
        };
        workload.prepare(&mut cluster).unwrap();
        cluster.run_for(Duration::from_secs(5)).unwrap();
        let running = workload.start(&mut cluster);
        cluster.run_for(Duration::from_secs(3)).unwrap();
        for wanted in [OriginState::Sealed, OriginState::Active, OriginState::Sealed] {
            let set = cluster.start_client(TIMEOUT, |host| set_everywhere(host, 2, wanted));
            for killed in [first, second] {
                cluster.run_for(Duration::from_millis(400)).unwrap();
                cluster.crash(killed, Crash::PowerLost);
                cluster.run_for(Duration::from_secs(4)).unwrap();
                cluster.restart(killed);
            }
            run_until(&mut cluster, || set.is_ready());
            set.take().unwrap().unwrap();
        }
        cluster.run_for(Duration::from_secs(3)).unwrap();
        let seen = running.finish(&mut cluster, Duration::ZERO).unwrap();
        assert_eq!(cluster.replicas_differ(), None);
        let summary = seen.judge().unwrap();
        println!("seed {seed}: {summary:?}");
        for node in 1..=3 {
            run_near(&mut cluster, node, move |host| async move {
                let sealed = origins(&host, node, 2).await?;
                ensure!(!sealed.is_empty());
                ensure!(sealed.iter().all(|of| of.state() == OriginState::Sealed), "{sealed:?}");
                Ok(())
            });
        }
    }
}

/// Writes go to another node while it is sealed; the leader, which admits new replicas, does not admit it again.
#[test]
fn a_sealed_node_forwards_local_writes_until_it_is_admitted_again() {
    let mut cluster = cluster_of(Layout::coarse(54));
    assert_eq!(accepted_by(&mut cluster, 2), [NodeId(2); 4]);
    run_near(&mut cluster, 1, |host| set_everywhere(host, 2, OriginState::Sealed));
    for pause in [0, 30] {
        cluster.run_for(Duration::from_secs(pause)).unwrap();
        let accepted_by = accepted_by(&mut cluster, 2);
        assert!(!accepted_by.contains(&NodeId(2)), "{accepted_by:?}");
    }
    run_near(&mut cluster, 3, |host| set_everywhere(host, 2, OriginState::Active));
    cluster.run_for(Duration::from_secs(1)).unwrap();
    assert_eq!(accepted_by(&mut cluster, 2), [NodeId(2); 4]);
}

/// Pitfall 17: writes that exist only on a node that is down are not lost. The seal waits for the node, and
/// reports that.
#[test]
fn a_seal_waits_for_a_node_that_is_down_and_for_all_its_writes() {
    let mut cluster = cluster_of(Layout::coarse(55));
    cluster.isolate(2);
    run_near(&mut cluster, 2, |host| async move {
        let near = host.client.keyspace(KEYSPACE).with_level(Level::Causal);
        near.put(KEYS[1], "of two alone").await?;
        Ok(())
    });
    cluster.crash(2, Crash::PowerLost);
    cluster.heal();
    cluster.run_for(Duration::from_secs(8)).unwrap();
    let range = run_near(&mut cluster, 1, |host| async move {
        let keyspace = host.client.keyspace(KEYSPACE).with_level(Level::Strict);
        let got = keyspace.with_receipt(ReceiptDetail::Full).get(KEYS[1]).await?;
        ensure!(got.value.is_none(), "no other node has it");
        let range = got.receipt.context("the reply has no receipt")?.range;
        let admin = host.client.admin();
        let error = admin.seal(range, NodeId(2), Duration::from_secs(3)).await.unwrap_err();
        ensure!(error.reason == Reason::SealPending && error.is_retryable(), "{error}");
        ensure!(error.message.contains("n2") && error.message.contains("unreachable"), "{error}");
        let found = origins(&host, 1, 2).await?;
        let of_range = found
            .iter()
            .find(|of| of.range_id == range.0)
            .context("the node is not an origin of the range")?;
        ensure!(of_range.state() == OriginState::Sealing && !of_range.live, "{of_range:?}");
        // Other nodes are not affected.
        let near = host.client.keyspace(KEYSPACE).with_level(Level::Causal);
        near.put(KEYS[1], "of one").await?;
        near.with_level(Level::Strict).get(KEYS[1]).await?;
        Ok(range)
    });
    cluster.restart(2);
    cluster.run_for(Duration::from_secs(10)).unwrap();
    for node in 1..=3 {
        run_near(&mut cluster, node, move |host| async move {
            let found = origins(&host, node, 2).await?;
            for of in found {
                let is_it = of.range_id == range.0;
                ensure!((of.state() == OriginState::Sealed) == is_it, "{of:?}");
                ensure!(of.last.is_some() == is_it, "{of:?}");
            }
            for level in Level::ALL {
                let got = host.client.keyspace(KEYSPACE).with_level(level).get(KEYS[1]).await?;
                let value = got.value.map(|value| value.bytes);
                ensure!(value.as_deref() == Some(b"of one"), "{level}: {value:?}");
            }
            Ok(())
        });
    }
    // The earlier write was also folded, but its version is lower than that of the later write.
    assert_eq!(cluster.replicas_differ(), None);
}

/// Pitfall 17: a session that wrote at the node in another range does not wait for the node's writes in
/// ranges where it is sealed, and the receipt reports that. In other ranges the session waits as usual.
#[test]
fn no_request_waits_for_a_sealed_origin_that_is_out_of_reach() {
    let mut cluster = cluster_of(Layout::coarse(56));
    let sealed = run_near(&mut cluster, 1, |host| async move {
        let keyspace = host.client.keyspace(KEYSPACE).with_level(Level::Strict);
        let got = keyspace.with_receipt(ReceiptDetail::Full).get(KEYS[0]).await?;
        let range = got.receipt.context("the reply has no receipt")?.range;
        let sealed = host.client.admin().seal(range, NodeId(2), Duration::from_secs(10)).await?;
        Ok(sealed)
    });
    let last = sealed.last.unwrap();
    cluster.run_for(Duration::from_secs(1)).unwrap();
    cluster.isolate(2);
    cluster.run_for(Duration::from_secs(8)).unwrap();
    let token = run_near(&mut cluster, 2, |host| async move {
        let session = Session::new();
        let near = host.client.keyspace(KEYSPACE).with_session(session.clone());
        near.with_level(Level::Causal).put(KEYS[1], "unheard").await?;
        session.token().context("the session has no token")
    });
    cluster.crash(2, Crash::PowerLost);
    run_near(&mut cluster, 1, move |host| {
        let token = token.clone();
        async move {
            let keyspace = || -> Result<_> {
                let session = Session::from_token(&token)?;
                let keyspace = host.client.keyspace(KEYSPACE).with_session(session);
                let keyspace = keyspace.with_timeout(Duration::from_secs(3));
                Ok(keyspace.with_receipt(ReceiptDetail::Full))
            };
            for level in [Level::Strict, Level::Sequential, Level::Causal] {
                let got = keyspace()?.with_level(level).get(KEYS[0]).await?;
                let receipt = got.receipt.context("the reply has no receipt")?;
                let capped: Vec<_> = receipt.capped.iter().map(|(of, at)| (*of, at.0)).collect();
                ensure!(capped == [(NodeId(2), last)], "{level}: {capped:?}");
                // The SDK would retry at node 2 if it were up.
                let other = keyspace()?.with_level(level).get(KEYS[1]).await;
                let refused = other.map(drop).unwrap_err();
                let expected = match level {
                    Level::Causal => Reason::ReplicaBehind,
                    _ => Reason::NotFolded,
                };
                ensure!(refused.reason == expected, "{level}: {refused}");
            }
            let put = keyspace()?.with_level(Level::Strict).put(KEYS[0], "after").await?;
            let capped = put.receipt.context("the reply has no receipt")?.capped;
            ensure!(capped.len() == 1, "{capped:?}");
            Ok(())
        }
    });
    cluster.heal();
    cluster.restart(2);
    cluster.run_for(Duration::from_secs(10)).unwrap();
    run_near(&mut cluster, 3, |host| async move {
        let strict = host.client.keyspace(KEYSPACE).with_level(Level::Strict);
        let got = strict.get(KEYS[1]).await?.value.map(|value| value.bytes);
        ensure!(got.as_deref() == Some(b"unheard"), "{got:?}");
        Ok(())
    });
}
