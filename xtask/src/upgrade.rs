//! Tests an upgrade of a cluster from each earlier release, node by node, under load.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};

use crate::cargo::{self, Metadata, cargo, run};
use crate::setup::{Build, setup};

/// The earlier releases, as in docs/reference/releases.md. The newest comes first, because most upgrades start there.
const RELEASES: [&str; 5] = ["2ac5bc2b", "9d5d9c35", "9ce026a9", "ba7679d", "a904995"];

/// Builds the releases if necessary, and runs the test that upgrades from each.
pub(crate) fn upgrade() -> Result<()> {
    setup(Build::Optimized)?;
    // With the test target, both commands have the same features and share one build.
    run(&mut cargo(&["build", "--workspace", "--bin", "latitude", "--test", "cluster"]))?;
    let test = ["test", "--workspace", "--test", "cluster", "--", "--ignored", "rolling::"];
    for release in RELEASES {
        run(cargo(&test).env("LATITUDE_RELEASED_BIN", released(release)?))?;
    }
    Ok(())
}

/// Returns the program of a release. Builds it once from the history of this repository.
fn released(release: &str) -> Result<PathBuf> {
    let dir = Metadata::load()?.target_dir()?.join("released").join(release);
    let program = dir.join("latitude");
    if program.exists() {
        return Ok(program);
    }
    println!("upgrade: building the release {release}, once");
    let (source, archive) = (dir.join("source"), dir.join("source.tar"));
    fs::create_dir_all(source.join(".cargo"))?;
    let git = Command::new("git")
        .current_dir(cargo::root())
        .args(["archive", "--output"])
        .arg(&archive)
        .arg(release)
        .status()
        .context("cannot start git")?;
    anyhow::ensure!(git.success(), "this clone lacks commit {release}: fetch the full history");
    run(Command::new("tar").arg("xf").arg(&archive).arg("-C").arg(&source))?;
    // The release links this machine's RocksDB archive too.
    let rocksdb = ".cargo/rocksdb.toml";
    fs::copy(cargo::root().join(rocksdb), source.join(rocksdb)).context(rocksdb)?;
    let built = dir.join("target");
    let mut build = cargo(&["build", "-p", "latitude-server", "--bin", "latitude", "--target-dir"]);
    run(build.arg(&built).current_dir(&source))?;
    fs::rename(built.join("debug/latitude"), &program)?;
    fs::remove_dir_all(&built)?;
    Ok(program)
}
