//! Fuzzes the pulls and stretches that peers send.

use std::collections::BTreeSet;
use std::sync::Arc;

use latitude_consensus::{Committer, FlushInline};
use latitude_kit::fuzz::fuzz;
use latitude_rpc::pb::peer as pb;
use latitude_storage::Engine;
use latitude_storage::memory::{MemoryDisk, MemoryEngine};
use latitude_types::{NodeId, RangeId, Timestamp};
use prost::Message;
use xxhash_rust::xxh3::xxh3_64;

use super::testing::{HERE, delta, origins, row, streams_with};
use super::{Streams, serve_pull};

const OTHER: NodeId = NodeId(2);
const RANGE: RangeId = RangeId(4);

/// A node with three writes of its own, in a range that has a second origin.
fn node() -> Streams {
    let engine = MemoryEngine::open(&MemoryDisk::new()).expect("a new store opens");
    for origin_ts in [10, 20, 30] {
        engine.write(row(HERE, RANGE, origin_ts)).expect("the disk has space");
    }
    let engine: Arc<dyn Engine> = Arc::new(engine);
    let (committer, run) = Committer::new(FlushInline(Arc::clone(&engine)));
    tokio::spawn(run);
    let streams = streams_with(&engine, committer);
    streams.set_members(RANGE, 0, [HERE, OTHER]);
    streams.open_range(RANGE, &origins(RANGE, &[(HERE, 0), (OTHER, 5)]), true);
    streams
}

/// Runs a future with paused time, so that idle timeouts expire immediately.
fn wait<T>(future: impl Future<Output = T>) -> T {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime
        .enable_time()
        .start_paused(true)
        .build()
        .expect("the runtime needs no I/O")
        .block_on(future)
}

fn pull(origin: NodeId) -> pb::Pull {
    pb::Pull {
        subscription: 7,
        ranges: vec![pb::SubscribedRange {
            range_id: RANGE.0,
            after: 5,
            keyspace_id: super::testing::keyspace(RANGE).0,
            start: "a".into(),
            end: Some("m".into()),
        }],
        gather_ms: 2,
        origin: origin.0,
        held: 5,
        shown: 4,
        applied: vec![pb::AppliedLog { range_id: RANGE.0, time: 9, node: 1 }],
    }
}

#[test]
fn pulls() {
    fuzz([HERE, OTHER].map(|origin| pull(origin).encode_to_vec()), |bytes| {
        let Ok(asked) = pb::Pull::decode(bytes) else { return false };
        wait(async {
            let streams = node();
            let first = serve_pull(&streams, OTHER, asked.clone()).await;
            let next = serve_pull(&streams, OTHER, asked).await;
            assert!(
                first.unknown || next.unknown || first.from <= first.to && next.from <= next.to
            );
            !first.unknown && first.refused.is_empty()
        })
    });
}

fn stretch() -> pb::Stretch {
    let deltas = [10, 20].map(|origin_ts| delta(OTHER, RANGE, origin_ts).encode());
    pb::Stretch {
        from: 5,
        to: 25,
        deltas: deltas.to_vec(),
        stable: 4,
        nudge: 1,
        used_admission: 3,
        used_up_to: 25,
        stopped: vec![pb::Stopped { range_id: RANGE.0, admitted: 0, admitted_by: 0, at: 25 }],
        ..pb::Stretch::default()
    }
}

#[test]
fn stretches() {
    let refused = pb::SubscribedRange { range_id: RANGE.0, after: 9, ..Default::default() };
    let refused = pb::Stretch { refused: vec![refused], ..pb::Stretch::default() };
    fuzz([stretch(), refused].map(|stretch| stretch.encode_to_vec()), |bytes| {
        let Ok(mut stretch) = pb::Stretch::decode(bytes) else { return false };
        for delta in &mut stretch.deltas {
            // Fix up the checksum, as any peer could.
            let body = &delta[..delta.len().saturating_sub(8)];
            *delta = [body, &xxh3_64(body).to_le_bytes()].concat().into();
        }
        let ranges = BTreeSet::from([RANGE]);
        wait(async {
            let streams = node();
            streams.begin_nudge(OTHER);
            streams.on_refused(OTHER, OTHER, &stretch.refused);
            let taken = streams.receive_stretch(OTHER, OTHER, &ranges, &stretch).await;
            streams.learn_stable(OTHER, Timestamp(stretch.stable));
            streams.on_stopped_report(OTHER, &stretch.stopped);
            streams.on_nudge_reply(OTHER, stretch.nudge, Timestamp(stretch.to));
            let _ = (streams.stable(OTHER), streams.progress_to_report(OTHER, &ranges));
            // Relay the stream to a third node.
            serve_pull(&streams, NodeId(3), pull(OTHER)).await;
            taken.is_ok()
        })
    });
}
