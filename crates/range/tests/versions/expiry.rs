//! Keys with a TTL, and local writes that arrive after their expiry.

use latitude_range::{Content, Expected, Op, ValueType, WriteResult};

use super::{Log, delta, key, put, time};

/// A register `k` that was written at 100, and expires at 200.
fn expiring() -> Log {
    let mut log = Log::new(ValueType::Register);
    log.write(100, "k", put("first"), Some(100));
    log
}

#[test]
fn an_expiry_removes_a_key_only_if_it_is_due_at_that_log_position() {
    let mut log = expiring();
    log.expire(199);
    assert_eq!(log.value("k").unwrap(), "first");
    log.expire(200);
    assert_eq!(log.value("k"), None);

    for refreshed_for in [Some(100), None] {
        let mut log = expiring();
        log.write(150, "k", put("refreshed"), refreshed_for);
        log.expire(200);
        assert_eq!(log.row("k").unwrap().expires(), refreshed_for.map(|ms| time(150 + ms)));
        assert_eq!(log.value("k").unwrap(), "refreshed");
    }
}

#[test]
fn a_conditional_write_finds_a_due_register_absent() {
    let mut log = expiring();
    let if_absent =
        || Op::CompareAndSet { expected: Expected::Absent, new_value: Some("next".into()) };
    assert!(matches!(log.write(199, "k", if_absent(), None), WriteResult::Mismatch { .. }));
    assert!(matches!(log.write(200, "k", if_absent(), None), WriteResult::Written { .. }));
    assert_eq!(log.row("k").unwrap().expires(), None);
}

#[test]
fn v2_a_refresh_that_was_born_in_time_wins_after_the_expiry() {
    let mut log = expiring();
    log.expire(200);
    log.fold(300, &[delta(150, put("refreshed"), Some(1_000))]);
    assert_eq!(log.value("k").unwrap(), "refreshed");
    assert_eq!(log.row("k").unwrap().expires(), Some(time(1_150)));
}

#[test]
fn v3_an_older_write_loses_to_an_expired_one() {
    let mut log = expiring();
    log.expire(200);
    log.fold(300, &[delta(50, put("older"), None)]);
    assert_eq!(log.value("k"), None);
}

#[test]
fn v4_a_write_that_expires_before_its_fold_still_replaces_the_old_value() {
    let mut log = Log::new(ValueType::Register);
    log.write(100, "k", put("replaced"), None);
    log.fold(300, &[delta(150, put("brief"), Some(10))]);
    assert_ne!(log.value("k"), Some("replaced".into()));
}

#[test]
fn v5_a_late_fold_leaves_no_expired_value() {
    let mut log = Log::new(ValueType::Register);
    let brief = delta(150, put("brief"), Some(10));
    log.fold(300, std::slice::from_ref(&brief));
    let row = log.row("k").unwrap();
    assert_eq!((row.version, row.content), (brief.time(), Content::Deleted));
}

#[test]
fn v6_a_fold_that_loses_keeps_the_expiry() {
    let mut log = expiring();
    log.fold(150, &[delta(50, put("older"), None), delta(60, put("older"), Some(9_000))]);
    assert_eq!(log.value("k").unwrap(), "first");
    assert_eq!(log.row("k").unwrap().expires(), Some(time(200)));
}

#[test]
fn without_lives_a_counter_expires_only_after_every_add_in_time_is_folded() {
    let mut log = Log::new(ValueType::Counter);
    let sum = |log: &Log| log.row("k").unwrap().content;
    log.write(100, "k", Op::Add { amount: 5 }, Some(100));
    log.write(160, "k", Op::Add { amount: 0 }, None);
    log.expire(250);
    let add = delta(150, Op::Add { amount: 1 }, Some(1_000));
    log.fold(300, std::slice::from_ref(&add));
    log.expire(301);
    assert_eq!(sum(&log), Content::Counter(6));
    log.write(400, "k", Op::Add { amount: 1 }, None);
    log.fold(1_200, &[]);
    log.expire(1_201);
    assert_eq!(sum(&log), Content::Deleted, "an add without a TTL keeps the expiry");
    log.fold(1_400, &[latitude_range::Delta { origin_ts: time(1_300), ..add }]);
    assert_eq!(sum(&log), Content::Deleted, "a late copy of an add counts again");
}

#[test]
fn a_reader_hides_a_key_of_any_type_by_its_clock() {
    for (value_type, op) in
        [(ValueType::Register, put("v")), (ValueType::Counter, Op::Add { amount: 1 })]
    {
        let mut log = Log::new(value_type);
        log.write(100, "k", op, Some(100));
        let exists_at = |now| {
            let reader = log.0.reader().unwrap().hiding_expired(time(now));
            reader.get(&key("k")).unwrap().unwrap().exists()
        };
        assert_eq!([199, 200].map(exists_at), [true, false]);
    }
}
