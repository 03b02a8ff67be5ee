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
use maud::{DOCTYPE, PreEscaped, html};

pub use effect::{Effect, Outage};
pub use faults::{Fault, Note};
pub use figures::{Count, FaultFigures, Figures, LevelFigures, NodeGap, Recovery, figures};
pub use series::Rate;

use text::{seconds, thousands};

/// What a report says of a run beside its events.
#[derive(Clone, Copy, Debug)]
pub struct Run<'a> {
    /// The command that makes the run again.
    pub command: &'a str,
    /// Whether the database kept its promises.
    pub verdict: Verdict,
    /// Why. The first line is shown large, the others as they are.
    pub reason: &'a str,
}

/// The result of all checkers together.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// Every promise was kept.
    Valid,
    /// At least one was broken.
    Invalid,
    /// No promise was found broken, but not all could be checked.
    Unknown,
}

/// Returns the page.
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
                style { (PreEscaped(include_str!("report/style.css"))) }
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
