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
