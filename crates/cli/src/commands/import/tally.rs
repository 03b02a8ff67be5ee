//! Counts the outcomes of an import's rows, and formats the summary.

use std::collections::BTreeMap;

use latitude_types::{Error, Reason};
use serde_json::{Value as Json, json};

use crate::exit::Exit;
use crate::message::shorten;
use crate::output::human::count;
use crate::rows::{RowError, RowWarning};

/// The maximum length of a message, in characters. A parser's message can quote a whole line.
const MESSAGE_LEN_MAX: usize = 600;

/// The counts of an import.
#[derive(Debug, Default)]
pub(super) struct Tally {
    /// Lines read.
    pub(super) lines: u64,
    /// Rows written.
    pub(super) written: u64,
    /// Rows that were skipped, because their expiry has passed.
    pub(super) expired: u64,
    /// Failures by outcome and reason, in the order of the summary.
    failures: BTreeMap<(RowOutcome, &'static str), Failures>,
    /// Whether the last line lacks a newline, so that its value may be truncated.
    pub(super) lacks_final_newline: bool,
    /// The first line with each kind of warning.
    pub(super) warnings: BTreeMap<RowWarning, u64>,
    /// Whether a row has failed because the keyspace is full.
    is_keyspace_full: bool,
    /// The last line that was attempted, if the import stopped before the end of the file.
    pub(super) stopped_after: Option<u64>,
}

/// The outcome of a row that did not succeed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum RowOutcome {
    /// The write may have been applied, or may still be.
    Unknown,
    /// The write was not applied.
    NotApplied,
    /// The line could not be parsed.
    Malformed,
}

impl RowOutcome {
    fn name(self) -> &'static str {
        match self {
            Self::Unknown => "unknown",
            Self::NotApplied => "not_applied",
            Self::Malformed => "malformed",
        }
    }
}

/// The rows that failed for one reason.
#[derive(Debug)]
struct Failures {
    count: u64,
    first_line: u64,
    /// The error message of the first line.
    message: String,
    exit: Exit,
}

impl Tally {
    pub(super) fn failed(&mut self, line: u64, error: &Error) {
        let outcome =
            if error.may_have_applied() { RowOutcome::Unknown } else { RowOutcome::NotApplied };
        self.is_keyspace_full |= error.is_keyspace_full;
        self.count((outcome, error.reason.name()), line, &error.message, Exit::of(error));
    }

    pub(super) fn malformed(&mut self, line: u64, error: &RowError) {
        self.count((RowOutcome::Malformed, error.name()), line, &error.to_string(), Exit::Refused);
    }

    fn count(&mut self, why: (RowOutcome, &'static str), line: u64, message: &str, exit: Exit) {
        let of = |line| Failures {
            count: 0,
            first_line: line,
            message: shorten(message, MESSAGE_LEN_MAX),
            exit,
        };
        let failures = self.failures.entry(why).or_insert_with(|| of(line));
        // Replies do not arrive in line order.
        if line < failures.first_line {
            *failures = Failures { count: failures.count, ..of(line) };
        }
        failures.count += 1;
    }

    /// Whether a row failed because the keyspace does not exist.
    pub(super) fn lacks_keyspace(&self) -> bool {
        self.failures.keys().any(|(_, reason)| *reason == Reason::KeyspaceUnknown.name())
    }

    /// Whether rows were rejected in a way that other flags could avoid.
    pub(super) fn suggests_other_layout(&self) -> bool {
        let has = |reason| self.failures.contains_key(&(RowOutcome::Malformed, reason));
        let has_rows = self.written + self.expired > 0;
        ["LINE_TABS", "LINE_CELLS"].into_iter().any(has)
            || !has_rows && ["LINE_FIELDS", "LINE_JSON", "LINE_TOO_LONG"].into_iter().any(has)
    }

    fn sum(&self, outcome: RowOutcome) -> u64 {
        let with_outcome = self.failures.iter().filter(|((of, _), _)| *of == outcome);
        with_outcome.map(|(_, failures)| failures.count).sum()
    }

    /// The most serious exit code of any row.
    pub(super) fn exit(&self) -> Exit {
        let worst = [Exit::OutcomeUnknown, Exit::Fault, Exit::Refused, Exit::Unavailable];
        let ended = |exit: &Exit| self.failures.values().any(|failures| failures.exit == *exit);
        worst.into_iter().find(ended).unwrap_or(Exit::Success)
    }

    /// The summary as text. `file` is the display name of the input.
    pub(super) fn text(&self, file: &str) -> String {
        let mut text = format!("{} written", count(self.written, "row"));
        if self.expired > 0 {
            text += &format!(", {} skipped as expired", self.expired);
        }
        for (outcome, label) in [
            (RowOutcome::Unknown, "with an unknown outcome (run the import again)"),
            (RowOutcome::NotApplied, "not written"),
            (RowOutcome::Malformed, "malformed"),
        ] {
            match self.sum(outcome) {
                0 => {}
                count => text += &format!(", {count} {label}"),
            }
        }
        for ((_, reason), Failures { count, first_line, message, .. }) in &self.failures {
            text += &format!(
                "\n{count:>9}  {reason}, first at line {first_line}: {message} ({file}:{first_line})"
            );
        }
        if let Some(line) = self.stopped_after {
            text += &format!("\nstopped after line {line}: later lines were not attempted");
        }
        text
    }

    pub(super) fn json(&self) -> Json {
        let reasons: Vec<Json> = self
            .failures
            .iter()
            .map(|((outcome, reason), failures)| {
                let mut json = json!({
                    "reason": reason,
                    "outcome": outcome.name(),
                    "count": failures.count,
                    "first_line": failures.first_line,
                    "message": failures.message,
                });
                if self.is_keyspace_full && *reason == Reason::ValueTooLarge.name() {
                    json["keyspace_full"] = json!(true);
                }
                json
            })
            .collect();
        json!({
            "lines": self.lines,
            "written": self.written,
            "expired": self.expired,
            "unknown": self.sum(RowOutcome::Unknown),
            "not_applied": self.sum(RowOutcome::NotApplied),
            "malformed": self.sum(RowOutcome::Malformed),
            "stopped_after_line": self.stopped_after,
            "reasons": reasons,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tally() -> Tally {
        let mut tally = Tally { lines: 9, written: 4, ..Tally::default() };
        tally.failed(7, &Error::new(Reason::ValueTooLarge, "the value of line 7 is too large"));
        tally.failed(3, &Error::new(Reason::ValueTooLarge, "the value of line 3 is too large"));
        tally.malformed(5, &RowError::NoTab);
        tally
    }

    #[test]
    fn failures_are_counted_by_reason_with_the_first_line_of_each() {
        let mut tally = tally();
        tally.failed(6, &Error::unknown(Reason::Unreachable, "no node answers"));
        tally.stopped_after = Some(9);
        assert_eq!(
            tally.text("rows.tsv"),
            "\
4 rows written, 1 with an unknown outcome (run the import again), 2 not written, 1 malformed
        1  UNREACHABLE, first at line 6: no node answers (rows.tsv:6)
        2  VALUE_TOO_LARGE, first at line 3: the value of line 3 is too large (rows.tsv:3)
        1  LINE_TABS, first at line 5: the line has no tab: write KEY<TAB>VALUE, skip comments with --comment, or read a table with --key-column (rows.tsv:5)
stopped after line 9: later lines were not attempted"
        );
        let json = tally.json();
        assert_eq!((&json["unknown"], &json["malformed"]), (&json!(1), &json!(1)));
        assert_eq!(
            json["reasons"][1],
            json!({
                "reason": "VALUE_TOO_LARGE",
                "outcome": "not_applied",
                "count": 2,
                "first_line": 3,
                "message": "the value of line 3 is too large",
            })
        );
    }

    #[test]
    fn a_full_keyspace_has_its_flag_also_behind_a_row_that_was_too_large() {
        let mut tally = tally();
        tally.failed(8, &Error { is_keyspace_full: true, ..Error::new(Reason::ValueTooLarge, "") });
        let flags = [0, 1].map(|reason| tally.json()["reasons"][reason]["keyspace_full"].clone());
        assert_eq!(flags, [json!(true), Json::Null]);
    }

    #[test]
    fn the_worst_row_decides_the_exit_code() {
        let with = |errors: &[Error]| {
            let mut tally = Tally::default();
            errors.iter().for_each(|error| tally.failed(1, error));
            tally.exit()
        };
        let refused = Error::new(Reason::KeyEmpty, "");
        let unavailable = Error::new(Reason::NoQuorum, "");
        let fault = Error::new(Reason::Internal, "");
        let unknown = Error::unknown(Reason::NoQuorum, "");
        assert_eq!(with(&[]), Exit::Success);
        assert_eq!(with(std::slice::from_ref(&unavailable)), Exit::Unavailable);
        assert_eq!(with(&[unavailable.clone(), refused.clone()]), Exit::Refused);
        assert_eq!(with(&[refused.clone(), fault.clone()]), Exit::Fault);
        assert_eq!(with(&[unknown, fault, refused, unavailable]), Exit::OutcomeUnknown);
        assert_eq!(tally().exit(), Exit::Refused);
    }
}
