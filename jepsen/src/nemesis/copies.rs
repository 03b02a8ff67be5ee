//! Restores a store from a stale copy, which lacks the writes that its node has acknowledged since.
//!
//! ```text
//!   begin ── copy ── the cluster keeps running ── copy restored ── the node is rejected, or catches up ── end
//! ```

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;
use latitude_testbed::Node;
use rand::rngs::SmallRng;
use tokio::time::sleep;

use super::processes::{START_MAX, any, named};
use super::stores::{clear, replace};
use crate::bed::Bed;

/// Returns the path of a node's copy. It is outside the store, which may be the mount point of a disk.
fn place(node: &Node) -> PathBuf {
    node.store().with_extension("copy")
}

pub(super) async fn copy(bed: &Bed, random: &mut SmallRng) -> Result<Vec<String>> {
    let node = any(bed, random);
    node.terminate(START_MAX).await?;
    copy_files(node.store(), &place(node))?;
    node.restart(START_MAX).await?;
    Ok(vec![node.name().to_owned()])
}

/// Waits for half of `time`, restores the copies, and waits for the other half.
pub(super) async fn put_back(bed: &Bed, nodes: &[String], time: Duration) -> Result<()> {
    sleep(time / 2).await;
    for name in nodes {
        let node = named(bed, name)?;
        let _held = bed.target().hold_local_writes().await;
        node.kill9().await?;
        clear(node.store())?;
        copy_files(&place(node), node.store())?;
        fs::remove_dir_all(place(node))?;
        node.start().await?;
    }
    sleep(time / 2).await;
    Ok(())
}

/// Gives an empty store to each node that the cluster rejects, as an operator would.
pub(super) async fn replace_refused(bed: &Bed, nodes: &[String]) -> Result<()> {
    for name in nodes {
        let address = named(bed, name)?.address().to_string();
        let serves = match bed.target().any().status_of(&address).await {
            Ok(status) => status.quarantine.is_empty(),
            Err(_) => false,
        };
        if !serves {
            replace(bed, name).await?;
        }
    }
    Ok(())
}

/// Copies all files below a directory to another one, which may exist.
fn copy_files(from: &Path, to: &Path) -> Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        match entry.file_type()?.is_dir() {
            true => copy_files(&entry.path(), &target)?,
            false => _ = fs::copy(entry.path(), target)?,
        }
    }
    Ok(())
}
