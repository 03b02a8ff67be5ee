//! Touches, in every order in which they can meet puts, deletes, expiries and sweeps.

use latitude_range::{Body, Delta, NEWEST_RULES, Op, Touched, ValueRow, ValueType, WriteResult};
use proptest::prelude::*;

use super::{Log, delta, put, seeded, sweep, time};

/// A local touch of the value that `written` has put.
fn touch(birth: u64, written: &Delta, ttl_ms: Option<u64>) -> Delta {
    let Op::Put { value } = written.op.clone() else { panic!("only a put has a value") };
    delta(birth, Op::Touch(Some(Box::new(Touched { version: written.time(), value }))), ttl_ms)
}

/// A put at 100 that expires at 200.
fn login() -> Delta {
    delta(100, put("ada"), Some(100))
}

fn logged_in() -> Log {
    let mut log = Log::new(ValueType::Register);
    log.fold(110, &[login()]);
    log
}

#[test]
fn a_touch_does_not_undo_a_concurrent_delete() {
    let (logout, later_touch) = (delta(120, Op::Delete, None), touch(130, &login(), Some(1_000)));
    for deltas in [[logout.clone(), later_touch.clone()], [later_touch, logout]] {
        let mut log = logged_in();
        assert!(!log.read_with(140, &deltas).unwrap().exists());
        log.fold_late(150, &deltas[0]);
        log.fold_late(160, &deltas[1]);
        assert_eq!(log.value("k"), None);
    }
}

#[test]
fn a_touch_that_is_folded_before_its_put_counts() {
    let mut log = Log::new(ValueType::Register);
    log.fold_late(150, &touch(130, &login(), Some(1_000)));
    log.fold_late(160, &login());
    log.fold_late(170, &touch(120, &login(), Some(5_000)));
    let row = log.row("k").unwrap();
    assert_eq!((row.version, row.expires()), (login().time(), Some(time(1_130))));
    assert_eq!(row.commit_ts.time, time(150), "a fold that loses is no change");
}

#[test]
fn a_touch_that_is_folded_after_the_expiry_counts() {
    let mut log = logged_in();
    log.expire(200);
    log.fold_late(300, &touch(190, &login(), Some(1_000)));
    assert_eq!(log.value("k").unwrap(), "ada");
}

#[test]
fn an_earlier_touch_does_not_revive_a_key_that_a_later_one_has_ended() {
    let mut log = logged_in();
    log.write(140, "k", Op::Touch(None), Some(10));
    log.expire(150);
    log.fold_late(160, &touch(130, &login(), None));
    assert_eq!(log.value("k"), None);
}

#[test]
fn a_touch_does_not_revive_a_key_whose_tombstone_is_swept() {
    let mut log = logged_in();
    log.write(120, "k", Op::Delete, None);
    log.fold(700_000, &[]);
    log.apply(700_001, sweep(0));
    assert_eq!(log.row("k"), None);
    let lagging = [touch(700_010, &login(), None)];
    assert_eq!(log.read_with(700_020, &lagging), None);
    log.fold(700_030, &lagging);
    assert_eq!(log.row("k"), None);
    log.fold_late(700_060, &touch(700_050, &delta(700_040, put("bob"), None), None));
    assert_eq!(log.value("k").unwrap(), "bob", "a new value may arrive with its touch");
}

#[test]
fn a_touch_does_nothing_to_a_key_that_is_absent_or_due() {
    let absent = WriteResult::Mismatch { found: None };
    for (value_type, op) in [(ValueType::Register, put("v")), (ValueType::Flag, Op::Enable)] {
        let mut log = Log::new(value_type);
        assert_eq!(log.write(50, "k", Op::Touch(None), Some(100)), absent);
        assert_eq!(log.row("k"), None);
        log.write(100, "k", op, Some(100));
        assert_ne!(log.write(199, "k", Op::Touch(None), Some(101)), absent);
        assert_eq!(log.write(300, "k", Op::Touch(None), None), absent);
    }
}

#[test]
fn a_late_write_does_not_restore_its_ttl_after_a_persist() {
    let (mut log, add) = (Log::new(ValueType::Counter), || Op::Add { amount: 1 });
    log.write(100, "k", add(), Some(100));
    log.write(150, "k", Op::Touch(None), None);
    log.write(155, "k", add(), None);
    let late = [delta(120, add(), Some(100))];
    assert_eq!(log.read_with(160, &late).unwrap().expires(), None);
    log.fold(170, &late);
    assert_eq!(log.row("k").unwrap().expires(), None);
    log.write(180, "k", add(), Some(100));
    assert_eq!(log.row("k").unwrap().expires(), Some(time(280)));
}

proptest! {
    #![proptest_config(seeded())]

    /// The newest put or delete decides the value, and its latest touch the expiry.
    #[test]
    fn touches_merge_alike_in_any_order_and_with_any_folds(
        steps in prop::collection::vec((0..6, any::<prop::sample::Index>(), prop::option::of(1..1_500u64)), 1..8),
        arrivals in prop::collection::vec(any::<prop::sample::Index>(), 1..16),
        is_raised: bool,
    ) {
        let (mut puts, mut ranked) = (vec![login()], vec![((100, 0), login())]);
        for (birth, (kind, read, ttl_ms)) in (101..).zip(steps) {
            let read = read.get(&puts).clone();
            ranked.push(match kind {
                0 => ((birth, 0), delta(birth, Op::Delete, None)),
                1 => {
                    puts.push(delta(birth, put("new"), ttl_ms));
                    ((birth, 0), puts[puts.len() - 1].clone())
                }
                _ => ((read.id.sequence, birth), touch(birth, &read, ttl_ms)),
            });
        }
        let arrived = || arrivals.iter().map(|index| index.get(&ranked));
        let ((version, _), winner) = arrived().max_by_key(|(rank, _)| *rank).unwrap();
        let expires = winner.ttl_ms().map(|ttl_ms| winner.id.birth.plus_ms(ttl_ms));
        let exists = winner.op != Op::Delete && expires.is_none_or(|expires| expires > time(1_000));
        let expected = (time(*version), exists.then_some(expires));
        let summary = |row: ValueRow| (row.version.time, row.exists().then(|| row.expires()));

        let deltas: Vec<_> = arrived().map(|(_, delta)| delta.clone()).collect();
        let mut log = Log::new(ValueType::Register);
        if is_raised {
            log.apply(2, Body::RaiseRules(NEWEST_RULES));
        }
        for (folded, at) in (0..=deltas.len()).zip((200..).step_by(50)) {
            prop_assert_eq!(log.read_with(1_000, &deltas[folded..]).map(summary), Some(expected));
            deltas.get(folded).into_iter().for_each(|delta| log.fold_late(at, delta));
            log.expire(at + 1);
        }
    }
}
