//! Several ranges on one store, and a coordinator whose steps a test sends in any order.

use latitude_range::{
    Attempt, Auditor, Body, Condition, Entry, Extension, History, Op, Operation, Outcome,
    Precondition, Prepare, Range, RangeMeta, Reader, Reads, Refusal, Reply, SpanSet, Split, Staged,
    Step, Transaction, TransactionWrite, ValueRow, ValueType, Vote, Write, WriteResult,
    image_spans,
};
use latitude_storage::memory::{MemoryDisk, MemoryEngine};
use latitude_storage::{Batch, Column, Engine, View};
use latitude_types::{CommitTimestamp, Key, KeySpan, NodeId, RangeId};

use crate::versions::{KEYSPACE, ORIGIN, RANGE, entry, key, operation, time};

/// The ranges of a keyspace.
pub(super) struct Store {
    pub(super) engine: MemoryEngine,
    pub(super) ranges: Vec<Range>,
    /// The time of the last entry, in milliseconds. Each entry adds one.
    pub(super) now: u64,
    pub(super) history: History,
}

/// A transaction. Keys have one letter, so a string is a list of keys.
#[derive(Clone, Default)]
pub(super) struct Txn {
    pub(super) birth: u64,
    pub(super) fingerprint: u64,
    pub(super) dropped: u64,
    pub(super) is_read_only: bool,
    pub(super) whole: Transaction,
}

impl Store {
    /// Two ranges, divided at `m`.
    pub(super) fn new(value_type: ValueType) -> Self {
        let engine = MemoryEngine::open(&MemoryDisk::new()).unwrap();
        let meta = RangeMeta::new(RANGE, KEYSPACE, KeySpan::all(), 1024, false);
        let mut staged = Staged::new(&engine);
        Range::create(&RangeMeta { value_type, ..meta }, &mut staged);
        engine.write(staged.into_batch()).unwrap();
        let ranges = vec![Range::open(RANGE, &engine).unwrap()];
        let mut store = Self { engine, ranges, now: 0, history: History::default() };
        store.apply(&key("a"), Body::Admit(ORIGIN));
        store.split("m");
        Self { now: 2000, ..store }
    }

    fn index_of(&self, key: &Key) -> usize {
        self.ranges.iter().position(|range| range.meta().holds(KEYSPACE, key)).unwrap()
    }

    pub(super) fn range(&self, name: &str) -> &Range {
        &self.ranges[self.index_of(&key(name))]
    }

    /// Applies an entry in the range of a key.
    pub(super) fn apply(&mut self, key: &Key, body: Body) -> Vec<Reply> {
        self.now += 1;
        let (index, mut staged) =
            (self.index_of(key), Staged::new(&self.engine).keeping_replaced(true));
        let entry = Entry { range: self.ranges[index].meta().id, ..entry(self.now, body) };
        let applied = self.ranges[index]
            .apply(&Entry::decode(&entry.encode()).unwrap(), &mut staged)
            .unwrap();
        if let Some(mut child) = applied.child {
            child.stage(&mut staged);
            self.ranges.push(*child);
        }
        self.history.append(staged.take_replaced());
        self.engine.write(staged.into_batch()).unwrap();
        self.ranges.iter().for_each(|range| self.check_image(range));
        applied.replies
    }

    /// After a restart or a snapshot, a replica has the same state and passes the audit.
    fn check_image(&self, range: &Range) {
        let (mut batch, mut auditor) = (Batch::new(), Auditor::new(range.meta().id));
        for span in image_spans(range.meta()) {
            for (row_key, row) in self.engine.scan(Column::Base, span.scan()).map(Result::unwrap) {
                auditor.add(&row_key, &row).unwrap();
                batch.put(Column::Base, row_key, row);
            }
        }
        let copy = MemoryEngine::open(&MemoryDisk::new()).unwrap();
        copy.write(batch).unwrap();
        assert_eq!(&Range::open(range.meta().id, &copy).unwrap(), range);
    }

    pub(super) fn split(&mut self, name: &str) {
        let (child, epoch) =
            (RangeId(RANGE.0 + self.ranges.len() as u64), self.range(name).meta().epoch);
        self.apply(&key(name), Body::Split(Split { at: key(name), child, epoch, members_at: 0 }));
    }

    pub(super) fn operate(&mut self, operations: Vec<Operation>) -> Vec<Reply> {
        let first = operations[0].key.clone();
        self.apply(&first, Body::Write(Write { segments: Vec::new(), operations }))
    }

    pub(super) fn write(
        &mut self,
        name: &str,
        op: Op,
        ttl_ms: Option<u64>,
    ) -> Result<WriteResult, Refusal> {
        self.operate(vec![operation(self.now, name, op, ttl_ms)]).remove(0).result
    }

    pub(super) fn send(&mut self, step: Operation) -> Result<Vote, Refusal> {
        match self.operate(vec![step]).remove(0).result? {
            WriteResult::Vote(vote) => Ok(vote),
            other => panic!("{other:?} is not a vote"),
        }
    }

    /// Prepares all parts, and returns the outcome.
    pub(super) fn prepare(&mut self, txn: &Txn, parts: [&str; 2]) -> Outcome {
        Outcome::decide(parts.map(|names| Some(self.send(txn.prepare(names)).unwrap()))).unwrap()
    }

    pub(super) fn finish(&mut self, txn: &Txn, names: &str, outcome: Outcome) {
        assert_eq!(self.send(txn.finish(names, outcome)), Ok(Vote::Decided(outcome)));
    }

    pub(super) fn reader(&self, name: &str) -> Reader<'_> {
        Reader::new(self.range(name).meta().id, &self.engine).unwrap()
    }

    pub(super) fn row(&self, name: &str) -> Option<ValueRow> {
        self.reader(name).get(&key(name)).unwrap()
    }
}

fn keys(names: &str) -> Vec<Key> {
    names.bytes().map(|name| Key::new(&[name]).unwrap()).collect()
}

impl Txn {
    pub(super) fn new(birth: u64) -> Self {
        Self { birth, ..Self::default() }
    }

    pub(super) fn when(mut self, name: &str, expected: Precondition) -> Self {
        self.whole.conditions.push(Condition { key: key(name), expected });
        self
    }

    /// Adds the condition of a scan from the first letter of `bounds` to before the second. The first names it in a step.
    pub(super) fn scanned(mut self, bounds: &str, mark_ms: u64) -> Self {
        let (start, end) = bounds.as_bytes().split_at(1);
        let span = KeySpan::new(start, Some(end)).unwrap();
        self.whole.conditions.push(Condition::unchanged(span, time(mark_ms)));
        self
    }

    fn spans(&self, names: &str) -> SpanSet {
        let spans = self.whole.conditions.iter().filter_map(Condition::span);
        spans.filter(|span| names.as_bytes().contains(&span.start()[0])).cloned().collect()
    }

    pub(super) fn write(mut self, name: &str, op: Op) -> Self {
        self.whole.writes.push(TransactionWrite {
            key: key(name),
            op,
            removed_ids: Vec::new(),
            ttl_ms: None,
        });
        self
    }

    fn step(&self, step: &Step) -> Operation {
        let extensions = vec![Extension::step(step), Extension::fingerprint(self.fingerprint)];
        Operation {
            key: step.keys()[0].clone(),
            extensions,
            ..operation(self.birth, "a", Op::Transact, None)
        }
    }

    pub(super) fn commit(&self) -> Operation {
        self.step(&Step::Commit(self.whole.clone()))
    }

    pub(super) fn prepare(&self, names: &str) -> Operation {
        let (named, Transaction { conditions, writes }) = (keys(names), self.whole.clone());
        let (condition_indexes, conditions) = (0u32..)
            .zip(conditions)
            .filter(|(_, condition)| named.contains(&condition.key))
            .unzip();
        let (write_indexes, writes) =
            (0u32..).zip(writes).filter(|(_, write)| named.contains(&write.key)).unzip();
        let mut single = self.whole.clone();
        single.conditions.retain(|condition| condition.span().is_none());
        let keys = single.keys().map(|key| (KEYSPACE, key.clone())).collect();
        let spans = self.whole.spans().iter().map(|span| (KEYSPACE, span.clone())).collect();
        let reads = Reads { spans, is_read_only: self.is_read_only };
        let attempt = Attempt { coordinator: NodeId(3), incarnation: 1, keys, reads };
        let (part, dropped) = (Transaction { conditions, writes }, self.dropped);
        self.step(&Step::Prepare(Box::new(Prepare {
            part,
            condition_indexes,
            write_indexes,
            attempt,
            dropped,
        })))
    }

    pub(super) fn ask(&self, names: &str) -> Operation {
        self.step(&Step::Ask { keys: keys(names), spans: self.spans(names), dropped: self.dropped })
    }

    pub(super) fn finish(&self, names: &str, outcome: Outcome) -> Operation {
        self.step(&Step::Finish {
            keys: keys(names),
            spans: self.spans(names),
            dropped: self.dropped,
            outcome,
        })
    }

    pub(super) fn early_finish(&self, names: &str, highest: CommitTimestamp) -> Operation {
        let (keys, spans, dropped) = (keys(names), self.spans(names), self.dropped);
        self.step(&Step::EarlyFinish { keys, spans, dropped, highest, floor_id: Some(KEYSPACE) })
    }

    pub(super) fn forget(&self, names: &str) -> Operation {
        self.step(&Step::Forget { keys: keys(names), spans: self.spans(names) })
    }
}
