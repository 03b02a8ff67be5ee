//! A full keyspace judges each write of a batch by its effect, and repeats the results of an applied batch.

use anyhow::{Result, ensure};
use latitude_client::wire::AlterKeyspaceRequest;
use latitude_tests::eventually;
use latitude_tests::fixture::RunDir;
use serde_json::json;

use super::single;

#[tokio::test(flavor = "multi_thread")]
async fn a_full_keyspace_rejects_only_the_writes_of_a_batch_that_add_data() -> Result<()> {
    let dir = RunDir::new("http-full")?;
    let (node, api) = single(&dir, &[]).await?;
    let add = |key| json!({"keyspace": "counter", "key": key, "add": 1});
    let put = |key, value| json!({"key": key, "put": value});
    let (first, first_key) = ([add("a"), put("a", "1234"), put("gone", "1")], api.new_key().await?);
    ensure!(api.batch("strict", &first, &first_key).await? == [200; 3]);
    api.json("DELETE /kv/default/gone").await?;
    let admin = node.client().admin();
    for name in ["default", "counter"] {
        let (name, max_size_bytes) = (name.into(), Some(1));
        admin
            .alter_keyspace(AlterKeyspaceRequest { name, max_size_bytes, ..Default::default() })
            .await?;
    }
    eventually("both keyspaces are full", async || {
        let keyspaces = admin.keyspaces().await?;
        ensure!(keyspaces.iter().filter(|keyspace| keyspace.size_bytes > Some(1)).count() == 2);
        Ok(())
    })
    .await?;

    ensure!(api.batch("strict", &first, &first_key).await? == [200; 3]);
    api.expect(404, "GET /kv/default/gone", &[]).await?;
    let mixed = [add("a"), add("new"), put("a", "abcd"), put("a", "abcde"), put("new", "")];
    for level in ["strict", "sequential", "causal", "eventual"] {
        let key = api.new_key().await?;
        for _ in 0..2 {
            let statuses = api.batch(level, &mixed, &key).await?;
            ensure!(statuses == [200, 413, 200, 413, 413], "{level}: {statuses:?}");
        }
    }
    let refused = api.expect(413, "PUT /kv/default/new 1", &[]).await?.json();
    ensure!(refused["keyspace_full"] == true, "{refused}");
    let large = format!("PUT /kv/default/new {}", "x".repeat((1 << 20) + 1));
    let refused = api.expect(413, &large, &[]).await?.json();
    ensure!(refused.get("keyspace_full").is_none(), "{refused}");
    let sum = api.json(r#"POST /kv/counter/a?level=strict {"add": 0}"#).await?;
    ensure!(sum["sum"] == 5, "{sum}");
    node.stop().await?;
    dir.discard();
    Ok(())
}
