//! Stalled nodes and slow links. Each transfer takes longer than its `--timeout`.

use std::time::Duration;

use anyhow::{Result, ensure};
use latitude_testbed::{Bandwidth, Link, LinkOptions};
use latitude_tests::fixture::{RunDir, turn};
use latitude_tests::single::Single;
use tokio::time::sleep;

use super::super::{Cli, with_node};

/// 5 MB, which take 10 s on the slow link.
const ROWS: usize = 50;
const VALUE_LEN: usize = 100_000;
const TIMEOUT: &str = "--timeout 8s";

/// A node that clients reach only through a link.
struct Remote {
    cli: Cli,
    link: Link,
    node: Single,
}

impl Remote {
    async fn start(dir: &RunDir, name: &str) -> Result<Self> {
        let address = Single::free_address()?;
        let link = Link::open(LinkOptions::to(address)).await?;
        let flags = ["--advertise", &link.address().to_string()];
        let node = Single::start(&dir.path().join(name), address, &flags)?;
        node.serves().await?;
        Ok(Self { cli: Cli::new(&[link.address()], dir.path()), link, node })
    }

    /// Runs a command at 4 Mbit/s.
    async fn slowly(&self, line: &str) -> Result<String> {
        self.link.set_bandwidth(Bandwidth::megabits(4));
        let output = self.cli.ok(&format!("{line} {TIMEOUT}")).await;
        self.link.set_bandwidth(Bandwidth::UNLIMITED);
        output
    }
}

/// Runs a test with two empty clusters and the file `rows.tsv`. The second cluster must then have these rows.
async fn copy(name: &str, test: impl AsyncFnOnce(&Remote, &Remote) -> Result<()>) -> Result<()> {
    let _turn = turn().await;
    let dir = RunDir::new(name)?;
    let value = "v".repeat(VALUE_LEN);
    let rows: String = (0..ROWS).map(|row| format!("k{row:02}\t{value}\n")).collect();
    std::fs::write(dir.path().join("rows.tsv"), &rows)?;
    let source = Box::pin(Remote::start(&dir, "source")).await?;
    let target = Box::pin(Remote::start(&dir, "target")).await?;
    Box::pin(test(&source, &target)).await?;
    ensure!(target.cli.ok("export").await? == rows, "the copy has other rows");
    drop((source, target));
    dir.discard();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_and_an_import_end_over_a_slow_link() -> Result<()> {
    copy("slow-import", async |source, target| {
        source.cli.ok("import rows.tsv").await?;
        let (exported, imported) =
            tokio::join!(source.slowly("export"), target.slowly("import rows.tsv"));
        ensure!(exported?.lines().count() == ROWS);
        imported.map(drop)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_and_a_restore_end_over_a_slow_link() -> Result<()> {
    copy("slow-backup", async |source, target| {
        // With an open watch, the rows come from the node's buffer of changes and not from a scan.
        let _watch = source.node.client().keyspace("default").watch("other").await?;
        source.cli.ok("backup create place").await?;
        source.cli.ok("import rows.tsv").await?;
        source.slowly("backup create place").await?;
        let received = source.link.counts().back.delivered as usize;
        ensure!(received < ROWS * VALUE_LEN * 5 / 4, "rows crossed twice: {received} bytes");
        target.slowly("restore place").await.map(drop)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_wait_for_a_stalled_node_until_their_timeout() -> Result<()> {
    with_node("stalled", async |cli, node| {
        node.process().pause().await?;
        let lines = [
            "admin nodes",
            "admin deltas",
            "admin keyspace create late",
            "top",
            "backup create place",
        ];
        let spawned = lines.iter().map(|line| cli.spawn(&format!("{line} --timeout 50s")));
        let mut commands = spawned.collect::<Result<Vec<_>>>()?;
        cli.exits(3, "admin status --timeout 1s").await?;
        sleep(Duration::from_secs(2)).await;
        node.process().resume()?;
        for command in &mut commands {
            command.exits(0).await?;
        }
        Ok(())
    })
    .await
}
