//! A set that is too large to be decoded, or encoded as JSON, on the runtime's threads.

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use latitude_client::{Edit, Level, Stages};
use latitude_tests::fixture::{RunDir, TIMEOUT};
use latitude_tests::single::Single;
use serde_json::{Value, json};

use super::single;

const ELEMENTS: usize = 3_000;
const ADDS: usize = 50;

#[tokio::test(flavor = "multi_thread")]
async fn a_large_set_is_read_in_turns_and_is_whole_on_every_path() -> Result<()> {
    let dir = RunDir::new("large-sets")?;
    let (node, api) = single(&dir, &[]).await?;
    let sets = node.client().keyspace("set").with_timeout(TIMEOUT);
    sets.set_add("small", "element").await?;
    for first in (0..ELEMENTS).step_by(1_000) {
        let elements = (first..first + 1_000).map(|index| format!("{index:032}"));
        sets.edit("large", elements.fold(Edit::new(), |edit, name| edit.set_add(name))).await?;
    }
    for (key, waits) in [("small", false), ("large", true)] {
        let stages = Stages::default();
        sets.clone().with_stages(&stages).size(key).await?;
        let has_waited = stages.take().iter().any(|(stage, _)| *stage == "disk");
        ensure!(has_waited == waits, "{key}");
    }

    let levels = [Level::Strict, Level::Causal].map(|level| sets.clone().with_level(level));
    try_join_all((0..ADDS).map(|index| levels[index % 2].set_add("large", index.to_string())))
        .await?;
    for keyspace in &levels {
        ensure!(keyspace.members("large").await?.value.len() == ELEMENTS + ADDS);
    }
    let is_whole = |entry: &Value| entry["value"].as_array().map(Vec::len) == Some(ELEMENTS + ADDS);
    ensure!(is_whole(&api.json("GET /kv/set/large?level=causal").await?));
    // The second half of this batch is a chunk of its own.
    let reads = vec![json!({ "keyspace": "set", "key": "large", "get": true }); 20];
    let batch = api.json(&format!("POST /batch {}", json!({ "operations": reads }))).await?;
    let results = batch["results"].as_array().context("no results")?;
    ensure!(results.len() == reads.len() && results.iter().all(is_whole));
    let many = api.json(r#"POST /get-many {"keyspace": "set", "keys": ["large"]}"#).await?;
    ensure!(is_whole(&many["results"][0]));
    ensure!(is_whole(&api.json("GET /kv/set").await?["rows"][0]));
    watch_resumes(&node, &api).await?;
    node.stop().await?;
    dir.discard();
    Ok(())
}

/// The id of a large message is a valid position.
async fn watch_resumes(node: &Single, api: &super::Api) -> Result<()> {
    let line = "GET /watch/set?initial=true";
    let (text, id) = api.watch(line, "", r#""caught_up":true"#).await?;
    ensure!(text.contains(&format!("{:032}", ELEMENTS - 1)));
    node.client().keyspace("set").set_add("small", "later").await?;
    let (text, _) = api.watch(line, &id, "later").await?;
    ensure!(!text.contains("large"), "the watch repeats the large set");
    Ok(())
}
