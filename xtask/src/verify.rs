//! `cargo xtask verify`, which runs the slow checks of a release, and resumes after an interruption or a fix.
//!
//! ```text
//!   checks ─▶ key of the inputs ─▶ differs from tests/verified.txt? ─▶ programs ─▶ run ─▶ record the pass
//! ```

mod checks;
mod passes;
mod programs;

use std::fs::File;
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
    /// Only bring the shipped program and its packages up to date.
    build: bool,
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
                "--build" => parsed.build = true,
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
        let is_alone = !parsed.list && parsed.only.is_empty() && parsed.limit.is_none();
        ensure!(!parsed.build || is_alone, "--build runs no check, so it takes no other argument");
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
    if arguments.list {
        print!("{}", list(&checkout.due(&selected, &Passes::load(&root)?)?, selected.len()));
        if clean_commit(&root).is_err() {
            println!("This list is for the last commit, and ignores the uncommitted changes.");
        }
        return Ok(());
    }
    clean_commit(&root)?;
    let _lock = lock(&root)?;
    let mut programs = Programs::new(metadata.target_dir()?);
    if arguments.build {
        programs.prepare(Need::Shipped)?;
        println!("verify: the shipped program is {}", programs.shipped().display());
        return Ok(());
    }
    let mut passes = Passes::load(&root)?;
    passes.retain(|name| checks.iter().any(|check| check.name == name));
    let due = checkout.due(&selected, &passes)?;
    checkout.run(&due, arguments.limit, &mut passes, &mut programs)?;
    println!("verify: all {} selected checks have passed on this code", selected.len());
    Ok(())
}

/// Excludes a second run in this checkout, which would overwrite the passes of the first, and use the same ports.
fn lock(root: &Path) -> Result<File> {
    let dir = File::open(root).with_context(|| format!("cannot open {}", root.display()))?;
    dir.try_lock().context("another `cargo xtask verify` is running in this checkout")?;
    Ok(dir)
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
        let (mut failed, mut left) = (Vec::new(), Vec::new());
        for (index, due) in due.iter().enumerate() {
            let Check { name, need, .. } = due.check;
            let build = programs.expected(*need);
            let expected = build + due.expected;
            if !build.is_zero() && !failed.is_empty() {
                println!(
                    "verify: {name} is not started, because a fix would outdate its optimized build"
                );
                left.push(expected);
                continue;
            }
            if limit.is_some_and(|limit| started.elapsed() + expected > limit) {
                left.push(expected);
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
        let passed = due.len() - failed.len() - left.len();
        println!("\nverify: {passed} passed, {} failed, {} not started", failed.len(), left.len());
        ensure!(failed.is_empty(), "failed; repeat with `--only {}`", failed.join(","));
        match left.into_iter().max() {
            Some(longest) => bail!(
                "some checks did not fit into the time; run again, at least once with `--minutes {}` or more",
                minutes(longest) + 1
            ),
            None => Ok(()),
        }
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
