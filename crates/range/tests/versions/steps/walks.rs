//! Steps with the report of a leader's walk.

use std::ops::ControlFlow;

use latitude_range::{
    Abort, Body, Delta, Expire, LockOp, NOTED_BYTES_MAX, NOTED_KEYS_MAX, Op, Operation, Outcome,
    Precondition, Refusal, Reply, SHORT_SPAN_BYTES_MAX, SPAN_BYTES_MAX, SPAN_ROWS_MAX, Segment,
    SegmentDelta, SpanNotes, Staged, ValueType, Vote, Walked, Write, WriteResult,
};
use latitude_types::{KEY_LEN_MAX, KeySpan, Timestamp};
use proptest::prelude::*;

use super::store::{Store, Txn};
use super::{ID_LIFETIME_MS, add, no};
use crate::versions::{ORIGIN, RANGE, delta, entry, key, operation, put, seeded, sweep, time};

const CHANGED: Option<Abort> = Some(Abort::Condition(0));

/// A leader after its walk.
struct Leader {
    walked: Walked,
    notes: SpanNotes,
    rows_read: usize,
}

impl Leader {
    fn walk(store: &Store, txn: &Txn) -> Self {
        let mut rows_read = 0;
        let walked = txn.whole.walk_spans(RANGE, &store.engine, |_| {
            rows_read += 1;
            ControlFlow::Continue(())
        });
        let (walked, notes) = (walked.unwrap().unwrap(), SpanNotes::new(txn.whole.spans()));
        Self { walked, notes, rows_read }
    }

    fn propose(&mut self, store: &mut Store, body: Body) {
        self.notes.note(&body);
        store.apply(&key("a"), body);
    }

    /// Appends a step with its report to an entry.
    fn with_step(&self, mut write: Write, mut step: Operation) -> Body {
        let (body, ordinal) = (Body::Write(write.clone()), write.operations.len());
        step.extensions.extend(self.notes.report(&self.walked, &body, ordinal));
        write.operations.push(step);
        Body::Write(write)
    }

    fn reply(&self, store: &Store, step: Operation) -> Reply {
        dry_run(store, self.with_step(Write::default(), step))
    }

    fn verdict(&self, store: &Store, txn: &Txn) -> Option<Abort> {
        abort_of(self.reply(store, txn.commit()))
    }
}

/// The last reply of an entry, which is not written.
fn dry_run(store: &Store, body: Body) -> Reply {
    let (mut range, mut staged) = (store.range("a").clone(), Staged::new(&store.engine));
    range.apply(&entry(store.now + 1, body), &mut staged).unwrap().replies.pop().unwrap()
}

fn abort_of(reply: Reply) -> Option<Abort> {
    match reply.result.unwrap() {
        WriteResult::Vote(Vote::Decided(Outcome::Aborted(abort))) => Some(abort),
        _ => None,
    }
}

fn scan(store: &Store) -> Txn {
    Txn::new(store.now - 1000).scanned("cf", store.now)
}

fn logged(operation: Operation) -> Write {
    Write { segments: Vec::new(), operations: vec![operation] }
}

fn folded(store: &Store, name: &str, op: Op) -> Write {
    let delta = Delta { key: key(name), ..delta(store.now, op, None) };
    let (from, to) = (Timestamp::ZERO, delta.origin_ts);
    let deltas = vec![SegmentDelta::Whole(delta.encode())];
    let segments = vec![Segment { origin: ORIGIN, from, to, span: KeySpan::all(), deltas }];
    Write { segments, operations: Vec::new() }
}

fn expiry(name: &str) -> Body {
    Body::Expire(Expire { keys: vec![key(name)], replaced: Vec::new() })
}

/// Writes `count` keys of this length in the span of [`scan`].
fn with_writes(txn: Txn, count: usize, key_len: usize, op: &Op) -> Txn {
    (0..count).fold(txn, |txn, row| txn.write(&format!("{row:d>key_len$}"), op.clone()))
}

/// Registers with keys of 8 bytes.
fn filled(count: usize, op: &Op) -> Store {
    let mut store = Store::new(ValueType::Register);
    store.send(with_writes(Txn::new(1), count, 8, op).commit()).unwrap();
    store
}

fn row_of_size(bytes: usize) -> Op {
    Op::Put { value: vec![0; bytes - 8].into() }
}

#[test]
fn the_probe_counts_as_apply_does() {
    let is_long = |store: &Store, txn: Txn, rows_max| {
        txn.whole.has_long_spans(RANGE, &store.engine, rows_max).unwrap()
    };
    let store = filled(5, &Op::Delete);
    let twice = || scan(&store).scanned("de", store.now);
    assert_eq!([10, 9].map(|rows_max| is_long(&store, twice(), rows_max)), [false, true]);
    assert!(!is_long(&store, Txn::new(2).scanned("cf", 5), 1), "apply stops at the first change");
    assert!(is_long(&store, Txn::new(2).scanned("cf", store.now + 1), 10), "the replica is behind");
    for excess in [0, 1] {
        let store = filled(1, &row_of_size(SHORT_SPAN_BYTES_MAX + excess));
        assert_eq!(is_long(&store, scan(&store), 10), excess > 0);
    }
}

#[test]
fn old_tombstones_count_only_in_a_step_without_a_report() {
    let mut store = filled(SPAN_ROWS_MAX + 1, &Op::Delete);
    let txn = scan(&store);
    assert_eq!(Leader::walk(&store, &txn).verdict(&store, &txn), None);
    assert_eq!(store.send(txn.commit()), no(Abort::TooManyRows));
}

#[test]
fn each_live_row_is_read_and_counted_once() {
    for (rows, op, excess) in [
        (SPAN_ROWS_MAX, put(""), Abort::TooManyRows),
        (1, row_of_size(SPAN_BYTES_MAX), Abort::TooManyBytes(SPAN_BYTES_MAX as u64 + 1)),
    ] {
        let mut store = filled(rows, &op);
        store.write("g", put(""), None).unwrap();
        let largest = scan(&store).scanned("ae", store.now).scanned("dg", store.now);
        let leader = Leader::walk(&store, &largest);
        assert_eq!((leader.rows_read, leader.verdict(&store, &largest)), (rows, None));
        let larger = largest.scanned("ah", store.now);
        assert_eq!(Leader::walk(&store, &larger).verdict(&store, &larger), Some(excess));
    }
}

#[test]
fn a_row_is_checked_against_the_oldest_mark_that_covers_it() {
    let store = filled(1, &Op::Delete);
    let txn = scan(&store).scanned("eh", 5).scanned("ae", 5);
    assert_eq!(Leader::walk(&store, &txn).verdict(&store, &txn), Some(Abort::Condition(2)));
}

#[test]
fn an_insert_behind_the_walk_fails_the_step_also_in_its_own_entry() {
    let inserts: [fn(&Store) -> Write; 3] = [
        |_| logged(operation(7, "c", put("v"), None)),
        |_| logged(Txn::new(7).write("a", put("v")).write("c", put("v")).commit()),
        |store| folded(store, "c", put("v")),
    ];
    for insert in inserts {
        let mut store = filled(3, &Op::Delete);
        let (txn, insert) = (scan(&store), insert(&store));
        let mut leader = Leader::walk(&store, &txn);
        let shared_entry = leader.with_step(insert.clone(), txn.commit());
        assert_eq!(abort_of(dry_run(&store, shared_entry)), CHANGED);
        leader.propose(&mut store, Body::Write(insert));
        assert_eq!(leader.verdict(&store, &txn), CHANGED);
    }
}

#[test]
fn a_register_fails_the_step_once_it_is_due_and_a_counter_once_it_is_removed() {
    for (value_type, op, when_due) in
        [(ValueType::Register, put("v"), CHANGED), (ValueType::Counter, add(1), None)]
    {
        let mut store = Store::new(value_type);
        store.write("d", op.clone(), Some(50)).unwrap();
        let txn = scan(&store);
        let mut leader = Leader::walk(&store, &txn);
        assert_eq!(leader.verdict(&store, &txn), None);
        store.now += 100;
        let fold = Body::Write(folded(&store, "a", op));
        leader.propose(&mut store, fold);
        assert_eq!(leader.verdict(&store, &txn), when_due);
        leader.propose(&mut store, expiry("d"));
        assert_eq!(leader.verdict(&store, &txn), CHANGED);
    }
}

#[test]
fn the_finish_of_a_lock_in_the_snapshot_fails_the_step() {
    let mut store = Store::new(ValueType::Register);
    let insert = Txn::new(1).write("d", put("v")).write("z", put("v"));
    let outcome = store.prepare(&insert, ["d", "z"]);
    let txn = scan(&store);
    let leader = Leader::walk(&store, &txn);
    assert!(matches!(leader.reply(&store, txn.commit()).result, Err(Refusal::Locked(_))));
    store.finish(&insert, "d", outcome);
    assert_eq!(leader.verdict(&store, &txn), CHANGED);
}

#[test]
fn with_too_many_notes_apply_reads_the_spans_if_they_fit_and_otherwise_fails_them() {
    let store = filled(SPAN_ROWS_MAX / 100, &Op::Delete);
    for (count, key_len) in [(NOTED_KEYS_MAX, 8), (NOTED_BYTES_MAX / KEY_LEN_MAX, KEY_LEN_MAX)] {
        for (scans, excess, verdict) in [(101, 0, None), (101, 1, CHANGED), (100, 1, None)] {
            let txn = (1..scans).fold(scan(&store), |txn, _| txn.scanned("cf", store.now));
            let mut leader = Leader::walk(&store, &txn);
            let outside = Txn::new(2).write("g", put("v"));
            let refused = with_writes(outside, count + excess, key_len, &put("v"));
            leader.notes.note(&Body::Write(logged(refused.commit())));
            assert_eq!(leader.verdict(&store, &txn), verdict, "{count} {scans} {excess}");
        }
    }
}

#[test]
fn a_vote_has_the_dependencies_and_the_last_change_of_the_walked_rows() {
    let mut store = Store::new(ValueType::Register);
    let mut deletion = operation(1, "d", Op::Delete, None);
    deletion.deps.seen.advance(ORIGIN, time(7));
    store.operate(vec![deletion]);
    let txn = scan(&store);
    let deps = Leader::walk(&store, &txn).reply(&store, txn.prepare("c")).deps;
    assert_eq!((deps.seen.of(ORIGIN), deps.exact(RANGE).time), (time(7), time(store.now)));
}

#[test]
fn a_report_survives_a_split_only_outside_its_spans() {
    let mut store = filled(1, &Op::Delete);
    let txn = scan(&store);
    let leader = Leader::walk(&store, &txn);
    store.split("f");
    assert_eq!(leader.verdict(&store, &txn), None);
    store.split("e");
    assert_eq!(leader.reply(&store, txn.commit()).result, Err(Refusal::Moved));
}

#[test]
fn a_deletion_that_was_swept_before_the_walk_fails_the_step() {
    let mut store = filled(1, &Op::Delete);
    store.now += 2 * ID_LIFETIME_MS;
    for body in [Body::Write(folded(&store, "a", put("v"))), sweep(0)] {
        store.apply(&key("a"), body);
    }
    let txn = Txn::new(store.now).scanned("cf", 5);
    let leader = Leader::walk(&store, &txn);
    assert_eq!((leader.rows_read, leader.verdict(&store, &txn)), (0, CHANGED));
}

#[test]
fn the_layout_of_a_report_never_changes() {
    let mut store = Store { now: 6, ..Store::new(ValueType::Register) };
    store.write("d", put("v"), Some(2)).unwrap();
    let txn = Txn::new(5).scanned("cf", 7).scanned("de", 3);
    let Leader { walked, notes, .. } = Leader::walk(&store, &txn);
    let body = Body::Write(logged(operation(4, "e", Op::Delete, None)));
    let report = notes.report(&walked, &body, 1).unwrap();
    let layout = "01 01 0001  02 0080808012 0180808012  01 0165  8080800e01  0000000000";
    assert_eq!((report.kind, hex::encode(&report.body)), (24, layout.replace(' ', "")));
    let mut step = txn.commit();
    step.extensions.push(report);
    assert_eq!(store.send(step), no(Abort::Condition(1)));
}

/// The kind of an entry, and the letter of its key.
type Event = (u8, char);

fn letters() -> impl Strategy<Value = char> {
    prop::char::range('a', 'j')
}

fn events(most: usize) -> impl Strategy<Value = Vec<Event>> {
    prop::collection::vec((0u8..12, letters()), 0..=most)
}

fn body_of(store: &Store, (kind, letter): Event) -> Body {
    let (name, txn, range) = (&letter.to_string(), Txn::new(store.now), store.range("a"));
    let op = if range.meta().value_type == ValueType::Register { put("v") } else { add(1) };
    let plain = |op, ttl_ms| operation(store.now, name, op, ttl_ms);
    let open = range.locks().records().find(|record| record.committed.is_none());
    Body::Write(logged(match (kind, open) {
        (0, _) => return expiry(name),
        (1, _) => return Body::Write(folded(store, name, op)),
        (2, _) => plain(op, Some(6)),
        (3, _) => plain(Op::Touch(None), Some(3)),
        (4, _) => plain(Op::Lock(LockOp::Release { fence: Timestamp::ZERO }), None),
        (5, _) => txn.when(name, Precondition::Exists(true)).write("e", op).commit(),
        (6, _) => txn.write(name, op.clone()).write("z", op).prepare(name),
        (_, Some(record)) => {
            let committed = Outcome::decide([Some(record.vote())]).filter(|_| kind > 7);
            let outcome = committed.unwrap_or(Outcome::Aborted(Abort::Asked));
            Txn::new(record.id.sequence).finish("a", outcome)
        }
        (7 | 8, None) => plain(op, None),
        (_, None) => plain(Op::Delete, None),
    }))
}

proptest! {
    #![proptest_config(seeded())]

    #[test]
    fn a_report_gives_the_verdict_of_a_whole_walk(
        value_type in prop::sample::select(vec![ValueType::Register, ValueType::Counter]),
        spans in prop::collection::vec((letters(), 1u8..4, 0u64..2), 1..4),
        earlier in events(12),
        before_snapshot in events(1),
        after_snapshot in events(6),
    ) {
        let mut store = Store::new(value_type);
        for event in earlier {
            store.apply(&key("a"), body_of(&store, event));
        }
        let txn = spans.into_iter().fold(Txn::new(1), |txn, (start, length, age)| {
            txn.scanned(&format!("{start}{}", char::from(start as u8 + length)), store.now - age)
        });
        let mut leader = Leader::walk(&store, &txn);
        for event in before_snapshot {
            let body = body_of(&store, event);
            leader.propose(&mut store, body);
            leader.walked = Leader::walk(&store, &txn).walked;
        }
        for event in after_snapshot {
            let body = body_of(&store, event);
            let shared = if let Body::Write(write) = &body { write.clone() } else { Write::default() };
            for step in [txn.commit(), txn.prepare("abcdefghij")] {
                let reported = dry_run(&store, leader.with_step(shared.clone(), step.clone()));
                let mut plain = shared.clone();
                plain.operations.push(step);
                let whole = dry_run(&store, Body::Write(plain));
                prop_assert_eq!(&reported.result, &whole.result);
                if whole.result.is_ok() && abort_of(whole.clone()).is_none() {
                    prop_assert_eq!(reported.deps, whole.deps);
                }
            }
            leader.propose(&mut store, body);
        }
    }
}
