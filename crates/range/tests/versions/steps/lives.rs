//! The lives of counters that transactions lock.

use latitude_range::{Body, Expire, LIVES_RULES, Precondition, Refusal, ValueType};

use super::store::{Store, Txn};
use super::{Abort, PARTS, add, no, sums, take};
use crate::versions::key;

/// A store with 5 in the counter `a`, for 50 ms.
fn quota() -> Store {
    let mut store = Store::new(ValueType::Counter);
    store.apply(&key("a"), Body::RaiseRules(LIVES_RULES));
    store.write("a", add(5), Some(50)).unwrap();
    store
}

fn expire(store: &mut Store) {
    store.apply(&key("a"), Body::Expire(Expire { keys: vec![key("a")], replaced: Vec::new() }));
}

#[test]
fn a_finish_writes_into_the_life_that_its_vote_has_checked() {
    let (mut store, transfer) = (quota(), Txn::new(1).write("z", add(3)).write("a", take(3)));
    store.send(transfer.prepare("a")).unwrap();
    store.now += 100;
    expire(&mut store);
    store.split("b");
    let outcome = store.prepare(&transfer, PARTS);
    PARTS.iter().for_each(|name| store.finish(&transfer, name, outcome));
    assert_eq!(sums(&store), [2, 3]);
    expire(&mut store);
    assert_eq!(sums(&store), [0, 3]);
}

#[test]
fn a_vote_ends_a_life_that_is_due() {
    let mut store = quota();
    store.now += 100;
    let transfer = Txn::new(1).write("z", add(3)).write("a", take(3));
    assert_eq!(store.send(transfer.prepare("a")), no(Abort::Bound(1)));
    let deposit = Txn::new(2).write("z", add(1)).write("a", add(1));
    let outcome = store.prepare(&deposit, PARTS);
    PARTS.iter().for_each(|name| store.finish(&deposit, name, outcome));
    expire(&mut store);
    assert_eq!(sums(&store), [1, 1]);
}

#[test]
fn no_life_ends_under_a_shared_lock() {
    let mut store = quota();
    let relies = |birth| Txn::new(birth).when("a", Precondition::Exists(true)).write("z", add(1));
    store.send(relies(1).prepare("a")).unwrap();
    store.now += 100;
    expire(&mut store);
    assert!(matches!(store.send(relies(2).prepare("a")), Err(Refusal::Locked(_))));
    assert_eq!(sums(&store), [5, 0]);
}

#[test]
fn a_scan_fails_its_transaction_once_a_counter_is_due() {
    let mut store = quota();
    let scan = Txn::new(1).scanned("ac", store.now).write("d", add(1));
    store.now += 100;
    assert_eq!(store.send(scan.commit()), no(Abort::Condition(0)));
}
