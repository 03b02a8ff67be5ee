//! Commands that build the database and then run one of its programs.

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use crate::cargo::{Metadata, cargo, run};
use crate::setup::setup;

/// Runs the demo with the database of this source tree. `--dev` selects the build of the tests.
pub(crate) fn demo(args: &[String]) -> Result<()> {
    println!("On two cores, the first build may take about 45 minutes.");
    let (dev, args): (Vec<_>, Vec<_>) = args.iter().partition(|arg| *arg == "--dev");
    let programs = match dev.is_empty() {
        true => build(&["-p", "latitude-server", "--bin", "latitude"])?,
        // With `--workspace` and any test target, cargo selects the features of `cargo xtask test`.
        false => build_with("dev", &["--workspace", "--bin", "latitude", "--test", "crdt"])?,
    };
    exec(&programs.join("latitude"), |latitude| latitude.arg("demo").args(args))
}

/// Runs the database's built-in benchmark.
pub(crate) fn bench(args: &[String]) -> Result<()> {
    let release = build(&["-p", "latitude-server", "--bin", "latitude"])?;
    exec(&release.join("latitude"), |latitude| latitude.arg("bench").args(args))
}

/// The main run of the fault harness: as many faults as fit into twelve minutes.
const STANDARD: &str = "--workload append,counter,mixed,register,set --time 720 --rate 40 --watch-every 0.5 \
    --nemesis kill,kill-all,rolling,pause,partition,bridge,one-way,ring,lossy,lost-replies,slow,clock,drift,jump,\
    leaders,move,wipe,flip,sync,slow-disk,power,full --split-every 10 --report target/jepsen.html";

/// The run with more ranges than a row's dependencies name exactly. On loopback, links have wide-area delay.
const WIDE: &str = "--workload mixed --ranges 64 --loopback --nodes 3 --time 180 --rate 40 --watch-every 0.5 \
    --nemesis partition,bridge,one-way,kill,pause --report target/jepsen-wide.html";

/// `--nightly` starts new random runs for this long.
const NIGHTLY: Duration = Duration::from_secs(4 * 3600);

/// Runs the fault harness on real processes. Without arguments it runs [`WIDE`] and then [`STANDARD`]; with
/// `--nightly` it repeats random runs for hours.
#[expect(clippy::disallowed_methods, reason = "measures real time; nothing here is simulated")]
pub(crate) fn jepsen(args: &[String]) -> Result<()> {
    // No `--bins`: `latitude-preload` is a library that the nodes load.
    let release =
        build(&["-p", "latitude-server", "-p", "latitude-jepsen", "-p", "latitude-preload"])?;
    let harness = release.join("latitude-jepsen");
    if args.first().map(String::as_str) != Some("--nightly") {
        // The report goes to `target`, which may not exist if cargo has another target directory.
        std::fs::create_dir_all("target").context("cannot create target")?;
        if args.is_empty() {
            let wide = Command::new(&harness).args(WIDE.split(' ')).status();
            let status = wide.with_context(|| format!("cannot start {}", harness.display()))?;
            if !status.success() {
                // The exit code distinguishes a broken check from an undecided one.
                std::process::exit(status.code().unwrap_or(2));
            }
        }
        let standard = args.is_empty().then(|| STANDARD.split(' ')).into_iter().flatten();
        return exec(&harness, |harness| harness.args(standard).args(args));
    }
    let started = Instant::now();
    while started.elapsed() < NIGHTLY {
        run(Command::new(&harness).args(["--draw", "--time", "300"]).args(&args[1..]))?;
    }
    Ok(())
}

/// Builds in release mode. Returns the directory of the programs.
pub(crate) fn build(packages: &[&str]) -> Result<PathBuf> {
    build_with("release", packages)
}

/// Builds with the given profile. Returns the directory of the programs.
pub(crate) fn build_with(profile: &str, packages: &[&str]) -> Result<PathBuf> {
    setup()?;
    run(cargo(&["build", "--profile", profile]).args(packages))?;
    Ok(Metadata::load()?.target_dir()?.join(if profile == "dev" { "debug" } else { profile }))
}

/// Replaces this process with the program, which then receives the signals and sets the exit code.
pub(crate) fn exec(program: &Path, with: impl FnOnce(&mut Command) -> &mut Command) -> Result<()> {
    let error = with(&mut Command::new(program)).exec();
    Err(error).with_context(|| format!("cannot start {}", program.display()))
}
