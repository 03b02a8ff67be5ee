//! Runs npm in the packages of the source tree.

use std::fs;
use std::process::Command;

use anyhow::Result;

use crate::cargo::{self, run};

/// Runs the formatter, the linter and the type checker of the package in `dir`.
pub(crate) fn check(dir: &str) -> Result<()> {
    install(dir)?;
    run(&mut npm(dir, &["run", "--silent", "check"]))
}

/// Installs the dependencies of the package in `dir`, unless an earlier call has installed the same ones.
pub(crate) fn install(dir: &str) -> Result<()> {
    let path = |name: &str| cargo::root().join(dir).join(name);
    let wanted = [fs::read(path("package.json"))?, fs::read(path("package-lock.json"))?].concat();
    // `npm ci` first empties this directory, so an interrupted installation leaves no stamp.
    let stamp = path("node_modules/.installed-by-xtask");
    if fs::read(&stamp).is_ok_and(|installed| installed == wanted) {
        return Ok(());
    }
    let install = ["ci", "--prefer-offline", "--no-audit", "--no-fund", "--loglevel", "error"];
    run(&mut npm(dir, &install))?;
    Ok(fs::write(stamp, wanted)?)
}

fn npm(dir: &str, args: &[&str]) -> Command {
    let mut command = Command::new("npm");
    command.current_dir(cargo::root().join(dir)).args(args);
    command
}
