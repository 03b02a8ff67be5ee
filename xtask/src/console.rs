//! Checks the JavaScript of the web console, and installs what its browser tests need.

use std::env;
use std::path::PathBuf;

use anyhow::{Result, ensure};

use crate::{npm, packages};

const DIR: &str = "crates/console";

/// Runs the formatter, the linter and the type checker.
pub(crate) fn check() -> Result<()> {
    npm::check(DIR)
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
    npm::install(DIR)
}
