//! The tables of the page.

use std::collections::BTreeSet;

use maud::{Html, html};

use super::effect::Effect;
use super::figures::{Count, FaultFigures, Figures, LevelFigures};
use super::text::{level, rate, seconds, thousands};

/// The maximum number of faults or notes to list. The rest are only counted.
const LISTED_MAX: usize = 200;

/// The overview: the effect of each kind of fault on each level.
pub(super) fn effects(figures: &Figures) -> Html {
    let mut kinds: Vec<(&str, Vec<&FaultFigures>)> = Vec::new();
    for measured in &figures.faults {
        match kinds.iter_mut().find(|(name, _)| *name == measured.fault.name) {
            Some((_, same)) => same.push(measured),
            None => kinds.push((&measured.fault.name, vec![measured])),
        }
    }
    if kinds.is_empty() {
        return html! { section { h2 { "Faults" } p { "No faults were injected in this run." } } };
    }
    let levels = figures.levels();
    html! {
        section {
            h2 { "Effect of the faults on each level" }
            div.wide { table.effects {
                tr { th { "fault" } @for of in &levels { th { (level(*of)) } } }
                @for (name, same) in &kinds { (kind(name, same, levels.len())) }
            } }
            p.note {
                "Stopped: no operation succeeded. A fault that occurred several times shows its worst effect. "
                "“with” lists overlapping faults."
            }
        }
    }
}

/// The row for one kind of fault: its worst effect on each level.
fn kind(name: &str, same: &[&FaultFigures], levels: usize) -> Html {
    let others: BTreeSet<_> = same.iter().flat_map(|measured| &measured.together_with).collect();
    let others: Vec<_> = others.into_iter().map(String::as_str).collect();
    let worst = (0..levels).filter_map(|at| {
        same.iter().filter_map(|measured| measured.levels.get(at)).map(|of| &of.effect).max()
    });
    html! {
        tr {
            th {
                (name)
                @if same.len() > 1 { " × " (same.len()) }
                @if !others.is_empty() { " " small { "with " (others.join(", ")) } }
            }
            @for worst in worst { (effect(worst)) }
        }
    }
}

fn effect(effect: &Effect) -> Html {
    let (class, mark) = match effect {
        Effect::None => ("fine", "✓"),
        Effect::Slower { .. } => ("partly", "▾"),
        Effect::StoppedAt { .. } => ("partly", "◐"),
        Effect::Stopped { .. } => ("stopped", "✕"),
    };
    // Keep each number on the same line as its unit.
    let words = effect.to_string().replace(" s", "\u{a0}s");
    html! { td class=(class) { span aria-hidden="true" { (mark) } " " (words) } }
}

/// The figures of each fault.
pub(super) fn faults(figures: &Figures) -> Html {
    html! {
        section {
            h2 { "Each fault in numbers" }
            div.wide { table.numbers {
                thead {
                    tr {
                        th rowspan="2" { "level" }
                        th colspan="3" { "successful operations per second (and total)" }
                        th colspan="2" { "longest time without a success" }
                    }
                    (header(&["before", "during", "after", "anywhere", "at the worst node"]))
                }
                @for measured in figures.faults.iter().take(LISTED_MAX) {
                    @let fault = &measured.fault;
                    @let end = fault.end.map_or_else(|| "the end of the run".to_owned(), seconds);
                    tbody {
                        tr.group { th colspan="6" {
                            (fault.label()) " "
                            span { "from " (seconds(fault.start)) " to " (end) (measured.overlaps()) "; " (measured.recovery) }
                        } }
                        @for of in &measured.levels { (row(of)) }
                    }
                }
            } }
            (more(figures.faults.len()))
            p.note { "Before and after: the nearest fault-free periods." }
        }
    }
}

fn row(of: &LevelFigures) -> Html {
    html! {
        tr {
            th { (level(of.level)) }
            @for period in [of.before, of.during, of.after] {
                td {
                    (rate(period.per_second()))
                    @if period.per_second().is_some() { " " small { "(" (thousands(period.ok)) ")" } }
                }
            }
            td { (seconds(of.gap)) }
            td { @if let Some(worst) = of.nodes.first() { (seconds(worst.gap)) " " small { (worst.node) } } }
        }
    }
}

/// The collapsed last section: operation counts, and the nemesis events that are not faults.
pub(super) fn counts(figures: &Figures) -> Html {
    let row = |name: &str, node: &str, numbers: [u64; 4]| {
        html! { tr { th { (name) } th { (node) } @for number in numbers { td { (thousands(number)) } } } }
    };
    let numbers = |of: &Count| [of.ok, of.mismatch, of.failed, of.unknown];
    let total = std::array::from_fn(|at| figures.counts.iter().map(|of| numbers(of)[at]).sum());
    html! {
        details {
            summary { "Operations by level, node and outcome" }
            div.wide { table.numbers.counts {
                (header(&["level", "node", "ok", "condition not met", "failed", "unknown"]))
                @for of in &figures.counts {
                    (row(&level(of.level), if of.node.is_empty() { "not known" } else { &of.node }, numbers(of)))
                }
                (row("all", "", total))
            } }
            @if !figures.notes.is_empty() {
                h3 { "Other nemesis events" }
                ul {
                    @for note in figures.notes.iter().take(LISTED_MAX) {
                        li { (seconds(note.at)) ": " code { (note.text) } }
                    }
                }
                (more(figures.notes.len()))
            }
        }
    }
}

fn header(names: &[&str]) -> Html {
    html! { tr { @for name in names { th { (name) } } } }
}

fn more(listed: usize) -> Html {
    let more = listed.saturating_sub(LISTED_MAX) as u64;
    html! { @if more > 0 { p { (thousands(more)) " more are not listed." } } }
}
