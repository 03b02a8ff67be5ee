//! Stores that are in use, from another cluster, too new, lost, damaged or full.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use latitude_client::{Keyspace, Level, Reason, wire as v1};
use latitude_testbed::Node;
use latitude_tests::fixture::{RunDir, TIMEOUT};
use latitude_tests::single::Single;
use latitude_tests::{Fixture, eventually};
use latitude_types::ClusterId;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;

/// The store records once a second how far it is synced. After this time it has done so.
const SYNC_RECORDED: Duration = Duration::from_millis(2_500);

#[tokio::test(flavor = "multi_thread")]
async fn a_store_of_a_newer_format_is_refused_with_the_reason() -> Result<()> {
    let dir = RunDir::new("format")?;
    let store = dir.path().join("store");
    let address = Single::free_address()?;
    let node = Single::start(&store, address, &[])?;
    node.serves().await?;

    let second = Single::start(&store, Single::free_address()?, &[])?;
    let printed = second.refused().await?;
    ensure!(printed.contains("another process has the store"), "{printed}");
    node.stop().await?;

    let identity = store.join("LATITUDE");
    let text = fs::read_to_string(&identity)?;
    ensure!(text.contains("format 3\n"), "{text}");
    fs::write(&identity, text.replace("format 3\n", "format 4\n"))?;
    let printed = Single::start(&store, address, &[])?.refused().await?;
    ensure!(printed.contains("newer Latitude") && printed.contains("format 4"), "{printed}");

    fs::write(&identity, text)?;
    let node = Single::start(&store, address, &[])?;
    node.serves().await?;
    node.stop().await?;
    dir.discard();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn below_the_free_space_floor_only_deletes_and_reads_are_served() -> Result<()> {
    let dir = RunDir::new("floor")?;
    let store = dir.path().join("store");
    let address = Single::free_address()?;
    let node = Single::start(&store, address, &["--free-space-floor", "0"])?;
    node.serves().await?;
    let keyspace = node.client().keyspace("default").with_level(Level::Strict);
    for key in ["k", "l", "m"] {
        keyspace.put(key, "v").await?;
    }
    let old = v1::CreateKeyspaceRequest { name: "old".into(), ..Default::default() };
    node.client().admin().create_keyspace(old).await?;
    node.stop().await?;

    let node = Single::start(&store, address, &["--free-space-floor", "100TiB"])?;
    node.serves().await?;
    let client = node.client();
    let keyspace = client.keyspace("default").with_level(Level::Strict);
    let status = eventually("the node notices its disk", async || {
        let status = client.status_of(&node.address().to_string()).await?;
        ensure!(status.writes_refused, "not yet");
        Ok(status)
    });
    status.await?;
    let short_timeout = keyspace.clone().with_timeout(Duration::from_secs(3));
    for level in [Level::Strict, Level::Causal] {
        let short_timeout = short_timeout.clone().with_level(level);
        let error = short_timeout.put("k", "w").await.err().context("written to a full disk")?;
        ensure!(error.reason == Reason::DiskFull && !error.may_have_applied(), "{error:?}");
        short_timeout.delete(if level == Level::Strict { "l" } else { "m" }).await?;
    }
    client.admin().drop_keyspace("old").await?;
    let found = keyspace.get("k").await?.value.context("the value is lost")?;
    ensure!(&found.bytes[..] == b"v", "{found:?}");
    node.stop().await?;

    let node = Single::start(&store, address, &["--free-space-floor", "0"])?;
    node.serves().await?;
    node.client().keyspace("default").with_level(Level::Strict).put("k", "w").await?;
    node.stop().await?;
    dir.discard();
    Ok(())
}

/// Replaces a node's store by another one while the node is down.
struct Swapped<'a> {
    node: &'a Node,
    original: PathBuf,
}

impl<'a> Swapped<'a> {
    async fn take_away(node: &'a Node) -> Result<Self> {
        node.kill9().await?;
        let original = node.store().with_extension("original");
        fs::rename(node.store(), &original)?;
        Ok(Self { node, original })
    }

    async fn put_back(self) -> Result<()> {
        self.node.kill9().await?;
        fs::remove_dir_all(self.node.store())?;
        fs::rename(&self.original, self.node.store())?;
        Ok(())
    }
}

fn copy(from: &Path, to: &Path) -> Result<()> {
    fs::create_dir(to)?;
    for entry in fs::read_dir(from)? {
        let (entry, to) = (entry?, to);
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy(&entry.path(), &target)?;
        } else {
            fs::copy(entry.path(), target)?;
        }
    }
    Ok(())
}

async fn status(fixture: &Fixture, node: &Node) -> Result<v1::StatusReply> {
    Ok(fixture.client("eu").status_of(&node.address().to_string()).await?)
}

/// Whether the first node sees the node with this number as live.
async fn is_live(fixture: &Fixture, number: u32) -> Result<bool> {
    let seen = status(fixture, fixture.cluster().node(0)).await?;
    Ok(seen.nodes.iter().any(|node| node.node == number && node.live))
}

/// Waits until the node with this number is not live, and checks again a little later: another node at its
/// address must not be mistaken for it.
async fn not_live(fixture: &Fixture, number: u32) -> Result<()> {
    let missed = async || {
        ensure!(!is_live(fixture, number).await?, "n{number} is still reported as live");
        Ok(())
    };
    eventually("the node is reported as down", missed).await?;
    sleep(SYNC_RECORDED).await;
    missed().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_store_is_not_its_own_or_is_damaged_is_not_the_node_it_was() -> Result<()> {
    let fixture = Fixture::three("stores", Duration::from_millis(2)).await?;
    fixture.keyspace("kept", 4).await?;
    let keyspace = fixture.client("eu").keyspace("kept").with_timeout(TIMEOUT);
    keyspace.put("k", "v").await?;
    let (node, number) = (fixture.cluster().node(2), fixture.number(2).await?);

    let foreign = foreign_store(&fixture).await?;
    let swapped = Swapped::take_away(node).await?;
    copy(&foreign, node.store())?;
    a_foreign_store_is_kept_out(&fixture, node, number, &keyspace).await?;
    swapped.put_back().await?;

    let swapped = Swapped::take_away(node).await?;
    fs::create_dir(node.store())?;
    an_empty_store_is_kept_out(&fixture, node, number, &keyspace).await?;
    swapped.put_back().await?;

    node.restart(TIMEOUT).await?;
    eventually("the node is back with its own store", async || {
        ensure!(is_live(&fixture, number).await?, "not yet");
        ensure!(status(&fixture, node).await?.node == number, "it is another");
        Ok(())
    })
    .await?;
    a_shortened_log_is_quarantined(&fixture, node, number, &keyspace).await?;
    fixture.passed();
    Ok(())
}

/// Creates the store of a node in another cluster.
async fn foreign_store(fixture: &Fixture) -> Result<PathBuf> {
    let store = fixture.dir().join("foreign");
    let node = Single::start(&store, Single::free_address()?, &[])?;
    node.serves().await?;
    node.client().keyspace("default").with_level(Level::Strict).put("k", "foreign").await?;
    node.stop().await?;
    Ok(store)
}

async fn a_foreign_store_is_kept_out(
    fixture: &Fixture,
    node: &Node,
    number: u32,
    keyspace: &Keyspace,
) -> Result<()> {
    let cluster = status(fixture, fixture.cluster().node(0)).await?.cluster_id;
    node.start().await?;
    ensure!(!node.ended(TIMEOUT).await?.success(), "it ended without an error");
    let (log, cluster) = (node.log_tail(500), ClusterId(cluster[..].try_into()?));
    ensure!(log.contains(&format!("belongs to n{number} of cluster {cluster}")), "{log}");
    not_live(fixture, number).await?;
    keyspace.put("k", "v").await?;
    Ok(())
}

async fn an_empty_store_is_kept_out(
    fixture: &Fixture,
    node: &Node,
    number: u32,
    keyspace: &Keyspace,
) -> Result<()> {
    node.restart(TIMEOUT).await?;
    let new = eventually("the node with the empty store waits", async || {
        let status = status(fixture, node).await?;
        ensure!(status.not_serving.contains(&format!("belongs to n{number}.")), "{status:?}");
        Ok(status)
    })
    .await?;
    ensure!(new.node == 0, "it came back as n{}", new.node);
    ensure!(new.replicas == 0, "it holds {} replicas of the node it replaced", new.replicas);
    not_live(fixture, number).await?;
    keyspace.put("k", "v").await?;
    Ok(())
}

async fn a_shortened_log_is_quarantined(
    fixture: &Fixture,
    node: &Node,
    number: u32,
    keyspace: &Keyspace,
) -> Result<()> {
    for round in 0..50 {
        keyspace.put(format!("k{round}"), vec![b'x'; 1_000]).await?;
    }
    sleep(SYNC_RECORDED).await;
    node.kill9().await?;
    shorten_log(&node.store().join("journal"))?;
    node.restart(TIMEOUT).await?;
    let status =
        eventually("the node reports its status", async || status(fixture, node).await).await?;
    ensure!(!status.quarantine.is_empty(), "the damage was not noticed: {status:?}");
    ensure!(status.quarantine.contains("neither vote nor serve"), "{}", status.quarantine);
    ensure!(status.leaders == 0, "it leads {} ranges", status.leaders);

    // The two other nodes are a quorum, and the third does not count: without one of the two, nothing commits.
    keyspace.put("k", "by two").await?;
    eventually("others lead every range", async || {
        let ranges = fixture.ranges("kept").await?;
        ensure!(ranges.iter().all(|range| range.leader != number), "it still leads one");
        Ok(())
    })
    .await?;
    fixture.cluster().node(1).kill9().await?;
    let short_timeout = keyspace.clone().with_timeout(Duration::from_secs(5));
    let written = short_timeout.put("k", "by one").await;
    ensure!(written.is_err(), "a quarantined replica voted or acknowledged: {written:?}");
    fixture.cluster().node(1).restart(TIMEOUT).await?;
    keyspace.put("k", "by two again").await?;
    Ok(())
}

/// Removes the second half of the records in the newest file of the journal. Zeros follow them.
fn shorten_log(journal: &Path) -> Result<()> {
    let files =
        fs::read_dir(journal)?.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
    let newest = files.iter().max().context("the journal is empty")?;
    let length =
        fs::read(newest)?.iter().rposition(|byte| *byte != 0).context("it has no record")?;
    fs::OpenOptions::new().write(true).open(newest)?.set_len(length as u64 / 2)?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_background_error_of_the_store_stops_the_node_with_the_reason() -> Result<()> {
    let dir = RunDir::new("failed")?;
    let store = dir.path().join("store");
    let node = Single::start(&store, Single::free_address()?, &["--memory", "128MiB"])?;
    node.serves().await?;
    // The next flush of RocksDB fails, while the journal still syncs: directories take the names of its tables.
    for number in 0..100 {
        let _ = fs::create_dir(store.join(format!("db/{number:06}.sst")));
    }
    let keyspace = node.client().keyspace("default").with_level(Level::Strict);
    let writer = tokio::spawn(async move {
        for key in 0..64 {
            let _ = keyspace.put(key.to_string(), vec![b'x'; 256 << 10]).await;
        }
    });
    let output = node.refused().await?;
    writer.abort();
    let is_reason = |line: &str| {
        line.contains("error: the store has failed") && line.contains("Is a directory")
    };
    ensure!(output.lines().any(is_reason), "{output}");
    dir.discard();
    Ok(())
}

/// A conditional write reads the old value at every replica, so one of them reads the damaged block while it
/// applies the entry.
#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_applies_an_entry_to_a_damaged_table_is_rebuilt() -> Result<()> {
    let fixture = Fixture::three("table", Duration::from_millis(2)).await?;
    let keyspace = fixture.client("eu").keyspace("default").with_level(Level::Strict);
    let keys = || (0..100).map(|key| format!("k{key:03}"));
    let mut random = SmallRng::seed_from_u64(1);
    for key in keys() {
        keyspace.put(key, random.random::<[u8; 1024]>().to_vec()).await?;
    }
    fixture.target().replicas_equal("default", TIMEOUT).await?;
    let (node, number) = (fixture.cluster().node(2), fixture.number(2).await?);
    // RocksDB compacts the first tables at the next start, and a compaction that meets the damage removes the table.
    node.terminate(TIMEOUT).await?;
    node.restart(TIMEOUT).await?;
    fixture.live().await?;
    node.terminate(TIMEOUT).await?;
    let files = fs::read_dir(node.store().join("db"))?.flatten().map(|file| file.path());
    let tables = files.filter(|path| path.extension().is_some_and(|kind| kind == "sst"));
    let table = tables.max_by_key(|path| fs::metadata(path).map_or(0, |file| file.len()));
    let table = table.context("the stopped node has flushed no table")?;
    let mut bytes = fs::read(&table)?;
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&table, bytes)?;
    node.restart(TIMEOUT).await?;

    for key in keys() {
        keyspace.put_if_absent(key, "new").await?;
    }
    eventually("the replica is rebuilt", async || {
        let ranges = fixture.ranges("default").await?;
        let own = ranges[0].replicas.iter().filter(|replica| replica.node == number);
        // The rebuild may cause a compaction of the table. Its removal then needs a second rebuild.
        let generation = 2 + u32::from(node.log_tail(1_000).contains("removed a damaged table"));
        ensure!(own.map(|replica| replica.generation).eq([generation]), "{ranges:?}");
        let health =
            status(&fixture, node).await?.health.context("the node is not in the cluster")?;
        ensure!(health.healthy(), "{health:?}");
        Ok(())
    })
    .await?;
    fixture.target().replicas_equal("default", TIMEOUT).await?;
    fixture.passed();
    Ok(())
}
