//! A number beyond the range of its type gives an error that names its key.

use anyhow::{Result, ensure};
use latitude_tests::fixture::RunDir;

use super::single;

#[tokio::test(flavor = "multi_thread")]
async fn an_add_or_an_aggregate_that_overflows_fails_and_names_its_key() -> Result<()> {
    let dir = RunDir::new("http-numbers")?;
    let (node, api) = single(&dir, &[]).await?;
    api.json(&format!(r#"POST /kv/counter/full {{"add": {}}}"#, i64::MAX)).await?;
    for row in ["sum1 1e308", "sum2 1e308", "sum3 -1e308", "max1 1", "max2 1e999"] {
        api.json(&format!("PUT /kv/default/{row}")).await?;
    }
    let commit = r#"POST /commit {"writes": [{"keyspace": "counter", "key": "full", "add": 1}]}"#;
    for (line, key) in [
        (r#"POST /kv/counter/full {"add": 1}"#, "full"),
        (r#"POST /kv/counter/full?level=causal {"add": 1}"#, "full"),
        (commit, "full"),
        ("GET /kv/default?prefix=sum&sum=", "sum2"),
        ("GET /kv/default?prefix=max&max=", "max2"),
    ] {
        let error = api.expect(400, line, &[]).await?.json();
        let names_key = error["message"].as_str().is_some_and(|message| message.contains(key));
        ensure!(error["reason"] == "OVERFLOW" && names_key, "{line}: {error}");
    }
    ensure!(api.json("GET /kv/counter/full").await?["value"] == i64::MAX);
    node.stop().await?;
    dir.discard();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn adds_and_puts_can_keep_the_expiry_of_a_register() -> Result<()> {
    let dir = RunDir::new("http-registers")?;
    let (node, api) = single(&dir, &[]).await?;
    for line in [
        "PUT /kv/default/k?ttl=1h 1",
        "PUT /kv/default/k?keep_expiry=true 2",
        r#"POST /kv/default/k {"put": "3", "if": {"value": "2"}, "keep_expiry": true}"#,
        r#"POST /commit {"writes": [{"key": "k", "put": "40", "keep_expiry": true}]}"#,
        r#"POST /commit {"writes": [{"key": "k", "add": 1, "most": 41}]}"#,
    ] {
        api.json(line).await?;
    }
    ensure!(api.json(r#"POST /kv/default/k {"add": 1}"#).await?["sum"] == 42);
    let entry = api.json(r#"POST /kv/default/k {"get": true}"#).await?;
    ensure!(entry["value"] == "42" && entry["ttl_ms"].is_u64(), "{entry}");
    api.expect(400, "DELETE /kv/default/k?keep_expiry=true", &[]).await?;
    node.stop().await?;
    dir.discard();
    Ok(())
}
