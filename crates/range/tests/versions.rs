//! Expiry, locks, transactions and the changes that watches report. The prefixes `v2` to `v22` are the numbers of
//! pitfalls in `docs/internals/pitfalls.md`.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

mod changes;
mod edits;
mod expiry;
mod layout;
mod lives;
mod locks;
mod purges;
mod steps;
mod touches;
mod transactions;

use std::time::Duration;

use bytes::Bytes;
use latitude_range::{
    Body, Delta, Entry, Expire, Extension, Op, Operation, Overlay, RangeMeta, Refusal, Segment,
    SegmentDelta, Sweep, ValueRow, ValueType, Write, WriteResult,
};
use latitude_types::{
    ClientId, CommitTimestamp, Dependencies, Epoch, Key, KeySpan, KeyspaceId, Level, NodeId,
    OperationId, OperationKind, OriginTimestamps, RangeId, Timestamp,
};

use crate::replica::Replica;

const RANGE: RangeId = RangeId(4);
const KEYSPACE: KeyspaceId = KeyspaceId(16);
/// The only node that accepts local writes.
const ORIGIN: NodeId = NodeId(2);

/// A range, and the entries of its log. All times are in milliseconds.
struct Log(Replica);

/// The same random cases in every run.
fn seeded() -> proptest::test_runner::Config {
    let rng_seed = proptest::test_runner::RngSeed::Fixed(59);
    proptest::test_runner::Config {
        cases: 400,
        rng_seed,
        failure_persistence: None,
        ..Default::default()
    }
}

fn time(ms: u64) -> Timestamp {
    Timestamp::from_ms(ms)
}

fn key(name: &str) -> Key {
    Key::new(name.as_bytes()).unwrap()
}

fn put(value: &'static str) -> Op {
    Op::Put { value: value.into() }
}

fn ttl(ms: Option<u64>) -> Vec<Extension> {
    ms.map(Duration::from_millis).map(Extension::ttl).into_iter().collect()
}

/// An id that is unique for each birth.
fn id(birth: u64, kind: OperationKind) -> OperationId {
    OperationId { birth: time(birth), client: ClientId([7; 16]), sequence: birth, kind }
}

fn operation(birth: u64, name: &str, op: Op, ttl_ms: Option<u64>) -> Operation {
    Operation {
        id: id(birth, OperationKind::Log),
        answered_below: 0,
        level: Level::Strict,
        key: key(name),
        op,
        removed_ids: Vec::new(),
        must_fold: OriginTimestamps::default(),
        deps: Dependencies::default(),
        extensions: ttl(ttl_ms),
    }
}

/// A local write of the key `k`, which its origin accepted at once.
fn delta(birth: u64, op: Op, ttl_ms: Option<u64>) -> Delta {
    Delta {
        origin: ORIGIN,
        origin_ts: time(birth).next(),
        range: RANGE,
        admitted: CommitTimestamp::ZERO,
        keyspace: KEYSPACE,
        key: key("k"),
        op,
        id: id(birth, OperationKind::Local),
        level: Level::Causal,
        removed_ids: Vec::new(),
        extensions: ttl(ttl_ms),
        deps: Dependencies::default(),
    }
}

fn entry(at: u64, body: Body) -> Entry {
    let commit_ts = CommitTimestamp { time: time(at), node: NodeId(1) };
    Entry { commit_ts, range: RANGE, epoch: Epoch(1), keyspace: KEYSPACE, body }
}

fn sweep(keep_deletes_ms: u64) -> Body {
    let (span, stable) = (KeySpan::all(), OriginTimestamps::default());
    Body::Sweep(Sweep { span, ids_from: None, work_max: 100, stable, keep_deletes_ms })
}

impl Log {
    /// A range with the keys below `x`.
    fn new(value_type: ValueType) -> Self {
        let span = KeySpan::new(b"", Some(b"x")).unwrap();
        let meta = RangeMeta { value_type, ..RangeMeta::new(RANGE, KEYSPACE, span, 1024, false) };
        let mut log = Self(Replica::create(&meta, &[]).unwrap());
        log.apply(1, Body::Admit(ORIGIN));
        log
    }

    fn apply(&mut self, at: u64, body: Body) -> Vec<Result<WriteResult, Refusal>> {
        let applied = self.0.apply(&[entry(at, body)]).unwrap().remove(0);
        applied.replies.into_iter().map(|reply| reply.result).collect()
    }

    fn operate(
        &mut self,
        at: u64,
        operations: Vec<Operation>,
    ) -> Vec<Result<WriteResult, Refusal>> {
        self.apply(at, Body::Write(Write { segments: Vec::new(), operations }))
    }

    fn write(&mut self, at: u64, name: &str, op: Op, ttl_ms: Option<u64>) -> WriteResult {
        self.operate(at, vec![operation(at, name, op, ttl_ms)]).remove(0).unwrap()
    }

    /// Folds the origin up to just before `at`.
    fn fold(&mut self, at: u64, deltas: &[Delta]) {
        let deltas = deltas.iter().map(|delta| SegmentDelta::Whole(delta.encode())).collect();
        let (from, to) = (Timestamp::ZERO, time(at - 1));
        let segments = vec![Segment { origin: ORIGIN, from, to, span: KeySpan::all(), deltas }];
        self.apply(at, Body::Write(Write { segments, operations: Vec::new() }));
    }

    /// Applies an expiry of the key `k`.
    fn expire(&mut self, at: u64) {
        self.apply(at, Body::Expire(Expire { keys: vec![key("k")], replaced: Vec::new() }));
    }

    fn row(&self, name: &str) -> Option<ValueRow> {
        self.0.reader().unwrap().get(&key(name)).unwrap()
    }

    /// Folds one local write that its origin accepted just before `at`, as after a retry.
    fn fold_late(&mut self, at: u64, delta: &Delta) {
        self.fold(at, &[Delta { origin_ts: time(at - 1), ..delta.clone() }]);
    }

    /// The row of the key `k` for a local read at `now`, with these deltas in the overlay.
    fn read_with(&self, now: u64, deltas: &[Delta]) -> Option<ValueRow> {
        let mut overlay = Overlay::default();
        for (at, delta) in (now..).zip(deltas) {
            overlay.insert(Delta { origin_ts: time(at), ..delta.clone() }.into());
        }
        let visible = overlay.visible(&KeySpan::all(), |_| Timestamp::MAX);
        self.0
            .reader()
            .unwrap()
            .with_deltas(visible)
            .hiding_expired(time(now))
            .get(&key("k"))
            .unwrap()
    }

    fn value(&self, name: &str) -> Option<Bytes> {
        self.row(name)?.value().cloned()
    }
}
