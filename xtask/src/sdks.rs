//! Checks the source of the SDKs in `sdk/`, of the Java client and of the matrix. The conformance suite runs with the other tests.

use std::process::Command;

use anyhow::{Context, Result};

use crate::cargo::{self, Metadata, run};
use crate::{npm, packages};

/// Runs each language's linter and type checker, and fails if generated code is older than `proto/`.
pub(crate) fn check() -> Result<()> {
    require_toolchains()?;
    python()?;
    npm::check("sdk/typescript")?;
    npm::check("benches/matrix")?;
    go()?;
    java()
}

/// Runs the unit tests of the Go SDK. Fails if the conformance suite lacks a toolchain.
pub(crate) fn test() -> Result<()> {
    require_toolchains()?;
    run(Command::new("go").current_dir(cargo::root().join("sdk/go")).args(["test", "./..."]))
}

fn require_toolchains() -> Result<()> {
    packages::ensure_tools(&[("python3", "python3"), ("curl", "curl")])?;
    let has = |code: &str| {
        let output = Command::new("python3").args(["-c", code]).output();
        output.is_ok_and(|output| output.status.success())
    };
    anyhow::ensure!(
        has("import sys; assert sys.version_info >= (3, 15)"),
        "the Python SDK needs python3 3.15 or later"
    );
    if !has("import ensurepip") {
        packages::install("The Python SDK needs the module venv", &["python3-venv"])?;
    }
    let is_recent = "process.exit(parseInt(process.versions.node) >= 26 ? 0 : 1)";
    require("Node.js 26 or later, with npm", Command::new("node").args(["-e", is_recent]))?;
    // An older version cannot read `go.mod`.
    require(
        "Go 1.27 or later",
        Command::new("go").current_dir(cargo::root().join("sdk/go")).args(["list", "-m"]),
    )
}

fn go() -> Result<()> {
    let dir = cargo::root().join("sdk/go");
    run(Command::new(dir.join("generate.sh")).arg("--check"))?;
    let unformatted = cargo::output(Command::new("gofmt").current_dir(&dir).args([
        "-l",
        ".",
        "../../benches/matrix/driver.go",
    ]))?;
    anyhow::ensure!(unformatted.trim().is_empty(), "run gofmt -w in sdk/go on:\n{unformatted}");
    let vet = |module| run(Command::new("go").current_dir(dir.join(module)).args(["vet", "./..."]));
    vet(".")?;
    vet("../../benches/matrix")?;
    vet("latitudeotel")
}

fn java() -> Result<()> {
    require("Java 25 and Maven 3.10, or later versions", Command::new("mvn").arg("--version"))?;
    let mut maven = Command::new("mvn");
    maven.current_dir(cargo::root().join("benches/ycsb"));
    run(maven.args(["--batch-mode", "--quiet", "checkstyle:check", "compile"]))
}

/// Names a toolchain that is missing. Debian 12 has only versions that are too old.
fn require(toolchain: &str, probe: &mut Command) -> Result<()> {
    let works = probe.output().is_ok_and(|output| output.status.success());
    anyhow::ensure!(works, "the tests of the SDKs need {toolchain}: install it, and try again");
    Ok(())
}

fn python() -> Result<()> {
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
    // The ageing run and the matrix have no configuration of their own, so ruff applies that of the working directory.
    let (ageing, matrix) = ("../../tests/ageing", "../../benches/matrix");
    python(&["-m", "ruff", "format", "--no-cache", "--check", ".", ageing, matrix])?;
    python(&["-m", "ruff", "check", "--no-cache", ".", ageing, matrix])?;
    let cache = tools.join("mypy-cache");
    let cache = cache.to_str().context("the path is not UTF-8")?;
    python(&["-m", "mypy", "--cache-dir", cache])?;
    python(&["-m", "mypy", "--cache-dir", cache, matrix])?;
    python(&["-m", "mypy", "--cache-dir", cache, ageing])
}
