//! The verdict on a run: the checkers' findings, plus checks for panics, recovery and availability.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::time::Duration;

use latitude_checker::history::{Body, Event};
use latitude_jepsen::judge::{Check, Finding, worst};
use latitude_jepsen::nemesis::Fault;
use latitude_jepsen::report::{self, Figures, Recovery};
use latitude_jepsen::run::WorkloadResult;

/// With fewer successful operations before or after a fault, a run is inconclusive.
const OK_MIN: u64 = 20;
/// The default lease. A restarted follower renews it, and its election timeout begins only afterwards.
const LEASE: Duration = Duration::from_millis(4_200);

/// The verdict, with all checks.
pub(crate) struct Verdict {
    pub worst: Finding,
    /// The checks, grouped by workload, followed by those of the cluster.
    checks: Vec<(String, Vec<Check>)>,
}

/// Combines the checks of all workloads and the figures into a verdict.
pub(crate) fn conclude(
    results: &[WorkloadResult],
    figures: &Figures,
    panics: &[String],
    recovered: Finding,
    available: &[Check],
    erased: Option<Finding>,
    served_within: Duration,
) -> Verdict {
    let of = |of: &WorkloadResult| (of.workload.name().to_owned(), of.checks.clone());
    let mut checks: Vec<_> = results.iter().map(of).collect();
    let panicked = match panics {
        [] => Finding::Holds,
        lines => Finding::Broken(lines.join("\n")),
    };
    checks.push((
        "cluster".to_owned(),
        vec![
            Check { name: "no panic", finding: panicked },
            Check { name: "recovered", finding: recovered },
            Check { name: "served after faults", finding: served(figures, served_within) },
            Check { name: "enough operations", finding: enough(figures) },
        ],
    ));
    if !available.is_empty() {
        let check = Check { name: "served during faults", finding: worst(available).clone() };
        checks.push(("cluster".to_owned(), vec![check]));
    }
    if let Some(finding) = erased {
        checks.push(("cluster".to_owned(), vec![Check { name: "markers erased", finding }]));
    }
    Verdict::new(checks)
}

/// Whether every level was served at every node soon after each fault.
fn served(figures: &Figures, within: Duration) -> Finding {
    let mut late = String::new();
    for of in &figures.faults {
        let is_late = match &of.recovery {
            Recovery::After(time) => *time > recovery_limit(&of.fault.name, within),
            Recovery::Never(_) => true,
            Recovery::Unknown => false,
        };
        if is_late {
            let fault = &of.fault;
            _ = write!(
                late,
                "\n  {}, at {} s: {}",
                fault.label(),
                fault.start.as_secs(),
                of.recovery
            );
        }
    }
    if late.is_empty() {
        return Finding::Holds;
    }
    Finding::Broken(format!("not within {} s{late}", within.as_secs_f64()))
}

/// The time from the end of a fault until every level must be served.
fn recovery_limit(fault: &str, within: Duration) -> Duration {
    let restarts_all = [Fault::KillAll, Fault::Power].iter().any(|kind| kind.name() == fault);
    if restarts_all { within + LEASE } else { within }
}

fn enough(figures: &Figures) -> Finding {
    for of in &figures.faults {
        for (when, ok) in [
            ("before", of.levels.iter().map(|level| level.before.ok).sum::<u64>()),
            ("after", of.levels.iter().map(|level| level.after.ok).sum::<u64>()),
        ] {
            if ok < OK_MIN {
                let fault = of.fault.label();
                return Finding::Unknown(format!("only {ok} operations succeeded {when} {fault}"));
            }
        }
    }
    match figures.counts.iter().map(|count| count.ok).sum::<u64>() {
        ok if ok < OK_MIN => Finding::Unknown(format!("only {ok} operations succeeded")),
        _ => Finding::Holds,
    }
}

impl Verdict {
    pub(crate) fn new(checks: Vec<(String, Vec<Check>)>) -> Self {
        let worst = worst(checks.iter().flat_map(|(_, checks)| checks)).clone();
        Self { worst, checks }
    }

    /// The verdict for a report.
    pub(crate) fn word(&self) -> report::Verdict {
        match self.worst {
            Finding::Holds => report::Verdict::Valid,
            Finding::Broken(_) => report::Verdict::Invalid,
            Finding::Unknown(_) => report::Verdict::Unknown,
        }
    }

    /// Returns a line with the verdict, followed by a line for each check.
    pub(crate) fn text(&self) -> String {
        let mut text = match self.worst {
            Finding::Holds => "Valid: every check holds.\n".to_owned(),
            Finding::Broken(_) => "Invalid: a check is broken.\n".to_owned(),
            Finding::Unknown(_) => "Unknown: a check could not be decided.\n".to_owned(),
        };
        for (about, checks) in &self.checks {
            for check in checks {
                _ = writeln!(text, "  {about:<12}{:<22}{}", check.name, check.finding);
            }
        }
        text
    }
}

/// Merges the events of all histories by time. Every history records the faults, so only the first copy is
/// kept.
pub(crate) fn merged(results: &[WorkloadResult]) -> Vec<Event> {
    let mut numbers: BTreeMap<(usize, u64), u64> = BTreeMap::new();
    let mut events = Vec::new();
    for (at, history) in results.iter().filter_map(|of| of.history.as_ref()).enumerate() {
        for event in history.events() {
            let mut event = event.clone();
            match &mut event.body {
                Body::Client { process, .. } => {
                    let next = numbers.len() as u64;
                    *process = *numbers.entry((at, *process)).or_insert(next);
                }
                Body::Nemesis { .. } if at > 0 => continue,
                Body::Nemesis { .. } => {}
            }
            events.push(event);
        }
    }
    events.sort_by_key(|event| event.time_nanos);
    for (index, event) in events.iter_mut().enumerate() {
        event.index = index as u64;
    }
    events
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_restart_of_all_nodes_at_once_may_take_a_lease_longer() {
        let limit = |fault: &str| recovery_limit(fault, Duration::from_secs(1)).as_millis();
        assert_eq!(
            ["kill-all", "power", "kill", "rolling"].map(limit),
            [5_200, 5_200, 1_000, 1_000]
        );
    }
}
