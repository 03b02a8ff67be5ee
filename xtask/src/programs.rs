//! Runs the test programs that `cargo test` builds, in parallel.
//!
//! `cargo test` runs one program at a time, which often leaves a core idle: a cluster of real processes waits
//! for elections and timeouts, and a long simulation has one thread. Here the programs run in two lanes. Each
//! program also runs its own tests on all cores.
//!
//! ```text
//!   clusters   one at a time, at normal priority      ▓▓░▓░░▓▓▓░░▓    they have real timeouts
//!   the rest   one for each core, at low priority     ░░▒░▒▒░░░▒▒░    they use the idle CPU time
//! ```
//!
//! The whole output of a program is printed if it fails. A program that passes gets one line.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Mutex, PoisonError, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::cargo::{Metadata, cargo, output};

/// Packages that depend on this one start real processes in their tests.
const TESTBED: &str = "latitude-testbed";
/// The tests of this package take longest, so they start first.
const LONGEST: &str = "latitude-sim";

/// A fixed seed for property tests, so that a commit that passed once passes again. Plain `cargo test` tries
/// new cases.
const PROPTEST_SEED: (&str, &str) = ("PROPTEST_RNG_SEED", "1");

/// A test program.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Program {
    package: String,
    target: String,
    /// The working directory, which is the directory of the package.
    dir: PathBuf,
    executable: PathBuf,
}

/// The result of a program.
struct Outcome {
    name: String,
    passed: bool,
    /// The numbers of passed and failed tests that the program reported.
    counts: (u64, u64),
    took: Duration,
    output: String,
}

/// Builds and runs all tests, then the examples in the documentation.
pub(crate) fn run() -> Result<()> {
    // Nodes under test load this library at run time. No crate links it, so `cargo test` does not build it.
    crate::cargo::run(&mut cargo(&["build", "--package", "latitude-preload"]))?;
    // Builds everything first, including the programs that tests start as processes.
    let build = ["test", "--workspace", "--no-run", "--message-format", "json-render-diagnostics"];
    let mut programs = programs(&output(&mut cargo(&build))?);
    ensure!(!programs.is_empty(), "cargo built no tests");
    programs.sort_by_key(|program| program.package != LONGEST);
    let metadata = Metadata::load()?;
    let clusters = packages_with_clusters(&metadata);
    let (clusters, others): (Vec<_>, Vec<_>) =
        programs.into_iter().partition(|program| clusters.contains(&program.package.as_str()));

    let cores = thread::available_parallelism().map_or(1, usize::from);
    let outcomes = run_lanes(&[(clusters, 1, false), (others, cores, true)]);
    let (passed, failed) = outcomes.iter().fold((0, 0), |(passed, failed), outcome| {
        (passed + outcome.counts.0, failed + outcome.counts.1)
    });
    println!("\n{passed} passed, {failed} failed");
    let failed: Vec<_> =
        outcomes.iter().filter(|outcome| !outcome.passed).map(|outcome| &*outcome.name).collect();
    ensure!(failed.is_empty(), "failed: {}", failed.join(", "));
    crate::cargo::run(&mut cargo(&["test", "--workspace", "--doc", "--quiet"]))
}

/// The testbed and the packages that use it.
fn packages_with_clusters(metadata: &Metadata) -> Vec<&str> {
    let uses = metadata.packages().filter(|(name, dependencies)| {
        *name == TESTBED || dependencies.iter().any(|dependency| dependency.name == TESTBED)
    });
    uses.map(|(name, _)| name).collect()
}

/// The programs in cargo's messages (one JSON object per line).
fn programs(messages: &str) -> Vec<Program> {
    let messages = messages.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    messages.filter_map(|message| program(&message)).collect()
}

fn program(message: &Value) -> Option<Program> {
    let tests = message["profile"]["test"].as_bool()?;
    let executable = message["executable"].as_str().filter(|_| tests)?;
    let dir = Path::new(message["manifest_path"].as_str()?).parent()?;
    // `path+file:///…/tests/sim#latitude-sim@0.1.0`, or `…/xtask#0.1.0` if the directory has the same name.
    let id = message["package_id"].as_str()?.rsplit('#').next()?;
    let package = match id.split_once('@') {
        Some((name, _)) => name.to_owned(),
        None => dir.file_name()?.to_string_lossy().into_owned(),
    };
    let target = message["target"]["name"].as_str()?.to_owned();
    Some(Program { package, target, dir: dir.to_owned(), executable: executable.into() })
}

/// Runs all lanes in parallel. A lane consists of its programs, the number that run concurrently, and whether
/// they have low priority.
fn run_lanes(lanes: &[(Vec<Program>, usize, bool)]) -> Vec<Outcome> {
    let (sender, outcomes) = mpsc::channel();
    let queues: Vec<_> = lanes.iter().map(|lane| Mutex::new(lane.0.iter())).collect();
    thread::scope(|scope| {
        for (queue, (_, concurrency, low_priority)) in queues.iter().zip(lanes) {
            for _ in 0..*concurrency {
                let sender = sender.clone();
                scope.spawn(move || {
                    let next = || queue.lock().unwrap_or_else(PoisonError::into_inner).next();
                    while let Some(program) = next() {
                        // The receiver lives as long as this scope.
                        let _ = sender.send(run_one(program, *low_priority));
                    }
                });
            }
        }
        drop(sender);
        outcomes.iter().inspect(print_outcome).collect()
    })
}

fn run_one(program: &Program, low_priority: bool) -> Outcome {
    let started = now();
    let name = format!("{}::{}", program.package, program.target);
    let result = command(program, low_priority).output().context("cannot start the program");
    let (passed, output) = match result {
        Ok(run) => {
            let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
            (run.status.success(), text(&run.stdout) + &text(&run.stderr))
        }
        Err(error) => (false, format!("{error:#}\n")),
    };
    Outcome { name, passed, counts: counts(&output), took: started.elapsed(), output }
}

fn command(program: &Program, low_priority: bool) -> Command {
    let mut command = if low_priority && cfg!(unix) {
        let mut nice = Command::new("nice");
        nice.arg("-n").arg("10").arg(&program.executable);
        nice
    } else {
        Command::new(&program.executable)
    };
    command.current_dir(&program.dir).env("CARGO_MANIFEST_DIR", &program.dir).stdin(Stdio::null());
    if std::env::var_os(PROPTEST_SEED.0).is_none() {
        command.env(PROPTEST_SEED.0, PROPTEST_SEED.1);
    }
    // The backtrace of an error pushes its message out of a shortened log. Panics keep theirs.
    command.env("RUST_LIB_BACKTRACE", "0");
    command
}

/// Adds up the passed and failed tests in the lines `test result: ok. 12 passed; 0 failed; …`.
fn counts(output: &str) -> (u64, u64) {
    let number_before = |line: &str, word: &str| -> u64 {
        let before = line.split(word).next().unwrap_or_default().trim_end();
        before.rsplit(' ').next().and_then(|number| number.parse().ok()).unwrap_or(0)
    };
    output.lines().filter(|line| line.starts_with("test result:")).fold((0, 0), |sum, line| {
        (sum.0 + number_before(line, "passed"), sum.1 + number_before(line, "failed"))
    })
}

fn print_outcome(outcome: &Outcome) {
    let Outcome { name, passed, counts, took, output } = outcome;
    let mut text = String::new();
    if !passed {
        // Writing to a string cannot fail.
        let _ = write!(text, "\n── {name} ──\n{output}\n");
    }
    let verdict = if *passed { "ok" } else { "FAILED" };
    println!(
        "{text}{verdict:<6} {:>6.1} s  {name} ({} tests)",
        took.as_secs_f32(),
        counts.0 + counts.1
    );
}

#[expect(clippy::disallowed_methods, reason = "shows the duration of a program to the user")]
fn now() -> Instant {
    Instant::now()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(name: &str, script: &str) -> Program {
        let dir =
            std::env::temp_dir().join(format!("latitude-xtask-{}-{name}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        let executable = dir.join("program");
        std::fs::write(&executable, format!("#!/bin/sh\n{script}\n")).unwrap();
        assert!(Command::new("chmod").arg("+x").arg(&executable).status().unwrap().success());
        Program { package: "p".into(), target: name.into(), dir, executable }
    }

    #[test]
    fn only_test_programs_are_read_from_cargo_messages() {
        let messages = r#"
{"reason":"compiler-artifact","package_id":"path+file:///w/tests/sim#latitude-sim@0.1.0","manifest_path":"/w/tests/sim/Cargo.toml","target":{"name":"seeds"},"profile":{"test":true},"executable":"/t/seeds-1"}
{"reason":"compiler-artifact","package_id":"path+file:///w/xtask#0.1.0","manifest_path":"/w/xtask/Cargo.toml","target":{"name":"xtask"},"profile":{"test":true},"executable":"/t/xtask-1"}
{"reason":"compiler-artifact","package_id":"a#b@1","manifest_path":"/w/Cargo.toml","target":{"name":"b"},"profile":{"test":false},"executable":"/t/b"}
{"reason":"compiler-artifact","package_id":"a#c@1","manifest_path":"/w/Cargo.toml","target":{"name":"c"},"profile":{"test":true},"executable":null}
{"reason":"build-finished","success":true}"#;
        let names: Vec<_> =
            programs(messages).into_iter().map(|found| (found.package, found.target)).collect();
        let named = |package: &str, target: &str| (package.to_owned(), target.to_owned());
        assert_eq!(names, [named("latitude-sim", "seeds"), named("xtask", "xtask")]);
    }

    #[test]
    fn every_program_runs_and_has_its_own_outcome() {
        let ok = "echo 'test result: ok. 3 passed; 0 failed; 1 ignored; 0 measured'";
        let bad = "echo 'test result: FAILED. 1 passed; 2 failed; 0 ignored'; exit 101";
        let lanes = [
            (vec![shell("a", ok), shell("b", bad)], 1, false),
            (vec![shell("c", ok), shell("d", ok)], 2, true),
        ];
        let mut outcomes = run_lanes(&lanes);
        outcomes.sort_by(|a, b| a.name.cmp(&b.name));
        let results: Vec<_> =
            outcomes.iter().map(|found| (&*found.name, found.passed, found.counts)).collect();
        let expected = [
            ("p::a", true, (3, 0)),
            ("p::b", false, (1, 2)),
            ("p::c", true, (3, 0)),
            ("p::d", true, (3, 0)),
        ];
        assert_eq!(results, expected);
        for program in lanes.iter().flat_map(|lane| &lane.0) {
            std::fs::remove_dir_all(&program.dir).unwrap();
        }
    }

    #[test]
    fn a_program_that_cannot_start_counts_as_failed() {
        let missing = Program { executable: "/no/such/program".into(), ..shell("missing", "") };
        assert!(!run_one(&missing, false).passed);
        assert!(!run_one(&missing, true).passed);
        std::fs::remove_dir_all(&missing.dir).unwrap();
    }
}
