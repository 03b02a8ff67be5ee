use super::*;
use crate::history::Extras;
use crate::promise::Verdict;
use crate::rng::Rng;
use crate::test_history::run;

/// The parameters of a simulated run.
#[derive(Clone, Copy)]
struct Workload {
    operations: usize,
    keys: usize,
    clients: usize,
    /// The number of distinct elements. With `None`, each element is added once.
    elements: Option<usize>,
    /// The percentage of reads with an extra or a missing element.
    wrong_percent: usize,
}

/// Simulates unreplicated sets. Each read is correct, or has an extra or a missing element.
fn history(seed: u64, workload: Workload) -> Vec<Operation> {
    let mut rng = Rng(seed);
    let mut operations: Vec<Operation> = Vec::new();
    let mut processes: Vec<u64> = (0..workload.clients as u64).collect();
    let mut open: Vec<Option<usize>> = vec![None; workload.clients];
    let mut sets: BTreeMap<String, BTreeSet<i64>> = BTreeMap::new();
    let (mut line, mut process, mut fresh) = (0, workload.clients as u64, 0);
    let levels = ["strict", "sequential", "causal", "eventual"];
    while operations.len() < workload.operations || open.iter().any(Option::is_some) {
        let client = rng.below(workload.clients);
        if let Some(at) = open[client].take() {
            line += 1;
            let operation = &mut operations[at];
            let outcome = rng.below(12);
            let set = sets.entry(operation.micro_ops[0].key().to_owned()).or_default();
            if outcome > 1 || (outcome == 0 && rng.percent(50)) {
                match &mut operation.micro_ops[0] {
                    MicroOp::Add { amount, .. } => drop(set.insert(*amount)),
                    MicroOp::Remove { element, .. } => drop(set.remove(element)),
                    MicroOp::Delete { .. } => set.clear(),
                    MicroOp::Read { value, .. } => {
                        let mut list: Vec<i64> = set.iter().copied().collect();
                        if rng.percent(workload.wrong_percent) {
                            match rng.below(3) {
                                0 => list.push(rng.below(6) as i64),
                                1 => drop(list.pop()),
                                _ => list.clear(),
                            }
                        }
                        *value = if list.is_empty() { Value::Absent } else { Value::List(list) };
                    }
                    _ => {}
                }
            }
            (operation.outcome, operation.return_line) = match outcome {
                0 => (Outcome::Info, None),
                1 => (Outcome::Fail, Some(line)),
                _ => (Outcome::Ok, Some(line)),
            };
            if outcome == 0 {
                processes[client] = process;
                process += 1;
            }
        } else if operations.len() < workload.operations {
            line += 1;
            let key = format!("s{}", rng.below(workload.keys));
            fresh += 1;
            let element = match workload.elements {
                Some(count) => rng.below(count) as i64,
                None => fresh,
            };
            let there = sets.get(&key).and_then(|set| set.iter().nth(rng.below(set.len() + 1)));
            let micro_op = match rng.below(13) {
                0..=5 => MicroOp::Read { key, value: Value::Absent },
                6..=9 => MicroOp::Add { key, amount: element },
                10 => MicroOp::Delete { key },
                _ => MicroOp::Remove { element: there.copied().unwrap_or(element), key },
            };
            let token = rng.percent(10).then(|| processes[rng.below(workload.clients)]);
            let is_final = matches!(micro_op, MicroOp::Read { .. }) && rng.percent(20);
            let level = Some(levels[rng.below(4)].to_owned());
            open[client] = Some(operations.len());
            operations.push(Operation {
                process: processes[client],
                invoke_line: line,
                return_line: None,
                micro_ops: vec![micro_op],
                outcome: Outcome::Pending,
                extras: Extras { level, token_from: token, is_final, ..Extras::default() },
            });
        }
    }
    operations
}

/// The reference checker. For each element of each read, some choice of visible operations, and of the
/// additions that the removals observed, must explain the result.
fn every_read_has_a_choice(operations: &[Operation]) -> bool {
    let visibility = Visibility::new(operations, Level::Strict).unwrap();
    let mut clocks = Vec::new();
    visibility.order.walk(|_, own| clocks.push(own.clone()));
    let happened =
        |at: usize| operations[at].outcome == Outcome::Ok || operations[at].outcome.is_unknown();
    (0..operations.len()).all(|read| {
        let MicroOp::Read { key, value } = &operations[read].micro_ops[0] else { return true };
        if operations[read].outcome != Outcome::Ok {
            return true;
        }
        let list: &[i64] = if let Value::List(list) = value { list } else { &[] };
        if (1..list.len()).any(|at| list[..at].contains(&list[at])) {
            return false;
        }
        (0..60).all(|element: i64| {
            let of_key = (0..operations.len()).filter(|&at| operations[at].micro_ops[0].key() == key);
            let adds = |at: &usize| {
                matches!(operations[*at].micro_ops[0], MicroOp::Add { amount, .. } if amount == element)
            };
            let removes = |at: &usize| {
                match &operations[*at].micro_ops[0] {
                    MicroOp::Remove { element: removed, .. } => *removed == element,
                    MicroOp::Delete { .. } => true,
                    _ => false,
                }
            };
            let all: Vec<usize> = of_key.clone().filter(adds).filter(|&at| happened(at)).collect();
            let shown: Vec<usize> = of_key
                .filter(|at| (adds(at) || removes(at)) && visibility.may_see(read, *at))
                .collect();
            let observed = |removal: usize, addition: usize| {
                let (r, a) = (&operations[removal], &operations[addition]);
                let before = a.return_line.is_some_and(|line| line < r.invoke_line);
                let mine = visibility.order.places[addition].is_some_and(|at| clocks[removal].holds(at));
                let log = visibility.levels[removal].is_log() && visibility.levels[addition].is_log();
                let by = visibility.levels[removal];
                let saw = by != Level::Eventual && all.len() == 1;
                let seen = |at: usize| {
                    let reads = &operations[at].micro_ops[0];
                    operations[at].outcome == Outcome::Ok
                        && visibility.levels[at] != Level::Eventual
                        && reads.key() == key
                        && visibility.order.places[at].is_some_and(|at| clocks[removal].holds(at))
                        && matches!(reads, MicroOp::Read { value: Value::List(list), .. } if list.contains(&element))
                };
                (a.outcome == Outcome::Ok && (mine || (log && before)))
                    || (saw && (0..operations.len()).any(seen))
            };
            // Each operation is visible or not. The removals observed either as much or as little as
            // possible.
            (0..1u32 << shown.len()).any(|choice| {
                let chosen: Vec<usize> =
                    (0..shown.len()).filter(|bit| choice >> bit & 1 == 1).map(|bit| shown[bit]).collect();
                let missing = |at: &&usize| {
                    visibility.must_see(read, &clocks[read], **at).is_some() && !chosen.contains(at)
                };
                if shown.iter().any(|at| missing(&at)) {
                    return false;
                }
                [true, false].into_iter().any(|much| {
                    let live = chosen.iter().filter(|at| adds(at)).any(|&addition| {
                        !chosen.iter().filter(|at| removes(at)).any(|&removal| {
                            let line = operations[removal].return_line;
                            let early = line.is_some_and(|line| line < operations[addition].invoke_line);
                            if much { !early } else { observed(removal, addition) }
                        })
                    });
                    live == list.contains(&element)
                })
            })
        })
    })
}

#[test]
fn the_checker_agrees_with_a_brute_force_search() {
    for elements in [None, Some(3)] {
        let (mut kept, mut broken) = (0, 0);
        for seed in 0..2_500 {
            let wrong_percent = if seed % 2 == 0 { 0 } else { 40 };
            let workload =
                Workload { operations: 10, keys: 2, clients: 3, elements, wrong_percent };
            let operations = history(seed, workload);
            let verdict = check_operations(&operations, Level::Strict).verdict;
            let expected = every_read_has_a_choice(&operations);
            assert!(expected || wrong_percent > 0, "{seed}: {verdict}\n{operations:#?}");
            assert_eq!(verdict == Verdict::Kept, expected, "{seed}: {verdict}\n{operations:#?}");
            assert_eq!(matches!(verdict, Verdict::Violation(_)), !expected);
            *(if expected { &mut kept } else { &mut broken }) += 1;
        }
        assert!(kept > 700 && broken > 200, "{elements:?}: {kept} {broken}");
    }
}

fn add(element: i64) -> MicroOp {
    MicroOp::Add { key: "s".to_owned(), amount: element }
}

fn remove(element: i64) -> MicroOp {
    MicroOp::Remove { key: "s".to_owned(), element }
}

fn read(list: &[i64]) -> MicroOp {
    MicroOp::Read { key: "s".to_owned(), value: Value::List(list.to_vec()) }
}

/// The violated rule, if any.
fn rule(operations: &[Operation]) -> Option<&'static str> {
    match check_operations(operations, Level::Strict).verdict {
        Verdict::Kept => None,
        Verdict::Violation(violation) => Some(violation.rule),
        Verdict::Unknown(doubt) => panic!("{doubt}"),
    }
}

#[test]
fn an_addition_wins_over_a_removal_that_did_not_observe_it() {
    let end = |middle: &[(u64, &'static str, MicroOp)], list: &[i64]| {
        let mut steps = vec![(0, "causal", add(7))];
        steps.extend_from_slice(middle);
        steps.push((9, "eventual", read(list)));
        rule(&run(&steps))
    };
    assert_eq!(end(&[], &[]), Some("an added element is missing"));
    assert_eq!(end(&[], &[7]), None);
    // It is unknown whether the removal observed the addition.
    let blind = [(1, "causal", remove(7))];
    assert_eq!(end(&blind, &[7]), None);
    assert_eq!(end(&blind, &[]), None);
    let seeing = [(1, "causal", read(&[7])), (1, "causal", remove(7))];
    assert_eq!(end(&seeing, &[7]), Some("a removed element is back"));
    assert_eq!(end(&seeing, &[]), None);
    let strict = [(1, "causal", read(&[7])), (1, "strict", remove(7))];
    assert_eq!(end(&strict, &[7]), Some("a removed element is back"));
    let eventual = [(1, "causal", read(&[7])), (1, "eventual", remove(7))];
    assert_eq!(end(&eventual, &[7]), None);
    let own = [(0, "eventual", remove(7))];
    assert_eq!(end(&own, &[7]), Some("a removed element is back"));
    let again = [(0, "causal", remove(7)), (1, "causal", add(7))];
    assert_eq!(end(&again, &[]), Some("an added element is missing"));
    assert_eq!(end(&again, &[7]), None);
}

#[test]
fn a_delete_is_a_removal_of_every_element() {
    let delete = || MicroOp::Delete { key: "s".to_owned() };
    let end = |middle: &[(u64, &'static str, MicroOp)], list: &[i64]| {
        let mut steps = vec![(0, "causal", add(7)), (1, "strict", add(8))];
        steps.extend_from_slice(middle);
        steps.push((9, "strict", read(list)));
        rule(&run(&steps))
    };
    // A delete through the log observes the additions that the log acknowledged. It may or may not observe
    // the local one.
    let by_log = [(2, "strict", delete())];
    assert_eq!(end(&by_log, &[7]), None);
    assert_eq!(end(&by_log, &[]), None);
    assert_eq!(end(&by_log, &[8]), Some("a removed element is back"));
    // A delete removes the elements that its session has seen, even if it does not go through the log.
    let seen = [(2, "causal", read(&[7, 8])), (2, "causal", delete())];
    assert_eq!(end(&seen, &[8]), Some("a removed element is back"));
    assert_eq!(end(&seen, &[]), None);
    let seen_in_log = [(2, "sequential", read(&[7, 8])), (2, "sequential", delete())];
    assert_eq!(end(&seen_in_log, &[7]), Some("a removed element is back"));
    let seen_elsewhere = [(2, "causal", read(&[7, 8])), (2, "sequential", delete())];
    assert_eq!(end(&seen_elsewhere, &[7]), Some("a removed element is back"));
    let eventual = [(2, "causal", read(&[7, 8])), (2, "eventual", delete())];
    assert_eq!(end(&eventual, &[8]), None);
    let later = [(2, "strict", delete()), (2, "strict", add(8))];
    assert_eq!(end(&later, &[7]), Some("an added element is missing"));
}

#[test]
fn an_element_never_added_or_whose_add_failed_is_a_phantom() {
    let mut steps = run(&[(0, "strict", add(1)), (1, "eventual", read(&[1]))]);
    assert_eq!(rule(&steps), None);
    steps[0].outcome = Outcome::Fail;
    assert_eq!(rule(&steps), Some("a phantom element"));
    assert_eq!(rule(&run(&[(1, "eventual", read(&[1]))])), Some("a phantom element"));
    assert_eq!(
        rule(&run(&[(1, "eventual", read(&[1])), (0, "strict", add(1))])),
        Some("a phantom element")
    );
    let twice = [(0, "strict", add(1)), (1, "eventual", read(&[1, 1]))];
    assert_eq!(rule(&run(&twice)), Some("an element twice in a set"));
}

#[test]
fn a_flag_stays_on_unless_every_enable_was_observed() {
    let key = || "s".to_owned();
    let (enable, disable) = (MicroOp::Enable { key: key() }, MicroOp::Disable { key: key() });
    let end = |between: &[(u64, &'static str, MicroOp)], value: Value| {
        let mut steps = vec![(0, "causal", enable.clone())];
        steps.extend_from_slice(between);
        steps.push((9, "eventual", MicroOp::Read { key: key(), value }));
        rule(&run(&steps))
    };
    assert_eq!(end(&[], Value::Integer(1)), None);
    assert_eq!(end(&[], Value::Absent), Some("an added element is missing"));
    let own = [(0, "causal", disable.clone())];
    assert_eq!(end(&own, Value::Integer(1)), Some("a removed element is back"));
    let other = [(0, "causal", disable), (1, "causal", enable.clone())];
    assert_eq!(end(&other, Value::Absent), Some("an added element is missing"));
}

#[test]
fn a_sibling_stays_until_a_write_that_read_it_replaces_it() {
    let replace =
        |read: &[i64], value| MicroOp::Replace { key: "s".to_owned(), read: read.to_vec(), value };
    let end = |list: &[i64]| {
        rule(&run(&[
            (0, "causal", add(1)),
            (1, "causal", add(2)),
            (0, "causal", read(&[1])),
            (0, "causal", replace(&[1], 3)),
            (9, "strict", read(list)),
        ]))
    };
    assert_eq!(end(&[2, 3]), None);
    assert_eq!(end(&[3]), Some("an added element is missing"));
    assert_eq!(end(&[1, 2, 3]), Some("a removed element is back"));
    assert_eq!(end(&[2]), Some("an added element is missing"));
}
