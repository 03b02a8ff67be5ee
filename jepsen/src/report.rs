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

pub use effect::{Effect, Outage};
pub use faults::{Fault, Note};
pub use figures::{Count, FaultFigures, Figures, LevelFigures, NodeGap, Recovery, figures};
pub use series::Rate;

use text::{escape, seconds, thousands};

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
    let rest = match rest.trim_end() {
        "" => String::new(),
        rest => format!("<pre>{}</pre>", escape(rest)),
    };
    let operations = figures.counts.iter().map(Count::total).sum();
    format!(
        r#"<!DOCTYPE html>
<html lang="en">
<head>
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>{word}: {command}</title>
<style>
{style}</style>
</head>
<body>
<header>
<h1>Latitude under faults</h1>
<p><code>{command}</code></p>
<p class="note">{length}, {operations} operations, {faults} faults</p>
</header>
<section class="verdict {class}">
<p class="word"><span aria-hidden="true">{mark}</span> {word}</p>
<div><p>{first}</p>{rest}</div>
</section>
{effects}
<section>
<h2>Timeline</h2>
<div class="wide">
{chart}</div>
</section>
{fault_table}
{counts}
</body>
</html>
"#,
        style = include_str!("report/style.css"),
        command = escape(run.command),
        length = seconds(figures.length),
        operations = thousands(operations),
        faults = figures.faults.len(),
        first = escape(first),
        effects = tables::effects(&figures),
        chart = chart::draw(&figures, events),
        fault_table = tables::faults(&figures),
        counts = tables::counts(&figures),
    )
}

#[cfg(test)]
mod tests;
