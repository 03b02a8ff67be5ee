//! Stores that lack acknowledged writes: a restored old copy, and a log that lost its end in a power failure.
//! Also a copy that runs at the same time as the original.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use latitude_client::{Keyspace, Level, wire};
use latitude_testbed::Node;
use latitude_tests::fixture::TIMEOUT;
use latitude_tests::single::Single;
use latitude_tests::{Fixture, eventually};

const SHORT_TIMEOUT: Duration = Duration::from_secs(5);

fn copy(from: &Path, to: &Path) -> Result<()> {
    fs::create_dir(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy(&entry.path(), &target)?;
        } else {
            // On macOS, `fs::copy` can keep the creation time, by which a node detects a copy.
            fs::write(target, fs::read(entry.path())?)?;
        }
    }
    Ok(())
}

async fn quarantine(fixture: &Fixture, address: &str) -> Result<String> {
    Ok(fixture.client("eu").status_of(address).await?.quarantine)
}

async fn value(keyspace: &Keyspace) -> Result<Vec<u8>> {
    let answer = keyspace.get("k").await?;
    Ok(answer.value.context("the value is lost")?.bytes.to_vec())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_copy_of_a_store_neither_votes_nor_serves_and_no_acknowledged_write_is_lost()
-> Result<()> {
    let fixture = Fixture::three("old-copy", Duration::from_millis(2)).await?;
    let (first, second, third) =
        (fixture.cluster().node(0), fixture.cluster().node(1), fixture.cluster().node(2));
    let keyspace = fixture.client("eu").keyspace("default").with_level(Level::Strict);
    keyspace.put("k", "old").await?;
    third.terminate(TIMEOUT).await?;
    let backup = third.store().with_extension("backup");
    copy(third.store(), &backup)?;
    second.terminate(TIMEOUT).await?;
    third.restart(TIMEOUT).await?;
    keyspace.put("k", "new").await?;

    // Of the two nodes with the new value, one is down, and the other has lost it from its disk.
    third.terminate(TIMEOUT).await?;
    first.kill9().await?;
    fs::remove_dir_all(third.store())?;
    fs::rename(&backup, third.store())?;
    third.start().await?;
    second.start().await?;
    let waits = eventually("the copied store is noticed", async || {
        let why = quarantine(&fixture, &third.address().to_string()).await?;
        ensure!(why.contains("files were copied"), "{why}");
        Ok(())
    });
    waits.await?;
    let short_timeout = fixture
        .client("us")
        .keyspace("default")
        .with_level(Level::Strict)
        .with_timeout(SHORT_TIMEOUT);
    let read = short_timeout.get("k").await;
    ensure!(
        read.is_err(),
        "a strict read was served without a node that has the new value: {read:?}"
    );
    ensure!(short_timeout.put("other", "x").await.is_err(), "the old copy voted for a write");

    first.start().await?;
    let refused = eventually("the node with the newer record rejects the old copy", async || {
        let why = quarantine(&fixture, &third.address().to_string()).await?;
        ensure!(why.contains("store lacks writes"), "{why}");
        Ok(())
    });
    refused.await?;
    ensure!(value(&keyspace).await? == b"new");
    ensure!(
        first.log_tail(500).contains("store refused"),
        "the other node does not log the reason"
    );
    // The quarantine is permanent.
    third.restart(TIMEOUT).await?;
    let why = quarantine(&fixture, &third.address().to_string()).await?;
    ensure!(why.contains("neither vote nor serve"), "{why}");
    fixture.passed();
    Ok(())
}

/// Tries several times to add to a counter at one node. Returns how many adds succeeded.
async fn add(address: &str) -> i64 {
    let client = latitude_client::Client::builder().seeds([address]).region("ap").build();
    let counters =
        client.keyspace("counters").with_level(Level::Causal).with_timeout(SHORT_TIMEOUT);
    let mut added = 0;
    for _ in 0..5 {
        added += i64::from(counters.add("c", 1).await.is_ok());
    }
    added
}

/// A copy of a node's store, as on a cloned machine.
struct Copied {
    store: PathBuf,
}

impl Copied {
    fn of(node: &Node) -> Result<Self> {
        let store = node.store().with_extension("clone");
        copy(node.store(), &store)?;
        Ok(Self { store })
    }

    fn start(&self, fixture: &Fixture) -> Result<Single> {
        let join: Vec<_> =
            fixture.cluster().nodes().iter().map(|node| node.address().to_string()).collect();
        let flags = ["--region", "ap", "--round-trip-max", "20ms", "--join", &join.join(",")];
        Single::start(&self.store, Single::free_address()?, &flags)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn of_two_copies_of_a_store_one_is_the_node_and_no_acknowledged_local_write_is_lost()
-> Result<()> {
    let fixture = Fixture::three("clone", Duration::from_millis(2)).await?;
    let node = fixture.cluster().node(2);
    fixture.keyspace_of("counters", 1, wire::ValueType::Counter).await?;
    let counters = fixture.client("eu").keyspace("counters").with_level(Level::Strict);
    counters.add("c", 1).await?;
    node.terminate(TIMEOUT).await?;
    let copied = Copied::of(node)?;
    node.restart(TIMEOUT).await?;
    let second = copied.start(&fixture)?;
    let address = second.address().to_string();
    eventually("the second copy is refused", async || {
        let why = quarantine(&fixture, &address).await?;
        ensure!(why.contains("in use twice"), "{why}");
        Ok(())
    })
    .await?;
    let added = add(&node.address().to_string()).await + add(&address).await;
    ensure!(added >= 5, "the original accepts no more writes: {added}");
    eventually("every acknowledged write is in the log", async || {
        let sum = counters.counter("c").await?.value;
        ensure!(sum == added + 1, "{sum}, of 1 and {added}");
        Ok(())
    })
    .await?;
    second.stop().await?;
    fixture.passed();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_that_takes_over_is_the_node_and_the_original_is_refused() -> Result<()> {
    let fixture = Fixture::three("moved", Duration::from_millis(2)).await?;
    let node = fixture.cluster().node(2);
    fixture.keyspace_of("counters", 1, wire::ValueType::Counter).await?;
    node.terminate(TIMEOUT).await?;
    let moved = Copied::of(node)?.start(&fixture)?;
    let address = moved.address().to_string();
    eventually("the other nodes accept the copy", async || {
        let status = fixture.client("eu").status_of(&address).await?;
        ensure!(status.quarantine.is_empty() && status.replicas > 0, "{status:?}");
        Ok(())
    })
    .await?;
    // Its files are still there, so it opens its replicas and must close them again.
    node.start().await?;
    eventually("the original is refused", async || {
        let status = fixture.client("eu").status_of(&node.address().to_string()).await?;
        ensure!(status.quarantine.contains("in use twice") && status.replicas == 0, "{status:?}");
        Ok(())
    })
    .await?;
    moved.stop().await?;
    fixture.passed();
    Ok(())
}

/// The newest file of the journal.
fn log_file(store: &Path) -> Result<PathBuf> {
    let mut logs = Vec::new();
    for entry in fs::read_dir(store.join("journal"))? {
        logs.push(entry?.path());
    }
    logs.into_iter().max().context("the journal is empty")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_that_lost_its_end_with_the_power_is_noticed_by_the_others() -> Result<()> {
    let fixture = Fixture::three("power", Duration::from_millis(2)).await?;
    let node = fixture.cluster().node(2);
    let keyspace = fixture.client("eu").keyspace("default").with_level(Level::Strict);
    keyspace.put("k", "old").await?;
    let (marker, log) = (node.store().join("SYNCED"), log_file(node.store())?);
    // Zeros follow the records.
    let records = || fs::read(&log)?.iter().rposition(|byte| *byte != 0).context("no record");
    let (noted, old, length) = (fs::read(&marker)?, fs::read(&log)?, records()?);
    // The node has the write when its log has grown. The others know that after one or two heartbeats.
    keyspace.put("k", "new").await?;
    eventually("the node has the write", async || {
        ensure!(records()? > length + 100, "not yet");
        Ok(())
    })
    .await?;
    tokio::time::sleep(Duration::from_secs(1)).await;
    node.kill9().await?;
    fs::write(marker, noted)?;
    fs::write(log, old)?;
    node.start().await?;
    eventually("the other nodes detect the lost writes", async || {
        let why = quarantine(&fixture, &node.address().to_string()).await?;
        ensure!(why.contains("writes durable at its start"), "{why}");
        Ok(())
    })
    .await?;
    ensure!(value(&keyspace).await? == b"new");
    fixture.passed();
    Ok(())
}
