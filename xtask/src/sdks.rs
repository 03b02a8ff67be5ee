//! Checks the source of the SDKs in `sdk/`. Their conformance suite runs with the other tests.

use std::process::Command;

use anyhow::{Context, Result};

use crate::cargo::{self, Metadata, run};
use crate::packages;

/// Runs ruff and mypy, and fails if the generated code is older than `proto/`.
pub(crate) fn check() -> Result<()> {
    packages::ensure_tools(&[("python3", "python3"), ("curl", "curl")])?;
    let has = |code: &str| {
        let output = Command::new("python3").args(["-c", code]).output();
        output.is_ok_and(|output| output.status.success())
    };
    anyhow::ensure!(
        has("import sys; assert sys.version_info >= (3, 11)"),
        "the Python SDK needs python3 3.11 or later"
    );
    if !has("import ensurepip") {
        packages::install("The Python SDK needs the module venv", &["python3-venv"])?;
    }
    let tools = Metadata::load()?.target_dir()?.join("python-tools");
    let python = |args: &[&str]| {
        let mut command = Command::new(tools.join("bin/python"));
        run(command.current_dir(cargo::root().join("sdk/python")).args(args))
    };
    run(Command::new("python3").args(["-m", "venv"]).arg(&tools))?;
    python(&[
        "-m",
        "pip",
        "install",
        "-q",
        "--disable-pip-version-check",
        "-r",
        "requirements-dev.txt",
    ])?;
    python(&["generate.py", "--check"])?;
    python(&["-m", "ruff", "format", "--no-cache", "--check"])?;
    python(&["-m", "ruff", "check", "--no-cache"])?;
    let cache = tools.join("mypy-cache");
    python(&["-m", "mypy", "--cache-dir", cache.to_str().context("the path is not UTF-8")?])
}
