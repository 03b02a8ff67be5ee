//! Projects a history that mixes local writes and log operations on the same keys onto a history of the log.
//!
//! A local write (causal or eventual) enters the log when it is folded, at any time after it was sent. The
//! fold has no effect if the key already has a write with a later timestamp. An observer of the log knows the
//! position of each local write that had an effect ([`Folded`]). This gives two projections:
//!
//! ```text
//!   history:   strict and sequential operations      local writes           local reads
//!                 │                                     │ folded, with effect    (not in the log)
//!                 ▼                                     ▼
//!   strict:    writes, strict reads               writes that take effect at any time after they were sent,
//!                                                  but before the first reply that returns them
//!   sequential: all, in their sessions            writes at their log positions: after their session's earlier log
//!                                                  operations, and before its later log operations on that key
//! ```
//!
//! A local write that never had an effect is omitted, because no reply from the log reflects it. The
//! linearizable and sequential checkers then check the projections like any other history. The strict
//! projection is possible even without an observer of the log, as with real processes ([`infer_folds`]).
//!
//! Source: `docs/spec.md`, section 1.1, and rules 2 to 4 of section 1.2.

use std::collections::{BTreeMap, BTreeSet};

use crate::history::{MicroOp, Operation, Outcome, Value, Version};
use crate::levels::Level;

/// A local write that had an effect in the log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Folded {
    /// The key.
    pub key: String,
    /// The written value, or `None` for a delete.
    pub value: Option<i64>,
    /// The write's version, as it appears in replies.
    pub version: Version,
    /// The write's position among the versions of log writes.
    pub place: Version,
}

/// The log operations, together with the local writes that had an effect in the log.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Mixed {
    /// The operations in invocation order. Their versions are log positions.
    pub(crate) operations: Vec<Operation>,
    /// Maps the invocation line of each local write to whether the write was acknowledged.
    pub(crate) local: BTreeMap<usize, bool>,
}

impl Mixed {
    /// Converts a whole history, given its known folds.
    pub(crate) fn new(operations: &[Operation], folded: &[Folded]) -> Self {
        let folds = assign(operations, folded);
        let places: BTreeMap<_, _> =
            folded.iter().map(|folded| (&folded.version, &folded.place)).collect();
        let mut mixed = Self { operations: Vec::new(), local: BTreeMap::new() };
        for operation in operations {
            let mut operation = operation.clone();
            if is_local_write(&operation) {
                let Some(folded) = folds.get(&operation.invoke_line) else { continue };
                mixed.local.insert(operation.invoke_line, operation.outcome == Outcome::Ok);
                operation.outcome = Outcome::Ok;
                operation.return_line.get_or_insert(operation.invoke_line);
                operation.extras.version = Some(folded.place.clone());
            } else if let Some(version) = &mut operation.extras.version
                && let Some(place) = places.get(version)
            {
                // A version that matches no fold is kept, and the checker reports that it was never written.
                version.clone_from(place);
            }
            mixed.operations.push(operation);
        }
        mixed
    }
}

/// The strict projection: the operations that must be linearizable, key by key.
pub fn strict(operations: &[Operation], folded: &[Folded]) -> Vec<Operation> {
    let is_read = |op: &MicroOp| matches!(op, MicroOp::Read { .. });
    let mut mixed = Mixed::new(operations, folded);
    mixed.operations.retain(|operation| {
        !operation.micro_ops.iter().all(is_read)
            || !matches!(level(operation), Level::Sequential | Level::Causal | Level::Eventual)
    });
    let mut shown: BTreeMap<(String, i64), usize> = BTreeMap::new();
    for operation in &mixed.operations {
        let found = match (&operation.micro_ops[0], operation.outcome) {
            (MicroOp::Read { value: Value::Integer(value), .. }, Outcome::Ok)
            | (MicroOp::CompareAndSet { from: Some(value), .. }, Outcome::Ok) => *value,
            _ => continue,
        };
        let Some(line) = operation.return_line else { continue };
        let first = shown.entry((operation.micro_ops[0].key().to_owned(), found)).or_insert(line);
        *first = line.min(*first);
    }
    for operation in &mut mixed.operations {
        if !mixed.local.contains_key(&operation.invoke_line) {
            continue;
        }
        let line = match &operation.micro_ops[0] {
            MicroOp::Write { key, value } => shown.get(&(key.clone(), *value)).copied(),
            _ => None,
        };
        operation.return_line = line;
        operation.outcome = if line.is_some() { Outcome::Ok } else { Outcome::Info };
    }
    mixed.operations
}

/// Finds the local writes that are certainly in the log, because a reply from the log returned them. Use it
/// for a history of registers that has no observer of the log.
///
/// The result is valid only for [`strict`]. A base never replaces a value with one of a lower version, so the
/// versions of one key follow its log order. They imply no order between different keys.
///
/// The versions of log writes and local writes must compare as they do in the store. Local deletes are not
/// found, because a reply does not identify the delete that it saw.
pub fn infer_folds(operations: &[Operation]) -> Vec<Folded> {
    let mut versions: BTreeMap<(&str, i64), &Version> = BTreeMap::new();
    let mut by_value: BTreeSet<(&str, i64)> = BTreeSet::new();
    let mut by_version: BTreeSet<&Version> = BTreeSet::new();
    for operation in operations {
        let of_log = level(operation).is_log();
        let key = operation.micro_ops[0].key();
        let version = operation.extras.version.as_ref();
        let (value, is_its_version) = match (&operation.micro_ops[0], operation.outcome) {
            (MicroOp::Read { value: Value::Integer(value), .. }, Outcome::Ok) => (*value, true),
            (MicroOp::Write { value, .. }, Outcome::Ok) if !of_log => (*value, true),
            (MicroOp::CompareAndSet { from: Some(value), .. }, Outcome::Ok) => (*value, false),
            (_, Outcome::Mismatch) => {
                by_version.extend(version);
                continue;
            }
            _ => continue,
        };
        if let Some(version) = version.filter(|_| is_its_version) {
            versions.insert((key, value), version);
        }
        if of_log {
            by_value.insert((key, value));
        }
    }
    let found = |operation: &Operation| {
        let MicroOp::Write { key, value } = &operation.micro_ops[0] else { return None };
        let version = *versions.get(&(key.as_str(), *value))?;
        let is_shown = by_value.contains(&(key.as_str(), *value)) || by_version.contains(version);
        is_shown.then(|| Folded {
            key: key.clone(),
            value: Some(*value),
            version: version.clone(),
            place: version.clone(),
        })
    };
    operations.iter().filter(|operation| is_local_write(operation)).filter_map(found).collect()
}

/// Matches folds with local writes by version, or by value if the client received no version. A delete
/// without a known version can match any folded delete, because all deletes leave the same state.
fn assign<'a>(operations: &[Operation], folded: &'a [Folded]) -> BTreeMap<usize, &'a Folded> {
    let local: Vec<_> = operations.iter().filter(|op| is_local_write(op)).collect();
    let mut taken = BTreeMap::new();
    let mut claimed = BTreeSet::new();
    let mut claim = |fits: &dyn Fn(&Operation, &Folded) -> bool| {
        for operation in &local {
            if taken.contains_key(&operation.invoke_line) {
                continue;
            }
            let is_free = |(at, of): &(usize, &Folded)| {
                of.key == operation.micro_ops[0].key()
                    && !claimed.contains(at)
                    && fits(operation, of)
            };
            if let Some((at, of)) = folded.iter().enumerate().find(is_free) {
                claimed.insert(at);
                taken.insert(operation.invoke_line, of);
            }
        }
    };
    claim(&|operation, of| operation.extras.version.as_ref() == Some(&of.version));
    let is_indeterminate = |operation: &Operation| operation.outcome.is_unknown();
    claim(&|operation, of| match &operation.micro_ops[0] {
        MicroOp::Write { value, .. } => is_indeterminate(operation) && of.value == Some(*value),
        _ => is_indeterminate(operation) && of.value.is_none(),
    });
    taken
}

fn level(operation: &Operation) -> Level {
    Level::of(operation, Level::Strict).unwrap_or(Level::Strict)
}

fn is_local_write(operation: &Operation) -> bool {
    let writes = matches!(operation.micro_ops[0], MicroOp::Write { .. } | MicroOp::Delete { .. });
    writes && !level(operation).is_log() && operation.outcome != Outcome::Fail
}

#[cfg(test)]
mod tests;
