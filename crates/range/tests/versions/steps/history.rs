//! Reads of an earlier moment than the snapshot's.

use latitude_range::{Body, Expire, History, Op, Rewind, Segment, SegmentDelta, ValueType, Write};
use latitude_types::{Key, KeySpan, Timestamp};

use super::store::{Store, Txn};
use super::{ID_LIFETIME_MS, PARTS};
use crate::versions::{ORIGIN, delta, key, operation, put, sweep, time};

/// The value of a key at a time, with `!` if the read has met a later Finish.
fn value_at(store: &Store, name: &str, moment: Timestamp) -> String {
    let history = &store.history;
    let (reader, lookup) = (store.reader(name), |key: &Key| history.replaced_after(key, moment));
    let rewind = Rewind::new(reader.meta(), moment, &lookup);
    let row = reader.rewinding(&rewind).get(&key(name)).unwrap();
    let value = match row.as_ref().and_then(|row| row.value()) {
        _ if rewind.lacks_row() => return "unknown".into(),
        Some(value) => value.escape_ascii().to_string(),
        None => "none".into(),
    };
    value + if rewind.has_met_finish() { "!" } else { "" }
}

/// The values of `k` after each entry.
fn values(store: &Store) -> String {
    Vec::from_iter((2000..=store.now).map(|ms| value_at(store, "k", time(ms)))).join(" ")
}

fn fold(store: &mut Store, deltas: Vec<SegmentDelta>) {
    let (from, to) = (Timestamp::ZERO, time(store.now).next());
    let segments = vec![Segment { origin: ORIGIN, from, to, span: KeySpan::all(), deltas }];
    store.apply(&key("k"), Body::Write(Write { segments, operations: Vec::new() }));
}

#[test]
fn each_kind_of_change_keeps_its_previous_row_until_it_is_trimmed() {
    let mut store = Store::new(ValueType::Register);
    store
        .operate(vec![operation(1, "k", put("hidden"), None), operation(2, "k", put("put"), None)]);
    store.write("k", Op::Delete, None).unwrap();
    store.write("other", put("v"), None).unwrap();
    let local = delta(store.now, put("folded"), Some(2));
    fold(&mut store, vec![SegmentDelta::Whole(local.encode())]);
    store.apply(&key("k"), Body::Expire(Expire { keys: vec![key("k")], replaced: Vec::new() }));
    assert_eq!(values(&store), "none put none none folded none");

    store.history.trim(store.history.bytes() - 1, Timestamp::ZERO);
    assert_eq!(values(&store), "unknown put none none folded none");
    store.history.trim(usize::MAX, time(2003));
    assert_eq!(values(&store), "unknown unknown none none folded none");
    assert!(store.history.after(Timestamp::ZERO).is_none(), "a copy has no gaps");
    let copy = store.history.after(time(2003)).unwrap();
    assert!(copy.replaced_after(&key("k"), time(2003)).is_some());
    store.history.trim(0, Timestamp::ZERO);
    store.write("k", put("last"), None).unwrap();
    assert_eq!(values(&store), "unknown unknown unknown unknown unknown none last");
}

#[test]
fn a_gap_or_a_sweep_makes_a_row_unknown_and_never_wrong() {
    let mut store = Store::new(ValueType::Register);
    store.write("k", put("first"), None).unwrap();
    let before_gap: History = std::mem::take(&mut store.history);
    store.write("k", put("second"), None).unwrap();
    store.history = before_gap;
    store.write("k", Op::Delete, None).unwrap();
    assert_eq!(values(&store), "none unknown second none");

    store.now += 2 * ID_LIFETIME_MS;
    fold(&mut store, Vec::new());
    store.apply(&key("k"), sweep(0));
    assert_eq!(store.row("k"), None);
    assert_eq!([2002, 2003].map(|ms| value_at(&store, "k", time(ms))), ["unknown", "none"]);
}

#[test]
fn a_transaction_appears_in_all_ranges_at_its_own_time() {
    let mut store = Store::new(ValueType::Register);
    let txn = Txn::new(1000).write("a", put("new")).write("z", put("new"));
    let outcome = store.prepare(&txn, PARTS);
    PARTS.iter().for_each(|part| store.finish(&txn, part, outcome));
    let both_at = |ms| PARTS.map(|name| value_at(&store, name, time(ms))).join(" ");
    assert_eq!([2002, 2003, 2004].map(both_at), ["none! none!", "new new!", "new new"]);
}
