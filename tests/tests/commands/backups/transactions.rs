//! Backups beside a transaction that waits for an excluded keyspace.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use latitude_testbed::{AP, EU, US, Wan};
use latitude_tests::eventually;
use latitude_tests::fixture::Fixture;
use serde_json::json;

use super::super::Cli;
use super::{moment, new_cluster, run_all};

/// `txn` sends its request to the first keyspace by name, so eu coordinates it.
const SET_UP: &str = "\
admin keyspace create warehouse --place ap=1
admin keyspace create shop --place eu=1 --split-at m
admin keyspace create stock --place us=1";

#[tokio::test(flavor = "multi_thread")]
async fn an_open_transaction_is_omitted_whole_and_the_next_save_has_it() -> Result<()> {
    let fixture = Fixture::three("backup-open", Duration::from_millis(2)).await?;
    let cli = Cli::new(&[fixture.cluster().node(0).address()], fixture.dir());
    let cli = cli.with_env([("LATITUDE_REGION", EU)].into_iter());
    run_all(&cli, SET_UP).await?;
    let wan = fixture.cluster().wan().context("the cluster has links")?;
    let id = eventually("a transaction stays open", async || leave_open(&fixture, &cli, wan).await)
        .await?;
    cli.ok("put later 1 -k shop --level strict").await?;

    let (_, notes) = cli.exits(1, "backup create place --exclude warehouse").await?;
    ensure!(notes.contains(&id), "{notes}");
    cli.ok("put later 2 -k shop --level strict").await?;
    let (during, _) = cli.exits(1, "backup create place --exclude warehouse --output json").await?;
    let during: serde_json::Value = serde_json::from_str(&during)?;
    ensure!(cli.exits(1, "backup verify place").await?.1.contains(&id));
    ensure!(during["omitted_transactions"] == json!([id]), "{during}");
    let (target, _node) = new_cluster(&cli, "target").await?;
    let (_, notes) =
        target.exits(1, &format!("restore place --place spread --at {}", moment(&during)?)).await?;
    ensure!(notes.contains(&id), "{notes}");
    let restored = rows(&target).await?;
    ensure!(restored == "a\told\nlater\t2\nx\told\nbike\told\n", "{restored}");

    wan.heal_all();
    let live = eventually("the transaction ends", async || rows(&cli).await).await?;
    let save = async || cli.json("backup create place --exclude warehouse").await;
    let after = eventually("every node is reachable again", save).await?;
    ensure!(after["omitted_transactions"] == json!([]) && after["full"] == false, "{after}");
    run_all(&target, "admin keyspace drop shop --yes\nadmin keyspace drop stock --yes").await?;
    let (_, notes) = target.exits(0, "restore place --place spread").await?;
    ensure!(!notes.contains(&id) && rows(&target).await? == live, "{notes}");
    ensure!(live == "a\tnew\nlater\t2\nbike\tnew\n", "{live}");
    fixture.passed();
    Ok(())
}

async fn rows(cli: &Cli) -> Result<String> {
    let shop = cli.ok("export -k shop --level strict").await?;
    Ok(shop + &cli.ok("export -k stock --level strict").await?)
}

/// Runs a transaction whose vote in ap is yes, and cannot leave that region. Returns its id.
///
/// It fails if eu notices the cut before the transaction begins.
async fn leave_open(fixture: &Fixture, cli: &Cli, wan: &Wan) -> Result<String> {
    wan.heal_all();
    fixture.live().await?;
    cli.ok("txn --in shop --put a=old --put x=old --in stock --put bike=old --in warehouse --put k=old")
        .await?;
    for region in [EU, US] {
        wan.cut_one_way(AP, region);
    }
    let writes =
        "--in shop --put a=new --delete x --in stock --put bike=new --in warehouse --put k=new";
    cli.exits(4, &format!("txn {writes} --timeout 3s")).await?;
    let listed = fixture.client(EU).admin().transactions().await?.transactions;
    let open =
        listed.into_iter().find(|open| open.keys.iter().filter(|key| key.locked).count() == 3);
    Ok(open.context("the transaction lacks a lock")?.id)
}
