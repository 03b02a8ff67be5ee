//! Kept changes: the rows that apply records, and the events of a reader after splits, merges and sweeps.

use latitude_range::{
    Body, Budget, Cause, Change, ChangeDetail, Delta, Entry, Expire, JoinError, KeepChanges,
    LIVES_RULES, Segment, SegmentDelta, TRANSACTION_KEPT_BYTES_MAX, Value, Write,
};
use latitude_storage::{Column, Scan, View, key as row_key};
use latitude_types::{KeySpan, RangeId, Timestamp};

use super::*;
use crate::versions::{KEYSPACE, ORIGIN, RANGE, delta, entry, key, sweep};

const KEPT_MS: u64 = 3_600_000;
const GRACE_MS: u64 = 120_000;
const MIB: usize = 1 << 20;
const ALL: Budget = Budget::About(usize::MAX);

fn setting(ms: u64, version: u64) -> Body {
    Body::KeepChanges(KeepChanges { ms, directory: (1, version) })
}

fn large(len: usize) -> Op {
    Op::Put { value: vec![b'v'; len].into() }
}

fn text(content: &Content, value_type: ValueType) -> String {
    match content.value(value_type) {
        _ if *content == Content::Deleted => "-".into(),
        Value::Register(Some(value)) if value.len() > 100 => format!("{}B", value.len()),
        Value::Register(Some(value)) => value.escape_ascii().to_string(),
        Value::Counter(Some(sum)) => sum.to_string(),
        Value::Set(names) => format!("[{}]", names.concat().escape_ascii()),
        other => format!("{other:?}"),
    }
}

/// Such as `k:old>new`, with `~` for a partial change and `!` for an expiry.
fn describe((change, detail): &(Change, ChangeDetail), value_type: ValueType) -> String {
    let old = detail.old.as_ref().map_or("-".into(), |old| text(&old.content, value_type));
    let sign = match change.cause {
        Cause::Expired => '!',
        _ if detail.is_partial => '~',
        _ => '>',
    };
    format!(
        "{}:{old}{sign}{}",
        change.key.as_bytes().escape_ascii(),
        text(&change.content, value_type)
    )
}

impl Store {
    fn keeping(value_type: ValueType) -> Self {
        let mut store = Self::new(value_type);
        for name in PARTS {
            store.apply(&key(name), Body::RaiseRules(LIVES_RULES));
            store.apply(&key(name), Body::ReplaceDeps);
            store.apply(&key(name), setting(KEPT_MS, 1));
        }
        store
    }

    /// Reads pages of some keys of one range, as a watch does. Returns the changes of each page, and then `gap` if any.
    fn pages(&self, name: &str, keys: &KeySpan, mark_ms: u64) -> Vec<String> {
        let (reader, mut pages) = (self.reader(name), Vec::new());
        let (value_type, last) = (reader.meta().value_type, reader.meta().last_commit_ts.time);
        let cluster = latitude_types::ClusterIdentity {
            id: latitude_types::ClusterId([1; 16]),
            incarnation: 1,
        };
        let since = latitude_range::Since::After(time(mark_ms));
        let mut position = latitude_range::Position::new(cluster, KEYSPACE, keys.clone(), since);
        loop {
            let pieces = position
                .within(keys)
                .into_iter()
                .map(|(span, since)| (span, since.mark().unwrap()));
            let page = reader.kept_changes(&Vec::from_iter(pieces), last, ALL).unwrap();
            let changes =
                Vec::from_iter(page.changes.iter().map(|change| describe(change, value_type)));
            pages.extend((!changes.is_empty()).then(|| changes.join(" ")));
            if !page.gaps.is_empty() {
                pages.push("gap".into());
            }
            if !page.has_more || !page.gaps.is_empty() {
                return pages;
            }
            page.marks.iter().for_each(|(span, mark)| position.raise(span, *mark));
        }
    }

    /// The changes in the range of a key.
    fn changes(&self, name: &str, mark_ms: u64) -> String {
        self.pages(name, &self.range(name).meta().span, mark_ms).join(" ")
    }

    /// Folds local writes of the key `k`, which their origin has just accepted.
    fn fold(&mut self, deltas: &[Delta]) {
        let first = self.now;
        self.now += deltas.len() as u64 + 1;
        let carry = |(at, delta): (u64, &Delta)| {
            SegmentDelta::Whole(Delta { origin_ts: time(at), ..delta.clone() }.encode())
        };
        let (from, to, deltas) =
            (Timestamp::ZERO, time(self.now), (first + 1..).zip(deltas).map(carry).collect());
        let segments = vec![Segment { origin: ORIGIN, from, to, span: KeySpan::all(), deltas }];
        self.apply(&key("k"), Body::Write(Write { segments, operations: Vec::new() }));
    }

    /// The numbers of changes and of index rows in the store.
    fn kept_rows(&self) -> (usize, usize) {
        let rows = self
            .engine
            .scan(Column::Base, Scan::all())
            .filter_map(|row| row_key::base::decode(&row.unwrap().0));
        let changes = rows.filter(|row| matches!(row.kind, row_key::base::RowKind::Change(_)));
        (
            changes.count(),
            self.engine.scan(Column::Node, row_key::node::all_changes().scan()).count(),
        )
    }
}

#[test]
fn each_write_and_expiry_of_a_register_is_kept_with_its_old_value() {
    let mut store = Store::keeping(ValueType::Register);
    let born = store.now;
    store.operate(vec![
        operation(born, "a", put("1"), None),
        operation(born - 1, "a", put("2"), None),
    ]);
    store.write("b", put("brief"), Some(5)).unwrap();
    store.write("c", put("due"), Some(5)).unwrap();
    store.now += 10;
    store.apply(&key("b"), Body::Expire(Expire { keys: vec![key("b")], replaced: Vec::new() }));
    store.write("c", put("over"), None).unwrap();
    store.write("a", Op::Delete, None).unwrap();
    assert_eq!(store.changes("a", 0), "a:->1 a:1>2 b:->brief c:->due b:brief!- c:due>over a:2>-");
    assert_eq!(store.pages("a", &KeySpan::of_key(&key("a")), born + 1), ["a:2>-"]);
}

#[test]
fn a_fold_that_loses_or_repeats_a_write_is_no_change() {
    let mut store = Store::keeping(ValueType::Register);
    store.fold(&[
        delta(1500, put("won"), None),
        delta(1400, put("lost"), None),
        delta(1600, put("next"), None),
    ]);
    assert_eq!(store.changes("k", 0), "k:->won k:won>next");
    let mut store = Store::keeping(ValueType::Counter);
    store.fold(&[delta(1500, add(5), None), delta(1500, add(5), None), delta(1400, add(2), None)]);
    assert_eq!(store.changes("k", 0), "k:->5 k:5>7");
}

#[test]
fn a_set_keeps_only_the_named_elements_unless_others_change() {
    let mut store = Store::keeping(ValueType::Set);
    let add = |element: &'static str| Op::SetAdd { element: element.into() };
    store.write("k", add("a"), Some(100)).unwrap();
    store.write("k", add("b"), None).unwrap();
    store.write("k", Op::SetRemove { element: "a".into() }, None).unwrap();
    let refresh = delta(store.now, add("c"), Some(10_000));
    store.now += 200;
    store.write("k", add("d"), None).unwrap();
    // The late refresh joins the hidden life with the shown one.
    store.fold(&[refresh]);
    store.write("k", Op::Delete, None).unwrap();
    assert_eq!(
        store.changes("k", 0),
        "k:->[a] k:[]~[b] k:[a]~[] k:[b]!- k:->[d] k:[d]>[bcd] k:[bcd]>-"
    );
}

#[test]
fn a_transaction_is_kept_at_its_finish_and_an_abort_is_not() {
    let mut store = Store::keeping(ValueType::Counter);
    store.write("a", add(5), None).unwrap();
    let (mark, aborted) = (store.now, Txn::new(9).write("z", add(9)).write("a", add(9)));
    store.send(aborted.prepare("a")).unwrap();
    store.finish(&aborted, "a", Outcome::Aborted(Abort::Asked));
    let transfer = Txn::new(10).write("z", add(3)).write("a", take(3));
    let outcome = store.prepare(&transfer, PARTS);
    assert_eq!(store.changes("a", mark), "");
    let changed = PARTS.map(|name| {
        store.finish(&transfer, name, outcome);
        let pieces = [(KeySpan::of_key(&key(name)), time(mark))];
        store.reader(name).kept_changes(&pieces, time(store.now), ALL).unwrap().changes[0].0.changed
    });
    assert_eq!(PARTS.map(|name| store.changes(name, mark)), ["a:5>2", "z:->3"]);
    assert_eq!(changed[0], changed[1]);
}

#[test]
fn a_reader_follows_its_keys_through_splits_and_merges() {
    let mut store = Store::keeping(ValueType::Register);
    for name in ["a", "x", "z"] {
        store.write(name, put("1"), None).unwrap();
    }
    store.merge(RangeId(20));
    store.write("a", put("2"), None).unwrap();
    store.write("z", put("2"), None).unwrap();
    store.split("y");
    store.write("z", put("3"), None).unwrap();
    store.write("x", put("3"), None).unwrap();
    assert_eq!(store.changes("a", 0), "a:->1 x:->1 a:1>2 x:1>3");
    assert_eq!(store.changes("z", 0), "z:->1 z:1>2 z:2>3");
}

#[test]
fn a_sweep_resets_only_the_readers_that_have_missed_its_changes() {
    let mut store = Store::keeping(ValueType::Register);
    store.write("z", put("idle"), None).unwrap();
    let before = store.now;
    store.write("a", put("1"), None).unwrap();
    store.merge(RangeId(20));
    store.write("b", Op::Delete, None).unwrap();
    let after = store.now;
    store.now += KEPT_MS + GRACE_MS - 100;
    store.fold(&[]);
    store.apply(&key("a"), sweep(0));
    assert_eq!(store.kept_rows(), (3, 3));
    assert!(store.row("b").is_some(), "a tombstone stays as long as its change");
    store.now += 200;
    store.write("a", put("2"), None).unwrap();
    store.apply(&key("a"), sweep(0));
    assert_eq!(store.kept_rows(), (1, 1));
    assert_eq!(
        [before, after - 1, after].map(|mark| store.changes("a", mark)),
        ["gap", "gap", "a:1>2"]
    );
}

#[test]
fn the_sweeps_of_one_half_do_not_reset_a_reader_of_the_other() {
    let mut store = Store::keeping(ValueType::Register);
    let idle = store.now;
    store.write("a", put("1"), None).unwrap();
    store.now += 2 * KEPT_MS;
    store.merge(RangeId(20));
    store.apply(&key("a"), sweep(0));
    store.write("z", put("1"), None).unwrap();
    assert_eq!(store.pages("z", &KeySpan::prefix(b"z"), idle), ["z:->1"]);
    assert_eq!(store.pages("a", &KeySpan::prefix(b"a"), idle), ["gap"]);
}

#[test]
fn a_time_without_the_setting_is_a_gap_and_a_late_entry_changes_nothing() {
    let mut store = Store::keeping(ValueType::Register);
    store.write("a", put("1"), None).unwrap();
    let kept = store.now;
    store.apply(&key("a"), setting(0, 3));
    store.apply(&key("a"), setting(KEPT_MS, 2));
    store.write("a", put("lost"), None).unwrap();
    let lost = store.now;
    store.apply(&key("a"), sweep(0));
    assert_eq!(store.kept_rows(), (0, 0));
    store.apply(&key("a"), setting(KEPT_MS, 4));
    store.write("a", put("2"), None).unwrap();
    assert_eq!(
        [0, kept, lost + 1].map(|mark| store.changes("a", mark)),
        ["gap", "gap", "a:lost>2"]
    );

    store.apply(&key("z"), setting(0, 5));
    store.freeze(RangeId(20));
    assert_eq!(store.try_join().unwrap_err(), JoinError::KeptChanges);
}

#[test]
fn a_full_entry_refuses_further_operations_and_stops_its_fold() {
    let mut store = Store::keeping(ValueType::Register);
    for name in ["a", "b", "c", "k"] {
        store.write(name, large(3 * MIB), None).unwrap();
    }
    let (mark, deletes) = (store.now, ["a", "b", "c"]);
    let replies = store.operate(
        (1..).zip(deletes).map(|(at, name)| operation(at, name, Op::Delete, None)).collect(),
    );
    assert_eq!(
        Vec::from_iter(replies.into_iter().map(|reply| reply.result.err())),
        [None, None, Some(Refusal::EntryFull)]
    );
    let (born, first) = (store.now, store.now + 1);
    store.fold(&[delta(born + 1, large(2 * MIB), None), delta(born + 2, put("later"), None)]);
    let folded = store.range("k").meta().origins[0].folded;
    assert!((time(first)..time(first + 1)).contains(&folded));
    assert_eq!(store.changes("a", mark), "a:3145728B>- b:3145728B>- k:3145728B>2097152B");
}

#[test]
fn a_transaction_that_exceeds_a_message_is_paged_by_key_and_a_larger_one_aborts() {
    let (mut store, names) = (Store::keeping(ValueType::Register), ["e", "d", "c", "b", "a"]);
    for name in names {
        store.write(name, large(TRANSACTION_KEPT_BYTES_MAX / 5), None).unwrap();
    }
    let delete = |birth, count| {
        names[..count].iter().fold(Txn::new(birth), |txn, name| txn.write(name, Op::Delete))
    };
    let mark = store.now;
    assert_eq!(store.send(delete(1, 5).commit()), no(Abort::TooManyChanges));
    store.send(delete(2, 3).commit()).unwrap();
    let pages = store.pages("a", &store.range("a").meta().span, mark);
    assert_eq!(pages, ["c:6710886B>-", "d:6710886B>-", "e:6710886B>-"]);
}

#[test]
fn the_layouts_of_kept_changes_never_change() {
    let mut store = Store::keeping(ValueType::Register);
    let switch = entry(9, setting(KEPT_MS, 7));
    assert_eq!(Entry::decode(&switch.encode()).as_ref(), Ok(&switch));
    store.write("a", put("old"), Some(50)).unwrap();
    store.write("a", put("new"), None).unwrap();
    let mut samples = vec![hex::encode(switch.encode())];
    for (column, rows) in [
        (Column::Base, row_key::base::beside_value(KEYSPACE, &key("a"))),
        (Column::Node, row_key::node::all_changes()),
    ] {
        let rows = store.engine.scan(column, rows.scan()).map(Result::unwrap);
        samples.extend(
            rows.map(|(row_key, row)| format!("{} {}", hex::encode(row_key), hex::encode(row))),
        );
    }
    for row in [row_key::local::meta(RANGE), row_key::local::keeping(RANGE)] {
        samples.push(hex::encode(store.engine.get(Column::Base, &row).unwrap().unwrap()));
    }
    assert_eq!(samples.join("\n"), include_str!("kept.hex").trim_end());
}
