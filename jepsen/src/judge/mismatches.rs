//! Replaces each failed condition by a read of the version that it found, which bounds the search for an order.
//!
//! By its value alone, a mismatch only excludes one state. Any write with an unknown outcome could explain it, so
//! the search would try the subsets of those writes. A read names its write, and the search drops the others.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, ensure};
use latitude_checker::history::{MicroOp, Operation, Outcome, Value, Version};
use latitude_client::Level;

/// The values of one key, by version.
type Values = BTreeMap<Version, i64>;

/// Converts a history in which each value is written once. A history without versions stays as it is.
///
/// # Errors
/// If a mismatch found its expected value, or a version that no client can have written.
pub(super) fn as_reads(operations: &[Operation]) -> Result<Vec<Operation>> {
    let mut converted = operations.to_vec();
    if operations.iter().all(|operation| operation.extras.version.is_none()) {
        return Ok(converted);
    }
    let mut keys: BTreeMap<String, Vec<&mut Operation>> = BTreeMap::new();
    for operation in &mut converted {
        keys.entry(operation.micro_ops[0].key().to_owned()).or_default().push(operation);
    }
    for (key, mut operations) in keys {
        let replies = operations.iter().filter(|op| op.outcome == Outcome::Ok);
        let mut values: Values =
            replies.filter_map(|op| op.extras.version.clone().zip(value_after(op))).collect();
        assign_unknown_writes(&key, &mut operations, &mut values);
        for mismatch in operations.into_iter().filter(|op| op.outcome == Outcome::Mismatch) {
            let line = mismatch.invoke_line;
            convert(&key, mismatch, &values).with_context(|| format!("key {key}, line {line}"))?;
        }
    }
    Ok(converted)
}

/// Adds the versions that only mismatches report. Each belongs to another write that has no reply and no reader.
/// The earliest of those fit if any do. They lose their conditions, because they may stand for later writes.
fn assign_unknown_writes(key: &str, operations: &mut [&mut Operation], values: &mut Values) {
    let mismatches = operations.iter().filter(|op| op.outcome == Outcome::Mismatch);
    let mut versions: BTreeSet<Version> =
        mismatches.filter_map(|op| op.extras.version.clone()).collect();
    versions.retain(|version| !values.contains_key(version));
    let seen: BTreeSet<i64> = values.values().copied().collect();
    for write in operations.iter_mut().filter(|op| op.outcome.is_unknown()) {
        if let Some(value) = value_after(write).filter(|value| !seen.contains(value))
            && let Some(version) = versions.pop_first()
        {
            write.micro_ops = vec![MicroOp::Write { key: key.to_owned(), value }];
            values.insert(version, value);
        }
    }
}

fn convert(key: &str, mismatch: &mut Operation, values: &Values) -> Result<()> {
    let found = mismatch.extras.version.as_ref().map(|version| {
        values.get(version).copied().with_context(|| format!("no write has version {version}"))
    });
    let found = found.transpose()?;
    let expected = match mismatch.micro_ops[0] {
        MicroOp::CompareAndSet { from, .. } => from,
        _ => None,
    };
    ensure!(found != expected, "the condition failed, although it found the expected value");
    let value = found.map_or(Value::Absent, Value::Integer);
    mismatch.micro_ops = vec![MicroOp::Read { key: key.to_owned(), value }];
    mismatch.outcome = Outcome::Ok;
    // The log decides a condition at level sequential too.
    mismatch.extras.level = Some(Level::Strict.name().to_owned());
    Ok(())
}

/// The number that an operation writes, or has read.
fn value_after(operation: &Operation) -> Option<i64> {
    match operation.micro_ops[0] {
        MicroOp::Read { value: Value::Integer(value), .. }
        | MicroOp::Write { value, .. }
        | MicroOp::PutIfAbsent { value, .. }
        | MicroOp::CompareAndSet { to: value, .. } => Some(value),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use latitude_checker::history::Extras;
    use latitude_checker::linearizable::{Budget, Verdict, check_operations};

    use super::*;
    use crate::Workload;
    use crate::judge::{Finding, check_log_operations, check_registers};

    /// An operation, its outcome and the version in its reply. In these tests, a value equals its version.
    type Step = (MicroOp, Outcome, Option<i64>);

    fn write(value: i64) -> Step {
        (MicroOp::Write { key: "k".to_owned(), value }, Outcome::Ok, Some(value))
    }

    fn unknown_write(value: i64) -> Step {
        (write(value).0, Outcome::Info, None)
    }

    fn read(value: i64) -> Step {
        let read = MicroOp::Read { key: "k".to_owned(), value: Value::Integer(value) };
        (read, Outcome::Ok, Some(value))
    }

    fn mismatch(expected: i64, found: Option<i64>) -> Step {
        let swap = MicroOp::CompareAndSet { key: "k".to_owned(), from: Some(expected), to: -1 };
        (swap, Outcome::Mismatch, found)
    }

    fn history(steps: Vec<Step>) -> Vec<Operation> {
        let operation = |(index, (micro_op, outcome, version)): (usize, Step)| Operation {
            process: index as u64,
            invoke_line: 2 * index + 1,
            return_line: (!outcome.is_unknown()).then_some(2 * index + 2),
            micro_ops: vec![micro_op],
            outcome,
            extras: Extras {
                version: version.map(|version| Version::from(version as u64)),
                ..Extras::default()
            },
        };
        steps.into_iter().enumerate().map(operation).collect()
    }

    fn finding(steps: Vec<Step>) -> Finding {
        check_log_operations(history(steps)).remove(0).finding
    }

    #[test]
    fn hundreds_of_unknown_writes_on_one_key_are_decided() {
        let mut steps: Vec<Step> = (1..=300).map(|half| unknown_write(2 * half + 1)).collect();
        steps.extend([unknown_write(1), read(1)]);
        for value in (2..=300).step_by(2) {
            steps.extend([write(value), mismatch(value, Some(value + 1))]);
        }
        let mut operations = history(steps.clone());
        let by_values = check_operations(&operations, Budget { configurations: 20_000 }).verdict;
        assert!(matches!(by_values, Verdict::Unknown { .. }), "{by_values}");
        assert_eq!(finding(steps.clone()), Finding::Holds);

        for write in &mut operations[..300] {
            write.extras.level = Some("eventual".to_owned());
        }
        let mixed = check_registers(&operations, Workload::Mixed).pop().unwrap();
        assert_eq!((mixed.name, mixed.finding), ("linearizable", Finding::Holds));

        steps.push(read(300));
        assert!(matches!(finding(steps), Finding::Broken(_)));
    }

    #[test]
    fn an_unknown_write_excuses_no_wrong_mismatch() {
        let before = || vec![unknown_write(3), write(1), write(2)];
        let valid = vec![mismatch(1, Some(2)), mismatch(2, Some(3)), mismatch(1, Some(3))];
        assert_eq!(finding([before(), valid].concat()), Finding::Holds);
        for (case, wrong) in [
            ("the expected value", vec![mismatch(2, Some(2))]),
            ("a stale value", vec![mismatch(2, Some(1))]),
            ("a lost value", vec![mismatch(2, None)]),
            ("two versions of a write", vec![mismatch(2, Some(3)), mismatch(2, Some(4))]),
            ("a future write", vec![read(3), mismatch(2, Some(4)), unknown_write(4)]),
        ] {
            assert!(matches!(finding([before(), wrong].concat()), Finding::Broken(_)), "{case}");
        }
    }

    #[test]
    fn a_history_without_versions_keeps_its_mismatches() {
        let operations = history(vec![unknown_write(1), mismatch(2, None)]);
        assert_eq!(as_reads(&operations).unwrap(), operations);
    }
}
