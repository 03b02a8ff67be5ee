//! Injected bugs that the randomized simulation must find.
//!
//! The search tries the seed that last found the bug, and then the seeds from 0.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

use super::{Arguments, LIMIT, Part, in_parallel, judge};
use crate::cargo::{Metadata, output, root, write_if_different};
use crate::programs::process;
use crate::test::now;

const FILE: &str = "xtask/planted-seeds.txt";
const HEADER: &str =
    "# The seed that last found each injected bug. `cargo xtask planted` writes this file.\n";
/// The check name for a failure of the simulation itself. Such a failure is no evidence of a bug in the
/// database.
const SIMULATION: &str = "simulation";

/// Searches for each selected bug. Returns a line for each miss and each failed control. The caller has built the tests.
pub(super) fn missed(arguments: &Arguments) -> Result<Vec<String>> {
    // Another build may replace the program during the search, so the search runs a copy.
    let target = Metadata::load()?.target_dir()?;
    let program = target.join("planted/latitude-sim");
    fs::create_dir_all(target.join("planted"))?;
    fs::copy(target.join("debug/latitude-sim"), &program).context("cannot copy latitude-sim")?;

    let listed = output(Command::new(&program).arg("--plants"))?;
    let bugs: Vec<_> = listed.lines().filter(|bug| Part::for_bug(bug) == Part::Seeds).collect();
    ensure!(!bugs.is_empty(), "this build has no injected bugs: enable debug assertions");
    ensure!(bugs == super::seeded_bugs()?, "`seeded_bugs` misreads the list of injected bugs");
    for name in arguments.only.iter().filter(|name| Part::for_bug(name) == Part::Seeds) {
        ensure!(
            bugs.contains(&name.as_str()),
            "unknown bug `{name}`; see docs/internals/testing.md"
        );
    }
    let file = root().join(FILE);
    let mut known = parse(&fs::read_to_string(&file).context(FILE)?)?;
    known.retain(|bug, _| bugs.contains(&bug.as_str()));
    let search = Search { program, file, known: Mutex::new(known), controls: Mutex::default() };

    let selected = bugs.into_iter().filter(|bug| arguments.selects_bug(bug));
    let mut missed = in_parallel(selected, |bug| judge(bug, || search.find(bug, arguments.limit)));
    let controls = search.controls.into_inner().unwrap_or_else(PoisonError::into_inner);
    let failed = controls.into_iter().filter(|(_, passed)| !passed);
    missed.extend(failed.map(|(seed, _)| format!("seed {seed} fails without a bug")));
    Ok(missed)
}

/// The state that the searches for all bugs share.
struct Search {
    program: PathBuf,
    /// The file that stores `known`.
    file: PathBuf,
    /// The seed that last found each bug.
    known: Mutex<BTreeMap<String, u64>>,
    /// Whether a seed passes without a bug.
    controls: Mutex<BTreeMap<u64, bool>>,
}

impl Search {
    /// Finds and stores a seed that fails only with the bug. Returns the failed check and the seed.
    fn find(&self, bug: &str, limit: Duration) -> Result<String> {
        let known = self.known.lock().unwrap_or_else(PoisonError::into_inner).get(bug).copied();
        let (started, mut tried) = (now(), 0);
        for seed in known.into_iter().chain((0..).filter(|seed| Some(*seed) != known)) {
            let Some(left) = limit.checked_sub(started.elapsed()) else { break };
            let ended = process::run(self.command(seed).env("PLANT", bug), left)?;
            if ended.status.is_none() {
                break;
            }
            tried += 1;
            if let Some(check) = failed_check(&ended.text())
                && self.passes_without_bug(seed)?
            {
                self.store(bug, seed)?;
                return Ok(format!("{check}, seed {seed}, attempt {tried}"));
            }
        }
        bail!("none of {tried} seeds found it")
    }

    fn passes_without_bug(&self, seed: u64) -> Result<bool> {
        let controls = || self.controls.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(passed) = controls().get(&seed) {
            return Ok(*passed);
        }
        let ended = process::run(&mut self.command(seed), LIMIT)?;
        let passed = ended.status.is_some_and(|status| status.success());
        if !passed {
            println!(
                "seed {seed} fails without a bug; replay: cargo xtask sim --seed {seed} --detours off"
            );
        }
        controls().insert(seed, passed);
        Ok(passed)
    }

    fn command(&self, seed: u64) -> Command {
        let mut command = Command::new(&self.program);
        command.env_remove("PLANT").args(["--json", "--seed", &seed.to_string(), "--detours=off"]);
        command
    }

    fn store(&self, bug: &str, seed: u64) -> Result<()> {
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        known.insert(bug.to_owned(), seed);
        let lines: Vec<_> = known.iter().map(|(bug, seed)| format!("{bug} {seed}\n")).collect();
        write_if_different(&self.file, &format!("{HEADER}{}", lines.concat())).map(drop)
    }
}

fn parse(text: &str) -> Result<BTreeMap<String, u64>> {
    let entry = |line: &str| -> Option<(String, u64)> {
        let (bug, seed) = line.split_once(' ')?;
        Some((bug.to_owned(), seed.parse().ok()?))
    };
    text.lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
        .map(|line| entry(line).with_context(|| format!("{FILE}: `{line}` is not `BUG SEED`")))
        .collect()
}

/// Returns the failed check in the report of a run. A missing report counts as a panic.
fn failed_check(report: &str) -> Option<String> {
    let Ok(report) = serde_json::from_str::<Value>(report) else {
        return Some("panic".into());
    };
    report["wrong"]["check"].as_str().filter(|check| *check != SIMULATION).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_of_the_simulation_itself_catches_no_bug() {
        assert_eq!(failed_check(r#"{"wrong":{"check":"INV-3"}}"#).unwrap(), "INV-3");
        assert_eq!(failed_check(r#"{"wrong":{"check":"simulation"}}"#), None);
        assert_eq!(failed_check(r#"{"wrong":null}"#), None);
        assert_eq!(failed_check("").unwrap(), "panic");
    }

    #[test]
    fn a_search_starts_at_the_known_seed_and_stores_one_that_passes_without_the_bug() {
        let dir = tempfile::tempdir().unwrap();
        let (program, file) = (dir.path().join("sim"), dir.path().join("seeds"));
        // Seed 0 always fails. Seeds 2 and 7 fail with the bugs `a` and `b`.
        let script = "case $PLANT:$3 in *:0|[ab]:[27]) exit 1;; esac; echo {}";
        // If this process wrote the file, the child of another test could inherit it, and keep it from running.
        let write = ["-c", r#"printf '#!/bin/sh\n%s\n' "$0" > "$1" && chmod +x "$1""#, script];
        assert!(Command::new("sh").args(write).arg(&program).status().unwrap().success());
        let known = Mutex::new(parse("a 7\nb 9").unwrap());
        let search = Search { program, file, known, controls: Mutex::default() };

        assert_eq!(search.find("a", LIMIT).unwrap(), "panic, seed 7, attempt 1");
        assert_eq!(search.find("b", LIMIT).unwrap(), "panic, seed 2, attempt 4");
        assert!(search.find("c", Duration::from_millis(100)).is_err());
        assert_eq!(fs::read_to_string(&search.file).unwrap(), format!("{HEADER}a 7\nb 2\n"));
    }

    #[test]
    fn the_stored_seeds_are_valid() {
        parse(&fs::read_to_string(root().join(FILE)).unwrap()).unwrap();
        assert!(parse("a x").is_err());
    }
}
