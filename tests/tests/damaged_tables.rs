//! A node outlives a table that RocksDB can neither open nor compact, and gives up no row that only it has.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use latitude_client::{Client, Level};
use latitude_testbed::RoundTrips;
use latitude_tests::cli::Cli;
use latitude_tests::fixture::{RunDir, TIMEOUT};
use latitude_tests::raw::http;
use latitude_tests::single::Single;
use latitude_tests::{Fixture, eventually};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

const REMOVED: &str = "removed a damaged table";
const REWRITTEN: &str = "rewrote a table";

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

fn largest_table(store: &Path) -> Result<PathBuf> {
    let files = fs::read_dir(store.join("db"))?.flatten().map(|file| file.path());
    let tables = files.filter(|path| path.extension().is_some_and(|kind| kind == "sst"));
    tables
        .max_by_key(|path| fs::metadata(path).map_or(0, |file| file.len()))
        .context("no table was flushed")
}

/// Flips a bit of a store's largest table. A second call undoes that.
fn damage(store: &Path, offset: fn(&[u8]) -> usize) -> Result<()> {
    let path = largest_table(store)?;
    let table = fs::read(&path)?;
    let offset = offset(&table);
    Ok(File::options().write(true).open(path)?.write_all_at(&[table[offset] ^ 1], offset as u64)?)
}

fn in_rows(table: &[u8]) -> usize {
    table.len() / 2
}

fn in_properties(table: &[u8]) -> usize {
    table.len() - 500
}

/// The list of meta blocks has the offset of the filter's index, which follows the filter.
fn in_filter(table: &[u8]) -> usize {
    let name = b"rocksdb.BuiltinBloomFilter";
    let found =
        table.windows(name.len()).rposition(|text| text == name).expect("the table has a filter");
    let varint = table[found + name.len()..]
        .split_inclusive(|byte| *byte < 0x80)
        .next()
        .expect("an offset follows");
    varint.iter().rev().fold(0, |offset, byte| (offset << 7) | usize::from(byte & 0x7f)) - 20
}

async fn has_rows(cli: &Cli, expected: &str) -> Result<()> {
    eventually("all rows are served", async || {
        let count = cli.ok("count").await?;
        ensure!(count.trim() == expected, "{count}");
        Ok(())
    })
    .await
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
    damage(nodes[2].store(), in_properties)?;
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
    damage(node.store(), in_rows)?;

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
async fn a_wrong_bit_in_a_filter_on_two_nodes_loses_no_write() -> Result<()> {
    let fixture = filled_cluster("filters").await?;
    let nodes = fixture.cluster().nodes();
    let cli = Cli::new(&[nodes[0].address()], fixture.dir());
    nodes[2].terminate(TIMEOUT).await?;
    cli.ok("put late value").await?;
    for node in &nodes[..2] {
        node.terminate(TIMEOUT).await?;
        damage(node.store(), in_filter)?;
    }
    for node in nodes {
        node.restart(TIMEOUT).await?;
    }
    has_rows(&cli, "31").await?;
    cli.ok("admin status --wait 1m").await?;
    for log in nodes[..2].iter().map(|node| node.log_tail(1_000)) {
        ensure!(log.contains(REWRITTEN) && !log.contains(REMOVED), "{log}");
    }
    fixture.passed();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn two_damaged_nodes_wait_for_a_quorum_and_a_dropped_child_keeps_no_copy() -> Result<()> {
    let fixture = filled_cluster("two-damaged").await?;
    let (nodes, number) = (fixture.cluster().nodes(), fixture.number(2).await?);
    let cli = Cli::new(&[nodes[0].address()], fixture.dir());
    for line in
        ["admin keyspace create shop", "admin range split m -k shop", "admin status --wait 1m"]
    {
        cli.ok(line).await?;
    }
    nodes[2].terminate(TIMEOUT).await?;
    cli.ok("admin keyspace drop shop --yes").await?;
    nodes[1].terminate(TIMEOUT).await?;
    for node in &nodes[1..] {
        damage(node.store(), in_properties)?;
        node.restart(TIMEOUT).await?;
    }
    // The first range of the dropped keyspace leaves the list once the healthy node has replied.
    for node in &nodes[1..] {
        eventually("the node names the ranges without a quorum", async || {
            let (code, body) = http(node.address(), "/readyz").await?;
            ensure!(
                code == 503 && body.contains("quorum of r1, r2") && !body.contains("r3"),
                "{body}"
            );
            Ok(())
        })
        .await?;
        ensure!(http(node.address(), "/healthz").await?.0 == 200);
    }
    ensure!(nodes[1].terminate(TIMEOUT).await?.success());
    ensure!(nodes.iter().all(|node| !node.store().join("damaged").exists()));

    damage(nodes[1].store(), in_properties)?;
    nodes[1].restart(TIMEOUT).await?;
    heals(&fixture, number).await?;
    has_rows(&cli, "30").await?;
    fixture.passed();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_replica_keeps_its_copy_and_the_other_ranges_are_rebuilt() -> Result<()> {
    let fixture = filled_cluster("single-replica").await?;
    let nodes = fixture.cluster().nodes();
    let [cli, at_damaged] = [0, 2].map(|node| Cli::new(&[nodes[node].address()], fixture.dir()));
    cli.ok("admin keyspace create solo --place ap=1").await?;
    cli.ok("put key value -k solo --session session").await?;
    nodes[2].terminate(TIMEOUT).await?;
    damage(nodes[2].store(), in_properties)?;
    nodes[2].restart(TIMEOUT).await?;
    let lacks_only = async |ranges: &[u64]| {
        let status = fixture.client("eu").status_of(&nodes[0].address().to_string()).await?;
        let names_copy = status
            .warnings
            .iter()
            .any(|warning| warning.contains("damaged/1, which may have the last rows"));
        ensure!(names_copy, "{:?}", status.warnings);
        let health = status.health.context("the node has no directory")?;
        ensure!(health.under_replicated == ranges, "{health:?}");
        let names_keyspace = health.advice.concat().contains("damaged replicas of solo on");
        ensure!(names_keyspace != ranges.is_empty(), "{health:?}");
        Ok(())
    };
    eventually("the other ranges are rebuilt", async || lacks_only(&[3]).await).await?;

    // This write depends on the lost range.
    cli.ok("put effect value --level causal --session session").await?;
    cli.ok("put later value --level causal --session other").await?;
    eventually("the node shows causal writes", async || {
        at_damaged.ok("get later --level causal --session other").await
    })
    .await?;

    cli.ok("admin keyspace drop solo --yes").await?;
    eventually("the copy outlives its range", async || lacks_only(&[]).await).await?;
    fixture.passed();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_node_rewrites_a_table_but_removes_one_only_on_request() -> Result<()> {
    let dir = RunDir::new("last-table")?;
    let (store, address) = (dir.path().join("store"), Single::free_address()?);
    let cli = Cli::new(&[address], dir.path());
    let node = Single::start(&store, address, &[])?;
    node.serves().await?;
    fill(node.client()).await?;
    node.stop().await?;

    let node = Single::start(&store, address, &["--scrub-interval", "1s"])?;
    node.serves().await?;
    let mut damaged = largest_table(&store)?;
    damage(&store, in_filter)?;
    eventually("the scrub's finding is repaired", async || {
        // A compaction at the start can replace the table before the scrub reads it.
        if !damaged.exists() {
            tokio::time::sleep(Duration::from_secs(1)).await;
            if !node.output()?.contains(REWRITTEN) {
                damaged = largest_table(&store)?;
                damage(&store, in_filter)?;
            }
        }
        let output = node.output()?;
        ensure!(output.contains(REWRITTEN) && !store.join("damaged").exists(), "{output}");
        Ok(())
    })
    .await?;
    has_rows(&cli, "30").await?;
    cli.ok("admin status --wait 1m").await?;
    node.stop().await?;

    damage(&store, in_properties)?;
    let output = Single::start(&store, address, &["--remove-damaged-table", "999999.sst"])?
        .refused()
        .await?;
    ensure!(output.contains("latitude salvage") && !store.join("damaged").exists(), "{output}");

    let table = largest_table(&store)?.display().to_string();
    let node = Single::start(&store, address, &["--recover", "--remove-damaged-table", &table])?;
    eventually("the plan of a recovery names the copy", async || {
        let plan = cli.ok("recover plan --out plan").await?;
        ensure!(plan.contains("damaged/1, which may have the last rows of r1, r2"), "{plan}");
        Ok(())
    })
    .await?;
    drop(node);
    dir.discard();
    Ok(())
}
