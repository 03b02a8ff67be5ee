//! Models one key as a register, with the constraints that its operations put on a legal order.

mod numbered;

use std::collections::{HashMap, HashSet};

use super::UnknownReason;
use super::kind::doubt;
use super::object::{Step, cite};
use crate::CitedOperation;
use crate::history::{MicroOp, Operation, Outcome, Value};
pub(super) use numbered::Numbered;

/// The value of a register. `None` means absent, which is the initial state.
pub(crate) type State = Option<i64>;

/// The precondition and effect of an operation on the register.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Action {
    /// A read of this state.
    Read(State),
    /// An unconditional write or delete that sets this state.
    Write(State),
    /// A cas or put-if-absent that replaced the first state with the second.
    Swap(State, State),
    /// A conditional write that failed because the register did not hold this state.
    Mismatch(State),
}

impl Action {
    /// The state that the action reads, if any.
    pub(crate) fn state_read(self) -> Option<State> {
        match self {
            Self::Read(state) | Self::Swap(state, _) => Some(state),
            Self::Write(_) | Self::Mismatch(_) => None,
        }
    }

    /// The state that the action writes, if any.
    pub(crate) fn state_written(self) -> Option<State> {
        match self {
            Self::Write(state) | Self::Swap(_, state) => Some(state),
            Self::Read(_) | Self::Mismatch(_) => None,
        }
    }
}

/// The operations on one key that constrain its order.
#[derive(Debug)]
pub(crate) struct Register<'a> {
    pub(crate) key: &'a str,
    /// The steps in call order, without indeterminate reads and without indeterminate writes that no step
    /// saw.
    pub(crate) steps: Vec<Step<'a, Action>>,
    /// The failed writes, by the state that they would have written.
    pub(crate) failed: HashMap<State, &'a Operation>,
}

impl<'a> Register<'a> {
    /// Takes the operations on `key`, in invocation order.
    pub(crate) fn new(key: &'a str, operations: &[&'a Operation]) -> Result<Self, UnknownReason> {
        let mut register = Self { key, steps: Vec::new(), failed: HashMap::new() };
        for &operation in operations {
            let action = action(operation).ok_or_else(|| doubt(key, operation))?;
            match (operation.outcome, action) {
                (Outcome::Ok, _) => register.steps.push(Step::new(operation, action)),
                (Outcome::Mismatch, Action::Swap(from, to)) => {
                    register.steps.push(Step::new(operation, Action::Mismatch(from)));
                    register.failed.insert(to, operation);
                }
                (Outcome::Fail | Outcome::Mismatch, _) => {
                    if let Some(state) = action.state_written() {
                        register.failed.insert(state, operation);
                    }
                }
                (Outcome::Info | Outcome::Pending, Action::Read(_)) => {}
                (Outcome::Info | Outcome::Pending, _) => {
                    register.steps.push(Step::new(operation, action));
                }
            }
        }
        register.prune();
        Ok(register)
    }

    /// Drops the indeterminate writes whose state no step read. In a legal order, the step after such a write
    /// reads nothing or writes blindly, so the order is also legal without it. The exception is a mismatch,
    /// which any other state can explain. If the key has a mismatch, all writes are kept.
    fn prune(&mut self) {
        if self.steps.iter().any(|step| matches!(step.action, Action::Mismatch(_))) {
            return;
        }
        // Dropping an indeterminate cas may leave its expected value unread. Repeat until nothing changes.
        loop {
            let found: HashSet<State> =
                self.steps.iter().filter_map(|step| step.action.state_read()).collect();
            let before = self.steps.len();
            self.steps.retain(|step| {
                step.is_certain()
                    || step.action.state_written().is_some_and(|state| found.contains(&state))
            });
            if self.steps.len() == before {
                return;
            }
        }
    }

    /// Every state that may have been written, with its writers. The initial state needs no writer.
    pub(crate) fn writers(&self) -> HashMap<State, Vec<usize>> {
        let mut writers: HashMap<State, Vec<usize>> = HashMap::from([(None, Vec::new())]);
        for (at, step) in self.steps.iter().enumerate() {
            if let Some(state) = step.action.state_written() {
                writers.entry(state).or_default().push(at);
            }
        }
        writers
    }

    /// Formats operations for a violation, in invocation order and without duplicates.
    pub(crate) fn cite(&self, operations: &[&Operation]) -> Vec<CitedOperation> {
        cite(self.key, operations)
    }
}

/// Formats a state.
pub(crate) fn show(state: State) -> String {
    state.map_or_else(|| "null".to_owned(), |value| value.to_string())
}

/// The action of an operation that consists of one register micro-operation, or `None` for any other
/// operation.
pub(crate) fn action(operation: &Operation) -> Option<Action> {
    let [micro_op] = operation.micro_ops.as_slice() else { return None };
    match micro_op {
        MicroOp::Read { value: Value::Absent, .. } => Some(Action::Read(None)),
        MicroOp::Read { value: Value::Integer(value), .. } => Some(Action::Read(Some(*value))),
        MicroOp::Write { value, .. } => Some(Action::Write(Some(*value))),
        MicroOp::CompareAndSet { from, to, .. } => Some(Action::Swap(*from, Some(*to))),
        MicroOp::PutIfAbsent { value, .. } => Some(Action::Swap(None, Some(*value))),
        MicroOp::Delete { .. } => Some(Action::Write(None)),
        MicroOp::Read { value: Value::List(_), .. }
        | MicroOp::Append { .. }
        | MicroOp::Add { .. }
        | MicroOp::BoundedAdd { .. }
        | MicroOp::MapPut { .. }
        | MicroOp::MapRemove { .. }
        | MicroOp::Enable { .. }
        | MicroOp::Disable { .. }
        | MicroOp::Remove { .. }
        | MicroOp::Replace { .. } => None,
    }
}
