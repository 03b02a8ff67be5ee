//! Lints the shell scripts that build and test the packages.

use std::process::Command;

use anyhow::Result;

use crate::cargo::{self, run};
use crate::packages;

/// Runs shellcheck on every `*.sh` in `deploy` and `tests/packages`.
pub(crate) fn check() -> Result<()> {
    packages::ensure_tools(&[("shellcheck", "shellcheck")])?;
    let mut find = Command::new("find");
    find.current_dir(cargo::root()).args(["deploy", "tests/packages", "-name", "*.sh"]);
    // With `+`, find fails if shellcheck fails.
    run(find.args(["-exec", "shellcheck", "--external-sources", "{}", "+"]))
}
