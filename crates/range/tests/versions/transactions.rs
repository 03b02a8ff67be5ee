//! Transactions on keys of one range.

use latitude_range::{
    Condition, Content, Extension, Op, Operation, Precondition, Refusal, Transaction,
    TransactionWrite, ValueType, WriteResult,
};

use super::{Log, delta, key, operation, put, time};

fn transaction(
    birth: u64,
    conditions: &[(&str, Precondition)],
    writes: &[(&str, Op)],
) -> Operation {
    let condition = |(name, expected): (&str, _)| Condition { key: key(name), expected };
    let write = |(name, op): (&str, _)| TransactionWrite {
        key: key(name),
        op,
        removed_ids: Vec::new(),
        ttl_ms: None,
    };
    let transaction = Transaction {
        conditions: conditions.iter().cloned().map(condition).collect(),
        writes: writes.iter().cloned().map(write).collect(),
    };
    let extensions = vec![Extension::transaction(&transaction)];
    Operation { extensions, ..operation(birth, writes[0].0, Op::Transact, None) }
}

#[test]
fn a_transaction_that_fails_or_is_refused_writes_nothing() {
    let mut log = Log::new(ValueType::Register);
    let conditions = [("a", Precondition::Exists(false)), ("b", Precondition::Exists(true))];
    let results = log.operate(
        100,
        vec![
            transaction(1, &conditions, &[("a", put("v"))]),
            transaction(2, &[], &[("a", put("v")), ("z", put("v"))]),
            transaction(3, &[("z", Precondition::Exists(false))], &[("a", put("v"))]),
            transaction(4, &[], &[("a", put("v")), ("b", Op::Add { amount: 1 })]),
        ],
    );
    let failed = Ok(WriteResult::Failed { condition: 1 });
    assert_eq!(
        results,
        [failed, Err(Refusal::Moved), Err(Refusal::Moved), Err(Refusal::InvalidOp)]
    );
    assert_eq!(log.row("a"), None);
}

#[test]
fn a_retried_transaction_has_its_first_result_and_no_effect() {
    let mut log = Log::new(ValueType::Counter);
    let writes = [("a", Op::Add { amount: -3 }), ("b", Op::Add { amount: 3 })];
    let transfer = transaction(1, &[("a", Precondition::Exists(false))], &writes);
    let first = log.operate(100, vec![transfer.clone()]);
    assert!(matches!(first[0], Ok(WriteResult::Written { .. })));
    assert_eq!(log.operate(200, vec![transfer]), first);
    let sums = ["a", "b"].map(|name| log.row(name).unwrap().content);
    assert_eq!(sums, [Content::Counter(-3), Content::Counter(3)]);
}

#[test]
fn v22_a_condition_detects_a_late_add_that_keeps_the_version() {
    let mut log = Log::new(ValueType::Counter);
    log.write(100, "k", Op::Add { amount: 5 }, None);
    let version = log.row("k").unwrap().version;
    log.fold(200, &[delta(50, Op::Add { amount: 1 }, None)]);
    assert_eq!(log.row("k").unwrap().version, version);
    let reset = |birth, changed| {
        transaction(birth, &[("k", Precondition::Changed(time(changed)))], &[("k", Op::Reset)])
    };
    let results = log.operate(300, vec![reset(1, 100), reset(2, 200)]);
    assert!(matches!(
        results[..],
        [Ok(WriteResult::Failed { .. }), Ok(WriteResult::Written { .. })]
    ));
}
