//! Pairs each invocation with its completion.

use std::collections::BTreeMap;

use super::{Body, CAS_MISMATCH, Event, Extras, MicroOp, Phase};

/// A client's request and its reply. Line numbers start at 1 and serve as the clock.
#[derive(Clone, PartialEq, Debug)]
pub struct Operation {
    /// The session.
    pub process: u64,
    /// The line of its invocation.
    pub invoke_line: usize,
    /// The line by which the operation certainly took effect or certainly failed. `None` if the outcome is
    /// unknown.
    pub return_line: Option<usize>,
    /// The micro-operations, in order. Reads have their results if the outcome is [`Outcome::Ok`]. Never
    /// empty.
    pub micro_ops: Vec<MicroOp>,
    /// The outcome.
    pub outcome: Outcome,
    /// Optional details.
    pub extras: Extras,
}

/// The outcome of an operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// The operation took effect.
    Ok,
    /// The operation had no effect, and never will.
    Fail,
    /// The operation failed, certainly because its conditional write saw an unexpected value or its bounded
    /// addition would have exceeded the bounds.
    Mismatch,
    /// The client gave up. The operation may have taken effect, or may do so later or never.
    Info,
    /// The history ends before the completion. Checkers treat this like [`Outcome::Info`].
    Pending,
}

impl Outcome {
    /// Whether the operation is indeterminate: it is unknown if and when it took effect.
    pub fn is_unknown(self) -> bool {
        matches!(self, Self::Info | Self::Pending)
    }
}

/// Pairs the events of a valid history into operations, in invocation order.
pub(super) fn pair(events: &[Event]) -> Vec<Operation> {
    let mut operations: Vec<Operation> = Vec::with_capacity(events.len() / 2);
    let mut open = BTreeMap::new();
    for (at, event) in events.iter().enumerate() {
        let Body::Client { process, phase, micro_ops, extras } = &event.body else { continue };
        let outcome = match phase {
            Phase::Invoke => {
                open.insert(*process, operations.len());
                operations.push(Operation {
                    process: *process,
                    invoke_line: at + 1,
                    return_line: None,
                    micro_ops: micro_ops.clone(),
                    outcome: Outcome::Pending,
                    extras: extras.clone(),
                });
                continue;
            }
            Phase::Ok => Outcome::Ok,
            Phase::Fail if event.f == CAS_MISMATCH => Outcome::Mismatch,
            Phase::Fail => Outcome::Fail,
            Phase::Info => Outcome::Info,
        };
        let index =
            open.remove(process).expect("in a valid history, every completion has an invocation");
        let operation = &mut operations[index];
        operation.outcome = outcome;
        operation.extras = operation.extras.overlaid(extras);
        if !outcome.is_unknown() {
            operation.return_line = Some(at + 1);
        }
        if outcome == Outcome::Ok {
            operation.micro_ops.clone_from(micro_ops);
        }
    }
    operations
}
