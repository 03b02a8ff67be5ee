//! Local writes of a node that has only a store and a clock.

use std::sync::Arc;

use bytes::Bytes;
use latitude_clock::{HybridClock, MAX_CLOCK_OFFSET_DEFAULT, ManualClock};
use latitude_consensus::{Committer, FlushInline, Origins};
use latitude_range::{Delta, Op, Origin, OriginState};
use latitude_storage::{Batch, Column, Engine, key};
use latitude_types::{
    ClientId, CommitTimestamp, Dependencies, Epoch, Key, KeySpan, KeyspaceId, Level, NodeId,
    OperationId, OperationKind, RangeId, Timestamp,
};
use prometheus_client::metrics::histogram::Histogram;

use super::Streams;
use crate::host::clock::Clock;
use crate::host::config::Limits;

/// The node.
pub(super) const HERE: NodeId = NodeId(1);
/// Its clock: all origin timestamps in the tests are far below.
const NOW: Timestamp = Timestamp::from_ms(1_000_000);

/// The local writes that a store has.
pub(super) fn streams(engine: &Arc<dyn Engine>) -> Streams {
    // No sync is needed: what a test stores is stored at once.
    streams_with(engine, Committer::new(FlushInline(Arc::clone(engine))).0)
}

/// The same, with a committer that may run.
pub(super) fn streams_with(engine: &Arc<dyn Engine>, committer: Committer) -> Streams {
    let physical = Arc::new(ManualClock::new(NOW.unix_ms() * 1_000));
    let hybrid = HybridClock::start(physical, NOW, MAX_CLOCK_OFFSET_DEFAULT);
    let clock = Clock::new(hybrid, Arc::clone(engine), committer.clone());
    let folded_after = Histogram::new([]);
    let limits = Limits { unfolded_bytes_max: 1 << 20, ..Limits::default() };
    let opened = Streams::open(HERE, clock, Arc::clone(engine), committer, &limits, folded_after);
    opened.expect("it can be read").0
}

/// Each range has a keyspace of its own.
pub(super) fn keyspace(range: RangeId) -> KeyspaceId {
    KeyspaceId(KeyspaceId::FIRST_USER.0 + range.0 as u32)
}

/// Origins, folded so far. What is folded further is newer.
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
        stamp: CommitTimestamp::ZERO,
        keyspace: keyspace(range),
        span: KeySpan::all(),
        epoch: Epoch(1),
        list: folded.iter().map(origin).collect(),
    })
}

/// A local write.
pub(super) fn delta(origin: NodeId, range: RangeId, position: u64) -> Delta {
    Delta {
        origin,
        position: Timestamp(position),
        range,
        admitted: CommitTimestamp::ZERO,
        keyspace: keyspace(range),
        key: Key::new(b"k").expect("it is short"),
        op: Op::Put { value: Bytes::from_static(b"v") },
        id: OperationId {
            birth: Timestamp(position - 1),
            client: ClientId([origin.0 as u8; 16]),
            sequence: position,
            kind: OperationKind::Local,
        },
        level: Level::Causal,
        named: Vec::new(),
        extensions: Vec::new(),
        past: Dependencies::default(),
    }
}

/// The row of a local write.
pub(super) fn row(origin: NodeId, range: RangeId, position: u64) -> Batch {
    let delta = delta(origin, range, position);
    let mut batch = Batch::new();
    batch.put(Column::Stream, key::stream::delta(origin, delta.position), delta.encode());
    batch
}

/// The origin timestamps of an origin's rows.
pub(super) fn rows(engine: &Arc<dyn Engine>, origin: NodeId) -> Vec<u64> {
    let rows = engine.scan(Column::Stream, key::stream::span(origin, ..).into());
    let position = |row: latitude_storage::Result<(Bytes, Bytes)>| {
        let (row_key, _) = row.expect("it can be read");
        key::stream::decode(&row_key).expect("it is the key of a delta").1.0
    };
    rows.map(position).collect()
}
