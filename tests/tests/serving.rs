//! Hedged reads, aggregates and the near cache, on real nodes.

mod aggregates;
mod cache;

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use latitude_client::{Level, NodeId};
use latitude_testbed::EU;
use latitude_tests::{Fixture, eventually};

/// Three nodes in one region.
async fn one_region(name: &str) -> Result<Fixture> {
    Fixture::start(name, |builder| {
        builder.nodes_in(&[EU; 3]).without_wan().flags(["--round-trip-max", "20ms"])
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hedge_serves_the_reads_of_a_paused_replica_and_updates_lose_nothing() -> Result<()> {
    let fixture = one_region("hedges").await?;
    let keys = fixture.client(EU).keyspace("default");
    let append = |old: Option<&[u8]>| Some([old.unwrap_or_default(), b"x"].concat().into());
    try_join_all((0..20).map(|_| keys.update("k", append))).await?;
    let keys = keys.with_level(Level::Causal);
    ensure!(keys.get("k").await?.value.is_some_and(|value| value.bytes.len() == 20));

    let mut nodes = Vec::new();
    for (index, node) in fixture.cluster().nodes().iter().enumerate() {
        nodes.push((NodeId(fixture.number(index).await?), node));
    }
    let served_by = async || {
        let answer = keys.get("k").await?;
        anyhow::Ok((answer.receipt.context("a reply has a receipt")?.node, answer.attempts))
    };
    let (_, busiest) = eventually("one node serves a run of reads", async || {
        let mut all = Vec::new();
        for _ in 0..200 {
            all.push(served_by().await?.0);
        }
        ensure!(all[150..].iter().all(|node| *node == all[199]));
        nodes.iter().find(|(id, _)| *id == all[199]).context("the node is known")
    })
    .await?;
    busiest.pause().await?;
    for _ in 0..20 {
        // Without a hedge, the first attempt would time out.
        let (node, attempts) = served_by().await?;
        ensure!(attempts == 1, "{node} served attempt {attempts}");
    }
    busiest.resume().await?;
    fixture.passed();
    Ok(())
}
