//! Injects one bug at a time, and checks that the randomized simulation finds it.
//!
//! ```text
//!   build latitude-sim once, with the feature `planted`
//!   each bug:  PLANT=bug latitude-sim --seed 0, 1, 2, ...   until a check fails or the time limit is reached
//!   no bug:               latitude-sim --seeds 0..max       must find nothing
//! ```
//!
//! Every bug runs the same seeds in the same order; no seed was chosen for a bug. The table therefore shows
//! how well the simulation finds bugs that it was not written for.
//!
//! The bugs in [`patches`] and [`directed`] run first. Each of them must fail one specific test instead of the
//! randomized simulation.

mod directed;
mod patches;

use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};
use std::{fs, thread};

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

use crate::cargo::{Metadata, output, run};
use crate::sim;

/// The time limit for each bug.
const LIMIT: Duration = Duration::from_secs(20 * 60);
/// The number of bugs tested in parallel.
const JOBS: usize = 2;
/// How often a run is polled for its exit.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The check name for a failure of the simulation itself. Such a failure is no evidence of a bug in the
/// database.
const SIMULATION: &str = "simulation";

/// The command-line arguments.
#[derive(Debug, PartialEq, Eq)]
struct Arguments {
    /// Test only these bugs; all if empty.
    only: Vec<String>,
    limit: Duration,
}

impl Arguments {
    fn parse(args: &[String]) -> Result<Self> {
        let mut parsed = Self { only: Vec::new(), limit: LIMIT };
        let mut args = args.iter();
        while let Some(name) = args.next() {
            let value = args.next().with_context(|| format!("{name} needs a value"))?;
            match name.as_str() {
                "--only" => parsed.only.push(value.clone()),
                "--minutes" => {
                    let minutes: f64 = value
                        .parse()
                        .with_context(|| format!("--minutes {value}: expected a number"))?;
                    parsed.limit = Duration::try_from_secs_f64(minutes * 60.0)?;
                }
                _ => bail!("takes --only NAME and --minutes M, got `{name}`"),
            }
        }
        Ok(parsed)
    }
}

/// The result for a bug.
#[derive(Debug)]
struct Row {
    bug: String,
    /// The number of seeds that ran.
    seeds: u64,
    elapsed: Duration,
    caught: Option<Caught>,
}

#[derive(Debug, PartialEq)]
struct Caught {
    seed: u64,
    check: String,
    simulated: Duration,
}

/// Injects every bug. Fails if one is not found, or if a run without a bug fails.
pub(crate) fn planted(args: &[String]) -> Result<()> {
    let Arguments { mut only, limit } = Arguments::parse(args)?;
    let all = only.is_empty();
    let is_wanted = |name: &str| all || only.iter().any(|wanted| wanted == name);
    let wanted: Vec<_> = patches::ALL.iter().filter(|patch| is_wanted(patch.name)).collect();
    let directed: Vec<_> = directed::ALL.iter().filter(|bug| is_wanted(bug.name)).collect();
    let missed = [patches::missed(&wanted)?, directed::missed(&directed)?].concat();
    ensure!(missed.is_empty(), "not caught: {}", missed.join(", "));
    only.retain(|name| wanted.iter().all(|patch| patch.name != name) && !is_directed(name));
    if all || !only.is_empty() {
        simulate(&only, limit)?;
    }
    Ok(())
}

fn is_directed(name: &str) -> bool {
    directed::ALL.iter().any(|bug| bug.name == name)
}

/// Runs the simulation with each bug in `only`, or with every bug without a directed test if `only` is empty.
fn simulate(only: &[String], limit: Duration) -> Result<()> {
    let program = build()?;
    let listed = output(Command::new(&program).arg("--plants"))?;
    let bugs: Vec<String> = listed.lines().map(str::to_owned).collect();
    if let Some(unknown) = only.iter().find(|name| !bugs.contains(name)) {
        let patches: Vec<_> = patches::ALL.iter().map(|patch| patch.name).collect();
        bail!("unknown bug `{unknown}`; the bugs are {}, {}", bugs.join(", "), patches.join(", "));
    }
    let wanted = |bug: &String| only.contains(bug) || (only.is_empty() && !is_directed(bug));
    let bugs: Vec<_> = bugs.into_iter().filter(wanted).collect();
    let rows = in_parallel(bugs, |bug| search(&program, bug, limit))?;
    let seeds_max = rows.iter().map(|row| row.seeds).max().unwrap_or(0);
    println!("\nwithout a bug, seeds 0..{seeds_max}:");
    let seeds = ["--seeds".to_owned(), format!("0..{seeds_max}")];
    let control = run(without_bug(&program).args(&seeds).args(["--jobs", &JOBS.to_string()]));
    println!("\n{}", table(&rows));
    control.context("the simulation fails even without an injected bug")?;
    let missed: Vec<_> =
        rows.iter().filter(|row| row.caught.is_none()).map(|row| row.bug.as_str()).collect();
    ensure!(missed.is_empty(), "not caught: {}", missed.join(", "));
    Ok(())
}

/// Builds the simulation with the injected bugs. Returns the path of a copy that other builds do not
/// overwrite.
fn build() -> Result<PathBuf> {
    let built = sim::build(&["--features", "latitude-sim/planted"])?;
    let target = Metadata::load()?.target_dir()?;
    let program = target.join("planted").join("latitude-sim");
    fs::create_dir_all(target.join("planted"))?;
    fs::copy(built, &program).with_context(|| format!("cannot write {}", program.display()))?;
    Ok(program)
}

/// Runs `search` for each bug, two at a time. Returns the rows in the order of the bugs.
fn in_parallel(bugs: Vec<String>, search: impl Fn(&str) -> Result<Row> + Sync) -> Result<Vec<Row>> {
    let queue = Mutex::new(bugs.iter().enumerate());
    let rows: Mutex<Vec<(usize, Result<Row>)>> = Mutex::default();
    thread::scope(|scope| {
        for _ in 0..JOBS {
            scope.spawn(|| {
                loop {
                    let next = queue.lock().unwrap_or_else(PoisonError::into_inner).next();
                    let Some((at, bug)) = next else { return };
                    let row = search(bug);
                    rows.lock().unwrap_or_else(PoisonError::into_inner).push((at, row));
                }
            });
        }
    });
    let mut rows = rows.into_inner().unwrap_or_else(PoisonError::into_inner);
    rows.sort_by_key(|(at, _)| *at);
    rows.into_iter().map(|(_, row)| row).collect()
}

/// Runs the seeds from 0 with one bug, until a check fails or the time limit is reached.
fn search(program: &Path, bug: &str, limit: Duration) -> Result<Row> {
    let started = now();
    let mut row = Row { bug: bug.into(), seeds: 0, elapsed: Duration::ZERO, caught: None };
    while row.caught.is_none() && started.elapsed() < limit {
        let mut command = without_bug(program);
        command.env("PLANT", bug).args(["--json", "--seed", &row.seeds.to_string()]);
        let Some(report) = output_within(&mut command, limit.saturating_sub(started.elapsed()))?
        else {
            break;
        };
        row.caught = caught(row.seeds, &report);
        row.seeds += 1;
        row.elapsed = started.elapsed();
    }
    match &row.caught {
        Some(Caught { seed, check, .. }) => println!("{bug}: caught by {check}, seed {seed}"),
        None => println!("{bug}: NOT caught, {} seeds", row.seeds),
    }
    Ok(row)
}

fn without_bug(program: &Path) -> Command {
    let mut command = Command::new(program);
    command.env_remove("PLANT");
    command
}

/// Returns a program's output, if it exits in time.
fn output_within(command: &mut Command, limit: Duration) -> Result<Option<Vec<u8>>> {
    let mut child: Child = command
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .context("cannot start a run")?;
    let started = now();
    // A report fits into the pipe's buffer, so the program can write it before we read.
    while child.try_wait().context("cannot poll a run")?.is_none() {
        if started.elapsed() >= limit {
            child.kill().context("cannot kill a run")?;
            child.wait().context("cannot wait for a run")?;
            return Ok(None);
        }
        pause();
    }
    Ok(Some(child.wait_with_output().context("cannot read the output of a run")?.stdout))
}

/// Returns the failed check in the report of a run. A missing report counts as a panic.
fn caught(seed: u64, report: &[u8]) -> Option<Caught> {
    let Ok(report) = serde_json::from_slice::<Value>(report) else {
        return Some(Caught { seed, check: "panic".into(), simulated: Duration::ZERO });
    };
    let wrong = &report["wrong"];
    let check = wrong["check"].as_str().filter(|check| *check != SIMULATION)?.to_owned();
    let simulated = Duration::from_millis(wrong["simulated_ms"].as_u64().unwrap_or(0));
    Some(Caught { seed, check, simulated })
}

/// Formats the rows as a Markdown table.
fn table(rows: &[Row]) -> String {
    let mut table = String::from(
        "| bug | caught | by | seed | seeds run | simulated time | run time |\n\
         | --- | --- | --- | --- | --- | --- | --- |\n",
    );
    for Row { bug, seeds, elapsed, caught } in rows {
        let (verdict, check, seed, simulated) = match caught {
            Some(Caught { seed, check, simulated }) => (
                "yes",
                check.as_str(),
                seed.to_string(),
                format!("{:.1} s", simulated.as_secs_f64()),
            ),
            None => ("**no**", "", String::new(), String::new()),
        };
        let elapsed = elapsed.as_secs();
        // Writing to a string cannot fail.
        let _ = writeln!(
            table,
            "| `{bug}` | {verdict} | {check} | {seed} | {seeds} | {simulated} | {elapsed} s |"
        );
    }
    table
}

#[expect(clippy::disallowed_methods, reason = "measures how long it takes to find a bug")]
fn now() -> Instant {
    Instant::now()
}

#[expect(clippy::disallowed_methods, reason = "waits for a process; nothing here is simulated")]
fn pause() {
    thread::sleep(POLL_INTERVAL);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<String> {
        line.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn arguments_select_bugs_and_a_time_limit() {
        let all = Arguments { only: vec![], limit: LIMIT };
        assert_eq!(Arguments::parse(&[]).unwrap(), all);
        let some = Arguments::parse(&words("--only a --minutes 1.5 --only b")).unwrap();
        assert_eq!((some.only, some.limit), (words("a b"), Duration::from_secs(90)));
        for wrong in ["--only", "--minutes x", "--minutes -1", "--all yes"] {
            assert!(Arguments::parse(&words(wrong)).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_failure_of_the_simulation_itself_catches_no_bug() {
        let report = r#"{"seed":3,"wrong":{"check":"INV-3","message":"m","simulated_ms":1500}}"#;
        let inv_3 =
            Caught { seed: 3, check: "INV-3".into(), simulated: Duration::from_millis(1500) };
        assert_eq!(caught(3, report.as_bytes()), Some(inv_3));
        let simulation = r#"{"seed":3,"wrong":{"check":"simulation","message":"m"}}"#;
        assert_eq!(caught(3, simulation.as_bytes()), None);
        assert_eq!(caught(3, br#"{"seed":3,"wrong":null}"#), None);
        assert_eq!(caught(3, b"").map(|caught| caught.check), Some("panic".into()));
    }

    #[test]
    fn the_table_marks_bugs_that_were_not_caught() {
        let rows = in_parallel(words("a b c"), |bug| {
            let caught = (bug != "b").then(|| caught(1, b"").unwrap());
            Ok(Row { bug: bug.into(), seeds: 2, elapsed: Duration::from_secs(3), caught })
        });
        let table = table(&rows.unwrap());
        let rows: Vec<_> = table.lines().skip(2).collect();
        assert_eq!(rows[0], "| `a` | yes | panic | 1 | 2 | 0.0 s | 3 s |");
        assert_eq!(rows[1], "| `b` | **no** |  |  | 2 |  | 3 s |");
        assert_eq!(rows.len(), 3);
    }

    #[test]
    fn a_run_is_killed_at_its_time_limit() {
        let mut sleeps = Command::new("/bin/sh");
        sleeps.args(["-c", "exec sleep 60"]);
        assert_eq!(output_within(&mut sleeps, Duration::from_millis(50)).unwrap(), None);
        let mut prints = Command::new("/bin/sh");
        prints.args(["-c", "echo a"]);
        let report = output_within(&mut prints, Duration::from_secs(60)).unwrap();
        assert_eq!(report, Some(b"a\n".to_vec()));
    }
}
