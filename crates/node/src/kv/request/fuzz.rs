//! Fuzzes the parsing of client commands.

use latitude_consistency::Token;
use latitude_kit::fuzz::fuzz;
use latitude_rpc::{ITEMS_MAX, ToWire};
use latitude_types::{ClusterId, CommitTimestamp, KEY_LEN_MAX, NodeId, Timestamp};
use prost::Message;
use v1::command::Operation as Wire;
use v1::condition::Expected;

use super::tests::{condition, keyspace, on_lock, transact, transact_put, with_options, writes};
use super::*;

const CLUSTER: ClusterIdentity = ClusterIdentity { id: ClusterId([1; 16]), incarnation: 1 };

fn commands() -> Vec<Vec<u8>> {
    let mut token = Token::new(CLUSTER);
    token.observe_entry(
        RangeId(7),
        Epoch(1),
        CommitTimestamp { time: Timestamp::from_ms(9), node: NodeId(1) },
    );
    let id =
        v1::OperationId { birth: 1, client: vec![7; 16].into(), sequence: 2, answered_below: 1 };
    let scan =
        v1::Scan { start: "a".into(), end: Some("m".into()), limit: 7, ..v1::Scan::default() };
    let many = v1::GetMany { keys: vec!["k".into(), "l".into()] };
    let reads = [Wire::Get(v1::Get { key: "k".into() }), Wire::Scan(scan), Wire::GetMany(many)];
    let conditions = [Expected::Exists(true), Expected::Value("v".into()), Expected::Changed(9)];
    let transaction = transact(
        conditions.map(|expected| condition("7/a", expected)).into(),
        vec![transact_put("7/a", None), transact_put("7/b", Some(5))],
    );
    let command = |operation| v1::Command {
        level: Level::Strict.to_wire(),
        accept: vec![Level::Sequential.to_wire()],
        id: Some(id.clone()),
        token: token.encode().into(),
        request_id: "r".into(),
        timeout_ms: 1_000,
        max_staleness_ms: Some(100),
        ttl_ms: Some(60_000),
        operation: Some(operation),
        ..v1::Command::default()
    };
    let writes = writes().into_iter().map(|(wire, ..)| wire);
    let (add, remove) = (vec!["a".into()], vec!["b".into()]);
    let others = [
        transaction,
        Wire::Touch(v1::Touch { key: "k".into(), ttl_ms: 5 }),
        Wire::Edit(v1::Edit { key: "k".into(), add, remove, ..v1::Edit::default() }),
        Wire::GetPart(v1::GetPart { key: "k".into(), names: vec!["a".into()] }),
    ];
    let writes = writes.chain(on_lock(3_000)).chain(others);
    reads.into_iter().chain(writes).map(|operation| command(operation).encode_to_vec()).collect()
}

#[test]
fn commands_of_clients() {
    let keyspaces = [ValueType::ALL.map(keyspace), ValueType::ALL.map(with_options)].concat();
    let (now, timeout) = (Instant::now(), Duration::from_secs(1));
    fuzz(commands(), |bytes| {
        let Ok(command) = v1::Command::decode(bytes) else { return false };
        let mut accepted = false;
        for keyspace in &keyspaces {
            let parsed = Request::parse(command.clone(), keyspace, CLUSTER, now, timeout);
            let Ok(request) = parsed else { continue };
            accepted = true;
            assert!(request.deadline <= now + TIMEOUT_MAX);
            match &request.operation {
                Operation::GetMany { keys } => assert!((1..=128).contains(&keys.len())),
                Operation::Get { key } => assert!(key.as_bytes().len() <= KEY_LEN_MAX),
                Operation::Scan(scan) => {
                    assert!((1..=SCAN_ROWS.0).contains(&scan.limit));
                    assert!((1..=SCAN_BYTES.0).contains(&scan.bytes_max));
                }
                Operation::Write { op, .. } => {
                    assert_eq!(op.check(keyspace.value_type, request.id_kind()), Ok(()));
                }
            }
            if let Some(ttl) = request.operation.ttl() {
                assert_eq!(ttl_of(ttl.as_millis() as u64), Ok(ttl));
            }
            if let Some(transaction) = request.operation.transaction() {
                let groups =
                    transaction.keys().map(|key| keyspace.options.group_of(key.as_bytes()));
                let groups: Vec<_> = groups.collect();
                assert!(
                    groups.len() <= ITEMS_MAX && groups.iter().all(|group| *group == groups[0])
                );
            }
            let _ = (request.span(), request.routing_key());
            let mut next = Some(request);
            while let Some(request) = next {
                next = request.fall_back(Reason::NoQuorum);
            }
        }
        accepted
    });
}
