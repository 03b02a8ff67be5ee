//! Checks a history.
//!
//! For strict and sequential operations on registers:
//! - All writes together with the strict reads are linearizable.
//! - All operations are sequentially consistent: there is one order over all keys that respects every
//!   session. The versions determine it.
//!
//! A delete with an unknown outcome has no version that identifies it. If such deletes make the second check
//! undecidable, the check skips their keys.
//!
//! For all four levels on the same registers:
//! - The history is causally convergent, and sessions keep their guarantees.
//! - Strict operations are linearizable. A local write takes effect at any time between its request and the
//!   first strict reply that observes it. (Checking that strict and sequential replies share one order
//!   requires the log position of each local write. The simulation has those positions, and does that check.)
//! - In the end all replicas are equal, and every acknowledged write is present or was overwritten.
//!
//! Counters count every acknowledged add exactly once. In sets, no element is lost, reappears, or appears
//! without an add; map fields, flags and siblings are checked as elements too. All replicas are equal.

mod features;
mod mismatches;

use std::collections::BTreeSet;
use std::fmt;

use anyhow::{Result, ensure};
use latitude_checker::History;
use latitude_checker::history::{Body, MicroOp, Operation, Outcome, Value};
use latitude_checker::linearizable::{self, Budget, monitor};
use latitude_checker::sequential::{self, Method, Report};
use latitude_checker::{causal, convergence, counter, durability, mixed, promise, sessions, set};
use latitude_client::Level;

use crate::bank;
use crate::load::Workload;
use crate::nemesis::Fault;
pub(crate) use features::is_exercised;

/// The level assumed for an operation that records none.
const DEFAULT_LEVEL: latitude_checker::Level = latitude_checker::Level::Strict;

/// The minimum number of local writes that strict and sequential replies must observe.
const FOLDS_MIN: usize = 100;

/// One check of a history.
#[derive(Clone, Debug)]
pub struct Check {
    /// The checked property, in one or two words.
    pub name: &'static str,
    /// The result.
    pub finding: Finding,
}

/// The result of a check.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Finding {
    /// The history satisfies the property.
    Holds,
    /// The history violates the property, as described.
    Broken(String),
    /// The checker could not decide, for this reason.
    Unknown(String),
}

impl Finding {
    fn unless(is_ok: bool, is_unknown: bool, text: impl fmt::Display) -> Self {
        match (is_ok, is_unknown) {
            (true, _) => Self::Holds,
            (_, true) => Self::Unknown(text.to_string()),
            _ => Self::Broken(text.to_string()),
        }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Holds => f.write_str("holds"),
            Self::Broken(why) => write!(f, "broken: {why}"),
            Self::Unknown(why) => write!(f, "unknown: {why}"),
        }
    }
}

/// Returns the worst finding: `Broken` outranks `Unknown`, which outranks `Holds`.
pub fn worst<'a>(checks: impl IntoIterator<Item = &'a Check>) -> &'a Finding {
    let rank = |finding: &Finding| match finding {
        Finding::Holds => 0,
        Finding::Unknown(_) => 1,
        Finding::Broken(_) => 2,
    };
    let findings = checks.into_iter().map(|check| &check.finding);
    findings.max_by_key(|finding| rank(finding)).unwrap_or(&Finding::Holds)
}

/// Checks a history of a workload.
pub fn judge(history: &History, workload: Workload) -> Vec<Check> {
    let operations = with_faults(history);
    let mut checks = match workload {
        Workload::Register | Workload::Append | Workload::LongFork => {
            return check_log_operations(operations);
        }
        Workload::Bank => {
            return [vec![total(&operations)], check_log_operations(operations)].concat();
        }
        Workload::Expiry
        | Workload::Locks
        | Workload::Watch
        | Workload::Transfers
        | Workload::TxnAppend
        | Workload::TxnBank
        | Workload::Causes
        | Workload::Removes => {
            return features::judge(history, workload);
        }
        Workload::Deletes | Workload::Durability => vec![
            to_check("sessions", sessions::check_operations(&operations, DEFAULT_LEVEL)),
            to_check("durability", durability::check_operations(&operations, DEFAULT_LEVEL)),
        ],
        Workload::Mixed | Workload::Causal => check_registers(&operations, workload),
        Workload::Counter | Workload::Bounded => {
            vec![to_check("counters", counter::check_operations(&operations, DEFAULT_LEVEL))]
        }
        Workload::Set | Workload::Map | Workload::Flag | Workload::Siblings => {
            vec![to_check("elements", set::check_operations(&operations, DEFAULT_LEVEL))]
        }
    };
    checks.push(to_check("convergence", convergence::check_operations(&operations)));
    checks
}

/// Checks that the balances in every read of a bank add up to the total.
fn total(operations: &[Operation]) -> Check {
    let wrong = operations.iter().find_map(|operation| {
        let MicroOp::Read { key, value: Value::Integer(value) } = &operation.micro_ops[0] else {
            return None;
        };
        let (line, total) = (operation.return_line?, bank::total(*value));
        (total != bank::TOTAL)
            .then(|| format!("line {line}: the bank {key} holds {total}, not {}", bank::TOTAL))
    });
    Check { name: "total", finding: wrong.map_or(Finding::Holds, Finding::Broken) }
}

/// Checks a history of log operations only.
fn check_log_operations(operations: Vec<Operation>) -> Vec<Check> {
    let strict = mismatches::as_reads(&operations).map_or_else(wrong_mismatch, |mut operations| {
        operations.retain(|op| !is_sequential_read(op));
        linearizable(&operations)
    });
    let finding = match check_total_order(operations.into_iter().map(as_register).collect()) {
        Ok(Report {
            verdict: sequential::Verdict::Sequential,
            method: Some(Method::Versions),
            ..
        }) => Finding::Holds,
        Ok(report) => {
            let is_broken = matches!(report.verdict, sequential::Verdict::Violation(_));
            Finding::unless(false, !is_broken, format!("{report}\n{}", report.counts))
        }
        Err(error) => Finding::Unknown(format!("{error:#}")),
    };
    vec![strict, Check { name: "sequential", finding }]
}

/// Replaces a list by its last element, which uniquely identifies the state of the list.
fn as_register(mut operation: Operation) -> Operation {
    for micro_op in &mut operation.micro_ops {
        match micro_op {
            MicroOp::Append { key, value } => {
                *micro_op = MicroOp::Write { key: std::mem::take(key), value: *value };
            }
            MicroOp::Read { value, .. } => {
                if let Value::List(list) = value {
                    *value = list.last().map_or(Value::Absent, |last| Value::Integer(*last));
                }
            }
            _ => {}
        }
    }
    operation
}

/// Checks operations that must be linearizable.
fn linearizable(strict: &[Operation]) -> Check {
    let report = linearizable::check_operations(strict, Budget::default());
    let finding = match (&report.verdict, monitor::check(strict)) {
        (linearizable::Verdict::Linearizable, None) => Finding::Holds,
        (_, Some(violation)) => Finding::Broken(violation.to_string()),
        (verdict, None) => {
            let is_broken = matches!(verdict, linearizable::Verdict::Violation(_));
            Finding::unless(false, !is_broken, format!("{verdict}\n{}", report.counts))
        }
    };
    Check { name: "linearizable", finding }
}

/// The operations of a history, marked with the exceptions that its faults allow.
///
/// The harness does not know when a node looks unreachable to another one, so a fault excuses its whole run.
fn with_faults(history: &History) -> Vec<Operation> {
    let events = history.events().iter().filter(|of| matches!(of.body, Body::Nemesis { .. }));
    let names: BTreeSet<&String> = events.map(|event| &event.f).collect();
    let harmless = [Fault::Lag, Fault::Leaders, Fault::Move, Fault::LostReplies].map(Fault::name);
    let has_outage = names.iter().any(|name| !harmless.contains(name));
    let has_upgrade = names.contains(&Fault::Upgrade.name());
    let mut operations = history.operations();
    for Operation { extras, .. } in &mut operations {
        extras.in_outage |= has_outage;
        extras.in_upgrade |= has_upgrade;
    }
    operations
}

fn wrong_mismatch(error: anyhow::Error) -> Check {
    Check { name: "linearizable", finding: Finding::Broken(format!("{error:#}")) }
}

/// Checks local-level operations on registers, together with any log operations on the same keys.
fn check_registers(operations: &[Operation], workload: Workload) -> Vec<Check> {
    let report = causal::check_operations(operations, causal::Budget::default());
    let is_ok = report.verdict == causal::Verdict::Causal;
    let is_unknown = matches!(report.verdict, causal::Verdict::Unknown(_));
    let text = format!("{}\n{}", report.verdict, report.counts);
    let mut checks = vec![
        Check { name: "causal", finding: Finding::unless(is_ok, is_unknown, text) },
        to_check("sessions", sessions::check_operations(operations, DEFAULT_LEVEL)),
        to_check("durability", durability::check_operations(operations, DEFAULT_LEVEL)),
    ];
    if workload == Workload::Mixed {
        checks.push(
            mismatches::as_reads(operations).map_or_else(wrong_mismatch, check_strict_projection),
        );
    }
    checks
}

/// Checks the strict operations of a mixed history, with the local writes that they observed.
fn check_strict_projection(operations: Vec<Operation>) -> Check {
    let folds = mixed::infer_folds(&operations);
    let mut strict = linearizable(&mixed::strict(&operations, &folds));
    if folds.len() < FOLDS_MIN && strict.finding == Finding::Holds {
        let why = format!(
            "too few operations: strict replies observed {} local writes, but the check needs {FOLDS_MIN}. Run longer",
            folds.len()
        );
        strict.finding = Finding::Unknown(why);
    }
    strict
}

fn to_check(name: &'static str, report: promise::Report) -> Check {
    let promise::Report { verdict, counts } = report;
    let is_unknown = matches!(verdict, promise::Verdict::Unknown(_));
    let text = format!("{verdict}\n{counts}");
    Check { name, finding: Finding::unless(verdict == promise::Verdict::Kept, is_unknown, text) }
}

fn is_sequential_read(operation: &Operation) -> bool {
    let reads = operation.micro_ops.iter().all(|op| matches!(op, MicroOp::Read { .. }));
    reads && operation.extras.level.as_deref() == Some(Level::Sequential.name())
}

/// Checks whether all operations fit into one total order.
fn check_total_order(mut operations: Vec<Operation>) -> Result<Report> {
    // Do not search if the versions cannot decide: with this many operations a search would not finish.
    let budget = Budget { configurations: 1 };
    let report = sequential::check_operations(&operations, budget);
    let undecided = sequential::Verdict::Unknown(sequential::UnknownReason::OutOfBudget);
    if report.verdict != undecided {
        return Ok(report);
    }
    let left_out: BTreeSet<String> = operations
        .iter()
        .filter(|op| op.outcome.is_unknown())
        .flat_map(|op| &op.micro_ops)
        .filter(|op| matches!(op, MicroOp::Delete { .. }))
        .map(|op| op.key().to_owned())
        .collect();
    let keys: BTreeSet<&str> = operations.iter().map(|op| op.micro_ops[0].key()).collect();
    let (keys, left) = (keys.len(), keys.len() - left_out.len());
    ensure!(left * 2 >= keys, "deletes with unknown outcome leave only {left} keys to check");
    for operation in &mut operations {
        if left_out.contains(operation.micro_ops[0].key()) {
            // The operation keeps its place in its session, but no longer affects its key.
            operation.outcome = Outcome::Fail;
        }
    }
    Ok(sequential::check_operations(&operations, budget))
}

#[cfg(test)]
mod tests {
    use latitude_checker::Recorder;
    use latitude_checker::history::{Extras, Version};

    use super::*;

    fn read(key: &str, value: Value) -> MicroOp {
        MicroOp::Read { key: key.to_owned(), value }
    }

    /// Records a successful operation that overlaps no other.
    fn ok(recorder: &Recorder<std::io::Sink>, process: u64, op: MicroOp, version: Option<u64>) {
        let request = match &op {
            MicroOp::Read { key, .. } => read(key, Value::Absent),
            other => other.clone(),
        };
        recorder.invoke(process, 0, vec![request], Extras::default()).unwrap();
        let extras = Extras { version: version.map(Version::from), ..Extras::default() };
        recorder.ok(process, 0, vec![op], extras).unwrap();
    }

    /// Records a write, a delete with an unknown outcome, and a reader that sees the value and then finds the
    /// key absent.
    fn deleted_and_back() -> Recorder<std::io::Sink> {
        let recorder = Recorder::new(std::io::sink());
        let key = || "k".to_owned();
        ok(&recorder, 0, MicroOp::Write { key: key(), value: 1 }, Some(1));
        ok(&recorder, 1, read("k", Value::Integer(1)), Some(1));
        let delete = vec![MicroOp::Delete { key: key() }];
        recorder.invoke(0, 0, delete, Extras::default()).unwrap();
        recorder.info(0, 0, Extras::default()).unwrap();
        ok(&recorder, 1, read("k", Value::Absent), None);
        recorder
    }

    fn verdict(recorder: &Recorder<std::io::Sink>) -> sequential::Verdict {
        check_total_order(recorder.history().operations()).unwrap().verdict
    }

    fn broken(recorder: &Recorder<std::io::Sink>, workload: Workload) -> Vec<&'static str> {
        let checks = judge(&recorder.history(), workload).into_iter();
        checks.filter(|of| matches!(of.finding, Finding::Broken(_))).map(|of| of.name).collect()
    }

    #[test]
    fn a_strict_read_may_miss_a_cause_only_if_a_fault_can_cut_a_node_off() {
        let recorder = Recorder::new(std::io::sink());
        for key in ["post", "comment"] {
            let write = vec![MicroOp::Write { key: key.to_owned(), value: 1 }];
            let causal = Extras { level: Some("causal".to_owned()), ..Extras::default() };
            recorder.invoke(0, 0, write.clone(), causal).unwrap();
            recorder.ok(0, 0, write, Extras::default()).unwrap();
        }
        ok(&recorder, 1, read("comment", Value::Integer(1)), None);
        ok(&recorder, 1, read("post", Value::Absent), None);
        for (fault, is_broken) in [(Fault::Lag, true), (Fault::Kill, false)] {
            recorder.nemesis(0, &fault.name(), serde_json::Value::Null).unwrap();
            assert_eq!(broken(&recorder, Workload::Durability).contains(&"sessions"), is_broken);
        }
    }

    #[test]
    fn money_that_is_spent_twice_or_vanishes_is_found() {
        let recorder = Recorder::new(std::io::sink());
        let swap = |from, to| MicroOp::CompareAndSet { key: "k".to_owned(), from, to };
        ok(&recorder, 0, swap(None, 1_000_099), Some(1));
        ok(&recorder, 0, swap(Some(1_000_099), 2_009_900), Some(2));
        ok(&recorder, 0, read("k", Value::Integer(2_009_900)), Some(2));
        assert!(broken(&recorder, Workload::Bank).is_empty());
        ok(&recorder, 1, swap(Some(1_000_099), 3_990_000), Some(3));
        assert_eq!(broken(&recorder, Workload::Bank), ["linearizable", "sequential"]);
        ok(&recorder, 1, read("k", Value::Integer(3_980_000)), Some(3));
        assert!(broken(&recorder, Workload::Bank).contains(&"total"));
    }

    #[test]
    fn readers_that_see_two_writes_in_opposite_orders_are_found() {
        let recorder = Recorder::new(std::io::sink());
        for (at, key, other) in [(1, "x", "y"), (2, "y", "x")] {
            assert!(broken(&recorder, Workload::LongFork).is_empty());
            ok(&recorder, at, MicroOp::Write { key: key.to_owned(), value: 1 }, Some(at));
            ok(&recorder, 10 + at, read(key, Value::Integer(1)), Some(at));
            ok(&recorder, 10 + at, read(other, Value::Absent), None);
        }
        assert!(broken(&recorder, Workload::LongFork).contains(&"sequential"));
    }

    #[test]
    fn a_lost_write_and_a_deleted_value_that_returns_are_found() {
        for workload in [Workload::Durability, Workload::Deletes] {
            for last in [Value::Absent, Value::Integer(1)] {
                let recorder = Recorder::new(std::io::sink());
                ok(&recorder, 0, MicroOp::Write { key: "k".to_owned(), value: 1 }, Some(1));
                if workload == Workload::Deletes {
                    ok(&recorder, 0, MicroOp::Delete { key: "k".to_owned() }, Some(2));
                }
                let is_wrong = (workload == Workload::Deletes) != (last == Value::Absent);
                let extras = Extras { is_final: true, ..Extras::default() };
                recorder.invoke(1, 0, vec![read("k", Value::Absent)], extras).unwrap();
                recorder.ok(1, 0, vec![read("k", last)], Extras::default()).unwrap();
                assert_eq!(broken(&recorder, workload).contains(&"durability"), is_wrong);
            }
        }
    }

    #[test]
    fn a_sequential_read_of_a_list_may_be_stale_but_never_goes_back() {
        let recorder = Recorder::new(std::io::sink());
        let list = |elements: &[i64]| read("k", Value::List(elements.to_vec()));
        for (value, version) in [(1, 1), (2, 2)] {
            ok(&recorder, 0, MicroOp::Append { key: "k".to_owned(), value }, Some(version));
        }
        ok(&recorder, 1, list(&[1]), Some(1));
        ok(&recorder, 1, list(&[1, 2]), Some(2));
        let checks = |recorder: &Recorder<_>| judge(&recorder.history(), Workload::Append);
        assert_eq!(checks(&recorder)[1].finding, Finding::Holds);
        ok(&recorder, 1, list(&[1]), Some(1));
        assert!(matches!(checks(&recorder)[1].finding, Finding::Broken(_)));
    }

    #[test]
    fn only_keys_with_an_unknown_delete_are_skipped() {
        let recorder = deleted_and_back();
        assert_eq!(verdict(&recorder), sequential::Verdict::Sequential);
        // On another key, a reader goes back in time: it sees the second value, then the first.
        for (value, version) in [(2, 2), (3, 3)] {
            ok(&recorder, 5, MicroOp::Write { key: "l".to_owned(), value }, Some(version));
        }
        for (value, version) in [(3, 3), (2, 2)] {
            ok(&recorder, 6, read("l", Value::Integer(value)), Some(version));
        }
        assert!(matches!(verdict(&recorder), sequential::Verdict::Violation(_)));
    }
}
