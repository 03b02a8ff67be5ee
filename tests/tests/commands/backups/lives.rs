//! Backups and exports of a set that expires while an origin with a timely refresh is cut off.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use latitude_testbed::{AP, EU, US};
use latitude_tests::eventually;
use latitude_tests::fixture::Fixture;

use super::super::Cli;
use super::{moment, new_cluster, run_all};

/// Waits until a strict export has exactly these elements.
async fn until_exported(cli: &Cli, keyspace: &str, expected: &[&str]) -> Result<()> {
    eventually("the export has the elements", async || {
        let rows = cli.ok(&format!("export -k {keyspace} --level strict --no-expiry")).await?;
        let found = ["jam", "milk", "tea"].into_iter().filter(|element| rows.contains(element));
        ensure!(found.eq(expected.iter().copied()), "{rows}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn hidden_content_is_saved_and_exported_only_once_a_refresh_brings_it_back() -> Result<()> {
    let fixture = Fixture::three("backup-lives", Duration::from_millis(2)).await?;
    let [eu, ap] = [(0, EU), (2, AP)].map(|(node, region)| {
        let cli = Cli::new(&[fixture.cluster().node(node).address()], fixture.dir());
        cli.with_env([("LATITUDE_REGION", region)])
    });
    run_all(&eu, "admin keyspace create carts --type set\nadmin status --wait 1m").await?;
    let node = fixture.number(2).await?;
    eventually("the node accepts causal writes", async || {
        let add = "set add ada milk -k carts --ttl 1h --level causal --receipt full";
        let added = ap.json(add).await?;
        ensure!(added["receipt"]["node"] == node, "{added}");
        Ok(())
    })
    .await?;
    eventually("all writes are saved", async || eu.ok("backup create place").await).await?;

    let wan = fixture.cluster().wan().context("the cluster has links")?;
    wan.partition(&[AP], &[EU, US]);
    ap.ok("set add ada tea -k carts --ttl 1h --level eventual").await?;
    let shorten = async || eu.ok("touch ada -k carts --ttl 1s --level strict").await;
    eventually("the majority has a leader", shorten).await?;
    until_exported(&eu, "carts", &[]).await?;
    eu.ok("set add ada jam -k carts --ttl 1h --level strict").await?;
    until_exported(&eu, "carts", &["jam"]).await?;
    // The backup is incomplete, because it lacks the writes of an origin.
    let (during, _) = eu.exits(1, "backup create place --output json").await?;
    let during: serde_json::Value = serde_json::from_str(&during)?;

    wan.heal_all();
    eventually("all writes are saved", async || eu.ok("backup create place").await).await?;
    until_exported(&eu, "carts", &["jam", "milk", "tea"]).await?;
    let (target, _node) = new_cluster(&eu, "target").await?;
    let at = moment(&during)?;
    // The complete save covers this moment too, but has the missing write only at a later one.
    let restore = format!("restore place -k carts --as during --place spread --at {at}");
    let (_, notes) = target.exits(1, &restore).await?;
    ensure!(notes.contains("may lack recent causal and eventual writes"), "{notes}");
    until_exported(&target, "during", &["jam"]).await?;
    target.ok("restore place -k carts --place spread").await?;
    until_exported(&target, "carts", &["jam", "milk", "tea"]).await?;
    fixture.passed();
    Ok(())
}
