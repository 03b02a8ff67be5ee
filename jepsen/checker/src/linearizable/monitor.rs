//! Checks that the versions in replies never decrease. This is cheap enough to run with every test.
//!
//! On a linearizable key, an operation's version is at least that of every operation that returned before it
//! was invoked. This catches most stale reads from a deposed leader without looking at the values. It trusts
//! the versions in the replies, so it does not prove linearizability.
//!
//! HAZARD: this holds only if the versions of a key are totally ordered. If log positions restart, as they do
//! after a split, the recorder must prefix them with the epoch or the range.

use std::collections::HashMap;

use crate::history::{Operation, Outcome, Version};
use crate::{CitedOperation, Violation};

/// Finds the first reply whose version is below one that was returned before its operation was invoked. Takes
/// O(n log n), to sort the lines.
pub fn check(operations: &[Operation]) -> Option<Violation> {
    let mut moments: Vec<(usize, &Operation)> = Vec::new();
    for operation in operations.iter().filter(|op| op.outcome == Outcome::Ok) {
        moments.push((operation.invoke_line, operation));
        moments.extend(operation.return_line.map(|line| (line, operation)));
    }
    moments.sort_unstable_by_key(|(line, _)| *line);

    let mut newest: HashMap<&str, (&Version, &Operation)> = HashMap::new();
    for (line, operation) in moments {
        let Some(version) = &operation.extras.version else { continue };
        for micro_op in &operation.micro_ops {
            let key = micro_op.key();
            let known = newest.get(key).copied().filter(|(known, _)| *known > version);
            if line == operation.invoke_line {
                if let Some((newer, source)) = known {
                    return Some(went_down(key, newer, source, version, operation));
                }
            } else if known.is_none() {
                newest.insert(key, (version, operation));
            }
        }
    }
    None
}

fn went_down(
    key: &str,
    newer: &Version,
    source: &Operation,
    version: &Version,
    operation: &Operation,
) -> Violation {
    Violation {
        key: key.to_owned(),
        rule: "the version went down",
        operations: vec![CitedOperation::new(key, source), CitedOperation::new(key, operation)],
        why: format!(
            "line {} was invoked after an operation on the key had returned version {newer}, but it returned \
             version {version}",
            operation.invoke_line
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Extras, MicroOp, Value};

    fn read(invoke_line: usize, return_line: usize, key: &str, version: &[u64]) -> Operation {
        Operation {
            process: invoke_line as u64,
            invoke_line,
            return_line: Some(return_line),
            micro_ops: vec![MicroOp::Read { key: key.to_owned(), value: Value::Absent }],
            outcome: Outcome::Ok,
            extras: Extras { version: Some(Version(version.to_vec())), ..Extras::default() },
        }
    }

    #[test]
    fn a_version_below_one_that_had_returned_is_a_violation() {
        let violation = check(&[read(1, 2, "k", &[4]), read(3, 4, "k", &[3])]).unwrap();
        assert_eq!(
            violation.to_string(),
            "key k: the version went down\n  lines 1-2, process 1: read null\n  lines 3-4, process 3: \
             read null\n  line 3 was invoked after an operation on the key had returned version 4, but it \
             returned version 3"
        );
    }

    #[test]
    fn operations_that_overlap_may_show_versions_in_any_order() {
        assert_eq!(check(&[read(1, 3, "k", &[4]), read(2, 4, "k", &[3])]), None);
    }

    #[test]
    fn a_long_operation_in_between_does_not_hide_the_newest_version() {
        let ops = [read(1, 5, "k", &[2]), read(2, 3, "k", &[4]), read(6, 7, "k", &[3])];
        assert_eq!(check(&ops).unwrap().operations[0].invoke_line, 2);
    }

    #[test]
    fn versions_are_compared_per_key() {
        assert_eq!(check(&[read(1, 2, "a", &[4]), read(3, 4, "b", &[3])]), None);
    }

    #[test]
    fn a_commit_timestamp_compares_by_its_time_first() {
        assert_eq!(check(&[read(1, 2, "k", &[4, 9]), read(3, 4, "k", &[5, 1])]), None);
        assert!(check(&[read(1, 2, "k", &[5, 2]), read(3, 4, "k", &[5, 1])]).is_some());
    }

    #[test]
    fn a_reply_without_a_version_is_ignored() {
        let mut silent = read(3, 4, "k", &[]);
        silent.extras.version = None;
        assert_eq!(check(&[read(1, 2, "k", &[4]), silent, read(5, 6, "k", &[4])]), None);
    }
}
