use bytes::Bytes;
use latitude_directory::KeyspaceOptions;
use latitude_range::{Expected, NewValue, Precondition, Update, Value};
use latitude_rpc::ToWire;
use latitude_types::{ClusterId, Timestamp, Writer};
use v1::command::Operation as Wire;

use super::*;
use crate::cluster::catalog::meta_keyspace;
use crate::kv::values;

pub(super) fn keyspace(value_type: ValueType) -> KeyspaceRecord {
    KeyspaceRecord {
        id: latitude_types::KeyspaceId::FIRST_USER,
        name: "things".into(),
        value_type,
        default_level: Level::Sequential,
        log_only: false,
        value_len_max: 5000,
        ..KeyspaceRecord::clone(&meta_keyspace())
    }
}

/// A log-only keyspace with groups and a default TTL of a minute.
pub(super) fn with_options(value_type: ValueType) -> KeyspaceRecord {
    let options = KeyspaceOptions {
        default_ttl: Some(Duration::from_secs(60)),
        group_separator: b"/".into(),
        keep_deletes: None,
        keep_changes: None,
        uncompressed: false,
        max_size: None,
    };
    KeyspaceRecord { log_only: true, options, ..keyspace(value_type) }
}

fn parse(value_type: ValueType, level: Option<Level>, operation: Wire) -> Result<Request, Reason> {
    let id = v1::OperationId {
        birth: 1,
        client: Bytes::from_static(&[7; 16]),
        sequence: 1,
        answered_below: 1,
    };
    let command = v1::Command {
        level: level.map_or(0, |level| level.to_wire()),
        id: Some(id),
        operation: Some(operation),
        ..v1::Command::default()
    };
    let cluster = ClusterIdentity { id: ClusterId([1; 16]), incarnation: 1 };
    let (now, timeout) = (Instant::now(), Duration::from_secs(1));
    Request::parse(command, &keyspace(value_type), cluster, now, timeout)
        .map_err(|error| error.reason)
}

#[test]
fn snapshots_and_marks_need_their_levels_also_in_a_fallback() {
    let scan = |full_page, snapshot, report_marks| {
        Wire::Scan(v1::Scan { full_page, snapshot, report_marks, ..Default::default() })
    };
    let [full, snapshot, marked] =
        [scan(true, false, false), scan(false, true, false), scan(false, false, true)];
    for (operation, levels) in [(full, 4), (snapshot, 2), (marked, 1), (scan(true, false, true), 0)]
    {
        let is_served =
            |level: &Level| parse(ValueType::Register, Some(*level), operation.clone()).is_ok();
        assert_eq!(Vec::from_iter(Level::ALL.into_iter().filter(is_served)), Level::ALL[..levels]);
        let command = v1::Command {
            level: Level::Strict.to_wire(),
            accept: Level::ALL[1..].iter().map(ToWire::to_wire).collect(),
            operation: Some(operation),
            ..v1::Command::default()
        };
        let cluster = ClusterIdentity { id: ClusterId([1; 16]), incarnation: 1 };
        let registers = keyspace(ValueType::Register);
        let request = Request::parse(command, &registers, cluster, Instant::now(), TIMEOUT_MAX);
        assert_eq!(request.map_or(0, |request| 1 + request.accepted_levels().count()), levels);
    }
}

fn op_of(request: Request) -> Op {
    match request.operation {
        Operation::Write { op, .. } => op,
        other => panic!("{other:?} is not a write"),
    }
}

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn put(value: &str, context: &str) -> Wire {
    Wire::Put(v1::Put { key: bytes("k"), value: bytes(value), context: bytes(context) })
}

fn delete() -> Wire {
    Wire::Delete(v1::Delete { key: bytes("k"), ..v1::Delete::default() })
}

fn add(least: Option<i64>, most: Option<i64>) -> Wire {
    Wire::CounterAdd(v1::CounterAdd { key: bytes("k"), amount: 3, least, most, must_exist: false })
}

fn set_add(element: &str) -> Wire {
    Wire::SetAdd(v1::SetAdd { key: bytes("k"), element: bytes(element) })
}

fn map_put(field: &str, value: &str) -> Wire {
    Wire::MapPut(v1::MapPut { key: bytes("k"), field: bytes(field), value: bytes(value) })
}

fn cas() -> Wire {
    swap(v1::compare_and_set::Expected::Absent(true))
}

fn swap(expected: v1::compare_and_set::Expected) -> Wire {
    let expected = Some(expected);
    let new_value = Some(bytes("v"));
    Wire::CompareAndSet(v1::CompareAndSet { key: bytes("k"), expected, new_value })
}

/// Every kind of write: its wire form, its operation, the types that support it, and the types for which it
/// is conditional.
pub(super) fn writes() -> Vec<(Wire, Op, &'static [ValueType], &'static [ValueType])> {
    use ValueType::{Counter, Flag, Map, Register, Set, Siblings};
    let key = bytes("k");
    let (element, field, value) = (bytes("e"), bytes("f"), bytes("v"));
    let bounded = Op::AddWithin { amount: 3, least: Some(0), most: None };
    let absent = Op::CompareAndSet { expected: Expected::Absent, new_value: Some(value.clone()) };
    let set_remove = v1::SetRemove { key: key.clone(), element: element.clone() };
    let map_remove = v1::MapRemove { key: key.clone(), field: field.clone() };
    let reset = v1::CounterReset { key: key.clone() };
    let enable = v1::FlagEnable { key: key.clone() };
    let disable = v1::FlagDisable { key };
    let update = |value| Op::Update(Box::new(Update { value, keeps_expiry: true }));
    let sum = |least| update(NewValue::Sum { amount: 3, least, most: None, must_exist: false });
    let swapped = update(NewValue::GivenIf(Expected::Absent, value.clone()));
    vec![
        (put("v", ""), Op::Put { value: value.clone() }, &[Register, Siblings], &[]),
        (delete(), Op::Delete, &[Register, Siblings, Counter, Set, Map], &[Counter]),
        (cas(), absent, &[Register], &[Register]),
        (
            put("v", "").keeping_expiry(),
            update(NewValue::Given(value.clone())),
            &[Register],
            &[Register],
        ),
        (cas().keeping_expiry(), swapped, &[Register], &[Register]),
        (add(None, None), sum(None), &[Register], &[Register]),
        (add(Some(0), None), sum(Some(0)), &[Register], &[Register]),
        (add(None, None), Op::Add { amount: 3 }, &[Counter], &[]),
        (add(Some(0), None), bounded, &[Counter], &[Counter]),
        (Wire::CounterReset(reset), Op::Reset, &[Counter], &[Counter]),
        (set_add("e"), Op::SetAdd { element: element.clone() }, &[Set], &[]),
        (Wire::SetRemove(set_remove), Op::SetRemove { element }, &[Set], &[]),
        (map_put("f", "v"), Op::MapPut { field: field.clone(), value }, &[Map], &[]),
        (Wire::MapRemove(map_remove), Op::MapRemove { field }, &[Map], &[]),
        (Wire::FlagEnable(enable), Op::Enable, &[Flag], &[]),
        (Wire::FlagDisable(disable), Op::Disable, &[Flag], &[]),
    ]
}

#[test]
fn a_write_is_accepted_only_by_the_types_that_support_it() {
    for (wire, ..) in writes() {
        for value_type in ValueType::ALL {
            let parsed = parse(value_type, Some(Level::Strict), wire.clone()).map(op_of);
            let mut rows = writes().into_iter();
            let expected =
                rows.find(|row| row.0 == wire && row.2.contains(&value_type)).map(|row| row.1);
            assert_eq!(parsed, expected.ok_or(Reason::TypeMismatch), "{wire:?} {value_type}");
        }
    }
}

#[test]
fn a_conditional_write_defaults_to_strict_and_rejects_local_levels() {
    for (wire, _, types, conditional) in writes() {
        for value_type in types {
            let parsed =
                |level| parse(*value_type, level, wire.clone()).map(|request| request.plan.level);
            let conditional = conditional.contains(value_type);
            let default = if conditional { Level::Strict } else { Level::Sequential };
            assert_eq!(parsed(None), Ok(default), "{wire:?} {value_type}");
            assert_eq!(parsed(Some(Level::Sequential)), Ok(Level::Sequential));
            let refused = parsed(Some(Level::Causal)) == Err(Reason::LevelNotForCondition);
            assert_eq!(refused, conditional, "{wire:?} {value_type}");
        }
    }
}

#[test]
fn the_kind_of_an_id_follows_the_level() {
    for level in Level::ALL {
        let Ok(request) = parse(ValueType::Register, Some(level), put("v", "")) else {
            continue;
        };
        let kind = request.id.unwrap().id.kind;
        assert_eq!(kind == OperationKind::Log, level.writes_through_log(), "{level}");
    }
}

/// A conditional write that names no level is strict, also if the default is another level.
#[test]
fn fallback_levels_must_be_weaker_than_the_planned_level() {
    let accepting = |operation: Wire, accept: &[i32]| {
        let causal =
            KeyspaceRecord { default_level: Level::Causal, ..keyspace(ValueType::Register) };
        let command = v1::Command {
            accept: accept.to_vec(),
            operation: Some(operation),
            ..v1::Command::default()
        };
        let cluster = ClusterIdentity { id: ClusterId([1; 16]), incarnation: 1 };
        let levels = |parsed: Request| {
            let instead: Vec<_> = parsed.accept.iter().map(|plan| plan.level).collect();
            (parsed.plan.level, instead)
        };
        Request::parse(command, &causal, cluster, Instant::now(), Duration::from_secs(1))
            .map(levels)
            .map_err(|error| error.reason)
    };
    let (sequential, eventual) = (Level::Sequential.to_wire(), Level::Eventual.to_wire());
    assert_eq!(accepting(cas(), &[sequential]), Ok((Level::Strict, vec![Level::Sequential])));
    assert_eq!(accepting(cas(), &[1]), Err(Reason::ArgumentInvalid));
    let write = || put("v", "");
    assert_eq!(accepting(write(), &[eventual]), Ok((Level::Causal, vec![Level::Eventual])));
    assert_eq!(accepting(write(), &[sequential]), Err(Reason::ArgumentInvalid));
    // More entries than there are levels.
    assert_eq!(accepting(write(), &[eventual; 5]), Err(Reason::ArgumentInvalid));
}

#[test]
fn parsing_checks_sizes_and_bounds() {
    use ValueType::{Counter, Map, Register, Set};
    let long = "x".repeat(5001);
    let (longest_name, too_long) = ("x".repeat(4096), "x".repeat(4097));
    let expecting = |value: &str| swap(v1::compare_and_set::Expected::Value(bytes(value)));
    for (value_type, wire, reason) in [
        (Register, put(&long, ""), Some(Reason::ValueTooLarge)),
        (Register, put(&long[1..], ""), None),
        (Register, expecting(&long), Some(Reason::ValueTooLarge)),
        (Register, expecting(&long[1..]), None),
        (Map, map_put("f", &long), Some(Reason::ValueTooLarge)),
        (Map, map_put("", "v"), Some(Reason::ArgumentInvalid)),
        (Map, map_put(&too_long, "v"), Some(Reason::ArgumentInvalid)),
        (Map, map_put(&longest_name, ""), None),
        (Set, set_add(""), Some(Reason::ArgumentInvalid)),
        (Set, set_add(&longest_name), None),
        (Counter, add(Some(2), Some(1)), Some(Reason::ArgumentInvalid)),
        (Counter, add(Some(2), Some(2)), None),
    ] {
        let parsed = parse(value_type, Some(Level::Strict), wire.clone());
        assert_eq!(parsed.err(), reason, "{wire:?}");
    }
}

#[test]
fn only_siblings_accept_a_context_and_only_a_valid_one() {
    let strict = Some(Level::Strict);
    let read = {
        let (birth, client) = (Timestamp(5), latitude_types::ClientId([7; 16]));
        let id = OperationId { birth, client, sequence: 2, kind: OperationKind::Log };
        let time =
            latitude_types::WriteTime { time: birth, writer: Writer::Client(client), sequence: 2 };
        latitude_range::Sibling { id, time, value: bytes("v") }
    };
    let id = read.id;
    let got = values::get_result(Value::Siblings(vec![read]), None);
    let Some(v1::typed_value::Value::Siblings(siblings)) = got.typed.unwrap().value else {
        panic!("expected siblings")
    };
    let with = |context: &Bytes| {
        Wire::Put(v1::Put { key: bytes("k"), value: bytes("w"), context: context.clone() })
    };
    let parsed = parse(ValueType::Siblings, strict, with(&siblings.context)).unwrap();
    let Operation::Write { context, .. } = parsed.operation else { panic!("expected a write") };
    assert_eq!(context, [id]);
    let mismatch = parse(ValueType::Register, strict, with(&siblings.context));
    assert_eq!(mismatch.err(), Some(Reason::TypeMismatch));
    let made_up = parse(ValueType::Siblings, strict, put("w", "made up"));
    assert_eq!(made_up.err(), Some(Reason::ArgumentInvalid));
}

fn parse_in(
    keyspace: &KeyspaceRecord,
    ttl_ms: Option<u64>,
    operation: Wire,
) -> Result<Operation, Reason> {
    let command = v1::Command { ttl_ms, operation: Some(operation), ..v1::Command::default() };
    parse_operation(&command, keyspace).map_err(|error| error.reason)
}

/// Taking, renewing and releasing a lock.
pub(super) fn on_lock(ttl_ms: u64) -> [Wire; 3] {
    [
        Wire::Lock(v1::Lock { key: bytes("k"), value: bytes("v"), ttl_ms }),
        Wire::RenewLock(v1::RenewLock { key: bytes("k"), fence: 7, ttl_ms }),
        Wire::Unlock(v1::Unlock { key: bytes("k"), fence: 7 }),
    ]
}

pub(super) fn condition(key: &str, expected: v1::condition::Expected) -> v1::Condition {
    v1::Condition { key: bytes(key), expected: Some(expected) }
}

pub(super) fn transact_put(key: &str, ttl_ms: Option<u64>) -> v1::TransactWrite {
    let put = v1::Put { key: bytes(key), value: bytes("v"), ..v1::Put::default() };
    v1::TransactWrite { ttl_ms, operation: Some(v1::transact_write::Operation::Put(put)) }
}

pub(super) fn transact(conditions: Vec<v1::Condition>, writes: Vec<v1::TransactWrite>) -> Wire {
    Wire::Transact(v1::Transact { conditions, writes })
}

#[test]
fn a_write_has_its_own_ttl_or_the_default_and_a_delete_has_none() {
    const LONGEST: u64 = 3650 * 86_400_000;
    let (plain, expiring) = (keyspace(ValueType::Register), with_options(ValueType::Register));
    for (keyspace, requested, wire, expected) in [
        (&plain, None, put("v", ""), Ok(None)),
        (&plain, Some(1), cas(), Ok(Some(1))),
        (&plain, Some(LONGEST), put("v", ""), Ok(Some(LONGEST))),
        (&plain, Some(LONGEST + 1), put("v", ""), Err(Reason::ArgumentInvalid)),
        (&expiring, Some(0), put("v", ""), Err(Reason::ArgumentInvalid)),
        (&expiring, None, put("v", ""), Ok(Some(60_000))),
        (&expiring, Some(5), put("v", ""), Ok(Some(5))),
        (&expiring, Some(5), delete(), Ok(None)),
    ] {
        let ttl = parse_in(keyspace, requested, wire.clone()).map(|parsed| parsed.ttl());
        assert_eq!(ttl, expected.map(|ms| ms.map(Duration::from_millis)), "{wire:?} {requested:?}");
    }
}

#[test]
fn a_lock_needs_three_seconds_and_a_log_only_keyspace_of_registers() {
    let locks = with_options(ValueType::Register);
    let ttls = |ttl_ms| on_lock(ttl_ms).map(|wire| Ok(parse_in(&locks, None, wire)?.ttl()));
    let (shortest, invalid) = (Ok(Some(Duration::from_secs(3))), Err(Reason::ArgumentInvalid));
    assert_eq!(ttls(3_000), [shortest, shortest, Ok(None)]);
    assert_eq!(ttls(2_999), [invalid, invalid, Ok(None)]);
    assert_eq!(ttls(u64::MAX), [invalid, invalid, Ok(None)]);
    for wire in on_lock(3_000) {
        for other in [keyspace(ValueType::Register), with_options(ValueType::Counter)] {
            assert_eq!(parse_in(&other, None, wire.clone()).err(), Some(Reason::TypeMismatch));
        }
        let command = v1::Command { operation: Some(wire), ..v1::Command::default() };
        assert_eq!(keyspace_of(&command), "locks");
    }
}

#[test]
fn a_read_of_several_keys_has_1_to_128() {
    let reason = |count| {
        let wire = Wire::GetMany(v1::GetMany { keys: vec![bytes("k"); count] });
        parse_in(&keyspace(ValueType::Set), None, wire).err()
    };
    let expected = [Some(Reason::ArgumentInvalid), None, None, Some(Reason::BatchTooLarge)];
    assert_eq!([0, 1, 128, 129].map(reason), expected);
}

#[test]
fn each_write_of_a_transaction_has_its_own_ttl_or_that_of_the_command() {
    let absent = condition("7/c", v1::condition::Expected::Changed(0));
    let wire =
        transact(vec![absent], vec![transact_put("7/a", Some(5)), transact_put("7/b", None)]);
    for (of_command, inherited) in [(Some(9), 9), (None, 60_000)] {
        let parsed =
            parse_in(&with_options(ValueType::Register), of_command, wire.clone()).unwrap();
        let Transaction { conditions, writes } = parsed.transaction().unwrap();
        assert_eq!(conditions[0].expected, Precondition::Exists(false));
        assert_eq!([writes[0].ttl_ms, writes[1].ttl_ms], [Some(5), Some(inherited)]);
    }
}

#[test]
fn a_transaction_is_checked_for_its_size_its_group_and_its_parts() {
    use Reason::{ArgumentInvalid, BatchTooLarge, Malformed, NotOneGroup, TypeMismatch};
    use ValueType::{Counter, Register};
    use v1::condition::Expected::{Exists, Span, Value};
    let exists = |key| vec![condition(key, Exists(true))];
    let puts = |count| (0..count).map(|key| transact_put(&format!("7/{key}"), None)).collect();
    let equals = |len| vec![condition("7/a", Value(vec![0; len].into()))];
    let bounded =
        v1::CounterAdd { key: bytes("k"), amount: 1, least: Some(0), ..Default::default() };
    let operation = Some(v1::transact_write::Operation::CounterAdd(bounded));
    let bounded = v1::TransactWrite { ttl_ms: None, operation };
    for (value_type, conditions, writes, reason) in [
        (Register, exists("7/a"), puts(1023), None),
        (Register, exists("7/a"), puts(1024), Some(BatchTooLarge)),
        (Register, vec![condition("k", Span(Default::default()))], vec![], Some(ArgumentInvalid)),
        (Register, equals(1 << 20), vec![], Some(BatchTooLarge)),
        (Register, equals(1), vec![], None),
        (Counter, equals(1), vec![], Some(TypeMismatch)),
        (Register, vec![], vec![], Some(ArgumentInvalid)),
        (Register, exists("8/a"), puts(1), Some(NotOneGroup)),
        (Register, exists("7"), puts(1), Some(NotOneGroup)),
        (Register, vec![], vec![transact_put("k", None); 2], Some(ArgumentInvalid)),
        (Register, vec![], vec![transact_put("k", Some(0))], Some(ArgumentInvalid)),
        (Counter, vec![], puts(1), Some(TypeMismatch)),
        (Counter, vec![], vec![bounded], Some(ArgumentInvalid)),
        (Register, vec![v1::Condition::default()], vec![], Some(Malformed)),
        (Register, vec![], vec![v1::TransactWrite::default()], Some(Malformed)),
    ] {
        let what = format!("{value_type}, {} conditions, {writes:?}", conditions.len());
        let parsed = parse_in(&with_options(value_type), None, transact(conditions, writes));
        assert_eq!(parsed.err(), reason, "{what}");
    }
}
