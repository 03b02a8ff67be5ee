//! The effect of locks on other writes, folds and expiry, and the rows that a Finish writes.

use latitude_range::{
    Abort, Body, Cause, Change, Delta, Expire, Extension, LockOp, Op, Operation, Outcome, Overlay,
    Precondition, Refusal, Segment, SegmentDelta, ValueType, Vote, Write, WriteResult,
};
use latitude_types::{KeySpan, Timestamp};

use super::store::{Store, Txn};
use super::{PARTS, add, bank, no, sum};
use crate::versions::{ORIGIN, RANGE, delta, key, operation, put, time};

pub(super) fn is_locked<T>(result: Result<T, Refusal>) -> bool {
    matches!(result, Err(Refusal::Locked(_)))
}

pub(super) fn expire(store: &mut Store, name: &str) {
    store.apply(&key(name), Body::Expire(Expire { keys: vec![key(name)], replaced: Vec::new() }));
}

#[test]
fn only_conditions_share_a_locked_key() {
    let mut store = Store::new(ValueType::Register);
    let reader = |birth, name| Txn::new(birth).when(name, Precondition::Exists(false));
    let txn = reader(1, "a").write("z", put("v"));
    let outcome = store.prepare(&txn, PARTS);
    for name in PARTS {
        let writer = Txn::new(2).write(name, put("w"));
        let extensions = vec![Extension::transaction(&writer.whole)];
        let group = Operation { extensions, ..writer.commit() };
        for refused in
            [operation(2, name, put("w"), None), group, writer.commit(), writer.prepare(name)]
        {
            assert!(is_locked(store.operate(vec![refused]).remove(0).result));
        }
    }
    assert!(is_locked(store.send(reader(3, "z").commit())));
    assert!(matches!(store.send(reader(3, "a").prepare("a")), Ok(Vote::Yes(_))));
    let oldest = PARTS.map(|name| store.range(name).locks().oldest_exclusive(&KeySpan::all()));
    assert_eq!(oldest, [None, Some(time(2002))]);
    store.finish(&txn, "a", outcome);
    assert!(is_locked(store.write("a", put("w"), None)), "the second reader remains");
    // The refused write has stored no result, and can follow the Finish in its entry.
    store.operate(vec![txn.finish("z", outcome), operation(2, "z", put("w"), None)]);
    assert_eq!(store.row("z").unwrap().value().unwrap(), "w");
}

#[test]
fn a_locked_key_does_not_expire() {
    let mut store = Store::new(ValueType::Register);
    store.write("a", put("v"), Some(50)).unwrap();
    let reader = |birth| Txn::new(birth).when("a", Precondition::Exists(true));
    let txn = reader(1).write("z", put("v"));
    let outcome = store.prepare(&txn, PARTS);
    store.now += 100;
    expire(&mut store, "a");
    assert!(is_locked(store.send(reader(2).commit())));
    assert!(store.row("a").unwrap().exists());
    store.finish(&txn, "a", outcome);
    assert_eq!(store.send(reader(2).commit()), no(Abort::Condition(0)));
}

#[test]
fn a_renewal_passes_a_shared_lock_but_a_release_does_not() {
    let mut store = Store::new(ValueType::Register);
    store.write("a", Op::Lock(LockOp::Take { value: "v".into() }), Some(50)).unwrap();
    let version = store.row("a").unwrap().version;
    store.prepare(
        &Txn::new(1).when("a", Precondition::Version(version)).write("z", put("v")),
        PARTS,
    );
    let fence = version.time;
    assert_eq!(
        store.write("a", Op::Lock(LockOp::Renew { fence }), Some(50)),
        Ok(WriteResult::Written { version })
    );
    assert!(is_locked(store.write("a", Op::Lock(LockOp::Release { fence }), None)));
}

#[test]
fn a_fold_stops_before_a_locked_key_and_loses_no_delta() {
    for (locked, expected) in [("a", 3), ("b", 1)] {
        let (mut store, transfer) = bank();
        let transfer = transfer.when("b", Precondition::Exists(false));
        let outcome = store.prepare(&transfer, ["ab", "z"]);
        let deltas = [(100, "c"), (200, locked), (300, "c")].map(|(birth, name)| {
            SegmentDelta::Whole(Delta { key: key(name), ..delta(birth, add(1), None) }.encode())
        });
        let (from, to) = (Timestamp::ZERO, time(400));
        let segments =
            vec![Segment { origin: ORIGIN, from, to, span: KeySpan::all(), deltas: deltas.into() }];
        let fold = Body::Write(Write { segments, operations: Vec::new() });
        store.apply(&key("a"), fold.clone());
        assert_eq!(["a", "b", "c"].map(|name| sum(&store, name)), [5, 0, 1]);
        assert_eq!(store.range("a").meta().origins[0].folded, time(200));
        store.finish(&transfer, "ab", outcome);
        // The next transaction on a hot key lets its deltas pass first.
        let mut next = Txn::new(11).write(locked, add(1)).prepare(locked);
        next.must_fold.advance(ORIGIN, to);
        assert_eq!(store.send(next.clone()), Err(Refusal::NotFolded));
        store.apply(&key("a"), fold);
        assert_eq!([sum(&store, locked), sum(&store, "c")], [expected, 2]);
        assert!(matches!(store.send(next), Ok(Vote::Yes(_))));
    }
}

#[test]
fn a_finished_row_has_the_commit_timestamp_of_its_entry_and_the_last_change_of_its_transaction() {
    let (mut store, transfer) = bank();
    let outcome = store.prepare(&transfer, PARTS);
    let decided = time(store.now).next();
    for (birth, name) in (20..).zip(PARTS) {
        store.finish(&transfer, name, outcome);
        let change = Change::of(key(name), store.row(name).unwrap(), Cause::Written);
        assert_eq!((change.commit_ts.time, change.changed), (time(store.now), decided));
        assert_eq!(Outcome::Committed(change.version), outcome);
        let vote = store.send(Txn::new(birth).when(name, Precondition::Changed(decided)).commit());
        assert!(matches!(vote, Ok(Vote::Decided(Outcome::Committed(_)))), "{vote:?}");
    }
    let mut overlay = Overlay::default();
    overlay.insert(Delta { key: key("a"), ..delta(3000, add(1), None) }.into());
    let reader =
        store.reader("a").with_deltas(overlay.visible(&KeySpan::all(), |_| Timestamp::MAX));
    let merged = reader.get(&key("a")).unwrap().unwrap();
    assert_eq!((merged.version.time, merged.changed()), (time(3000), decided));
}

#[test]
fn a_late_finish_writes_a_row_that_is_already_due() {
    let mut store = Store::new(ValueType::Register);
    let mut txn = Txn::new(1).write("a", put("v")).write("z", put("v"));
    txn.whole.writes[0].ttl_ms = Some(50);
    let outcome = store.prepare(&txn, PARTS);
    let decided = time(store.now).next();
    store.now += 100;
    store.finish(&txn, "a", outcome);
    assert_eq!(store.row("a").unwrap().expires(), Some(decided.plus_ms(50)));
    expire(&mut store, "a");
    let tombstone = store.row("a").unwrap();
    assert_eq!((tombstone.exists(), tombstone.changed()), (false, time(store.now)));
}

#[test]
fn a_write_depends_on_the_rows_that_were_read_in_another_range() {
    let (mut store, transfer) = bank();
    let read = store.row("a").unwrap().commit_ts;
    let outcome = store.prepare(&transfer, PARTS);
    // The second Ask finds a committed record, as after the death of a coordinator.
    for name in PARTS {
        let deps = store.operate(vec![transfer.ask("a")]).remove(0).deps;
        store.send(Operation { deps, ..transfer.finish(name, outcome) }).unwrap();
    }
    assert_eq!(store.row("z").unwrap().deps.exact(RANGE), read);
}
