//! Tests of the receiver. It must reject a stream that was altered in transit, and leave the replica
//! unchanged.

mod compressed;
mod inside_log;
mod threads;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use latitude_range::{ImageChecksum, RangeMeta, image_spans};
use latitude_storage::memory::{MemoryDisk, MemoryEngine};
use latitude_storage::{Batch, Column, Engine, Scan, key};
use latitude_types::{Generation, Key, KeySpan, KeyspaceId, NodeId, RangeId, ReplicaId};

use super::*;
use crate::group::{Birth, Group, GroupContext};
use crate::log::committer::{Committer, FlushInline};
use crate::replication::network::{Class, Transport, TransportError};
use crate::settings::Settings;
use crate::types::{LeaderId, LogId, Vote};
use crate::wire::{Part, Request, Response, SnapshotPart, SnapshotReply};

const RANGE: RangeId = RangeId(7);

struct Down;

impl Transport for Down {
    fn call(
        &self,
        _: ReplicaId,
        _: RangeId,
        _: Class,
        _: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        async { Err(TransportError("no connection".into())) }.boxed()
    }
}

fn replica(node: u32) -> ReplicaId {
    ReplicaId { node: NodeId(node), generation: Generation(1) }
}

fn meta() -> RangeMeta {
    RangeMeta::new(RANGE, KeyspaceId::DEFAULT, KeySpan::all(), 1 << 20, true)
}

fn vote() -> Vote {
    Vote { leader_id: LeaderId { term: 3, node_id: replica(2) }, committed: true }
}

/// A follower that has applied only its birth, and its engine.
async fn follower() -> (Group, Arc<dyn Engine>) {
    let engine = MemoryEngine::open(&MemoryDisk::new()).expect("no other engine has the disk open");
    follower_on(Arc::new(engine)).await
}

async fn follower_on(engine: Arc<dyn Engine>) -> (Group, Arc<dyn Engine>) {
    let birth = Birth { meta: meta(), voters: (1..=3).map(replica).collect(), learners: vec![] };
    let mut batch = Batch::new();
    birth.stage(replica(1), &*engine, &mut batch);
    batch.put(Column::Base, value_key("old"), "old");
    batch.put(Column::Stream, "delta", "stays");
    batch.put(Column::Overlay, "delta", "stays");
    engine.write(batch).expect("the disk has space");
    let context = context_on(Arc::clone(&engine));
    (Group::open(&context, RANGE, replica(1)).await.expect("it was just created"), engine)
}

fn context_on(engine: Arc<dyn Engine>) -> GroupContext {
    let (committer, run) = Committer::new(FlushInline(Arc::clone(&engine)));
    tokio::spawn(run);
    let snapshots = Snapshots::open(&*engine, SnapshotSettings::default(), Arc::new(NoFailpoints));
    GroupContext {
        engine,
        committer,
        transport: Arc::new(Down),
        settings: Settings::for_round_trip(Duration::from_millis(10)),
        snapshots: snapshots.expect("the disk is new"),
        shared: Default::default(),
        silent_until: None,
    }
}

fn value_key(name: &str) -> Vec<u8> {
    key::base::value_key(KeyspaceId::DEFAULT, &Key::new(name.as_bytes()).expect("a short key"))
}

/// The stream of a leader that has applied entry 9, in chunks of two rows.
fn stream() -> (Header, Vec<(Bytes, Bytes)>, Vec<Part>) {
    let last = LogId { leader_id: LeaderId { term: 2, node_id: replica(3) }, index: 9 };
    let header = Header { meta: meta(), last, membership: Default::default(), closed: None };
    let mut rows: Vec<(Bytes, Bytes)> = vec![
        (key::local::meta(RANGE).into(), header.meta.encode().into()),
        (key::local::applied(RANGE).into(), wire::encode(&header.applied_row()).into()),
    ];
    for i in 0..6 {
        rows.push((value_key(&format!("k{i}")).into(), Bytes::from(vec![i; 100])));
    }
    let encoded = header.encode();
    let mut checksum = ImageChecksum::default();
    checksum.add(&encoded, b"");
    rows.iter().for_each(|(key, value)| checksum.add(key, value));
    let mut parts = vec![Part::Begin(encoded)];
    for (seq, rows) in (0..).zip(rows.chunks(2)) {
        let rows = Bytes::from(wire::encode(&rows.to_vec()));
        parts.push(Part::Chunk { seq, crc: crc32c::crc32c(&rows), rows });
    }
    parts.push(Part::End { rows: rows.len() as u64, checksum: checksum.value() });
    (header, rows, parts)
}

async fn deliver(group: &Group, parts: &[Part]) -> Vec<SnapshotReply> {
    let mut replies = Vec::new();
    for part in parts {
        let part = SnapshotPart { vote: (&vote()).into(), transfer: 5, part: part.clone() };
        let request = wire::encode(&Request::Snapshot(part));
        let reply = Arc::new(group.clone())
            .handle(vote().leader_id.node_id.node, &request)
            .expect("it parses")
            .await
            .expect("the group runs");
        match wire::decode::<Response>(&reply).expect("it was just encoded") {
            Response::Snapshot(reply) => replies.push(reply),
            other => panic!("{other:?}"),
        }
    }
    replies
}

fn rows_of(engine: &dyn Engine, column: Column) -> Vec<(Bytes, Bytes)> {
    engine.scan(column, Scan::all()).map(|row| row.expect("the row reads")).collect()
}

/// Pitfall 10.
#[tokio::test(start_paused = true)]
async fn a_complete_stream_replaces_the_base_and_touches_no_delta() {
    let (group, engine) = follower().await;
    let (header, rows, parts) = stream();
    let replies = deliver(&group, &parts).await;
    assert_eq!(replies.last(), Some(&SnapshotReply::Installed((&vote()).into())), "{replies:?}");
    assert_eq!(rows_of(&*engine, Column::Base), rows);
    for column in [Column::Stream, Column::Overlay] {
        assert_eq!(rows_of(&*engine, column), [("delta".into(), "stays".into())]);
    }
    let (at, commit_ts) = group.applied_position();
    assert_eq!((at.index, at.term, commit_ts), (9, 2, header.meta.last_commit_ts));
    assert_eq!(engine.staged(), Ok(vec![]));
    assert_eq!(group.status().first_index, 10);
    // Sent again: the follower has it already.
    let replies = deliver(&group, &parts[..1]).await;
    assert_eq!(replies, [SnapshotReply::Installed((&vote()).into())]);
}

/// The same stream with one chunk in pieces, like a chunk that is longer than a message.
fn in_pieces() -> Vec<Part> {
    let (.., parts) = stream();
    let mut pieces = Vec::new();
    let mut next = 0;
    for part in parts {
        match part {
            Part::Chunk { mut rows, .. } => {
                while next > 0 && rows.len() > 70 {
                    let bytes = rows.split_to(70);
                    pieces.push(Part::Piece { seq: next, crc: crc32c::crc32c(&bytes), bytes });
                    next += 1;
                }
                pieces.push(Part::Chunk { seq: next, crc: crc32c::crc32c(&rows), rows });
                next += 1;
            }
            other => pieces.push(other),
        }
    }
    pieces
}

#[tokio::test(start_paused = true)]
async fn a_chunk_that_arrives_in_pieces_is_reassembled() {
    let (group, engine) = follower().await;
    let parts = in_pieces();
    let pieces = parts.iter().filter(|part| matches!(part, Part::Piece { .. })).count();
    assert!(pieces > 6, "{pieces}");
    let replies = deliver(&group, &parts).await;
    assert_eq!(replies.last(), Some(&SnapshotReply::Installed((&vote()).into())), "{replies:?}");
    let (_, rows, _) = stream();
    assert_eq!(rows_of(&*engine, Column::Base), rows);
}

#[tokio::test(start_paused = true)]
async fn a_transfer_continues_after_repeated_parts_and_after_a_lost_one() {
    let (group, engine) = follower().await;
    let parts = in_pieces();
    deliver(&group, &parts[..1]).await;
    for at in 1..parts.len() - 2 {
        let early = deliver(&group, &parts[at + 1..at + 2]).await;
        assert!(matches!(early[0], SnapshotReply::Refused(_)), "{early:?}");
        let repeated = deliver(&group, &parts[1..=at]).await;
        assert_eq!(repeated, vec![SnapshotReply::Taken; at]);
    }
    deliver(&group, &parts[parts.len() - 2..]).await;
    let repeated = deliver(&group, &parts[parts.len() - 1..]).await;
    assert_eq!(repeated, [SnapshotReply::Installed((&vote()).into())]);
    let (_, rows, _) = stream();
    assert_eq!(rows_of(&*engine, Column::Base), rows);
    assert_eq!((group.snapshots.stats.installed(), group.snapshots.stats.failed()), (1, 0));
}

/// Delivers an altered stream. The follower must reject a part of it, and must not change.
async fn refused(case: &str, change: impl FnOnce(&mut Vec<Part>)) {
    let (_, _, parts) = stream();
    refused_of(parts, case, change).await;
}

async fn refused_of(mut parts: Vec<Part>, case: &str, change: impl FnOnce(&mut Vec<Part>)) {
    let (group, engine) = follower().await;
    let before = rows_of(&*engine, Column::Base);
    change(&mut parts);
    let replies = deliver(&group, &parts).await;
    assert!(matches!(replies.last(), Some(SnapshotReply::Refused(_))), "{case}: {replies:?}");
    assert!(!replies.iter().any(|reply| matches!(reply, SnapshotReply::Installed(_))), "{case}");
    assert_eq!(rows_of(&*engine, Column::Base), before, "{case}");
    assert_eq!(group.applied_position().0.index, 0, "{case}");
    assert_eq!(engine.staged(), Ok(vec![]), "{case}: the staged rows are removed");
    // The next transfer is accepted.
    let (_, rows, parts) = stream();
    deliver(&group, &parts).await;
    assert_eq!(rows_of(&*engine, Column::Base), rows, "{case}");
}

/// Alters the rows of a chunk, and recomputes its CRC.
fn rewritten(part: &Part, change: impl FnOnce(&mut Vec<(Bytes, Bytes)>)) -> Part {
    let Part::Chunk { seq, rows, .. } = part else { panic!("{part:?}") };
    let mut decoded = wire::decode(rows).expect("it was just encoded");
    change(&mut decoded);
    let rows = Bytes::from(wire::encode(&decoded));
    Part::Chunk { seq: *seq, crc: crc32c::crc32c(&rows), rows }
}

#[tokio::test(start_paused = true)]
async fn an_altered_stream_is_rejected_and_changes_nothing() {
    refused("a chunk is missing", |parts| drop(parts.remove(2))).await;
    refused("the last chunk is missing", |parts| drop(parts.remove(4))).await;
    refused("chunks are reordered", |parts| parts.swap(2, 3)).await;
    refused("the beginning is missing", |parts| drop(parts.remove(0))).await;
    for byte in [0, 1, 30, 150] {
        refused("a bit is flipped in transit", |parts| {
            let Part::Chunk { rows, .. } = &mut parts[2] else { panic!("a chunk") };
            let mut flipped = rows.to_vec();
            flipped[byte] ^= 4;
            *rows = flipped.into();
        })
        .await;
    }
    let piece = in_pieces().iter().position(|part| matches!(part, Part::Piece { .. })).unwrap();
    refused_of(in_pieces(), "a piece is missing", |parts| drop(parts.remove(piece))).await;
    refused_of(in_pieces(), "pieces are reordered", |parts| parts.swap(piece, piece + 1)).await;
    refused_of(in_pieces(), "the rest of a chunk is missing", |parts| {
        let last = parts.len() - 2;
        drop(parts.remove(last));
    })
    .await;
    refused_of(in_pieces(), "a bit of a piece is flipped in transit", |parts| {
        let Part::Piece { bytes, .. } = &mut parts[piece] else { panic!("a piece") };
        let mut flipped = bytes.to_vec();
        flipped[60] ^= 4;
        *bytes = flipped.into();
    })
    .await;
    refused("a value is changed", |parts| {
        parts[3] = rewritten(&parts[3], |rows| rows[0].1 = "other".into());
    })
    .await;
    refused("a row is missing", |parts| {
        parts[3] = rewritten(&parts[3], |rows| drop(rows.pop()));
    })
    .await;
    refused("rows are reordered", |parts| {
        parts[3] = rewritten(&parts[3], |rows| rows.swap(0, 1));
    })
    .await;
    refused("a row belongs to another range", |parts| {
        parts[4] = rewritten(&parts[4], |rows| {
            rows[1].0 = key::local::meta(RangeId(8)).into();
        });
    })
    .await;
    refused("the header has another index", |parts| {
        let (mut header, ..) = stream();
        header.last.index += 1;
        parts[0] = Part::Begin(header.encode());
    })
    .await;
    refused("the header is cut short", |parts| {
        let (header, ..) = stream();
        let encoded = header.encode();
        parts[0] = Part::Begin(encoded.slice(..encoded.len() - 1));
    })
    .await;
    refused("it holds entries from a later leader than its sender", |parts| {
        let (mut header, ..) = stream();
        header.last.leader_id.term = 4;
        parts[0] = Part::Begin(header.encode());
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_stalled_transfer_times_out() {
    let (group, engine) = follower().await;
    let keep = tokio::spawn(group.run_log_trimming());
    let (_, _, parts) = stream();
    deliver(&group, &parts[..3]).await;
    assert_eq!(engine.staged().map(|sets| sets.len()), Ok(1));
    tokio::time::sleep(RESUMABLE_FOR + Duration::from_secs(90)).await;
    assert_eq!(engine.staged(), Ok(vec![]));
    let replies = deliver(&group, &parts[3..4]).await;
    assert!(matches!(replies[0], SnapshotReply::Refused(_)), "{replies:?}");
    keep.abort();
}

/// Several replicas of a child range may send its snapshot. Here each one's first chunk needs 8 s.
#[tokio::test(start_paused = true)]
async fn slow_transfers_that_create_a_replica_stop_replacing_each_other() {
    let context = context_on(Arc::new(MemoryEngine::open(&MemoryDisk::new()).unwrap()));
    let creation = crate::Creation::new(&context, replica(1), meta(), |_| {}, || {});
    let mut begun = Vec::new();
    for transfer in 1..=4 {
        let part = SnapshotPart { vote: (&vote()).into(), transfer, part: stream().2.remove(0) };
        let reply = creation.handle(&wire::encode(&Request::Snapshot(part))).unwrap().await;
        let response = wire::decode::<Response>(&reply.unwrap()).unwrap();
        begun.push(response == Response::Snapshot(SnapshotReply::Taken));
        tokio::time::sleep(Duration::from_secs(8)).await;
    }
    assert_eq!(begun, [true, true, true, false]);
}

#[test]
fn startup_removes_staged_sets_unless_they_are_being_installed() {
    let engine = MemoryEngine::open(&MemoryDisk::new()).expect("no other engine has the disk open");
    for set in [3, 8] {
        engine.stage(SetName(set), Column::Base, image_spans(&meta())).expect("it begins");
    }
    let (header, ..) = stream();
    let marker = Installing { set: 3, header: header.encode() };
    let mut batch = Batch::new();
    batch.put(Column::Node, key::node::installing(RANGE), wire::encode(&marker));
    engine.write(batch).expect("the disk has space");
    let settings = SnapshotSettings::default();
    let snapshots = Snapshots::open(&engine, settings, Arc::new(NoFailpoints));
    assert_eq!(engine.staged(), Ok(vec![SetName(3)]));
    assert_eq!(snapshots.expect("the store reads").next(), 9);
}

#[tokio::test(start_paused = true)]
async fn only_a_learner_is_rebuilt_under_its_old_id() {
    for (voter, is_taken) in [(1, false), (2, true)] {
        let context = context_on(Arc::new(MemoryEngine::open(&MemoryDisk::new()).unwrap()));
        let creation = crate::Creation::new(&context, replica(1), meta(), |_| {}, || {});
        let members = crate::types::Membership::new_with_defaults(
            vec![[replica(voter)].into()],
            [replica(1)],
        );
        let membership = crate::types::StoredMembership::new(None, members);
        let part = Part::Begin(Header { membership, ..stream().0 }.encode());
        let request = Request::Snapshot(SnapshotPart { vote: (&vote()).into(), transfer: 1, part });
        let reply =
            creation.replacing(Generation(1)).handle(&wire::encode(&request)).unwrap().await;
        let response = wire::decode::<Response>(&reply.unwrap()).unwrap();
        assert_eq!(response == Response::Snapshot(SnapshotReply::Taken), is_taken, "{response:?}");
    }
}
