//! Fuzzes the translation of requests: URLs, headers and bodies.

use bytes::Bytes;
use http::request::Parts;
use latitude_kit::fuzz::fuzz;
use latitude_rpc::COMMANDS_MAX;

use crate::{Call, check_head};

/// Splits a method with a URL, one header in each line, an empty line and a body. `None` if the HTTP library rejects them.
fn request(input: &[u8]) -> Option<(Parts, Bytes)> {
    let head_len = input.windows(2).position(|pair| pair == b"\n\n")?;
    let head = String::from_utf8_lossy(&input[..head_len]);
    let mut lines = head.lines();
    let (method, url) = lines.next()?.split_once(' ')?;
    let request =
        http::Request::builder().method(method).uri(url).header("content-type", "application/json");
    let headers = lines.filter_map(|line| line.split_once(": "));
    let request = headers.fold(request, |request, (name, value)| request.header(name, value));
    Some(request.body(Bytes::copy_from_slice(&input[head_len + 2..])).ok()?.into_parts())
}

#[test]
fn http_requests() {
    let seeds = [
        (
            "GET /v1/kv/a/k%2F?level=causal&accept=eventual&max_staleness=5s\nlatitude-session: AQ==",
            "",
        ),
        (
            "GET /v1/kv/a?prefix=k&next=aw&reverse=true&limit=7&where=/n%3E1&sum=/n\nsec-fetch-site: none",
            "",
        ),
        ("GET /v1/watch/a?start_base64=_w&initial=true\nlast-event-id: ", ""),
        ("PUT /v1/kv/a?key_base64=Li4&ttl=1h\nif-match: W/\"7.0@n1#0\", \"8.0@n2#1\"", "value"),
        (
            "DELETE /v1/kv/a/k\nif-match: *\nidempotency-key: 01a3185c-5000-7000-8000-000000000000",
            "",
        ),
        ("POST /v1/kv/a/k\ntransfer-encoding: chunked", r#"{"lock":"me","ttl":"10s"}"#),
        ("POST /v1/get-many", r#"{"keyspace":"a","keys":["k",{"base64":"/w=="}]}"#),
        (
            "POST /v1/batch\nidempotency-key: 1800000000-0123456789abcdef",
            r#"{"operations":[{"key":"k","add":-1,"least":0},{"key":"l","put":"\"","if":{"value":"v"}}]}"#,
        ),
        (
            "POST /v1/commit",
            r#"{"conditions":[{"key":"k","changed":"7.0"}],"writes":[{"key":"k","fields":[{"field":"f","value":"v"}]}]}"#,
        ),
    ];
    fuzz(seeds.map(|(head, body)| format!("{head}\n\n{body}")), |input| {
        let Some((head, body)) = request(input) else { return false };
        match check_head(&head).and_then(|()| Call::parse(&head, body, "ada")) {
            Ok(Call::Commands(commands, _)) => {
                assert!((1..=COMMANDS_MAX).contains(&commands.len()));
                assert!(commands.iter().all(|command| command.operation.is_some()));
                true
            }
            Ok(_) => true,
            Err(refusal) => {
                let response = refusal.into_response();
                assert!(response.status().is_client_error(), "{response:?}");
                false
            }
        }
    });
}
