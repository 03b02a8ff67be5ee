//! Checks the JavaScript of the web console, and installs what its browser tests need.

use std::env;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Result, ensure};

use crate::cargo::{self, run};
use crate::packages;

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

fn install() -> Result<()> {
    run(&mut npm(&["ci", "--prefer-offline", "--no-audit", "--no-fund", "--loglevel", "error"]))
}

fn npm(args: &[&str]) -> Command {
    let mut command = Command::new("npm");
    command.current_dir(cargo::root().join("crates/console")).args(args);
    command
}
