//! Tests the checkers against the reference checker, and against a store that is correct by construction.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io;

use proptest::prelude::*;
use proptest::test_runner::{Config, TestRunner};

use super::definition::{some_order_exists, some_order_has_the_versions};
use super::litmus::{ALL, Litmus, Outcomes, Step};
use super::*;
use crate::Recorder;
use crate::history::{Extras, MicroOp, Outcome, Value, Version};
use crate::linearizable::register::State;
use crate::rng::Rng;

/// The parameters of a simulated run.
#[derive(Clone, Copy, Debug)]
struct Workload {
    clients: usize,
    operations: usize,
    keys: usize,
    /// The micro-operations to choose from.
    mix: &'static [&'static str],
    /// The number of distinct values. With `None`, each value is written once.
    values: Option<usize>,
    /// The percentage of operations that end indeterminate or fail.
    failure_percent: usize,
    /// The percentage of operations with another client's token.
    token_percent: usize,
    /// The percentage of operations that ignore their session's progress.
    weak_percent: usize,
    /// The percentage of mismatches that do not report the version that they saw.
    versionless_percent: usize,
}

const PLAIN: &[&str] = &["r", "r", "w"];
const CONDITIONAL: &[&str] = &["r", "r", "w", "cas", "pia"];
const EVERYTHING: &[&str] = &["r", "r", "r", "w", "w", "cas", "pia", "d"];

/// The simulated database's log of all writes.
#[derive(Default)]
struct Log(Vec<(String, State, Version)>);

impl Log {
    /// The content of a key, and its version, after the first `place` writes.
    fn at(&self, key: &str, place: usize) -> (State, Option<Version>) {
        let last = self.0[..place].iter().rev().find(|(of, ..)| of == key);
        last.map_or((None, None), |(_, state, version)| (*state, Some(version.clone())))
    }

    /// Appends the write of an operation. Returns `None` if its condition does not hold.
    fn append(&mut self, op: &MicroOp, rng: &mut Rng) -> Option<Version> {
        let (found, _) = self.at(op.key(), self.0.len());
        let state = match op {
            MicroOp::Write { value, .. } => Some(*value),
            MicroOp::Delete { .. } => None,
            MicroOp::CompareAndSet { from, to, .. } if *from == found => Some(*to),
            MicroOp::PutIfAbsent { value, .. } if found.is_none() => Some(*value),
            _ => return None,
        };
        // A commit timestamp is a time and a node. Entries with the same time differ by node.
        let (time, node) = self.0.last().map_or((0, 0), |(.., last)| (last.0[0], last.0[1]));
        let stamp = if rng.percent(30) { vec![time, node + 1] } else { vec![time + 3, 1] };
        self.0.push((op.key().to_owned(), state, Version(stamp.clone())));
        Some(Version(stamp))
    }
}

struct Client {
    process: u64,
    /// The length of the log prefix that the session has seen.
    place: usize,
    open: Option<MicroOp>,
}

/// Simulates a sequentially consistent store. Writes go through one log. A read is served from any prefix of
/// the log that includes everything its session has seen. An indeterminate write takes effect later, or
/// never. `weak_percent` makes the store violate the guarantee.
fn simulate(seed: u64, workload: Workload) -> Vec<Operation> {
    let mut rng = Rng(seed);
    let recorder = Recorder::new(io::sink());
    let client = || Client { process: recorder.process(), place: 0, open: None };
    let mut clients: Vec<_> = (0..workload.clients).map(|_| client()).collect();
    let (mut log, mut late) = (Log::default(), Vec::new());
    let (mut invoked, mut time, mut fresh) = (0, 0, 0);
    while invoked < workload.operations || clients.iter().any(|client| client.open.is_some()) {
        time += 1;
        if !late.is_empty() && rng.percent(15) {
            let op: MicroOp = late.swap_remove(rng.below(late.len()));
            log.append(&op, &mut rng);
        }
        let chosen = rng.below(workload.clients);
        let other = &clients[rng.below(workload.clients)];
        let (token, place) = (other.process, other.place);
        let client = &mut clients[chosen];
        let process = client.process;
        let Some(op) = client.open.take() else {
            if invoked < workload.operations {
                invoked += 1;
                let mut extras = Extras::default();
                if rng.percent(workload.token_percent) && token != process {
                    extras.token_from = Some(token);
                    client.place = client.place.max(place);
                }
                let op = draw(&mut rng, workload, &log, &mut fresh);
                recorder.invoke(process, time, vec![op.clone()], extras).unwrap();
                client.open = Some(op);
            }
            continue;
        };
        let read = matches!(op, MicroOp::Read { .. });
        if rng.percent(workload.failure_percent) {
            if rng.percent(50) {
                recorder.fail(process, time, Extras::default()).unwrap();
                continue;
            }
            if !read && rng.percent(50) {
                log.append(&op, &mut rng);
            } else if !read {
                late.push(op);
            }
            client.process = recorder.info(process, time, Extras::default()).unwrap();
            // The client also loses its token.
            client.place = 0;
            continue;
        }
        if let MicroOp::Read { key, .. } = op {
            if rng.percent(workload.weak_percent) {
                client.place = 0;
            }
            client.place += rng.below(log.0.len() - client.place + 1);
            let (state, version) = log.at(&key, client.place);
            // Sometimes return the version of a delete, as a database might.
            let version = version.filter(|_| state.is_some() || rng.percent(20));
            let value = state.map_or(Value::Absent, Value::Integer);
            let extras = Extras { version, ..Extras::default() };
            recorder.ok(process, time, vec![MicroOp::Read { key, value }], extras).unwrap();
            continue;
        }
        let (_, found) = log.at(op.key(), log.0.len());
        let version = log.append(&op, &mut rng);
        client.place = log.0.len();
        if version.is_some() {
            let extras = Extras { version, ..Extras::default() };
            recorder.ok(process, time, vec![op], extras).unwrap();
        } else {
            let version = found.filter(|_| !rng.percent(workload.versionless_percent));
            let extras = Extras { version, ..Extras::default() };
            recorder.mismatch(process, time, extras).unwrap();
        }
    }
    recorder.history().operations()
}

fn draw(rng: &mut Rng, workload: Workload, log: &Log, fresh: &mut i64) -> MicroOp {
    let key = format!("k{}", rng.below(workload.keys));
    let mut value = || match workload.values {
        Some(count) => rng.below(count) as i64 + 1,
        None => {
            *fresh += 1;
            *fresh
        }
    };
    let value = value();
    match workload.mix[rng.below(workload.mix.len())] {
        "r" => MicroOp::Read { key, value: Value::Absent },
        "w" => MicroOp::Write { key, value },
        "pia" => MicroOp::PutIfAbsent { key, value },
        "d" => MicroOp::Delete { key },
        _ => {
            let place = log.0.len() - rng.below(2).min(log.0.len());
            let from = log.at(&key, place).0;
            MicroOp::CompareAndSet { key, from, to: value }
        }
    }
}

/// Changes an operation's result, position in the order, or outcome.
fn corrupt(operations: &mut [Operation], rng: &mut Rng) {
    let other = operations[rng.below(operations.len())].clone();
    let at = rng.below(operations.len());
    let process = operations[at].process;
    let is_last = !operations[at + 1..].iter().any(|later| later.process == process);
    let operation = &mut operations[at];
    match (rng.below(6), &mut operation.micro_ops[0], operation.outcome) {
        (0 | 1, MicroOp::Read { key, value }, Outcome::Ok) => {
            *value = match &other.micro_ops[0] {
                MicroOp::Read { value, .. } => value.clone(),
                MicroOp::Write { value, .. }
                | MicroOp::PutIfAbsent { value, .. }
                | MicroOp::CompareAndSet { to: value, .. } => Value::Integer(*value),
                _ => Value::Absent,
            };
            let absent = *value == Value::Absent;
            if other.micro_ops[0].key() == key && rng.percent(90) {
                operation.extras.version = other.extras.version.filter(|_| !absent);
            }
        }
        (2, MicroOp::Read { value, .. }, Outcome::Ok) => {
            *value = Value::Absent;
            operation.extras.version = None;
        }
        (3, _, _) => operation.extras.version = other.extras.version,
        (4, _, Outcome::Ok) if is_last => {
            operation.outcome = Outcome::Info;
            operation.return_line = None;
            operation.extras.version = None;
        }
        (4, MicroOp::CompareAndSet { .. }, Outcome::Ok) => operation.outcome = Outcome::Mismatch,
        (4, _, Outcome::Mismatch) => operation.outcome = Outcome::Ok,
        (_, _, Outcome::Ok) if rng.percent(40) => operation.outcome = Outcome::Fail,
        _ => operation.extras.token_from = Some(other.process),
    }
}

#[derive(Default, Debug)]
struct Tally {
    legal: Cell<usize>,
    illegal: Cell<usize>,
    /// The numbers of histories that the check by versions accepted, rejected, or could not decide.
    ordered: Cell<usize>,
    disordered: Cell<usize>,
    unclear: Cell<usize>,
}

fn count(cell: &Cell<usize>) {
    cell.set(cell.get() + 1);
}

fn agree(operations: &[Operation], tally: &Tally) -> Result<(), TestCaseError> {
    let expected = some_order_exists(operations);
    count(if expected { &tally.legal } else { &tally.illegal });
    let program = Program::new(operations).unwrap();
    let found = search::verify(&program, Budget::default());
    prop_assert_eq!(matches!(found, search::Found::Order), expected, "search: {:?}", found);
    let values = check_values(operations, Budget::default()).verdict;
    prop_assert_eq!(values == Verdict::Sequential, expected, "{:?}", values);

    if !ordered::is_possible(&program) {
        return Ok(());
    }
    let with_versions = some_order_has_the_versions(operations);
    let found = ordered::verify(&program);
    match &found {
        ordered::Found::Order => {
            count(&tally.ordered);
            prop_assert!(
                with_versions && expected,
                "the check by versions accepted an illegal history"
            );
        }
        ordered::Found::Violation(violation) => {
            count(&tally.disordered);
            prop_assert!(!with_versions, "ordered: {}", violation);
            prop_assert!(!violation.operations.is_empty());
        }
        ordered::Found::Unclear => {
            count(&tally.unclear);
            let unknown = operations.iter().any(|op| op.outcome.is_unknown());
            prop_assert!(unknown, "only indeterminate operations make it inconclusive");
        }
    }
    Ok(())
}

/// Compares all checkers with the reference checker on small valid and invalid histories.
fn checkers_agree(mix: &'static [&'static str], values: Option<usize>) {
    let tally = Tally::default();
    let config = Config { cases: 10_000, failure_persistence: None, ..Config::default() };
    let strategy = (any::<u64>(), 2..4usize, 2..4usize, 4..8usize, 0..5usize);
    let outcome =
        TestRunner::new(config).run(&strategy, |(seed, clients, keys, count, corruptions)| {
            let weak_percent = if seed % 3 == 0 { 0 } else { 50 };
            let workload = Workload {
                clients,
                operations: count,
                keys,
                mix,
                values,
                failure_percent: 15,
                token_percent: 20,
                weak_percent,
                versionless_percent: 50,
            };
            let mut operations = simulate(seed, workload);
            if weak_percent == 0 {
                prop_assert!(
                    some_order_has_the_versions(&operations),
                    "the simulated store is correct"
                );
            }
            let mut rng = Rng(!seed);
            for _ in 0..corruptions {
                corrupt(&mut operations, &mut rng);
            }
            agree(&operations, &tally)
        });
    outcome.unwrap();
    // A comparison with only one kind of history would prove little.
    let Tally { legal, illegal, ordered, disordered, unclear } = &tally;
    assert!(legal.get() > 1_000 && illegal.get() > 500, "{tally:?}");
    assert!(ordered.get() > 1_000 && disordered.get() > 1_000, "{tally:?}");
    assert!(unclear.get() < 300, "{tally:?}");
}

#[test]
fn checkers_agree_with_the_definition_on_reads_and_writes_of_values_written_once() {
    checkers_agree(PLAIN, None);
}

#[test]
fn checkers_agree_with_the_definition_on_reads_and_writes_of_few_values() {
    checkers_agree(PLAIN, Some(2));
}

#[test]
fn checkers_agree_with_the_definition_on_every_operation_of_values_written_once() {
    checkers_agree(EVERYTHING, None);
}

#[test]
fn checkers_agree_with_the_definition_on_every_operation_of_few_values() {
    checkers_agree(EVERYTHING, Some(3));
}

/// The outcomes of all interleavings of a program.
fn interleavings(litmus: &Litmus) -> Vec<Outcomes> {
    type Memory = BTreeMap<&'static str, i64>;
    fn run(
        litmus: &Litmus,
        next: &[usize],
        memory: &Memory,
        seen: &Outcomes,
        all: &mut Vec<Outcomes>,
    ) {
        let mut ended = true;
        for (session, steps) in litmus.sessions.iter().enumerate() {
            let Some(step) = steps.get(next[session]) else { continue };
            ended = false;
            let (mut next, mut memory, mut seen) = (next.to_vec(), memory.clone(), seen.clone());
            next[session] += 1;
            match *step {
                Step::Write(key, value) => drop(memory.insert(key, value)),
                Step::Read(key) => seen[session].push(memory.get(key).copied()),
            }
            run(litmus, &next, &memory, &seen, all);
        }
        if ended {
            all.push(seen.clone());
        }
    }
    let count = litmus.sessions.len();
    let mut all = Vec::new();
    run(litmus, &vec![0; count], &Memory::new(), &vec![Vec::new(); count], &mut all);
    all
}

#[test]
fn a_litmus_outcome_is_accepted_exactly_if_an_interleaving_produces_it() {
    for litmus in ALL {
        let possible = interleavings(litmus);
        let outcomes = litmus.outcomes();
        let mut forbidden = Vec::new();
        for outcome in &outcomes {
            let operations = litmus.operations(outcome).unwrap();
            let expected = possible.contains(outcome);
            assert_eq!(some_order_exists(&operations), expected, "{}: {outcome:?}", litmus.name);
            let report = litmus.check(outcome).unwrap();
            assert_eq!(
                report.verdict == Verdict::Sequential,
                expected,
                "{}: {report}",
                litmus.name
            );
            if !expected {
                forbidden.push(outcome.clone());
            }
        }
        assert!(possible.iter().all(|outcome| outcomes.contains(outcome)));
        assert!(!litmus.forbidden.is_empty(), "{}", litmus.name);
        for listed in litmus.forbidden {
            let listed: Outcomes = listed.iter().map(|seen| seen.to_vec()).collect();
            assert!(forbidden.contains(&listed), "{}: {listed:?} is allowed", litmus.name);
        }
    }
}

#[test]
fn an_outcome_of_another_program_gets_no_verdict() {
    assert_eq!(ALL[0].check(&[vec![None]]), None);
    assert_eq!(ALL[0].check(&[vec![None], vec![]]), None);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 6, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_long_run_of_a_sequential_store_is_accepted_by_versions(seed: u64) {
        // Indeterminate deletes need the search, and so does an indeterminate cas that only another cas saw.
        let shapes = [
            (PLAIN, None, 4),
            (CONDITIONAL, Some(20), 0),
            (EVERYTHING, None, 0),
            (EVERYTHING, Some(20), 0),
        ];
        for (mix, values, failure_percent) in shapes {
            let workload = Workload { mix, values, failure_percent, ..LONG };
            let report = check_operations(&simulate(seed, workload), SMALL);
            prop_assert_eq!(&report.verdict, &Verdict::Sequential, "{:?}", workload);
            prop_assert_eq!(report.method, Some(Method::Versions), "{:?}", workload);
        }
    }

    #[test]
    fn a_long_run_of_a_store_that_forgets_sessions_is_rejected(seed: u64) {
        for (mix, values) in [(PLAIN, None), (CONDITIONAL, None), (EVERYTHING, Some(20))] {
            let workload = Workload { mix, values, weak_percent: 5, ..LONG };
            let report = check_operations(&simulate(seed, workload), SMALL);
            prop_assert!(matches!(report.verdict, Verdict::Violation(_)), "{:?}", workload);
            prop_assert_eq!(report.method, Some(Method::Versions), "{:?}", workload);
        }
    }

    #[test]
    fn a_run_without_versions_is_checked_by_search(seed: u64) {
        let workload = Workload { clients: 3, operations: 300, ..LONG };
        let mut operations = simulate(seed, workload);
        for operation in &mut operations {
            operation.extras.version = None;
        }
        let report = check_operations(&operations, SMALL);
        prop_assert_eq!(report.method, Some(Method::Search));
        prop_assert_eq!(report.verdict, Verdict::Sequential);
    }
}

/// A small budget. A test that needs more is exercising the search instead of the check by versions.
const SMALL: Budget = Budget { configurations: 20_000 };

const LONG: Workload = Workload {
    clients: 8,
    operations: 3_000,
    keys: 12,
    mix: PLAIN,
    values: None,
    failure_percent: 0,
    token_percent: 5,
    weak_percent: 0,
    versionless_percent: 0,
};

#[test]
fn a_hundred_thousand_operations_are_checked_by_versions() {
    let workload =
        Workload { operations: 100_000, clients: 20, keys: 50, failure_percent: 1, ..LONG };
    let report = check_operations(&simulate(1, workload), SMALL);
    assert_eq!(report.verdict, Verdict::Sequential);
    assert_eq!(report.method, Some(Method::Versions));
    assert!(report.counts.ok > 95_000 && report.counts.unknown > 300, "{}", report.counts);
}

#[test]
fn an_indeterminate_write_explains_at_most_one_cas() {
    let on = |line: usize, version: Option<u64>, micro_op: MicroOp| {
        let mut operation = operation(line, None, &[micro_op]);
        operation.extras.version = version.map(Version::from);
        operation
    };
    let key = || "x".to_owned();
    let cas = |to| MicroOp::CompareAndSet { key: key(), from: Some(5), to };
    let mut unknown = on(3, None, MicroOp::Write { key: key(), value: 5 });
    (unknown.outcome, unknown.return_line) = (Outcome::Info, None);
    let first = on(1, Some(10), MicroOp::Write { key: key(), value: 1 });
    let mut operations = vec![first, unknown, on(5, Some(20), cas(6))];
    let report = check_operations(&operations, Budget::default());
    assert_eq!(report.method, Some(Method::Versions));
    assert_eq!(report.verdict, Verdict::Sequential);
    operations.push(on(7, Some(30), cas(7)));
    let report = check_operations(&operations, Budget::default());
    assert!(matches!(report.verdict, Verdict::Violation(_)), "{report}");
    // Its process had already seen writes after the cas.
    let mut past = on(2, Some(40), MicroOp::Write { key: "y".to_owned(), value: 1 });
    past.process = operations[1].process;
    (past.invoke_line, past.return_line) = (1, Some(2));
    operations.truncate(3);
    operations.insert(0, past);
    operations[1].invoke_line = 2;
    let report = check_operations(&operations, Budget::default());
    assert_eq!(report.method, Some(Method::Search), "inconclusive versions need a search");
    assert!(!some_order_has_the_versions(&operations));
}

#[test]
fn a_search_that_exceeds_its_budget_gives_the_verdict_unknown() {
    let operations = simulate(1, Workload { operations: 60, ..LONG });
    let report = check_values(&operations, Budget { configurations: 5 });
    assert_eq!(report.verdict, Verdict::Unknown(UnknownReason::OutOfBudget));
    assert_eq!(report.method, Some(Method::Search));
}

/// An operation that is alone in its session.
fn operation(line: usize, level: Option<&str>, micro_ops: &[MicroOp]) -> Operation {
    Operation {
        process: line as u64,
        invoke_line: line,
        return_line: Some(line + 1),
        micro_ops: micro_ops.to_vec(),
        outcome: Outcome::Ok,
        extras: Extras { level: level.map(str::to_owned), ..Extras::default() },
    }
}

#[test]
fn unsupported_operations_and_levels_give_the_verdict_unknown() {
    let write = |key: &str| MicroOp::Write { key: key.to_owned(), value: 1 };
    let verdict = |operation: Operation| check_operations(&[operation], Budget::default());
    let both = verdict(operation(3, None, &[write("x"), write("y")]));
    let doubt = UnknownReason::NotARegister { line: 3, text: "x: write 1, y: write 1".to_owned() };
    assert_eq!(both.verdict, Verdict::Unknown(doubt));
    assert_eq!(both.method, None);
    let append = MicroOp::Append { key: "x".to_owned(), value: 1 };
    let append = verdict(operation(1, None, &[append]));
    assert!(matches!(
        append.verdict,
        Verdict::Unknown(UnknownReason::NotARegister { line: 1, .. })
    ));
    for level in ["causal", "eventual", "Strict"] {
        let local = verdict(operation(1, Some(level), &[write("x")]));
        let doubt = UnknownReason::Level { line: 1, level: level.to_owned() };
        assert_eq!(local.verdict, Verdict::Unknown(doubt));
    }
    for level in ["strict", "sequential"] {
        let logged = verdict(operation(1, Some(level), &[write("x")]));
        assert_eq!(logged.verdict, Verdict::Sequential);
    }
}

#[test]
fn an_empty_history_is_sequentially_consistent() {
    assert_eq!(check(&History::default()).verdict, Verdict::Sequential);
}
