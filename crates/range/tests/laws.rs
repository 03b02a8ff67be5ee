//! Properties of every log: the invariants of the state machine, each compared with a simpler model.

#[allow(dead_code, reason = "each test binary uses its part of it")]
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use latitude_crdt::WritePosition;
use latitude_range::{
    Applied, Body, Content, DecodeError, Element, Entry, Expected, Extension, Op, Operation,
    Origin, OriginState, RangeMeta, Refusal, ScanRequest, ScanRow, Segment, SegmentDelta, Value,
    ValueRow, Write, WriteResult,
};
use latitude_types::{
    ClientId, CommitTimestamp, Dependencies, Epoch, Key, KeySpan, KeyspaceId, Level, NodeId,
    OperationId, OperationKind, OriginTimestamps, RangeId, Timestamp, WriteTime, Writer,
};
use proptest::prelude::*;

use crate::replica::Replica;

const RANGE: RangeId = RangeId(4);
const KEYSPACE: KeyspaceId = KeyspaceId(16);

fn meta(span: KeySpan) -> RangeMeta {
    RangeMeta::new(RANGE, KEYSPACE, span, 1024, false)
}

fn key(name: &str) -> Key {
    Key::new(name.as_bytes()).expect("the tests' keys are keys")
}

// ── Logs ────────────────────────────────────────────────────────────────────────────────────────────

/// Minutes, so that the ten minutes of ids pass within a short log.
fn minute(minute: u64) -> Timestamp {
    Timestamp::from_ms(minute * 60_000)
}

/// Few clients and sequences, so that copies are frequent. An id's birth follows from its sequence, so the
/// same id always has the same birth. Later sequences are born later, but not much.
fn log_id() -> impl Strategy<Value = OperationId> {
    (1u8..4, 1u64..12).prop_map(|(client, sequence)| OperationId {
        birth: minute(sequence * 2 + u64::from(client)),
        client: ClientId([client; 16]),
        sequence,
        kind: OperationKind::Log,
    })
}

fn expected() -> impl Strategy<Value = Expected> {
    prop_oneof![
        Just(Expected::Absent),
        (0u8..4).prop_map(|value| Expected::Value(Bytes::from(vec![value]))),
        (0u64..30, 0u32..3).prop_map(|(at, ordinal)| {
            Expected::Version(WriteTime::of_log_write(
                CommitTimestamp { time: minute(at), node: NodeId(1) },
                ordinal,
            ))
        }),
    ]
}

fn log_op() -> impl Strategy<Value = Op> {
    let value = || (0u8..4).prop_map(|value| Bytes::from(vec![value]));
    prop_oneof![
        value().prop_map(|value| Op::Put { value }),
        Just(Op::Delete),
        (expected(), prop::option::of(value()))
            .prop_map(|(expected, new_value)| Op::CompareAndSet { expected, new_value }),
    ]
}

fn log_operation() -> impl Strategy<Value = Operation> {
    let key = prop::sample::select(vec!["a", "b", "c", "x"]).prop_map(key);
    (log_id(), prop_oneof![4 => Just(0), 1 => 0u64..14], key, log_op()).prop_map(
        |(id, answered_below, key, op)| Operation {
            id,
            answered_below,
            level: Level::Strict,
            key,
            op,
            removed_ids: Vec::new(),
            must_fold: OriginTimestamps::default(),
            deps: Dependencies::default(),
            extensions: Vec::new(),
        },
    )
}

/// A log whose commit timestamps mostly rise, over an hour. Some of its entries are refused completely.
fn log() -> impl Strategy<Value = Vec<Entry>> {
    let keyspace = prop_oneof![9 => Just(KEYSPACE), 1 => Just(KeyspaceId(17))];
    let step = prop_oneof![8 => 0u64..4, 1 => Just(15)];
    let back = prop_oneof![9 => Just(0u64), 1 => 0u64..5];
    let operations = prop::collection::vec(log_operation(), 0..5);
    let entry = (step, back, 1u32..3, keyspace, operations);
    prop::collection::vec(entry, 0..20).prop_map(|entries| {
        let mut now = 5;
        entries
            .into_iter()
            .map(|(step, back, node, keyspace, operations)| {
                now += step;
                Entry {
                    commit_ts: CommitTimestamp { time: minute(now - back), node: NodeId(node) },
                    range: RANGE,
                    epoch: Epoch(1),
                    keyspace,
                    body: Body::Write(Write { segments: Vec::new(), operations }),
                }
            })
            .collect()
    })
}

/// Gives every put of a log a unique value, so that a value identifies the copy that wrote it.
fn with_unique_values(mut log: Vec<Entry>) -> Vec<Entry> {
    let mut counter = 0u64;
    for entry in &mut log {
        let Body::Write(write) = &mut entry.body else { continue };
        for operation in &mut write.operations {
            counter += 1;
            let value = Bytes::from(counter.to_be_bytes().to_vec());
            operation.op = match counter % 5 {
                0 => Op::Delete,
                1 => Op::CompareAndSet { expected: Expected::Absent, new_value: Some(value) },
                _ => Op::Put { value },
            };
        }
    }
    log
}

fn operations(entry: &Entry) -> &[Operation] {
    let Body::Write(write) = &entry.body else { panic!("these logs hold writes alone") };
    &write.operations
}

proptest! {
    /// INV-9.
    #[test]
    fn the_base_is_the_same_however_a_log_is_batched(
        log in log(), batch_len in 1usize..8, reopen in any::<bool>(),
    ) {
        let meta = meta(KeySpan::new(b"a", Some(b"m")).unwrap());
        let (one, replies) = Replica::replay(&meta, &[], &log, 1, false).unwrap();
        let (other, other_replies) = Replica::replay(&meta, &[], &log, batch_len, reopen).unwrap();
        prop_assert_eq!(one.base().unwrap(), other.base().unwrap());
        prop_assert_eq!(replies, other_replies);
        prop_assert_eq!(one.range(), other.range());
        prop_assert_eq!(&one.reopened().unwrap(), one.range());
    }

    /// INV-3.
    #[test]
    fn a_range_installed_from_rows_continues_as_if_it_had_applied_the_log(
        log in log(), cut in 0usize..20, other in log(),
    ) {
        let meta = meta(KeySpan::all());
        let (before, after) = log.split_at(cut.min(log.len()));
        let neighbours = [(KeyspaceId(15), key("k1")), (KeyspaceId(17), key("k1"))];
        let (mut one, _) = Replica::replay(&meta, &neighbours, before, 3, false).unwrap();
        // The receiver may be in any earlier state: behind, or entirely different.
        let (mut two, _) = Replica::replay(&meta, &neighbours, &other, 3, false).unwrap();
        two.install(&one).unwrap();
        prop_assert_eq!(two.base().unwrap(), one.base().unwrap());
        prop_assert_eq!(two.range(), one.range());
        prop_assert_eq!(two.apply(after).unwrap(), one.apply(after).unwrap());
        prop_assert_eq!(two.base().unwrap(), one.base().unwrap());
    }

    #[test]
    fn only_an_entry_with_a_rising_commit_timestamp_changes_the_range(log in log()) {
        let mut replica = Replica::create(&meta(KeySpan::all()), &[]).unwrap();
        for entry in &log {
            let (last, base) = (replica.range().last_commit_ts(), replica.base().unwrap());
            let Applied { replies, .. } = replica.apply(std::slice::from_ref(entry)).unwrap().remove(0);
            prop_assert_eq!(replies.len(), operations(entry).len());
            if entry.commit_ts <= last {
                prop_assert!(replies.iter().all(|reply| reply.result == Err(Refusal::StaleTimestamp)));
                prop_assert_eq!(base, replica.base().unwrap());
            } else {
                prop_assert_eq!(replica.range().last_commit_ts(), entry.commit_ts);
            }
        }
    }

    /// INV-8. The model never forgets an effect, and has no windows.
    #[test]
    fn an_id_takes_effect_once_and_its_copies_get_the_same_result(log in log()) {
        let log = with_unique_values(log);
        let mut replica = Replica::create(&meta(KeySpan::all()), &[]).unwrap();
        let mut effects: BTreeMap<OperationId, WriteResult> = BTreeMap::new();
        let mut answered_below: BTreeMap<ClientId, u64> = BTreeMap::new();
        let mut values: BTreeMap<Key, (Option<Bytes>, WriteTime)> = BTreeMap::new();
        for entry in &log {
            let (now, last) = (entry.commit_ts.time, replica.range().last_commit_ts());
            let Applied { replies, .. } = replica.apply(std::slice::from_ref(entry)).unwrap().remove(0);
            for (operation, reply) in operations(entry).iter().zip(replies) {
                let id = operation.id;
                let answered = answered_below.entry(id.client).or_default();
                match reply.result {
                    Err(Refusal::StaleTimestamp) => prop_assert!(now <= last.time),
                    Err(Refusal::KeyspaceChanged) => prop_assert!(entry.keyspace != KEYSPACE),
                    Err(Refusal::IdRetired) => prop_assert!(id.sequence < *answered),
                    Err(Refusal::IdFromFuture) => prop_assert!(now < id.birth),
                    Err(Refusal::IdExpired) => prop_assert!(now > id.expires_at()),
                    Err(Refusal::Moved) => prop_assert!(false, "the range holds every key"),
                    Err(Refusal::IdReused) => prop_assert!(false, "all copies have one birth"),
                    Err(Refusal::NotFolded) => prop_assert!(false, "nothing needs to be folded"),
                    Err(Refusal::InvalidOp) => prop_assert!(false, "these are operations of registers"),
                    Err(Refusal::Frozen) => prop_assert!(false, "no entry freezes the range"),
                    Err(Refusal::EntryFull | Refusal::TooManyChanges) => prop_assert!(false, "no change is kept"),
                    Err(Refusal::Full) => prop_assert!(false, "a register is never full"),
                    Ok(done) if reply.duplicate => prop_assert_eq!(Some(&done), effects.get(&id)),
                    Ok(done) => {
                        prop_assert!(id.birth <= now && now <= id.expires_at());
                        *answered = (*answered).max(operation.answered_below.min(id.sequence));
                        if let WriteResult::Written { version } = done {
                            let value = match &operation.op {
                                Op::Put { value } => Some(value.clone()),
                                Op::Delete => None,
                                Op::CompareAndSet { new_value, .. } => new_value.clone(),
                                other => panic!("{other:?} is not a register operation"),
                            };
                            values.insert(operation.key.clone(), (value, version));
                        }
                        prop_assert_eq!(effects.insert(id, done), None, "{:?} took effect twice", id);
                    }
                    Err(Refusal::FenceInUse | Refusal::Locked(_) | Refusal::StaleDirectory | Refusal::NotPrepared) => panic!("these entries have no locks"),
                }
            }
        }
        for (key, (value, version)) in values {
            let row = replica.reader().unwrap().get(&key).unwrap().unwrap();
            prop_assert_eq!((row.value().cloned(), row.version), (value, version));
            prop_assert_eq!(WriteTime::of_log_write(row.commit_ts, row.ordinal), version);
        }
    }

    #[test]
    fn every_window_has_an_unexpired_id_and_no_confirmed_one(log in log()) {
        let mut replica = Replica::create(&meta(KeySpan::all()), &[]).unwrap();
        let births: BTreeMap<_, _> = log.iter().flat_map(operations)
            .map(|operation| ((operation.id.client, operation.id.sequence), operation.id))
            .collect();
        for entry in &log {
            replica.apply(std::slice::from_ref(entry)).unwrap();
            let last = replica.range().last_commit_ts().time;
            for (client, answered_below, sequences) in replica.range().ids().kept() {
                let ids: BTreeSet<_> = sequences.map(|sequence| births[&(client, sequence)]).collect();
                prop_assert!(ids.iter().all(|id| id.sequence >= answered_below));
                prop_assert!(ids.iter().any(|id| last <= id.expires_at()));
            }
        }
    }
}

// ── Scans ───────────────────────────────────────────────────────────────────────────────────────────

/// Few distinct bytes, including those that the encoding of keys treats specially.
fn short_bytes() -> impl Strategy<Value = Vec<u8>> {
    prop::collection::vec(prop::sample::select(vec![0u8, 1, 0x61, 0xff]), 0..4)
}

fn any_key() -> impl Strategy<Value = Key> {
    short_bytes().prop_filter_map("an empty key", |bytes| Key::new(&bytes).ok())
}

fn any_span() -> impl Strategy<Value = KeySpan> {
    (short_bytes(), prop::option::of(short_bytes()))
        .prop_filter_map("an empty span", |(start, end)| KeySpan::new(&start, end.as_deref()))
}

/// A replica that has put (`Some`) or deleted these keys, one entry each; those outside its span belong to
/// neighbours. Also returns the pairs that a scan should find.
fn filled(span: &KeySpan, writes: &[(Key, Option<Bytes>)]) -> (Replica, BTreeMap<Vec<u8>, Bytes>) {
    let inside = |key: &Key| span.contains(key.as_bytes());
    let mut neighbours: Vec<_> =
        writes.iter().map(|(key, _)| (KeyspaceId(17), key.clone())).collect();
    let outside = writes.iter().filter(|(key, _)| !inside(key));
    neighbours.extend(outside.map(|(key, _)| (KEYSPACE, key.clone())));
    let mut model = BTreeMap::new();
    let mut log = Vec::new();
    for (sequence, (key, value)) in (1..).zip(writes.iter().filter(|(key, _)| inside(key))) {
        let time = Timestamp::from_ms(sequence);
        let id = OperationId {
            birth: time,
            client: ClientId([1; 16]),
            sequence,
            kind: OperationKind::Log,
        };
        let op = match value {
            Some(value) => Op::Put { value: value.clone() },
            None => Op::Delete,
        };
        let operation = Operation {
            id,
            answered_below: sequence,
            level: Level::Sequential,
            key: key.clone(),
            op,
            removed_ids: Vec::new(),
            must_fold: OriginTimestamps::default(),
            deps: Dependencies::default(),
            extensions: Vec::new(),
        };
        log.push(Entry {
            commit_ts: CommitTimestamp { time, node: NodeId(1) },
            range: RANGE,
            epoch: Epoch(1),
            keyspace: KEYSPACE,
            body: Body::Write(Write { segments: Vec::new(), operations: vec![operation] }),
        });
        match value {
            Some(value) => model.insert(key.as_bytes().to_vec(), value.clone()),
            None => model.remove(key.as_bytes()),
        };
    }
    let (replica, _) = Replica::replay(&meta(span.clone()), &neighbours, &log, 5, false)
        .expect("a store in memory does not fail");
    (replica, model)
}

fn writes() -> impl Strategy<Value = Vec<(Key, Option<Bytes>)>> {
    let value = prop::collection::vec(any::<u8>(), 0..4).prop_map(Bytes::from);
    prop::collection::vec((any_key(), prop::option::weighted(0.7, value)), 0..20)
}

fn everything(span: &KeySpan, reverse: bool) -> ScanRequest {
    let (limit, bytes_max) = (usize::MAX, usize::MAX);
    ScanRequest { span: span.clone(), reverse, limit, bytes_max, keys_only: false }
}

fn pairs(rows: &[ScanRow]) -> Vec<(Vec<u8>, Bytes)> {
    let bytes = |row: &ScanRow| match &row.value {
        Some(Value::Register(Some(value))) => value.clone(),
        other => panic!("{other:?} is not a register value"),
    };
    rows.iter().map(|row| (row.key.to_vec(), bytes(row))).collect()
}

proptest! {
    #[test]
    fn a_scan_agrees_with_a_sorted_map_in_both_directions(
        range in any_span(), wanted in any_span(), writes in writes(),
    ) {
        let (replica, model) = filled(&range, &writes);
        let reader = replica.reader().unwrap();
        let forward = reader.scan(&everything(&wanted, false)).unwrap();
        let bounds = (
            Bound::Included(wanted.start().to_vec()),
            wanted.end().map_or(Bound::Unbounded, |end| Bound::Excluded(end.to_vec())),
        );
        let found: Vec<_> =
            model.range(bounds).map(|(key, value)| (key.clone(), value.clone())).collect();
        prop_assert_eq!(pairs(&forward.rows), found);
        prop_assert!(!forward.more);
        let mut reverse = reader.scan(&everything(&wanted, true)).unwrap();
        reverse.rows.reverse();
        let lowest = forward.rows.first().map(|row| &row.key[..]);
        let reached = reverse.reached.take();
        prop_assert!(lowest.is_none() || reached.is_some_and(|key| Some(key.as_bytes()) <= lowest));
        reverse.reached.clone_from(&forward.reached);
        prop_assert_eq!(reverse, forward);
    }

    #[test]
    fn consecutive_pages_give_the_whole_scan(
        range in any_span(), writes in writes(), reverse in any::<bool>(),
        limit in 0usize..5, bytes_max in 0usize..12,
    ) {
        let (replica, _) = filled(&range, &writes);
        let reader = replica.reader().unwrap();
        let whole = reader.scan(&everything(&KeySpan::all(), reverse)).unwrap();
        let mut request = ScanRequest { limit, bytes_max, ..everything(&KeySpan::all(), reverse) };
        let mut rows = Vec::new();
        loop {
            let page = reader.scan(&request).unwrap();
            prop_assert!(page.rows.len() <= limit.max(1));
            let last = page.reached.map(|key| key.as_bytes().to_vec());
            rows.extend(page.rows);
            if !page.more {
                break;
            }
            let last = last.expect("a page that is not the last has read a key");
            request.span = if reverse {
                KeySpan::new(b"", Some(&last)).unwrap()
            } else {
                KeySpan::new(&[&last[..], &[0]].concat(), None).unwrap()
            };
        }
        prop_assert_eq!(rows, whole.rows);
    }
}

// ── Bytes ───────────────────────────────────────────────────────────────────────────────────────────

fn bytes() -> impl Strategy<Value = Bytes> {
    prop::collection::vec(any::<u8>(), 0..20).prop_map(Bytes::from)
}

fn timestamp() -> impl Strategy<Value = Timestamp> {
    any::<u64>().prop_map(Timestamp)
}

fn node() -> impl Strategy<Value = NodeId> {
    any::<u32>().prop_map(NodeId)
}

fn commit_ts() -> impl Strategy<Value = CommitTimestamp> {
    (timestamp(), node()).prop_map(|(time, node)| CommitTimestamp { time, node })
}

fn client() -> impl Strategy<Value = ClientId> {
    any::<[u8; 16]>().prop_map(ClientId)
}

fn operation_id() -> impl Strategy<Value = OperationId> {
    let kind = prop::sample::select(vec![OperationKind::Log, OperationKind::Local]);
    (timestamp(), client(), any::<u64>(), kind)
        .prop_map(|(birth, client, sequence, kind)| OperationId { birth, client, sequence, kind })
}

fn write_time() -> impl Strategy<Value = WriteTime> {
    let writer = prop_oneof![client().prop_map(Writer::Client), node().prop_map(Writer::Node)];
    (timestamp(), writer, any::<u64>()).prop_map(|(time, writer, sequence)| WriteTime {
        time,
        writer,
        sequence,
    })
}

fn origin_timestamps() -> impl Strategy<Value = OriginTimestamps> {
    (prop::collection::vec((node(), timestamp()), 0..3), timestamp())
        .prop_map(|(by_node, floor)| OriginTimestamps { by_node, floor })
}

fn deps() -> impl Strategy<Value = Dependencies> {
    let exact = (any::<u64>().prop_map(RangeId), any::<u32>().prop_map(Epoch), commit_ts());
    (origin_timestamps(), prop::collection::vec(exact, 0..6), commit_ts()).prop_map(
        |(seen, log, floor)| {
            let mut deps = Dependencies { seen, ..Dependencies::default() };
            log.into_iter().for_each(|(range, epoch, at)| deps.add_log(range, epoch, at));
            deps.add_common_floor(floor);
            deps.name_keyspaces(|range| {
                [None, Some(KeyspaceId(16)), Some(KeyspaceId(17))][range.0 as usize % 3]
            });
            deps.limit(2);
            deps
        },
    )
}

/// Stores have these bytes.
#[test]
fn the_layout_of_dependencies_with_keyspaces_never_changes() {
    let mut deps = Dependencies::default();
    for range in 4..=7 {
        let commit_ts = CommitTimestamp { time: Timestamp(range * 10), node: NodeId(3) };
        deps.add_log(RangeId(range), Epoch(2), commit_ts);
    }
    deps.name_keyspaces(|range| (range.0 < 7).then_some(KeyspaceId(14 + range.0 as u32 / 2)));
    deps.limit(3);
    let items = [[7, 2, 70, 3], [0, 16, 40, 3], [5, 2, 50, 3], [0, 17, 0, 0], [6, 2, 60, 3]];
    let bytes = [&[0u8, 0, 5], items.as_flattened(), &[0, 0]].concat();
    assert_eq!(postcard::to_vec(&deps).unwrap(), bytes);
    assert_eq!(postcard::from_bytes(&bytes), Ok(deps));
}

fn extensions() -> impl Strategy<Value = Vec<Extension>> {
    let extension = (any::<u16>(), bytes()).prop_map(|(kind, body)| Extension { kind, body });
    prop::collection::vec(extension, 0..2)
}

fn op() -> impl Strategy<Value = Op> {
    let expected = prop_oneof![
        Just(Expected::Absent),
        bytes().prop_map(Expected::Value),
        write_time().prop_map(Expected::Version),
    ];
    prop_oneof![
        bytes().prop_map(|value| Op::Put { value }),
        Just(Op::Delete),
        (expected, prop::option::of(bytes()))
            .prop_map(|(expected, new_value)| Op::CompareAndSet { expected, new_value }),
    ]
}

fn operation() -> impl Strategy<Value = Operation> {
    let level = prop::sample::select(Level::ALL.to_vec());
    let removed_ids = prop::collection::vec(operation_id(), 0..2);
    let head = (operation_id(), any::<u64>(), level, any_key(), op());
    (head, removed_ids, origin_timestamps(), deps(), extensions()).prop_map(
        |((id, answered_below, level, key, op), removed_ids, must_fold, deps, extensions)| {
            Operation {
                id,
                answered_below,
                level,
                key,
                op,
                removed_ids,
                must_fold,
                deps,
                extensions,
            }
        },
    )
}

fn segment() -> impl Strategy<Value = Segment> {
    let delta = prop_oneof![
        bytes().prop_map(SegmentDelta::Whole),
        (timestamp(), any::<u64>())
            .prop_map(|(origin_ts, hash)| SegmentDelta::Stripped(origin_ts, hash)),
    ];
    (node(), timestamp(), timestamp(), any_span(), prop::collection::vec(delta, 0..3))
        .prop_map(|(origin, from, to, span, deltas)| Segment { origin, from, to, span, deltas })
}

fn entry() -> impl Strategy<Value = Entry> {
    let segments = prop::collection::vec(segment(), 0..3);
    let operations = prop::collection::vec(operation(), 0..3);
    (commit_ts(), any::<u64>(), any::<u32>(), any::<u32>(), segments, operations).prop_map(
        |(commit_ts, range, epoch, keyspace, segments, operations)| Entry {
            commit_ts,
            range: RangeId(range),
            epoch: Epoch(epoch),
            keyspace: KeyspaceId(keyspace),
            body: Body::Write(Write { segments, operations }),
        },
    )
}

fn value_row() -> impl Strategy<Value = ValueRow> {
    let element = (operation_id(), prop::option::of((commit_ts(), any::<u32>())), bytes(), bytes())
        .prop_map(|(id, logged, name, value)| Element {
            id,
            logged: logged.map(|(commit_ts, ordinal)| WritePosition { commit_ts, ordinal }),
            name,
            value,
        });
    let content = prop_oneof![
        Just(Content::Deleted),
        bytes().prop_map(Content::Plain),
        prop::collection::vec(element, 0..3).prop_map(Content::Live),
    ];
    (commit_ts(), any::<u32>(), write_time(), content, deps()).prop_map(
        |(commit_ts, ordinal, version, content, deps)| ValueRow {
            commit_ts,
            ordinal,
            version,
            content,
            extensions: Vec::new(),
            deps,
        },
    )
}

fn range_meta() -> impl Strategy<Value = RangeMeta> {
    let state = prop::sample::select(vec![
        OriginState::Active,
        OriginState::Sealing,
        OriginState::Sealed,
        OriginState::Lost,
    ]);
    let origin = (node(), state, commit_ts(), timestamp(), prop::option::of(timestamp())).prop_map(
        |(node, state, admitted, folded, last)| Origin { node, state, admitted, folded, last },
    );
    let origins = prop::collection::vec(origin, 0..3);
    let numbers = (any::<u64>(), any::<u32>(), any::<u32>(), any::<u32>(), any::<u32>());
    let commit_timestamps = (commit_ts(), commit_ts(), commit_ts(), prop::option::of(any::<u64>()));
    (numbers, any_span(), any::<bool>(), commit_timestamps, origins, deps()).prop_map(
        |(
            numbers,
            span,
            log_only,
            (last_commit_ts, floor, gc_commit_ts, attempt),
            origins,
            gc_deps,
        )| {
            let (id, epoch, keyspace, value_len_max, feature_level) = numbers;
            let (id, keyspace) = (RangeId(id), KeyspaceId(keyspace));
            RangeMeta {
                epoch: Epoch(epoch),
                last_commit_ts,
                floor,
                merging: attempt.map(|id| latitude_range::Merging::Ended(RangeId(id))),
                origins,
                gc_commit_ts,
                gc_deps,
                rules: u32::into(feature_level),
                ..RangeMeta::new(id, keyspace, span, value_len_max, log_only)
            }
        },
    )
}

/// Decodes the bytes as every type. Errors are allowed, panics are not.
fn decode_all(bytes: &[u8]) {
    let _ = Entry::decode(bytes);
    let _ = Entry::commit_ts_of(bytes);
    let _ = RangeMeta::decode(bytes);
    let _ = ValueRow::decode(bytes);
}

proptest! {
    #[test]
    fn an_entry_round_trips(entry in entry()) {
        let bytes = entry.encode();
        prop_assert_eq!(Entry::commit_ts_of(&bytes), Some(entry.commit_ts));
        prop_assert_eq!(Entry::decode(&bytes), Ok(entry));
    }

    #[test]
    fn a_value_row_round_trips_unless_it_has_an_extension(
        row in value_row(), extensions in extensions(),
    ) {
        let expected = match extensions.first() {
            None => Ok(row.clone()),
            Some(Extension { kind, .. }) => {
                Err(DecodeError::Extension { what: "value row", kind: *kind })
            }
        };
        prop_assert_eq!(ValueRow::decode(&ValueRow { extensions, ..row }.encode()), expected);
    }

    #[test]
    fn range_metadata_round_trips(meta in range_meta()) {
        prop_assert_eq!(RangeMeta::decode(&meta.encode()), Ok(meta));
    }

    #[test]
    fn arbitrary_bytes_never_panic_a_decoder(
        version in 0u8..3, kind in 0u8..3, rest in prop::collection::vec(any::<u8>(), 0..200),
    ) {
        decode_all(&rest);
        decode_all(&[&[version], &rest[..]].concat());
        decode_all(&[&[version, kind], &rest[..]].concat());
    }

    #[test]
    fn damaged_bytes_never_panic_a_decoder_and_truncated_ones_are_errors(
        entry in entry(), row in value_row(), meta in range_meta(),
        at in any::<prop::sample::Index>(), byte in any::<u8>(),
    ) {
        for whole in [entry.encode().to_vec(), row.encode(), meta.encode()] {
            let mut damaged = whole.clone();
            damaged[at.index(whole.len())] = byte;
            decode_all(&damaged);
        }
        let cut = |bytes: &[u8]| bytes[..at.index(bytes.len())].to_vec();
        prop_assert!(Entry::decode(&cut(&entry.encode())).is_err());
        prop_assert!(ValueRow::decode(&cut(&row.encode())).is_err());
        prop_assert!(RangeMeta::decode(&cut(&meta.encode())).is_err());
    }
}
