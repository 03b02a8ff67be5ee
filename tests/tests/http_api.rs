//! The HTTP API of real nodes. The commands of `docs/guide/http.md` run too, in `guide.rs`.

mod clients;
mod full;
mod histories;
mod large_sets;
mod long_ids;
mod memory;
mod nginx;
mod numbers;
mod refusals;
mod removes;
mod retries;

use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use latitude_client::Position;
use latitude_client::wire::{CreateKeyspaceRequest, ValueType};
use latitude_testbed::EU;
use latitude_tests::Fixture;
use latitude_tests::fixture::{RunDir, TIMEOUT};
use latitude_tests::single::Single;
use reqwest::header::HeaderMap;
use reqwest::{Certificate, Client, RequestBuilder};
use serde_json::{Value, json};

/// A client of one node.
pub(crate) struct Api {
    client: Client,
    root: String,
}

#[derive(Debug)]
pub(crate) struct Reply {
    pub(crate) status: u16,
    headers: HeaderMap,
    body: Bytes,
}

impl Api {
    pub(crate) fn new(fixture: &Fixture, node: usize, ca: Option<Certificate>) -> Result<Self> {
        let scheme = if ca.is_some() { "https" } else { "http" };
        let client = Client::builder().no_proxy().tls_certs_only(ca).timeout(TIMEOUT).build()?;
        Ok(Self {
            client,
            root: format!("{scheme}://{}/v1", fixture.cluster().node(node).address()),
        })
    }

    fn at(address: SocketAddr) -> Result<Self> {
        let client = Client::builder().no_proxy().tls_certs_only(None).timeout(TIMEOUT).build()?;
        Ok(Self { client, root: format!("http://{address}/v1") })
    }

    /// Builds a request from `METHOD PATH [BODY]`.
    fn request(&self, line: &str, headers: &[(&str, &str)]) -> Result<RequestBuilder> {
        let (method, rest) = line.split_once(' ').context("no path")?;
        let (path, body) = rest.split_once(' ').unwrap_or((rest, ""));
        let request = self.client.request(method.parse()?, format!("{}{path}", self.root));
        let request = request.header("content-type", "application/json").body(body.to_owned());
        Ok(headers.iter().fold(request, |request, (name, value)| request.header(*name, *value)))
    }

    pub(crate) async fn send(&self, line: &str, headers: &[(&str, &str)]) -> Result<Reply> {
        let response = self.request(line, headers)?.send().await?;
        let (status, headers) = (response.status().as_u16(), response.headers().clone());
        Ok(Reply { status, headers, body: response.bytes().await? })
    }

    pub(crate) async fn expect(
        &self,
        status: u16,
        line: &str,
        headers: &[(&str, &str)],
    ) -> Result<Reply> {
        let reply = self.send(line, headers).await?;
        ensure!(reply.status == status, "{line:.200} {headers:?}: {reply:?} is not {status}");
        Ok(reply)
    }

    async fn json(&self, line: &str) -> Result<Value> {
        Ok(self.expect(200, line, &[]).await?.json())
    }

    async fn new_key(&self) -> Result<String> {
        Ok(self.json("POST /ids").await?["id"].as_str().context("no id")?.to_owned())
    }

    /// Returns the status of each operation.
    async fn batch(&self, level: &str, operations: &[Value], key: &str) -> Result<Vec<u64>> {
        let line = format!(
            "POST /batch?level={level}&timeout=60s {}",
            json!({ "operations": operations })
        );
        let body = self.expect(200, &line, &[("idempotency-key", key)]).await?.json();
        let results = body["results"].as_array().context("no results")?;
        Ok(results.iter().filter_map(|result| result["status"].as_u64()).collect())
    }

    /// Reads a watch up to a message that contains `until`. Returns all text, and the last id.
    async fn watch(&self, line: &str, last_id: &str, until: &str) -> Result<(String, String)> {
        let mut response = self.request(line, &[("last-event-id", last_id)])?.send().await?;
        let mut text = String::new();
        while !(text.contains(until) && text.ends_with("\n\n")) {
            let chunk = response.chunk().await.ok().flatten();
            text +=
                str::from_utf8(&chunk.with_context(|| format!("{line}: no {until} in {text}"))?)?;
        }
        let id = text.lines().rev().find_map(|line| line.strip_prefix("id: ")).map(str::to_owned);
        Ok((text, id.context("no message has an id")?))
    }
}

impl Reply {
    pub(crate) fn header(&self, name: &str) -> &str {
        self.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
    }

    pub(crate) fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_default()
    }
}

/// Starts a cluster of one node, with the keyspaces `counter` and `set`.
async fn single(dir: &RunDir, flags: &[&str]) -> Result<(Single, Api)> {
    let node = Single::start(&dir.path().join("store"), Single::free_address()?, flags)?;
    node.serves().await?;
    for (name, value_type) in [("counter", ValueType::Counter), ("set", ValueType::Set)] {
        let request = CreateKeyspaceRequest {
            name: name.into(),
            r#type: value_type as i32,
            ..Default::default()
        };
        node.client().admin().create_keyspace(request).await?;
    }
    let api = Api::at(node.address())?;
    Ok((node, api))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_serves_every_route() -> Result<()> {
    let fixture = Fixture::start("http", |builder| {
        builder.without_wan().flags(["--round-trip-max", "20ms", "--http-host", "db.test"])
    })
    .await?;
    for (name, value_type) in [
        ("counter", ValueType::Counter),
        ("set", ValueType::Set),
        ("map", ValueType::Map),
        ("flag", ValueType::Flag),
        ("siblings", ValueType::Siblings),
    ] {
        fixture.keyspace_of(name, 1, value_type).await?;
    }
    let (api, other) = (Api::new(&fixture, 0, None)?, Api::new(&fixture, 1, None)?);
    api.expect(200, "PUT /kv/default/k v", &[("host", "db.test")]).await?;
    api.expect(421, "PUT /kv/default/k v", &[("host", "other.test")]).await?;
    api.expect(403, "PUT /kv/default/k v", &[("x-forwarded-for", "192.0.2.1")]).await?;
    api.expect(413, &format!("PUT /kv/default/k {}", "v".repeat(2 << 20)), &[]).await?;
    Box::pin(keys_round_trip(&fixture, &api)).await?;
    Box::pin(every_level_is_served(&api)).await?;
    Box::pin(conditions_and_retries(&api, &other)).await?;
    Box::pin(a_watch_resumes(&api, &other)).await?;
    Box::pin(the_examples_succeed(&api)).await?;
    fixture.passed();
    Ok(())
}

async fn keys_round_trip(fixture: &Fixture, api: &Api) -> Result<()> {
    fixture.keyspace("keys", 2).await?;
    let sdk = fixture.client(EU).keyspace("keys");
    let keys: [(&str, &[u8]); 5] = [
        ("/%252F+%20", b"%2F+ "),
        ("?key_base64=Li4", b".."),
        ("//a//b./", b"/a//b./"),
        ("/a%2F..%2Fb", b"a/../b"),
        ("/%FF%00", b"\xff\0"),
    ];
    for (path, key) in keys {
        api.json(&format!("PUT /kv/keys{path} v")).await?;
        ensure!(sdk.get(key).await?.value.is_some(), "{path}");
    }
    for reverse in [false, true] {
        let (mut scanned, mut next) = (Vec::new(), Some(String::new()));
        while let Some(page) = next {
            let page =
                api.json(&format!("GET /kv/keys?limit=2&reverse={reverse}&next={page}")).await?;
            for row in page["rows"].as_array().context("no rows")? {
                let binary = BASE64.decode(row["key_base64"].as_str().unwrap_or_default())?;
                scanned.push(row["key"].as_str().map_or(binary, Vec::from));
            }
            next = page["next"].as_str().map(str::to_owned);
        }
        if reverse {
            scanned.reverse();
        }
        ensure!(scanned == keys.map(|(_, key)| key.to_vec()), "{scanned:?}");
    }
    Ok(())
}

async fn every_level_is_served(api: &Api) -> Result<()> {
    let mut session =
        api.send("GET /kv/default/k", &[]).await?.header("latitude-session").to_owned();
    for level in ["strict", "sequential", "causal", "eventual"] {
        let path = format!("/kv/default/level?level={level}");
        for line in [format!("PUT {path} v"), format!("GET {path}")] {
            let reply = api.expect(200, &line, &[("latitude-session", &session)]).await?;
            reply.header("latitude-session").clone_into(&mut session);
            let receipt: Value = serde_json::from_str(reply.header("latitude-receipt"))?;
            ensure!(receipt["level_given"] == level, "{line}: {reply:?}");
        }
    }
    Ok(())
}

async fn conditions_and_retries(api: &Api, other: &Api) -> Result<()> {
    let created = api.expect(200, "PUT /kv/default/c 1", &[("if-none-match", "*")]).await?;
    let tag = created.header("etag");
    api.expect(412, "PUT /kv/default/c 2", &[("if-none-match", "*")]).await?;
    api.expect(304, "GET /kv/default/c", &[("if-none-match", tag)]).await?;
    api.expect(200, "PUT /kv/default/c 2", &[("if-match", tag)]).await?;
    api.expect(412, "DELETE /kv/default/c", &[("if-match", tag)]).await?;
    ensure!(api.expect(200, "PUT /kv/siblings/c 1", &[]).await?.header("etag").is_empty());

    let id = api.json("POST /ids").await?;
    let key = [("idempotency-key", id["id"].as_str().context("no id")?)];
    let add = json!({ "keyspace": "counter", "key": "c", "add": 1 });
    let batch = format!("POST /batch {}", json!({ "operations": [add, add] }));
    api.expect(200, &batch, &key).await?;
    other.expect(200, &batch, &key).await?;
    api.expect(422, r#"POST /kv/counter/c {"add":5}"#, &key).await?;
    let old_key = [("idempotency-key", "1710000000-0123456789abcdef")];
    let expired = api.expect(504, r#"POST /kv/counter/c {"add":5}"#, &old_key).await?;
    ensure!(expired.json()["reason"] == "ID_EXPIRED", "{expired:?}");
    let refused = api.expect(412, r#"POST /kv/counter/c {"add":-3,"least":0}"#, &[]).await?;
    ensure!(refused.json()["sum"] == 2, "{refused:?}");

    let lock = api.json(r#"POST /kv/locks/c {"lock":"a","ttl":"1h"}"#).await?;
    let taken = other.expect(412, r#"POST /kv/locks/c {"lock":"b","ttl":"1h"}"#, &[]).await?;
    ensure!(taken.json()["fence"].is_null(), "{taken:?}");
    api.json(&format!("POST /kv/locks/c?ttl=1h {}", json!({ "renew": lock["fence"] }))).await?;
    api.json(&format!("POST /kv/locks/c {}", json!({ "unlock": lock["fence"] }))).await.map(drop)
}

async fn a_watch_resumes(api: &Api, other: &Api) -> Result<()> {
    let path = "/watch/default?prefix=w/&initial=true";
    api.json("PUT /kv/default/w/1 first").await?;
    let (_, id) = api.watch(&format!("GET {path}"), "", "first").await?;
    id.parse::<Position>()?;
    api.json("PUT /kv/default/w/2 second").await?;
    let (text, id) = other.watch(&format!("GET {path}"), &id, "second").await?;
    ensure!(!text.contains("first"), "{text}");
    api.json("DELETE /kv/default/w/1").await?;
    let posted = format!("POST {path} {}", json!({ "position": id }));
    let (text, _) = api.watch(&posted, "", "delete").await?;
    ensure!(!text.contains("second"), "{text}");
    Ok(())
}

async fn the_examples_succeed(api: &Api) -> Result<()> {
    let file = api.json("GET /openapi.json").await?;
    for (path, item) in file["paths"].as_object().context("no paths")? {
        for method in ["put", "get", "post", "delete"] {
            let Some(operation) = item.get(method) else { continue };
            let content = operation["requestBody"]["content"].as_object();
            let examples = content.and_then(|types| types.values().next()?["examples"].as_object());
            let no_body = json!({ "value": "" });
            for example in examples.map_or(vec![&no_body], |named| named.values().collect()) {
                let keyspace = example["x-keyspace"].as_str().unwrap_or("default");
                let path =
                    path["/v1".len()..].replace("{keyspace}", keyspace).replace("{key}", "e");
                let body = &example["value"];
                let body = body.as_str().map_or_else(|| body.to_string(), str::to_owned);
                let line = format!("{} {path} {body}", method.to_uppercase());
                let response = api.request(&line, &[])?.send().await?;
                let is_success = response.status().is_success();
                ensure!(is_success, "{line}: {}", response.text().await?);
            }
        }
    }
    for (keyspace, value) in [
        ("set", json!(["milk", { "base64": "/w==" }])),
        ("map", json!([{ "field": "city", "value": "Lima" }])),
        ("flag", json!(true)),
    ] {
        let entry = api.json(&format!("GET /kv/{keyspace}/e")).await?;
        ensure!(entry["value"] == value, "{entry}");
    }
    Ok(())
}
