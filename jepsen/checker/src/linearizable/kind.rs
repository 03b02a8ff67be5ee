//! Infers the type of a key from the operations on it.

use super::{UnknownReason, counter, list, register};
use crate::CitedOperation;
use crate::history::Operation;

/// The types that can be checked.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    /// Supports read, write, compare-and-set, put-if-absent and delete, with one micro-operation per
    /// operation.
    Register,
    /// Supports read, add and bounded add.
    Counter,
    /// Supports read and append.
    List,
}

impl Kind {
    /// Returns the first type that supports all the operations, including failed ones. So a key that is only
    /// read as absent is a register.
    pub(super) fn of(key: &str, operations: &[&Operation]) -> Result<Self, UnknownReason> {
        let mut kinds = vec![Self::Register, Self::Counter, Self::List];
        for operation in operations {
            kinds.retain(|kind| kind.has(key, operation));
            if kinds.is_empty() {
                return Err(doubt(key, operation));
            }
        }
        Ok(kinds[0])
    }

    fn has(self, key: &str, operation: &Operation) -> bool {
        operation.micro_ops.iter().all(|op| op.key() == key)
            && match self {
                Self::Register => register::action(operation).is_some(),
                Self::Counter => operation.micro_ops.iter().all(counter::is_of_counter),
                Self::List => operation.micro_ops.iter().all(list::is_of_list),
            }
    }
}

/// The reason to report for a key whose type cannot be inferred.
pub(super) fn doubt(key: &str, operation: &Operation) -> UnknownReason {
    let is_alone = operation.micro_ops.iter().all(|op| op.key() == key);
    let cited = if is_alone {
        CitedOperation::new(key, operation)
    } else {
        CitedOperation::across(operation)
    };
    UnknownReason::UnsupportedType { line: operation.invoke_line, text: cited.text }
}
