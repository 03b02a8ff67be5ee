//! Raft between the previous release and this version. With one of three nodes down, every quorum has both.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use latitude_testbed::Node;
use latitude_tests::fixture::{RunDir, TIMEOUT, binary};
use latitude_tests::raw::http;
use latitude_tests::{Fixture, eventually};

use super::watched::{KEYSPACE, WatchedCommits};
use super::{RELEASED_VAR, admin};

const SHORT_LOGS: &[&str] = &["--snapshot-log-bytes", "1MiB", "--kept-log-percent", "0"];

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the program of the previous release: `cargo xtask upgrade` builds it and runs this"]
async fn mixed_versions_elect_transfer_and_send_snapshots_in_both_directions() -> Result<()> {
    let (old, new) =
        (PathBuf::from(std::env::var_os(RELEASED_VAR).context(RELEASED_VAR)?), binary()?);
    let dir = RunDir::new("mixed-program")?;
    let program = dir.path().join("latitude");
    symlink(&old, &program)?;
    let fixture = Fixture::start("mixed", |cluster| {
        cluster.binary(&program).without_wan().flags(["--round-trip-max", "20ms"])
    });
    let fixture = fixture.await?;
    let [first, second, third] = [0, 1, 2].map(|index| fixture.cluster().node(index));
    let numbers = [fixture.number(0).await?, fixture.number(1).await?, fixture.number(2).await?];
    let mut commits = WatchedCommits::new(&fixture).await?;
    let run = async |node: &Node, version: &PathBuf| {
        fs::remove_file(&program).and_then(|()| symlink(version, &program))?;
        node.restart_with(SHORT_LOGS, TIMEOUT).await
    };
    let keys = fixture.client("eu").keyspace("default");
    for (leader, leader_version, voter, voter_version) in
        [(second, &old, third, &new), (third, &new, second, &old)]
    {
        for (node, version) in [(first, &new), (leader, leader_version)] {
            run(node, version).await?;
            admin(first, "status --wait 2m", 0)?;
        }
        voter.terminate(TIMEOUT).await?;
        eventually("the log is purged", async || {
            for _ in 0..4 {
                keys.put("large", "v".repeat(200_000)).await?;
            }
            ensure!(
                counter(leader, "shortened_logs").await? >= 2.0,
                "it still has the voter's next entry"
            );
            Ok(())
        })
        .await?;

        // The restart ends all leaderships. Only the longer log can win, and it commits only after a snapshot.
        first.kill9().await?;
        run(leader, leader_version).await?;
        run(voter, voter_version).await?;
        eventually("a write commits", async || Ok(keys.put("small", "v").await?)).await?;
        ensure!(counter(voter, "installed_snapshots").await? >= 1.0, "no snapshot was needed");

        for (from, to) in [(1, 2), (2, 1), (1, 2)] {
            commits.commit().await?;
            fixture.hand_over(KEYSPACE, numbers[from], numbers[to]).await?;
        }
    }

    // An early election between the two versions.
    run(first, &new).await?;
    admin(first, "status --wait 2m", 0)?;
    for from in [1, 2] {
        fixture.hand_over("default", numbers[from], numbers[0]).await?;
    }
    first.kill9().await?;
    keys.put("small", "last").await?;
    run(first, &new).await?;
    for keyspace in ["default", KEYSPACE] {
        fixture.target().replicas_equal(keyspace, TIMEOUT).await?;
    }
    fixture.passed();
    dir.discard();
    Ok(())
}

async fn counter(node: &Node, name: &str) -> Result<f64> {
    let (_, metrics) = http(node.address(), "/metrics").await?;
    let prefix = format!("latitude_{name}_total ");
    let value = metrics.lines().find_map(|line| line.strip_prefix(&prefix));
    Ok(value.with_context(|| format!("no metric {name}"))?.parse()?)
}
