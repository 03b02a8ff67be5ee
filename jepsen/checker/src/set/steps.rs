//! Sets, flags and siblings as elements that are added and removed.
//!
//! A flag that is on holds the element 1. Each sibling is an element: a write in the place of some removes those and
//! adds one.

use std::slice;

use crate::history::{MicroOp, Value};

/// The element of a flag that is on.
pub(super) const ON: i64 = 1;

/// The elements that a read found.
pub(super) fn elements(value: &Value) -> &[i64] {
    match value {
        Value::List(list) => list,
        Value::Integer(element) => slice::from_ref(element),
        Value::Absent => &[],
    }
}

/// The element that a step adds.
pub(super) fn added(step: &MicroOp) -> Option<i64> {
    match step {
        MicroOp::Add { amount, .. } => Some(*amount),
        MicroOp::Enable { .. } => Some(ON),
        MicroOp::Replace { value, .. } => Some(*value),
        _ => None,
    }
}

/// The elements that a step removes, if it names them.
pub(super) fn removed(step: &MicroOp) -> &[i64] {
    match step {
        MicroOp::Remove { element, .. } => slice::from_ref(element),
        MicroOp::Disable { .. } => &[ON],
        MicroOp::Replace { read, .. } => read,
        _ => &[],
    }
}
