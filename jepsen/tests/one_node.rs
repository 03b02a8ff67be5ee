//! Checks that need only one real node.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::Result;
use latitude_client::{Client, wire};
use latitude_jepsen::load::{RANGES, unserved};
use latitude_jepsen::target::eventually;
use latitude_jepsen::{Target, Workload};
use latitude_testbed::{Cluster, ClusterBuilder, EU};

const LONG: Duration = Duration::from_secs(120);

async fn start(dir: &Path) -> Result<(Cluster, Client)> {
    let latitude = Path::new(env!("CARGO_BIN_EXE_latitude-jepsen")).with_file_name("latitude");
    assert!(latitude.is_file(), "{} is missing: use `cargo xtask test`", latitude.display());
    let builder = ClusterBuilder::new(latitude, dir).nodes_in(&[EU]).without_wan();
    let cluster = builder.flags(["--round-trip-max", "10ms"]).start().await?;
    let seeds = [cluster.node(0).address().to_string()];
    Ok((cluster, Client::builder().seeds(seeds).timeout(LONG).build()))
}

#[tokio::test]
async fn the_probe_reports_failing_requests_and_none_once_the_node_serves() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let (cluster, client) = start(dir.path()).await?;
    let nodes = vec![("n1".to_owned(), cluster.node(0).address().to_string())];
    let target = Target::new(vec![(EU.to_owned(), client.clone())], nodes);
    let missing = unserved(&target, Workload::Causal, 0, Duration::from_millis(500)).await?;
    assert_eq!(Vec::from_iter(missing), ["causal reads at n1", "causal writes at n1"]);
    for workload in [Workload::Causal, Workload::Bounded, Workload::Flag, Workload::Siblings] {
        let request = wire::CreateKeyspaceRequest {
            name: workload.name().to_owned(),
            ranges: RANGES,
            r#type: workload.value_type() as i32,
            ..wire::CreateKeyspaceRequest::default()
        };
        client.admin().create_keyspace(request).await?;
        assert_eq!(unserved(&target, workload, 0, LONG).await?, [].into());
    }
    Ok(())
}

/// Removes an acknowledged write from the end of a store's journal. Returns whether the node then serves
/// reads without it.
async fn loses_silently(writes_marker: bool) -> Result<bool> {
    let dir = tempfile::tempdir()?;
    let (cluster, client) = start(dir.path()).await?;
    let (node, keyspace) = (cluster.node(0), client.keyspace("default"));
    keyspace.put("kept", "1").await?;
    node.pause().await?;
    let marker = node.store().join("SYNCED");
    let old_marker = fs::read(&marker)?;
    let mut logs = Vec::new();
    for entry in fs::read_dir(node.store().join("journal"))? {
        let log = entry?.path();
        logs.push((fs::read(&log)?, log));
    }
    node.resume().await?;
    keyspace.put("lost", "2").await?;
    node.kill9().await?;
    for (old, log) in logs {
        fs::write(log, old)?;
    }
    if !writes_marker {
        fs::write(marker, old_marker)?;
    }
    node.start().await?;
    let keyspace = keyspace.with_timeout(Duration::from_millis(500));
    let is_lost = eventually("the node is in quarantine or replies", LONG, async || {
        let status = client.status_of(&node.address().to_string()).await?;
        Ok(status.quarantine.is_empty() && keyspace.get("lost").await?.value.is_none())
    });
    is_lost.await
}

#[tokio::test]
async fn a_truncated_journal_is_detected_only_with_the_sync_marker() -> Result<()> {
    assert!(!loses_silently(true).await?, "an acknowledged write is gone");
    assert!(loses_silently(false).await?, "the injected bug was not found");
    Ok(())
}

#[test]
fn a_run_fails_if_it_would_skip_a_fault_that_it_may_not() {
    let dir = tempfile::tempdir().unwrap();
    let mut harness = Command::new(env!("CARGO_BIN_EXE_latitude-jepsen"));
    harness.args(
        "--loopback --nodes 1 --regions 1 --time 1 --nemesis kill,pause --may-skip kill".split(' '),
    );
    let ran = harness.arg("--dir").arg(dir.path().join("run")).output().unwrap();
    let error = String::from_utf8_lossy(&ran.stderr);
    assert_eq!(ran.status.code(), Some(2), "{error}");
    assert!(error.contains("cannot inject pause"), "{error}");
    assert!(String::from_utf8_lossy(&ran.stdout).contains("skipped: kill"));
}
