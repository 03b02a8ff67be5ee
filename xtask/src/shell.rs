//! Lints the shell scripts that build and test the packages, and those that check compatibility or show a fault.

use std::process::Command;

use anyhow::Result;

use crate::cargo::{self, run};
use crate::packages;

/// Runs shellcheck on every `*.sh` in `deploy`, `tests/packages` and `tests/known-faults`, and
/// on the scripts in `tests/compat`.
pub(crate) fn check() -> Result<()> {
    packages::ensure_tools(&[("shellcheck", "shellcheck")])?;
    let mut find = Command::new("find");
    find.current_dir(cargo::root()).args([
        "deploy",
        "tests/packages",
        "tests/compat",
        "tests/known-faults",
        "-type",
        "f",
    ]);
    find.args(["(", "-name", "*.sh", "-o", "-name", "check-*", ")"]);
    // With `+`, find fails if shellcheck fails.
    run(find.args(["-exec", "shellcheck", "--external-sources", "{}", "+"]))
}
