//! Stores that are deleted or moved while their nodes run.

use std::fs;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use latitude_client::{Client, Level};
use latitude_tests::cli::Cli;
use latitude_tests::fixture::{RunDir, TIMEOUT};
use latitude_tests::single::Single;
use latitude_tests::{Fixture, eventually};
use tokio::time::{sleep, timeout};

const REMOVED: &str = "deleted or replaced";
const SECOND: Duration = Duration::from_secs(1);

/// Waits until a node reports the removal of its store, and has this many open replicas.
async fn notices(client: &Client, address: SocketAddr, replicas: u32) -> Result<()> {
    let noticed = eventually("the node notices the removal", async || {
        let status = client.status_of(&address.to_string()).await?;
        ensure!(status.quarantine.contains(REMOVED) && status.replicas == replicas, "{status:?}");
        ensure!(status.health.is_some_and(|health| !health.healthy()));
        Ok(())
    });
    timeout(30 * SECOND, noticed).await.context("the node does not notice the removal")?
}

async fn refuses_writes(client: &Client, keyspace: &str) -> Result<()> {
    for level in [Level::Strict, Level::Eventual] {
        let keyspace = client.keyspace(keyspace).with_level(level).with_timeout(SECOND);
        ensure!(keyspace.put("after", "1").await.is_err(), "a {level} write was acknowledged");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_node_refuses_writes_and_still_exports_its_rows() -> Result<()> {
    let dir = RunDir::new("removed")?;
    let store = dir.path().join("store");
    let node = Single::start(&store, Single::free_address()?, &[])?;
    node.serves().await?;
    let (client, cli) = (node.client(), Cli::new(&[node.address()], dir.path()));
    cli.ok("put strict 1").await?;
    cli.ok("put local 2 --level eventual").await?;
    let rows = cli.ok("export").await?;
    cli.ok("put brief 3 --ttl 4s").await?;

    fs::remove_dir_all(&store)?;
    notices(&client, node.address(), 2).await?;
    refuses_writes(&client, "default").await?;
    // The export then needs two writes of the node: a new clock bound, and the expiry.
    sleep(5 * SECOND).await;
    ensure!(cli.ok("export").await? == rows);
    ensure!(node.output()?.contains(REMOVED));
    node.stop().await?;
    ensure!(!store.exists());
    dir.discard();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_loss_of_an_older_journal_file_stops_writes_and_the_rows_can_be_saved() -> Result<()> {
    let dir = RunDir::new("removed-segment")?;
    let (store, address) = (dir.path().join("store"), Single::free_address()?);
    let node = Single::start(&store, address, &[])?;
    node.serves().await?;
    let cli = Cli::new(&[address], dir.path());
    // The log entry of this value points into the first file.
    cli.ok(&format!("put old {}", "0123456789".repeat(100))).await?;
    node.stop().await?;
    // Each start begins a new file.
    let node = Single::start(&store, address, &[])?;
    node.serves().await?;
    cli.ok("put new 2").await?;
    let rows = cli.ok("export").await?;

    fs::remove_file(store.join("journal/000000000001.seg"))?;
    notices(&node.client(), address, 2).await?;
    refuses_writes(&node.client(), "default").await?;
    ensure!(cli.ok("export").await? == rows);
    ensure!(node.output()?.contains("000000000001.seg is missing"));
    node.stop().await?;
    dir.discard();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_leaves_its_quorums_and_keeps_only_last_copies_open() -> Result<()> {
    let flags = ["--round-trip-max", "20ms", "--replace-after", "1s", "--rebalance", "false"];
    let fixture =
        Fixture::start("removed-member", |builder| builder.without_wan().flags(flags)).await?;
    let (nodes, client) = (fixture.cluster().nodes(), fixture.client("eu"));
    let cli = Cli::new(&[nodes[0].address()], fixture.dir());
    cli.ok("admin keyspace create only --place ap=1").await?;
    cli.ok("put k 1 --keyspace only").await?;
    let rows = cli.ok("export --keyspace only").await?;
    let strict = client.keyspace("default").with_level(Level::Strict);

    let (node, away) = (&nodes[2], fixture.dir().join("away"));
    fs::rename(node.store(), &away)?;
    notices(&client, node.address(), 1).await?;
    refuses_writes(&client, "only").await?;
    eventually("the status names the keyspace to save", async || {
        let health = client.status_of(&nodes[0].address().to_string()).await?.health;
        let advice = health.context("the node has no directory")?.advice.concat();
        ensure!(advice.contains("it may have the last rows of only."), "{advice}");
        Ok(())
    })
    .await?;
    strict.put("k", "1").await?;
    ensure!(cli.ok("export --keyspace only").await? == rows);
    ensure!(node.terminate(TIMEOUT).await?.success());

    // An empty store at the same address must not make the cluster forget the node with the only replica.
    node.restart_with(&["--replace-store"], TIMEOUT).await?;
    eventually("the cluster keeps the old node", async || {
        let why = client.status_of(&node.address().to_string()).await?.not_serving;
        ensure!(why.contains("cannot replace n3") && why.contains("no quorum without n3"), "{why}");
        Ok(())
    })
    .await?;
    node.kill9().await?;
    fs::remove_dir_all(node.store())?;
    fs::rename(&away, node.store())?;
    node.start().await?;
    eventually("the moved store serves again", async || cli.ok("put k 2 --keyspace only").await)
        .await?;
    fixture.target().replicas_equal("default", TIMEOUT).await?;

    // One intact voter of three may lack writes, so the replicas stay open beyond the next health poll.
    nodes[0].kill9().await?;
    fs::remove_dir_all(nodes[1].store())?;
    notices(&client, nodes[1].address(), 2).await?;
    ensure!(
        strict.clone().with_timeout(3 * SECOND).get("k").await.is_err(),
        "the removed store voted"
    );
    notices(&client, nodes[1].address(), 2).await?;
    fs::remove_dir_all(node.store())?;
    notices(&client, node.address(), 3).await?;
    refuses_writes(&client, "default").await?;
    let cli = Cli::new(&[node.address()], fixture.dir());
    ensure!(cli.ok("export --level eventual").await? == rows);
    fixture.passed();
    Ok(())
}
