//! Conditions on spans, and their locks.

use latitude_range::{
    Abort, Body, Delta, Op, Outcome, Refusal, SPAN_BYTES_MAX, SPAN_ROWS_MAX, Segment, SegmentDelta,
    Staged, ValueType, Vote, Write, settle_outside_log,
};
use latitude_types::{KeySpan, Timestamp};

use super::locks::{expire, is_locked};
use super::store::{Store, Txn};
use super::{ID_LIFETIME_MS, add, no, sum};
use crate::versions::{ORIGIN, RANGE, delta, key, put, sweep, time};

/// Checks a span in one step.
fn check(store: &mut Store, bounds: &str, mark_ms: u64) -> Result<Vote, Refusal> {
    store.send(Txn::new(store.now).scanned(bounds, mark_ms).commit())
}

fn holds(store: &mut Store, bounds: &str, mark_ms: u64) -> bool {
    let vote = check(store, bounds, mark_ms);
    let is_committed = matches!(vote, Ok(Vote::Decided(Outcome::Committed(_))));
    assert!(is_committed || vote == no(Abort::Condition(0)), "{vote:?}");
    is_committed
}

/// Folds an add to each of these keys, and the origin up to now.
fn fold(store: &mut Store, names: &str) {
    let deltas = (100..).zip(names.chars()).map(|(birth, name)| {
        let key = key(&name.to_string());
        SegmentDelta::Whole(Delta { key, ..delta(birth, add(1), None) }.encode())
    });
    let (from, to, deltas) = (Timestamp::ZERO, time(store.now), deltas.collect());
    let segments = vec![Segment { origin: ORIGIN, from, to, span: KeySpan::all(), deltas }];
    store.apply(&key("a"), Body::Write(Write { segments, operations: Vec::new() }));
}

/// Locks the keys from `c` to before `f`, for a write in the other range.
fn lock_span(store: &mut Store, op: Op) -> (Txn, Outcome) {
    let txn = Txn::new(1).scanned("cf", store.now).write("z", op);
    let outcome = store.prepare(&txn, ["c", "z"]);
    (txn, outcome)
}

#[test]
fn an_insert_an_update_and_a_deletion_fail_only_the_spans_with_their_key() {
    let mut store = Store::new(ValueType::Register);
    for op in [put("v"), put("w"), Op::Delete] {
        let mark = store.now;
        store.write("d", op, None).unwrap();
        let found = ["ad", "af", "de", "ef"].map(|bounds| holds(&mut store, bounds, mark));
        assert_eq!(found, [true, false, false, true]);
        assert!(holds(&mut store, "af", mark + 1));
    }
    assert!(!holds(&mut store, "af", 1_000_000), "no scan has returned this mark");
}

#[test]
fn only_one_of_two_bookings_in_an_entry_commits() {
    let mut store = Store::new(ValueType::Register);
    let book = |birth, name| Txn::new(birth).scanned("cf", 2).write(name, put("v")).commit();
    store.operate(vec![book(1, "d"), book(2, "e")]);
    assert_eq!(["d", "e"].map(|name| store.row(name).is_some()), [true, false]);
}

#[test]
fn a_span_lock_keeps_out_writes_and_folds_until_its_finish() {
    let mut store = Store::new(ValueType::Counter);
    let (txn, outcome) = lock_span(&mut store, add(1));
    let locked = ["b", "c", "e", "f"].map(|name| is_locked(store.write(name, add(1), None)));
    assert_eq!(locked, [false, true, true, false]);
    assert!(is_locked(store.send(Txn::new(2).write("d", add(1)).prepare("d"))));
    assert!(holds(&mut store, "df", 2), "conditions share the span");
    fold(&mut store, "adg");
    assert_eq!(["a", "d", "g"].map(|name| sum(&store, name)), [1, 0, 0]);
    store.finish(&txn, "c", outcome);
    assert!(store.range("c").locks().is_empty());
    fold(&mut store, "adg");
    assert_eq!(["a", "d", "g"].map(|name| sum(&store, name)), [1, 1, 1]);
}

#[test]
fn a_due_register_fails_the_check_and_stays_while_its_span_is_locked() {
    let mut store = Store::new(ValueType::Register);
    store.write("d", put("v"), Some(50)).unwrap();
    let mark = store.now;
    lock_span(&mut store, put("v"));
    store.now += 100;
    expire(&mut store, "d");
    assert!(!holds(&mut store, "cf", mark));
    assert!(store.row("d").unwrap().exists());
}

#[test]
fn the_check_waits_for_a_prepared_insert() {
    let mut store = Store::new(ValueType::Register);
    store.prepare(&Txn::new(1).write("d", put("v")).write("z", put("v")), ["d", "z"]);
    let mark = store.now;
    assert!(is_locked(check(&mut store, "cf", mark)));
    assert!(holds(&mut store, "ad", mark));
}

#[test]
fn an_insert_that_takes_effect_below_the_mark_and_finishes_later_fails_the_check() {
    let mut store = Store::new(ValueType::Register);
    let insert = Txn::new(1).write("d", put("v")).write("z", put("v"));
    let outcome = store.prepare(&insert, ["d", "z"]);
    store.write("a", put("v"), None).unwrap();
    let mark = store.now;
    store.finish(&insert, "d", outcome);
    assert!(store.row("d").unwrap().changed() < time(mark));
    assert!(!holds(&mut store, "cf", mark));
}

#[test]
fn a_deletion_fails_the_check_after_its_tombstone_is_swept() {
    let mut store = Store::new(ValueType::Register);
    store.write("d", put("v"), None).unwrap();
    let mark = store.now;
    store.write("d", Op::Delete, None).unwrap();
    store.now += 2 * ID_LIFETIME_MS;
    fold(&mut store, "");
    store.apply(&key("a"), sweep(0));
    assert_eq!(store.row("d"), None);
    assert_eq!([mark, mark + 1].map(|mark| holds(&mut store, "cf", mark)), [false, true]);
}

#[test]
fn a_split_divides_a_span_lock() {
    let mut store = Store::new(ValueType::Register);
    let (_, outcome) = lock_span(&mut store, put("v"));
    store.split("e");
    let divided = Txn::new(1).scanned("ce", 2).scanned("ef", 2);
    for name in ["c", "e"] {
        assert!(is_locked(store.write(name, put("w"), None)));
        store.finish(&divided, name, outcome);
        store.write(name, put("w"), None).unwrap();
    }
}

#[test]
fn a_range_votes_only_on_exactly_its_part_of_the_spans() {
    let mut store = Store::new(ValueType::Register);
    let wide = Txn::new(1).scanned("cx", 2);
    let partial = Txn::new(1).scanned("ab", 2).scanned("cf", 2).prepare("a");
    for step in [wide.commit(), wide.prepare("c"), wide.ask("c"), wide.forget("c"), partial] {
        assert_eq!(store.send(step), Err(Refusal::Moved));
    }
}

#[test]
fn a_salvage_needs_the_vote_of_a_range_with_only_a_span() {
    let mut store = Store::new(ValueType::Register);
    let txn = Txn::new(1).scanned("cm", 2).scanned("mx", 2).write("a", put("v"));
    let salvage = |store: &Store| {
        let mut staged = Staged::new(&store.engine);
        let unknown = settle_outside_log(&store.ranges, &[], &mut staged).unwrap();
        (unknown.len(), staged.into_batch().is_empty())
    };
    store.send(txn.prepare("ac")).unwrap();
    assert_eq!(salvage(&store), (1, true));
    store.write("n", put("v"), None).unwrap();
    assert_eq!(store.send(txn.prepare("m")), no(Abort::Condition(1)));
    assert_eq!(salvage(&store), (0, true));
}

#[test]
fn a_vote_depends_on_the_rows_of_its_span_and_finds_them_behind_many_ids() {
    let mut store = Store::new(ValueType::Counter);
    fold(&mut store, &"d".repeat(40));
    let mark = store.now;
    store.write("d\0", add(1), None).unwrap();
    assert!(!holds(&mut store, "cf", mark));
    let txn = Txn::new(1).scanned("cf", mark + 1);
    let deps = store.operate(vec![txn.prepare("c")]).remove(0).deps;
    assert_eq!(deps.exact(RANGE).time, time(mark + 1));
}

#[test]
fn the_spans_of_a_step_share_the_limits_and_tombstones_count() {
    const SCANS: usize = 16;
    let large = Op::Put { value: vec![0; SPAN_BYTES_MAX / SCANS - "d0".len()].into() };
    for (op, rows, abort) in [
        (Op::Delete, SPAN_ROWS_MAX / SCANS, Abort::TooManyRows),
        (large, 1, Abort::TooManyBytes(SPAN_BYTES_MAX as u64 + 1)),
    ] {
        let mut store = Store::new(ValueType::Register);
        let fill =
            (0..rows).fold(Txn::new(1), |txn, row| txn.write(&format!("d{row}"), op.clone()));
        store.send(fill.write("g", Op::Delete).commit()).unwrap();
        let mark = store.now;
        let largest = |birth| (0..SCANS).fold(Txn::new(birth), |txn, _| txn.scanned("cf", mark));
        let vote = store.send(largest(2).commit());
        assert!(matches!(vote, Ok(Vote::Decided(Outcome::Committed(_)))), "{vote:?}");
        assert_eq!(store.send(largest(3).scanned("gh", mark).commit()), no(abort));
    }
}
