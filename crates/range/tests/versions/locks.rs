//! Taking, renewing and releasing the lock `k`.

use latitude_range::{Extension, LockOp, Op, Refusal, ValueType, WriteResult};

use super::{Log, operation, time};

const TTL: Option<u64> = Some(100);

fn take() -> Op {
    Op::Lock(LockOp::Take { value: "holder".into() })
}

fn renew(fence: u64) -> Op {
    Op::Lock(LockOp::Renew { fence: time(fence) })
}

fn release(fence: u64) -> Op {
    Op::Lock(LockOp::Release { fence: time(fence) })
}

/// Whether the operation was applied, and the time of the version in its result.
fn lock(log: &mut Log, at: u64, op: Op) -> (bool, Option<u64>) {
    match log.write(at, "k", op, TTL) {
        WriteResult::Written { version } => (true, Some(version.time.ms())),
        WriteResult::Mismatch { found } => (false, found.map(|version| version.time.ms())),
        other => panic!("not the result of a lock: {other:?}"),
    }
}

#[test]
fn v10_one_entry_gives_a_lock_to_only_one_holder() {
    let mut log = Log::new(ValueType::Register);
    let operations = [(1, take()), (2, release(100)), (3, take())];
    let operations = operations.map(|(birth, op)| operation(birth, "k", op, TTL));
    let results = log.operate(100, operations.to_vec());
    assert!(matches!(results[1], Ok(WriteResult::Written { .. })), "{results:?}");
    assert_eq!(results[2], Err(Refusal::FenceInUse));
    let retried = log.operate(101, operations[2..].to_vec());
    assert!(
        matches!(retried[0], Ok(WriteResult::Written { version }) if version.time == time(101))
    );
}

#[test]
fn a_renewal_moves_only_the_expiry_and_counts_until_the_lock_is_removed() {
    let mut log = Log::new(ValueType::Register);
    lock(&mut log, 100, take());
    assert_eq!(lock(&mut log, 250, renew(100)), (true, Some(100)));
    let row = log.row("k").unwrap();
    assert_eq!((row.commit_ts.time, row.expires()), (time(100), Some(time(350))));
    assert_eq!(lock(&mut log, 349, take()), (false, Some(100)));
    log.expire(350);
    assert_eq!(lock(&mut log, 351, renew(100)), (false, None));
}

#[test]
fn a_former_holder_cannot_renew_or_release_the_lock() {
    let mut log = Log::new(ValueType::Register);
    lock(&mut log, 100, take());
    assert_eq!(lock(&mut log, 200, take()), (true, Some(200)));
    assert_eq!(lock(&mut log, 201, renew(100)), (false, Some(200)));
    assert_eq!(lock(&mut log, 202, release(100)), (false, Some(200)));
    assert_eq!(log.row("k").unwrap().expires(), Some(time(300)));
}

#[test]
fn a_timed_lock_has_the_time_of_its_last_renewal_until_it_is_overwritten() {
    let timed = |log: &mut Log, at: u64, op: Op| {
        let mut operation = operation(at, "k", op, TTL);
        operation.extensions.push(Extension::timed_lock());
        log.operate(at, vec![operation]);
        log.row("k").unwrap().renewed()
    };
    let mut log = Log::new(ValueType::Register);
    lock(&mut log, 100, take());
    assert_eq!(log.row("k").unwrap().renewed(), None, "an earlier entry keeps its effect");
    assert_eq!(timed(&mut log, 110, renew(100)), Some(time(110)));
    lock(&mut log, 120, renew(100));
    assert_eq!(timed(&mut log, 130, take()), Some(time(120)), "a failed attempt is no renewal");
    assert_eq!(timed(&mut log, 300, take()), Some(time(300)));
    log.write(310, "k", super::put("v"), TTL);
    assert_eq!(log.row("k").unwrap().renewed(), None);
}
