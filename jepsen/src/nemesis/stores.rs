//! Faults of disks and of the files on them.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use latitude_testbed::Syncs;
use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use tokio::time::sleep;

use super::processes::{START_TIMEOUT, node_by_name, random_node, restart};
use super::{all, defects};
use crate::bed::Bed;
use crate::target::eventually;

/// How long syncs are skipped before a power failure, if that bug is injected. The kernel's background
/// writeback does not start this soon.
const SKIPPED_FOR: Duration = Duration::from_secs(3);
/// On a slow machine they are skipped for longer, until this many operations have succeeded.
const SKIPPED_OPERATIONS: u64 = 100;
/// The kernel writes a page back after 30 s.
const SKIPPED_FOR_MAX: Duration = Duration::from_secs(20);

/// The timeout for rebuilding a node's quarantined replicas.
pub(super) const REBUILD_TIMEOUT: Duration = Duration::from_secs(300);

/// The maximum number of consecutive bytes to corrupt.
const DAMAGED_MAX: u64 = 64;

pub(super) async fn wipe(bed: &Bed, random: &mut SmallRng) -> Result<Vec<String>> {
    let name = random_node(bed, random).name().to_owned();
    replace(bed, &name).await?;
    Ok(vec![name])
}

/// Starts a node with an empty store, as after its disk was replaced.
pub(super) async fn replace(bed: &Bed, name: &str) -> Result<()> {
    let node = node_by_name(bed, name)?;
    let _pause = bed.target().pause_local_writes().await;
    node.kill9().await?;
    clear(node.store())?;
    restart(bed, &[name.to_owned()]).await
}

/// Removes everything in a store, except the directory itself, which may be the mount point of a disk.
pub(super) fn clear(store: &Path) -> Result<()> {
    for entry in fs::read_dir(store)? {
        let path = entry?.path();
        match path.is_dir() {
            true => fs::remove_dir_all(path)?,
            false => fs::remove_file(path)?,
        }
    }
    Ok(())
}

/// Ends [`damage`] as the manual describes. The store is replaced if its node has exited or reports that it
/// needs an empty store. A single quarantined replica must be rebuilt automatically.
pub(super) async fn repair(bed: &Bed, nodes: &[String]) -> Result<()> {
    // RocksDB finds damage in a table only when it reads that block, which could stop the node during a later fault.
    let is_latent =
        bed.damaged.as_ref().is_some_and(|file| file.extension() == Some("sst".as_ref()));
    for name in nodes {
        let node = node_by_name(bed, name)?;
        let address = node.address().to_string();
        let needs_new_store =
            eventually("the damaged node has recovered", REBUILD_TIMEOUT, async || {
                if node.pid().await.is_none() {
                    return Ok(true);
                }
                let status = bed.target().any().status_of(&address).await?;
                if status.quarantine.contains("empty store") {
                    return Ok(true);
                }
                ensure!(status.quarantine.is_empty(), "{}", status.quarantine);
                let health = status.health.context("the node has not read the directory")?;
                ensure!(health.under_replicated.is_empty(), "{health:?}");
                Ok(false)
            });
        if is_latent || needs_new_store.await? {
            replace(bed, name).await?;
        }
    }
    Ok(())
}

pub(super) async fn lose_power(bed: &Bed) -> Result<Vec<String>> {
    let nodes: Vec<usize> = (0..bed.cluster.nodes().len()).collect();
    if bed.skips_syncs {
        defects::set_syncs(bed, Syncs::Skipped)?;
        let served = bed.target().await_successes(SKIPPED_OPERATIONS, SKIPPED_FOR_MAX);
        tokio::join!(sleep(SKIPPED_FOR), served);
    }
    bed.cluster.lose_power(&nodes).await?;
    if bed.skips_syncs {
        defects::set_syncs(bed, Syncs::Made)?;
    }
    Ok(all(bed))
}

pub(super) fn fill(bed: &Bed, random: &mut SmallRng) -> Result<Vec<String>> {
    let node = random_node(bed, random);
    node.disk().context("the node has no dedicated disk")?.fill()?;
    Ok(vec![node.name().to_owned()])
}

/// Ends [`fill`]. A node that stopped because of the full disk starts again.
pub(super) async fn free(bed: &Bed, nodes: &[String]) -> Result<()> {
    for name in nodes {
        let node = node_by_name(bed, name)?;
        node.disk().context("the node has no dedicated disk")?.free()?;
        if node.pid().await.is_none() {
            restart(bed, std::slice::from_ref(name)).await?;
        }
    }
    Ok(())
}

/// Stops a node, damages one of its files, and starts it again. The node may refuse to start.
pub(super) async fn damage(
    bed: &mut Bed,
    random: &mut SmallRng,
    how: fn(&File, u64, &mut SmallRng) -> Result<()>,
) -> Result<Vec<String>> {
    let node = random_node(bed, random);
    let _pause = bed.target().pause_local_writes().await;
    // After a crash, damage in the journal affects the whole store. After a clean stop it affects single rows.
    if random.random_bool(0.5) {
        node.terminate(START_TIMEOUT).await?;
    } else {
        node.kill9().await?;
    }
    let (path, len) = random_file(node.store(), random)?;
    how(&OpenOptions::new().read(true).write(true).open(&path)?, len, random)?;
    node.start().await?;
    let name = node.name().to_owned();
    bed.damaged = Some(path);
    Ok(vec![name])
}

pub(super) fn flip(file: &File, len: u64, random: &mut SmallRng) -> Result<()> {
    // Most of a new journal segment is zeros, which hold no data.
    let mut content = vec![0; len as usize];
    file.read_exact_at(&mut content, 0)?;
    let len = content.iter().rposition(|byte| *byte != 0).map_or(len, |last| last as u64 + 1);
    let at = random.random_range(0..len);
    let count = random.random_range(1..=DAMAGED_MAX).min(len - at);
    let bytes = &mut content[at as usize..][..count as usize];
    bytes.iter_mut().for_each(|byte| *byte ^= random.random_range(1..=u8::MAX));
    Ok(file.write_all_at(bytes, at)?)
}

pub(super) fn truncate(file: &File, len: u64, random: &mut SmallRng) -> Result<()> {
    Ok(file.set_len(random.random_range(0..len))?)
}

/// Picks a random file, and returns it with its length. Each kind of file is equally likely. Files of one
/// kind have names that differ only in their digits.
fn random_file(store: &Path, random: &mut SmallRng) -> Result<(PathBuf, u64)> {
    let mut kinds: BTreeMap<String, Vec<_>> = BTreeMap::new();
    for file in files_in(store)? {
        let kind = file.0.to_string_lossy().replace(char::is_numeric, "");
        kinds.entry(kind).or_default().push(file);
    }
    let kinds: Vec<_> = kinds.into_values().collect();
    let file = kinds.choose(random).and_then(|files| files.choose(random));
    file.cloned().context("the store has no files")
}

/// The files below a directory that are not empty, with their lengths, in a fixed order.
pub(crate) fn files_in(dir: &Path) -> Result<Vec<(PathBuf, u64)>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        match entry.metadata()? {
            known if known.is_dir() => files.extend(files_in(&entry.path())?),
            known if known.len() > 0 => files.push((entry.path(), known.len())),
            _ => {}
        }
    }
    files.sort();
    Ok(files)
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    #[test]
    fn the_only_file_of_its_kind_is_drawn_as_often_as_all_tables() {
        let (dir, mut random) = (tempfile::tempdir().unwrap(), SmallRng::seed_from_u64(1));
        for name in (0..30).map(|at| format!("{at}.sst")).chain(["7.log".to_owned()]) {
            fs::write(dir.path().join(name), "data").unwrap();
        }
        let drawn = (0..100).map(|_| random_file(dir.path(), &mut random).unwrap().0);
        assert!((30..70).contains(&drawn.filter(|path| path.ends_with("7.log")).count()));
    }
}
