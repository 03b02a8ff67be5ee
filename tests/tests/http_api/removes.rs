//! A causal remove with an `Idempotency-Key` takes the adds before it, and its retries take no later one.

use anyhow::{Result, ensure};
use futures::future::try_join_all;
use latitude_client::wire::ValueType;
use latitude_tests::fixture::RunDir;
use latitude_tests::{Fixture, eventually};
use serde_json::{Value, json};

use super::{Api, Reply, single};

fn receipt(reply: &Reply) -> Result<Value> {
    Ok(serde_json::from_str(reply.header("latitude-receipt"))?)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_that_was_fetched_earlier_removes_another_workers_add_once() -> Result<()> {
    let fixture = Fixture::start("http-removes", |builder| builder.without_wan()).await?;
    fixture.keyspace_of("jobs", 1, ValueType::Set).await?;
    let (remover, adder) = (Api::new(&fixture, 0, None)?, Api::new(&fixture, 1, None)?);
    for level in ["causal", "eventual"] {
        let path = format!("/kv/jobs/{level}?level={level}");
        let get = format!("GET {path}");
        let add = async || {
            adder.json(&format!(r#"POST {path} {{"insert":["job"]}}"#)).await?;
            eventually("the add arrives", async || remover.json(&get).await).await
        };
        let key = remover.new_key().await?;
        let (remove, headers) =
            (format!(r#"POST {path} {{"remove":["job"]}}"#), [("idempotency-key", key.as_str())]);

        add().await?;
        let removed = remover.expect(200, &remove, &headers).await?;
        ensure!(receipt(&removed)?["superseded"] != true, "{removed:?}");
        remover.expect(404, &get, &[]).await?;

        add().await?;
        let repeated = remover.expect(200, &remove, &headers).await?;
        ensure!(receipt(&repeated)?["superseded"] == true, "{repeated:?}");
        remover.expect(200, &get, &[]).await?;
    }
    fixture.passed();
    Ok(())
}

/// A retry reads the set between its two searches for the first copy. With a large set, a fold often falls in between.
#[tokio::test(flavor = "multi_thread")]
async fn retries_that_race_with_the_fold_of_a_remove_keep_a_later_add() -> Result<()> {
    let dir = RunDir::new("http-remove-race")?;
    let (node, api) = single(&dir, &[]).await?;
    let shop = async |cart: usize| {
        let line = |body: Value| format!("POST /kv/set/{cart}?level=causal {body}");
        for first in (0..4000).step_by(1000) {
            let others: Vec<_> = (first..first + 1000).map(|n: u32| n.to_string()).collect();
            api.json(&line(json!({ "insert": others }))).await?;
        }
        let [add, remove, part] =
            ["insert", "remove", "part"].map(|name| line(json!({ name: ["milk"] })));
        for round in 0..8 {
            let key = api.new_key().await?;
            let headers = [("idempotency-key", key.as_str())];
            api.expect(200, &remove, &headers).await?;
            api.json(&add).await?;
            for _ in 0..5 {
                api.expect(200, &remove, &headers).await?;
            }
            let found = api.json(&part).await?;
            ensure!(found.to_string().contains("milk"), "round {round} has lost its add: {found}");
        }
        Ok(())
    };
    try_join_all((0..8).map(shop)).await?;
    node.stop().await?;
    dir.discard();
    Ok(())
}
