mod retries;

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use bytes::Bytes;
use http::request::Parts;
use latitude_rpc::error_to_pb;
use latitude_rpc::pb::v1;
use latitude_types::Timestamp;
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use proptest::prelude::{any, prop, prop_assert_eq, prop_oneof, proptest};
use serde_json::Value as Json;

use super::*;

const KEY: &str = "1800000000-0123456789abcdef";
const PUT: &str = "PUT /v1/kv/a/k";
const POST: &str = "POST /v1/kv/a/k\ncontent-type: application/json";

/// Parses a method and a URL, followed by one header in each line.
fn head(text: &str) -> Parts {
    let mut lines = text.lines();
    let (method, url) = lines.next().unwrap().split_once(' ').unwrap();
    let mut request = http::Request::builder().method(method).uri(url);
    for (name, value) in lines.map(|line| line.split_once(": ").unwrap()) {
        request = request.header(name, value);
    }
    request.body(()).unwrap().into_parts().0
}

fn commands(text: &str, body: &str, user: &str) -> Vec<v1::Command> {
    match Call::parse(&head(text), body.to_owned().into(), user) {
        Ok(Call::Commands(commands, _)) => commands,
        other => panic!("{text}: {other:?}"),
    }
}

fn keyed(key: &str, user: &str) -> Vec<v1::Command> {
    commands(&format!("{PUT}\nidempotency-key: {key}"), "", user)
}

proptest! {
    #[test]
    fn any_key_survives_the_path_the_query_and_json(key in prop_oneof![
        prop::collection::vec(any::<u8>(), 1..20),
        prop::collection::vec(prop::sample::select(b"/%.25Fe+ ?#&=-\"\\:[".to_vec()), 1..20),
    ]) {
        let key = Bytes::from(key);
        let escaped = percent_encode(&key, NON_ALPHANUMERIC).to_string();
        let plain = escaped.replace("%2F", "/").replace("%2E", ".").replace("%2B", "+");
        let printed = json::with(json::object(&[("key", Some(&key))]), "get", Some(true));
        for (text, body) in [
            (format!("GET /v1/kv/a/{escaped}"), String::new()),
            (format!("GET /v1/kv/a/{plain}"), String::new()),
            (format!("GET /v1/kv/a?key_base64={}", STANDARD.encode(&key)), String::new()),
            (format!("GET /v1/kv/a/-?key_base64={}", URL_SAFE_NO_PAD.encode(&key)), String::new()),
            (POST.replace("kv/a/k", "batch"), format!(r#"{{"operations":[{printed}]}}"#)),
        ] {
            let operation = commands(&text, &body, "").remove(0).operation.unwrap();
            prop_assert_eq!(operation.first_key(), Some(&key), "{} {}", text, body);
        }
    }
}

#[test]
fn a_bad_request_gets_its_status_and_cause() {
    let (deep, wide) = ("[".repeat(100_000), format!("[{}0]", "0,".repeat(100_000)));
    let long = format!("{PUT}\nname: {}", "x".repeat(HEAD_LEN_MAX));
    let uuid_v4 = format!("{PUT}\nidempotency-key: 12345678-1234-4234-8234-123456789012");
    let commit = POST.replace("kv/a/k", "commit");
    let items = format!(r#"{{"writes":[{}]}}"#, vec![r#"{"key":"k","add":1}"#; 1025].join(","));
    let etags = format!("{PUT}\nif-match: {}", ["7.0@n1#0"; 9].join(","));
    for (text, body, status, cause) in [
        (etags.as_str(), "", 400, "up to 8"),
        ("GET /v1/kv/a\nif-match: *", "", 400, "of a key"),
        ("PUT /v1/kv/a/k\ncontent-range: bytes 6-9/10", "6789", 400, "whole value"),
        ("PUT /v1/kv/a/k\ntransfer-encoding: gzip, chunked", "", 400, "alone"),
        ("PUT /v1/kv/a/k\ntransfer-encoding: gzip\ntransfer-encoding: chunked", "", 400, "once"),
        (POST, r#"{"add":1,"least":null}"#, 400, "integer"),
        ("GET /v1/kv/a/k?levl=causal", "", 400, "unknown parameter `levl`"),
        ("GET /v1/kv/a/k?level=causal&level=strict", "", 400, "twice"),
        ("GET /v1/kv/a/100%", "", 400, "%25"),
        ("GET /v1/kv//k", "", 400, "unknown path"),
        ("GET /v1/kv/a/k\nsec-fetch-site: same-site", "", 403, "web pages"),
        ("GET /v1/watch/a\nlast-event-id: AQAAAAAAAAAA", "", 400, "POSITION_INVALID"),
        ("PUT /v1/kv/a/k\norigin: null", "", 403, "web pages"),
        ("PUT /v1/kv/a/k?ttl=30", "", 400, "such as 30s"),
        ("PUT /v1/kv/a/k\nif-match: ", "", 400, "one ETag"),
        ("PUT /v1/kv/a/k\nidempotency-key: 1800000000-1", "", 400, "its time"),
        (
            "PUT /v1/kv/a/k?level=causal\nidempotency-key: 1800000000-0123456789abcdef",
            "",
            400,
            "/v1/ids",
        ),
        (uuid_v4.as_str(), "", 400, "its time"),
        (long.as_str(), "", 431, "32768"),
        ("DELETE /v1/kv/a?prefix=k", "", 405, "only GET"),
        ("DELETE /v1/kv/a/k", r#"{"if":{}}"#, 415, "a body"),
        ("POST /v1/kv/a/k\ncontent-type: text/plain", "{}", 415, "application/json"),
        (POST, r#"{"add":1,"lest":0}"#, 400, "unknown field `lest`"),
        (POST, r#"{"add":1,"reset":true}"#, 400, "one operation"),
        (POST, r#"{"add":1,"add":2}"#, 400, "twice"),
        (POST, r#"{"delete":false}"#, 400, "no operation"),
        (
            commit.as_str(),
            r#"{"conditions":[{"span":{"start":"","mark":"7.0"}}]}"#,
            400,
            "unchanged",
        ),
        (commit.as_str(), items.as_str(), 413, "has 1025"),
        (POST, deep.as_str(), 400, "nested"),
        (POST, wide.as_str(), 413, "values"),
    ] {
        let head = head(text);
        let call = check_head(&head).and_then(|()| Call::parse(&head, body.to_owned().into(), ""));
        let response = call.expect_err(text).into_response();
        let has_cause = String::from_utf8_lossy(response.body()).contains(cause);
        assert!(response.status().as_u16() == status && has_cause, "{cause}: {response:?}");
    }
}

#[test]
fn empty_lists_beside_an_operation_are_ignored() {
    for operation in [r#""add":1"#, r#""insert":["a"]"#] {
        let generated = format!(r#"{{{operation},"remove":[],"part":[]}}"#);
        assert_eq!(commands(POST, &generated, ""), commands(POST, &format!("{{{operation}}}"), ""));
    }
}

#[test]
fn the_notations_of_other_languages_are_accepted() {
    let commit = POST.replace("kv/a/k", "commit");
    assert_eq!(commands(&commit, "\u{feff}{\"conditions\":null}", ""), commands(&commit, "{}", ""));
    assert_eq!(commands(POST, r#"{"add":1,"part":null}"#, ""), commands(POST, r#"{"add":1}"#, ""));
    let scan = |flag| commands(&format!("GET /v1/kv/a?reverse={flag}"), "", "");
    assert_eq!([scan("True"), scan("False")], [scan("true"), scan("false")]);
}

#[test]
fn an_event_names_its_charset_and_has_no_unicode_line_breaks() {
    let value = "\u{85}\\\u{2028}\u{2029}";
    let event =
        v1::Event { kind: v1::EventKind::Put.into(), value: value.into(), ..Default::default() };
    let frame = v1::WatchFrame { events: vec![event], ..Default::default() };
    let message = String::from_utf8(EventStream::new(&Default::default()).message(&frame)).unwrap();
    let data: Json =
        serde_json::from_str(&message.lines().next().unwrap()["data:".len()..]).unwrap();
    assert!(message.is_ascii() && data["events"][0]["value"] == value, "{message}");
    assert_eq!(EventStream::head().headers()["content-type"], "text/event-stream; charset=utf-8");
}

#[test]
fn an_event_has_a_counter_beyond_64_bits_as_an_exact_string() {
    let (value, sum) = (Some(v1::typed_value::Value::Counter(i64::MIN)), "-9223372036854775809");
    let typed = Some(v1::TypedValue { value, exact_counter: sum.into() });
    let event = v1::Event { kind: v1::EventKind::Put.into(), typed, ..Default::default() };
    let frame = v1::WatchFrame { events: vec![event], ..Default::default() };
    let message = String::from_utf8(EventStream::new(&Default::default()).message(&frame)).unwrap();
    for name in ["value", "value_text"] {
        assert!(message.contains(&format!(r#""{name}":"{sum}""#)), "{message}");
    }
}

#[test]
fn a_list_of_etags_reports_a_failed_condition_only_if_no_write_can_have_applied() {
    use v1::reply::Result::{CompareAndSet, Error as Failed};
    let cas = |applied| CompareAndSet(v1::CompareAndSetResult { applied, version: None });
    let shed = Failed(error_to_pb(&Error::new(Reason::TooManyRequests, "")));
    let unknown = Failed(error_to_pb(&Error::unknown(Reason::DeadlineExceeded, "")));
    let mut replies = Vec::new();
    for (result, status) in [(cas(false), 412), (shed, 429), (unknown, 504), (cas(true), 200)] {
        replies.push(v1::Reply { result: Some(result), ..Default::default() });
        let (response, _) =
            Format::new(response::Shape::Stored, &[]).response(replies.clone(), &[], true);
        assert_eq!(response.status().as_u16(), status);
    }
}

/// The response to a scan with this query, if the node replies with this page.
fn scanned(query: &str, page: v1::ScanResult) -> Json {
    let call = Call::parse(&head(&format!("GET /v1/kv/a?{query}")), Bytes::new(), "");
    let Ok(Call::Commands(_, format)) = call else { panic!("{query}: {call:?}") };
    let reply = v1::Reply { result: Some(v1::reply::Result::Scan(page)), ..Default::default() };
    serde_json::from_slice(format.response(vec![reply], &[], true).0.body()).unwrap()
}

#[test]
fn an_empty_page_has_an_empty_list_of_rows() {
    assert_eq!(scanned("", v1::ScanResult::default()).to_string(), r#"{"rows":[]}"#);
}

#[test]
fn a_mark_comes_back_as_a_span_condition() {
    for end in [None, Some(Bytes::from("k\0")), Some(Bytes::from_static(b"\xff"))] {
        let mark = v1::SpanMark { start: Bytes::new(), end, mark: u64::MAX, keyspace_id: 16 };
        let page = scanned(
            "marks=true",
            v1::ScanResult { marks: vec![mark.clone()], ..Default::default() },
        );
        let body = format!(r#"{{"conditions":[{{"span":{}}}]}}"#, page["marks"][0]);
        let operation = commands(&POST.replace("kv/a/k", "commit"), &body, "").remove(0).operation;
        let Some(v1::command::Operation::Commit(commit)) = operation else { panic!("{body}") };
        let expected = Some(v1::condition::Expected::Span(mark));
        assert_eq!(
            commit.conditions[0].condition,
            Some(v1::Condition { key: Bytes::new(), expected })
        );
    }
}

#[test]
fn only_a_direct_request_from_loopback_is_local() {
    assert!(check_local(&head(PUT), "[::ffff:127.0.0.1]:9").is_ok());
    assert!(check_local(&head(PUT), "192.0.2.1:9").is_err());
    assert!(check_local(&head(&format!("{PUT}\nx-forwarded-for: a")), "127.0.0.1:9").is_err());
}

#[test]
fn exactly_the_unknown_outcomes_have_status_504() {
    for reason in Reason::ALL {
        let [known, unknown] = [Error::new(*reason, ""), Error::unknown(*reason, "")]
            .map(|error| Refusal::from(error).into_response());
        assert!(known.status().as_u16() != 504 && unknown.status().as_u16() == 504, "{reason}");
        assert_eq!(known.headers()["latitude-outcome"], "NOT_APPLIED");
        assert_eq!(unknown.headers()["latitude-outcome"], "UNKNOWN");
    }
}

#[test]
fn the_id_of_a_key_never_changes_and_depends_on_the_user() {
    let id = |key, user| keyed(key, user).remove(0).id.unwrap();
    let birth = Timestamp::from_unix_ms(1_799_999_940_000).0;
    assert_eq!(id(KEY, "ada").birth, birth);
    assert_eq!(id("01a3185c-5000-7000-8000-000000000000", "ada").birth, birth);
    assert_eq!(STANDARD.encode(id(KEY, "ada").client), "MmMJePxQgDR7wzzl/uB+Gw==");
    assert_ne!(id(KEY, "ada"), id(KEY, "bob"));
    assert_eq!(keyed(KEY, "")[0].level(), v1::Level::Strict);
}

#[test]
fn new_keys_are_refused_at_the_limit_until_old_ones_expire() {
    let (mut keys, now) = (RecentKeys::new(1), Timestamp::from_unix_ms(1_800_000_000_000));
    let [denied, first, second] = ["a", "b", "c"].map(|user| keyed(KEY, user));
    let id = keys.admit(&denied, now).unwrap().unwrap();
    let error = error_to_pb(&Error::new(Reason::PermissionDenied, ""));
    let result = Some(v1::reply::Result::Error(error));
    keys.settle(id, &[v1::Reply { result, ..v1::Reply::default() }]);

    assert!(keys.admit(&first, now).is_ok());
    assert!(keys.admit(&second, now).is_err());
    assert!(keys.admit(&first, now).is_ok(), "a retry passes");
    assert!(keys.admit(&second, now.plus_ms(600_000)).is_ok());
}

#[test]
fn the_openapi_file_has_exactly_the_routes_and_only_known_parameters() {
    let file: Json = serde_json::from_slice(openapi().body()).unwrap();
    assert_eq!(file["paths"].as_object().unwrap().len(), request::ROUTES.len());
    for (_, path, methods) in request::ROUTES {
        for method in ["GET", "PUT", "POST", "DELETE"] {
            let (item, url) = (&file["paths"][path], path.replace(['{', '}'], ""));
            let Some(operation) = item.get(method.to_lowercase()) else {
                assert!(!methods.contains(method), "{method} {path} is not described");
                continue;
            };
            assert!(methods.contains(method), "{method} {path} does not exist");
            let lists = [item, operation].map(|owner| owner["parameters"].as_array());
            for reference in lists.into_iter().flatten().flatten() {
                let parameter = file.pointer(&reference["$ref"].as_str().unwrap()[1..]).unwrap();
                let name = parameter["name"].as_str().unwrap();
                // A generated Java client would send the address of an array.
                assert_ne!(parameter["schema"]["format"], "byte", "{name}");
                let text = format!("{method} {url}?{name}=\ncontent-type: application/json");
                let call = format!("{:?}", Call::parse(&head(&text), Bytes::new(), ""));
                assert!(parameter["in"] != "query" || !call.contains("unknown"), "{text}: {call}");
            }
        }
    }
}
