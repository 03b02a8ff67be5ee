//! Compares open rows with a replica that decodes and encodes a row for each operation.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use latitude_crdt::{CONTENT_LEN_MAX, Edit, Load, Op, ValueType};
use latitude_storage::memory::{MemoryDisk, MemoryEngine};
use latitude_storage::{Column, Engine, Scan, View};
use latitude_types::{
    Epoch, Key, KeySpan, KeyspaceId, NodeId, OperationId, RangeId, Timestamp, WriteTime,
};
use proptest::prelude::*;
use proptest::test_runner::TestRunner;

use super::BYTES_MAX;
use crate::fuzz::{delta, entry, operation};
use crate::row::counts;
use crate::{
    Attempt, Body, Change, Condition, Delta, Entry, Expire, Extension, History, Operation, Outcome,
    Precondition, Prepare, Range, RangeMeta, Refusal, Reply, Segment, SegmentDelta, Staged, Step,
    Sweep, Transaction, TransactionWrite, Write,
};

const RANGE: RangeId = RangeId(4);
const KEYSPACE: KeyspaceId = KeyspaceId(16);
const ORIGIN: NodeId = NodeId(2);
const KEYS: u8 = 2;

#[derive(Clone, Copy, PartialEq)]
enum Mode {
    OneByOne,
    Batched,
    WithoutHistory,
}

struct Replica {
    engine: MemoryEngine,
    range: Range,
    replies: Vec<Reply>,
    /// `None` once a batch had too many.
    changes: Option<Vec<Arc<Change>>>,
    history: History,
    /// The counts and the released rows that the batches have reported.
    reports: (u64, u64, Vec<Vec<u8>>),
}

impl Replica {
    fn new(value_type: ValueType) -> Self {
        let engine = MemoryEngine::open(&MemoryDisk::new()).unwrap();
        let meta = RangeMeta::new(RANGE, KEYSPACE, KeySpan::all(), 1024, false);
        let mut staged = Staged::new(&engine);
        Range::create(&RangeMeta { value_type, ..meta }, &mut staged);
        engine.write(staged.into_batch()).unwrap();
        let range = Range::open(RANGE, &engine).unwrap();
        let (replies, history, reports) = Default::default();
        let mut replica = Self { engine, range, replies, changes: Some(vec![]), history, reports };
        replica.apply(&[entry(9, Body::Admit(ORIGIN))], Mode::Batched);
        replica
    }

    fn apply(&mut self, batch: &[Entry], mode: Mode) {
        let has_history = mode != Mode::WithoutHistory;
        let mut staged = Staged::new(&self.engine).recording(true).keeping_replaced(has_history);
        if mode == Mode::OneByOne {
            staged.encode_each_write();
        }
        for entry in batch {
            self.replies.extend(self.range.apply(entry, &mut staged).unwrap().replies);
        }
        let changes = self.changes.take().zip(staged.take_changes());
        self.changes = changes.map(|(earlier, new)| [earlier, new].concat());
        self.history.append(staged.take_replaced());
        self.reports.0 += staged.garbage_rows();
        self.reports.1 += staged.ttl_writes();
        self.reports.2.extend(staged.take_released());
        self.engine.write(staged.into_batch()).unwrap();
    }

    /// The rows of the base, and the expiry hints.
    fn rows(&self) -> Vec<(Bytes, Bytes)> {
        let rows = [Column::Base, Column::Node].map(|column| self.engine.scan(column, Scan::all()));
        rows.into_iter().flatten().map(Result::unwrap).collect()
    }

    /// The replaced row of each key after each millisecond.
    fn moments(&self) -> Vec<String> {
        let times = (90..=self.range.last_commit_ts().time.ms()).map(Timestamp::from_ms);
        let of_keys =
            |time| (0..KEYS).map(move |index| self.history.replaced_after(&key(index), time));
        times.flat_map(of_keys).map(|replaced| format!("{replaced:?}")).collect()
    }
}

fn key(index: u8) -> Key {
    Key::new(&[b'k', index]).unwrap()
}

fn writes(operations: Vec<Operation>) -> Body {
    Body::Write(Write { segments: vec![], operations })
}

fn logged(sequence: u64, key: Key, op: Op) -> Operation {
    Operation { key, answered_below: 1, removed_ids: vec![], ..operation(sequence, op) }
}

/// The random choices of one write.
#[derive(Clone, Debug)]
struct Choice {
    path: u8,
    key: u8,
    op: u8,
    name: u8,
    ttl_ms: Option<u64>,
    /// Selects an earlier id, which the write removes or repeats.
    earlier: u8,
}

fn choice() -> impl Strategy<Value = Choice> {
    let ttl_ms = prop::option::weighted(0.2, 1u64..40);
    (0u8..14, 0..KEYS, 0u8..9, 0u8..4, ttl_ms, any::<u8>()).prop_map(
        |(path, key, op, name, ttl_ms, earlier)| Choice { path, key, op, name, ttl_ms, earlier },
    )
}

/// Turns choices into entries.
struct Log {
    value_type: ValueType,
    /// The data of an added element.
    padding: Bytes,
    ms: u64,
    ids: Vec<OperationId>,
    prepared: Option<Operation>,
}

impl Log {
    fn op(&self, choice: &Choice) -> Op {
        let (name, other) = (Bytes::from(vec![choice.name]), Bytes::from(vec![choice.name + 1]));
        let (value, report) = (self.padding.clone(), choice.earlier.is_multiple_of(2));
        let edit = |add, put| Op::Edit(Box::new(Edit { add, put, remove: vec![other], report }));
        match (self.value_type, choice.op) {
            (ValueType::Flag, 0..=5) => Op::Enable,
            (ValueType::Flag, _) => Op::Disable,
            (_, 8) => Op::Delete,
            (ValueType::Siblings, _) => Op::Put { value },
            (ValueType::Set, 0..=3) => Op::SetAdd { element: name },
            (ValueType::Set, 4) => Op::SetRemove { element: name },
            (ValueType::Set, 5 | 6) => edit(vec![name], vec![]),
            (ValueType::Set, _) => {
                Op::Load(Box::new(Load { parts: vec![(name, Bytes::new())], appends: report }))
            }
            (_, 0..=4) => Op::MapPut { field: name, value },
            (_, 5) => Op::MapRemove { field: name },
            _ => edit(vec![], vec![(name, value)]),
        }
    }

    /// A log write with dependencies, which exceed the limit of a row over time.
    fn operation(&self, choice: &Choice) -> Operation {
        let sequence = self.ids.len() as u64 + 1;
        let mut write = logged(sequence, key(choice.key), self.op(choice));
        for range in (0..3).map(|index| RangeId(20 + 3 * sequence + index)) {
            write.deps.add_log(range, Epoch(1), entry(range.0, writes(vec![])).commit_ts);
        }
        write.deps.name_keyspaces(|range| {
            (range.0 % 4 > 0).then_some(KeyspaceId(16 + range.0 as u32 % 11))
        });
        write.extensions.extend(choice.ttl_ms.map(Duration::from_millis).map(Extension::ttl));
        let earlier = self.ids.get(usize::from(choice.earlier) % (2 * sequence as usize));
        write.removed_ids.extend(earlier);
        write
    }

    fn step(&self, write: Operation, choice: &Choice) -> Step {
        let Operation { key, op, removed_ids, .. } = write;
        let written = TransactionWrite { key: key.clone(), op, removed_ids, ttl_ms: choice.ttl_ms };
        let mut part = Transaction { conditions: vec![], writes: vec![written] };
        match choice.path {
            9 => part.conditions.push(Condition { key, expected: Precondition::Exists(true) }),
            10 => {
                let span = KeySpan::new(b"a", Some(b"z")).unwrap();
                part.conditions.push(Condition::unchanged(span, Timestamp::from_ms(self.ms - 1)));
            }
            _ => {
                let (keys, reads) = (vec![(KEYSPACE, key)], Default::default());
                let attempt = Attempt { coordinator: NodeId(1), incarnation: 0, keys, reads };
                let (condition_indexes, write_indexes) = (vec![], vec![0]);
                let prepare =
                    Prepare { part, condition_indexes, write_indexes, attempt, dropped: 0 };
                return Step::Prepare(Box::new(prepare));
            }
        }
        Step::Commit(part)
    }

    fn finish(&self, prepared: Operation) -> Operation {
        let decided = entry(self.ms - 1, writes(vec![])).commit_ts;
        let outcome = Outcome::Committed(WriteTime::of_log_write(decided, 0));
        let (keys, spans) = (vec![prepared.key.clone()], Default::default());
        let step = Step::Finish { keys, spans, dropped: 0, outcome };
        Operation { extensions: vec![Extension::step(&step)], ..prepared }
    }

    fn delta(&self, write: Operation, choice: &Choice) -> Delta {
        let Operation { id, key, op, removed_ids, deps, extensions, .. } = write;
        // Some are late, and some are second copies.
        let mut local = delta(if choice.path == 8 { 1 } else { id.sequence }, op);
        if choice.path == 7 {
            local.id.birth = Timestamp::from_ms(self.ms - 6);
        }
        let origin_ts = Timestamp(Timestamp::from_ms(self.ms - 5).0 + id.sequence);
        Delta { key, origin_ts, removed_ids, deps, extensions, ..local }
    }

    fn next(&mut self, choices: &[Choice]) -> Entry {
        self.ms += 10;
        let (mut operations, mut deltas) = (Vec::new(), Vec::new());
        for choice in choices {
            let write = self.operation(choice);
            self.ids.push(write.id);
            match (choice.path, self.prepared.take_if(|_| choice.path > 10)) {
                (_, Some(prepared)) => operations.push(self.finish(prepared)),
                (0..=3, _) => operations.push(write),
                (4, _) => operations.extend([write.clone(), write]),
                (5, _) => operations.push(Operation { op: Op::Touch(None), ..write }),
                (6..=8, _) => {
                    let delta = self.delta(write, choice);
                    self.ids.push(delta.id);
                    deltas.push(SegmentDelta::Whole(delta.encode()));
                }
                _ => {
                    let extensions = vec![Extension::step(&self.step(write.clone(), choice))];
                    let step = Operation { op: Op::Transact, extensions, ..write };
                    self.prepared =
                        self.prepared.take().or((choice.path > 10).then(|| step.clone()));
                    operations.push(step);
                }
            }
        }
        let (from, to) = (Timestamp::from_ms(9), Timestamp::from_ms(self.ms - 1));
        let segments = vec![Segment { origin: ORIGIN, from, to, span: KeySpan::all(), deltas }];
        entry(self.ms, Body::Write(Write { segments, operations }))
    }

    /// An entry that changes rows without opening them.
    fn maintenance(&mut self, is_sweep: bool) -> Entry {
        self.ms += 10;
        let stable = operation(1, Op::Delete).deps.seen;
        let sweep = Sweep {
            span: KeySpan::all(),
            ids_from: None,
            work_max: 1000,
            stable,
            keep_deletes_ms: 0,
        };
        let expire = Expire { keys: (0..KEYS).map(key).collect(), replaced: Vec::new() };
        entry(self.ms, if is_sweep { Body::Sweep(sweep) } else { Body::Expire(expire) })
    }
}

#[test]
fn a_batch_has_the_rows_results_and_events_of_single_operations() {
    let types = prop::sample::select(
        ValueType::ALL.into_iter().filter(|it| it.has_elements()).collect::<Vec<_>>(),
    );
    let entry = (prop::collection::vec(choice(), 0..7), prop::option::weighted(0.3, any::<bool>()));
    let batches = prop::collection::vec(prop::collection::vec(entry, 1..4), 1..4);
    let (long, seen) = (Bytes::from(vec![7; CONTENT_LEN_MAX]), RefCell::new(String::new()));
    let cases = (types, prop::bool::weighted(0.05), batches);
    let result = TestRunner::deterministic().run(&cases, |(value_type, is_long, batches)| {
        let padding = long.slice(..if is_long { long.len() } else { 1 });
        let mut log = Log { value_type, padding, ms: 100, ids: vec![], prepared: None };
        let [mut single, mut batched] = [value_type; 2].map(Replica::new);
        for batch in batches {
            let mut entries = Vec::new();
            for (choices, maintenance) in batch {
                entries.push(log.next(&choices));
                entries.extend(maintenance.map(|is_sweep| log.maintenance(is_sweep)));
            }
            entries.chunks(1).for_each(|entry| single.apply(entry, Mode::OneByOne));
            batched.apply(&entries, Mode::Batched);
            prop_assert_eq!(&batched.replies, &single.replies);
            prop_assert!(batched.rows() == single.rows(), "the rows differ");
        }
        prop_assert_eq!((&batched.range, &batched.reports), (&single.range, &single.reports));
        // A batch has limits for both.
        if !is_long {
            prop_assert_eq!(&batched.changes, &single.changes);
            prop_assert_eq!(batched.moments(), single.moments());
        }
        let causes = single.changes.iter().flatten().map(|change| change.cause);
        let results = single.replies.iter().map(|reply| (&reply.result, reply.duplicate));
        *seen.borrow_mut() +=
            &format!("{:?} {:?}", Vec::from_iter(causes), Vec::from_iter(results));
        Ok(())
    });
    result.unwrap();
    for case in [
        "Full",
        "Edited",
        "Yes",
        "Committed",
        "Condition",
        "Locked",
        "Folded",
        "Expired",
        "), true)",
    ] {
        assert!(seen.borrow().contains(case), "no case has {case:?}");
    }
}

fn put(sequence: u64, key: Key, len: usize) -> Operation {
    let (field, value) = (sequence.to_string().into(), vec![0; len].into());
    logged(sequence, key, Op::MapPut { field, value })
}

#[test]
fn many_changes_of_a_key_decode_and_encode_it_once() {
    let mut replica = Replica::new(ValueType::Map);
    let first = [put(1, key(0), 1), put(2, key(1), CONTENT_LEN_MAX)];
    replica.apply(&[entry(10, writes(first.into()))], Mode::Batched);
    let puts = |ms: u64, key: Key| {
        entry(ms, writes((0..100).map(|index| put(ms * 100 + index, key.clone(), 1)).collect()))
    };
    counts::take();

    replica.apply(&[puts(20, key(0)), puts(30, key(0))], Mode::WithoutHistory);
    assert_eq!(counts::take(), (1, 1));
    assert_eq!(replica.changes.as_ref().map(Vec::len), Some(2 + 200));

    replica.apply(&[puts(40, key(0)), puts(50, key(0))], Mode::Batched);
    assert_eq!(counts::take(), (1, 2), "a history needs the row between the entries");

    replica.apply(&[puts(60, key(1))], Mode::Batched);
    assert_eq!(counts::take(), (1, 0));
    assert_eq!(replica.replies.pop().unwrap().result, Err(Refusal::Full));
}

#[test]
fn a_batch_encodes_its_open_rows_when_they_exceed_their_limit() {
    let [mut single, mut batched] = [ValueType::Map; 2].map(Replica::new);
    let (keys, len) = (17, BYTES_MAX / 16);
    let large = (0..keys).map(|index| put(u64::from(index) + 1, key(index), len));
    let entries = [entry(10, writes(large.chain([put(99, key(0), 1)]).collect()))];
    single.apply(&entries, Mode::OneByOne);
    counts::take();
    batched.apply(&entries, Mode::Batched);
    assert_eq!(counts::take(), (1, usize::from(keys) + 1), "the first key is opened again");
    assert!(batched.rows() == single.rows());
}
