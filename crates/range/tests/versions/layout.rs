//! Pins the stored forms of expiry and transactions, and the positions that clients keep.

use latitude_range::{
    Body, Condition, Edit, Expire, Extension, LIVES_RULES, LockOp, Op, Position, Precondition,
    Since, Touched, Transaction, TransactionWrite, ValueRow, ValueType, WriteResult,
};
use latitude_storage::key::{base, node};
use latitude_types::{ClusterId, ClusterIdentity, KeySpan, OperationKind, WriteTime};

use super::{KEYSPACE, Log, entry, id, key, operation, put, sweep, time, ttl};

fn hex_of(value: &impl serde::Serialize) -> String {
    hex::encode(postcard::to_vec(value).unwrap())
}

#[test]
fn the_layouts_of_an_expiry_and_of_a_keeping_sweep_never_change() {
    let header = "8080801201040110";
    let expire = |replaced| Body::Expire(Expire { keys: vec![key("a"), key("b")], replaced });
    for (body, kind, rest) in [
        (expire(Vec::new()), "0f", "0201610162"),
        (expire(vec![latitude_types::NodeId(3)]), "0f", "02016101620103"),
        (sweep(300), "10", "000000640000ac02"),
    ] {
        assert_eq!(hex::encode(entry(9, body).encode()), format!("01{kind}{header}{rest}"));
    }
}

#[test]
fn the_layouts_of_a_ttl_an_expiry_and_its_hint_never_change() {
    assert_eq!(hex_of(&ttl(Some(300))), "011008000000000000012c");
    let mut log = Log::new(ValueType::Register);
    log.write(7, "k", put("v"), Some(2));
    assert_eq!(hex_of(&log.row("k").unwrap().extensions), "0111080000000002400000");
    let hint = node::expiry(time(9), KEYSPACE, &key("k"));
    assert_eq!(hex::encode(hint), "100000000002400000000000106b");
}

#[test]
fn the_layouts_of_a_transaction_and_of_its_failure_never_change() {
    let version = WriteTime::of_log_write(entry(9, sweep(0)).commit_ts, 2);
    let conditions = [
        Precondition::Exists(true),
        Precondition::Value("v".into()),
        Precondition::Version(version),
        Precondition::Changed(time(9)),
    ];
    let write = TransactionWrite {
        key: key("b"),
        op: Op::Delete,
        removed_ids: Vec::new(),
        ttl_ms: Some(300),
    };
    let conditions = conditions.map(|expected| Condition { key: key("a"), expected }).to_vec();
    let Extension { kind, body } =
        Extension::transaction(&Transaction { conditions, writes: vec![write] });
    let layout = [
        "04",
        "01610001",
        "0161010176",
        "01610280808012010102",
        "01610380808012",
        "010162010001ac02",
    ];
    assert_eq!((kind, hex::encode(body)), (18, layout.concat()));
    assert_eq!(hex_of(&WriteResult::Failed { condition: 3 }), "0403");
}

#[test]
fn the_layout_of_a_claim_never_changes() {
    assert_eq!(hex_of(&Extension::claim(0x1122_3344_5566_7788)), "17081122334455667788");
}

#[test]
fn the_layouts_of_a_sum_limit_and_of_its_result_never_change() {
    assert_eq!(hex_of(&Extension::sum_limit()), "1900");
    assert_eq!(hex_of(&WriteResult::Overflow { write: 3 }), "0703");
    assert_eq!(hex_of(&WriteResult::NotInteger { write: 3 }), "0803");
}

#[test]
fn the_layouts_of_a_timed_lock_and_of_its_row_never_change() {
    assert_eq!(hex_of(&Extension::timed_lock()), "1a00");
    let mut take = operation(7, "k", Op::Lock(LockOp::Take { value: "v".into() }), Some(2));
    take.extensions.push(Extension::timed_lock());
    let mut log = Log::new(ValueType::Register);
    log.operate(7, vec![take]);
    let stored = concat!(
        "018080800e01008080800e010100010176",
        "02110800000000024000001b080000000001c00000",
        "0000000000"
    );
    assert_eq!(hex::encode(log.row("k").unwrap().encode()), stored);
    let row = ValueRow::decode(&hex::decode(stored).unwrap()).unwrap();
    assert_eq!((row.renewed(), row.expires()), (Some(time(7)), Some(time(9))));
}

#[test]
fn the_layout_of_a_fingerprint_never_changes() {
    assert_eq!(hex_of(&Extension::fingerprint(0x1122_3344_5566_7788)), "13081122334455667788");
}

#[test]
fn the_layout_of_a_position_never_changes() {
    let cluster = ClusterIdentity { id: ClusterId([7; 16]), incarnation: 1 };
    let span = |start: &str| KeySpan::new(start.as_bytes(), None).unwrap();
    let mut position = Position::new(cluster, KEYSPACE, span("a"), Since::Now);
    position.set(&span("b"), Since::Start, Default::default());
    let (head, mut seen) = (position.encode(), latitude_types::OriginTimestamps::default());
    seen.advance(latitude_types::NodeId(2), time(8));
    position.set(&span("c"), Since::After(time(9)), seen);
    let continuation = position.encode_continuation([&span("c")]);
    let layout = format!(
        "01{}0110016100020161000000016201000086ce72e001016300028080801201028080801000bc40523e",
        "07".repeat(16)
    );
    assert_eq!(hex::encode([head, continuation].concat()), layout);
}

#[test]
fn the_layout_of_a_position_with_unfolded_deltas_never_changes() {
    let cluster = ClusterIdentity { id: ClusterId([7; 16]), incarnation: 1 };
    let mut position = Position::new(cluster, KEYSPACE, KeySpan::all(), Since::Now);
    position.encodes_unfolded = true;
    let (head, mut unfolded) = (position.encode(), latitude_types::OriginTimestamps::default());
    unfolded.advance(latitude_types::NodeId(2), time(8));
    let span = KeySpan::new(b"c", None).unwrap();
    position.set_with_unfolded(&span, Since::After(time(9)), Default::default(), unfolded);
    let bytes = [head, position.encode_continuation([&span])].concat();
    let layout = format!(
        "02{}01100000010000000000004da9563f010163000280808012000001028080801000170e8762",
        "07".repeat(16)
    );
    assert_eq!(hex::encode(&bytes), layout);
    assert_eq!(Position::decode(&bytes), Ok(position));
}

#[test]
fn the_layout_of_a_compact_position_never_changes() {
    let cluster = ClusterIdentity { id: ClusterId([7; 16]), incarnation: 1 };
    let mut position = Position::new(cluster, KEYSPACE, KeySpan::all(), Since::Now);
    position.encodes_unfolded = true;
    let mut seen = latitude_types::OriginTimestamps::default();
    seen.advance(latitude_types::NodeId(2), time(8));
    let span = |start: &str| KeySpan::new(start.as_bytes(), None).unwrap();
    position.set_with_unfolded(&span("job/1"), Since::After(time(9)), seen.clone(), seen.clone());
    position.set(&span("job/2"), Since::After(time(7).next()), seen);
    position.set(&span("k"), Since::Start, Default::default());
    let layout = format!(
        "03{}011000000104000000000000056a6f622f310212000101021000000101021000000401320203010001000000016b01010000009bac82d1",
        "07".repeat(16)
    );
    assert_eq!(hex::encode(position.encode_compact()), layout);
    assert_eq!(Position::decode(&hex::decode(layout).unwrap()), Ok(position));
}

#[test]
fn the_layout_of_raised_rules_never_changes() {
    let raise = entry(9, Body::RaiseRules(2));
    assert_eq!(hex::encode(raise.encode()), "0111808080120104011002");
    assert_eq!(latitude_range::Entry::decode(&raise.encode()), Ok(raise));
}

#[test]
fn the_layout_of_the_entry_that_makes_folds_replace_dependencies_never_changes() {
    let replace = entry(9, Body::ReplaceDeps);
    assert_eq!(hex::encode(replace.encode()), "01128080801201040110");
    assert!(latitude_range::Entry::decode(&[&replace.encode()[..], &[0]].concat()).is_err());
    assert_eq!(latitude_range::Entry::decode(&replace.encode()), Ok(replace));
}

#[test]
fn the_layouts_of_lives_and_of_their_rules_never_change() {
    let switch = entry(9, Body::RaiseRules(LIVES_RULES));
    assert_eq!(hex::encode(switch.encode()), "011180808012010401108004");
    // The shown life starts at 9, and one from 7 to 9 is hidden. Its sum, its mark and the elements follow.
    let head = "80808012018080800e0180808012";
    let element = format!("8080800e{}0700018080800e0100016100", "07".repeat(16));
    for (value_type, op, extensions) in [
        (ValueType::Counter, Op::Add { amount: 5 }, format!("011c12{head}010a0100")),
        (
            ValueType::Set,
            Op::SetAdd { element: "a".into() },
            format!("011c31{head}000101{element}"),
        ),
    ] {
        let mut log = Log::new(value_type);
        log.apply(2, switch.body.clone());
        log.write(7, "k", op, Some(2));
        let next = if value_type == ValueType::Set {
            Op::SetAdd { element: "b".into() }
        } else {
            Op::Add { amount: 1 }
        };
        log.write(9, "k", next, None);
        assert_eq!(hex_of(&log.row("k").unwrap().extensions), extensions);
        assert_eq!(hex_of(&log.0.reader().unwrap().meta().rules), "8104");
    }
}

#[test]
fn the_layouts_of_touches_never_change() {
    let version = WriteTime::of_log_write(entry(9, sweep(0)).commit_ts, 2);
    let local = Op::Touch(Some(Box::new(Touched { version, value: "v".into() })));
    assert_eq!([Op::Touch(None), local].map(|op| hex_of(&op)), ["0e00", "0e01808080120101020176"]);
    for (value_type, op, extensions) in [
        (ValueType::Register, put("v"), "01140780808012010100"),
        (ValueType::Flag, Op::Enable, "011108ffffffffffffffff"),
    ] {
        let mut log = Log::new(value_type);
        log.write(7, "k", op, Some(5));
        log.write(9, "k", Op::Touch(None), None);
        assert_eq!(hex_of(&log.row("k").unwrap().extensions), extensions);
    }
}

#[test]
fn the_layouts_of_an_edit_its_result_and_its_ids_never_change() {
    let (add, put, remove) = (vec!["a".into()], vec![("b".into(), "v".into())], vec!["c".into()]);
    let edit = Op::Edit(Box::new(Edit { add, put, remove, report: true }));
    assert_eq!(hex_of(&edit), "0f010161010162017601016301");
    let version = WriteTime::of_log_write(entry(9, sweep(0)).commit_ts, 2);
    assert_eq!(
        hex_of(&WriteResult::Edited { version, existed: vec![true, false] }),
        "0580808012010102020100"
    );
    let part = id(9, OperationKind::Local).part(300);
    assert_eq!(hex_of(&part), format!("80808012{}0902ac02", "07".repeat(16)));
    let row = base::id_key(KEYSPACE, &key("k"), &part);
    assert!(hex::encode(&row).ends_with("07000000000000000903012c"));
    assert_eq!(base::decode(&row).unwrap().kind, base::RowKind::Id(part));
}
