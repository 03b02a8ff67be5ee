//! Commands that build the database and then run one of its programs.

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use crate::cargo::{Metadata, cargo, run};
use crate::setup::{Build, setup};

/// Runs the demo with the database of this source tree. `--release` selects the optimized build.
pub(crate) fn demo(args: &[String]) -> Result<()> {
    let (builds, args): (Vec<_>, Vec<_>) =
        args.iter().partition(|arg| matches!(arg.as_str(), "--dev" | "--release"));
    let programs = if builds.last().is_some_and(|flag| *flag == "--release") {
        println!("demo: on two cores, the first optimized build takes 25 to 55 minutes");
        build(&["-p", "latitude-server", "--bin", "latitude"])?
    } else {
        setup(Build::Quick)?;
        println!("demo: compiling the quick build; on two cores, the first takes 10 to 20 minutes");
        // The only default feature is jemalloc.
        build_quick(&["--bin", "latitude", "--no-default-features"])?
    };
    exec(&programs.join("latitude"), |latitude| latitude.arg("demo").args(args))
}

/// Runs the database's built-in benchmark.
pub(crate) fn bench(args: &[String]) -> Result<()> {
    let release = build(&["-p", "latitude-server", "--bin", "latitude"])?;
    exec(&release.join("latitude"), |latitude| latitude.arg("bench").args(args))
}

/// The main run of the fault harness: as many faults as fit into twelve minutes.
const STANDARD: &str = "--workload append,counter,mixed,register,removes,set --time 720 --rate 40 --watch-every 0.5 \
    --nemesis kill,kill-all,rolling,pause,partition,bridge,one-way,ring,lossy,lost-replies,slow,clock,drift,jump,\
    leaders,move,wipe,flip,sync,slow-disk,power,full --split-every 10 --merges --report target/jepsen.html";

/// The run with more ranges than a row's dependencies name exactly. On loopback, links have wide-area delay.
const WIDE: &str = "--workload mixed --ranges 64 --loopback --nodes 3 --time 180 --rate 40 --watch-every 0.5 \
    --nemesis partition,bridge,one-way,kill,pause --report target/jepsen-wide.html";

/// The run in which writes overtake their causes, and copies overtake removes. Only the proxy on loopback can delay one link.
const CAUSES: &str = "--workload causes,removes --nemesis lag --detours off --loopback --nodes 3 --time 60 \
    --report target/jepsen-causes.html";

/// The run in which detours must mask each fault of one link.
const LINKS: &str = "--workload mixed --detours any --loopback --nodes 3 --time 180 --rate 40 --watch-every 0.5 \
    --nemesis cut-link,one-way-link,firewall,flapping,large-packets --report target/jepsen-links.html";

/// The run with sick leaders and damaged tables. Its load is light, because it judges latency.
/// With five nodes, some have no replica of a range, and must find its new leader.
const REPAIR: &str = "--workload mixed --loopback --nodes 5 --time 300 --rate 40 --watch-every 0.5 \
    --nemesis slow-disk-leader,starved-leader,full-leader,flip-filters,flip-footer \
    --report target/jepsen-repair.html";

/// The runs of `cargo xtask jepsen` without arguments, by name.
pub(crate) const JEPSEN_RUNS: [(&str, &str); 5] = [
    ("wide", WIDE),
    ("causes", CAUSES),
    ("links", LINKS),
    ("repair", REPAIR),
    ("standard", STANDARD),
];

/// `--nightly` starts new random runs for this long.
const NIGHTLY: Duration = Duration::from_secs(4 * 3600);

/// Runs the fault harness on real processes. Without arguments it makes the [`JEPSEN_RUNS`]; with `--nightly` it
/// repeats random runs for hours.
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
            for (_, line) in JEPSEN_RUNS {
                let ran = Command::new(&harness).args(line.split(' ')).status();
                let status = ran.with_context(|| format!("cannot start {}", harness.display()))?;
                if !status.success() {
                    // The exit code distinguishes a broken check from an undecided one.
                    std::process::exit(status.code().unwrap_or(2));
                }
            }
            return Ok(());
        }
        return exec(&harness, |harness| harness.args(args));
    }
    let started = Instant::now();
    while started.elapsed() < NIGHTLY {
        run(Command::new(&harness).args(["--draw", "--time", "300"]).args(&args[1..]))?;
    }
    Ok(())
}

/// Builds from the same compiled crates as `cargo xtask test`. Returns the directory of the programs.
pub(crate) fn build_quick(targets: &[&str]) -> Result<PathBuf> {
    // With `--workspace` and any test target, cargo selects the features of the tests.
    run(cargo(&["build", "--workspace", "--test", "probe"]).args(targets))?;
    Ok(Metadata::load()?.target_dir()?.join("debug"))
}

/// Builds in release mode. Returns the directory of the programs.
pub(crate) fn build(packages: &[&str]) -> Result<PathBuf> {
    build_with("release", packages)
}

/// Builds with an optimized profile. Returns the directory of the programs.
pub(crate) fn build_with(profile: &str, packages: &[&str]) -> Result<PathBuf> {
    setup(Build::Optimized)?;
    run(cargo(&["build", "--profile", profile]).args(packages))?;
    Ok(Metadata::load()?.target_dir()?.join(profile))
}

/// Replaces this process with the program, which then receives the signals and sets the exit code.
pub(crate) fn exec(program: &Path, with: impl FnOnce(&mut Command) -> &mut Command) -> Result<()> {
    let error = with(&mut Command::new(program)).exec();
    Err(error).with_context(|| format!("cannot start {}", program.display()))
}
