//! Detects the fault injection features that this machine supports, and prints why any is unavailable.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use latitude_testbed::{Defects, Disk, Hosts};

/// The `latitude-preload` library, which is built next to this program.
const LIBRARY: &str = "liblatitude_preload.so";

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
    // Cargo copies the library out of its build directory only if the command names its package.
    let builds = std::fs::read_dir(own.with_file_name("build").join("latitude-preload"));
    let built =
        builds.into_iter().flatten().flatten().map(|it| it.path().join("out").join(LIBRARY));
    let dated = built.filter_map(|path| Some((path.metadata().ok()?.modified().ok()?, path)));
    let library = dated.max().map_or_else(|| own.with_file_name(LIBRARY), |(_, path)| path);
    Defects::probe(&library, program, dir).await?;
    Ok(library)
}
