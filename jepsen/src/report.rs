//! A run as one HTML file, which needs no script, no other file and no network.
//!
//! ```text
//!   events ─▶ samples ─┬─▶ figures ─▶ tables ─┬─▶ page
//!                      └─▶ buckets ─▶ chart ──┘
//! ```
//!
//! The size of the page depends on the number of faults and nodes, not on the number of operations: the chart
//! shows buckets of time.

mod buckets;
mod chart;
mod effect;
mod faults;
mod figures;
mod plot;
mod samples;
mod series;
mod tables;
mod terminal;
mod text;

use latitude_checker::history::Event;
use maud::{DOCTYPE, Html, html};

pub use effect::{Effect, Outage};
pub use faults::{Fault, Note};
pub use figures::{Count, FaultFigures, Figures, LevelFigures, NodeGap, Recovery, figures};
pub use series::Rate;

use text::{seconds, thousands};

/// The facts about a run that are not in its events.
#[derive(Clone, Copy, Debug)]
pub struct Run<'a> {
    /// The command that repeats the run.
    pub command: &'a str,
    /// The overall result of the checks.
    pub verdict: Verdict,
    /// The explanation. The first line is the headline; the rest is shown verbatim.
    pub reason: &'a str,
}

/// The result of all checkers together.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// Every check holds.
    Valid,
    /// At least one check found a violation.
    Invalid,
    /// No check found a violation, but at least one could not be decided.
    Unknown,
}

/// Renders the report as an HTML page.
pub fn render(run: &Run<'_>, events: &[Event]) -> String {
    let figures = figures(events);
    let (class, mark, word) = match run.verdict {
        Verdict::Valid => ("valid", "✓", "Valid"),
        Verdict::Invalid => ("invalid", "✕", "Invalid"),
        Verdict::Unknown => ("unknown", "?", "Unknown"),
    };
    let (first, rest) = run.reason.split_once('\n').unwrap_or((run.reason, ""));
    let rest = rest.trim_end();
    let operations = thousands(figures.counts.iter().map(Count::total).sum());
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (word) ": " (run.command) }
                style { (Html::from_already_escaped_const(include_str!("report/style.css"))) }
            }
            body {
                header {
                    h1 { "Latitude under faults" }
                    p { code { (run.command) } }
                    p.note {
                        (seconds(figures.length)) ", " (operations) " operations, "
                        (figures.faults.len()) " faults"
                    }
                }
                section.verdict.(class) {
                    p.word { span aria-hidden="true" { (mark) } " " (word) }
                    div { p { (first) } @if !rest.is_empty() { pre { (rest) } } }
                }
                (tables::effects(&figures))
                section { h2 { "Timeline" } div.wide { (chart::draw(&figures, events)) } }
                @if !figures.faults.is_empty() { (tables::faults(&figures)) }
                (tables::counts(&figures))
            }
        }
    };
    // HTML forbids control characters, and maud does not escape them.
    page.into_string().replace(|c: char| c.is_control() && c != '\n' && c != '\t', "\u{fffd}")
}

#[cfg(test)]
mod tests;
