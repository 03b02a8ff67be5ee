//! How a cluster treats a node that has stopped, or that pauses.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use latitude_testbed::Node;
use latitude_tests::fixture::TIMEOUT;
use latitude_tests::{Fixture, eventually};
use tokio::time::sleep;

#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_node_is_not_live_long_before_its_last_reply_times_out() -> Result<()> {
    // A reply counts for 8 s.
    let fixture =
        Fixture::start("stopped", |builder| builder.flags(["--round-trip-max", "1s"])).await?;
    let (nodes, number) = (fixture.cluster().nodes(), fixture.number(2).await?);
    nodes[2].terminate(TIMEOUT).await?;
    let silent_ms = eventually("the node is not live", async || {
        let status = fixture.client("eu").status_of(&nodes[0].address().to_string()).await?;
        let stopped = status.nodes.iter().find(|node| node.node == number && !node.live);
        Ok(stopped.context("it is live")?.silent_ms)
    })
    .await?;
    ensure!(silent_ms < 8_000, "{silent_ms} ms");
    let log = nodes[2].log_tail(1_000);
    ensure!(!log.contains("raft stopped") && !log.contains("node=n0"), "{log}");
    fixture.passed();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_pauses_again_and_again_waits_for_its_leaders() -> Result<()> {
    waits_after_three_outages("pauses", Node::pause, Node::resume).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_crashes_again_and_again_waits_for_its_leaders() -> Result<()> {
    waits_after_three_outages("crashes", Node::kill9, Node::start).await
}

async fn waits_after_three_outages(
    name: &str,
    begin: impl AsyncFn(&Node) -> Result<()>,
    end: impl AsyncFn(&Node) -> Result<()>,
) -> Result<()> {
    let fixture = Fixture::three(name, Duration::from_millis(2)).await?;
    fixture.keyspace("led", 12).await?;
    fixture.leaders_spread("led").await?;
    let (node, number) = (fixture.cluster().node(2), fixture.number(2).await?);
    let led = async || {
        anyhow::Ok(
            fixture.ranges("led").await?.iter().filter(|range| range.leader == number).count(),
        )
    };
    for _ in 0..3 {
        begin(node).await?;
        sleep(Duration::from_millis(1_500)).await;
        eventually("other nodes lead", async || {
            ensure!(led().await? == 0);
            Ok(())
        })
        .await?;
        end(node).await?;
        fixture.live().await?;
    }
    // The node waits for 30 s. On a busy machine, it may still win a single election.
    sleep(Duration::from_secs(6)).await;
    ensure!(led().await? < 3, "its leaders have returned");
    fixture.passed();
    Ok(())
}
