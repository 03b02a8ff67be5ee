//! Fuzzes the parsers of the SDK: replies from a faulty or newer server, and tokens, positions and URLs from
//! users.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use latitude_consistency::Token;
use latitude_kit::fuzz::fuzz;
use latitude_rpc::pb::v1;
use latitude_rpc::{FromWire, ToWire};
use latitude_types::{
    ClusterId, ClusterIdentity, CommitTimestamp, KeyspaceId, NodeId, Timestamp, WriteTime, Writer,
};
use prost::Message;

use crate::api::scan::Scan;
use crate::api::watch::Cursor;
use crate::model::answer::Outcome;
use crate::model::entry::Row;
use crate::model::operation::{Expected, Operation};
use crate::model::receipt::Receipt;
use crate::model::session::Session;
use crate::net::routes::{Routes, Target};
use crate::{Event, KeyState, Position};

fn version() -> v1::Version {
    WriteTime { time: Timestamp::from_ms(9), writer: Writer::Node(NodeId(1)), sequence: 3 }
        .to_wire()
}

fn receipt() -> v1::Receipt {
    let unfolded = |node| v1::Unfolded { node, count: 3, highest: 9 };
    v1::Receipt {
        level_asked: 1,
        level_given: 2,
        node: 1,
        region: "eu".into(),
        role: 1,
        range_id: 7,
        range_epoch: 1,
        version: Some(version()),
        staleness_ms: Some(5),
        unfolded: vec![unfolded(1), unfolded(2)],
        server_us: 300,
        ..v1::Receipt::default()
    }
}

fn replies() -> Vec<Vec<u8>> {
    use v1::reply::Result as Wire;
    use v1::typed_value::Value;
    let (value, version) = (Bytes::from_static(b"v"), Some(version()));
    let typed = |value| v1::TypedValue { value: Some(value), ..Default::default() };
    let got = v1::GetResult {
        value: Some(value.clone()),
        version: version.clone(),
        typed: None,
        ..Default::default()
    };
    let siblings = v1::Siblings {
        siblings: vec![v1::Sibling { value: value.clone(), version: version.clone() }],
        context: "c".into(),
    };
    let field = v1::Field { field: "f".into(), value: value.clone() };
    let typed = [
        Value::Counter(3),
        Value::Set(v1::Elements { elements: vec![value.clone()] }),
        Value::Map(v1::Fields { fields: vec![field] }),
        Value::Siblings(siblings),
    ]
    .map(|of| Wire::Get(v1::GetResult { typed: Some(typed(of)), ..got.clone() }));
    let results = [
        Wire::Get(got),
        Wire::Write(v1::WriteResult { version: version.clone() }),
        Wire::CompareAndSet(v1::CompareAndSetResult { applied: true, version: version.clone() }),
        Wire::CounterAdd(v1::CounterAddResult { applied: true, version, sum: Some(4) }),
    ];
    let reply = |result| v1::Reply {
        result: Some(result),
        receipt: Some(receipt()),
        ..v1::Reply::default()
    };
    results.into_iter().chain(typed).map(|result| reply(result).encode_to_vec()).collect()
}

#[test]
fn replies_to_operations() {
    let operations = [
        Operation::get("k"),
        Operation::put("k", "v"),
        Operation::compare_and_set("k", Expected::Absent, Some("v".into())),
        Operation::add("k", 1),
    ];
    fuzz(replies(), |bytes| {
        let Ok(reply) = v1::Reply::decode(bytes) else { return false };
        if let Some(receipt) = reply.receipt.and_then(|wire| Receipt::from_wire(wire).ok()) {
            let both = receipt.clone().with_part(receipt);
            assert!(!both.to_string().is_empty());
        }
        let read = |operation| Outcome::from_wire(operation, reply.result.clone()).is_ok();
        operations.iter().fold(false, |accepted, operation| accepted | read(operation))
    });
}

/// After any reply, a scan continues with keys that it has not read yet.
#[test]
fn continuations_of_scans() {
    let row = v1::Row {
        key: "d".into(),
        value: "v".into(),
        version: Some(version()),
        typed: None,
        expiry: None,
    };
    let result = |resume: &'static str| {
        let resume = Some(resume.into());
        v1::ScanResult { rows: vec![row.clone()], resume, ..Default::default() }.encode_to_vec()
    };
    let whole = v1::Scan { start: "b".into(), end: Some("m".into()), ..v1::Scan::default() };
    let forward = Scan::span("b", "t");
    let reverse = Scan::span("a", "m").reverse();
    fuzz(["b", "d\0", "m"].map(result), |bytes| {
        let Ok(result) = v1::ScanResult::decode(bytes) else { return false };
        if !result.rows.into_iter().all(|row| Row::from_wire(row).is_ok()) {
            return false;
        }
        [&forward, &reverse].into_iter().all(|scan| {
            let next = scan.rest_after(&whole, result.resume.clone());
            match next.as_ref().map(|next| next.as_ref().map(Scan::target)) {
                Ok(Some(Target::At(start))) => assert!(start >= "b"),
                Ok(Some(Target::Below { end, .. })) => assert!(end.is_some_and(|end| end <= "m")),
                Ok(None) | Err(_) => {}
            }
            next.is_ok()
        })
    });
}

#[test]
fn places_of_ranges() {
    let range = |range_id, start: &'static str, end: Option<&'static str>| v1::RangeLocation {
        range_id,
        epoch: 1,
        start: start.into(),
        end: end.map(Into::into),
        nodes: vec![1, 2, 3],
        leader: 1,
        relays: Vec::new(),
    };
    let ranges = vec![range(1, "", Some("f")), range(2, "f", Some("p")), range(3, "p", None)];
    let whole = v1::LocateReply { keyspace_id: 16, ranges, ..v1::LocateReply::default() };
    fuzz([whole.encode_to_vec()], |bytes| {
        let Ok(reply) = v1::LocateReply::decode(bytes) else { return false };
        let mut routes = Routes::default();
        if routes.learn("k", whole.clone()).is_err() || routes.learn("k", reply.clone()).is_err() {
            return false;
        }
        // A new keyspace with the same name replaces all cached routes.
        let keyspace_id = reply.keyspace_id.wrapping_add(1);
        routes.learn("k", v1::LocateReply { keyspace_id, ..whole.clone() }).unwrap();
        for key in ["", "f", "z"] {
            let route = routes.find("k", &Target::At(key.into())).expect("every key is in a range");
            assert_eq!(route.keyspace, KeyspaceId(keyspace_id));
        }
        true
    });
}

#[test]
fn tokens_as_text() {
    let mut token = Token::new(ClusterIdentity { id: ClusterId([7; 16]), incarnation: 1 });
    token.observe_commit_ts(CommitTimestamp { time: Timestamp::from_ms(9), node: NodeId(1) });
    let text = STANDARD.encode(token.encode());
    fuzz([text.clone(), format!(" {text}\n")], |bytes| {
        let Ok(text) = std::str::from_utf8(bytes) else { return false };
        let Ok(session) = Session::from_token(text) else { return false };
        assert_eq!(session.token().as_deref(), Some(text.trim()));
        true
    });
}

#[test]
fn entries_and_events() {
    let expiry = Some(v1::Expiry { at_unix_ms: 9000, remaining_ms: 70 });
    let event = |kind| {
        let (key, version) = ("k".into(), Some(version()));
        v1::Event { kind, key, version, expiry, changed: 9, ..v1::Event::default() }.encode_to_vec()
    };
    fuzz([1, 2, 3, 4].map(event), |bytes| {
        v1::Event::decode(bytes).is_ok_and(|event| Event::from_wire(event).is_ok())
    });
    let got = v1::GetResult {
        value: Some("v".into()),
        version: Some(version()),
        expiry,
        ..v1::GetResult::default()
    };
    fuzz([got.encode_to_vec()], |bytes| {
        v1::GetResult::decode(bytes).is_ok_and(|got| KeyState::from_wire(got).is_ok())
    });
}

fn positions() -> [Position; 2] {
    let token = Token::new(ClusterIdentity { id: ClusterId([7; 16]), incarnation: 1 });
    let cursor = Cursor { marks: b"marks".to_vec(), token: token.encode().into() };
    [Cursor::default().position(), cursor.position()]
}

#[test]
fn positions_as_text() {
    fuzz(positions().map(|position| position.to_string()), |bytes| {
        let text = String::from_utf8_lossy(bytes);
        let Ok(position) = text.parse::<Position>() else { return false };
        assert_eq!(position.to_string(), text.trim());
        true
    });
}

/// The checksum is added here, so that the mutations reach the parser behind it.
#[test]
fn positions_as_bytes() {
    let body = |position: Position| position.as_bytes().split_last_chunk::<4>().unwrap().0.to_vec();
    fuzz(positions().map(body), |body| {
        let bytes = [body, &crc32c::crc32c(body).to_le_bytes()].concat();
        let Ok(position) = Position::from_bytes(bytes) else { return false };
        assert_eq!(Cursor::at(&position).position(), position);
        true
    });
}

#[test]
fn urls() {
    fuzz(["latitude://ada:p%2Fw@eu1:7400,[::1]/orders?level=causal&ca=a".to_string()], |bytes| {
        let Ok(url) = String::from_utf8_lossy(bytes).parse::<crate::Url>() else { return false };
        let again: crate::Url = format!("latitude://{}", url.seeds.join(",")).parse().unwrap();
        assert_eq!(again.seeds, url.seeds);
        true
    });
}

#[test]
fn built_keys() {
    fuzz(["acme/~b42/", "a~2Fb~7E//~Y57/", "~t18446744073709551615/"], |bytes| {
        let Ok(parts) = crate::parse_key(bytes) else { return false };
        assert_eq!(crate::build_key(parts).as_bytes(), bytes);
        true
    });
}
