//! Runs the simulation of a whole cluster.

use anyhow::Result;

use crate::cargo::{Metadata, cargo, run};
use crate::run::become_program;

/// Runs seeds, or one of them again. The arguments are those of `latitude-sim`.
///
/// It needs no RocksDB, hence no setup. It uses the profile of the tests, so that their compiled crates can be reused.
pub(crate) fn sim(args: &[String]) -> Result<()> {
    run(&mut cargo(&["build", "-p", "latitude-sim", "--bin", "latitude-sim"]))?;
    let program = Metadata::load()?.target_dir()?.join("debug").join("latitude-sim");
    become_program(&program, |sim| sim.args(args))
}
