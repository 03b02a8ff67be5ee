//! `cargo xtask verify`, which runs the slow checks of a release, and resumes after an interruption or a fix.
//!
//! ```text
//!   checks ─▶ key of the inputs ─▶ differs from tests/verified.txt? ─▶ programs ─▶ run ─▶ record the pass
//! ```

mod checks;
mod passes;
mod programs;

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use self::checks::Check;
use self::passes::{Pass, Passes};
use self::programs::{Need, Programs};
use crate::cargo::{Metadata, root};
use crate::release::clean_commit;
use crate::test::{format_duration, now};

#[derive(Debug, Default)]
struct Arguments {
    list: bool,
    /// Names of checks and groups. An empty list selects all.
    only: Vec<String>,
    limit: Option<Duration>,
}

impl Arguments {
    fn parse(args: &[String]) -> Result<Self> {
        let mut parsed = Self::default();
        let mut args = args.iter();
        while let Some(flag) = args.next() {
            let mut value = || args.next().with_context(|| format!("{flag} needs a value"));
            match flag.as_str() {
                "--list" => parsed.list = true,
                "--only" => parsed.only.extend(value()?.split(',').map(str::to_owned)),
                "--minutes" => {
                    let minutes: u32 =
                        value()?.parse().context("--minutes needs a whole number")?;
                    parsed.limit = Some(Duration::from_mins(minutes.into()));
                }
                _ => bail!("unknown argument `{flag}`; `cargo xtask help` lists the arguments"),
            }
        }
        ensure!(!parsed.list || parsed.limit.is_none(), "--list runs nothing, so omit --minutes");
        Ok(parsed)
    }

    fn select<'a>(&self, checks: &'a [Check]) -> Result<Vec<&'a Check>> {
        let matches = |name: &String, check: &Check| *name == check.name || name == check.group();
        for name in &self.only {
            let mut groups: Vec<_> = checks.iter().map(Check::group).collect();
            groups.dedup();
            ensure!(
                checks.iter().any(|check| matches(name, check)),
                "--only: `{name}` is no check and no group; the groups are {}",
                groups.join(", ")
            );
        }
        let is_selected = |check: &&Check| {
            self.only.is_empty() || self.only.iter().any(|name| matches(name, check))
        };
        Ok(checks.iter().filter(is_selected).collect())
    }
}

/// Runs or lists the checks that are due.
pub(crate) fn verify(args: &[String]) -> Result<()> {
    let arguments = Arguments::parse(args)?;
    let metadata = Metadata::load()?;
    let (root, checks) = (root(), checks::all()?);
    let checkout = Checkout { root: &root, version: metadata.version_of("xtask")? };
    let selected = arguments.select(&checks)?;
    let mut passes = Passes::load(&root)?;
    passes.retain(|name| checks.iter().any(|check| check.name == name));
    if arguments.list {
        print!("{}", list(&checkout.due(&selected, &passes)?, selected.len()));
        if clean_commit(&root).is_err() {
            println!("This list is for the last commit, and ignores the uncommitted changes.");
        }
        return Ok(());
    }
    clean_commit(&root)?;
    let due = checkout.due(&selected, &passes)?;
    let mut programs = Programs::new(metadata.target_dir()?);
    checkout.run(&due, arguments.limit, &mut passes, &mut programs)?;
    println!("verify: all {} selected checks have passed on this code", selected.len());
    Ok(())
}

/// A check that has not passed with its current inputs.
struct Due<'a> {
    check: &'a Check,
    key: String,
    is_outdated: bool,
    /// The duration of its last pass, or else an estimate.
    expected: Duration,
}

fn list(due: &[Due<'_>], selected: usize) -> String {
    let lines = due.iter().map(|Due { check, is_outdated, expected, .. }| {
        let state = if *is_outdated { "outdated" } else { "missing" };
        format!("{state:<8} {:>4} min  {}\n", minutes(*expected), check.name)
    });
    let total = minutes(due.iter().map(|due| due.expected).sum());
    let summary = match due.len() {
        0 => format!("All {selected} checks have passed on this code.\n"),
        count => format!("{count} of {selected} checks are due: about {total} min, plus builds.\n"),
    };
    lines.chain([summary]).collect()
}

fn minutes(time: Duration) -> u64 {
    time.as_secs().div_ceil(60)
}

struct Checkout<'a> {
    root: &'a Path,
    version: &'a str,
}

impl Checkout<'_> {
    fn due<'a>(&self, checks: &[&'a Check], passes: &Passes) -> Result<Vec<Due<'a>>> {
        let mut due = Vec::new();
        for check in checks {
            let (key, pass) = (check.key(self.root, self.version)?, passes.get(&check.name));
            if pass.is_none_or(|pass| pass.key != key) {
                let expected = pass.map_or(check.estimate, |pass| pass.took);
                due.push(Due { check, key, is_outdated: pass.is_some(), expected });
            }
        }
        Ok(due)
    }

    /// Runs the checks in order, also after a failure. Fails unless all have passed.
    fn run(
        &self,
        due: &[Due<'_>],
        limit: Option<Duration>,
        passes: &mut Passes,
        programs: &mut Programs,
    ) -> Result<()> {
        let started = now();
        let (mut failed, mut left) = (Vec::new(), 0);
        for (index, due) in due.iter().enumerate() {
            let Check { name, need, .. } = due.check;
            let end = started.elapsed() + programs.expected(*need) + due.expected;
            // The fix of a failure would outdate the shipped program, which takes long to build.
            let is_premature = *need >= Need::Shipped && !failed.is_empty();
            if is_premature || limit.is_some_and(|limit| end > limit) {
                left += 1;
                continue;
            }
            println!("\n══ verify {}: {name} ══", index + 1);
            programs.prepare(*need)?;
            let check_started = now();
            match programs.run(due.check, self.root) {
                Ok(()) => self.record(due, check_started.elapsed(), passes)?,
                Err(error) => {
                    println!("verify: {name} FAILED: {error:#}");
                    failed.push(name.as_str());
                }
            }
        }
        println!(
            "\nverify: {} passed, {} failed, {left} not started",
            due.len() - failed.len() - left,
            failed.len()
        );
        ensure!(failed.is_empty(), "failed; repeat with `--only {}`", failed.join(","));
        ensure!(left == 0, "the other checks did not fit into --minutes; run this command again");
        Ok(())
    }

    /// Records a pass, unless the check may have seen other inputs than those of its key.
    fn record(&self, due: &Due<'_>, took: Duration, passes: &mut Passes) -> Result<()> {
        let Due { check, key, .. } = due;
        let changed =
            || format!("the checkout changed, so the pass of {} is not recorded", check.name);
        let commit = clean_commit(self.root).with_context(changed)?;
        ensure!(check.key(self.root, self.version)? == *key, changed());
        passes.record(&check.name, Pass { key: key.clone(), commit, took })?;
        println!("verify: {} passed in {}", check.name, format_duration(took));
        Ok(())
    }
}

#[cfg(test)]
mod tests;
