//! Models one key as a list: each operation may read the list and append to it.
//!
//! ```text
//!   read [1, 2]               the list is [1, 2]
//!   append 3                  appends 3 to any list
//!   append 3, read [1, 3]     the list is [1], then becomes [1, 3], atomically
//! ```
//!
//! An absent list is empty. A read in an indeterminate operation requires nothing.

pub(super) mod anomalies;
mod prefixes;

use std::collections::{HashMap, HashSet};

use super::UnknownReason;
use super::kind::doubt;
use super::object::{Step, cite};
use crate::Violation;
use crate::history::{MicroOp, Operation, Outcome, Value};
pub(super) use prefixes::Prefixes;

/// The precondition and effect of an operation on the list.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct Action<'a> {
    found: Found<'a>,
    /// The appended values, in order.
    appends: Vec<i64>,
}

/// The list that must exist just before an operation.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Found<'a> {
    Anything,
    /// This list.
    List(&'a [i64]),
    /// No list is possible: this result contradicts the operation's own appends or another of its reads.
    Contradiction(&'a [i64]),
}

impl<'a> Action<'a> {
    fn of(operation: &'a Operation) -> Self {
        let mut action = Self { found: Found::Anything, appends: Vec::new() };
        for micro_op in &operation.micro_ops {
            match micro_op {
                MicroOp::Append { value, .. } => action.appends.push(*value),
                MicroOp::Read { value, .. } if operation.outcome == Outcome::Ok => {
                    action.find(if let Value::List(list) = value { list } else { &[] });
                }
                _ => {}
            }
        }
        action
    }

    /// Records the result of a read that follows the operation's appends so far.
    fn find(&mut self, seen: &'a [i64]) {
        self.found = match (self.found, seen.strip_suffix(self.appends.as_slice())) {
            (Found::Contradiction(one), _) => Found::Contradiction(one),
            (Found::Anything, Some(before)) => Found::List(before),
            (Found::List(one), Some(before)) if one == before => Found::List(one),
            _ => Found::Contradiction(seen),
        };
    }

    /// The list just before the operation, if it is known.
    fn before(&self) -> Option<&'a [i64]> {
        if let Found::List(list) = self.found { Some(list) } else { None }
    }
}

/// The operations on one key that constrain its order.
#[derive(Debug)]
pub(super) struct List<'a> {
    key: &'a str,
    /// The steps in call order, without indeterminate reads and without indeterminate appends that no read
    /// saw.
    steps: Vec<Step<'a, Action<'a>>>,
    /// The values that failed operations would have appended.
    failed: HashMap<i64, &'a Operation>,
}

impl<'a> List<'a> {
    /// Takes the operations on `key`, in invocation order.
    pub(super) fn new(key: &'a str, operations: &[&'a Operation]) -> Result<Self, UnknownReason> {
        let mut list = Self { key, steps: Vec::new(), failed: HashMap::new() };
        for &operation in operations {
            if !operation.micro_ops.iter().all(is_of_list) {
                return Err(doubt(key, operation));
            }
            let action = Action::of(operation);
            match operation.outcome {
                Outcome::Fail | Outcome::Mismatch => {
                    list.failed.extend(action.appends.iter().map(|&value| (value, operation)));
                }
                Outcome::Ok | Outcome::Info | Outcome::Pending => {
                    list.steps.push(Step::new(operation, action));
                }
            }
        }
        list.prune();
        Ok(list)
    }

    /// Drops the indeterminate appends that no read saw. In a legal order no read follows such an append, so
    /// the order is also legal without it.
    fn prune(&mut self) {
        let seen = self.steps.iter().filter_map(|step| step.action.before()).flatten();
        let seen: HashSet<i64> = seen.copied().collect();
        self.steps.retain(|step| {
            step.is_certain() || step.action.appends.iter().any(|value| seen.contains(value))
        });
    }

    /// The steps that certainly read a list, each with that list.
    fn readers(&self) -> impl Iterator<Item = (&Step<'a, Action<'a>>, &'a [i64])> {
        self.steps.iter().filter_map(|step| Some((step, step.action.before()?)))
    }

    fn violation(&self, rule: &'static str, operations: &[&Operation], why: String) -> Violation {
        let operations = cite(self.key, operations);
        Violation { key: self.key.to_owned(), rule, operations, why }
    }
}

/// Whether a list supports this micro-operation.
pub(super) fn is_of_list(micro_op: &MicroOp) -> bool {
    match micro_op {
        MicroOp::Read { value, .. } => !matches!(value, Value::Integer(_)),
        MicroOp::Append { .. } => true,
        _ => false,
    }
}

/// Formats a list. A long list is shortened to its last elements.
fn show(list: &[i64]) -> String {
    match list.len().checked_sub(ELEMENTS_SHOWN_MAX) {
        None | Some(0) => format!("{list:?}"),
        Some(more) => {
            let end: Vec<_> = list[more..].iter().map(ToString::to_string).collect();
            format!("[{more} more, {}]", end.join(", "))
        }
    }
}

/// The maximum number of list elements that an explanation prints.
const ELEMENTS_SHOWN_MAX: usize = 8;
