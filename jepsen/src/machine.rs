//! Detects the fault injection features that this machine supports, and prints why any is unavailable.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use latitude_testbed::{Defects, Disk, Hosts};

/// The available fault injection features.
pub(crate) struct Machine {
    /// `None`: all nodes are on loopback.
    pub hosts: Option<Hosts>,
    /// Whether each store can have a dedicated disk.
    pub has_disks: bool,
    /// The preload library. Without it, sync and clock faults in running nodes are unavailable.
    pub preload: Option<PathBuf>,
}

impl Machine {
    /// Probes each feature once. `program` is the nodes' binary. Nodes load the library only if a fault needs
    /// it.
    pub(crate) async fn find(program: &Path, has_hosts: bool, needs_library: bool) -> Result<Self> {
        let dir = tempfile::tempdir()?;
        let hosts = if has_hosts { Some(Hosts::open().await?) } else { None };
        let has_disks = has_hosts
            && Disk::probe(dir.path())
                .await
                .inspect_err(|why| {
                    println!("Dedicated disks for the stores are unavailable: {why:#}")
                })
                .is_ok();
        let preload = match needs_library {
            true => library(dir.path(), program)
                .await
                .inspect_err(|why| {
                    println!(
                        "The preload library for sync and clock faults is unavailable: {why:#}"
                    )
                })
                .ok(),
            false => None,
        };
        Ok(Self { hosts, has_disks, preload })
    }
}

async fn library(dir: &Path, program: &Path) -> Result<PathBuf> {
    ensure!(cfg!(target_os = "linux"), "it needs Linux");
    let own = std::env::current_exe().context("cannot find the path of this program")?;
    let library = latitude_jepsen::preload::library_beside(&own);
    Defects::probe(&library, program, dir).await?;
    Ok(library)
}
