//! Tests an upgrade of a cluster from the previous release, node by node, under load.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::cargo::{self, cargo, run};
use crate::setup::{Build, cache_dir, setup};

/// The commit of the previous release, the only one that runs in a cluster with this version.
#[rustfmt::skip] // tests/packages/lib.sh reads this line.
pub(crate) const RELEASES: &[&str] = &["dcda4c53"];

/// With the same settings and target directory, the releases reuse each other's compiled dependencies.
const SHARED_PROFILE: [&str; 5] = [
    "profile.dev.debug=false",
    "profile.dev.lto='off'",
    "profile.dev.codegen-units=16",
    "profile.dev.package.'*'.codegen-units=1",
    "profile.dev.package.tokio.opt-level=3",
];

/// Builds the previous release if necessary, and runs the tests that upgrade from it.
pub(crate) fn upgrade(args: &[String]) -> Result<()> {
    ensure!(args.is_empty(), "takes no arguments, got `{}`", args.join(" "));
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
    let dir = cache_dir()?.join("released").join(release);
    let program = dir.join("latitude");
    if program.exists() {
        return Ok(program);
    }
    println!("upgrade: building the release {release}, once");
    let source = unpack(release, &dir)?;
    // The release links this machine's RocksDB archive too.
    let rocksdb = ".cargo/rocksdb.toml";
    fs::copy(cargo::root().join(rocksdb), source.join(rocksdb)).context(rocksdb)?;
    let built = dir.with_file_name("target");
    let mut build = cargo(&["build", "-p", "latitude-server", "--bin", "latitude", "--target-dir"]);
    build.arg(&built).args(SHARED_PROFILE.iter().flat_map(|setting| ["--config", setting]));
    run(build.current_dir(&source))?;
    fs::rename(built.join("debug/latitude"), &program)?;
    fs::remove_dir_all(&source)?;
    Ok(program)
}

/// Writes the files of a commit to a subdirectory of `dir`, and returns it.
fn unpack(commit: &str, dir: &Path) -> Result<PathBuf> {
    let (source, archive) = (dir.join("source"), dir.join("source.tar"));
    fs::create_dir_all(source.join(".cargo"))?;
    let git = Command::new("git")
        .current_dir(cargo::root())
        .args(["archive", "--output"])
        .arg(&archive)
        .arg(commit)
        .status()
        .context("cannot start git")?;
    ensure!(git.success(), "this clone lacks commit {commit}: fetch the full history");
    // With the commit's time on the files, cargo would reuse the crates of another release that has the same version.
    run(Command::new("tar").args(["x", "--touch", "-f"]).arg(&archive).arg("-C").arg(&source))?;
    fs::remove_file(&archive)?;
    Ok(source)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_release_of_the_manual_is_tested() {
        let page = fs::read_to_string(cargo::root().join("docs/reference/releases.md")).unwrap();
        let commits = page.lines().filter_map(|line| line.strip_prefix("| `")?.split('`').next());
        let is_commit = |cell: &&str| cell.len() >= 7 && u64::from_str_radix(cell, 16).is_ok();
        assert_eq!(commits.rev().find(is_commit).as_slice(), RELEASES);
    }

    #[test]
    fn unpacked_files_are_no_older_than_an_earlier_build() {
        let dir = tempfile::tempdir().unwrap();
        let modified = |path: &Path| fs::metadata(path).unwrap().modified().unwrap();
        let built = modified(dir.path());
        let source = unpack("HEAD", dir.path()).unwrap();
        assert!(modified(&source.join("Cargo.toml")) >= built);
    }
}
