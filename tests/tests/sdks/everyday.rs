//! Keyspaces, options, small operations and elections in every SDK, on one node.

use anyhow::{Context, Result, ensure};
use futures::future::join_all;
use latitude_tests::fixture::{RunDir, turn};
use latitude_tests::single::Single;
use serde_json::{Value, json};

use super::{Adapter, Sdk, all_passed, install_all, url};

#[tokio::test(flavor = "multi_thread")]
async fn everyday_calls_work() -> Result<()> {
    latitude_tests::needs!(SDKS);
    install_all().await?;
    let (_turn, dir) = (turn().await, RunDir::new("sdk-everyday")?);
    let node = Single::start(&dir.path().join("store"), Single::free_address()?, &[])?;
    node.serves().await?;
    let url = url(&[node.address()]);
    all_passed(join_all(Sdk::ALL.map(|sdk| check(sdk, &url))).await)?;
    drop(node);
    dir.discard();
    Ok(())
}

async fn check(sdk: Sdk, url: &str) -> Result<()> {
    let adapter = sdk.connect(&format!("{url}/{}", sdk.own("plain"))).await?;
    let steps: Vec<Value> = serde_json::from_str(include_str!("everyday.json"))?;
    let mut failures = Vec::new();
    // A Rust program cannot express the steps with the mark `thin`.
    for step in steps.iter().filter(|step| sdk != Sdk::Rust || step[2] != "thin") {
        if sdk == Sdk::TypeScript && step[3] == "TypeScript warns" {
            continue;
        }
        let mut call = step[0].clone();
        let names_keyspace = call["op"].as_str().is_some_and(|op| op.ends_with("_keyspace"));
        if let Some(Value::String(name)) =
            call.pointer_mut(if names_keyspace { "/args/0" } else { "/keyspace" })
        {
            *name = sdk.own(name);
        }
        let result = adapter.expect(call, step[1].clone()).await;
        failures.extend(result.err().map(|error| format!("{error:#}")));
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));

    let listed = adapter.call(json!({"op": "list_keyspaces"})).await?;
    let listed = listed.as_array().with_context(|| format!("{listed} is not a list"))?;
    let is_listed = |name: &str| listed.iter().any(|keyspace| keyspace["name"] == sdk.own(name));
    ensure!(is_listed("set") && !is_listed("counter"), "{listed:?}");
    an_election_is_observed(&adapter, &sdk.own("election")).await
}

async fn an_election_is_observed(adapter: &Adapter, lock: &str) -> Result<()> {
    let leader = json!({"op": "leader", "name": "o"});
    adapter.expect(json!({"op": "observe", "name": "o", "args": [lock]}), json!(null)).await?;
    adapter.expect(leader.clone(), json!(null)).await?;
    let campaign = json!({"op": "lock", "name": "a", "args": [lock], "value": "ada", "ttl": 60});
    let fence = adapter.call(campaign).await?;
    adapter.expect(leader.clone(), json!({"value": "ada", "fence": fence})).await?;
    adapter.expect(json!({"op": "release", "name": "a"}), json!(null)).await?;
    adapter.expect(leader, json!(null)).await.map(drop)
}
