//! Runs the simulation of a whole cluster.

use anyhow::Result;

use crate::run::{build_quick, exec};

/// Runs `latitude-sim` with these arguments. It does not link RocksDB, so it needs no setup.
pub(crate) fn sim(args: &[String]) -> Result<()> {
    exec(&build_quick(&["--bin", "latitude-sim"])?.join("latitude-sim"), |sim| sim.args(args))
}
