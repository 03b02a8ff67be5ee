//! Converts a history into sessions of steps on registers.

use std::collections::BTreeMap;

use super::UnknownReason;
use crate::CitedOperation;
use crate::history::{MicroOp, Operation, Outcome};
use crate::linearizable::register::{Action, State, action};

/// An operation, and the steps that must come before it.
#[derive(Clone, Debug)]
pub(super) struct Step<'a> {
    pub(super) source: &'a Operation,
    /// The effect on the register. `None` if there is none, or if it is not checked. Such a step is certain,
    /// and only orders its predecessors before its successors.
    pub(super) action: Option<Action>,
    /// The index of the key. Meaningful only if `action` is set.
    pub(super) key: usize,
    /// Whether the outcome is known. If not, the step is a write and has no successors.
    pub(super) certain: bool,
    /// Whether the step is a local write. Only `after` orders such a step, not its position in its process.
    pub(super) local: bool,
    /// The direct predecessors: the last certain step of its own process, and that of the process whose token
    /// it took over.
    pub(super) after: Vec<usize>,
}

impl Step<'_> {
    /// The state that the step certainly read.
    pub(super) fn state_read(&self) -> Option<State> {
        self.action.and_then(Action::state_read)
    }

    /// The state that the step writes, if any.
    pub(super) fn state_written(&self) -> Option<State> {
        self.action.and_then(Action::state_written)
    }

    /// The state that the step certainly did not see.
    pub(super) fn state_excluded(&self) -> Option<State> {
        match self.action {
            Some(Action::Mismatch(state)) => Some(state),
            _ => None,
        }
    }

    /// The line of the step's return, or of its invocation if it never returned.
    pub(super) fn line(&self) -> usize {
        self.source.return_line.unwrap_or(self.source.invoke_line)
    }
}

/// The steps of all sessions.
#[derive(Clone, Debug)]
pub(super) struct Program<'a> {
    /// The operations from which the steps were built.
    pub(super) operations: &'a [Operation],
    /// Maps the invocation line of each local write to whether the write was acknowledged.
    pub(super) local: BTreeMap<usize, bool>,
    /// The keys, by index.
    pub(super) keys: Vec<&'a str>,
    /// The steps in invocation order, so every step comes after its predecessors.
    pub(super) steps: Vec<Step<'a>>,
}

impl<'a> Program<'a> {
    /// Builds the program from the operations of a history, in invocation order.
    pub(super) fn new(operations: &'a [Operation]) -> Result<Self, UnknownReason> {
        Self::mixed(operations, &BTreeMap::new())
    }

    /// Like [`Self::new`], with local writes. `local` maps their invocation lines to whether they were
    /// acknowledged. A local write follows its session's completed operations, and precedes the session's
    /// later operations on the same key. It is not ordered with other operations.
    pub(super) fn mixed(
        operations: &'a [Operation],
        local: &BTreeMap<usize, bool>,
    ) -> Result<Self, UnknownReason> {
        let local = local.clone();
        let mut program = Self { operations, local, keys: Vec::new(), steps: Vec::new() };
        let mut keys: BTreeMap<&str, usize> = BTreeMap::new();
        let mut completed: BTreeMap<u64, Vec<usize>> = BTreeMap::new();
        let mut own: BTreeMap<u64, Vec<usize>> = BTreeMap::new();
        for operation in operations {
            let is_local = program.local.get(&operation.invoke_line).copied();
            let mut action = if is_local.is_some() || is_checked(operation)? {
                Some(single(operation)?)
            } else {
                None
            };
            let certain = !operation.outcome.is_unknown();
            action = match (operation.outcome, action) {
                (Outcome::Ok, action) => action,
                (Outcome::Mismatch, Some(Action::Swap(from, _))) => Some(Action::Mismatch(from)),
                (Outcome::Mismatch | Outcome::Fail, _) => None,
                (Outcome::Info | Outcome::Pending, Some(Action::Read(_)) | None) => continue,
                (Outcome::Info | Outcome::Pending, action) => action,
            };
            let key = match action {
                Some(_) => *keys.entry(operation.micro_ops[0].key()).or_insert_with_key(|key| {
                    program.keys.push(*key);
                    program.keys.len() - 1
                }),
                None => 0,
            };
            let mut after = Vec::new();
            let sessions = [Some(operation.process), operation.extras.token_from];
            for process in sessions.into_iter().flatten() {
                let Some(steps) = completed.get(&process) else { continue };
                // A process has one operation in flight at a time, so its steps returned in order.
                let returned = |step: &usize| {
                    let line = program.steps[*step].source.return_line;
                    line.is_some_and(|line| line < operation.invoke_line)
                };
                let count = steps.partition_point(returned);
                after.extend(count.checked_sub(1).map(|last| steps[last]));
            }
            let here = program.steps.len();
            let mut known = own.get(&operation.process).cloned().unwrap_or_default();
            if let Some(of) = operation.extras.token_from.and_then(|process| own.get(&process)) {
                let returned = |step: &&usize| {
                    let line = program.steps[**step].source.return_line;
                    line.is_some_and(|line| line < operation.invoke_line)
                };
                known.extend(of.iter().filter(returned));
            }
            let of_key = |step: &&usize| action.is_some() && program.steps[**step].key == key;
            after.extend(known.iter().filter(of_key));
            if is_local == Some(true) && certain {
                known.push(here);
            }
            if !known.is_empty() {
                own.insert(operation.process, known);
            }
            if is_local == Some(false) {
                // If several local writes are indeterminate, this position may belong to another of them.
                after.clear();
            }
            after.sort_unstable();
            after.dedup();
            if certain && is_local.is_none() {
                completed.entry(operation.process).or_default().push(program.steps.len());
            }
            let local = is_local.is_some();
            program.steps.push(Step { source: operation, action, key, certain, local, after });
        }
        Ok(program)
    }

    /// The operations that are checked, including failed ones.
    pub(super) fn checked(&self) -> impl Iterator<Item = &'a Operation> {
        // A write at a weaker level is included only if it has a position in the order.
        self.operations.iter().filter(|operation| !matches!(is_checked(operation), Ok(false)))
    }

    /// The indeterminate writes of a key.
    pub(super) fn unknown_writes(&self, key: usize) -> impl Iterator<Item = usize> {
        let of_key = move |(_, step): &(usize, &Step<'_>)| !step.certain && step.key == key;
        self.steps.iter().enumerate().filter(of_key).map(|(at, _)| at)
    }

    /// Formats steps for a violation, in invocation order and without duplicates.
    pub(super) fn cite(&self, steps: &[usize]) -> Vec<CitedOperation> {
        let mut cited: Vec<_> =
            steps.iter().map(|&step| CitedOperation::across(self.steps[step].source)).collect();
        cited.sort();
        cited.dedup();
        cited
    }
}

/// Whether the operation's level guarantees it a position in the order.
fn is_checked(operation: &Operation) -> Result<bool, UnknownReason> {
    match operation.extras.level.as_deref() {
        None | Some("strict" | "sequential") => return Ok(true),
        Some("causal" | "eventual") => {
            let reads = operation.micro_ops.iter().all(|op| matches!(op, MicroOp::Read { .. }));
            if reads || matches!(operation.outcome, Outcome::Fail) {
                return Ok(false);
            }
        }
        Some(_) => {}
    }
    let level = operation.extras.level.clone().unwrap_or_default();
    Err(UnknownReason::Level { line: operation.invoke_line, level })
}

fn single(operation: &Operation) -> Result<Action, UnknownReason> {
    action(operation).ok_or_else(|| UnknownReason::NotARegister {
        line: operation.invoke_line,
        text: CitedOperation::across(operation).text,
    })
}
