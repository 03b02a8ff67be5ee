//! Runs the simulation of a whole cluster.

use anyhow::Result;

use crate::cargo::{Metadata, cargo, run};
use crate::run::exec;

/// Runs `latitude-sim` with these arguments. It does not link RocksDB, so it needs no setup.
pub(crate) fn sim(args: &[String]) -> Result<()> {
    // With `--workspace` and any test target, cargo selects the features of `cargo xtask test` and reuses its crates.
    let build = ["build", "--workspace", "--bin", "latitude-sim", "--test", "probe"];
    run(&mut cargo(&build))?;
    exec(&Metadata::load()?.target_dir()?.join("debug/latitude-sim"), |sim| sim.args(args))
}
