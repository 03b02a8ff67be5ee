//! Tests the counter and list checkers against a brute-force search, and against correct and faulty stores.

use std::collections::BTreeMap;

use super::definition::*;
use super::*;
use crate::history::{Extras, MicroOp, Outcome, Value};
use crate::rng::Rng;

/// The verdict of the search alone, and the violation that the quick checks found.
fn checked(operations: &[Operation], empty: &Contents) -> (Found, Option<Violation>) {
    let references: Vec<_> = operations.iter().collect();
    match empty {
        Contents::Sum(_) => {
            let counter = Counter::new("k", &references).unwrap();
            (search::verify(&counter, Budget::default()), bounds::verify(&counter))
        }
        Contents::List(_) => {
            let list = List::new("k", &references).unwrap();
            (
                search::verify(&Prefixes::new(&list), Budget::default()),
                list::anomalies::verify(&list),
            )
        }
    }
}

/// Compares the checkers with the reference model on small valid and invalid histories. Each fault must
/// produce at least `least` illegal histories. The runs without a fault must produce at least `least` illegal
/// ones and `least` legal ones.
fn checkers_agree(workload: &Workload, faults: &[Fault], least: usize) {
    let (mut legal, mut quick) = (0, 0);
    let mut illegal: BTreeMap<Option<Fault>, usize> = BTreeMap::new();
    let kinds = faults.iter().copied().map(Some).chain([None]);
    for (at, fault) in kinds.cycle().take(1_500 * (faults.len() + 1)).enumerate() {
        let mut rng = Rng(at as u64);
        let workload = Workload {
            clients: 2 + rng.below(3),
            operations: 2 + rng.below(7),
            fault: fault.map(|fault| (fault, 0, 60, 2)),
            ..workload.clone()
        };
        let (mut operations, faulty) = simulate(rng.next(), &workload);
        let right = some_order_is_legal(&operations, &workload.empty);
        assert!(right || faulty, "{at}: a fault-free run is linearizable\n{operations:#?}");
        for operation in &mut operations {
            // Leave every second line free, so that a corruption can move a return there.
            operation.invoke_line *= 2;
            operation.return_line = operation.return_line.map(|line| line * 2);
        }
        if fault.is_none() {
            (0..rng.below(3)).for_each(|_| corrupt(&mut operations, &mut rng));
        }
        let expected = some_order_is_legal(&operations, &workload.empty);
        if !expected {
            *illegal.entry(fault).or_default() += 1;
        } else if fault.is_none() {
            legal += 1;
        }

        let (found, violation) = checked(&operations, &workload.empty);
        assert_eq!(matches!(found, Found::Order), expected, "{at}: {found:?}\n{operations:#?}");
        if let Some(violation) = violation {
            assert!(!expected, "{at}: {violation}\n{operations:#?}");
            quick += 1;
        }
        let verdict = check_operations(&operations, Budget::default()).verdict;
        // A key that is only read, as absent or as a number, counts as a register.
        let is_kind = operations.iter().flat_map(|op| &op.micro_ops).any(|op| {
            !matches!(op, MicroOp::Read { value: Value::Absent | Value::Integer(_), .. })
        });
        assert!(!is_kind || (verdict == Verdict::Linearizable) == expected, "{at}: {verdict}");
    }
    let enough = illegal.len() == faults.len() + 1 && illegal.values().all(|&count| count >= least);
    assert!(
        enough && legal >= least && quick >= least,
        "{legal} legal, {illegal:?}, {quick} quickly"
    );
}

fn workload(empty: Contents, mix: &'static [&'static str], values: Option<usize>) -> Workload {
    Workload { clients: 8, operations: 0, empty, mix, values, failure_percent: 20, fault: None }
}

fn empty_list() -> Contents {
    Contents::List(Vec::new())
}

#[test]
fn checkers_agree_with_every_permutation_on_counters() {
    use Fault::{Doubled, Lost, OutOfBounds, Phantom, StaleRead};
    let faults = [StaleRead, Lost, Doubled, Phantom, OutOfBounds];
    checkers_agree(&workload(Contents::Sum(0), COUNTER, Some(4)), &faults, 150);
}

#[test]
fn checkers_agree_with_every_permutation_on_lists_of_elements_appended_once() {
    use Fault::{Doubled, Lost, Phantom, Reordered, StaleRead};
    let faults = [StaleRead, Lost, Doubled, Reordered, Phantom];
    checkers_agree(&workload(empty_list(), LIST, None), &faults, 150);
}

#[test]
fn checkers_agree_with_every_permutation_on_lists_of_few_elements() {
    use Fault::{Doubled, Lost, Phantom, Reordered, StaleRead};
    let faults = [StaleRead, Lost, Doubled, Reordered, Phantom];
    checkers_agree(&workload(empty_list(), LIST, Some(3)), &faults, 150);
}

#[test]
fn a_long_run_of_a_real_counter_or_list_is_linearizable() {
    for seed in 0..4 {
        for (empty, mix, values, failure_percent) in [
            (Contents::Sum(0), COUNTER, Some(4), 0),
            (Contents::Sum(0), ADDITIONS, Some(9), 1),
            (Contents::Sum(0), ADDITIONS, None, 2),
            (empty_list(), LIST, None, 2),
            (empty_list(), LIST, Some(5), 0),
        ] {
            let workload =
                Workload { operations: 1_500, failure_percent, ..workload(empty, mix, values) };
            let (operations, _) = simulate(seed, &workload);
            let verdict = check_operations(&operations, Budget::default()).verdict;
            assert_eq!(verdict, Verdict::Linearizable, "{seed}: {mix:?}");
        }
    }
}

#[test]
fn one_fault_in_a_long_run_is_a_violation() {
    use Fault::{Doubled, Lost, Phantom, Reordered, StaleRead};
    for fault in [StaleRead, Lost, Doubled, Reordered, Phantom] {
        for seed in 0..20 {
            // These sums and lists only grow, so no state recurs.
            for (empty, mix) in [(Contents::Sum(0), ADDITIONS), (empty_list(), APPENDS)] {
                if fault == Reordered && empty != empty_list() {
                    continue;
                }
                let workload = Workload {
                    operations: 300,
                    failure_percent: 0,
                    fault: Some((fault, 150, 100, 1)),
                    ..workload(empty, mix, None)
                };
                let (operations, faulty) = simulate(seed, &workload);
                let verdict = check_operations(&operations, Budget::default()).verdict;
                assert!(
                    faulty && matches!(verdict, Verdict::Violation(_)),
                    "{fault:?}, {seed}: {verdict}"
                );
            }
        }
    }
}

/// An operation on key `k`. It is indeterminate if it has no return.
fn operation(call: usize, ret: Option<usize>, micro_ops: &[MicroOp]) -> Operation {
    Operation {
        process: call as u64,
        invoke_line: call,
        return_line: ret,
        micro_ops: micro_ops.to_vec(),
        outcome: if ret.is_some() { Outcome::Ok } else { Outcome::Info },
        extras: Extras::default(),
    }
}

fn add(amount: i64) -> MicroOp {
    MicroOp::Add { key: "k".to_owned(), amount }
}

fn append(value: i64) -> MicroOp {
    MicroOp::Append { key: "k".to_owned(), value }
}

fn read(value: Value) -> MicroOp {
    MicroOp::Read { key: "k".to_owned(), value }
}

fn sum(sum: i64) -> MicroOp {
    read(Value::Integer(sum))
}

fn list(list: &[i64]) -> MicroOp {
    read(Value::List(list.to_vec()))
}

fn is_legal(operations: &[Operation]) -> bool {
    match check_operations(operations, Budget::default()).verdict {
        Verdict::Linearizable => true,
        Verdict::Violation(_) => false,
        unknown => panic!("{unknown}"),
    }
}

#[test]
fn the_micro_operations_of_one_operation_are_atomic() {
    let both = |one: &[MicroOp], other: &[MicroOp]| {
        is_legal(&[operation(1, Some(3), one), operation(2, Some(4), other)])
    };
    assert!(both(&[add(1), sum(1)], &[add(1), sum(2)]));
    assert!(both(&[add(1), sum(2)], &[add(1), sum(1)]));
    assert!(!both(&[add(1), sum(1)], &[add(1), sum(1)]), "an addition was lost");
    assert!(!both(&[add(1), sum(2)], &[add(1), sum(2)]), "neither was first");
    assert!(both(&[add(1), add(-1), sum(0)], &[sum(0)]));
    assert!(!both(&[add(1), add(-1), sum(0)], &[sum(1)]), "half of it was seen");
    assert!(!both(&[sum(0), sum(1)], &[add(1)]), "two sums in one operation");

    assert!(both(&[append(1), list(&[1])], &[append(2), list(&[1, 2])]));
    assert!(!both(&[append(1), list(&[1])], &[append(2), list(&[2])]), "an append was lost");
    assert!(!both(&[append(1), append(2)], &[list(&[1])]), "half of it was seen");
    assert!(!both(&[append(1), append(2)], &[append(3), list(&[1, 3, 2])]));
    assert!(!both(&[append(1), list(&[2])], &[append(2)]), "its own append is missing");
    assert!(!both(&[list(&[]), list(&[1])], &[append(1)]), "two lists in one operation");
}

#[test]
fn a_bounded_addition_mismatches_exactly_when_it_exceeds_its_bounds() {
    let bounded = |amount| MicroOp::BoundedAdd { key: "k".to_owned(), amount, low: 0, high: 5 };
    let tried = |held: i64, amount: i64, outcome| {
        let before = operation(1, Some(2), &[add(held)]);
        let mut tried = operation(3, Some(4), &[bounded(amount)]);
        tried.outcome = outcome;
        let left = if outcome == Outcome::Ok { held + amount } else { held };
        is_legal(&[before, tried, operation(5, Some(6), &[sum(left)])])
    };
    for (held, amount) in [(3, 2), (3, -3), (5, 0), (7, -3)] {
        assert!(tried(held, amount, Outcome::Ok) && !tried(held, amount, Outcome::Mismatch));
    }
    for (held, amount) in [(3, 3), (3, -4), (9, -2), (-3, 1)] {
        assert!(!tried(held, amount, Outcome::Ok) && tried(held, amount, Outcome::Mismatch));
    }
    assert!(tried(3, 2, Outcome::Fail) && tried(3, 3, Outcome::Fail), "it may fail for any reason");
}

#[test]
fn an_absent_counter_is_0_and_an_absent_list_is_empty() {
    let absent = operation(1, Some(2), &[read(Value::Absent)]);
    assert!(is_legal(&[absent.clone(), operation(3, Some(4), &[add(1)])]));
    assert!(is_legal(&[absent.clone(), operation(3, Some(4), &[append(1)])]));
    assert!(!is_legal(&[
        operation(0, Some(1), &[add(1)]),
        operation(2, Some(3), &absent.micro_ops)
    ]));
    assert!(!is_legal(&[
        operation(0, Some(1), &[append(1)]),
        operation(2, Some(3), &absent.micro_ops)
    ]));
}

/// Builds `count` concurrent operations, and one more concurrent operation that consists of `more`.
fn concurrent(
    count: usize,
    certain: bool,
    one: impl Fn(usize) -> MicroOp,
    more: &[MicroOp],
) -> Vec<Operation> {
    let end = |at| certain.then_some(count + 2 + at);
    let mut operations: Vec<_> = (1..=count).map(|at| operation(at, end(at), &[one(at)])).collect();
    operations.push(operation(count + 1, Some(count + 2), more));
    operations
}

#[test]
fn equivalent_orders_are_tried_once() {
    let budget = Budget { configurations: 1 << 12 };
    let verdict = |operations: &[Operation]| check_operations(operations, budget).verdict;
    // Ten additions have 3,628,800 orders, and 1,024 subsets.
    let odd = verdict(&concurrent(10, true, |_| add(2), &[sum(7)]));
    assert!(matches!(odd, Verdict::Violation(_)), "{odd}");
    // Sixty indeterminate additions have 2^60 subsets, but the additions are interchangeable.
    let odd = verdict(&concurrent(60, false, |_| add(2), &[sum(7)]));
    assert!(matches!(odd, Verdict::Violation(_)), "{odd}");
    let even = verdict(&concurrent(60, false, |_| add(2), &[sum(8)]));
    assert_eq!(even, Verdict::Linearizable);
    // All orders of the appends that give a list that no read returns are one state.
    let mut appends = concurrent(10, true, |at| append(at as i64), &[list(&[])]);
    appends
        .extend([operation(90, Some(91), &[append(11)]), operation(92, Some(93), &[append(12)])]);
    let order = |end: &[i64]| {
        operation(94, Some(95), &[list(&[&[7, 1, 2, 3, 4, 5, 6, 8, 9, 10], end].concat())])
    };
    let right = verdict(&[appends.as_slice(), &[order(&[11, 12])]].concat());
    assert_eq!(right, Verdict::Linearizable);
    let wrong = verdict(&[appends.as_slice(), &[order(&[12, 11])]].concat());
    assert!(matches!(wrong, Verdict::Violation(_)), "{wrong}");
}

#[test]
fn too_many_indeterminate_additions_give_the_verdict_unknown() {
    let operations = concurrent(40, false, |at| add(1 << at), &[sum(7)]);
    let report = check_operations(&operations, Budget { configurations: 10_000 });
    assert_eq!(
        report.verdict,
        Verdict::Unknown { key: "k".to_owned(), doubt: UnknownReason::OutOfBudget }
    );
}

#[test]
fn a_key_with_several_types_is_unknown_at_the_first_conflicting_operation() {
    let key = || "k".to_owned();
    let write = MicroOp::Write { key: key(), value: 1 };
    let remove = MicroOp::Remove { key: key(), element: 1 };
    let elsewhere = MicroOp::Add { key: "l".to_owned(), amount: 1 };
    let doubts = |micro_ops: &[&[MicroOp]]| {
        let at = |(at, ops): (usize, &&[MicroOp])| operation(2 * at + 1, Some(2 * at + 2), ops);
        let operations: Vec<_> = micro_ops.iter().enumerate().map(at).collect();
        match check_operations(&operations, Budget::default()).verdict {
            Verdict::Unknown { doubt: UnknownReason::UnsupportedType { line, text }, .. } => {
                Some((line, text))
            }
            _ => None,
        }
    };
    let rejected = |line, text: &str| Some((line, text.to_owned()));
    assert_eq!(
        doubts(&[&[sum(0)], &[add(1)], std::slice::from_ref(&write)]),
        rejected(5, "write 1")
    );
    assert_eq!(doubts(&[&[list(&[])], &[append(1)], &[add(1)]]), rejected(5, "add 1"));
    assert_eq!(doubts(&[&[add(1)], &[list(&[1])]]), rejected(3, "read [1]"), "a set");
    assert_eq!(doubts(&[&[add(1)], &[remove]]), rejected(3, "remove 1"), "a set");
    assert_eq!(doubts(&[&[write, sum(1)]]), rejected(1, "write 1, read 1"));
    assert_eq!(doubts(&[&[add(1), elsewhere]]), rejected(1, "k: add 1, l: add 1"));
    assert_eq!(doubts(&[&[sum(0)], &[add(1)], &[sum(0)]]), None);
}
