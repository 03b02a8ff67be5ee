//! Checks the JavaScript of the web console, and installs what its browser tests need.

use std::path::PathBuf;
use std::process::Command;
use std::{env, fs};

use anyhow::{Result, ensure};

use crate::cargo::{self, run};
use crate::packages;

const DIR: &str = "crates/console";

/// Runs the formatter, the linter and the type checker.
pub(crate) fn check() -> Result<()> {
    install()?;
    run(&mut npm(&["run", "--silent", "check"]))
}

/// Installs Chromium and its driver.
pub(crate) fn prepare_tests() -> Result<()> {
    if env::var_os("CHROMIUM").is_none() {
        packages::ensure_tools(&[("chromium", "chromium")])?;
    }
    // The tests would be skipped.
    let browser = PathBuf::from(env::var_os("CHROMIUM").unwrap_or("/usr/bin/chromium".into()));
    ensure!(
        browser.is_file(),
        "{} is missing: set CHROMIUM to the browser's path",
        browser.display()
    );
    install()
}

/// Installs the packages, unless an earlier call has installed the same ones.
fn install() -> Result<()> {
    let dir = cargo::root().join(DIR);
    let wanted =
        [fs::read(dir.join("package.json"))?, fs::read(dir.join("package-lock.json"))?].concat();
    // `npm ci` first empties this directory, so an interrupted installation leaves no stamp.
    let stamp = dir.join("node_modules/.installed-by-xtask");
    if fs::read(&stamp).is_ok_and(|installed| installed == wanted) {
        return Ok(());
    }
    run(&mut npm(&["ci", "--prefer-offline", "--no-audit", "--no-fund", "--loglevel", "error"]))?;
    Ok(fs::write(stamp, wanted)?)
}

fn npm(args: &[&str]) -> Command {
    let mut command = Command::new("npm");
    command.current_dir(cargo::root().join(DIR)).args(args);
    command
}
