//! `cargo xtask test` and `cargo xtask lint`, which check a change, and `cargo xtask fix`, which applies automatic
//! fixes.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::cargo::{cargo, run};
use crate::programs::{Selection, Tier};
use crate::setup::{Build, setup};
use crate::{console, graph, packages, planted, programs, sdks, shell};

type Step = (&'static str, fn() -> Result<()>);

const QUICK: &[Step] =
    &[("setup", || setup(Build::Quick)), ("tests", || programs::run(Selection::Tier(Tier::Quick)))];

const LINT: &[Step] = &[
    ("setup", prepare),
    ("format", || run(&mut cargo(&["fmt", "--all", "--check"]))),
    ("graph", graph::check),
    ("shell", shell::check),
    // Clippy often has only one crate to check, which leaves a core idle.
    ("linters", || {
        run_lanes(&[&[("clippy", clippy)], &[("sdks", sdks::check), ("console", console::check)]])
    }),
];

const SLOW: &[Step] = &[
    ("setup", || setup(Build::Quick)),
    ("sdks", sdks::test),
    ("browser", console::prepare_tests),
    ("tests", || programs::run(Selection::Tier(Tier::Slow))),
    ("examples", || run(&mut cargo(&["test", "--workspace", "--doc", "--quiet"]))),
    ("planted", planted::check_directed),
];

const LONG: &[Step] =
    &[("setup", || setup(Build::Quick)), ("tests", || programs::run(Selection::Tier(Tier::Long)))];

/// Runs the quick tier, another one with `--slow` or `--long`, or the tests of all tiers that match a name.
pub(crate) fn test(args: &[String]) -> Result<()> {
    match args {
        [] => run_steps(QUICK),
        [flag] if flag == "--slow" => run_steps(SLOW),
        [flag] if flag == "--long" => run_steps(LONG),
        names => {
            ensure!(
                !names.iter().any(|name| name.starts_with('-')),
                "takes --slow, --long or names of tests, got `{}`; see `cargo xtask help`",
                names.join(" ")
            );
            setup(Build::Quick)?;
            programs::run(Selection::Names(names))
        }
    }
}

/// Runs the formatters, linters and type checkers of all languages.
pub(crate) fn lint() -> Result<()> {
    run_steps(LINT)
}

/// Applies all automatic fixes. Formats last, because clippy does not format its changes.
pub(crate) fn fix() -> Result<()> {
    prepare()?;
    graph::fix()?;
    let clippy = ["clippy", "--fix", "--allow-dirty", "--allow-staged"];
    run(cargo(&clippy).args(["--workspace", "--all-targets"]))?;
    run(&mut cargo(&["fmt", "--all"]))
}

fn prepare() -> Result<()> {
    packages::ensure_linters()?;
    setup(Build::Quick)
}

fn clippy() -> Result<()> {
    run(&mut cargo(&["clippy", "--workspace", "--all-targets", "--", "-D", "warnings"]))
}

/// Runs the lanes in parallel, each until its first failure. The error names every step that failed.
fn run_lanes(lanes: &[&[Step]]) -> Result<()> {
    let run_lane = |lane: &[Step]| lane.iter().try_for_each(|(name, step)| step().context(*name));
    let failures: Vec<String> = thread::scope(|scope| {
        let running: Vec<_> =
            lanes.iter().map(|lane| scope.spawn(move || run_lane(lane))).collect();
        let errors =
            running.into_iter().filter_map(|lane| lane.join().expect("no step panics").err());
        errors.map(|error| format!("{error:#}")).collect()
    });
    ensure!(failures.is_empty(), "{}", failures.join("; "));
    Ok(())
}

fn run_steps(steps: &[Step]) -> Result<()> {
    let start = now();
    let mut summary = String::new();
    for (name, step) in steps {
        println!("\n── {name} ── at {}", format_duration(start.elapsed()));
        let step_start = now();
        let result = step();
        let verdict = if result.is_ok() { "ok" } else { "FAILED" };
        summary +=
            &format!("  {name:<10} {verdict:<6} {:>8}\n", format_duration(step_start.elapsed()));
        if let Err(error) = result {
            println!("\n{summary}");
            return Err(error.context(format!("{name} failed")));
        }
    }
    println!("\n{summary}  {:<17} {:>8}", "all passed", format_duration(start.elapsed()));
    Ok(())
}

#[expect(clippy::disallowed_methods, reason = "shows the duration of a step to the user")]
pub(crate) fn now() -> Instant {
    Instant::now()
}

/// Formats a duration: `1.5 s`, `2 min 05 s`.
pub(crate) fn format_duration(time: Duration) -> String {
    match time.as_secs() {
        secs @ 60.. => format!("{} min {:02} s", secs / 60, secs % 60),
        _ => format!("{:.1} s", time.as_secs_f32()),
    }
}

#[cfg(test)]
mod tests {
    use anyhow::bail;

    use super::*;

    #[test]
    fn the_first_step_that_fails_ends_the_run() {
        let steps: &[Step] =
            &[("one", || Ok(())), ("two", || bail!("broken")), ("three", || unreachable!())];
        let error = run_steps(steps).unwrap_err();
        assert_eq!(format!("{error:#}"), "two failed: broken");
    }

    #[test]
    fn the_failure_of_every_lane_is_reported() {
        let passing: Step = ("one", || Ok(()));
        let failing: Step = ("two", || bail!("broken"));
        run_lanes(&[&[passing], &[passing]]).unwrap();
        let error = run_lanes(&[&[failing], &[passing], &[passing, failing]]).unwrap_err();
        assert_eq!(error.to_string(), "two: broken; two: broken");
    }

    #[test]
    fn durations_are_formatted_in_seconds_or_minutes() {
        assert_eq!(format_duration(Duration::from_millis(59_940)), "59.9 s");
        assert_eq!(format_duration(Duration::from_secs(605)), "10 min 05 s");
    }
}
