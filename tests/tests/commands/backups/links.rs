//! Backups while the link between eu and us is cut, and ap reaches both.

use anyhow::{Context, Result, ensure};
use latitude_testbed::{AP, EU, RoundTrips, US, Wan};
use latitude_tests::eventually;
use latitude_tests::fixture::Fixture;
use serde_json::json;

use super::super::Cli;
use super::{new_cluster, run_all};

/// The only voter is in us, so no election can give eu a leader that it reaches.
const SET_UP: &str = "\
admin keyspace create shop --place us=1 --learners eu=1,ap=1 --split-at m
put before strict -k shop --level strict
admin status --wait 1m";
const SAVE: &str = "backup create place --keyspace shop";
const ALL_ROWS: &str = "before\tstrict\nwithin\tcausal\n";

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_behind_a_detour_has_every_write() -> Result<()> {
    let fixture = cut_after_set_up("backup-detour", "any").await?;
    let eu = cli_in(&fixture, 0, EU);
    eventually("every node confirms its writes", async || {
        let saved = eu.json(SAVE).await?;
        ensure!(saved["unconfirmed_nodes"] == json!([]), "{saved}");
        Ok(())
    })
    .await?;
    let rows = restored_rows(&eu).await?;
    ensure!(rows == ALL_ROWS, "{rows}");
    fixture.passed();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_detour_a_backup_names_the_node_that_cannot_confirm_its_writes() -> Result<()> {
    let fixture = cut_after_set_up("backup-no-detour", "off").await?;
    let ap = cli_in(&fixture, 2, AP);
    let eu_node = format!("n{}", fixture.number(0).await?);

    // The node in eu keeps replying, so only the timeout ends the wait for it.
    let (saved, notes) = ap.exits(1, &format!("{SAVE} --timeout 5s --output json")).await?;
    let saved: serde_json::Value = serde_json::from_str(&saved)?;
    let unconfirmed = saved["unconfirmed_nodes"].as_array().context("the reply lists nodes")?;
    ensure!(unconfirmed.contains(&json!(eu_node)), "{saved}");
    ensure!(notes.contains("may lack recent causal") && notes.contains(&eu_node), "{notes}");
    let (_, notes) = ap.exits(1, "restore place -k shop --as copy --dry-run").await?;
    ensure!(notes.contains("may lack recent causal") && notes.contains(&eu_node), "{notes}");

    wan(&fixture)?.heal_all();
    let saved = ap.json(SAVE).await?;
    ensure!(saved["unconfirmed_nodes"] == json!([]) && saved["full"] == false, "{saved}");
    let rows = restored_rows(&ap).await?;
    ensure!(rows == ALL_ROWS, "{rows}");
    fixture.passed();
    Ok(())
}

/// Starts a cluster with this setting of `--detours`, cuts the link, and sends a causal write to eu.
async fn cut_after_set_up(name: &str, detours: &str) -> Result<Fixture> {
    let fixture = Fixture::start(name, |builder| {
        builder.wan(RoundTrips::default()).flags(["--round-trip-max", "20ms"]).detours(detours)
    })
    .await?;
    let eu = cli_in(&fixture, 0, EU);
    run_all(&eu, SET_UP).await?;
    let eu_node = fixture.number(0).await?;
    // Even a healthy replica may not be admitted yet. After the cut, ap would then accept the write in its place.
    eventually("the node in eu serves causal reads of the key", async || {
        let get = "get within -k shop --level causal --receipt full --output json";
        let absent: serde_json::Value = serde_json::from_str(&eu.exits(1, get).await?.0)?;
        ensure!(absent["receipt"]["node"] == eu_node, "{absent}");
        Ok(())
    })
    .await?;
    wan(&fixture)?.partition(&[EU], &[US]);
    let put = eu.json("put within causal -k shop --level causal --receipt full").await?;
    ensure!(put["receipt"]["node"] == eu_node, "another node has accepted the write: {put}");
    Ok(fixture)
}

fn wan(fixture: &Fixture) -> Result<&Wan> {
    fixture.cluster().wan().context("the cluster has links")
}

fn cli_in(fixture: &Fixture, node: usize, region: &str) -> Cli {
    let cli = Cli::new(&[fixture.cluster().node(node).address()], fixture.dir());
    cli.with_env([("LATITUDE_REGION", region)])
}

async fn restored_rows(cli: &Cli) -> Result<String> {
    let (target, _node) = new_cluster(cli, "target").await?;
    target.ok("restore place --place spread").await?;
    target.ok("export -k shop --level strict").await
}
