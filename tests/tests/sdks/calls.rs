//! Every operation of every SDK, on real nodes with `--adversary`.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use latitude_client::{Expected, Level};
use latitude_testbed::EU;
use latitude_tests::Fixture;
use latitude_tests::cli::Cli;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{Adapter, Sdk, install_all, url};

#[tokio::test(flavor = "multi_thread")]
async fn every_operation_works() -> Result<()> {
    latitude_tests::needs!(SDKS);
    install_all().await?;
    let fixture = Fixture::start("sdk-calls", |builder| {
        builder.without_wan().flags(["--round-trip-max", "20ms", "--adversary"])
    })
    .await?;
    let check = async |sdk: &Sdk| check(*sdk, &fixture).await.with_context(|| format!("{sdk:?}"));
    try_join_all(Sdk::ALL.iter().map(check)).await?;
    fixture.passed();
    Ok(())
}

async fn check(sdk: Sdk, fixture: &Fixture) -> Result<()> {
    let addresses = fixture.cluster().client_addresses(EU);
    let types = ["counter", "set", "map", "flag", "siblings"].map(|of| (of, ["--type", of]));
    let others = [
        ("groups", ["--group", "/"]),
        ("split", ["--type", "register"]),
        ("plain", ["--type", "register"]),
    ];
    for (name, flags) in types.into_iter().chain(others) {
        let line = format!("admin keyspace create {} {}", sdk.own(name), flags.join(" "));
        Cli::new(&addresses[..1], fixture.dir()).ok(&line).await?;
    }
    let split =
        async || Ok(fixture.client(EU).admin().split_range(&sdk.own("split"), "a3").await?);
    latitude_tests::eventually("the range splits", split).await?;
    let adapter =
        sdk.connect(&format!("{}/{}?region={EU}", url(&addresses), sdk.own("plain"))).await?;
    let calls = async {
        for step in script().as_array().into_iter().flatten() {
            let mut call = step[0].clone();
            if let Some(name) = step[0]["keyspace"].as_str() {
                call["keyspace"] = json!(sdk.own(name));
            }
            adapter.expect(call, step[1].clone()).await?;
        }
        siblings_are_replaced(&adapter, &sdk.own("siblings")).await?;
        let appended = try_join_all(
            (0..4).map(|_| adapter.call(json!({"op": "update", "args": ["contended", "x"]}))),
        );
        ensure!(appended.await?.contains(&json!("xxxx")), "an update was lost");
        tokens_and_positions_travel(&adapter, fixture, &sdk.own("plain")).await
    };
    let job = sdk.own("job");
    tokio::try_join!(calls, locks_are_renewed_and_lost(&adapter, fixture, &job))?;
    if sdk.forks() {
        let keyspace = sdk.own("counter");
        // gRPC can hang in a child, but not in every one.
        for _ in 0..30 {
            adapter
                .expect(json!({"op": "fork", "args": ["forks", 1], "keyspace": keyspace}), json!(0))
                .await?;
        }
        adapter
            .expect(
                json!({"op": "add", "args": ["forks", 1], "keyspace": keyspace}),
                json!({"sum": 31}),
            )
            .await?;
    }
    Ok(())
}

async fn siblings_are_replaced(adapter: &Adapter, keyspace: &str) -> Result<()> {
    let get = json!({"op": "get", "args": ["k"], "keyspace": keyspace});
    let context = adapter.call(get.clone()).await?["context"].take();
    adapter
        .expect(
            json!({"op": "put", "args": ["k", "b"], "keyspace": keyspace, "context": context}),
            json!({}),
        )
        .await?;
    adapter.expect(get, json!({"siblings": ["b"]})).await.map(drop)
}

/// Calls, each with the fields that its result must have.
fn script() -> Value {
    serde_json::from_str(include_str!("calls.json")).expect("the script is JSON")
}

async fn tokens_and_positions_travel(
    adapter: &Adapter,
    fixture: &Fixture,
    keyspace: &str,
) -> Result<()> {
    let keys = fixture.client(EU).keyspace(keyspace).with_level(Level::Causal);
    let session = latitude_client::Session::new();
    // `--adversary` drops some replies.
    let own = keys.clone().with_session(session.clone());
    latitude_tests::eventually("the put succeeds", async || Ok(own.put("cookie", "rust").await?))
        .await?;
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
    latitude_tests::eventually("the put succeeds", async || Ok(keys.put("w/later", "3").await?))
        .await?;
    let position =
        position.as_str().context("a position is text")?.parse::<latitude_client::Position>()?;
    let events = keys.watch("w/").from(position.clone()).await?.barrier().await?;
    ensure!(format!("{events:?}").contains("w/later"), "{events:?}");
    let watch =
        json!({"op": "watch", "name": "v", "args": ["w/"], "position": position.to_string()});
    adapter.expect(watch, json!(null)).await?;
    // A position from before the first event must not skip the initial content.
    adapter
        .expect(json!({"op": "watch", "name": "i", "args": ["w/"], "initial": true}), json!(null))
        .await?;
    let early = adapter.call(json!({"op": "position", "name": "i"})).await?;
    adapter
        .expect(json!({"op": "watch", "name": "j", "args": ["w/"], "position": early}), json!(null))
        .await?;
    adapter
        .expect(json!({"op": "next", "name": "j", "timeout": 30}), json!({"key": "w/later"}))
        .await?;
    // A position may lie shortly before the last event.
    while adapter.expect(json!({"op": "next", "name": "v"}), json!({})).await?["key"] != "w/later" {
    }
    Ok(())
}

async fn locks_are_renewed_and_lost(adapter: &Adapter, fixture: &Fixture, job: &str) -> Result<()> {
    let held = json!({"op": "held", "name": "a"});
    let first = adapter.call(json!({"op": "lock", "name": "a", "args": [job], "ttl": 8})).await?;
    // Longer than the TTL.
    sleep(Duration::from_secs(9)).await;
    adapter.expect(held.clone(), json!(true)).await?;
    adapter.expect(json!({"op": "try_lock", "name": "b", "args": [job]}), json!(null)).await?;
    let impatient = json!({"op": "lock", "name": "b", "args": [job], "wait": 0.2});
    adapter.expect(impatient, json!({"error": "DEADLINE_EXCEEDED"})).await?;
    let second = adapter.call(json!({"op": "lock", "name": "b", "args": [job]}));
    // Only the first holder's lock may be removed, also if `--adversary` drops a reply.
    let locks = fixture.client(EU).locks();
    let version = locks.get(job).await?.value.context("the lock is held")?.version;
    let remove = async || Ok(locks.compare_and_set(job, Expected::Version(version), None).await?);
    latitude_tests::eventually("the lock is removed", remove).await?;
    ensure!(first.is_u64() && second.await?.as_u64() > first.as_u64());
    let is_lost = async || adapter.expect(held.clone(), json!(false)).await;
    latitude_tests::eventually("the first holder notices", is_lost).await?;
    adapter.expect(json!({"op": "release", "name": "b"}), json!(null)).await?;
    ensure!(adapter.call(json!({"op": "try_lock", "name": "c", "args": [job]})).await?.is_u64());
    Ok(())
}
