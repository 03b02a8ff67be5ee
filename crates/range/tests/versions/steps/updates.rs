//! Adds to registers, and writes that keep the expiry: alone, and in transactions.

use bytes::Bytes;
use latitude_range::{
    Abort, Expected, NewValue, Op, Outcome, Update, ValueType, Vote, WriteResult,
};

use super::store::{Store, Txn};
use super::{PARTS, no};
use crate::versions::{Log, delta, operation, put, time};

fn keeping(value: NewValue) -> Op {
    Op::Update(Box::new(Update { value, keeps_expiry: true }))
}

fn add(amount: i64) -> Op {
    keeping(NewValue::Sum { amount, least: None, most: None, must_exist: false })
}

fn take(amount: i64) -> Op {
    keeping(NewValue::Sum { amount: -amount, least: Some(0), most: None, must_exist: false })
}

fn values(store: &Store) -> [Option<Bytes>; 2] {
    PARTS.map(|name| store.row(name)?.value().cloned())
}

#[test]
fn an_add_returns_the_sum_or_changes_nothing() {
    let mut log = Log::new(ValueType::Register);
    let existing =
        || keeping(NewValue::Sum { amount: 1, least: None, most: None, must_exist: true });
    assert_eq!(log.write(10, "k", existing(), None), WriteResult::Mismatch { found: None });
    assert_eq!(log.write(11, "k", take(1), None), WriteResult::OutOfBounds { found: 0 });
    assert_eq!(log.row("k"), None);
    assert!(matches!(log.write(12, "k", add(-3), None), WriteResult::Added { sum: -3, .. }));
    assert!(matches!(log.write(13, "k", existing(), None), WriteResult::Added { sum: -2, .. }));
    assert_eq!(log.write(14, "k", add(i64::MIN), None), WriteResult::Overflow { write: 0 });
    assert_eq!(log.value("k").unwrap(), "-2");
}

#[test]
fn the_late_copy_of_an_add_has_its_first_result() {
    let mut log = Log::new(ValueType::Register);
    log.write(10, "k", put("text"), None);
    let (failed, applied) = (operation(11, "k", add(1), None), operation(13, "k", add(1), None));
    assert_eq!(log.operate(11, vec![failed.clone()]), [Ok(WriteResult::NotInteger { write: 0 })]);
    log.write(12, "k", put("5"), None);
    let first = log.operate(13, vec![applied.clone()]).remove(0);
    let again = log.operate(14, vec![failed, applied]);
    assert_eq!(again, [Ok(WriteResult::NotInteger { write: 0 }), first]);
    assert_eq!(log.value("k").unwrap(), "6");
}

#[test]
fn a_ttl_applies_only_to_a_key_that_the_write_creates() {
    let given = || keeping(NewValue::Given("1".into()));
    let swap = keeping(NewValue::GivenIf(Expected::Value("1".into()), "1".into()));
    let mut log = Log::new(ValueType::Register);
    log.write(10, "k", given(), Some(90));
    log.write(11, "lasting", put("1"), None);
    for (at, op) in [(20, given()), (30, swap), (40, add(0))] {
        log.write(at, "k", op.clone(), Some(500));
        log.write(at + 1, "lasting", op, Some(500));
        assert_eq!(log.row("k").unwrap().version.time, time(at));
        let expiries = ["k", "lasting"].map(|name| log.row(name).unwrap().expires());
        assert_eq!(expiries, [Some(time(100)), None]);
    }
    // A key that is due counts as absent, although no entry has removed it.
    assert!(matches!(log.write(100, "k", add(7), Some(50)), WriteResult::Added { sum: 7, .. }));
    assert_eq!(log.row("k").unwrap().expires(), Some(time(150)));
    log.expire(150);
    assert_eq!(log.value("k"), None);
}

#[test]
fn an_add_builds_on_a_folded_put_and_beats_one_that_is_folded_later() {
    let mut log = Log::new(ValueType::Register);
    log.fold(20, &[delta(10, put("40"), Some(990))]);
    log.write(30, "k", add(2), None);
    log.fold_late(40, &delta(25, put("0"), None));
    assert_eq!(log.value("k").unwrap(), "42");
    assert_eq!(log.row("k").unwrap().expires(), Some(time(1000)));
}

#[test]
fn a_range_votes_no_on_an_add_that_would_fail() {
    for (value, write, abort) in [
        ("2", take(3), Abort::Bound(1)),
        ("two", add(3), Abort::NotInteger(1)),
        ("2", add(i64::MAX), Abort::Overflow(1)),
    ] {
        let mut store = Store::new(ValueType::Register);
        store.write("z", put(value), None).unwrap();
        let across = Txn::new(10).write("a", put("bought")).write("z", write.clone());
        let outcome = store.prepare(&across, PARTS);
        assert_eq!(outcome, Outcome::Aborted(abort));
        store.finish(&across, "a", outcome);
        let within = Txn::new(11).write("y", put("bought")).write("z", write);
        assert_eq!(store.send(within.commit()), no(abort));
        assert_eq!((values(&store), store.row("y")), ([None, Some(value.into())], None));
    }
}

#[test]
fn a_finish_adds_to_the_value_of_its_vote() {
    let mut store = Store::new(ValueType::Register);
    store.write("a", put("5"), Some(60_000)).unwrap();
    store.write("z", put("expired text"), Some(10)).unwrap();
    let expires = store.row("a").unwrap().expires();
    store.now += 1000;
    let transfer = Txn::new(10).write("a", take(3)).write("z", add(3));
    let outcome = store.prepare(&transfer, PARTS);
    for name in ["a", "z", "z"] {
        store.finish(&transfer, name, outcome);
    }
    assert_eq!(store.send(transfer.prepare("z")), Ok(Vote::Decided(outcome)));
    assert_eq!(values(&store), [Some("2".into()), Some("3".into())]);
    assert_eq!(PARTS.map(|name| store.row(name).unwrap().expires()), [expires, None]);
}
