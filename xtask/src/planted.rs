//! Injects one bug at a time, and checks that a test or the randomized simulation finds it.
//!
//! ```text
//!   directed   PLANT=bug, in the build of the tests   one named test must fail
//!   seeds      PLANT=bug, in the build of the tests   some seed of the simulation must fail
//!   patches    an edit in a copy of the source        one named test must fail
//! ```
//!
//! The same test or seed must pass without the bug. That run is the control.

mod directed;
pub(crate) mod patches;
mod seeds;

use std::process::Command;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use std::{fs, thread};

use anyhow::{Context, Result, anyhow, bail, ensure};

use self::directed::Control;
use crate::cargo::root;
use crate::programs::{self, process};
use crate::setup::{Build, setup};
use crate::test::{format_duration, now};

/// The time limit for each bug.
const LIMIT: Duration = Duration::from_secs(20 * 60);
/// The number of bugs tested in parallel.
const JOBS: usize = 2;

/// A way to inject and find bugs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Part {
    Directed,
    Seeds,
    Patches,
}

impl Part {
    fn parse(name: &str) -> Result<Self> {
        match name {
            "directed" => Ok(Self::Directed),
            "seeds" => Ok(Self::Seeds),
            "patches" => Ok(Self::Patches),
            _ => bail!("--part {name}: expected directed, seeds or patches"),
        }
    }

    fn for_bug(name: &str) -> Self {
        if directed::ALL.iter().any(|bug| bug.name == name) {
            Self::Directed
        } else if patches::ALL.iter().any(|patch| patch.name == name) {
            Self::Patches
        } else {
            Self::Seeds
        }
    }
}

/// The command-line arguments.
#[derive(Debug, PartialEq, Eq)]
struct Arguments {
    /// Test only these bugs; all if empty.
    only: Vec<String>,
    /// Run only this part; all if `None`.
    part: Option<Part>,
    limit: Duration,
}

impl Arguments {
    fn parse(args: &[String]) -> Result<Self> {
        let mut parsed = Self { only: Vec::new(), part: None, limit: LIMIT };
        let mut args = args.iter();
        while let Some(name) = args.next() {
            let value = args.next().with_context(|| format!("{name} needs a value"))?;
            match name.as_str() {
                "--only" => parsed.only.push(value.clone()),
                "--part" => parsed.part = Some(Part::parse(value)?),
                "--minutes" => {
                    let minutes: f64 = value
                        .parse()
                        .with_context(|| format!("--minutes {value}: expected a number"))?;
                    parsed.limit = Duration::try_from_secs_f64(minutes * 60.0)?;
                }
                _ => bail!("takes --only NAME, --part PART and --minutes M, got `{name}`"),
            }
        }
        ensure!(
            parsed.only.is_empty() || parsed.part.is_none(),
            "takes --only or --part, not both"
        );
        Ok(parsed)
    }

    fn selects_part(&self, part: Part) -> bool {
        match self.part {
            Some(selected) => selected == part,
            None => self.only.is_empty() || self.only.iter().any(|bug| Part::for_bug(bug) == part),
        }
    }

    fn selects_bug(&self, name: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|bug| bug == name)
    }
}

/// Injects the selected bugs. Fails at the end if one was not found, or if a control failed.
pub(crate) fn planted(args: &[String]) -> Result<()> {
    let arguments = Arguments::parse(args)?;
    let mut missed = Vec::new();
    if arguments.selects_part(Part::Directed) || arguments.selects_part(Part::Seeds) {
        setup(Build::Quick)?;
        let programs = programs::build()?;
        if arguments.selects_part(Part::Directed) {
            let bugs = directed::ALL.iter().filter(|bug| arguments.selects_bug(bug.name));
            missed.extend(in_parallel(bugs, |bug| {
                bug.missed(&programs, Control::Run, arguments.limit)
            }));
        }
        if arguments.selects_part(Part::Seeds) {
            missed.extend(seeds::missed(&arguments)?);
        }
    }
    if arguments.selects_part(Part::Patches) {
        let selected = patches::ALL.iter().filter(|patch| arguments.selects_bug(patch.name));
        missed.extend(patches::missed(selected.collect(), arguments.limit)?);
    }
    conclude(&missed)
}

/// Injects the bugs that have a directed test. The two tiers of tests run them without a bug.
pub(crate) fn check_directed() -> Result<()> {
    let programs = programs::build()?;
    let bugs = directed::ALL.iter();
    conclude(&in_parallel(bugs, |bug| bug.missed(&programs, Control::AlreadyPassed, LIMIT)))
}

/// The bugs that seeds must find. Reads their names from the source, so that it needs no build.
pub(crate) fn seeded_bugs() -> Result<Vec<String>> {
    const FILE: &str = "crates/probe/src/bug.rs";
    let source = fs::read_to_string(root().join(FILE)).context(FILE)?;
    let names = source.lines().filter_map(|line| line.split_once(" = \"")?.1.strip_suffix("\","));
    Ok(names.filter(|name| Part::for_bug(name) == Part::Seeds).map(str::to_owned).collect())
}

fn conclude(missed: &[String]) -> Result<()> {
    ensure!(missed.is_empty(), "{} failed:\n  {}", missed.len(), missed.join("\n  "));
    println!("every injected bug was caught");
    Ok(())
}

/// Runs `find`, which names the check that caught the bug, and prints the result. Returns a line for a miss.
fn judge(bug: &str, find: impl FnOnce() -> Result<String>) -> Option<String> {
    let started = now();
    let found = find();
    let took = format_duration(started.elapsed());
    match found {
        Ok(check) => {
            println!("{bug}: caught by {check} ({took})");
            None
        }
        Err(error) => {
            let message = format!("{bug}: NOT caught ({took}): {error:#}");
            println!("{message}");
            message.lines().next().map(str::to_owned)
        }
    }
}

/// Runs `check` for each bug, [`JOBS`] at a time. Returns the lines of all misses.
fn in_parallel<T>(
    bugs: impl Iterator<Item = T> + Send,
    check: impl Fn(T) -> Option<String> + Sync,
) -> Vec<String> {
    let queue = Mutex::new(bugs);
    let next = || queue.lock().unwrap_or_else(PoisonError::into_inner).next();
    let work = || std::iter::from_fn(next).filter_map(&check).collect::<Vec<_>>();
    thread::scope(|scope| {
        let workers: Vec<_> = (0..JOBS).map(|_| scope.spawn(work)).collect();
        workers.into_iter().flat_map(|worker| worker.join().expect("no check panics")).collect()
    })
}

/// Runs a command that selects one test. Returns whether the test passed.
fn passes(command: &mut Command, limit: Duration) -> Result<bool> {
    let ended = process::run(command, limit).context("cannot run the test")?;
    ensure!(ended.status.is_some(), "the test was killed after {}", format_duration(limit));
    passed(&ended.text()).map_err(|error| anyhow!("{error}\n{}", ended.stderr))
}

/// Whether the one test of a run passed. The exit code is not enough: it is the same for a failed test and a failed
/// build, and 0 if no test ran.
fn passed(stdout: &str) -> Result<bool> {
    if stdout.contains(" 1 passed; 0 failed;") {
        Ok(true)
    } else if stdout.contains(" 0 passed; 1 failed;") {
        Ok(false)
    } else {
        bail!("expected the result of exactly one test, got {stdout:?}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<String> {
        line.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn arguments_select_bugs_and_a_time_limit() {
        let all = Arguments { only: vec![], part: None, limit: LIMIT };
        assert_eq!(Arguments::parse(&[]).unwrap(), all);
        let some = Arguments::parse(&words("--only a --minutes 1.5 --only b")).unwrap();
        assert_eq!((some.only, some.limit), (words("a b"), Duration::from_secs(90)));
        for wrong in [
            "--only",
            "--minutes x",
            "--minutes -1",
            "--all yes",
            "--part x",
            "--part seeds --only a",
        ] {
            assert!(Arguments::parse(&words(wrong)).is_err(), "{wrong}");
        }
    }

    #[test]
    fn only_the_needed_parts_run() {
        let parts = |line| {
            let arguments = Arguments::parse(&words(line)).unwrap();
            [Part::Directed, Part::Seeds, Part::Patches].map(|part| arguments.selects_part(part))
        };
        assert_eq!(parts(""), [true; 3]);
        assert_eq!(parts("--part seeds"), [false, true, false]);
        assert_eq!(parts("--only mark-ignored --only h1-vote-ignored"), [true, false, true]);
    }

    #[test]
    fn every_miss_is_listed() {
        let missed = in_parallel(["a", "b", "c", "d"].into_iter(), |bug| {
            judge(bug, || (bug == "c").then(String::new).context("its test passes"))
        });
        let error = conclude(&missed).unwrap_err().to_string();
        assert!(error.starts_with("3 failed") && error.contains("d: NOT caught"), "{error}");
    }

    #[test]
    fn a_failed_build_or_a_missing_test_is_an_error() {
        assert!(passed("test result: ok. 1 passed; 0 failed; 0 ignored").unwrap());
        assert!(!passed("test result: FAILED. 0 passed; 1 failed; 0 ignored").unwrap());
        assert!(passed("test result: ok. 0 passed; 0 failed; 0 ignored").is_err());
        assert!(passed("").is_err());
    }
}
