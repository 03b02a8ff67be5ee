//! A node outlives a table that RocksDB can neither open nor compact, if other nodes can restore its rows.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use latitude_client::{Client, Level};
use latitude_testbed::RoundTrips;
use latitude_tests::fixture::{RunDir, TIMEOUT};
use latitude_tests::single::Single;
use latitude_tests::{Fixture, eventually};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

const REMOVED: &str = "removed a damaged table";

async fn fill(client: Client) -> Result<()> {
    let keyspace = client.keyspace("default").with_level(Level::Strict);
    let mut random = SmallRng::seed_from_u64(1);
    for key in 0..30 {
        keyspace.put(format!("k{key:02}"), random.random::<[u8; 4096]>().to_vec()).await?;
    }
    Ok(())
}

async fn filled_cluster(name: &str) -> Result<Fixture> {
    let near = Duration::from_millis(2);
    let round_trips =
        RoundTrips::default().with("eu", "us", near).with("us", "ap", near).with("eu", "ap", near);
    let flags = ["--round-trip-max", "20ms", "--memory", "128MiB"];
    let fixture = Fixture::start(name, |builder| builder.wan(round_trips).flags(flags)).await?;
    fill(fixture.client("eu")).await?;
    fixture.target().replicas_equal("default", TIMEOUT).await?;
    Ok(fixture)
}

/// Overwrites bytes of a store's largest table, at an offset that depends on its length.
fn damage(store: &Path, offset: fn(u64) -> u64) -> Result<()> {
    let files = fs::read_dir(store.join("db"))?.flatten().map(|file| file.path());
    let tables = files.filter(|path| path.extension().is_some_and(|kind| kind == "sst"));
    let table = tables.max_by_key(|path| fs::metadata(path).map_or(0, |file| file.len()));
    let table = File::options().write(true).open(table.context("no table was flushed")?)?;
    Ok(table.write_all_at(b"damage", offset(table.metadata()?.len()))?)
}

/// Waits until the third node is whole again under its old number, and checks that it still obeys SIGTERM.
async fn heals(fixture: &Fixture, number: u32) -> Result<()> {
    let node = fixture.cluster().node(2);
    eventually("the replicas are rebuilt", async || {
        let status = fixture.client("eu").status_of(&node.address().to_string()).await?;
        ensure!(status.node == number && status.quarantine.is_empty(), "{status:?}");
        ensure!(status.health.as_ref().is_some_and(|health| health.healthy()), "{status:?}");
        ensure!(!node.store().join("damaged").exists(), "the copy of the store remains");
        Ok(())
    })
    .await?;
    ensure!(node.log_tail(1_000).contains(REMOVED));
    fixture.target().replicas_equal("default", TIMEOUT).await?;
    ensure!(node.terminate(TIMEOUT).await?.success());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_starts_despite_a_damaged_meta_block_and_keeps_its_unsent_writes() -> Result<()> {
    let fixture = filled_cluster("meta-block").await?;
    let (nodes, number) = (fixture.cluster().nodes(), fixture.number(2).await?);
    let local = fixture.client("ap").keyspace("default").with_level(Level::Eventual);
    local.put("local", "sent").await?;
    for other in &nodes[..2] {
        other.kill9().await?;
    }
    local.put("local", "unsent").await?;
    nodes[2].terminate(TIMEOUT).await?;
    damage(nodes[2].store(), |len| len - 500)?;
    for node in nodes {
        node.restart(TIMEOUT).await?;
    }
    let strict = fixture.client("eu").keyspace("default").with_level(Level::Strict);
    eventually("the unsent write arrives", async || {
        let value = strict.get("local").await?.value.context("the key is missing")?;
        ensure!(&value.bytes[..] == b"unsent", "{value:?}");
        Ok(())
    })
    .await?;
    heals(&fixture, number).await?;
    fixture.passed();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_keeps_running_when_a_compaction_finds_damage() -> Result<()> {
    let fixture = filled_cluster("compaction").await?;
    let (node, number) = (fixture.cluster().node(2), fixture.number(2).await?);
    node.terminate(TIMEOUT).await?;
    node.restart(TIMEOUT).await?;
    fixture.live().await?;
    fixture.keyspace("filler", 1).await?;
    damage(node.store(), |len| len / 2)?;

    // No request reads the damaged block.
    let filler = fixture.client("eu").keyspace("filler");
    for _ in 0..200 {
        node.ensure_not_crashed().await?;
        if node.log_tail(1_000).contains("Corruption") {
            break;
        }
        filler.put("k", vec![b'x'; 256 << 10]).await?;
    }
    eventually("the table is removed", async || {
        ensure!(node.log_tail(1_000).contains(REMOVED), "{}", node.log_tail(5));
        Ok(())
    })
    .await?;
    heals(&fixture, number).await?;
    fixture.passed();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_node_keeps_its_damaged_table_for_a_salvage() -> Result<()> {
    let dir = RunDir::new("last-table")?;
    let (store, address) = (dir.path().join("store"), Single::free_address()?);
    let node = Single::start(&store, address, &[])?;
    node.serves().await?;
    fill(node.client()).await?;
    node.stop().await?;
    damage(&store, |len| len - 500)?;
    let output = Single::start(&store, address, &[])?.refused().await?;
    ensure!(output.contains("latitude salvage") && !store.join("damaged").exists(), "{output}");
    dir.discard();
    Ok(())
}
