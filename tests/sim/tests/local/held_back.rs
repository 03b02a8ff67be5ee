//! Why local writes are not in the log yet, as an operator sees it (`latitude admin deltas`).

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use latitude_client::wire::{HeldBack, UnfoldedDeltas};
use latitude_client::{Level, NodeId, ReceiptDetail, wire};
use latitude_sim::workload::KEYSPACE;
use latitude_sim::{ClientHost, Cluster};
use tokio::time::sleep;

use crate::common::run_near;
use crate::local::helpers::{KEYS, address_of, cluster, command, leader_of, new_id, others, put};

/// A node's report on its own unfolded writes in a range, if it has any.
async fn own(
    host: &ClientHost,
    address: &str,
    node: u32,
    range: u64,
) -> Result<Option<UnfoldedDeltas>> {
    let reported = host.client.deltas_at(address, KEYSPACE).await?;
    ensure!(reported.node == node, "{reported:?}");
    let mut of_range = reported.deltas.into_iter().filter(|of| of.range_id == range);
    Ok(of_range.find(|of| of.origin == node))
}

/// Writes at a node, and polls its reports for a while. Returns the sequence of reasons, each with the nodes
/// that it blames.
fn follow(cluster: &mut Cluster, node: u32, key: &'static str) -> Vec<(HeldBack, Vec<u32>)> {
    run_near(cluster, node, move |host| async move {
        let address = address_of(&host, node).await?;
        // Connect to the node before anything is measured.
        host.client.deltas_at(&address, KEYSPACE).await?;
        let put = command(KEYSPACE, Level::Causal, put(key, "v"));
        let put = wire::Command { id: Some(new_id(&host, 1)), ..put };
        let range =
            host.send(node, put).await?.receipt.context("the reply has no receipt")?.range_id;
        let (mut reported, began) = (Vec::new(), host.now());
        while host.now() < began + Duration::from_secs(5) {
            let Some(of) = own(&host, &address, node, range).await? else { break };
            ensure!(of.count == 1 && of.bytes > 0 && of.keyspace == KEYSPACE, "{of:?}");
            let age = Duration::from_millis(of.oldest_ms);
            ensure!(age <= host.now() - began + Duration::from_millis(50), "{of:?}");
            let mut named = of.held_back_by.clone();
            named.sort_unstable();
            let why = (of.held_back(), named);
            if reported.last() != Some(&why) {
                reported.push(why);
            }
            sleep(Duration::from_millis(5)).await;
        }
        Ok(reported)
    })
}

fn sorted(mut nodes: [u32; 2]) -> Vec<u32> {
    nodes.sort_unstable();
    nodes.to_vec()
}

/// For pitfall 29: an operator who sees a quota fill up must learn which node does not fold.
#[test]
fn the_report_of_unfolded_writes_has_the_reason_and_the_nodes_involved() {
    let mut cluster = cluster(91);
    let key = KEYS[0];
    let leader = leader_of(&mut cluster, KEYSPACE, key);
    let [x, _] = others(leader);

    assert_eq!(follow(&mut cluster, leader, key), [(HeldBack::BeingFolded, vec![])]);
    let reported = follow(&mut cluster, x, key);
    let is_usual = |why: &(HeldBack, Vec<u32>)| {
        matches!(why.0, HeldBack::OnItsWay | HeldBack::AtLeader) && why.1 == [leader]
    };
    assert!(!reported.is_empty() && reported.iter().all(is_usual), "{reported:?}");

    cluster.isolate(x);
    let reported = follow(&mut cluster, x, key);
    let noticed = [(HeldBack::OnItsWay, vec![leader]), (HeldBack::LeaderSilent, vec![leader])];
    assert_eq!(reported[..2], noticed);
    // An isolated node may keep reporting its last known leader.
    assert!(
        reported[2..].iter().all(|why| *why == (HeldBack::NoLeader, sorted(others(x)))),
        "{reported:?}"
    );
    cluster.heal();
    cluster.run_for(Duration::from_secs(10)).unwrap();

    let leader = leader_of(&mut cluster, KEYSPACE, key);
    cluster.isolate(leader);
    let reported = follow(&mut cluster, leader, key);
    assert!(reported.contains(&(HeldBack::NoQuorum, sorted(others(leader)))), "{reported:?}");
    let is_explained = |(why, named): &(HeldBack, Vec<u32>)| match why {
        // Until it detects the partition.
        HeldBack::BeingFolded => named.is_empty(),
        HeldBack::NoQuorum | HeldBack::NoLeader => !named.contains(&leader),
        _ => false,
    };
    assert!(reported.iter().all(is_explained), "{reported:?}");

    cluster.heal();
    cluster.run_for(Duration::from_secs(5)).unwrap();
    for node in 1..=3 {
        run_near(&mut cluster, node, move |host| async move {
            let address = address_of(&host, node).await?;
            let reported = host.client.deltas_at(&address, "").await?;
            ensure!(reported.deltas.is_empty(), "{reported:?}");
            let near = host.client.keyspace(KEYSPACE).with_level(Level::Causal);
            let got = near.with_receipt(ReceiptDetail::Short).get(key).await?;
            ensure!(got.receipt.is_some_and(|receipt| receipt.node == NodeId(node)));
            ensure!(got.value.is_some());
            Ok(())
        });
    }
}
