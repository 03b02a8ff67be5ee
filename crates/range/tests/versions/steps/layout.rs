//! Pins the stored forms of steps, votes and records.

use latitude_range::{
    Abort, Auditor, Op, Outcome, Precondition, Record, ValueType, Vote, WriteResult,
};
use latitude_storage::key::local;
use latitude_storage::{Column, View};
use latitude_types::{CommitTimestamp, NodeId, OperationKind, WriteTime};

use super::store::{Store, Txn};
use crate::versions::{ORIGIN, RANGE, id, time};

const PART: &str = "0101610000 010162010000";
const ATTEMPT: &str = "03 01 02100161100162";
const CLIENT: &str = "07070707070707070707070707070707";

fn sample() -> Txn {
    let txn = Txn { fingerprint: 6, dropped: 2, ..Txn::new(5) };
    txn.when("a", Precondition::Exists(false)).write("b", Op::Delete)
}

fn committed() -> Outcome {
    Outcome::Committed(WriteTime::of_log_write(
        CommitTimestamp { time: time(9), node: NodeId(1) },
        0,
    ))
}

#[track_caller]
fn assert_layout(bytes: &[u8], layout: &str) {
    assert_eq!(hex::encode(bytes), layout.replace(' ', ""));
}

#[test]
fn the_layouts_of_steps_never_change() {
    for (step, layout) in [
        (sample().commit(), format!("00 {PART}")),
        (sample().prepare("ab"), format!("01 {PART} 0100 0100 {ATTEMPT} 02")),
        (sample().ask("a"), "02 010161 02".into()),
        (sample().finish("a", committed()), "03 010161 02 00 80808012010100".into()),
        (sample().forget("a"), "04 010161".into()),
    ] {
        assert_eq!(step.extensions[0].kind, 21);
        assert_layout(&step.extensions[0].body, &layout);
    }
}

#[test]
fn the_layout_of_an_early_finish_never_changes() {
    let highest = CommitTimestamp { time: time(9), node: NodeId(1) };
    let step = sample().scanned("ac", 3).early_finish("a", highest);
    assert_layout(&step.extensions[0].body, "05 010161 010161010163 02 8080801201 0110");
    assert!(step.is_early_finish() && !sample().finish("a", committed()).is_early_finish());
}

#[test]
fn the_layouts_of_outcomes_never_change() {
    use Abort::*;
    let stored = |outcome| postcard::to_vec(&WriteResult::Vote(Vote::Decided(outcome))).unwrap();
    assert_layout(&stored(committed()), "06 01 00 80808012010100");
    assert_layout(&stored(Outcome::Aborted(Condition(7))), "06 01 01 0007");
    let others = [
        Bound(7),
        Full(7),
        InvalidOp,
        TooManyRecords,
        Asked,
        KeyspaceDropped,
        IdReused,
        IdExpired,
        IdRetired,
        Lost,
        TooManyRows,
        TooManyBytes(7),
        Overflow(7),
        TooManyChanges,
        NotInteger(7),
    ];
    assert_layout(
        &postcard::to_vec(&others).unwrap(),
        "0107 0207 03 04 05 06 07 08 09 0a 0b 0c07 0d07 0e 0f07",
    );
}

#[test]
fn the_layouts_of_a_record_and_of_a_finished_row_never_change() {
    let mut store = Store { now: 6, ..Store::new(ValueType::Register) };
    let row_key = local::record(RANGE, &id(5, OperationKind::Log));
    assert_layout(
        &row_key,
        &format!("00000000 0000000000000004 04 0000000001400000 {CLIENT} 0000000000000005"),
    );
    for (step, rest) in [
        (sample().prepare("ab"), "00 02 010162010000 010161"),
        (sample().finish("ab", committed()), "0180808012010100 02 00 00"),
    ] {
        store.send(step).unwrap();
        let row = store.engine.get(Column::Base, &row_key).unwrap().unwrap();
        assert_layout(
            &row,
            &format!("01 8080800a{CLIENT}0500 0106 {ATTEMPT} 8080800e01 {rest} 0000000000"),
        );
        store.now = 9;
    }
    assert_layout(
        &store.row("b").unwrap().encode(),
        "01 8080801401 feffffff0f 80808012010100 00 00 0000000000",
    );
    assert_eq!(store.range("a").meta().rules.version, 3);
}

#[test]
fn the_layouts_with_spans_never_change() {
    let txn = Txn { fingerprint: 6, ..Txn::new(5) }.scanned("ac", 3);
    let (span, attempt) = ("0161 010163", "03 01 00");
    let (part, reads) = (format!("01 0161 04 {span} 80808006 00"), format!("01 10 {span} 00"));
    for (step, layout) in [
        (txn.commit(), format!("00 {part}")),
        (txn.prepare("a"), format!("01 {part} 0100 00 {attempt} 00 {reads}")),
        (txn.ask("a"), format!("02 010161 00 01{span}")),
        (txn.finish("a", committed()), format!("03 010161 00 00 80808012010100 01{span}")),
        (txn.forget("a"), format!("04 010161 01{span}")),
    ] {
        assert_layout(&step.extensions[0].body, &layout);
    }
    let mut store = Store { now: 6, ..Store::new(ValueType::Register) };
    store.send(txn.prepare("a")).unwrap();
    assert_layout(
        &store.range("a").locks().records().next().unwrap().encode(),
        &format!(
            "02 8080800a{CLIENT}0500 0106 {attempt} 8080800e01 00 00 00 00 0000000000 {reads} 01{span}"
        ),
    );
}

#[test]
fn the_audit_hashes_a_record_without_its_dependencies() {
    let mut store = Store::new(ValueType::Register);
    store.send(sample().prepare("ab")).unwrap();
    let mut record = Record::clone(store.range("a").locks().records().next().unwrap());
    let audited = |record: &Record| {
        let mut auditor = Auditor::new(RANGE);
        auditor.add(&local::record(RANGE, &record.id), &record.encode()).unwrap();
        auditor.finish()
    };
    let expected = audited(&record);
    record.deps.seen.advance(ORIGIN, time(3));
    assert_eq!(audited(&record), expected);
    record.shared.clear();
    assert_ne!(audited(&record), expected);
}
