//! The developer commands, as `cargo xtask <verb>`.
//!
//! ```text
//!   test  lint  demo  bench  jepsen ──▶ setup ──▶ packages   libclang and a C++ compiler
//!     │    │                                ├───▶ conda      RocksDB, downloaded for the quick build
//!     │    └──▶ graph ──▶ docs/graph.txt    └───▶ archive    RocksDB, compiled once per machine
//!     └──▶ programs ──▶ tiers                       └───▶ unity    its source, in a few large units
//! ```
//!
//! This crate must compile in seconds, because it runs before anything else is built. It therefore depends on
//! no workspace crate and on only two libraries.

#![expect(clippy::print_stdout, reason = "a command-line tool prints to stdout")]

mod archive;
mod cargo;
mod compare;
mod conda;
mod console;
mod docs;
mod figures;
mod fuzz;
mod graph;
mod npm;
mod packages;
mod planted;
mod programs;
mod progress;
mod release;
mod rows;
mod run;
mod sdks;
mod setup;
mod shell;
mod sim;
mod target;
mod test;
mod unity;
mod upgrade;
mod verify;

use std::env;
use std::process::ExitCode;

use anyhow::{Result, ensure};

const HELP: &str = "\
cargo xtask <verb>

  setup         Prepare this machine for builds. Checks for a C++ compiler, make and libclang, and
                installs them when run as root on a machine with apt-get. Compiles the optimized
                RocksDB into ~/.cache/latitude/rocksdb and writes that path to .cargo/rocksdb.toml.
                The first run takes 8 to 15 minutes on two cores; later runs return immediately.
                `--quick` downloads RocksDB with micromamba or conda instead, or else compiles it
                with less optimization. Every verb runs the setup that it needs.

  test          Run the quick tests: those of each crate, and clusters for each feature and level.
  test --slow   Run the slow tests, the examples in the documentation, and the injected bugs that
                have a directed test. Needs Python, Node.js, Go and Chromium.
  test --long   Run the long searches, which CI leaves to `verify`.
  test NAME...  Run only the tests of any tier whose package::program::module::test contains a
                NAME: `test prune`, `test latitude-range`.
                All forms list the slowest, ignored and skipped tests. They kill a test program
                after 75 minutes, or after LATITUDE_TEST_MINUTES.
  lint          Check the format and the crate graph, and run shellcheck, clippy and the linters of
                the SDKs and the console. A commit must pass `test`, `lint` and `test --slow`.
                None of them changes a tracked file.
  fix           Apply automatic fixes: update docs/graph.txt, apply clippy's safe suggestions,
                and format the code. Review the diff afterwards.

  graph         Print the dependencies between our crates. `lint` compares them with
                docs/graph.txt, so a new dependency shows in a diff.
  docs          Render the manual, with search, into target/manual. Downloads mdBook with micromamba
                or conda, unless it is installed. `--api` adds the rustdoc of the Rust SDK.

  demo [args]   Build the database, and run `latitude demo`. `demo --help` lists its arguments.
                Uses the quick build, which the tests share, or the optimized one with `--release`.
  bench [args]  Build the database in release mode, and run `latitude bench` with the arguments.
  pgo           Build the program as `release` does, into target/pgo/latitude, without packages: with
                the profile `production` and profile-guided optimization. Downloads llvm-profdata
                with micromamba or conda, unless `rustup component add llvm-tools` has installed it.
  compare       Run the same workloads on Latitude and on etcd and Redis, if installed, and print
                the ratios: puts, gets and YCSB A to F, with 1 and with 64 ranges, then watches
                and locks. `--only NAMES` selects some, as in `--only watch,locks`. `--check` fails
                if a ratio is below its floor in benches/floors.toml. `--latitude PATH` measures
                that program instead of building one. `--rounds N` (5) and `--seconds N` (4) set
                the length; `--etcd PATH` and `--redis PATH` name the peers.
  figures       Measure a release build beside etcd, and write the tables and the chart of
                docs/performance.md, and benches/floors.toml. Keeps the output of each part in
                `--dir DIR` (target/figures), and measures only the missing parts, or those of
                `--only NAMES`, which may use a newer build than the others. `--latitude PATH` and
                `--etcd PATH` name the programs.
                `--rounds N` (3), `--seconds N` (2) and `--rows N` (1000000) set the size.

  jepsen [args] Build the database and the fault harness in release mode, and run the harness.
                Without arguments it runs 64 ranges with wide-area delay for three minutes, a lagging
                link for one, sick leaders and damaged tables for five, and most other faults for twelve.
                It writes target/jepsen*.html. `--nightly` runs random configurations for four hours.
                `jepsen --help` lists the other arguments.

  sim [args]    Run deterministic cluster simulations, built with the profile of the tests:
                `sim --seeds 0..200`, `sim --seed 17 --trace`. `sim --help` lists the arguments.
  planted       Inject known bugs, one at a time. Fails if a bug's test passes, or if the
                simulation does not find the bug within 20 minutes. `--only NAME` selects a bug;
                `--part directed|seeds|patches` runs one part; `--minutes M` sets the time limit.
                Records the seed that found each bug in xtask/planted-seeds.txt.

  fuzz [NAME]   Run all fuzz targets, or those whose names start with NAME, for one minute each.
                `--time 5m` sets the time per target.

  upgrade       Start a cluster of the previous release and upgrade it node by node under load.
                That release is built once from the git history into ~/.cache/latitude/released,
                which takes about ten minutes.

  release       Build the program like `pgo`, and write an archive, a .deb, a wheel, the files of an
                image and SHA256SUMS into target/dist. Refuses uncommitted changes. `--profile NAME`
                builds once, without training; `--program PATH` packages that program instead
                of building one. `--check` then runs the scripts in tests/packages, some of which
                need root. `--only NAMES` selects some, as in `--only deb,wheel`.
                `--target aarch64-unknown-linux-gnu` builds for ARM Linux on x86-64, writes
                target/aarch64-unknown-linux-gnu/dist, and checks the packages under qemu.

  verify        Run the slow checks of a release that have not passed on the current code, and
                record each pass in tests/verified.txt. Refuses uncommitted changes. `--list` prints
                the checks that are due and runs none. `--only NAMES` selects checks or groups, as in
                `--only seeds,compat/check-store`. `--minutes N` starts no check that is expected to
                end after that time. Exits with 0 only if no selected check is due any more.
                `--build` only brings the shipped program, target/verify/latitude, and its packages
                in target/dist up to date.

  help          Print this text.
";

fn main() -> ExitCode {
    let mut args = env::args().skip(1);
    let verb = args.next().unwrap_or_else(|| "help".into());
    match dispatch(&verb, args.collect()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("\ncargo xtask {verb}: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn dispatch(verb: &str, args: Vec<String>) -> Result<()> {
    let takes_args = matches!(
        verb,
        "setup"
            | "test"
            | "docs"
            | "demo"
            | "bench"
            | "compare"
            | "figures"
            | "jepsen"
            | "sim"
            | "planted"
            | "fuzz"
            | "upgrade"
            | "release"
            | "verify"
    );
    ensure!(takes_args || args.is_empty(), "takes no arguments, got `{}`", args.join(" "));
    match verb {
        "setup" => setup::command(&args),
        "test" => test::test(&args),
        "lint" => test::lint(),
        "fix" => test::fix(),
        "graph" => graph::print(),
        "docs" => docs::docs(&args),
        "demo" => run::demo(&args),
        "bench" => run::bench(&args),
        "pgo" => release::pgo::build("unknown").map(drop),
        "compare" => compare::compare(&args),
        "figures" => figures::figures(&args),
        "jepsen" => run::jepsen(&args),
        "sim" => sim::sim(&args),
        "planted" => planted::planted(&args),
        "fuzz" => fuzz::fuzz(&args),
        "upgrade" => upgrade::upgrade(&args),
        "release" => release::release(&args),
        "verify" => verify::verify(&args),
        "help" | "-h" | "--help" => {
            print!("{HELP}");
            Ok(())
        }
        _ => anyhow::bail!("unknown verb; `cargo xtask help` lists the verbs"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_verb_is_an_error_that_points_to_the_help() {
        let error = dispatch("tset", vec![]).unwrap_err();
        assert!(error.to_string().contains("cargo xtask help"), "{error}");
    }

    #[test]
    fn unexpected_arguments_are_rejected_before_the_verb_runs() {
        let error = dispatch("fix", vec!["--all".into()]).unwrap_err();
        assert!(error.to_string().contains("`--all`"), "{error}");
    }
}
