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

pub(crate) mod process;
mod report;
mod tiers;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, PoisonError, mpsc};
use std::time::Duration;
use std::{env, thread};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use self::process::Ended;
use self::report::{Outcome, Report};
pub(crate) use self::tiers::Tier;
use crate::cargo::{Metadata, cargo, output, write_if_different};
use crate::test::{format_duration, now};

/// The default time limit of a program: three times the duration of the process tests on two cores.
const LIMIT_MINUTES: u16 = 75;
/// Our programs that tests start as processes.
const STARTED_BY_TESTS: [&str; 2] = ["latitude", "latitude-jepsen"];

/// Packages that depend on this one start real processes in their tests.
const TESTBED: &str = "latitude-testbed";
/// The tests of this package take longest, so they start first.
const LONGEST: &str = "latitude-sim-runner";

/// A fixed seed for property tests, so that a commit that passed once passes again. Plain `cargo test` tries
/// new cases.
const PROPTEST_SEED: (&str, &str) = ("PROPTEST_RNG_SEED", "1");

/// A test program.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Program {
    package: String,
    target: String,
    /// The working directory, which is the directory of the package.
    dir: PathBuf,
    executable: PathBuf,
    /// The tests to run, in the order in which they start.
    tests: Vec<String>,
}

impl Program {
    fn name(&self) -> String {
        format!("{}::{}", self.package, self.target)
    }

    /// Selects the tests whose `package::program::test` contains one of the names. No name selects all.
    fn select(&mut self, names: &[String]) -> Result<()> {
        let list = output(command(self, false).args(["--list", "--format", "terse"]))?;
        let is_wanted = |test: &&str| {
            let path = format!("{}::{test}", self.name());
            names.is_empty() || names.iter().any(|name| path.contains(name))
        };
        let tests = list.lines().filter_map(|line| line.strip_suffix(": test"));
        self.tests = tests.filter(is_wanted).map(String::from).collect();
        Ok(())
    }
}

/// The tests of one run.
#[derive(Clone, Copy)]
pub(crate) enum Selection<'a> {
    Tier(Tier),
    /// The tests of all tiers that match one of these names.
    Names(&'a [String]),
}

impl Selection<'_> {
    /// The file in the target directory that gets the duration of each test.
    fn durations_file(self) -> &'static str {
        match self {
            Self::Tier(Tier::Quick) => "durations-quick.txt",
            Self::Tier(Tier::Slow) => "durations-slow.txt",
            Self::Tier(Tier::Long) => "durations-long.txt",
            Self::Names(_) => "durations-named.txt",
        }
    }
}

/// Builds all tests, and runs the selected ones.
pub(crate) fn run(selection: Selection<'_>) -> Result<()> {
    let minutes = env::var("LATITUDE_TEST_MINUTES").map_or(Ok(LIMIT_MINUTES), |text| text.parse());
    let limit = Duration::from_mins(
        minutes.context("LATITUDE_TEST_MINUTES must be a number of minutes")?.into(),
    );
    println!("test: compiling the tests");
    let mut programs = build()?;
    let left_out = select(&mut programs, selection)?;
    programs.retain(|program| !program.tests.is_empty());
    ensure!(!programs.is_empty(), "cargo built no tests");
    programs.sort_by_key(|program| program.package != LONGEST);
    println!("test: running {} tests in {} programs", count(&programs), programs.len());
    let metadata = Metadata::load()?;
    let clusters = packages_with_clusters(&metadata);
    let (clusters, others): (Vec<_>, Vec<_>) =
        programs.into_iter().partition(|program| clusters.contains(&program.package.as_str()));

    let outcomes = run_lanes(&[(clusters, 1, false), (others, cores(), true)], limit);
    let durations = metadata.target_dir()?.join(selection.durations_file());
    write_if_different(&durations, &(report::durations(&outcomes).join("\n") + "\n"))?;
    println!("test: the duration of each test is in {}", durations.display());
    println!("{}", report::summary(&outcomes));
    if matches!(selection, Selection::Tier(Tier::Quick)) {
        println!(
            "{left_out} tests and the examples in the documentation are left to `cargo xtask test --slow` and `--long`"
        );
    }
    let failed = outcomes.iter().filter(|outcome| outcome.failure.is_some());
    let failed: Vec<_> = failed.map(|outcome| &*outcome.name).collect();
    ensure!(failed.is_empty(), "failed: {}", failed.join(", "));
    Ok(())
}

/// Gives each program its selected tests. For a tier, returns the number of tests in the other ones.
fn select(programs: &mut [Program], selection: Selection<'_>) -> Result<usize> {
    match selection {
        Selection::Names(names) => {
            programs.iter_mut().try_for_each(|program| program.select(names))?;
            names.iter().try_for_each(|name| require_match(programs, name))?;
            Ok(0)
        }
        Selection::Tier(tier) => {
            programs.iter_mut().try_for_each(|program| program.select(&[]))?;
            let all = count(programs);
            tiers::retain(programs, tier)?;
            Ok(all - count(programs))
        }
    }
}

fn count(programs: &[Program]) -> usize {
    programs.iter().map(|program| program.tests.len()).sum()
}

/// Builds all tests, and the programs that they start as processes.
pub(crate) fn build() -> Result<Vec<Program>> {
    let build = ["test", "--workspace", "--no-run", "--message-format", "json-render-diagnostics"];
    let messages = output(&mut cargo(&build))?;
    require_built(&messages)?;
    Ok(programs(&messages))
}

/// A command that runs the test program of this cargo target.
pub(crate) fn command_for(programs: &[Program], target: &str) -> Result<Command> {
    let program = programs.iter().find(|program| program.target == target);
    Ok(command(program.with_context(|| format!("cargo built no test program `{target}`"))?, false))
}

/// Fails unless this build includes the programs that tests start. A file of an earlier build would be stale.
fn require_built(messages: &str) -> Result<()> {
    let messages = messages.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let built: Vec<_> =
        messages.filter_map(|message| message["executable"].as_str().map(PathBuf::from)).collect();
    for name in STARTED_BY_TESTS {
        ensure!(
            built.iter().any(|path| path.ends_with(name)),
            "cargo did not build `{name}`, which the tests start: its package needs an integration test"
        );
    }
    Ok(())
}

fn require_match(programs: &[Program], name: &str) -> Result<()> {
    let has_match = programs.iter().any(|program| {
        program.tests.iter().any(|test| format!("{}::{test}", program.name()).contains(name))
    });
    ensure!(has_match, "no test matches `{name}`: give a part of package::program::module::test");
    Ok(())
}

pub(crate) fn cores() -> usize {
    thread::available_parallelism().map_or(1, usize::from)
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
    Some(Program {
        package,
        target,
        dir: dir.to_owned(),
        executable: executable.into(),
        tests: Vec::new(),
    })
}

/// Runs all lanes in parallel. A lane consists of its programs, the number that run concurrently, and whether
/// they have low priority.
fn run_lanes(lanes: &[(Vec<Program>, usize, bool)], limit: Duration) -> Vec<Outcome> {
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
                        let _ = sender.send(run_one(program, *low_priority, limit));
                    }
                });
            }
        }
        drop(sender);
        outcomes.iter().inspect(Outcome::print).collect()
    })
}

fn run_one(program: &Program, low_priority: bool, limit: Duration) -> Outcome {
    let started = now();
    let result =
        process::run(command(program, low_priority).arg("--exact").args(&program.tests), limit);
    let threads = env::var("RUST_TEST_THREADS").ok().and_then(|text| text.parse().ok());
    let read = |ended| Report::read(ended, &program.tests, threads.unwrap_or_else(cores));
    let report = result.as_ref().map(read).unwrap_or_default();
    let failure = match result.as_ref().map(|ended| ended.status) {
        Ok(Some(status)) if status.success() && report.is_complete => None,
        Ok(Some(status)) => Some(format!("the program ended with {status}")),
        Ok(None) => Some(format!(
            "the program was killed after {} (LATITUDE_TEST_MINUTES sets the limit)",
            format_duration(limit)
        )),
        Err(error) => Some(format!("cannot run the program: {error}")),
    };
    let Ended { stdout, stderr, .. } = result.unwrap_or_default();
    let stderr = stderr.lines().filter(|line| !line.starts_with("queued: "));
    let lines: Vec<_> = stdout.iter().map(|(_, line)| line.as_str()).chain(stderr).collect();
    Outcome {
        name: program.name(),
        failure,
        report,
        took: started.elapsed(),
        output: lines.join("\n"),
    }
}

fn command(program: &Program, low_priority: bool) -> Command {
    let mut command = if low_priority && cfg!(unix) {
        let mut nice = Command::new("nice");
        nice.arg("-n").arg("10").arg(&program.executable);
        nice
    } else {
        Command::new(&program.executable)
    };
    command.current_dir(&program.dir).env("CARGO_MANIFEST_DIR", &program.dir);
    command.env("LATITUDE_REPORT_QUEUED", "1");
    if env::var_os(PROPTEST_SEED.0).is_none() {
        command.env(PROPTEST_SEED.0, PROPTEST_SEED.1);
    }
    // The backtrace of an error pushes its message out of a shortened log. Panics keep theirs.
    command.env("RUST_LIB_BACKTRACE", "0");
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(name: &str, script: &str) -> Program {
        let dir = env::temp_dir().join(format!("latitude-xtask-{}-{name}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        let executable = dir.join("program");
        // If this process wrote the file, the child of another test could inherit it, and keep it from running.
        let write = ["-c", r#"printf '#!/bin/sh\n%s\n' "$0" > "$1" && chmod +x "$1""#, script];
        assert!(Command::new("sh").args(write).arg(&executable).status().unwrap().success());
        Program {
            package: "p".into(),
            target: name.into(),
            dir,
            executable,
            tests: vec!["t".into()],
        }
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
        let bad = "echo 'test t ... FAILED\ntest u ... FAILED\ntest result: FAILED. 1 passed; 2 failed'; exit 101";
        let lanes = [
            (vec![shell("a", ok), shell("b", bad)], 1, false),
            (vec![shell("c", ok), shell("d", ok)], 2, true),
        ];
        let mut outcomes = run_lanes(&lanes, Duration::MAX);
        outcomes.sort_by(|a, b| a.name.cmp(&b.name));
        let results: Vec<_> = outcomes
            .iter()
            .map(|found| {
                (
                    &*found.name,
                    found.failure.is_none(),
                    (found.report.passed, found.report.failed.len()),
                )
            })
            .collect();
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
    fn a_name_selects_tests_of_a_real_program() {
        let (dir, executable) = (env::temp_dir(), env::current_exe().unwrap());
        let mut own = Program {
            package: "p".into(),
            target: "own".into(),
            dir,
            executable,
            tests: Vec::new(),
        };
        own.select(&[]).unwrap();
        assert!(own.tests.len() > 2 && own.tests.is_sorted());
        own.select(&["p::own::test::tests::durations".into(), "an_unknown_verb".into()]).unwrap();
        let outcome = run_one(&own, false, Duration::MAX);
        assert_eq!((outcome.failure, outcome.report.passed), (None, 2), "{}", outcome.output);
        let programs = [own];
        assert!(require_match(&programs, "p::own").is_ok());
        assert!(require_match(&programs, "misspelt").is_err());
    }

    #[test]
    fn a_program_fails_if_it_hangs_or_exits_during_a_test() {
        for (script, limit, reason) in [
            ("exec sleep 600", Duration::ZERO, "killed after"),
            ("exit 0", Duration::MAX, "status: 0"),
        ] {
            let program = shell("unfinished", script);
            let summary = report::summary(&[run_one(&program, true, limit)]);
            assert!(
                summary.contains(reason) && summary.ends_with("\n0 passed, 1 failed"),
                "{summary}"
            );
            std::fs::remove_dir_all(&program.dir).unwrap();
        }
    }

    #[test]
    fn a_build_without_the_database_is_an_error() {
        let harness = r#"{"executable":"/t/latitude-jepsen"}"#;
        let with = |path| require_built(&format!("{harness}\n{{\"executable\":\"{path}\"}}"));
        assert!(with("/t/latitude").is_ok());
        assert!(with("/t/deps/latitude-1").is_err());
    }

    #[test]
    fn a_program_that_cannot_start_counts_as_failed() {
        let missing = Program { executable: "/no/such/program".into(), ..shell("missing", "") };
        assert!(run_one(&missing, false, Duration::MAX).failure.is_some());
        assert!(run_one(&missing, true, Duration::MAX).failure.is_some());
        std::fs::remove_dir_all(&missing.dir).unwrap();
    }
}
