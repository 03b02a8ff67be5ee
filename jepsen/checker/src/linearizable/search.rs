//! Searches for a legal order of the operations on any object. This is Wing and Gong's algorithm, with Lowe's
//! cache of configurations.
//!
//! The calls and returns that remain to be ordered form a list in line order. A step may come next if its
//! call precedes the first return, because then no remaining step returned before it was called.
//!
//! ```text
//!   call a · call b · ret b · call c · ret a · ret c        a or b may come next, c may not yet
//!        take b: unlink its call and return ──▶ call a · call c · ret a · ret c      state: after b
//!        stuck at a return: undo the last step and try the one after it
//! ```
//!
//! An indeterminate step has a call and no return, so it may be taken at any later time, or never. These
//! steps are in a separate list, which the search tries when the certain steps are stuck. An order is found
//! when no return remains.
//!
//! The search is pruned in four ways:
//! - A configuration consists of the state, the certain steps taken, and the indeterminate steps taken. It is
//!   skipped if the same state and certain steps were reached before with a subset of its indeterminate
//!   steps, because no order requires an indeterminate step. The certain steps are stored as the part of a
//!   bitset between the first step not taken and the last step taken. Their size thus depends on the
//!   concurrency, not on the length of the history.
//! - A read-only step is taken as soon as it is legal, without trying alternatives, because it does not
//!   affect other steps.
//! - Indeterminate steps with the same effect are taken in call order.
//! - The search looks ahead ([`Object::is_promising`]): a value that cannot recur is not overwritten until
//!   all its certain readers are taken. With lookahead, the search fails before it reaches the impossible
//!   line.

mod bits;
mod explain;

use std::collections::HashMap;
use std::hash::Hash;

use super::Budget;
use super::object::{Object, Step};
use crate::Violation;
use bits::{Bits, is_subset};
use explain::Stop;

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
pub(super) fn verify(object: &impl Object, budget: Budget) -> Found {
    match Search::new(object.clone(), Lookahead::Used).run(budget) {
        // Search again without lookahead to get a better explanation, because lookahead fails long before the
        // impossible line. This search is slower, so it may run out of budget.
        Found::Violation(early) => match Search::new(object.clone(), Lookahead::None).run(budget) {
            Found::Violation(exact) => Found::Violation(exact),
            Found::Order | Found::OutOfBudget => Found::Violation(early),
        },
        found => found,
    }
}

/// Whether a search prunes by the results of later reads.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Lookahead {
    Used,
    None,
}

/// The search's bookkeeping for one step.
#[derive(Clone, Copy, Debug)]
struct StepInfo {
    /// Whether every legal order contains the step.
    certain: bool,
    /// The step's index in the bitset of certain steps, or in that of indeterminate steps.
    bit: usize,
    /// For an indeterminate step: the previous indeterminate step with the same effect, in call order.
    previous_equal: Option<usize>,
}

/// A step that was taken, with the state to restore when it is undone.
#[derive(Clone, Copy, Debug)]
struct Taken<S> {
    step: usize,
    state_before: S,
    /// Whether the step was taken because it is read-only, so that there is no alternative to try.
    forced: bool,
}

/// The part of its budget that a search has used.
#[derive(Clone, Copy, Debug, Default)]
struct Spent {
    configurations: usize,
    comparisons: usize,
}

#[derive(Debug)]
struct Search<O: Object> {
    object: O,
    step_infos: Vec<StepInfo>,
    lookahead: Lookahead,
    /// Two circular linked lists. The call of step i is node 2i + 1, and its return is node 2i + 2. Node 0 is
    /// the sentinel of the certain steps, and node [`Self::unknown_end`] is that of the indeterminate steps.
    next: Vec<usize>,
    previous: Vec<usize>,
    returns_left: usize,
    taken: Vec<Taken<O::State>>,
    state: O::State,
    certain_taken: Bits,
    unknown_taken: Bits,
    /// For each state and set of certain steps, the sets of indeterminate steps with which they were reached.
    visited: HashMap<Box<[u64]>, Vec<Box<[u64]>>>,
    spent: Spent,
    /// A buffer for the next key of `visited`.
    scratch: Vec<u64>,
    stop: Option<Stop<O::State>>,
}

/// The number of comparisons between sets of indeterminate steps that the budget allows per configuration.
const COMPARISONS_PER_CONFIGURATION: usize = 32;

impl<O: Object> Search<O> {
    fn new(object: O, lookahead: Lookahead) -> Self {
        let steps = object.steps();
        let step_infos = step_infos(steps);
        let certain_count = step_infos.iter().filter(|place| place.certain).count();
        let unknown_count = step_infos.len() - certain_count;
        let mut certain_nodes: Vec<(usize, usize)> = Vec::with_capacity(certain_count * 2);
        let mut unknown_nodes = Vec::with_capacity(unknown_count);
        for (at, step) in steps.iter().enumerate() {
            if step.is_certain() {
                certain_nodes.extend([(step.call, call_node(at)), (step.ret, return_node(at))]);
            } else {
                unknown_nodes.push((step.call, call_node(at)));
            }
        }
        let unknown_end = return_node(steps.len());
        let mut next = vec![0; unknown_end + 1];
        let mut previous = next.clone();
        for (end, mut nodes) in [(0, certain_nodes), (unknown_end, unknown_nodes)] {
            nodes.sort_unstable();
            let mut last = end;
            for (_, node) in nodes.into_iter().chain([(usize::MAX, end)]) {
                next[last] = node;
                previous[node] = last;
                last = node;
            }
        }

        Self {
            state: object.initial(),
            object,
            step_infos,
            lookahead,
            next,
            previous,
            returns_left: certain_count,
            taken: Vec::new(),
            certain_taken: Bits::new(certain_count),
            unknown_taken: Bits::new(unknown_count),
            visited: HashMap::new(),
            spent: Spent::default(),
            scratch: Vec::new(),
            stop: None,
        }
    }

    fn run(mut self, budget: Budget) -> Found {
        let comparisons = budget.configurations.saturating_mul(COMPARISONS_PER_CONFIGURATION);
        self.take_reads();
        let mut node = self.next[0];
        while self.returns_left > 0 {
            if self.spent.configurations > budget.configurations
                || self.spent.comparisons > comparisons
            {
                return Found::OutOfBudget;
            }
            if let Some((step, state)) = self.candidate(node) {
                self.take(step, state, false);
                self.take_reads();
                if self.enter() {
                    node = self.next[0];
                    continue;
                }
            }
            match self.undo() {
                Some(step) => node = self.next[call_node(step)],
                None => return Found::Violation(self.explain()),
            }
        }
        Found::Order
    }

    /// Finds the first step from `node` on that may come next, and the state after it. Tries the certain
    /// steps up to the first return, then the indeterminate steps called before that return.
    fn candidate(&mut self, mut node: usize) -> Option<(usize, O::State)> {
        let mut deadline = None;
        while node != self.unknown_end() {
            if !is_call(node) {
                deadline = Some(self.object.steps()[step_of(node)].ret);
                self.record_stop(step_of(node));
                node = self.next[self.unknown_end()];
                continue;
            }
            let step = step_of(node);
            if !self.step_infos[step].certain {
                let deadline = *deadline.get_or_insert_with(|| self.first_return());
                if self.object.steps()[step].call > deadline {
                    return None;
                }
            }
            if let Some(state) = self.after(step) {
                return Some((step, state));
            }
            node = self.next[node];
        }
        None
    }

    /// The line of the first remaining return. The next step must have been called before it.
    fn first_return(&self) -> usize {
        let mut node = self.next[0];
        while is_call(node) {
            node = self.next[node];
        }
        self.object.steps()[step_of(node)].ret
    }

    /// The sentinel of the list of indeterminate steps. It is the node after those of the last step.
    fn unknown_end(&self) -> usize {
        self.next.len() - 1
    }

    /// The state after a step, or `None` if the step may not be taken in the current state.
    fn after(&self, step: usize) -> Option<O::State> {
        let is_taken =
            |previous_equal: usize| self.unknown_taken.has(self.step_infos[previous_equal].bit);
        if !self.step_infos[step].previous_equal.is_none_or(is_taken) {
            return None;
        }
        let after = self.object.after(step, self.state)?;
        let promising = self.lookahead == Lookahead::None
            || self.object.is_read_only(step)
            || self.object.is_promising(step, self.state, after);
        promising.then_some(after)
    }

    /// Takes every read-only step that may come next. One pass is enough, because each step only removes its
    /// own return and does not change the state.
    fn take_reads(&mut self) {
        let mut node = self.next[0];
        while is_call(node) {
            let step = step_of(node);
            if self.object.is_read_only(step) && self.after(step).is_some() {
                self.take(step, self.state, true);
            }
            node = self.next[node];
        }
    }

    fn take(&mut self, step: usize, state: O::State, forced: bool) {
        self.taken.push(Taken { step, state_before: self.state, forced });
        self.state = state;
        self.object.take(step);
        let StepInfo { certain, bit, .. } = self.step_infos[step];
        // Unlink the return first, so that the unlinked call still points to the node after both.
        if certain {
            self.unlink(return_node(step));
            self.returns_left -= 1;
            self.certain_taken.set(bit);
        } else {
            self.unknown_taken.set(bit);
        }
        self.unlink(call_node(step));
    }

    /// Undoes steps up to and including the last one that had alternatives, and returns that step.
    fn undo(&mut self) -> Option<usize> {
        while let Some(Taken { step, state_before, forced }) = self.taken.pop() {
            self.state = state_before;
            self.object.undo(step);
            let StepInfo { certain, bit, .. } = self.step_infos[step];
            self.relink(call_node(step));
            if certain {
                self.relink(return_node(step));
                self.returns_left += 1;
                self.certain_taken.clear(bit);
            } else {
                self.unknown_taken.clear(bit);
            }
            if !forced {
                return Some(step);
            }
        }
        None
    }

    fn unlink(&mut self, node: usize) {
        let (before, after) = (self.previous[node], self.next[node]);
        self.next[before] = after;
        self.previous[after] = before;
    }

    /// Undoes [`Self::unlink`]. Nodes must be relinked in the reverse order of their removal.
    fn relink(&mut self, node: usize) {
        let (before, after) = (self.previous[node], self.next[node]);
        self.next[before] = node;
        self.previous[after] = node;
    }

    /// Caches the current configuration. Returns false if the search can skip it.
    fn enter(&mut self) -> bool {
        self.scratch.clear();
        let number = O::number(self.state);
        self.scratch.extend([(number >> 64) as u64, number as u64]);
        self.certain_taken.window(&mut self.scratch);
        let unknown = &self.unknown_taken.words;
        if let Some(reached) = self.visited.get_mut(self.scratch.as_slice()) {
            self.spent.comparisons += reached.len();
            if reached.iter().any(|fewer| is_subset(fewer, unknown)) {
                return false;
            }
            reached.retain(|more| !is_subset(unknown, more));
            reached.push(unknown.as_slice().into());
        } else {
            let key = self.scratch.as_slice().into();
            self.visited.insert(key, vec![unknown.as_slice().into()]);
        }
        self.spent.configurations += 1;
        true
    }
}

/// Computes the bookkeeping for each step.
fn step_infos<A: Eq + Hash>(steps: &[Step<'_, A>]) -> Vec<StepInfo> {
    let (mut certain_count, mut unknown_count) = (0, 0);
    let mut last_equal: HashMap<&A, usize> = HashMap::new();
    let mut step_infos = Vec::with_capacity(steps.len());
    for (at, step) in steps.iter().enumerate() {
        let certain = step.is_certain();
        let count = if certain { &mut certain_count } else { &mut unknown_count };
        let previous_equal = if certain { None } else { last_equal.insert(&step.action, at) };
        step_infos.push(StepInfo { certain, bit: *count, previous_equal });
        *count += 1;
    }
    step_infos
}

fn call_node(step: usize) -> usize {
    2 * step + 1
}

fn return_node(step: usize) -> usize {
    2 * step + 2
}

fn is_call(node: usize) -> bool {
    node % 2 == 1
}

fn step_of(node: usize) -> usize {
    (node - 1) / 2
}
