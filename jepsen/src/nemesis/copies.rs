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

use super::processes::{START_TIMEOUT, node_by_name, random_node};
use super::stores::{clear, replace};
use crate::bed::Bed;

/// Returns the path of a node's copy. It is outside the store, which may be the mount point of a disk.
fn copy_path(node: &Node) -> PathBuf {
    node.store().with_extension("copy")
}

pub(super) async fn copy(bed: &Bed, random: &mut SmallRng) -> Result<Vec<String>> {
    let node = random_node(bed, random);
    node.terminate(START_TIMEOUT).await?;
    copy_files(node.store(), &copy_path(node))?;
    node.restart(START_TIMEOUT).await?;
    Ok(vec![node.name().to_owned()])
}

/// Waits for half of `time`, restores the copies, and waits for the other half.
pub(super) async fn restore(bed: &Bed, nodes: &[String], time: Duration) -> Result<()> {
    sleep(time / 2).await;
    for name in nodes {
        let node = node_by_name(bed, name)?;
        let _pause = bed.target().pause_local_writes().await;
        node.kill9().await?;
        clear(node.store())?;
        copy_files(&copy_path(node), node.store())?;
        fs::remove_dir_all(copy_path(node))?;
        node.start().await?;
    }
    sleep(time / 2).await;
    Ok(())
}

/// Gives an empty store to each node that the cluster rejects, as an operator would.
pub(super) async fn replace_refused(bed: &Bed, nodes: &[String]) -> Result<()> {
    for name in nodes {
        let address = node_by_name(bed, name)?.address().to_string();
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
            // On macOS, `fs::copy` can keep the creation time, by which a node detects a copy.
            false => fs::write(target, fs::read(entry.path())?)?,
        }
    }
    Ok(())
}
