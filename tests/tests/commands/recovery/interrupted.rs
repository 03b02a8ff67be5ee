//! Recoveries that are interrupted, with local writes that only one survivor has.
//!
//! A store applies a plan in one batch. So an interruption leaves some stores before that batch, and some after it.

use anyhow::{Result, ensure};
use latitude_client::wire;
use latitude_recovery::Plan;
use latitude_testbed::EU;
use latitude_tests::eventually;
use latitude_tests::fixture::TIMEOUT;
use latitude_tests::raw::{self, Ids, Raw};

use super::Site;

const SURVIVORS: [u32; 2] = [1, 2];

/// Adds to a counter at one node, and waits until `copies` nodes have the write.
async fn add(site: &Site, node: u32, amount: i64, copies: u32) -> Result<()> {
    let raw = Raw::to(site.node(node).address())?;
    let has_clock = async || {
        Some(raw.clock().await?).filter(|clock| *clock > 0).ok_or(anyhow::anyhow!("no clock"))
    };
    let id = Ids::new().next(eventually("the node has a clock", has_clock).await?);
    let add = wire::command::Operation::CounterAdd(wire::CounterAdd {
        key: "post".into(),
        amount,
        ..Default::default()
    });
    let command = wire::Command {
        level: wire::Level::Eventual as i32,
        id: Some(id),
        ack_replicas: copies,
        no_forward: true,
        ..raw::command("likes", add)
    };
    eventually("the node accepts the write", async || {
        let reply = raw.execute(command.clone()).await?;
        ensure!(!matches!(reply.result, Some(wire::reply::Result::Error(_))), "{reply:?}");
        Ok(())
    })
    .await
}

/// Loses three of five nodes. Each survivor has unfolded writes that the other lacks, and their sum is 111.
async fn disaster(name: &str) -> Result<Site> {
    let site = Site::start(name, 5).await?;
    site.cli(&[1]).ok("admin keyspace create likes --type counter --place eu=5").await?;
    for node in 1..=5 {
        add(&site, node, 0, 5).await?;
    }
    site.kill(&[1, 4, 5]).await?;
    add(&site, 3, 1, 2).await?;
    site.kill(&[3]).await?;
    add(&site, 2, 10, 1).await?;
    site.kill(&[2]).await?;
    site.restart(&[1], &[]).await?;
    add(&site, 1, 100, 1).await?;
    Ok(site)
}

/// Leaves the state of a command that was killed after its request to one node.
async fn apply_only_at(site: &Site, node: u32) -> Result<()> {
    let plan = Plan::decode(&std::fs::read(site.fixture.dir().join("plan"))?)?;
    let (client, address) = (site.fixture.client(EU), site.node(node).address().to_string());
    Ok(client
        .apply_recovery(&address, plan.stores[node as usize - 1].encode().into(), false)
        .await?)
}

async fn finish(site: Site, sum: i64) -> Result<()> {
    site.apply(&SURVIVORS, " --accept-empty").await?;
    // Another range may have kept its quorum, and with it a lost voter that only a third node can replace.
    site.audit(&SURVIVORS, " -k likes").await?;
    let found = site.cli(&SURVIVORS).ok("get post -k likes --level strict").await?;
    ensure!(found == format!("{sum}\n"), "{found}");
    site.fixture.passed();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_same_plan_finishes_after_kills_at_each_step() -> Result<()> {
    let site = disaster("recover-killed").await?;
    let plan = site.plan(&SURVIVORS, "").await?;
    let likes =
        plan["losses"].as_array().into_iter().flatten().find(|loss| loss["keyspace"] == "likes");
    let (chosen, other) =
        if likes.is_some_and(|loss| loss["copy"] == "n1") { (1, 2) } else { (2, 1) };
    site.restart(&SURVIVORS, &["--recover"]).await?;
    apply_only_at(&site, other).await?;
    site.restart(&SURVIVORS, &["--recover"]).await?;
    apply_only_at(&site, chosen).await?;
    site.restart(&[chosen], &[]).await?;
    // The other survivor dies while it receives its new replicas.
    for step in ["receive", "stage", "mark"] {
        site.kill(&[other]).await?;
        site.node(other).start_with("LATITUDE_ABORT_AT", step).await?;
        site.node(other).ended(TIMEOUT).await?;
    }
    site.restart(&[other], &["--recover"]).await?;
    finish(site, 111).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_survivor_that_has_served_meanwhile_needs_a_new_plan() -> Result<()> {
    let site = disaster("recover-mixed").await?;
    site.plan(&SURVIVORS, "").await?;
    apply_only_at(&site, 1).await?;
    site.kill(&[1]).await?;
    site.restart(&[2], &[]).await?;
    add(&site, 2, 1_000, 1).await?;
    site.restart(&SURVIVORS, &["--recover"]).await?;
    let (_, error) =
        site.cli(&SURVIVORS).exits(2, "recover apply plan --accept-loss --accept-empty").await?;
    ensure!(error.contains("the store has changed"), "{error}");
    site.plan(&SURVIVORS, "").await?;
    finish(site, 1_111).await
}
