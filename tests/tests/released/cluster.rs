//! The three killed stores of the first release, from `tests/compat`. Their directory has enabled no feature level.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use latitude_client::{Client, Commit, Level, Transaction};
use latitude_tests::cli::Cli;
use latitude_tests::eventually;
use latitude_tests::fixture::RunDir;
use latitude_tests::single::Single;

const REGIONS: [&str; 3] = ["eu", "us", "ap"];

struct Sample {
    dir: RunDir,
    addresses: [SocketAddr; 3],
}

impl Sample {
    fn unpack() -> Result<Self> {
        let dir = RunDir::new("released-cluster")?;
        let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join("compat/cluster-a904995.tar.xz");
        let status =
            Command::new("tar").arg("xJf").arg(archive).current_dir(dir.path()).status()?;
        ensure!(status.success(), "tar ended with {status}");
        let addresses = [Single::free_address()?, Single::free_address()?, Single::free_address()?];
        Ok(Self { dir, addresses })
    }

    fn start(&self, index: usize) -> Result<Single> {
        let join = self.addresses.map(|address| address.to_string()).join(",");
        let flags = ["--region", REGIONS[index], "--join", &join, "--round-trip-max", "20ms"];
        let store = self.dir.path().join(format!("n{}", index + 1));
        Single::start(&store, self.addresses[index], &flags)
    }
}

/// Waits until the counter has this value.
async fn likes_are(client: &Client, level: Level, expected: i64) -> Result<()> {
    let likes = client.keyspace("likes").with_level(level);
    eventually("the counter has its value", async || {
        let found = likes.counter("post").await?.value;
        ensure!(found == expected, "{level:?}: {found} instead of {expected}");
        Ok(())
    })
    .await
}

/// Each node holds one unfolded add to `likes/post`: 1 on the first, 10 on the second, and 100 on the third.
#[tokio::test(flavor = "multi_thread")]
async fn an_old_cluster_serves_before_all_its_nodes_have_started() -> Result<()> {
    let sample = Sample::unpack()?;

    // Without a quorum, no node can write the marker of a feature level.
    let first = sample.start(0)?;
    let client = first.client();
    likes_are(&client, Level::Causal, 1).await?;
    let keys = client.keyspace("default");
    let greeting = keys.clone().with_level(Level::Causal).get("greeting").await?.value;
    ensure!(greeting.is_some_and(|value| value.bytes == "hello"), "the stored row is missing");

    let second = sample.start(1)?;
    likes_are(&client, Level::Strict, 11).await?;
    let (keys, wide) = (keys.with_level(Level::Strict), client.keyspace("wide"));
    keys.clone().with_ttl(Duration::from_secs(1)).put("short", "v").await?;
    // A sequential read looks at no clock, so the leader must remove the key.
    eventually("the key is removed", async || {
        ensure!(keys.clone().with_level(Level::Sequential).get("short").await?.value.is_none());
        Ok(())
    })
    .await?;
    let commit = Commit::new()
        .on(&keys, Transaction::new().if_value("greeting", "hello").put("greeting", "bonjour"))
        .on(&wide, Transaction::new().put("order", "lamp"));
    ensure!(client.commit(commit).await?.value.is_applied(), "the transaction was not applied");

    let third = sample.start(2)?;
    let cli = Cli::new(&[third.address()], sample.dir.path());
    cli.ok("admin status --wait 1m").await?;
    likes_are(&third.client(), Level::Strict, 111).await?;
    ensure!(cli.ok("get greeting --level strict").await? == "bonjour\n");
    ensure!(cli.ok("get order -k wide --level strict").await? == "lamp\n");
    cli.ok("admin audit").await?;
    for node in [first, second, third] {
        node.stop().await?;
    }
    sample.dir.discard();
    Ok(())
}
