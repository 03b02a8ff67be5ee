//! Causal and eventual requests need no quorum of the meta range.

use anyhow::{Context, Result, ensure};
use futures::TryStreamExt;
use latitude_client::wire::command::Operation;
use latitude_client::{Level, NodeId, wire};
use latitude_consistency::Token;
use latitude_rpc::ToWire;
use latitude_sim::Layout;
use latitude_sim::cluster::Crash;
use latitude_sim::workload::KEYSPACE;
use tokio::time::sleep;

use super::script::{SECOND, Script, command, get, layout, play, put, regions, split_at};

async fn serves_local_requests(script: &Script, node: u32) -> Result<()> {
    for level in [Level::Causal, Level::Eventual] {
        let write = wire::Command { ttl_ms: Some(600_000), ..command(level, put("cart", "milk")) };
        script.host.send(node, write).await.context("a write with a TTL")?;
        let read = script.send(node, level, get("cart")).await?.result;
        let expires = matches!(&read, Some(wire::reply::Result::Get(got)) if got.expiry.is_some());
        ensure!(expires, "{read:?}");
        let several = Operation::GetMany(wire::GetMany { keys: vec!["cart".into(), "z".into()] });
        script.send(node, level, several).await.context("a read of several keys")?;
        let (keyspace, level) = (KEYSPACE.into(), level.to_wire());
        let watch = wire::WatchRequest { keyspace, level, initial: true, ..Default::default() };
        let mut frames = script.host.watch(node, watch).await.context("a watch")?;
        while frames.try_next().await?.context("the watch has ended")?.events.is_empty() {}
    }
    Ok(())
}

async fn serves_before_and_after_a_restart(script: &Script, node: u32) -> Result<()> {
    script.on(move |cluster| cluster.isolate(node)).await;
    sleep(5 * SECOND).await;
    serves_local_requests(script, node).await?;
    script.on(move |cluster| cluster.crash(node, Crash::PowerLost)).await;
    script.on(move |cluster| cluster.restart(node)).await;
    sleep(10 * SECOND).await;
    serves_local_requests(script, node).await.context("after the restart")
}

#[test]
fn a_cut_off_node_accepts_the_first_ttl_of_a_new_cluster() {
    play(regions(1), split_at(&["m"]), async |script| {
        serves_before_and_after_a_restart(script, 3).await
    });
}

/// Of four nodes, the first three have a replica of the meta range.
#[test]
fn a_cut_off_node_without_the_meta_range_serves_after_a_restart() {
    let regions = ["ap", "eu", "us", "sa"].map(String::from).to_vec();
    let one_in = |region: &String| wire::RegionReplicas { region: region.clone(), replicas: 1 };
    let place = regions[1..].iter().map(one_in).collect();
    let keyspace = wire::CreateKeyspaceRequest { place, ..split_at(&["m"]) };
    play(Layout { regions, ..layout(2, 4) }, keyspace, async |script| {
        serves_before_and_after_a_restart(script, 4).await
    });
}

/// The session comes from the other side, where a node has joined during the partition.
#[test]
fn a_cut_off_node_serves_eventual_requests_of_a_session_that_names_an_unknown_node() {
    play(regions(3), split_at(&[]), async |script| {
        let mut token = Token::decode(&script.send(1, Level::Sequential, get("k")).await?.token)?;
        token.observe_own_write(NodeId(4), token.clock());
        script.on(|cluster| cluster.isolate(3)).await;
        sleep(10 * SECOND).await;
        for operation in [put("k", "v"), get("k")] {
            let token = token.encode().into();
            let request = wire::Command { token, ..command(Level::Eventual, operation) };
            script.host.send(3, request).await?;
        }
        Ok(())
    });
}
