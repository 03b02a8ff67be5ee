//! Test fixtures: the streams of a node that has only a store and a clock.

use std::sync::Arc;

use bytes::Bytes;
use latitude_clock::{HybridClock, MAX_CLOCK_OFFSET_DEFAULT, ManualClock};
use latitude_consensus::{Committer, FlushInline, Origins};
use latitude_range::{Attempt, Delta, Locks, Op, Origin, OriginState, Record};
use latitude_storage::memory::{MemoryDisk, MemoryEngine};
use latitude_storage::{Batch, Column, Engine, key};
use latitude_types::{
    ClientId, CommitTimestamp, Dependencies, Epoch, Key, KeySpan, KeyspaceId, Level, NodeId,
    OperationId, OperationKind, RangeId, Timestamp,
};

use super::Streams;
use crate::host::clock::Clock;
use crate::host::config::Limits;
use crate::host::write_queue::WriteQueue;

/// The node under test.
pub(super) const HERE: NodeId = NodeId(1);
/// The node's clock, far above all origin timestamps in the tests.
const NOW: Timestamp = Timestamp::from_ms(1_000_000);

/// Opens the streams of a store.
pub(super) fn streams(engine: &Arc<dyn Engine>) -> Streams {
    // The committer does not run, because these tests wait for no sync.
    streams_with(engine, Committer::new(FlushInline(Arc::clone(engine))).0)
}

/// Like [`streams`], with a committer that the caller can run.
pub(super) fn streams_with(engine: &Arc<dyn Engine>, committer: Committer) -> Streams {
    let physical = Arc::new(ManualClock::new(NOW.unix_ms() * 1_000));
    let hybrid = HybridClock::start(physical, NOW, MAX_CLOCK_OFFSET_DEFAULT);
    let clock = Clock::new(hybrid, Arc::clone(engine), committer.clone());
    let limits = Limits { unfolded_bytes_max: 1 << 20, ..Limits::default() };
    let (engine, queue) = (Arc::clone(engine), WriteQueue::new(0));
    let opened = Streams::open(HERE, clock, engine, committer, &limits, Default::default(), queue);
    opened.expect("the store is readable").0
}

/// Returns a separate keyspace for each range.
pub(super) fn keyspace(range: RangeId) -> KeyspaceId {
    KeyspaceId(KeyspaceId::FIRST_USER.0 + range.0 as u32)
}

/// Builds active origins with this fold progress. A base that has folded further counts as newer.
pub(super) fn origins(range: RangeId, folded: &[(NodeId, u64)]) -> Arc<Origins> {
    let origin = |(node, folded): &(NodeId, u64)| Origin {
        node: *node,
        state: OriginState::Active,
        admitted: CommitTimestamp::ZERO,
        folded: Timestamp(*folded),
        last: None,
    };
    let at = folded.iter().map(|(_, folded)| folded).sum();
    Arc::new(Origins {
        at,
        commit_ts: CommitTimestamp::ZERO,
        keyspace: keyspace(range),
        span: KeySpan::all(),
        epoch: Epoch(1),
        merging: None,
        list: folded.iter().map(origin).collect(),
    })
}

/// Builds a causal put of the key `k`.
pub(super) fn delta(origin: NodeId, range: RangeId, origin_ts: u64) -> Delta {
    Delta {
        origin,
        origin_ts: Timestamp(origin_ts),
        range,
        admitted: CommitTimestamp::ZERO,
        keyspace: keyspace(range),
        key: Key::new(b"k").expect("the key is short"),
        op: Op::Put { value: Bytes::from_static(b"v") },
        id: OperationId {
            birth: Timestamp(origin_ts - 1),
            client: ClientId([origin.0 as u8; 16]),
            sequence: origin_ts,
            kind: OperationKind::Local,
        },
        level: Level::Causal,
        removed_ids: Vec::new(),
        extensions: Vec::new(),
        deps: Dependencies::default(),
    }
}

/// Builds the locks of a range in which one transaction has a condition on a key.
pub(super) fn lock_on(name: &str) -> Arc<Locks> {
    let range = RangeId(1);
    let record = Record {
        id: delta(HERE, range, 1).id,
        fingerprint: None,
        attempt: Attempt {
            coordinator: HERE,
            incarnation: 1,
            keys: Vec::new(),
            reads: Default::default(),
        },
        voted: CommitTimestamp::ZERO,
        committed: None,
        dropped: 0,
        writes: Vec::new(),
        spans: Default::default(),
        shared: vec![Key::new(name.as_bytes()).expect("the key is short")],
        deps: Dependencies::default(),
    };
    let engine = MemoryEngine::open(&MemoryDisk::new()).expect("the disk is new");
    let mut batch = Batch::new();
    batch.put(Column::Base, key::local::record(range, &record.id), record.encode());
    engine.write(batch).expect("there is room");
    Arc::new(Locks::load(range, &engine).expect("the record is intact"))
}

/// Builds a batch that stores [`delta`].
pub(super) fn row(origin: NodeId, range: RangeId, origin_ts: u64) -> Batch {
    let delta = delta(origin, range, origin_ts);
    let mut batch = Batch::new();
    batch.put(Column::Stream, key::stream::delta(origin, delta.origin_ts), delta.encode());
    batch
}

/// Returns the origin timestamps of an origin's rows.
pub(super) fn rows(engine: &Arc<dyn Engine>, origin: NodeId) -> Vec<u64> {
    let rows = engine.scan(Column::Stream, key::stream::span(origin, ..).into());
    let origin_ts = |row: latitude_storage::Result<(Bytes, Bytes)>| {
        let (row_key, _) = row.expect("the store is readable");
        key::stream::decode(&row_key).expect("the key is valid").1.0
    };
    rows.map(origin_ts).collect()
}

/// A demand for all writes up to a time.
pub(super) struct WritesUpTo(pub(super) Timestamp);

impl super::Demand for WritesUpTo {
    fn writes(&self, _: NodeId) -> Timestamp {
        self.0
    }

    fn causes(&self, _: NodeId) -> Timestamp {
        Timestamp::ZERO
    }

    fn stable_to(&self) -> Timestamp {
        Timestamp::ZERO
    }

    fn keys(&self) -> Vec<KeySpan> {
        vec![KeySpan::all()]
    }

    fn began(&self) -> tokio::time::Instant {
        tokio::time::Instant::now()
    }
}
