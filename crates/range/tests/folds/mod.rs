//! Folding: for any proposed stretches, every delta enters the base once, at one log position.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use latitude_range::{
    Body, Content, Delta, Entry, FoldCursor, Op, Operation, Overlay, RangeMeta, Refusal,
    ScanRequest, Segment, SegmentDelta, ValueRow, ValueType, Write,
};
use latitude_types::{
    ClientId, CommitTimestamp, Dependencies, Epoch, Key, KeySpan, KeyspaceId, Level, NodeId,
    OperationId, OperationKind, OriginTimestamps, RangeId, Timestamp, WriteTime,
};
use proptest::prelude::*;

use crate::replica::Replica;

const RANGE: RangeId = RangeId(4);
const KEYSPACE: KeyspaceId = KeyspaceId(16);

fn key(name: &str) -> Key {
    Key::new(name.as_bytes()).expect("the tests' keys are keys")
}

fn ms(ms: u64) -> Timestamp {
    Timestamp::from_ms(ms)
}

fn commit_ts(at: u64) -> CommitTimestamp {
    CommitTimestamp { time: ms(at), node: NodeId(1) }
}

fn entry(at: u64, body: Body) -> Entry {
    Entry { commit_ts: commit_ts(at), range: RANGE, epoch: Epoch(1), keyspace: KEYSPACE, body }
}

fn fold(at: u64, segments: Vec<Segment>) -> Entry {
    entry(at, Body::Write(Write { segments, operations: vec![] }))
}

fn id(kind: OperationKind, birth: u64, sequence: u64) -> OperationId {
    OperationId { birth: ms(birth), client: ClientId([1; 16]), sequence, kind }
}

fn delta(origin: u32, origin_ts: u64, birth: u64, name: &str, op: Op) -> Delta {
    Delta {
        origin: NodeId(origin),
        origin_ts: ms(origin_ts),
        range: RANGE,
        admitted: commit_ts(2),
        keyspace: KEYSPACE,
        key: key(name),
        op,
        id: id(OperationKind::Local, birth, origin_ts),
        level: Level::Causal,
        removed_ids: vec![],
        extensions: vec![],
        deps: Dependencies::default(),
    }
}

fn put(value: u64) -> Op {
    Op::Put { value: Bytes::from(value.to_be_bytes().to_vec()) }
}

fn segment(origin: u32, from: u64, to: u64, deltas: &[Delta]) -> Segment {
    let within = |delta: &&Delta| {
        delta.origin == NodeId(origin) && delta.origin_ts > ms(from) && delta.origin_ts <= ms(to)
    };
    Segment {
        origin: NodeId(origin),
        from: ms(from),
        to: ms(to),
        span: KeySpan::all(),
        deltas: deltas.iter().filter(within).map(|d| SegmentDelta::Whole(d.encode())).collect(),
    }
}

fn log_write(must_fold: &[(u32, u64)], sequence: u64, birth: u64, op: Op) -> Operation {
    let mut origin_timestamps = OriginTimestamps::default();
    must_fold.iter().for_each(|(node, at)| origin_timestamps.advance(NodeId(*node), ms(*at)));
    Operation {
        id: id(OperationKind::Log, birth, sequence),
        answered_below: 1,
        level: Level::Strict,
        key: key("a"),
        op,
        removed_ids: vec![],
        must_fold: origin_timestamps,
        deps: Dependencies::default(),
        extensions: vec![],
    }
}

/// A replica with two origins.
fn replica() -> Replica {
    admitted(&RangeMeta::new(RANGE, KEYSPACE, KeySpan::all(), 1024, false))
}

fn admitted(meta: &RangeMeta) -> Replica {
    let mut replica = Replica::create(meta, &[]).expect("a store in memory does not fail");
    for (at, node) in [(1, 1), (2, 2)] {
        replica
            .apply(&[entry(at, Body::Admit(NodeId(node)))])
            .expect("a store in memory does not fail");
    }
    replica
}

fn row(replica: &Replica, name: &str) -> Option<ValueRow> {
    replica
        .reader()
        .expect("a store in memory does not fail")
        .get(&key(name))
        .expect("a store in memory does not fail")
}

fn folded(replica: &Replica) -> BTreeMap<NodeId, Timestamp> {
    replica.range().meta().origins.iter().map(|origin| (origin.node, origin.folded)).collect()
}

proptest! {
    /// INV-8 and pitfall 3: stretches of any length and position, repeated, overlapping, after gaps, in any
    /// number of entries. The base has exactly the deltas at or below F, and the largest birth wins.
    #[test]
    fn the_base_holds_exactly_the_deltas_up_to_f_for_any_proposals(
        births in prop::collection::vec((1u32..3, 0u64..10, 0usize..2, any::<bool>()), 1..30),
        stretches in prop::collection::vec((1u32..3, 0u64..45, 0u64..25), 1..25),
    ) {
        let names = ["a", "b"];
        let deltas: Vec<_> = births.iter().enumerate().map(|(i, (origin, before, name, deletes))| {
            let origin_ts = 10 + i as u64;
            let op = if *deletes { Op::Delete } else { put(origin_ts) };
            delta(*origin, origin_ts, origin_ts - before.min(&(origin_ts - 1)), names[*name], op)
        }).collect();
        let mut replica = replica();
        let mut f = BTreeMap::from([(1, 1), (2, 2)]);
        for (i, (origin, from, len)) in stretches.iter().enumerate() {
            let (to, at) = (from + len, 100 + i as u64);
            replica.apply(&[fold(at, vec![segment(*origin, *from, to, &deltas)])]).unwrap();
            let reached = f.get_mut(origin).unwrap();
            if *from <= *reached {
                *reached = to.max(*reached);
            }
            let expected = f.iter().map(|(node, at)| (NodeId(*node), ms(*at))).collect();
            prop_assert_eq!(folded(&replica), expected);
        }
        for name in names {
            let winner = deltas.iter()
                .filter(|d| d.origin_ts <= ms(f[&d.origin.0]) && d.key.as_bytes() == name.as_bytes())
                .max_by_key(|d| d.time());
            let row = row(&replica, name);
            prop_assert_eq!(row.as_ref().map(|row| row.version), winner.map(Delta::time));
            let value = row.as_ref().and_then(|row| row.value().cloned());
            let written = winner.and_then(|winner| match &winner.op {
                Op::Put { value } => Some(value.clone()),
                _ => None,
            });
            prop_assert_eq!(value, written);
        }
    }

    /// A fold never changes the result of a local read: base and deltas merged before it equal the base after
    /// it. Tested with registers, and with counters whose adds are retried at the other origin.
    #[test]
    fn folding_changes_nothing_for_a_local_read(
        is_counter in any::<bool>(),
        writes in prop::collection::vec((1u32..3, 0usize..3, -5i64..6, any::<bool>()), 1..25),
        cuts in prop::collection::vec((1u32..3, 10u64..70), 0..6),
    ) {
        let names = ["a", "b", "c"];
        let mut deltas: Vec<Delta> = Vec::new();
        for (i, (origin, name, amount, retry)) in writes.iter().enumerate() {
            let origin_ts = 10 + 2 * i as u64;
            let op = if is_counter { Op::Add { amount: *amount } } else { put(origin_ts) };
            let first = delta(*origin, origin_ts, origin_ts - 1, names[*name], op);
            if *retry {
                deltas.push(Delta { origin: NodeId(3 - origin), origin_ts: ms(origin_ts + 1), ..first.clone() });
            }
            deltas.push(first);
        }
        let mut meta = RangeMeta::new(RANGE, KEYSPACE, KeySpan::all(), 1024, false);
        if is_counter {
            meta.value_type = ValueType::Counter;
        }
        let mut replica = admitted(&meta);
        let mut overlay = Overlay::default();
        for delta in &deltas {
            overlay.insert(Arc::new(delta.clone()));
        }
        let seen = |replica: &Replica, overlay: &Overlay| -> Vec<_> {
            let visible = overlay.visible(&KeySpan::all(), |_| ms(1_000));
            let reader = replica.reader().unwrap().with_deltas(visible);
            names.map(|name| reader.get(&key(name)).unwrap().map(|row| (row.version, row.content))).into()
        };
        let before = seen(&replica, &overlay);
        if is_counter {
            for (name, found) in names.iter().zip(&before) {
                let adds = writes.iter().filter(|(_, of, ..)| names[*of] == *name);
                let sum: i64 = adds.clone().map(|(_, _, amount, _)| amount).sum();
                let expected = (adds.count() > 0).then_some(Content::Counter(sum.into()));
                prop_assert_eq!(found.as_ref().map(|(_, content)| content.clone()), expected);
            }
        }
        let ends = [(1, 200), (2, 200)];
        for (i, (origin, to)) in cuts.iter().chain(&ends).enumerate() {
            let from = folded(&replica)[&NodeId(*origin)].ms();
            replica.apply(&[fold(300 + i as u64, vec![segment(*origin, from, *to, &deltas)])]).unwrap();
            // Check before and after the overlay drops the folded deltas, because a reader may come at either
            // moment.
            prop_assert_eq!(&seen(&replica, &overlay), &before);
            overlay.prune(&replica.range().meta().origins);
            prop_assert_eq!(&seen(&replica, &overlay), &before);
        }
        prop_assert!(overlay.is_empty());
        // A scan finds the same keys, in order.
        let request = ScanRequest {
            span: KeySpan::all(), reverse: false, limit: 10, bytes_max: 1_000, keys_only: true,
        };
        if !is_counter {
            let page = replica.reader().unwrap().scan(&request).unwrap();
            let found: Vec<_> = page.rows.iter().map(|row| row.key.clone()).collect();
            let there: Vec<_> = names.iter().zip(&before).filter(|(_, row)| row.is_some()).map(|(n, _)| *n).collect();
            prop_assert_eq!(found, there);
        }
    }

    /// A scan over base and deltas visits the keys of both, in either direction, once each.
    #[test]
    fn a_scan_walks_base_and_deltas_in_order(
        in_base in prop::collection::btree_set("[a-h]", 0..6),
        in_overlay in prop::collection::btree_set("[a-h]", 0..6),
        reverse in any::<bool>(),
    ) {
        let mut replica = replica();
        for (i, name) in in_base.iter().enumerate() {
            let mut write = log_write(&[], i as u64 + 1, 5, put(1));
            write.key = key(name);
            let body = Body::Write(Write { segments: vec![], operations: vec![write] });
            replica.apply(&[entry(10 + i as u64, body)]).unwrap();
        }
        let mut overlay = Overlay::default();
        for (i, name) in in_overlay.iter().enumerate() {
            let at = 50 + i as u64;
            overlay.insert(Arc::new(delta(1, at, at - 1, name, put(2))));
        }
        let span = KeySpan::new(b"b", Some(b"h")).unwrap();
        let visible = overlay.visible(&span, |_| ms(1_000));
        let reader = replica.reader().unwrap().with_deltas(visible);
        let request = ScanRequest { span, reverse, limit: 100, bytes_max: 10_000, keys_only: false };
        let page = reader.scan(&request).unwrap();
        let found: Vec<_> = page.rows.iter().map(|row| String::from_utf8_lossy(&row.key).into_owned()).collect();
        let mut expected: Vec<_> =
            in_base.union(&in_overlay).filter(|name| ("b".."h").contains(&name.as_str())).cloned().collect();
        if reverse {
            expected.reverse();
        }
        prop_assert_eq!(found, expected);
    }

    /// A cursor over an overlay proposes each delta once per leadership, without a gap, in stretches that apply.
    #[test]
    fn a_cursor_folds_everything_once(
        origin_timestamps in prop::collection::btree_set(10u64..80, 0..40),
        bytes_max in 1usize..2_000,
    ) {
        let deltas: Vec<_> =
            origin_timestamps.iter().map(|at| delta(1 + *at as u32 % 2, *at, *at - 1, "a", put(*at))).collect();
        let mut overlay = Overlay::default();
        for delta in &deltas {
            prop_assert!(overlay.insert(delta.clone().into()));
            prop_assert!(!overlay.insert(delta.clone().into()));
        }
        let (mut replica, mut cursor) = (replica(), FoldCursor::default());
        let mut entries = 0;
        loop {
            let origins = replica.range().meta().origins.clone();
            let must_fold = OriginTimestamps::default();
            let watermarks = |_| Some(ms(90));
            let segments =
                cursor.next(&origins, &KeySpan::all(), &overlay, watermarks, &must_fold, bytes_max);
            if segments.is_empty() {
                break;
            }
            // Deltas in flight are not proposed again before they are applied.
            let again = cursor.clone().next(&origins, &KeySpan::all(), &overlay, watermarks, &must_fold, usize::MAX);
            let twice = again.iter().any(|next| segments.iter().any(|s| s.origin == next.origin && next.from < s.to));
            prop_assert!(!twice);
            replica.apply(&[fold(100 + entries, segments)]).unwrap();
            overlay.prune(&replica.range().meta().origins);
            entries += 1;
        }
        prop_assert!(overlay.is_empty() && overlay.bytes() == 0);
        let last = deltas.iter().max_by_key(|delta| delta.time()).map(Delta::time);
        prop_assert_eq!(row(&replica, "a").map(|row| row.version), last);
    }
}

/// Pitfall 3, both executions: a leader that folds from its applied state while an entry of its predecessor
/// is in flight, and a leader whose first entry of two failed.
#[test]
fn p3_overlapping_folds_count_once_and_a_gap_folds_nothing() {
    let deltas = [delta(1, 110, 109, "a", put(1)), delta(1, 155, 154, "b", put(2))];
    let mut replica = replica();
    let first = [fold(200, vec![segment(1, 1, 150, &deltas)])];
    replica.apply(&first).unwrap();
    let stamped = row(&replica, "a").unwrap().commit_ts;
    replica.apply(&[fold(201, vec![segment(1, 1, 160, &deltas)])]).unwrap();
    assert_eq!(row(&replica, "a").unwrap().commit_ts, stamped, "folded once, by the first");
    assert_eq!(folded(&replica)[&NodeId(1)], ms(160));
    replica.apply(&[fold(202, vec![segment(1, 170, 180, &deltas)])]).unwrap();
    assert_eq!(folded(&replica)[&NodeId(1)], ms(160), "(160, 170] would be lost");
}

/// Pitfall 19: an operation that needs local writes in the base is refused until they are folded.
#[test]
fn p19_an_operation_is_refused_until_its_local_writes_are_folded() {
    let deltas = [delta(2, 110, 109, "a", put(1))];
    let mut replica = replica();
    let operation = log_write(&[(2, 110)], 1, 111, Op::Delete);
    let alone =
        entry(200, Body::Write(Write { segments: vec![], operations: vec![operation.clone()] }));
    let refused = replica.apply(&[alone]).unwrap().remove(0);
    assert_eq!(refused.replies[0].result, Err(Refusal::NotFolded));
    // The refusal does not use up the id: the same operation succeeds after the segment, in one entry.
    let segments = vec![segment(2, 2, 110, &deltas)];
    let together = entry(201, Body::Write(Write { segments, operations: vec![operation] }));
    let done = replica.apply(&[together]).unwrap().remove(0);
    assert!(done.replies[0].result.is_ok() && !done.replies[0].duplicate);
    assert!(row(&replica, "a").unwrap().value().is_none());
    // There is nothing to wait for if this range does not have the origin.
    let elsewhere = log_write(&[(7, 500)], 2, 111, Op::Delete);
    let body = Body::Write(Write { segments: vec![], operations: vec![elsewhere] });
    assert!(replica.apply(&[entry(202, body)]).unwrap()[0].replies[0].result.is_ok());
}

/// A log write between local ones: its commit timestamp is compared with their births.
#[test]
fn a_local_write_born_before_a_log_write_loses_to_it_wherever_it_is_folded() {
    let deltas = [delta(1, 110, 109, "a", put(1)), delta(2, 160, 159, "a", put(2))];
    let mut replica = replica();
    let write = log_write(&[], 1, 120, put(9));
    let body = Body::Write(Write { segments: vec![], operations: vec![write] });
    replica.apply(&[entry(150, body)]).unwrap();
    replica.apply(&[fold(200, vec![segment(1, 1, 120, &deltas)])]).unwrap();
    let kept = row(&replica, "a").unwrap();
    assert_eq!(kept.version, WriteTime::of_log_write(commit_ts(150), 0));
    assert_eq!(kept.commit_ts, commit_ts(200), "the row's dependencies changed");
    replica.apply(&[fold(201, vec![segment(2, 2, 170, &deltas)])]).unwrap();
    assert_eq!(row(&replica, "a").unwrap().version, deltas[1].time());
}

/// A reader's snapshot is older than the overlay that it checks. Deltas that were folded in between are in
/// neither, so the overlay must not report that there are none.
#[test]
fn an_overlay_proves_nothing_about_dropped_deltas() {
    let mut overlay = Overlay::default();
    overlay.insert(Arc::new(delta(1, 80, 79, "a", put(1))));
    let none = |overlay: &Overlay, from, to| {
        overlay.dropped(NodeId(1)) <= ms(from)
            && overlay.of_origin(NodeId(1), ms(from), ms(to)).next().is_none()
    };
    assert!(none(&overlay, 50, 79) && !none(&overlay, 50, 80));
    let mut replica = replica();
    let mut origins = replica.range().meta().origins.clone();
    overlay.prune(&origins);
    assert!(!none(&overlay, 50, 80), "it is not folded");
    let held = [delta(1, 80, 79, "a", put(1))];
    replica.apply(&[fold(200, vec![segment(1, 1, 100, &held)])]).unwrap();
    origins.clone_from(&replica.range().meta().origins);
    overlay.prune(&origins);
    assert!(overlay.is_empty());
    assert!(!none(&overlay, 50, 80), "the snapshot with 50 lacks it, and it is dropped here");
    assert!(none(&overlay, 100, 120));
}

/// Large deltas of several origins are not put into one entry, and no origin starves.
#[test]
fn a_fold_stays_small_and_takes_turns() {
    let large = |origin, at| {
        let op = Op::Put { value: Bytes::from(vec![0; 1 << 20]) };
        Arc::new(delta(origin, at, at - 1, "a", op))
    };
    let mut overlay = Overlay::default();
    let origins = replica().range().meta().origins.clone();
    let mut cursor = FoldCursor::default();
    let mut folded = BTreeMap::from([(1, 0), (2, 0)]);
    for at in 10..20 {
        overlay.insert(large(1, 2 * at));
        overlay.insert(large(2, 2 * at + 1));
        let (must_fold, watermarks) = (OriginTimestamps::default(), |_| Some(ms(90)));
        let segments =
            cursor.next(&origins, &KeySpan::all(), &overlay, watermarks, &must_fold, 256 << 10);
        assert!(segments.iter().map(Segment::size).sum::<usize>() < 2 << 20);
        for segment in segments {
            *folded.get_mut(&segment.origin.0).unwrap() += segment.deltas.len();
        }
        // Act as if no segment were applied: the next leader starts over.
        if at % 4 == 3 {
            cursor.reset();
        }
    }
    assert!(folded.values().all(|count| *count >= 3), "{folded:?}");
}

/// An origin has no deltas below the commit timestamp that admitted it, and a range without local writes admits no
/// origin.
#[test]
fn an_origin_begins_at_the_commit_timestamp_of_its_admission() {
    let mut replica = replica();
    assert_eq!(folded(&replica)[&NodeId(2)], ms(2));
    replica.apply(&[entry(50, Body::Admit(NodeId(2)))]).unwrap();
    assert_eq!(folded(&replica)[&NodeId(2)], ms(2), "it is an origin already");
    let meta = RangeMeta::new(RANGE, KEYSPACE, KeySpan::all(), 1024, true);
    let mut log_only = Replica::create(&meta, &[]).unwrap();
    log_only.apply(&[entry(1, Body::Admit(NodeId(1)))]).unwrap();
    assert!(log_only.range().meta().origins.is_empty());
}
