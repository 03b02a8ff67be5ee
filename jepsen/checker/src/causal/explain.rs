//! Builds a readable explanation of a bad pattern.

use std::collections::{HashMap, VecDeque};

use super::Pattern;
use super::program::{Program, Source};
use super::walk::{AbsentReads, Anomaly, Replaced, before, walk};
use crate::history::Outcome;
use crate::linearizable::register::{Action, show};
use crate::{CitedOperation, Violation};

/// The reason why one step precedes another.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Edge {
    /// Both are in one session.
    Session,
    /// The second saw the first.
    Saw,
    /// Both write one key in one session, and the second is eventual.
    Own,
    /// This step read the second write, although the first was in its past.
    Replaced(usize),
}

/// A chain of edges from a step to a later step.
type Path = Vec<(usize, Edge, usize)>;

pub(super) struct Explain<'p, 'a> {
    program: &'p Program<'a>,
    sources: &'p [Source],
}

impl<'p, 'a> Explain<'p, 'a> {
    pub(super) fn new(program: &'p Program<'a>) -> Self {
        Self { program, sources: &program.sources }
    }

    /// Sets the write that each step read.
    pub(super) fn with_sources(self, sources: &'p [Source]) -> Self {
        Self { sources, ..self }
    }

    /// Reports a read of a value from a conditional write whose own expected value was never written.
    pub(super) fn thin_swap(&self) -> Option<Violation> {
        let swap = self.program.thin_swap?;
        let steps = &self.program.steps;
        let reader = self.sources.iter().position(|&source| source == Source::Step(swap))?;
        let action = steps[swap].action?;
        let why = format!(
            "line {} read {}, which only line {} could have written, by replacing {}; but no client ever \
             wrote that value",
            self.line(reader),
            show(action.state_written()?),
            self.line(swap),
            show(action.state_read()?),
        );
        let operations = self.cite([swap, reader]);
        Some(Violation { key: self.key(swap), rule: "a value from thin air", operations, why })
    }

    pub(super) fn anomaly(&self, anomaly: &Anomaly) -> (Pattern, Violation) {
        match anomaly {
            Anomaly::Cycle(left) => {
                let cycle = self.cycle(left);
                let saw = cycle.iter().find(|(_, edge, _)| *edge == Edge::Saw);
                let at = saw.map_or(left[0], |&(from, ..)| from);
                let why = format!(
                    "each operation causally precedes the next: {}",
                    self.describe_path(&cycle)
                );
                let rule = "an operation is in its own causal past";
                (Pattern::CyclicCO, self.violation(at, rule, &cycle, &[], why))
            }
            &Anomaly::Initial(reader, write) | &Anomaly::Absent(reader, write) => {
                let path = self.path(write, reader);
                let no_delete = match anomaly {
                    Anomaly::Absent(..) => ", and every delete that it could have seen is older",
                    _ => "",
                };
                let why = format!(
                    "line {} read {} as absent, although {} from line {} is in its causal past{no_delete}: {}",
                    self.line(reader),
                    self.key(reader),
                    self.show_write(write),
                    self.line(write),
                    self.describe_path(&path),
                );
                let rule = "a read missed a write in its causal past";
                let violation = self.violation(reader, rule, &path, &[reader, write], why);
                (Pattern::WriteCOInitRead, violation)
            }
        }
    }

    /// Explains why the writes have no valid order. `on_cycle` marks the steps that are on cycles.
    pub(super) fn no_order(
        &self,
        on_cycle: &[bool],
        replaced: &[Replaced],
    ) -> (Pattern, Violation) {
        let mut edges: Vec<&Replaced> =
            replaced.iter().filter(|edge| on_cycle[edge.older] && on_cycle[edge.newer]).collect();
        edges.sort_by_key(|edge| self.line(edge.reader));
        if let Some(edge) = self.overwritten(&edges) {
            let (newer, older) =
                (self.path(edge.newer, edge.older), self.path(edge.older, edge.reader));
            let why = format!(
                "line {} read {} from line {}, although {} from line {} had overwritten it in its causal \
                 past: {}; {}",
                self.line(edge.reader),
                self.show_write(edge.newer),
                self.line(edge.newer),
                self.show_write(edge.older),
                self.line(edge.older),
                self.describe_path(&newer),
                self.describe_path(&older),
            );
            let rule = "a read returned a value that was overwritten in its causal past";
            let path: Path = newer.into_iter().chain(older).collect();
            let others = [edge.reader, edge.newer, edge.older];
            let violation = self.violation(edge.reader, rule, &path, &others, why);
            return (Pattern::WriteCORead, violation);
        }
        let mut best: Option<Path> = None;
        let found = edges.iter().map(|edge| (edge.older, Edge::Replaced(edge.reader), edge.newer));
        let own = self.program.own_order.iter().map(|&(older, newer)| (older, Edge::Own, newer));
        let own = own.filter(|&(older, _, newer)| on_cycle[older] && on_cycle[newer]);
        let closing: Vec<(usize, Edge, usize)> = found.chain(own).collect();
        let mut incoming: HashMap<usize, Vec<(usize, Edge)>> = HashMap::new();
        for &(older, edge, newer) in &closing {
            incoming.entry(newer).or_default().push((older, edge));
        }
        for (tried, &closing) in closing.iter().enumerate() {
            if tried >= CYCLES_TRIED && best.is_some() {
                break;
            }
            let (older, _, newer) = closing;
            let Some(mut cycle) = self.back(older, newer, on_cycle, &incoming) else { continue };
            cycle.push(closing);
            if best.as_ref().is_none_or(|best| cycle.len() < best.len()) {
                best = Some(cycle);
            }
        }
        let cycle = best.expect("the causal order is acyclic, so a cycle has a write-order edge");
        let at = cycle.last().map_or(0, |&(from, ..)| from);
        let why =
            format!("no order of the writes explains all reads: {}", self.describe_path(&cycle));
        let rule = "sessions disagree on the order of writes";
        (Pattern::CyclicCF, self.violation(at, rule, &cycle, &[], why))
    }

    /// Finds the first edge whose `older` write has the `newer` write in its past.
    fn overwritten<'e>(&self, edges: &[&'e Replaced]) -> Option<&'e Replaced> {
        let keep: Vec<usize> = edges.iter().map(|edge| edge.older).collect();
        let settled = Program { sources: self.sources.to_vec(), ..self.program.clone() };
        let (_, walked) = walk(&settled, &mut AbsentReads::Open, &keep);
        let pasts = walked.ok()?.pasts;
        edges.iter().copied().find(|edge| {
            let past = pasts[edge.older].as_ref();
            past.is_some_and(|past| past.holds(&self.program.steps[edge.newer]))
        })
    }

    /// The shortest path from the newer write back to the older one, through steps that are on cycles.
    fn back(
        &self,
        older: usize,
        newer: usize,
        on_cycle: &[bool],
        incoming: &HashMap<usize, Vec<(usize, Edge)>>,
    ) -> Option<Path> {
        let mut came: Vec<Option<(usize, Edge)>> = vec![None; self.program.steps.len()];
        let mut queue = VecDeque::from([older]);
        while let Some(at) = queue.pop_front() {
            if at == newer {
                return Some(follow(&came, newer, older));
            }
            let before = self.edges_to(at);
            let others = incoming.get(&at).into_iter().flatten().copied();
            for (from, edge) in before.chain(others) {
                if on_cycle[from] && came[from].is_none() && from != older {
                    came[from] = Some((at, edge));
                    queue.push_back(from);
                }
            }
        }
        None
    }

    /// The shortest path from a step to one that has it in its past.
    fn path(&self, from: usize, to: usize) -> Path {
        let mut came: Vec<Option<(usize, Edge)>> = vec![None; self.program.steps.len()];
        let mut queue = VecDeque::from([to]);
        while let Some(at) = queue.pop_front() {
            if at == from {
                return follow(&came, from, to);
            }
            for (before, edge) in self.edges_to(at) {
                if came[before].is_none() && before != to {
                    came[before] = Some((at, edge));
                    queue.push_back(before);
                }
            }
        }
        Vec::new()
    }

    /// Finds a cycle among steps that each wait for another of these steps.
    fn cycle(&self, left: &[usize]) -> Path {
        let among = |at: usize| left.binary_search(&at).is_ok();
        let mut way: Path = Vec::new();
        let mut position = vec![None; self.program.steps.len()];
        let mut at = left[0];
        while position[at].is_none() {
            position[at] = Some(way.len());
            let before = self.edges_to(at).find(|&(before, _)| among(before));
            let (before, edge) = before.expect("every remaining step waits for another one");
            way.push((before, edge, at));
            at = before;
        }
        let mut cycle = way.split_off(position[at].unwrap_or_default());
        cycle.reverse();
        cycle
    }

    fn edges_to(&self, at: usize) -> impl Iterator<Item = (usize, Edge)> + use<'_, 'p, 'a> {
        let after = &self.program.steps[at].after;
        let edge = |before| if after.contains(&before) { Edge::Session } else { Edge::Saw };
        before(self.program, self.sources, at).map(move |before| (before, edge(before)))
    }

    /// Describes a path. Consecutive session edges are merged into one.
    fn describe_path(&self, path: &Path) -> String {
        let mut parts: Vec<String> = Vec::new();
        let mut rest = path.as_slice();
        while let Some(&(from, edge, mut to)) = rest.first() {
            rest = &rest[1..];
            while edge == Edge::Session
                && let Some(&(_, Edge::Session, further)) = rest.first()
            {
                to = further;
                rest = &rest[1..];
            }
            let (one, other) = (self.line(from), self.line(to));
            let processes = [from, to].map(|at| self.program.steps[at].source.process);
            parts.push(match edge {
                // These are the two steps of one eventual write.
                Edge::Session if one == other => continue,
                Edge::Session if processes[0] == processes[1] => {
                    format!("line {one} comes before line {other} in process {}", processes[0])
                }
                Edge::Session => format!(
                    "line {one} of process {} comes before line {other} of process {} through a token",
                    processes[0], processes[1]
                ),
                Edge::Saw => format!("line {other} read {} from line {one}", self.show_write(from)),
                Edge::Own => format!("line {other} is a later write in the session of line {one}"),
                Edge::Replaced(reader) => format!(
                    "line {} read {} from line {other} with {} from line {one} in its causal past",
                    self.line(reader),
                    self.show_write(to),
                    self.show_write(from),
                ),
            });
        }
        parts.join("; ")
    }

    fn violation(
        &self,
        at: usize,
        rule: &'static str,
        path: &Path,
        others: &[usize],
        why: String,
    ) -> Violation {
        let mut cited: Vec<usize> = others.to_vec();
        for (at, &(from, edge, to)) in path.iter().enumerate() {
            // Of consecutive session edges, cite only the first and the last step.
            let follows =
                |next: usize| path.get(next).is_some_and(|&(_, other, _)| other == Edge::Session);
            let session = edge == Edge::Session;
            if !(session && at > 0 && follows(at - 1)) {
                cited.push(from);
            }
            if !(session && follows(at + 1)) {
                cited.push(to);
            }
            if let Edge::Replaced(reader) = edge {
                cited.push(reader);
            }
        }
        Violation { key: self.key(at), rule, operations: self.cite(cited), why }
    }

    fn cite(&self, steps: impl IntoIterator<Item = usize>) -> Vec<CitedOperation> {
        let steps = steps.into_iter().map(|at| &self.program.steps[at]);
        let mut cited: Vec<_> = steps.map(|step| CitedOperation::across(step.source)).collect();
        cited.sort();
        cited.dedup();
        cited
    }

    fn line(&self, at: usize) -> usize {
        self.program.steps[at].line()
    }

    fn key(&self, at: usize) -> String {
        self.program.keys[self.program.steps[at].key].to_owned()
    }

    /// Formats the state that a step wrote: `x = 1`, or `x = null` for a delete.
    fn show_write(&self, at: usize) -> String {
        let step = &self.program.steps[at];
        let left = step.action.and_then(Action::state_written);
        debug_assert!(step.source.outcome != Outcome::Fail, "a failed write has no effect");
        format!("{} = {}", self.key(at), left.map_or_else(|| "something".to_owned(), show))
    }
}

fn follow(came: &[Option<(usize, Edge)>], from: usize, to: usize) -> Path {
    let (mut path, mut at) = (Vec::new(), from);
    while at != to {
        let Some((next, edge)) = came[at] else { break };
        path.push((at, edge, next));
        at = next;
    }
    path
}

/// The number of cycles to compare when choosing the shortest one to report.
const CYCLES_TRIED: usize = 32;
