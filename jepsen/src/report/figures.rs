//! Measures the effect of each fault on each consistency level.
//!
//! ```text
//!   ok per second   ▇▇▇▇▇▇▇▇▇▂  ▁▇▇▇▇▇▇▇▇▇
//!                   └ before ┘├─ fault ─┤└ after ┘     before and after: the nearest fault-free periods
//!                             └gap┘                    gap: the longest time without a success
//! ```

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use latitude_checker::Level;
use latitude_checker::history::{Event, Outcome};

use super::effect::{self, Effect};
use super::faults::{self, Fault, Note};
use super::samples::{Sample, Samples};
use super::series::{Rate, Series};

/// The shortest fault-free period, in nanoseconds, for which a rate is computed.
const FAULT_FREE_MIN: u64 = 500_000_000;

/// The figures of a run.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Figures {
    /// From the first event to the last.
    pub length: Duration,
    /// In the order of their starts.
    pub faults: Vec<FaultFigures>,
    /// The nemesis events that are not faults.
    pub notes: Vec<Note>,
    /// Sorted by level, the strictest first, and by node.
    pub counts: Vec<Count>,
}

/// The effects of one fault.
#[derive(Clone, PartialEq, Debug)]
pub struct FaultFigures {
    /// The fault.
    pub fault: Fault,
    /// The names of overlapping faults. The figures show their combined effect.
    pub together_with: BTreeSet<String>,
    /// The figures of each level, the strictest first.
    pub levels: Vec<LevelFigures>,
    /// The time to recover after the fault.
    pub recovery: Recovery,
}

/// The effect of one fault on one level.
#[derive(Clone, PartialEq, Debug)]
pub struct LevelFigures {
    /// `None`: operations without a recorded level.
    pub level: Option<Level>,
    /// The rate in the last fault-free period before the fault.
    pub before: Rate,
    /// The rate during the fault.
    pub during: Rate,
    /// The rate in the first fault-free period after the fault.
    pub after: Rate,
    /// The longest time in which no operation succeeded at any node. It can end after the fault.
    pub gap: Duration,
    /// The same for each node alone, the longest first.
    pub nodes: Vec<NodeGap>,
    /// The classification of these figures.
    pub effect: Effect,
}

/// How long a level had no success at one node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeGap {
    /// The node.
    pub node: String,
    /// The longest time without a success.
    pub gap: Duration,
    /// Whether the operations there were frequent enough to call it an outage.
    pub is_outage: bool,
}

/// How long after the end of a fault every level succeeded at every node again.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Recovery {
    /// All of them recovered within this time.
    After(Duration),
    /// These levels and nodes never succeeded again, although clients sent requests.
    Never(Vec<(Option<Level>, String)>),
    /// The fault lasted until the end, or no client sent a request after it.
    Unknown,
}

/// Operations of one level at one node, by outcome.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Count {
    /// `None`: operations without a recorded level.
    pub level: Option<Level>,
    /// Empty if it is not known.
    pub node: String,
    /// Operations that took effect.
    pub ok: u64,
    /// Conditional writes whose condition did not hold. These are not errors.
    pub mismatch: u64,
    /// Operations that failed without effect.
    pub failed: u64,
    /// Operations that may or may not have taken effect.
    pub unknown: u64,
}

impl Count {
    /// Operations of any outcome.
    pub fn total(&self) -> u64 {
        self.ok + self.mismatch + self.failed + self.unknown
    }
}

impl FaultFigures {
    /// Returns `, together with` and the overlapping faults; empty if there were none.
    pub fn overlaps(&self) -> String {
        let names: Vec<_> = self.together_with.iter().map(String::as_str).collect();
        if names.is_empty() {
            String::new()
        } else {
            format!(", together with {}", names.join(", "))
        }
    }
}

impl Figures {
    /// The levels that clients used, the strictest first.
    pub fn levels(&self) -> Vec<Option<Level>> {
        let mut levels: Vec<_> = self.counts.iter().map(|count| count.level).collect();
        levels.dedup();
        levels
    }
}

/// Computes the figures of a history's events.
pub fn figures(events: &[Event]) -> Figures {
    let samples = Samples::new(events);
    let (faults, notes) = faults::faults(events, samples.zero);
    let mut groups: BTreeMap<_, Vec<&Sample<'_>>> = BTreeMap::new();
    for sample in &samples.operations {
        groups.entry((Reverse(sample.level), sample.node)).or_default().push(sample);
    }
    let counts = groups.iter().map(|((Reverse(level), node), group)| count(*level, node, group));
    let mut figures = Figures {
        length: Duration::from_nanos(samples.length),
        faults: Vec::new(),
        notes,
        counts: counts.collect(),
    };
    let series = figures.levels().into_iter().map(|level| {
        let of_level = || groups.iter().filter(move |((Reverse(of), _), _)| *of == level);
        LevelSeries {
            level,
            all: Series::new(of_level().flat_map(|(_, group)| group).copied()),
            nodes: of_level()
                .map(|((_, node), group)| (*node, Series::new(group.iter().copied())))
                .collect(),
        }
    });
    let series: Vec<_> = series.collect();
    let fault_free = fault_free(&faults, &samples);
    let measured = faults.iter().map(|fault| {
        let (start, end) = span(fault, samples.length);
        let others = faults.iter().filter(|other| {
            let (from, to) = span(other, samples.length);
            !std::ptr::eq(*other, fault) && from < end && start < to
        });
        let together_with = others.map(|other| other.name.clone()).collect();
        let levels = measure((start, end), &series, &fault_free);
        let recovery = fault.end.map_or(Recovery::Unknown, |_| recovery(&series, end));
        FaultFigures { fault: fault.clone(), together_with, levels, recovery }
    });
    figures.faults = measured.collect();
    figures
}

struct LevelSeries<'a> {
    level: Option<Level>,
    all: Series,
    nodes: Vec<(&'a str, Series)>,
}

fn count(level: Option<Level>, node: &str, samples: &[&Sample<'_>]) -> Count {
    let of = |wanted: fn(Outcome) -> bool| {
        samples.iter().filter(|sample| wanted(sample.outcome)).count() as u64
    };
    Count {
        level,
        node: node.to_owned(),
        ok: of(|outcome| outcome == Outcome::Ok),
        mismatch: of(|outcome| outcome == Outcome::Mismatch),
        failed: of(|outcome| outcome == Outcome::Fail),
        unknown: of(Outcome::is_unknown),
    }
}

/// Returns the fault-free periods of the load.
fn fault_free(faults: &[Fault], samples: &Samples<'_>) -> Vec<(u64, u64)> {
    let load = || samples.operations.iter().filter(|sample| !sample.is_final);
    let mut from = load().map(|sample| sample.start).min().unwrap_or(0);
    // Ignore operations without a reply: their end time is only the end of the history.
    let answered = load().filter(|sample| sample.outcome != Outcome::Pending);
    let to = answered.map(|sample| sample.end).max().unwrap_or(0);
    let mut fault_free = Vec::new();
    for fault in faults {
        let (start, end) = span(fault, samples.length);
        fault_free.push((from, start.min(to)));
        from = from.max(end);
    }
    fault_free.push((from, to));
    fault_free.retain(|(from, to)| to.saturating_sub(*from) >= FAULT_FREE_MIN);
    fault_free
}

fn span(fault: &Fault, length: u64) -> (u64, u64) {
    let nanos = |time: Duration| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
    (nanos(fault.start), fault.end.map_or(length, nanos))
}

fn measure(
    span: (u64, u64),
    series: &[LevelSeries<'_>],
    fault_free: &[(u64, u64)],
) -> Vec<LevelFigures> {
    let before = fault_free.iter().rfind(|(_, to)| *to <= span.0).copied().unwrap_or_default();
    let after = fault_free.iter().find(|(from, _)| *from >= span.1).copied().unwrap_or_default();
    let levels = series.iter().map(|LevelSeries { level, all, nodes }| {
        let usual = |series: &Series| {
            let [before, after] =
                [before, after].map(|fault_free| series.rate(fault_free).per_second());
            before.unwrap_or_default().max(after.unwrap_or_default())
        };
        let node_gap = |(node, series): &(&str, Series)| {
            let gap = series.gap(span);
            let is_outage = effect::is_outage(gap, usual(series));
            NodeGap { node: (*node).to_owned(), gap, is_outage }
        };
        let mut nodes: Vec<_> = nodes.iter().map(node_gap).collect();
        nodes.sort_by_key(|node| Reverse(node.gap));
        let (during, gap) = (all.rate(span), all.gap(span));
        LevelFigures {
            level: *level,
            before: all.rate(before),
            during,
            after: all.rate(after),
            gap,
            effect: Effect::new(usual(all), during, gap, &nodes),
            nodes,
        }
    });
    levels.collect()
}

fn recovery(series: &[LevelSeries<'_>], end: u64) -> Recovery {
    let (mut longest, mut never) = (None, Vec::new());
    for LevelSeries { level, nodes, .. } in series {
        for (node, series) in nodes {
            match series.recovery(end) {
                Ok(time) => longest = longest.max(time),
                Err(()) => never.push((*level, (*node).to_owned())),
            }
        }
    }
    match longest {
        _ if !never.is_empty() => Recovery::Never(never),
        Some(longest) => Recovery::After(longest),
        None => Recovery::Unknown,
    }
}
