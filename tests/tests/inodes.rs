//! A node on a small file system whose inodes other programs use up.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use latitude_client::{Level, Reason};
use latitude_tests::fixture::RunDir;
use latitude_tests::single::Single;
use latitude_tests::{eventually, notices};

use crate::calls::metric;

const INODES: u32 = 400;

/// A file system in memory. It is unmounted when this is dropped.
struct Tmpfs(PathBuf);

impl Tmpfs {
    fn mount(at: &Path) -> Result<Self> {
        let options = format!("size=1g,nr_inodes={INODES}");
        let mounted =
            Command::new("mount").args(["-t", "tmpfs", "-o", &options, "none"]).arg(at).output()?;
        ensure!(mounted.status.success(), "{}", String::from_utf8_lossy(&mounted.stderr));
        Ok(Self(at.to_owned()))
    }
}

impl Drop for Tmpfs {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

fn take_inodes(directory: &Path) -> Result<()> {
    fs::create_dir_all(directory)?;
    let failure = (0..INODES).find_map(|name| File::create(directory.join(name.to_string())).err());
    failure.map(drop).context("inodes are left")
}

async fn await_shortage(node: &Single, expected: u64) -> Result<()> {
    let noticed = eventually("the node notices its inodes", async || {
        ensure!(metric(node, "latitude_store_short_of_inodes").await? == expected, "not yet");
        Ok(())
    });
    noticed.await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_inodes_serves_reads_and_deletes_restarts_and_recovers() -> Result<()> {
    let dir = RunDir::new("inodes")?;
    let disk = match Tmpfs::mount(dir.path()) {
        Ok(disk) => disk,
        Err(error) => {
            notices::skipped(&format!("cannot mount a tmpfs: {error}"));
            dir.discard();
            return Ok(());
        }
    };
    let (store, other) = (dir.path().join("store"), dir.path().join("other"));
    let address = Single::free_address()?;
    let node = Single::start(&store, address, &[])?;
    node.serves().await?;
    let keyspace = node.client().keyspace("default").with_level(Level::Strict);
    for key in ["kept", "deleted"] {
        keyspace.put(key, "v").await?;
    }
    ensure!(metric(&node, "latitude_store_free_inodes").await? > 200);

    take_inodes(&other)?;
    await_shortage(&node, 1).await?;
    keyspace.delete("deleted").await?;
    node.stop().await?;
    take_inodes(&other)?;
    let node = Single::start(&store, address, &[])?;
    node.serves().await?;
    let keyspace = node.client().keyspace("default").with_level(Level::Strict);
    ensure!(keyspace.get("kept").await?.value.is_some());
    ensure!(keyspace.get("deleted").await?.value.is_none());
    let refused = keyspace.clone().with_timeout(Duration::from_secs(2)).put("new", "v").await;
    let error = refused.err().context("written to a full disk")?;
    ensure!(error.reason == Reason::DiskFull && error.to_string().contains("inodes"), "{error:?}");

    fs::remove_dir_all(other)?;
    await_shortage(&node, 0).await?;
    keyspace.put("new", "v").await?;
    node.stop().await?;
    drop(disk);
    dir.discard();
    Ok(())
}
