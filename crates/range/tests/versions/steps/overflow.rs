//! Sums at the limits of 64 bits, in single adds and in transactions.

use latitude_range::{
    Abort, Content, Delta, Extension, Op, Operation, Outcome, Refusal, ValueType, Vote, WriteResult,
};

use super::store::{Store, Txn};
use super::{PARTS, add, no, sum, sums, take};
use crate::versions::{Log, delta, operation};

const MAX: i128 = i64::MAX as i128;
const OVERFLOW: WriteResult = WriteResult::Overflow { write: 0 };

fn limited(mut operation: Operation) -> Operation {
    operation.extensions.push(Extension::sum_limit());
    operation
}

/// A store whose counter `z` is this far above the largest 64-bit integer.
fn store_at(excess: i64) -> Store {
    let mut store = Store::new(ValueType::Counter);
    for amount in [i64::MAX, excess] {
        store.write("z", add(amount), None).unwrap();
    }
    store
}

/// Writes `z` with a sum limit.
fn write(store: &mut Store, birth: u64, op: Op) -> WriteResult {
    store.operate(vec![limited(operation(birth, "z", op, None))]).remove(0).result.unwrap()
}

/// INV-9: release 0.6 has applied such entries, or still does.
#[test]
fn an_add_without_a_sum_limit_passes_it_and_reports_a_clamped_sum() {
    let mut store = store_at(-5);
    let added = store.write("z", add(15), None);
    assert!(matches!(added, Ok(WriteResult::Added { sum: i64::MAX, .. })), "{added:?}");
    let bounded = Op::AddWithin { amount: 1, least: None, most: Some(0) };
    assert_eq!(store.write("z", bounded, None), Ok(WriteResult::OutOfBounds { found: i64::MAX }));
    store.send(Txn::new(1).write("z", add(1)).commit()).unwrap();
    assert_eq!(sum(&store, "z"), MAX + 11);
}

#[test]
fn an_add_that_overflows_has_no_effect_and_neither_has_its_late_copy() {
    let mut store = store_at(-5);
    let before = store.row("z");
    assert_eq!(write(&mut store, 1, add(6)), OVERFLOW);
    assert_eq!(write(&mut store, 2, take(-6)), OVERFLOW);
    let bounded = Op::AddWithin { amount: 6, least: None, most: Some(i64::MAX) };
    assert_eq!(write(&mut store, 3, bounded), WriteResult::OutOfBounds { found: i64::MAX - 5 });
    assert_eq!(store.row("z"), before);
    assert!(matches!(write(&mut store, 4, add(5)), WriteResult::Added { sum: i64::MAX, .. }));
    write(&mut store, 5, Op::Reset);
    store.split("x");
    assert_eq!((write(&mut store, 1, add(6)), sum(&store, "z")), (OVERFLOW, 0));
}

#[test]
fn a_counter_beyond_the_limit_can_be_repaired_and_reports_no_sum_until_then() {
    let mut store = store_at(10);
    assert_eq!(write(&mut store, 1, add(1)), OVERFLOW);
    let bounded = Op::AddWithin { amount: -1, least: None, most: Some(0) };
    assert_eq!(write(&mut store, 2, bounded), OVERFLOW);
    for (birth, op) in [(3, add(-4)), (4, take(4))] {
        assert!(matches!(write(&mut store, birth, op), WriteResult::Written { .. }));
    }
    assert!(matches!(write(&mut store, 5, add(-2)), WriteResult::Added { sum: i64::MAX, .. }));
    for op in [Op::Reset, Op::Delete] {
        let mut store = store_at(10);
        write(&mut store, 1, op);
        assert_eq!(sum(&store, "z"), 0);
    }
}

#[test]
fn a_fold_passes_the_limit() {
    let mut log = Log::new(ValueType::Counter);
    let adds: [Delta; 2] = [10, 11].map(|birth| delta(birth, add(i64::MAX), None));
    log.fold(20, &adds);
    assert_eq!(log.row("k").unwrap().content, Content::Counter(2 * MAX));
}

#[test]
fn a_transaction_in_one_range_applies_no_write_if_one_overflows() {
    let mut store = store_at(0);
    let both = Txn::new(1).write("y", add(1)).write("z", add(1));
    assert_eq!(store.send(limited(both.commit())), no(Abort::Overflow(1)));
    let extensions = vec![Extension::transaction(&both.whole)];
    let group = limited(Operation { extensions, ..operation(2, "y", Op::Transact, None) });
    assert_eq!(store.operate(vec![group]).remove(0).result, Ok(WriteResult::Overflow { write: 1 }));
    assert_eq!([sum(&store, "y"), sum(&store, "z")], [0, MAX]);
}

#[test]
fn a_vote_checks_the_limit_and_its_lock_keeps_the_sum_until_the_finish() {
    let mut store = store_at(-5);
    let transfer =
        |birth, amount: i64| Txn::new(birth).write("a", add(-amount)).write("z", add(amount));
    assert_eq!(store.send(limited(transfer(1, 6).prepare("z"))), no(Abort::Overflow(1)));

    let fitting = transfer(2, 5);
    let votes = PARTS.map(|name| store.send(limited(fitting.prepare(name))).ok());
    assert!(matches!(votes, [Some(Vote::Yes(_)), Some(Vote::Yes(_))]));
    assert!(matches!(store.write("z", add(1), None), Err(Refusal::Locked(_))));
    for name in PARTS {
        store.finish(&fitting, name, Outcome::decide(votes).unwrap());
    }
    assert_eq!(sums(&store), [-5, MAX]);
}

/// The level may be enabled between a vote and its Finish.
#[test]
fn a_finish_applies_a_vote_that_had_no_sum_limit() {
    let mut store = store_at(0);
    let transfer = Txn::new(1).write("a", add(-1)).write("z", add(1));
    let outcome = store.prepare(&transfer, PARTS);
    for name in PARTS {
        assert_eq!(store.send(limited(transfer.finish(name, outcome))), Ok(Vote::Decided(outcome)));
    }
    assert_eq!(sums(&store), [-1, MAX + 1]);
}
