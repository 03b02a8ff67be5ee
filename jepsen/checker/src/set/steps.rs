//! Interprets operations on sets, flags and siblings as additions and removals of elements.
//!
//! An enabled flag contains the element 1. Each sibling is an element: a write that replaces siblings removes
//! them and adds one.

use std::slice;

use crate::history::{MicroOp, Value};

/// The element that represents an enabled flag.
pub(super) const ON: i64 = 1;

/// The elements that a read returned.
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

/// The elements that a step removes explicitly.
pub(super) fn removed(step: &MicroOp) -> &[i64] {
    match step {
        MicroOp::Remove { element, .. } => slice::from_ref(element),
        MicroOp::Disable { .. } => &[ON],
        MicroOp::Replace { read, .. } => read,
        _ => &[],
    }
}
