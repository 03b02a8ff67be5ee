//! Checks sequential consistency by search. The search is exact without versions, but suits only small
//! histories.
//!
//! A configuration consists of the progress of each session, the value of each key, and the indeterminate
//! writes used so far. The next step can be that of any session, or any indeterminate write whose
//! predecessors are taken.
//!
//! ```text
//!   process 0   w x 1 │ r y 0             x = 1, y = null      next: r y 0 is illegal,
//!   process 1         │ w y 1   r x 1                                w y 1 is legal
//! ```
//!
//! The search is pruned in four ways:
//! - A configuration is skipped if it was reached before with a subset of its indeterminate writes, because
//!   no order requires such a write.
//! - A read-only step is taken as soon as it is legal, without trying alternatives, because it does not
//!   affect other steps.
//! - A value with a single writer cannot recur, so it is not overwritten until all its certain readers are
//!   taken. With this lookahead, the search fails before it reaches the impossible step.
//! - An indeterminate write whose value is never read is not tried, unless its key has a mismatch.
//!
//! Writes are tried in return order, which is the correct order for most of a real history.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::Budget;
use super::program::Program;
use crate::history::{Operation, Outcome};
use crate::linearizable::register::{State, show};
use crate::{CitedOperation, Violation};

/// The result of a search.
#[derive(Debug)]
pub(super) enum Found {
    /// There is a legal order.
    Order,
    /// No order is legal.
    Violation(Violation),
    /// The budget ran out before the search could decide.
    OutOfBudget,
}

/// Searches for a legal order.
pub(super) fn verify(program: &Program<'_>, budget: Budget) -> Found {
    match Search::new(program, Lookahead::Used).run(budget) {
        SearchResult::Order => Found::Order,
        SearchResult::OutOfBudget => Found::OutOfBudget,
        SearchResult::None(_) => Found::Violation(explain(program, budget)),
    }
}

/// Whether a search prunes by the results of later reads.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Lookahead {
    Used,
    None,
}

enum SearchResult {
    Order,
    /// There is no legal order. This is the configuration with the most progress.
    None(Node),
    OutOfBudget,
}

/// The precondition and effect of a step, with the states of all keys as small integers.
#[derive(Clone, Copy, Debug, Default)]
struct Requirement {
    key: usize,
    state_read: Option<usize>,
    state_excluded: Option<usize>,
    state_written: Option<usize>,
}

/// A configuration, and the steps to try from it.
#[derive(Clone, Debug)]
struct Node {
    /// The number of certain steps taken in each session.
    taken: Vec<u32>,
    /// The state of each key.
    holds: Vec<u32>,
    /// The indeterminate writes used, as a bitset.
    used: Vec<u64>,
    /// For each state, the number of certain readers that are not taken yet.
    readers_left: Vec<u32>,
    /// The writes that remain to be tried, from the last to the first.
    choices: Vec<usize>,
}

struct Search<'p, 'a> {
    program: &'p Program<'a>,
    lookahead: Lookahead,
    /// The certain steps of each process. Each local write is a separate session.
    sessions: Vec<Vec<usize>>,
    /// For a certain step, its session and its index there. For an indeterminate step, its word and bit in
    /// `used`.
    rank: Vec<(usize, usize)>,
    unknown: Vec<usize>,
    requirements: Vec<Requirement>,
    /// The key and state of each state number. The absent states of all keys come first.
    states: Vec<(usize, State)>,
    /// For each state, whether it can be current only once because it has a single writer.
    single: Vec<bool>,
    /// For each combination of session progress and key states, the sets of indeterminate writes with which
    /// it was reached.
    visited: HashMap<Box<[u32]>, Vec<Box<[u64]>>>,
    spent: Spent,
}

/// The part of its budget that a search has used.
#[derive(Clone, Copy, Debug, Default)]
struct Spent {
    configurations: usize,
    comparisons: usize,
}

/// The number of comparisons between sets of indeterminate writes that the budget allows per configuration.
const COMPARISONS_PER_CONFIGURATION: usize = 32;

impl<'p, 'a> Search<'p, 'a> {
    fn new(program: &'p Program<'a>, lookahead: Lookahead) -> Self {
        let mut states: Vec<(usize, State)> =
            (0..program.keys.len()).map(|key| (key, None)).collect();
        let mut numbers: HashMap<(usize, State), usize> =
            states.iter().enumerate().map(|(number, &state)| (state, number)).collect();
        let mut number = |state: (usize, State)| {
            *numbers.entry(state).or_insert_with(|| {
                states.push(state);
                states.len() - 1
            })
        };
        let mut requirements = Vec::with_capacity(program.steps.len());
        for step in &program.steps {
            let mut numbered = |state: Option<State>| state.map(|state| number((step.key, state)));
            requirements.push(Requirement {
                key: step.key,
                state_read: numbered(step.state_read()),
                state_excluded: numbered(step.state_excluded()),
                state_written: numbered(step.state_written()),
            });
        }
        let mut writers = vec![0; states.len()];
        for state in requirements.iter().filter_map(|requirement| requirement.state_written) {
            writers[state] += 1;
        }
        let single = (0..states.len())
            .map(|at| {
                lookahead == Lookahead::Used && writers[at] == usize::from(states[at].1.is_some())
            })
            .collect();

        let mut sessions: Vec<Vec<usize>> = Vec::new();
        let mut processes: BTreeMap<(u64, Option<usize>), usize> = BTreeMap::new();
        let unknown = useful(program, &requirements);
        let mut rank = vec![(0, 0); program.steps.len()];
        for (at, step) in program.steps.iter().enumerate().filter(|(_, step)| step.certain) {
            let session = (step.source.process, step.local.then_some(at));
            let session = *processes.entry(session).or_insert_with(|| {
                sessions.push(Vec::new());
                sessions.len() - 1
            });
            rank[at] = (session, sessions[session].len());
            sessions[session].push(at);
        }
        for (bit, &at) in unknown.iter().enumerate() {
            rank[at] = (bit / 64, bit % 64);
        }
        Self {
            program,
            lookahead,
            sessions,
            rank,
            unknown,
            requirements,
            states,
            single,
            visited: HashMap::new(),
            spent: Spent::default(),
        }
    }

    fn run(mut self, budget: Budget) -> SearchResult {
        let mut readers_left = vec![0; self.states.len()];
        for (step, requirement) in self.program.steps.iter().zip(&self.requirements) {
            if let (true, Some(state)) = (step.certain, requirement.state_read) {
                readers_left[state] += 1;
            }
        }
        let mut root = Node {
            taken: vec![0; self.sessions.len()],
            holds: (0..self.program.keys.len() as u32).collect(),
            used: vec![0; self.unknown.len().div_ceil(64)],
            readers_left,
            choices: Vec::new(),
        };
        self.take_reads(&mut root);
        self.choose(&mut root);
        let progress = |node: &Node| node.taken.iter().map(|&taken| u64::from(taken)).sum::<u64>();
        let certain: u64 = self.sessions.iter().map(|steps| steps.len() as u64).sum();
        if progress(&root) == certain {
            return SearchResult::Order;
        }
        let comparisons = budget.configurations.saturating_mul(COMPARISONS_PER_CONFIGURATION);
        let mut nearest = root.clone();
        let mut stack = vec![root];
        while let Some(node) = stack.last_mut() {
            let Some(step) = node.choices.pop() else {
                stack.pop();
                continue;
            };
            let mut next = node.clone();
            self.take(&mut next, step);
            self.take_reads(&mut next);
            if progress(&next) == certain {
                return SearchResult::Order;
            }
            if !self.enter(&next) {
                continue;
            }
            if self.spent.configurations > budget.configurations
                || self.spent.comparisons > comparisons
            {
                return SearchResult::OutOfBudget;
            }
            if self.lookahead == Lookahead::None && progress(&next) > progress(&nearest) {
                nearest.clone_from(&next);
            }
            self.choose(&mut next);
            stack.push(next);
        }
        SearchResult::None(nearest)
    }

    /// Whether all predecessors of a step are taken.
    fn is_next(&self, node: &Node, step: usize) -> bool {
        self.program.steps[step].after.iter().all(|&before| {
            let (session, place) = self.rank[before];
            node.taken[session] as usize > place
        })
    }

    /// Whether a step's precondition holds, and it overwrites no state that is still needed.
    fn fits(&self, node: &Node, step: usize) -> bool {
        if self.program.steps[step].action.is_none() {
            return true;
        }
        let requirement = &self.requirements[step];
        let holds = node.holds[requirement.key] as usize;
        if requirement.state_read.is_some_and(|state| state != holds)
            || requirement.state_excluded == Some(holds)
        {
            return false;
        }
        let own = u32::from(self.program.steps[step].certain && requirement.state_read.is_some());
        let wanted = self.single[holds] && node.readers_left[holds] > own;
        requirement.state_written.is_none() || !wanted
    }

    fn take(&self, node: &mut Node, step: usize) {
        let requirement = &self.requirements[step];
        let (at, place) = self.rank[step];
        if self.program.steps[step].certain {
            node.taken[at] += 1;
            if let Some(state) = requirement.state_read {
                node.readers_left[state] -= 1;
            }
        } else {
            node.used[at] |= 1 << place;
        }
        if let Some(state) = requirement.state_written {
            node.holds[requirement.key] = state as u32;
        }
    }

    /// The next certain step of a session.
    fn next(&self, node: &Node, session: usize) -> Option<usize> {
        self.sessions[session].get(node.taken[session] as usize).copied()
    }

    /// Takes every read-only step that may come next.
    fn take_reads(&self, node: &mut Node) {
        let mut moved = true;
        while moved {
            moved = false;
            for session in 0..self.sessions.len() {
                while let Some(step) = self.next(node, session)
                    && self.requirements[step].state_written.is_none()
                    && self.is_next(node, step)
                    && self.fits(node, step)
                {
                    self.take(node, step);
                    moved = true;
                }
            }
        }
    }

    /// Stores the writes that may come next in `node.choices`.
    fn choose(&self, node: &mut Node) {
        let may_come = |step: &usize| {
            self.requirements[*step].state_written.is_some()
                && self.is_next(node, *step)
                && self.fits(node, *step)
        };
        let unused = |&&step: &&usize| {
            let (word, bit) = self.rank[step];
            node.used[word] & (1 << bit) == 0
        };
        let next = (0..self.sessions.len()).filter_map(|session| self.next(node, session));
        let mut certain: Vec<_> = next.filter(may_come).collect();
        certain.sort_unstable_by_key(|&step| std::cmp::Reverse(self.program.steps[step].line()));
        let mut choices: Vec<_> =
            self.unknown.iter().filter(unused).copied().filter(may_come).collect();
        choices.extend(certain);
        node.choices = choices;
    }

    /// Caches a configuration. Returns false if the search can skip it.
    fn enter(&mut self, node: &Node) -> bool {
        let key: Box<[u32]> = node.taken.iter().chain(&node.holds).copied().collect();
        let reached = self.visited.entry(key).or_default();
        self.spent.comparisons += reached.len();
        if reached.iter().any(|fewer| is_subset(fewer, &node.used)) {
            return false;
        }
        reached.retain(|more| !is_subset(&node.used, more));
        reached.push(node.used.as_slice().into());
        self.spent.configurations += 1;
        true
    }
}

fn is_subset(fewer: &[u64], more: &[u64]) -> bool {
    fewer.iter().zip(more).all(|(fewer, more)| fewer & !more == 0)
}

/// The indeterminate writes whose state some step reads, or that may explain a mismatch. A legal order stays
/// legal without any of the others, because the next step on the key reads nothing or writes blindly.
fn useful(program: &Program<'_>, requirements: &[Requirement]) -> Vec<usize> {
    let unknown = |at: &usize| !program.steps[*at].certain;
    let mut left: Vec<usize> = (0..program.steps.len()).filter(unknown).collect();
    // Dropping an indeterminate cas may leave its expected value unread. Repeat until nothing changes.
    loop {
        let mut found: Vec<bool> = Vec::new();
        let mut avoided = vec![false; program.keys.len()];
        let certain = (0..program.steps.len()).filter(|at| program.steps[*at].certain);
        for at in certain.chain(left.iter().copied()) {
            if let Some(state) = requirements[at].state_read {
                found.resize(found.len().max(state + 1), false);
                found[state] = true;
            }
            if requirements[at].state_excluded.is_some() {
                avoided[requirements[at].key] = true;
            }
        }
        let before = left.len();
        left.retain(|&at| {
            let seen = |state: usize| found.get(state) == Some(&true);
            avoided[requirements[at].key] || requirements[at].state_written.is_some_and(seen)
        });
        if left.len() == before {
            return left;
        }
    }
}

/// An explanation cites all completed operations if there are at most this many.
const WHOLE_MAX: usize = 10;
/// The maximum number of writers of a read value that an explanation cites.
const WRITERS_SHOWN_MAX: usize = 2;

/// Finds and explains the shortest prefix of the history that has no legal order.
fn explain(program: &Program<'_>, budget: Budget) -> Violation {
    // Removing the replies after a line only allows more orders. So a binary search finds the first reply
    // that makes the history invalid.
    let mut returns: Vec<usize> =
        program.steps.iter().filter_map(|step| step.source.return_line).collect();
    returns.sort_unstable();
    let (mut low, mut high) = (0, returns.len() - 1);
    while low < high {
        let middle = low.midpoint(high);
        let operations = until(program.operations, returns[middle]);
        let known = prefix_program(program, &operations);
        match Search::new(&known, Lookahead::Used).run(budget) {
            SearchResult::Order => low = middle + 1,
            SearchResult::None(_) => high = middle,
            SearchResult::OutOfBudget => break,
        }
    }
    let operations = until(program.operations, returns[high]);
    let known = prefix_program(program, &operations);
    let (steps, why) = describe(&known, returns[high], budget);
    let lines: BTreeSet<usize> =
        steps.iter().map(|&at| known.steps[at].source.invoke_line).collect();
    let cited = program.operations.iter().filter(|op| lines.contains(&op.invoke_line));
    let breaks = |op: &&Operation| op.return_line == Some(returns[high]);
    let last = program.operations.iter().find(breaks).expect("the line is one of these returns");
    Violation {
        key: last.micro_ops[0].key().to_owned(),
        rule: "no legal order of all sessions",
        operations: cited.map(CitedOperation::across).collect(),
        why,
    }
}

/// Builds the program for a prefix of the operations of `whole`.
fn prefix_program<'a>(whole: &Program<'_>, operations: &'a [Operation]) -> Program<'a> {
    Program::mixed(operations, &whole.local).expect("a prefix of a supported history is supported")
}

/// The history as it was known just after a line. Operations that returned later become indeterminate, and
/// are ordered only after those that had returned by then.
fn until(operations: &[Operation], line: usize) -> Vec<Operation> {
    let known = |op: &Operation| match (op.return_line, op.outcome) {
        (Some(ret), Outcome::Fail | Outcome::Mismatch) if ret > line => None,
        (Some(ret), _) if ret > line => {
            Some(Operation { return_line: None, outcome: Outcome::Pending, ..op.clone() })
        }
        _ => Some(op.clone()),
    };
    operations.iter().filter_map(known).collect()
}

/// Returns the steps to cite, and the reason why they have no legal order.
fn describe(program: &Program<'_>, line: usize, budget: Budget) -> (Vec<usize>, String) {
    let last = program.steps.iter().position(|step| step.source.return_line == Some(line));
    let last = last.expect("the line is a return of a step");
    let search = Search::new(program, Lookahead::None);
    let sessions = search.sessions.clone();
    let states = search.states.clone();
    let mut why = format!("no order explains all replies up to line {line}");
    let mut cited = vec![last];
    // This search is slower than one with lookahead, so it may run out of budget.
    if let SearchResult::None(nearest) = search.run(budget) {
        why += "; the longest legal order stops with";
        let mut stops = Vec::new();
        for (steps, &taken) in sessions.iter().zip(&nearest.taken) {
            let Some(&next) = steps.get(taken as usize) else { continue };
            let step = &program.steps[next];
            cited.push(next);
            if let Some(state) = step.state_read() {
                let writes = |&at: &usize| {
                    program.steps[at].key == step.key
                        && program.steps[at].state_written() == Some(state)
                };
                cited.extend((0..program.steps.len()).filter(writes).take(WRITERS_SHOWN_MAX));
            }
            let (key, held) = (program.keys[step.key], states[nearest.holds[step.key] as usize].1);
            stops.push(match step.action {
                Some(_) => {
                    let held = show(held);
                    format!(
                        " {key} = {held} before line {} (process {})",
                        step.line(),
                        step.source.process
                    )
                }
                None => format!(" line {} (process {})", step.line(), step.source.process),
            });
        }
        why += &stops.join(",");
    }
    let certain = || (0..program.steps.len()).filter(|&at| program.steps[at].certain);
    if certain().count() <= WHOLE_MAX {
        cited.extend(certain());
    }
    (cited, why)
}
