//! Runs the simulation of a whole cluster.

use std::path::PathBuf;

use anyhow::Result;

use crate::cargo::{Metadata, cargo, run};
use crate::run::exec;

/// Runs `latitude-sim` with these arguments.
pub(crate) fn sim(args: &[String]) -> Result<()> {
    exec(&build(&[])?, |sim| sim.args(args))
}

/// Builds `latitude-sim` with these additional flags for cargo, and returns its path. It does not link RocksDB, so it
/// needs no setup.
pub(crate) fn build(flags: &[&str]) -> Result<PathBuf> {
    // With `--workspace` and any test target, cargo selects the features of `cargo xtask test` and reuses its crates.
    let build = ["build", "--workspace", "--bin", "latitude-sim", "--test", "determinism"];
    run(cargo(&build).args(flags))?;
    Ok(Metadata::load()?.target_dir()?.join("debug").join("latitude-sim"))
}
