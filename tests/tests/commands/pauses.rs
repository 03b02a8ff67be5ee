//! Nodes whose processes were paused.

use std::time::Duration;

use anyhow::{Result, ensure};
use latitude_tests::fixture::Fixture;
use tokio::time::{Instant, sleep};

use super::Cli;

const PAUSE: Duration = Duration::from_secs(2);

/// Each node resumes alone, so no reply arrives before its periodic jobs run. The short window makes a plan due.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_does_not_advise_a_recovery_after_its_own_pause() -> Result<()> {
    let flags = ["--round-trip-max", "20ms", "--load-window", "1s"];
    let fixture = Fixture::start("paused", |builder| builder.without_wan().flags(flags)).await?;
    let nodes = fixture.cluster().nodes();
    let cli = Cli::new(&[nodes[0].address()], fixture.dir());
    cli.ok("admin status --wait 1m").await?;
    for node in nodes {
        node.pause().await?;
    }
    sleep(PAUSE).await;
    for node in nodes {
        let (known, resumed) = (std::fs::read_to_string(node.log())?.len(), Instant::now());
        node.resume().await?;
        sleep(Duration::from_millis(300)).await;
        node.pause().await?;
        let log = std::fs::read_to_string(node.log())?.split_off(known);
        let blames_peers =
            log.contains("the range has no quorum") || log.contains("the node is unreachable");
        // On a busy machine, the node may have run for long enough to be right.
        ensure!(!blames_peers || resumed.elapsed() >= PAUSE, "{log}");
    }
    for node in nodes {
        node.resume().await?;
    }
    fixture.passed();
    Ok(())
}
