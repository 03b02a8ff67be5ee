//! The requests of ordinary HTTP clients: conditions, large numbers and aborted uploads.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use latitude_tests::eventually;
use latitude_tests::fixture::RunDir;
use serde_json::json;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::sleep;

use super::single;

#[tokio::test(flavor = "multi_thread")]
async fn if_match_takes_a_star_a_list_and_a_weak_tag() -> Result<()> {
    let dir = RunDir::new("http-etags")?;
    let (node, api) = single(&dir, &[]).await?;
    let (put, get) = ("PUT /kv/default/k?ttl=1h v", "GET /kv/default/k");
    api.expect(412, put, &[("if-match", "*")]).await?;
    api.expect(404, get, &[("if-match", "*")]).await?;
    let mut etag = api.expect(200, put, &[]).await?.header("etag").to_owned();
    for form in ["*", "W/TAG", r#""7.0@n1#0", "other", TAG, TAG"#] {
        let header = form.replace("TAG", &etag);
        let condition = [("if-match", header.as_str())];
        let read = api.expect(200, get, &condition).await?;
        ensure!(!read.header("latitude-expires-at").is_empty(), "{read:?}");
        let key = api.new_key().await?;
        let keyed = [condition[0], ("idempotency-key", &key)];
        api.expect(200, put, &keyed).await?.header("etag").clone_into(&mut etag);
        ensure!(api.expect(200, put, &keyed).await?.header("etag") == etag);
        if form != "*" {
            api.expect(412, get, &condition).await?;
            api.expect(412, put, &condition).await?;
        }
    }
    for line in [get, "HEAD /kv/default/k"] {
        let cached = api.expect(304, line, &[("if-none-match", &etag)]).await?;
        ensure!(cached.header("content-length").is_empty(), "{cached:?}");
    }

    // The version of a local write has another form.
    let key = api.new_key().await?;
    let written = api
        .expect(200, "PUT /kv/default/local?level=causal v", &[("idempotency-key", &key)])
        .await?;
    let keys = node.client().keyspace("default");
    let entry = eventually("the write is folded", async || {
        keys.get("local").await?.value.context("absent")
    })
    .await?;
    let version = entry.version.to_string();
    ensure!(written.json()["version"] == version, "{written:?}");
    api.json(&format!(
        "POST /kv/default/local {}",
        json!({ "put": "w", "if": { "version": version } })
    ))
    .await?;
    node.stop().await?;
    dir.discard();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn large_counters_come_as_text_too_and_receipts_are_optional() -> Result<()> {
    let dir = RunDir::new("http-numbers")?;
    let (node, api) = single(&dir, &[]).await?;
    let safe = api.json(r#"POST /kv/counter/k {"add":9007199254740991}"#).await?;
    ensure!(safe.get("sum_text").is_none(), "{safe}");
    for (line, field) in [
        (r#"POST /kv/counter/k {"add":1}"#, "/sum_text"),
        ("GET /kv/counter/k", "/value_text"),
        ("GET /kv/counter?max=", "/max_text"),
        ("GET /kv/counter?top=1", "/top/0/value_text"),
    ] {
        let body = api.json(line).await?;
        ensure!(body.pointer(field) == Some(&json!("9007199254740992")), "{line}: {body}");
    }
    for receipt in ["none", "short"] {
        let operations = json!({ "operations": [{ "key": "k", "put": "v" }] });
        let body = api.json(&format!("POST /batch?receipt={receipt} {operations}")).await?;
        ensure!(body["results"][0].get("receipt").is_some() == (receipt == "short"), "{body}");
    }
    node.stop().await?;
    dir.discard();
    Ok(())
}

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

fn frame(kind: u8, flags: u8, stream: u8, payload: &[u8]) -> Vec<u8> {
    [&[0, 0, payload.len() as u8, kind, flags, 0, 0, 0, stream], payload].concat()
}

/// The HTTP/2 frames of a PUT, without the end of its body. Its key is the number of its stream.
fn upload(stream: u8, has_length: bool) -> Vec<u8> {
    let path = format!("/v1/kv/default/{stream}?level=causal");
    let headers =
        [(":method", "PUT"), (":scheme", "http"), (":authority", "localhost"), (":path", &path)];
    let mut block = Vec::new();
    for (name, value) in headers.into_iter().chain(has_length.then_some(("content-length", "8"))) {
        block.extend(
            [&[0, name.len() as u8], name.as_bytes(), &[value.len() as u8], value.as_bytes()]
                .concat(),
        );
    }
    [frame(HEADERS, END_HEADERS, stream, &block), frame(DATA, 0, stream, b"part")].concat()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_aborted_upload_stores_nothing() -> Result<()> {
    let dir = RunDir::new("http-uploads")?;
    let (node, api) = single(&dir, &[]).await?;
    api.json("DELETE /kv/default/k?level=causal").await?;
    let mut socket = TcpStream::connect(node.address()).await?;
    socket.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await?;
    socket.write_all(&frame(SETTINGS, 0, 0, &[])).await?;
    for stream in (1..20).step_by(2) {
        socket.write_all(&upload(stream, stream > 10)).await?;
        // The reset then finds the node in the middle of the body. Any other timing must pass too.
        sleep(Duration::from_millis(20)).await;
        let no_error = [0; 4];
        socket.write_all(&frame(RST_STREAM, 0, stream, &no_error)).await?;
    }
    socket.write_all(&[upload(21, false), frame(DATA, END_STREAM, 21, b"rest")].concat()).await?;
    eventually("the complete upload is stored", async || api.json("GET /kv/default/21").await)
        .await?;
    let page = api.json("GET /kv/default?level=causal").await?;
    ensure!(page["rows"][0]["value"] == "partrest" && page["rows"][1].is_null(), "{page}");
    drop(socket);
    node.stop().await?;
    dir.discard();
    Ok(())
}
