//! Reads the output of test programs, and summarizes it.
//!
//! A test adds to the summary with these lines on the real stderr (see `tests/src/notices.rs`):
//!
//! ```text
//!   skipped: TEST: REASON          the test did not run in full, and does not count as passed
//!   queued: TEST: MILLISECONDS     the test waited for another one, which is not part of its duration
//! ```

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use super::process::Ended;

/// The number of tests whose durations the summary shows.
const SLOWEST: usize = 20;
/// The lines of a failed test's output that the summary repeats. A shortened log may have only its end.
const FAILURE_LINES: usize = 15;

/// The results of the tests of one program.
#[derive(Default)]
pub(super) struct Report {
    pub(super) passed: usize,
    pub(super) failed: Vec<String>,
    /// The tests that had started when the program crashed or was killed.
    pub(super) unfinished: Vec<String>,
    /// Whether the program printed its totals.
    pub(super) is_complete: bool,
    /// Tests with their reasons.
    skipped: Vec<(String, String)>,
    ignored: Vec<(String, String)>,
    durations: BTreeMap<String, Duration>,
}

impl Report {
    /// Reads the output of a program that ran `tests` on `threads` threads.
    ///
    /// Stable Rust prints no durations. But it starts the tests in the order of their list, each when another ends.
    pub(super) fn read(ended: &Ended, tests: &[String], threads: usize) -> Self {
        let (mut report, mut waiting) = (Self::default(), tests.iter());
        let first = waiting.by_ref().take(threads);
        let mut running: BTreeMap<_, _> = first.map(|test| (test, Duration::ZERO)).collect();
        for (time, line) in &ended.stdout {
            if let Some(passed) = total_passed(line) {
                (report.passed, report.is_complete) = (passed, true);
            }
            let Some((test, verdict)) = verdict(line) else { continue };
            let started = running.remove(&test).unwrap_or(*time);
            running.extend(waiting.next().map(|next| (next, *time)));
            if let Some(reason) = verdict.strip_prefix("ignored") {
                report
                    .ignored
                    .push((test, reason.strip_prefix(", ").unwrap_or("no reason given").into()));
                continue;
            }
            report.durations.insert(test.clone(), *time - started);
            match verdict.ends_with("FAILED") {
                true => report.failed.push(test),
                false => report.passed += 1,
            }
        }
        if !report.is_complete {
            report.unfinished = running.into_keys().cloned().collect();
        }
        report.add_notices(&ended.stderr);
        report
    }

    fn add_notices(&mut self, stderr: &str) {
        let notices = |kind: &'static str| {
            stderr.lines().filter_map(move |line| line.strip_prefix(kind)?.split_once(": "))
        };
        for (test, ms) in notices("queued: ") {
            if let (Some(took), Ok(ms)) = (self.durations.get_mut(test), ms.parse()) {
                *took = took.saturating_sub(Duration::from_millis(ms));
            }
        }
        for (test, reason) in notices("skipped: ") {
            // A test may skip several parts, and fail in another.
            if self.durations.remove(test).is_some() && !self.failed.iter().any(|name| name == test)
            {
                self.passed = self.passed.saturating_sub(1);
            }
            self.skipped.push((test.into(), reason.into()));
        }
    }
}

/// Reads `test NAME ... VERDICT`.
fn verdict(line: &str) -> Option<(String, &str)> {
    let (test, verdict) = line.strip_prefix("test ")?.split_once(" ... ")?;
    Some((test.trim_end_matches(" - should panic").into(), verdict))
}

/// Reads `test result: ok. 12 passed; 0 failed; …`.
fn total_passed(line: &str) -> Option<usize> {
    line.strip_prefix("test result: ")?.split(' ').nth(1)?.parse().ok()
}

/// The result of a program.
pub(super) struct Outcome {
    pub(super) name: String,
    /// Why the program failed.
    pub(super) failure: Option<String>,
    pub(super) report: Report,
    pub(super) took: Duration,
    pub(super) output: String,
}

impl Outcome {
    /// Prints one line, after the whole output if the program failed.
    pub(super) fn print(&self) {
        let Self { name, failure, report, took, output } = self;
        if let Some(failure) = failure {
            println!("\n── {name} ──\n{output}\n{failure}");
        }
        let verdict = if failure.is_some() { "FAILED" } else { "ok" };
        let tests = report.passed + report.failed.len();
        println!("{verdict:<6} {:>6.1} s  {name} ({tests} tests)", took.as_secs_f32());
    }

    /// The last lines that a failed test has printed, each indented on a new line.
    fn printed_by(&self, test: &str) -> String {
        let heading = format!("---- {test} stdout ----");
        let lines = self.output.lines().skip_while(|line| *line != heading).skip(1);
        let lines =
            lines.take_while(|line| !line.ends_with(" stdout ----") && *line != "failures:");
        let lines: Vec<_> = lines.filter(|line| !line.is_empty()).collect();
        let last = &lines[lines.len().saturating_sub(FAILURE_LINES)..];
        last.iter().flat_map(|line| ["\n      ", line]).collect()
    }

    /// One entry for each failed test, or for the program if it failed outside its tests.
    fn failures(&self) -> Vec<String> {
        let Self { name, failure: Some(failure), report, .. } = self else { return Vec::new() };
        let failed =
            report.failed.iter().map(|test| format!("{name}::{test}{}", self.printed_by(test)));
        let unfinished =
            report.unfinished.iter().map(|test| format!("{name}::{test}: unfinished: {failure}"));
        let lines: Vec<_> = failed.chain(unfinished).collect();
        if lines.is_empty() { vec![format!("{name}: {failure}")] } else { lines }
    }
}

/// One line for each test that ran, with its duration. The slowest is first.
pub(super) fn durations(outcomes: &[Outcome]) -> Vec<String> {
    let mut durations = Vec::new();
    for Outcome { name, report, .. } in outcomes {
        durations.extend(report.durations.iter().map(|(test, took)| (Reverse(*took), name, test)));
    }
    durations.sort();
    let lines = durations
        .iter()
        .map(|(took, name, test)| format!("{:>6.1} s  {name}::{test}", took.0.as_secs_f32()));
    lines.collect()
}

/// Lists the slowest tests and all that did not pass. The last line has the totals.
pub(super) fn summary(outcomes: &[Outcome]) -> String {
    let (mut ignored, mut skipped) = (Vec::new(), Vec::new());
    for Outcome { name, report, .. } in outcomes {
        let line = |(test, reason): &(String, String)| format!("{name}::{test}: {reason}");
        ignored.extend(report.ignored.iter().map(line));
        skipped.extend(report.skipped.iter().map(line));
    }
    let slowest = durations(outcomes).into_iter().take(SLOWEST);
    let failed: Vec<_> = outcomes.iter().flat_map(Outcome::failures).collect();
    let passed: usize = outcomes.iter().map(|outcome| outcome.report.passed).sum();
    let totals = format!("\n{passed} passed, {} failed", failed.len());
    let lists = [
        ("slowest", slowest.collect()),
        ("ignored", ignored),
        ("skipped", skipped),
        ("failed", failed),
    ];
    let lists = lists.iter().filter(|(_, lines)| !lines.is_empty());
    lists
        .map(|(title, lines)| format!("\n{title}:\n  {}\n", lines.join("\n  ")))
        .chain([totals])
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The summary of a failed program that runs the tests `a` to `e` on two threads.
    fn summarize(stdout: &[(u64, &str)], stderr: &str) -> String {
        let output = stdout.iter().flat_map(|(_, line)| [line, "\n"]).collect();
        let stdout =
            stdout.iter().map(|(time, line)| (Duration::from_secs(*time), line.to_string()));
        let ended = Ended { status: None, stdout: stdout.collect(), stderr: stderr.into() };
        let report = Report::read(&ended, &["a", "b", "c", "d", "e"].map(String::from), 2);
        let failure = Some("killed".into());
        summary(&[Outcome { name: "p".into(), failure, report, took: Duration::ZERO, output }])
    }

    #[test]
    fn the_summary_has_durations_and_reasons_and_a_skipped_test_has_not_passed() {
        let stdout = [
            (2, "test b - should panic ... ok"),
            (2, "test c ... ignored, a benchmark"),
            (3, "test d ... ok"),
            (60, "test a has been running for over 60 seconds"),
            (70, "test a ... ok"),
            (75, "test e ... FAILED"),
            (75, "---- e stdout ----"),
            (75, "Error: broken"),
            (75, ""),
            (75, "failures:"),
            (75, "test result: FAILED. 3 passed; 1 failed; 1 ignored"),
        ];
        let expected = "
slowest:
    70.0 s  p::a
     5.0 s  p::e
     2.0 s  p::b

ignored:
  p::c: a benchmark

skipped:
  p::d: one: no curl
  p::d: two: no curl

failed:
  p::e
      Error: broken

2 passed, 1 failed";
        let stderr = "skipped: d: one: no curl\nskipped: d: two: no curl\nqueued: e: 67000\n";
        assert_eq!(summarize(&stdout, stderr), expected);
    }

    #[test]
    fn a_killed_program_names_the_tests_that_were_running() {
        let summary = summarize(&[(1, "test b ... ok")], "");
        let end = "  p::a: unfinished: killed\n  p::c: unfinished: killed\n\n1 passed, 2 failed";
        assert!(summary.ends_with(end), "{summary}");
    }
}
