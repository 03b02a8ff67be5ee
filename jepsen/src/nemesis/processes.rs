//! Process faults: kill, pause, restart, and restart with a skewed clock.

use std::time::Duration;

use anyhow::{Context, Result};
use latitude_testbed::Node;
use rand::RngExt;
use rand::rngs::SmallRng;
use tokio::time::sleep;

use super::all;
use crate::bed::Bed;

/// The timeout for a node to start or to stop.
pub(super) const START_TIMEOUT: Duration = Duration::from_secs(60);

/// The maximum clock skew, in milliseconds.
pub(super) const SKEW_MS_MAX: i64 = 30_000;

pub(super) fn random_node<'a>(bed: &'a Bed, random: &mut SmallRng) -> &'a Node {
    bed.cluster.node(random.random_range(0..bed.cluster.nodes().len()))
}

pub(super) fn node_by_name<'a>(bed: &'a Bed, name: &str) -> Result<&'a Node> {
    let found = bed.cluster.nodes().iter().find(|node| node.name() == name);
    found.with_context(|| format!("there is no node {name}"))
}

pub(super) async fn kill(bed: &Bed, random: &mut SmallRng) -> Result<Vec<String>> {
    let node = random_node(bed, random);
    node.kill9().await?;
    Ok(vec![node.name().to_owned()])
}

pub(super) async fn kill_all(bed: &Bed) -> Result<Vec<String>> {
    for node in bed.cluster.nodes() {
        node.kill9().await?;
    }
    Ok(all(bed))
}

pub(super) async fn pause(bed: &Bed, random: &mut SmallRng) -> Result<Vec<String>> {
    let node = random_node(bed, random);
    node.pause().await?;
    Ok(vec![node.name().to_owned()])
}

pub(super) async fn resume(bed: &Bed, nodes: &[String]) -> Result<()> {
    for name in nodes {
        node_by_name(bed, name)?.resume().await?;
    }
    Ok(())
}

pub(super) async fn set_clock(bed: &Bed, random: &mut SmallRng) -> Result<Vec<String>> {
    let node = random_node(bed, random);
    let skew = random.random_range(-SKEW_MS_MAX..=SKEW_MS_MAX).to_string();
    node.restart_with(&["--clock-skew-ms", &skew], START_TIMEOUT).await?;
    Ok(vec![node.name().to_owned()])
}

/// Restarts the nodes, killing any that still run.
pub(super) async fn restart(bed: &Bed, nodes: &[String]) -> Result<()> {
    // Start all nodes before waiting: a node that needs a quorum may not listen until the others run.
    for name in nodes {
        let node = node_by_name(bed, name)?;
        node.kill9().await?;
        node.start().await?;
    }
    for name in nodes {
        node_by_name(bed, name)?.listening_within(START_TIMEOUT).await?;
    }
    Ok(())
}

/// Restarts one node after the other, with a pause after each.
pub(super) async fn restart_each(bed: &Bed, pause: Duration) -> Result<()> {
    for node in bed.cluster.nodes() {
        node.terminate(START_TIMEOUT).await?;
        node.restart(START_TIMEOUT).await?;
        bed.cluster.live_within(START_TIMEOUT).await?;
        sleep(pause).await;
    }
    Ok(())
}
