//! Snapshots, scans in transactions and the calls on a prefix in every SDK, and the guide to data modelling.
//!
//! In `queries.json`, `rows$` has a range bound at `k/d`. All SDKs read `many`, whose keys `00000` to `10000` are one
//! more than the largest page, and `large`, whose values exceed the 4 MiB of a scan in a transaction.

use anyhow::{Result, ensure};
use futures::future::join_all;
use latitude_client::{Client, Commit, Transaction};
use latitude_testbed::EU;
use latitude_tests::{Fixture, eventually};
use serde_json::json;

use super::transactions::{run_guide, run_script};
use super::{Adapter, Sdk, all_passed, install, install_all, url};

#[tokio::test(flavor = "multi_thread")]
async fn scans_are_snapshots_and_transactions_protect_them() -> Result<()> {
    latitude_tests::needs!(SDKS);
    install_all().await?;
    let fixture = Fixture::start("sdk-queries", |builder| builder.without_wan()).await?;
    // With one address, an attempt has the longest timeout. So a busy node still assembles full pages.
    let (client, url) = (fixture.client(EU), url(&fixture.cluster().client_addresses(EU)[..1]));
    tokio::try_join!(fixture.keyspace("many", 1), fixture.keyspace("large", 1))?;
    fill(&client, "many", 10_001).await?;
    // Each half is within the limit of a range, so only an SDK can reject the whole.
    let split = async || Ok(client.admin().split_range("large", "5").await?);
    eventually("the range splits", split).await?;
    for key in 0..9 {
        client.keyspace("large").put(key.to_string(), vec![b'v'; 500_000]).await?;
    }
    let checks = join_all(Sdk::ALL.map(|sdk| check(sdk, &fixture, &url)));
    let guide = run_guide(include_str!("../../../docs/guide/modelling.md"), &url);
    let (results, guide) = tokio::join!(checks, guide);
    all_passed(results).and(guide)?;
    fixture.passed();
    Ok(())
}

/// Go and Rust check the vectors in their unit tests.
#[tokio::test(flavor = "multi_thread")]
async fn python_and_typescript_build_the_keys_of_the_vectors() -> Result<()> {
    latitude_tests::needs!(SDKS);
    for (project, program) in [
        (install::python().await?, "bin/python source/tests/keys.py"),
        (install::typescript().await?, "node source/test/keys.mjs"),
    ] {
        install::shell(project, &format!(r#"{program} "$SDKS/key-vectors.json""#)).await?;
    }
    Ok(())
}

async fn fill(client: &Client, name: &str, count: usize) -> Result<()> {
    let keyspace = client.keyspace(name);
    let keys: Vec<_> = (0..count).map(|key| format!("{key:05}")).collect();
    for chunk in keys.chunks(1000) {
        let puts = chunk.iter().fold(Transaction::new(), |puts, key| puts.put(key, "1"));
        keyspace.commit(Commit::new().on(&keyspace, puts)).await?;
    }
    Ok(())
}

async fn check(sdk: Sdk, fixture: &Fixture, url: &str) -> Result<()> {
    let (client, rows) = (fixture.client(EU), sdk.own("rows"));
    fixture.keyspace(&rows, 1).await?;
    let split = async || Ok(client.admin().split_range(&rows, "k/d").await?);
    eventually("the range splits", split).await?;
    fill(&client, &rows, 300).await?;
    let adapter = sdk.connect(url).await?;
    run_script(sdk, &adapter, include_str!("queries.json")).await?;
    let homes = client.admin().homes(&rows).await?;
    ensure!(homes.len() == 1, "{homes:?}");
    // The Rust SDK counts every row that it receives.
    if sdk != Sdk::Rust {
        an_overwritten_row_does_not_count_towards_the_size_of_a_scan(&adapter).await?;
    }
    a_transaction_reads_several_pages(&adapter).await
}

/// The function throws after its scan, so that `large` stays unchanged for the other SDKs.
async fn an_overwritten_row_does_not_count_towards_the_size_of_a_scan(
    adapter: &Adapter,
) -> Result<()> {
    let steps = json!([["put", "large", "0", "small"], ["scan", "large", "", {}], ["throw"]]);
    let call = json!({"op": "transaction", "args": steps});
    adapter.expect(call, json!({"runs": 1, "result": {"error": "INTERNAL"}})).await.map(drop)
}

async fn a_transaction_reads_several_pages(adapter: &Adapter) -> Result<()> {
    let keys: Vec<_> = (0..1001).map(|key| format!("{key:05}")).collect();
    let rows: Vec<_> = keys.iter().map(|key| format!("{key}=1")).collect();
    let steps = json!([["scan", "many", "0", {"limit": 1001}], ["get_many", "many", &keys[..129]]]);
    let call = json!({"op": "transaction", "args": steps});
    adapter.expect(call, json!({"result": [rows.join(" "), 129]})).await.map(drop)
}
