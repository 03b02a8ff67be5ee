//! Fuzzes the decoding of entries, deltas and rows, which come from other nodes or from a store that may be
//! damaged, and of the positions that clients send.

use std::time::Duration;

use bytes::Bytes;
use latitude_crdt::{Content, Element, Expected, IdStatus, LockOp, Op, ValueType, WritePosition};
use latitude_kit::fuzz::fuzz;
use latitude_storage::memory::{MemoryDisk, MemoryEngine};
use latitude_storage::{Column, Engine, View, key};
use latitude_types::{
    ClientId, ClusterId, ClusterIdentity, CommitTimestamp, Dependencies, Epoch, Key, KeySpan,
    KeyspaceId, Level, NodeId, OperationId, OperationKind, OriginTimestamps, RangeId, Timestamp,
    WriteTime,
};
use xxhash_rust::xxh3::xxh3_64;

use crate::codec;
use crate::span_report::SpanReport;
use crate::{
    Abort, Admission, Attempt, Audit, Body, Condition, Delta, Entry, Expire, Extension, IdTable,
    Operation, Outcome, Position, Precondition, Prepare, Range, RangeMeta, Reader, Reads, Segment,
    SegmentDelta, Since, SpanSet, Staged, Step, Sweep, Transaction, TransactionWrite, ValueRow,
    Write,
};

const RANGE: RangeId = RangeId(4);
const KEYSPACE: KeyspaceId = KeyspaceId(16);
/// The node whose local writes are folded.
const ORIGIN: NodeId = NodeId(2);

fn commit_ts(ms: u64) -> CommitTimestamp {
    CommitTimestamp { time: Timestamp::from_ms(ms), node: NodeId(1) }
}

fn id(sequence: u64, kind: OperationKind) -> OperationId {
    OperationId { birth: Timestamp::from_ms(5), client: ClientId([7; 16]), sequence, kind }
}

fn deps() -> Dependencies {
    let mut deps = Dependencies::default();
    deps.add_log(RANGE, Epoch(1), commit_ts(3));
    deps.seen.advance(ORIGIN, Timestamp::from_ms(4));
    deps
}

/// One operation of each kind.
fn ops() -> Vec<Op> {
    let (name, value) = (Bytes::from_static(b"f"), Bytes::from_static(b"v"));
    let version = WriteTime::of_log_write(commit_ts(10), 0);
    let compare = |expected| Op::CompareAndSet { expected, new_value: Some(value.clone()) };
    vec![
        Op::Put { value: value.clone() },
        compare(Expected::Absent),
        compare(Expected::Value(value.clone())),
        compare(Expected::Version(version)),
        Op::Add { amount: 3 },
        Op::AddWithin { amount: -3, least: Some(0), most: Some(9) },
        Op::Reset,
        Op::SetAdd { element: name.clone() },
        Op::SetRemove { element: name.clone() },
        Op::MapPut { field: name.clone(), value: value.clone() },
        Op::MapRemove { field: name },
        Op::Enable,
        Op::Disable,
        Op::Delete,
    ]
}

pub(crate) fn operation(sequence: u64, op: Op) -> Operation {
    Operation {
        id: id(sequence, OperationKind::Log),
        answered_below: sequence - 1,
        level: Level::Strict,
        key: Key::new(b"k").unwrap(),
        op,
        removed_ids: vec![id(sequence - 1, OperationKind::Log)],
        must_fold: OriginTimestamps::default(),
        deps: deps(),
        extensions: vec![],
    }
}

pub(crate) fn delta(sequence: u64, op: Op) -> Delta {
    Delta {
        origin: ORIGIN,
        origin_ts: Timestamp::from_ms(20 + sequence),
        range: RANGE,
        admitted: commit_ts(9),
        keyspace: KEYSPACE,
        key: Key::new(b"k").unwrap(),
        op,
        id: id(sequence, OperationKind::Local),
        level: Level::Causal,
        removed_ids: vec![id(sequence - 1, OperationKind::Local)],
        extensions: vec![],
        deps: deps(),
    }
}

pub(crate) fn entry(ms: u64, body: Body) -> Entry {
    Entry { commit_ts: commit_ts(ms), range: RANGE, epoch: Epoch(1), keyspace: KEYSPACE, body }
}

fn write(operations: Vec<Operation>) -> Body {
    Body::Write(Write { segments: vec![], operations })
}

fn ttl() -> Vec<Extension> {
    vec![Extension::ttl(Duration::from_millis(100))]
}

/// A transaction with each kind of condition, which hold after [`written`] in a range of registers.
fn transaction() -> Transaction {
    let key = || Key::new(b"k").unwrap();
    let conditions = [
        Precondition::Exists(true),
        Precondition::Changed(commit_ts(10).time),
        Precondition::Value(Bytes::from_static(b"v")),
        Precondition::Version(WriteTime::of_log_write(commit_ts(10), ops().len() as u32 - 1)),
    ];
    let write =
        TransactionWrite { key: key(), op: Op::Delete, removed_ids: vec![], ttl_ms: Some(5) };
    let conditions = conditions.map(|expected| Condition { key: key(), expected }).to_vec();
    Transaction { conditions, writes: vec![write] }
}

/// The operations that have an extension.
fn extended() -> Vec<Operation> {
    let (value, fence) = (Bytes::from_static(b"v"), commit_ts(10).time);
    let locks =
        [LockOp::Renew { fence }, LockOp::Release { fence }, LockOp::Take { value: value.clone() }];
    let ops = locks.map(Op::Lock).into_iter().chain([Op::Put { value }, Op::Add { amount: 1 }]);
    let with_ttl =
        (51..).zip(ops).map(|(at, op)| Operation { extensions: ttl(), ..operation(at, op) });
    let extensions = vec![Extension::transaction(&transaction())];
    let transact = Operation { extensions, ..operation(50, Op::Transact) };
    let limited = (60..62).map(|at| Operation {
        extensions: vec![Extension::sum_limit()],
        ..operation(at, Op::Add { amount: i64::MAX })
    });
    [transact].into_iter().chain(limited).chain(with_ttl).collect()
}

/// Every kind of entry, with commit timestamps above those of [`written`].
fn entries() -> Vec<Entry> {
    let deltas = (1..).zip(ops()).map(|(at, op)| SegmentDelta::Whole(delta(at, op).encode()));
    let segment = Segment {
        origin: ORIGIN,
        from: Timestamp::from_ms(9),
        to: Timestamp::from_ms(60),
        span: KeySpan::all(),
        deltas: deltas.collect(),
    };
    let sweep = Sweep {
        keep_deletes_ms: 0,
        span: KeySpan::all(),
        ids_from: Some(Timestamp::from_ms(1)),
        work_max: 100,
        stable: deps().seen,
    };
    let of = Admission { node: ORIGIN, commit_ts: commit_ts(9) };
    let mut bodies: Vec<_> = ops().into_iter().map(|op| write(vec![operation(50, op)])).collect();
    bodies.extend([
        Body::Write(Write { segments: vec![segment], operations: vec![] }),
        Body::Admit(NodeId(3)),
        Body::AdmitAgain(of),
        Body::Seal(of),
        Body::Sealed(of, Timestamp::from_ms(9)),
        Body::Sweep(Sweep { keep_deletes_ms: 500, ..sweep.clone() }),
        Body::Sweep(sweep),
        Body::Expire(Expire { keys: vec![Key::new(b"k").unwrap()], replaced: Vec::new() }),
        write(extended()),
        Body::Audit(Audit { format: 1 }),
        Body::RaiseRules(crate::LOSING_FOLDS_RULES),
        Body::ReplaceDeps,
        Body::KeepChanges(crate::KeepChanges { ms: 600_000, directory: (1, 9) }),
        Body::Purge(crate::Purge {
            span: KeySpan::all(),
            up_to: Timestamp::from_ms(9),
            held_after: Timestamp::MAX,
        }),
        Body::Merge(RangeId(9)),
        Body::Cancel(RangeId(9)),
    ]);
    bodies.into_iter().map(|body| entry(1_000, body)).collect()
}

/// A range of this type to which every operation has been applied.
fn written(value_type: ValueType) -> (MemoryEngine, Range) {
    let engine = MemoryEngine::open(&MemoryDisk::new()).unwrap();
    let mut meta = RangeMeta::new(RANGE, KEYSPACE, KeySpan::all(), 1024, false);
    meta.value_type = value_type;
    let mut staged = Staged::new(&engine);
    Range::create(&meta, &mut staged);
    let batch = staged.into_batch();
    engine.write(batch).unwrap();
    let mut range = Range::open(RANGE, &engine).unwrap();
    let operations = (2..).zip(ops().into_iter().rev()).map(|(at, op)| operation(at, op));
    let writes = write(operations.collect());
    for entry in [entry(9, Body::Admit(ORIGIN)), entry(10, writes)] {
        apply(&engine, &mut range, &entry);
    }
    (engine, range)
}

/// Whether the entry has an effect.
fn apply(engine: &MemoryEngine, range: &mut Range, entry: &Entry) -> bool {
    let mut staged = Staged::new(engine);
    let applied = range.apply(entry, &mut staged).is_ok();
    let batch = staged.into_batch();
    if applied {
        engine.write(batch).unwrap();
    }
    applied
}

/// No entry that a client or a node can put into a log may stop the replicas that apply it.
#[test]
fn entries_of_a_log() {
    fuzz(entries().iter().map(Entry::encode), |bytes| {
        let Ok(entry) = Entry::decode(bytes) else { return false };
        assert_eq!(Entry::decode(&entry.encode()), Ok(entry.clone()));
        assert_eq!(Entry::commit_ts_of(bytes), Some(entry.commit_ts));
        for value_type in ValueType::ALL {
            let (engine, mut range) = written(value_type);
            if !apply(&engine, &mut range, &entry) {
                continue;
            }
            assert_eq!(Range::open(RANGE, &engine).as_ref(), Ok(&range));
            let key = Key::new(b"k").unwrap();
            let row = Reader::new(RANGE, &engine).unwrap().get(&key).unwrap();
            let _ = row.map(|row| row.read(value_type));
        }
        true
    });
}

/// The same for a step of a transaction, before and after its Prepare.
#[test]
fn steps_of_a_transaction() {
    let keys = || vec![Key::new(b"k").unwrap()];
    let all = keys().into_iter().map(|key| (KEYSPACE, key)).collect();
    let (mut part, span) = (transaction(), KeySpan::prefix(b"k"));
    part.conditions.push(Condition::unchanged(span.clone(), commit_ts(10).time));
    let (spans, reads) =
        (part.spans(), Reads { spans: vec![(KEYSPACE, span)], is_read_only: false });
    let prepare = Step::Prepare(Box::new(Prepare {
        part,
        condition_indexes: vec![1, 2, 3, 4],
        write_indexes: vec![0],
        attempt: Attempt { coordinator: ORIGIN, incarnation: 1, keys: all, reads },
        dropped: 1,
    }));
    let outcome = Outcome::Committed(WriteTime::of_log_write(commit_ts(21), 0));
    let steps = [
        prepare.clone(),
        Step::Commit(transaction()),
        Step::Ask { keys: keys(), spans: SpanSet::default(), dropped: 2 },
        Step::Finish { keys: keys(), spans: spans.clone(), dropped: 1, outcome },
        Step::EarlyFinish {
            keys: keys(),
            spans: spans.clone(),
            dropped: 1,
            highest: commit_ts(21),
            floor_id: Some(KEYSPACE),
        },
        Step::Forget { keys: keys(), spans },
    ];
    fuzz(steps.iter().map(|step| Extension::step(step).body), |bytes| {
        let Ok(step) = Step::decode(bytes) else { return false };
        for order in [[&prepare, &step], [&step, &steps[3]]] {
            let (engine, mut range) = written(ValueType::Register);
            for (ms, step) in [20, 30].into_iter().zip(order) {
                let extensions = vec![Extension::step(step)];
                let body = write(vec![Operation { extensions, ..operation(50, Op::Transact) }]);
                assert!(apply(&engine, &mut range, &entry(ms, body)));
                assert_eq!(Range::open(RANGE, &engine).as_ref(), Ok(&range));
            }
        }
        true
    });
}

/// The same for the report of a walk.
#[test]
fn reports_of_walks() {
    let scanned = Condition::unchanged(KeySpan::prefix(b"k"), commit_ts(10).time);
    let step = Step::Commit(Transaction { conditions: vec![scanned], writes: Vec::new() });
    let sample = Extension::span_report(&SpanReport {
        failure: Some((1, Abort::TooManyRows)),
        expiries: [(0, commit_ts(30).time)].into(),
        keys: [Key::new(b"k").unwrap()].into(),
        last_change: commit_ts(10),
        deps: deps(),
    });
    fuzz([sample.body.clone()], |bytes| {
        let report = Extension { kind: sample.kind, body: bytes.to_vec().into() };
        let extensions = vec![Extension::step(&step), report];
        let body = write(vec![Operation { extensions, ..operation(50, Op::Transact) }]);
        let (engine, mut range) = written(ValueType::Register);
        apply(&engine, &mut range, &entry(20, body))
    });
}

#[test]
fn local_writes() {
    let body = |(at, op)| {
        let extensions = if at % 2 == 0 { vec![] } else { ttl() };
        let bytes = Delta { extensions, ..delta(at, op) }.encode();
        bytes[..bytes.len() - 8].to_vec()
    };
    fuzz((1..).zip(ops()).map(body), |body| {
        let sealed = [body, &xxh3_64(body).to_le_bytes()].concat();
        let Ok(delta) = Delta::decode(&sealed) else { return false };
        assert_eq!(Delta::decode(&delta.encode()), Ok(delta.clone()));
        assert!(delta.size() > 0 && delta.time().time == delta.id.birth);
        true
    });
}

fn rows() -> Vec<Vec<u8>> {
    let element = |name: &'static str, logged| Element {
        id: id(3, OperationKind::Local),
        logged,
        name: Bytes::from_static(name.as_bytes()),
        value: Bytes::from_static(b"v"),
    };
    let place = WritePosition { commit_ts: commit_ts(9), ordinal: 1 };
    let contents = [
        Content::Deleted,
        Content::Plain(Bytes::from_static(b"v")),
        Content::Live(vec![element("a", None), element("a", Some(place)), element("b", None)]),
        Content::Counter(-7),
    ];
    let row = |content| ValueRow {
        commit_ts: commit_ts(9),
        ordinal: 2,
        version: WriteTime::of_log_write(commit_ts(9), 2),
        content,
        extensions: vec![],
        deps: deps(),
    };
    let mut rows: Vec<_> = contents.into_iter().map(|content| row(content).encode()).collect();
    let extensions = vec![Extension::expiry(Timestamp::from_ms(20))];
    rows.push(ValueRow { extensions, ..row(Content::Counter(1)) }.encode());
    let (engine, range) = written(ValueType::Register);
    rows.push(range.meta().encode());
    let window = key::local::id_window(RANGE, ClientId([7; 16]));
    rows.push(engine.get(Column::Base, &window).unwrap().unwrap().to_vec());
    rows.push(codec::encode(1, &IdStatus::Spent));
    rows
}

#[test]
fn rows_of_the_base() {
    fuzz(rows(), |bytes| {
        let mut accepted = codec::decode::<IdStatus>("row of an id", 1, bytes).is_ok();
        if let Ok(row) = ValueRow::decode(bytes) {
            assert_eq!(ValueRow::decode(&row.encode()), Ok(row.clone()));
            for value_type in ValueType::ALL {
                let _ = row.read(value_type);
            }
            accepted = true;
        }
        if let Ok(meta) = RangeMeta::decode(bytes) {
            assert_eq!(RangeMeta::decode(&meta.encode()), Ok(meta));
            accepted = true;
        }
        accepted | IdTable::default().load(ClientId([7; 16]), bytes).is_ok()
    });
}

#[test]
fn positions_of_watches() {
    positions(false);
}

#[test]
fn positions_with_unfolded_deltas() {
    positions(true);
}

/// The input is a compact position without its version and its checksum.
#[test]
fn compact_positions() {
    let cluster = ClusterIdentity { id: ClusterId([7; 16]), incarnation: 1 };
    let mut position = Position::new(cluster, KEYSPACE, KeySpan::prefix(b"k"), Since::Start);
    let mut seen = OriginTimestamps::default();
    seen.advance(NodeId(2), commit_ts(8).time);
    let since = Since::After(commit_ts(9).time);
    position.set_with_unfolded(&KeySpan::prefix(b"ka"), since, seen.clone(), seen);
    let bytes = position.encode_compact();
    fuzz([bytes[1..bytes.len() - 4].to_vec()], |body| {
        let sealed = [&bytes[..1], body, &(xxh3_64(body) as u32).to_le_bytes()].concat();
        let Ok(position) = Position::decode(&sealed) else { return false };
        assert_eq!(position.within(&KeySpan::all()).len(), position.mark_count());
        assert_eq!(Position::decode(&position.encode_compact()), Ok(position));
        true
    });
}

/// The input is the head of a position, or a continuation, without its checksum.
fn positions(encodes_unfolded: bool) {
    let cluster = ClusterIdentity { id: ClusterId([7; 16]), incarnation: 1 };
    let span = |start: &[u8], end: &[u8]| KeySpan::new(start, Some(end)).unwrap();
    let mut position = Position::new(cluster, KEYSPACE, span(b"a", b"m"), Since::Start);
    position.encodes_unfolded = encodes_unfolded;
    position.set(&span(b"d", b"f"), Since::Now, Default::default());
    let head = position.encode();
    let mut seen = OriginTimestamps::default();
    seen.advance(NodeId(2), commit_ts(8).time);
    position.set_with_unfolded(
        &span(b"b", b"d"),
        Since::After(commit_ts(9).time),
        seen.clone(),
        seen,
    );
    let continuation = position.encode_continuation([&span(b"b", b"e")]);
    let unsealed = |bytes: &[u8]| bytes[..bytes.len() - 4].to_vec();
    fuzz([unsealed(&head[1..]), unsealed(&continuation)], |body| {
        let sealed = [body, &(xxh3_64(body) as u32).to_le_bytes()].concat();
        let inputs = [[&head[..1], &sealed, &continuation].concat(), [&head[..], &sealed].concat()];
        let positions: Vec<_> =
            inputs.iter().filter_map(|bytes| Position::decode(bytes).ok()).collect();
        for position in &positions {
            assert_eq!(Position::decode(&position.encode()).as_ref(), Ok(position));
            assert_eq!(position.within(&KeySpan::all()).len(), position.mark_count());
            position.seen_within(&KeySpan::all());
            position.unfolded_within(&KeySpan::all());
        }
        !positions.is_empty()
    });
}
