//! Every operation of every SDK, on real nodes with `--adversary`.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use latitude_client::Level;
use latitude_testbed::EU;
use latitude_tests::Fixture;
use latitude_tests::fixture::binary;
use serde_json::{Value, json};
use tokio::process::Command;
use tokio::time::sleep;

use super::{Adapter, Sdk, url};

#[tokio::test(flavor = "multi_thread")]
async fn every_operation_works() -> Result<()> {
    for sdk in Sdk::ALL {
        let fixture = Fixture::start("sdk-calls", |builder| {
            builder.without_wan().flags(["--round-trip-max", "20ms", "--adversary"])
        })
        .await?;
        let addresses = fixture.cluster().client_addresses(EU);
        let types =
            ["counter", "set", "map", "flag", "siblings"].map(|of| format!("{of} --type {of}"));
        for keyspace in types.iter().map(String::as_str).chain(["groups --group /", "split"]) {
            let line = format!("admin keyspace create {keyspace} --to {}", addresses[0]);
            let output = Command::new(binary()?).args(line.split(' ')).output().await?;
            ensure!(output.status.success(), "{output:?}");
        }
        let split = async || Ok(fixture.client(EU).admin().split_range("split", "a3").await?);
        latitude_tests::eventually("the range splits", split).await?;
        let adapter = sdk.connect(&format!("{}?region={EU}", url(&addresses))).await?;
        let all = async {
            for step in script().as_array().into_iter().flatten() {
                adapter.expect(step[0].clone(), step[1].clone()).await?;
            }
            // gRPC can hang in a child, but not in every one.
            for _ in 0..30 {
                let fork = json!({"op": "fork", "args": ["forks", 1], "keyspace": "counter"});
                adapter.expect(fork, json!(0)).await?;
            }
            let sum = json!({"op": "get", "args": ["forks"], "keyspace": "counter"});
            adapter.expect(sum, json!({"counter": 30})).await?;
            tokens_and_positions_travel(&adapter, &fixture).await?;
            locks_are_renewed_and_lost(&adapter, &fixture).await
        };
        all.await.with_context(|| format!("{sdk:?}"))?;
        fixture.passed();
    }
    Ok(())
}

/// Calls, each with the fields that its result must have.
fn script() -> Value {
    serde_json::from_str(include_str!("calls.json")).expect("the script is JSON")
}

async fn tokens_and_positions_travel(adapter: &Adapter, fixture: &Fixture) -> Result<()> {
    let keys = fixture.client(EU).keyspace("default").with_level(Level::Causal);
    let session = latitude_client::Session::new();
    keys.clone().with_session(session.clone()).put("cookie", "rust").await?;
    let call = json!({"op": "session", "session": "s", "args": [session.token()]});
    adapter.expect(call, json!(null)).await?;
    let get = json!({"op": "get", "session": "s", "args": ["cookie"], "level": "causal"});
    adapter.expect(get, json!({"value": "rust"})).await?;
    let put = json!({"op": "put", "session": "s", "args": ["cookie", "other"], "level": "causal"});
    adapter.expect(put, json!({})).await?;
    let token = adapter.call(json!({"op": "token", "session": "s"})).await?;
    let session = token.as_str().context("a token is text")?.parse::<latitude_client::Session>()?;
    let found = keys.clone().with_session(session).get("cookie").await?;
    ensure!(found.value.is_some_and(|value| value.bytes == "other"));

    adapter.expect(json!({"op": "session", "session": "t"}), json!(null)).await?;
    adapter.expect(json!({"op": "join", "session": "t", "args": [token]}), json!(null)).await?;
    let get = json!({"op": "get", "session": "t", "args": ["cookie"], "level": "strict"});
    adapter.expect(get, json!({"value": "other"})).await?;

    let position = adapter.call(json!({"op": "position", "name": "w"})).await?;
    let keys = keys.with_level(Level::Strict);
    keys.put("w/later", "3").await?;
    let position =
        position.as_str().context("a position is text")?.parse::<latitude_client::Position>()?;
    let events = keys.watch("w/").from(position.clone()).await?.barrier().await?;
    ensure!(format!("{events:?}").contains("w/later"), "{events:?}");
    let watch =
        json!({"op": "watch", "name": "v", "args": ["w/"], "position": position.to_string()});
    adapter.expect(watch, json!(null)).await?;
    // A position may lie shortly before the last event.
    while adapter.expect(json!({"op": "next", "name": "v"}), json!({})).await?["key"] != "w/later" {
    }
    Ok(())
}

async fn locks_are_renewed_and_lost(adapter: &Adapter, fixture: &Fixture) -> Result<()> {
    let held = json!({"op": "held", "name": "a"});
    let first = adapter.call(json!({"op": "lock", "name": "a", "args": ["job"], "ttl": 8})).await?;
    // Longer than the TTL.
    sleep(Duration::from_secs(9)).await;
    adapter.expect(held.clone(), json!(true)).await?;
    adapter.expect(json!({"op": "try_lock", "name": "b", "args": ["job"]}), json!(null)).await?;
    let impatient = json!({"op": "lock", "name": "b", "args": ["job"], "wait": 0.2});
    adapter.expect(impatient, json!({"error": "DEADLINE_EXCEEDED"})).await?;
    let second = adapter.call(json!({"op": "lock", "name": "b", "args": ["job"]}));
    fixture.client(EU).keyspace("locks").with_level(Level::Strict).delete("job").await?;
    ensure!(first.is_u64() && second.await?.as_u64() > first.as_u64());
    let is_lost = async || adapter.expect(held.clone(), json!(false)).await;
    latitude_tests::eventually("the first holder notices", is_lost).await?;
    adapter.expect(json!({"op": "release", "name": "b"}), json!(null)).await?;
    ensure!(adapter.call(json!({"op": "try_lock", "name": "c", "args": ["job"]})).await?.is_u64());
    Ok(())
}
