//! Compares a node that uses its bounds with one that reads the row of every fold.

use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;
use latitude_crdt::{Expected, LockOp, Op, Touched};
use latitude_storage::memory::{MemoryDisk, MemoryEngine};
use latitude_storage::{Batch, Column, Engine, Scan, View};
use latitude_types::{Dependencies, Key, KeySpan, KeyspaceId, NodeId, OperationId, RangeId};
use proptest::prelude::*;
use proptest::test_runner::TestRunner;

use super::*;
use crate::fuzz::{delta, entry, operation};
use crate::row::counts;
use crate::{
    Attempt, Body, Cause, Change, Delta, Entry, Expire, Extension, LOSING_FOLDS_RULES,
    NEWEST_RULES, Operation, Outcome, Prepare, Range, Reader, Reply, Segment, SegmentDelta, Split,
    Staged, Step, Sweep, Transaction, TransactionWrite, Write, WriteResult,
};

const FIRST: RangeId = RangeId(4);
const KEYSPACE: KeyspaceId = KeyspaceId(16);
const ORIGIN: NodeId = NodeId(2);
/// More keys than slots, so that they collide.
const KEYS: u8 = 6;
const FEW_SLOTS: usize = 4;
/// After this many milliseconds, a sweep drops a tombstone.
const TOMBSTONE_MS: u64 = 700_000;

/// The replicas of all ranges on one store.
struct Node {
    engine: MemoryEngine,
    table: Arc<VersionTable>,
    replicas: Vec<(Range, VersionBounds)>,
    uses_bounds: bool,
    /// The number of rows that apply has decoded.
    reads: usize,
    /// The changes of the last entry, from which watches get their events.
    changes: Vec<Arc<Change>>,
}

impl Node {
    fn new(uses_bounds: bool) -> Self {
        let engine = MemoryEngine::open(&MemoryDisk::new()).unwrap();
        let mut staged = Staged::new(&engine);
        Range::create(&RangeMeta::new(FIRST, KEYSPACE, KeySpan::all(), 1024, false), &mut staged);
        engine.write(staged.into_batch()).unwrap();
        let table = Arc::new(VersionTable::with_slots(FEW_SLOTS));
        let mut node = Self {
            engine,
            table,
            replicas: Vec::new(),
            uses_bounds,
            reads: 0,
            changes: Vec::new(),
        };
        node.open(1);
        node
    }

    /// Loads this many ranges from the store.
    fn open(&mut self, ranges: usize) {
        let open = |index| {
            let range = Range::open(RangeId(FIRST.0 + index as u64), &self.engine).unwrap();
            let bounds = VersionBounds::new(&self.table, range.meta());
            (range, bounds)
        };
        self.replicas = (0..ranges).map(open).collect();
    }

    fn restart(&mut self) {
        self.table = Arc::new(VersionTable::with_slots(FEW_SLOTS));
        self.open(self.replicas.len());
    }

    /// Installs a snapshot of each range. The table stays, and lacks the versions of the missed entries.
    fn install(&mut self, leader: &Self) {
        let mut batch = Batch::new();
        leader.rows().into_iter().for_each(|(key, row)| batch.put(Column::Base, key, row));
        self.engine = MemoryEngine::open(&MemoryDisk::new()).unwrap();
        self.engine.write(batch).unwrap();
        self.open(leader.replicas.len());
    }

    fn apply(&mut self, entry: &Entry) -> Vec<Reply> {
        let (range, bounds) = &mut self.replicas[(entry.range.0 - FIRST.0) as usize];
        let mut staged = Staged::new(&self.engine).recording(true);
        if self.uses_bounds {
            staged = staged.with_bounds(bounds);
        }
        counts::take();
        let mut applied =
            range.apply(&Entry::decode(&entry.encode()).unwrap(), &mut staged).unwrap();
        self.reads += counts::take().0;
        self.changes = staged.take_changes().unwrap();
        applied.child.iter_mut().for_each(|child| child.stage(&mut staged));
        self.engine.write(staged.into_batch()).unwrap();
        if let Some(child) = applied.child {
            let bounds = VersionBounds::new(&self.table, child.meta());
            self.replicas.push((*child, bounds));
        }
        applied.replies
    }

    fn rows(&self) -> Vec<(Bytes, Bytes)> {
        self.engine.scan(Column::Base, Scan::all()).map(Result::unwrap).collect()
    }
}

/// Two nodes that apply the same log.
struct Pair {
    reading: Node,
    blind: Node,
    /// Whether `blind` misses entries until it installs a snapshot.
    is_away: bool,
    /// The time of the last entry, in milliseconds. Each entry adds ten.
    now: u64,
    /// The number of writes so far.
    sequence: u64,
}

fn key(index: u8) -> Key {
    Key::new(&[b'a' + index]).unwrap()
}

fn put(value: u64) -> Op {
    Op::Put { value: value.to_string().into() }
}

fn ttl(ms: Option<u64>) -> Vec<Extension> {
    ms.map(Duration::from_millis).map(Extension::ttl).into_iter().collect()
}

/// A dependency on a write at each of these nodes.
fn deps(nodes: &[u32]) -> Dependencies {
    let mut deps = Dependencies::default();
    nodes.iter().for_each(|node| deps.seen.advance(NodeId(*node), Timestamp::from_ms(1)));
    deps
}

impl Pair {
    fn new() -> Self {
        let (reading, blind) = (Node::new(false), Node::new(true));
        let mut pair = Self { reading, blind, is_away: false, now: 100, sequence: 0 };
        pair.apply(&key(0), Body::Admit(ORIGIN));
        pair
    }

    fn meta(&self, key: &Key) -> &RangeMeta {
        let mut metas = self.reading.replicas.iter().map(|(range, _)| range.meta());
        metas.find(|meta| meta.holds(KEYSPACE, key)).unwrap()
    }

    fn row(&self, key: &Key) -> Option<ValueRow> {
        Reader::new(self.meta(key).id, &self.reading.engine).unwrap().get(key).unwrap()
    }

    /// Applies an entry in the range of a key, and checks that both nodes have the same bytes and the same changes.
    fn apply(&mut self, key: &Key, body: Body) -> Vec<Reply> {
        self.now += 10;
        let entry = Entry { range: self.meta(key).id, ..entry(self.now, body) };
        let before = self.reading.reads;
        let replies = self.reading.apply(&entry);
        if self.is_away {
            self.reading.reads = before;
        } else {
            assert_eq!(self.blind.apply(&entry), replies);
            assert_eq!(self.blind.rows(), self.reading.rows(), "after {entry:?}");
            assert_eq!(self.blind.changes, self.reading.changes, "after {entry:?}");
        }
        replies
    }

    fn come_back(&mut self) {
        self.blind.install(&self.reading);
        self.is_away = false;
    }

    /// A local write that was born at `birth`, and has a dependency of its own. Its origin accepts it now.
    fn delta(&mut self, key: &Key, birth: u64, op: Op) -> Delta {
        self.sequence += 1;
        let sample = delta(self.sequence, op);
        Delta {
            origin_ts: Timestamp(Timestamp::from_ms(self.now + 5).0 + self.sequence),
            key: key.clone(),
            id: OperationId { birth: Timestamp::from_ms(birth), ..sample.id },
            removed_ids: Vec::new(),
            deps: deps(&[self.sequence as u32]),
            ..sample
        }
    }

    fn fold(&mut self, key: &Key, deltas: &[Delta]) {
        let deltas = deltas.iter().map(|delta| SegmentDelta::Whole(delta.encode())).collect();
        let (from, to) = (Timestamp::ZERO, Timestamp::from_ms(self.now + 9));
        let segments = vec![Segment { origin: ORIGIN, from, to, span: KeySpan::all(), deltas }];
        self.apply(key, Body::Write(Write { segments, operations: Vec::new() }));
    }

    /// Folds a put, and returns the number of rows that the node with bounds has read for it.
    fn fold_put(&mut self, key: &Key, birth: u64) -> usize {
        let (delta, before) = (self.delta(key, birth, put(birth)), self.blind.reads);
        self.fold(key, &[delta]);
        self.blind.reads - before
    }

    fn operation(&mut self, key: &Key, op: Op, extensions: Vec<Extension>) -> Operation {
        self.sequence += 1;
        let sample = operation(self.sequence, op);
        let id = OperationId { birth: Timestamp::from_ms(self.now), ..sample.id };
        let (key, removed_ids) = (key.clone(), Vec::new());
        Operation { id, key, answered_below: 0, removed_ids, extensions, ..sample }
    }

    fn operate(&mut self, operation: Operation) -> Reply {
        let (key, operations) = (operation.key.clone(), vec![operation]);
        self.apply(&key, Body::Write(Write { segments: Vec::new(), operations })).remove(0)
    }

    fn write(&mut self, key: &Key, op: Op, extensions: Vec<Extension>) {
        let operation = self.operation(key, op, extensions);
        self.operate(operation);
    }

    /// Writes a key with a Prepare and a Finish.
    fn commit_in_steps(&mut self, key: &Key, part: Transaction) {
        let (keys, reads) = (vec![(KEYSPACE, key.clone())], Default::default());
        let attempt = Attempt { coordinator: NodeId(3), incarnation: 1, keys, reads };
        let (condition_indexes, write_indexes) = (Vec::new(), vec![0]);
        let prepare = Prepare { part, condition_indexes, write_indexes, attempt, dropped: 0 };
        let extensions = vec![Extension::step(&Step::Prepare(Box::new(prepare)))];
        let prepare = self.operation(key, Op::Transact, extensions);
        let Ok(WriteResult::Vote(vote)) = self.operate(prepare.clone()).result else {
            panic!("no other transaction is open")
        };
        let outcome = Outcome::decide([Some(vote)]).unwrap();
        assert!(matches!(outcome, Outcome::Committed(_)), "{outcome:?}");
        let (keys, spans) = (vec![key.clone()], Default::default());
        let extensions = vec![Extension::step(&Step::Finish { keys, spans, dropped: 0, outcome })];
        assert!(self.operate(Operation { extensions, ..prepare }).result.is_ok());
    }

    fn split(&mut self, at: &Key) {
        let child = RangeId(FIRST.0 + self.reading.replicas.len() as u64);
        let split = Split { at: at.clone(), child, epoch: self.meta(at).epoch, members_at: 0 };
        self.apply(at, Body::Split(split));
    }

    fn play(&mut self, Choice { action, key: index, lag_ms, ttl_ms, deletes }: Choice) {
        let (key, birth) = (&key(index), self.now + 4 - lag_ms);
        let op = if deletes { Op::Delete } else { put(self.sequence) };
        let part = || {
            let write =
                TransactionWrite { key: key.clone(), op: op.clone(), removed_ids: vec![], ttl_ms };
            Transaction { conditions: Vec::new(), writes: vec![write] }
        };
        match action {
            0 => self.write(key, op, ttl(ttl_ms)),
            1 => self.write(key, Op::Touch(None), ttl(ttl_ms)),
            2 => {
                let new_value = Some("new".into());
                let op = Op::CompareAndSet { expected: Expected::Absent, new_value };
                self.write(key, op, ttl(ttl_ms));
            }
            3 => self.write(key, Op::Lock(LockOp::Take { value: "me".into() }), ttl(Some(25))),
            4 => self.write(key, Op::Transact, vec![Extension::transaction(&part())]),
            5 => self.commit_in_steps(key, part()),
            6 => {
                let expire = Expire { keys: vec![key.clone()], replaced: Vec::new() };
                self.apply(key, Body::Expire(expire));
            }
            7 => {
                if deletes {
                    self.now += TOMBSTONE_MS;
                    self.fold(key, &[]);
                }
                let (span, stable) = (KeySpan::all(), deps(&[self.sequence as u32]).seen);
                let sweep = Sweep { span, ids_from: None, work_max: 9, stable, keep_deletes_ms: 0 };
                self.apply(key, Body::Sweep(sweep));
            }
            8 => self.split(key),
            9 => self.blind.restart(),
            10 => self.is_away = true,
            11 | 12 => self.come_back(),
            13 => drop(self.apply(key, Body::RaiseRules(LOSING_FOLDS_RULES))),
            14..=16 => drop(self.apply(key, Body::ReplaceDeps)),
            // A touch of a put that is not folded yet raises the version.
            17 | 18 => {
                let version = self.delta(key, birth, op).time();
                let touch = Op::Touch(Some(Box::new(Touched { version, value: "seen".into() })));
                let touch = self.delta(key, self.now + 4, touch);
                self.fold(key, &[Delta { extensions: ttl(ttl_ms), ..touch }]);
            }
            // The second copy of a write, and an older write, in the same entry.
            19 | 20 => {
                let first = Delta { extensions: ttl(ttl_ms), ..self.delta(key, birth, op.clone()) };
                let copy = Delta { id: first.id, ..self.delta(key, birth, op) };
                let older = self.delta(key, birth - 1, put(0));
                self.fold(key, &[first, copy, older]);
            }
            _ => {
                let delta = Delta { extensions: ttl(ttl_ms), ..self.delta(key, birth, op) };
                self.fold(key, &[delta]);
            }
        }
    }
}

/// The random choices of one step.
#[derive(Clone, Copy, Debug)]
struct Choice {
    action: u8,
    key: u8,
    /// The age of a local write. At 4, 14 and so on, it was born at the time of an entry.
    lag_ms: u64,
    ttl_ms: Option<u64>,
    deletes: bool,
}

fn choice() -> impl Strategy<Value = Choice> {
    let (lag_ms, ttl_ms) = (prop_oneof![0u64..6, 0u64..90], prop::option::weighted(0.25, 1u64..60));
    (0u8..36, 0..KEYS, lag_ms, ttl_ms, prop::bool::weighted(0.25)).prop_map(
        |(action, key, lag_ms, ttl_ms, deletes)| Choice { action, key, lag_ms, ttl_ms, deletes },
    )
}

#[test]
fn rows_are_the_same_with_and_without_the_bounds() {
    let saved = Cell::new(0);
    let config = ProptestConfig { failure_persistence: None, ..ProptestConfig::default() };
    let result = TestRunner::new(config).run(&prop::collection::vec(choice(), 20..80), |choices| {
        let mut pair = Pair::new();
        choices.into_iter().for_each(|choice| pair.play(choice));
        saved.set(saved.get() + pair.reading.reads - pair.blind.reads);
        Ok(())
    });
    result.unwrap();
    assert!(saved.get() > 100, "the bounds have saved only {} reads", saved.get());
}

#[test]
fn a_fold_reads_its_row_only_before_the_rule_or_if_it_may_lose() {
    let (mut pair, key) = (Pair::new(), &key(0));
    pair.write(key, put(0), vec![]);
    assert_eq!(pair.fold_put(key, pair.now + 1), 1, "the row's dependencies still count");
    pair.apply(key, Body::ReplaceDeps);
    let birth = pair.now;
    assert_eq!(pair.fold_put(key, birth), 0);
    assert_eq!(pair.fold_put(key, birth + 1), 0, "it was born before the last fold, but later");
    assert_eq!(pair.fold_put(key, birth + 1), 1, "at equal times the id decides");
    assert_eq!(pair.fold_put(key, birth), 1);
    assert_eq!(pair.row(key).unwrap().version.time, Timestamp::from_ms(birth + 1));
}

#[test]
fn a_late_fold_loses_to_a_row_that_the_table_has_never_seen() {
    for is_snapshot in [false, true] {
        let (mut pair, key) = (Pair::new(), &key(3));
        pair.apply(key, Body::ReplaceDeps);
        pair.is_away = is_snapshot;
        pair.write(key, put(0), vec![]);
        let (written, row) = (pair.now, pair.row(key));
        match is_snapshot {
            true => pair.come_back(),
            false => pair.blind.restart(),
        }
        assert_eq!(pair.fold_put(key, written), 1);
        pair.split(key);
        assert_eq!(pair.fold_put(key, written - 1), 1);
        assert_eq!(pair.row(key), row);
        assert_eq!(pair.fold_put(key, pair.now), 0);
    }
}

#[test]
fn a_fold_that_wins_a_due_register_is_the_only_change_at_every_replica() {
    for (birth_after_put, is_expired) in [(1, false), (-1, true)] {
        let (mut pair, key) = (Pair::new(), &key(0));
        pair.apply(key, Body::ReplaceDeps);
        pair.write(key, put(0), ttl(Some(5)));
        pair.fold_put(key, pair.now.strict_add_signed(birth_after_put));
        let [change] = &pair.reading.changes[..] else { panic!("{:?}", pair.reading.changes) };
        assert_eq!(change.cause == Cause::Expired, is_expired);
    }
}

/// INV-9: other replicas have applied the entries before the rule.
#[test]
fn a_fold_that_wins_adds_its_dependencies_before_the_rule_and_replaces_them_after_it() {
    let (mut pair, key) = (Pair::new(), &key(0));
    pair.apply(key, Body::RaiseRules(LOSING_FOLDS_RULES));
    pair.fold_put(key, pair.now);
    pair.fold_put(key, pair.now);
    assert_eq!(pair.row(key).unwrap().deps, deps(&[1, 2]));
    pair.apply(key, Body::ReplaceDeps);
    pair.fold_put(key, pair.now);
    pair.fold_put(key, 1);
    assert_eq!(pair.row(key).unwrap().deps, deps(&[3]));
}

#[test]
fn the_rule_does_not_mean_locks_and_outlasts_versions_splits_and_transactions() {
    let (mut pair, [low, high]) = (Pair::new(), &[key(0), key(3)]);
    let state = |pair: &Pair, key| {
        let stored = Range::open(pair.meta(key).id, &pair.blind.engine).unwrap();
        (stored.meta().rules.folds_replace_deps, stored.meta().has_had_locks())
    };
    pair.apply(low, Body::ReplaceDeps);
    assert_eq!(pair.meta(low).rules.version, LOSING_FOLDS_RULES);
    pair.apply(low, Body::RaiseRules(LOSING_FOLDS_RULES));
    pair.split(high);
    assert_eq!([state(&pair, low), state(&pair, high)], [(true, false); 2]);
    pair.play(Choice { action: 5, key: 0, lag_ms: 0, ttl_ms: None, deletes: false });
    pair.apply(low, Body::ReplaceDeps);
    assert_eq!([state(&pair, low), state(&pair, high)], [(true, true), (true, false)]);
    pair.apply(high, Body::RaiseRules(NEWEST_RULES));
    assert!(state(&pair, high).0);
}
