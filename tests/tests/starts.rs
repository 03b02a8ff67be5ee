//! Starts of nodes: the first start, several nodes at once, and clocks that are or were wrong.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use latitude_client::Level;
use latitude_testbed::{Binary, Process};
use latitude_tests::fixture::{RunDir, TIMEOUT, binary};
use latitude_tests::single::Single;
use latitude_tests::{Fixture, eventually};
use tokio::time::sleep;

const AN_HOUR_AHEAD: [&str; 2] = ["--clock-skew-ms", "3600000"];

/// A command that is entered immediately after `start` succeeds, whichever command it is.
#[tokio::test(flavor = "multi_thread")]
async fn the_command_after_the_first_start_is_served() -> Result<()> {
    let dir = RunDir::new("first")?;
    let commands = [
        &["put", "k", "v"][..],
        &["scan"],
        &["admin", "nodes"],
        &["admin", "keyspace", "create", "users"],
    ];
    for (at, command) in commands.into_iter().enumerate() {
        let address = Single::free_address()?;
        let node = Single::start(&dir.path().join(format!("store-{at}")), address, &[])?;
        let log = dir.path().join("command.log");
        let to = ["--to".to_owned(), address.to_string()];
        let run = Binary::new(binary()?).args(command.iter().copied()).args(to);
        let mut run = Process::spawn(&run, &log)?;
        let ended = tokio::time::timeout(TIMEOUT, run.wait()).await??;
        ensure!(ended.success(), "{command:?}: {ended}, {}", std::fs::read_to_string(&log)?);
        node.stop().await?;
    }
    dir.discard();
    Ok(())
}

/// Each of the two nodes finds the other as a member right after it has joined itself.
#[tokio::test(flavor = "multi_thread")]
async fn one_node_and_two_that_join_at_once_are_three() -> Result<()> {
    let dir = RunDir::new("alone-then-three")?;
    let addresses: Vec<SocketAddr> =
        (0..3).map(|_| Single::free_address()).collect::<Result<_>>()?;
    let first = Single::found(&dir.path().join("n1"), addresses[0], &[]).await?;
    first.client().keyspace("default").with_level(Level::Strict).put("mine", "precious").await?;
    let join = addresses.iter().map(SocketAddr::to_string).collect::<Vec<_>>().join(",");
    let joins = |at: usize| {
        Single::start(&dir.path().join(format!("n{}", at + 1)), addresses[at], &["--join", &join])
    };
    let others = [joins(1)?, joins(2)?];
    let numbers = async |node: &Single| {
        let nodes = node.client().admin().nodes().await?;
        Ok::<Vec<u32>, anyhow::Error>(nodes.iter().map(|node| node.node).collect())
    };
    for node in others.iter().chain([&first]) {
        eventually("three nodes are known", async || {
            let known = numbers(node).await?;
            ensure!(known.len() >= 3, "{known:?}");
            Ok(())
        })
        .await?;
    }
    // No fourth node may appear after further rounds of messages.
    sleep(Duration::from_secs(3)).await;
    for node in others.iter().chain([&first]) {
        let known = numbers(node).await?;
        ensure!(known == [1, 2, 3], "{known:?}");
        let got = node.client().keyspace("default").with_level(Level::Strict).get("mine").await?;
        ensure!(got.value.is_some_and(|value| &value.bytes[..] == b"precious"));
    }
    for node in others.into_iter().chain([first]) {
        node.stop().await?;
    }
    dir.discard();
    Ok(())
}

/// The node must stay responsive, and not wait an hour for its clock.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_started_with_a_wrong_clock_reports_it_stops_and_recovers() -> Result<()> {
    let fixture = Fixture::start("start-clock", |builder| builder).await?;
    let node = fixture.cluster().node(2);
    let address = node.address().to_string();
    node.restart_with(&AN_HOUR_AHEAD, TIMEOUT).await?;
    let client = fixture.client(node.region());
    eventually("the node reports its clock error", async || {
        let why = client.status_of(&address).await?.not_serving;
        ensure!(why.contains("ahead of those of most nodes"), "{why:?}");
        Ok(())
    })
    .await?;
    let ended = node.terminate(TIMEOUT).await?;
    ensure!(ended.success(), "{ended}");
    node.start().await?;
    eventually("it serves", async || {
        let status = client.status_of(&address).await?;
        ensure!(status.not_serving.is_empty() && status.replicas > 0, "{status:?}");
        Ok(())
    })
    .await?;
    fixture.cluster().live_within(TIMEOUT).await?;
    fixture.passed();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_node_serves_after_a_run_with_a_clock_an_hour_ahead() -> Result<()> {
    let dir = RunDir::new("ahead-alone")?;
    let (store, address) = (dir.path().join("store"), Single::free_address()?);
    let ahead = Single::start(&store, address, &AN_HOUR_AHEAD)?;
    ahead.serves().await?;
    let put = ahead.client().keyspace("default").with_level(Level::Strict).put("k", "v").await?;
    ahead.stop().await?;
    let node = Single::start(&store, address, &[])?;
    node.serves().await?;
    let keyspace = node.client().keyspace("default").with_level(Level::Strict);
    let found = keyspace.get("k").await?.value.context("the value is lost")?;
    ensure!(found.version.time == put.value.time, "{found:?}");
    let next = keyspace.put("k", "w").await?;
    ensure!(next.value.time > put.value.time, "the timestamps regress");
    node.stop().await?;
    dir.discard();
    Ok(())
}
