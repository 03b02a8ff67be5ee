//! The model of a key for the search: a state machine with operations as its steps.

use std::fmt::Debug;
use std::hash::Hash;

use crate::CitedOperation;
use crate::history::Operation;

/// The return line of an indeterminate operation, which may take effect at any later time.
pub(crate) const NEVER: usize = usize::MAX;

/// An operation that took effect, or may have. All its micro-operations take effect atomically.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Step<'a, A> {
    pub(crate) source: &'a Operation,
    pub(crate) action: A,
    /// The line of the invocation.
    pub(crate) call: usize,
    /// The line of the return. It is [`NEVER`] if and only if the operation is indeterminate.
    pub(crate) ret: usize,
}

impl<'a, A> Step<'a, A> {
    /// Creates the step for an operation that did not fail, or whose failure reveals something about the
    /// state.
    pub(super) fn new(source: &'a Operation, action: A) -> Self {
        let ret = if source.outcome.is_unknown() {
            NEVER
        } else {
            source.return_line.expect("a certain operation has a return line")
        };
        Self { source, action, call: source.invoke_line, ret }
    }

    /// Whether the step certainly took effect.
    pub(crate) fn is_certain(&self) -> bool {
        self.ret != NEVER
    }
}

/// A data type's initial state, and the steps that are legal in each state.
pub(super) trait Object: Clone {
    /// The effect of a step. Steps with the same effect are interchangeable.
    type Action: Eq + Hash;
    /// The state between two steps. States with the same legal continuations may be merged.
    type State: Copy + Ord + Debug;

    /// The key.
    fn key(&self) -> &str;

    /// The steps, in call order.
    fn steps(&self) -> &[Step<'_, Self::Action>];

    /// The state before the first step.
    fn initial(&self) -> Self::State;

    /// The state after a step, or `None` if the step is illegal in `state`.
    fn after(&self, step: usize, state: Self::State) -> Option<Self::State>;

    /// Whether a step never changes the state.
    fn is_read_only(&self, step: usize) -> bool;

    /// A number that identifies the state.
    fn number(state: Self::State) -> u128;

    /// Lookahead for a legal step. Returns false only if the certain reads that are not taken yet rule out
    /// every order that continues with this step.
    fn is_promising(&self, _step: usize, _state: Self::State, _after: Self::State) -> bool {
        true
    }

    /// Called when the search takes a step.
    fn take(&mut self, _step: usize) {}

    /// Called when the search undoes a step.
    fn undo(&mut self, _step: usize) {}

    /// Formats a state.
    fn show(&self, state: Self::State) -> String;

    /// Describes the state that a step requires, such as `saw 5`.
    fn describe(&self, step: usize) -> String;

    /// Whether `writer` produced the state that `reader` requires.
    fn wrote_state_of(&self, _writer: usize, _finder: usize) -> bool {
        false
    }
}

/// Formats operations on a key for a violation, in invocation order and without duplicates.
pub(super) fn cite(key: &str, operations: &[&Operation]) -> Vec<CitedOperation> {
    let mut cited: Vec<_> = operations.iter().map(|op| CitedOperation::new(key, op)).collect();
    cited.sort();
    cited.dedup();
    cited
}
