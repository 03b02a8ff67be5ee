//! The developer commands, as `cargo xtask <verb>`.
//!
//! ```text
//!   test  fix  demo  bench  jepsen ──▶ setup ──▶ packages   libclang and a C++ compiler
//!     │    │                               └───▶ archive    RocksDB, compiled once per machine
//!     │    │                                        └───▶ unity    its source, in a few large units
//!     └────┴──▶ graph ──▶ docs/graph.txt
//! ```
//!
//! It must compile in seconds, because it runs before anything else is built. So it uses none of our crates and
//! only two libraries.

#![expect(clippy::print_stdout, reason = "a command-line tool talks on its standard output")]

mod archive;
mod cargo;
mod compare;
mod fuzz;
mod graph;
mod packages;
mod pgo;
mod planted;
mod programs;
mod progress;
mod run;
mod setup;
mod sim;
mod test;
mod unity;
mod upgrade;

use std::env;
use std::process::ExitCode;

use anyhow::{Result, ensure};

const HELP: &str = "\
cargo xtask <verb>

  setup         Makes this machine able to build: checks for a C++ compiler and libclang
                (installs them when root on a machine with apt-get), compiles RocksDB once into
                ~/.cache/latitude/rocksdb and tells cargo where it is, in .cargo/rocksdb.toml.
                The first time takes about five minutes on two cores; afterwards, no time.
                Every verb below that compiles does this first.

  test          All there is to pass before a commit: format, lints, the graph of crates, all
                tests. Stops at the first step that fails. Never changes a tracked file; CI runs
                this and nothing else.
  fix           Mends what can be mended without thinking: rewrites docs/graph.txt, applies the
                fixes clippy is sure of, formats. Look at the diff.

  graph         Prints which of our crates depends on which. `test` compares it with
                docs/graph.txt, so a new arrow between crates shows in a diff.

  demo [args]   Builds the database and the demo in release and runs the demo; `demo --help`
                shows its arguments.
  bench [args]  Builds the database in release and runs `latitude bench` with the arguments.
  pgo           Builds the fastest program, target/pgo/latitude: the profile `production`, guided by
                a profile of the benchmark. Needs `rustup component add llvm-tools`.
  compare       Runs the same load on the database and on etcd and Redis, if they are installed, and
                prints ratios. `--check` fails if one is below benches/floors.toml.

  jepsen [args] Builds the database and the fault harness in release and runs it: without arguments
                most faults in twelve minutes, with a report in target/jepsen.html; with `--nightly`
                drawn runs for hours; `jepsen --help` shows the other arguments.

  sim [args]    Simulates clusters from seeds, in the profile of the tests: `sim --seeds 0..200`,
                `sim --seed 17 --trace`; `sim --help` shows its arguments.
  planted       Injects bugs, one at a time. Fails if a bug's test passes, or if the simulation does
                not find it within 20 minutes. `--only NAME` takes that bug alone, `--minutes M` is
                another limit.

  fuzz [NAME]   Runs the fuzz targets, or those with this in their names, for a minute each;
                `--time 5m` for another time.

  upgrade       Starts a cluster of the last release and upgrades it node by node, under load. Builds
                that release from the history first, which takes some minutes, once.

  help          This text.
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
    let takes_args =
        matches!(verb, "demo" | "bench" | "compare" | "jepsen" | "sim" | "planted" | "fuzz");
    ensure!(takes_args || args.is_empty(), "takes no arguments, got `{}`", args.join(" "));
    match verb {
        "setup" => setup::setup(),
        "test" => test::test(),
        "fix" => test::fix(),
        "graph" => graph::print(),
        "demo" => run::demo(&args),
        "bench" => run::bench(&args),
        "pgo" => pgo::build().map(drop),
        "compare" => compare::compare(&args),
        "jepsen" => run::jepsen(&args),
        "sim" => sim::sim(&args),
        "planted" => planted::planted(&args),
        "fuzz" => fuzz::fuzz(&args),
        "upgrade" => upgrade::upgrade(),
        "help" | "-h" | "--help" => {
            print!("{HELP}");
            Ok(())
        }
        _ => anyhow::bail!("no such verb; `cargo xtask help` lists them"),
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
