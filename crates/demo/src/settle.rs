//! Waits until the nodes have reacted to a start, a cut or a heal, so that a test behaves alike in every run.

use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use latitude_client::Level;
use latitude_client::wire::ExplainKeyRequest;
use tokio::time::{Instant, sleep, timeout_at};

use crate::cuts::Cuts;
use crate::world::{POLL, SETTLE_MAX, WAIT_MAX, World};

const KEYSPACE: &str = "default";
const KEY: &str = "ready";

/// Waits until each region serves its own requests, and a new keyspace would get its leaders in the central one.
pub(crate) async fn after_start(world: &World) -> Result<()> {
    let ready = poll(WAIT_MAX, async || {
        check_admissions(world).await?;
        check_round_trips(world).await
    });
    ready.await.context("the cluster did not become ready")?;
    wait_for_leaders(world).await;
    Ok(())
}

/// Waits until each node has detected the cuts. Without cuts, it also waits for the leaders to return.
pub(crate) async fn after_command(world: &World, cuts: &Cuts) -> Result<()> {
    let detected = poll(WAIT_MAX - SETTLE_MAX, async || check_liveness(world, cuts).await);
    detected.await.context("the nodes did not detect the change")?;
    if cuts.is_empty() {
        wait_for_leaders(world).await;
    }
    Ok(())
}

async fn wait_for_leaders(world: &World) {
    // A node on an overloaded machine declines to lead. That must not fail the test of a correct program.
    drop(poll(SETTLE_MAX, async || check_leaders(world).await).await);
}

/// Repeats a check until it passes. After `limit`, it returns the last error.
async fn poll(limit: Duration, check: impl AsyncFn() -> Result<()>) -> Result<()> {
    let deadline = Instant::now() + limit;
    let mut last_error = anyhow!("a node did not reply within {limit:?}");
    while Instant::now() < deadline {
        match timeout_at(deadline, Box::pin(check())).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(error)) => last_error = error,
            Err(_) => break,
        }
        sleep(POLL).await;
    }
    Err(last_error)
}

async fn check_admissions(world: &World) -> Result<()> {
    for site in &world.sites {
        let keys = site.client.keyspace(KEYSPACE).with_level(Level::Causal);
        let server = Box::pin(keys.get(KEY)).await?.receipt.map(|receipt| receipt.node);
        ensure!(server == Some(site.node), "region {} serves no causal reads", site.region);
    }
    Ok(())
}

async fn check_round_trips(world: &World) -> Result<()> {
    let request =
        ExplainKeyRequest { keyspace: KEYSPACE.into(), key: KEY.into(), ..Default::default() };
    let measured = world.sites[0].client.admin().explain_key(request).await?.round_trips.len();
    ensure!(measured == 3, "the nodes have measured {measured} of 3 round trips");
    Ok(())
}

async fn check_liveness(world: &World, cuts: &Cuts) -> Result<()> {
    for (index, site) in world.sites.iter().enumerate() {
        let peers = world.new_client(index).admin().nodes().await?;
        for peer in peers.iter().filter(|peer| peer.region != site.region) {
            let (from, to) = (site.region.as_str(), peer.region.as_str());
            // The ends of a single cut link may be live or not, because a placement can forbid their detour.
            if cuts.is_cut(&[from]) || cuts.is_cut(&[to]) {
                ensure!(!peer.live, "{from} still reports {to} as live");
            } else if !cuts.is_cut(&[from, to]) {
                ensure!(peer.live, "{from} does not reach {to}");
            }
        }
    }
    Ok(())
}

/// Checks that each replica follows the preferred leader of its range.
async fn check_leaders(world: &World) -> Result<()> {
    for (index, site) in world.sites.iter().enumerate() {
        for range in world.new_client(index).admin().ranges("").await? {
            let is_here = range.replicas.iter().any(|replica| replica.node == site.node.0);
            ensure!(
                !is_here || range.replicas[0].node == range.leader,
                "a leader has not returned"
            );
        }
    }
    Ok(())
}
