//! Leader transfers and replica moves, which an operator or the rebalancer could request at any moment.

use std::time::Duration;

use anyhow::{Context, Result};
use latitude_client::{NodeId, RangeId, wire};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use tokio::time::{Instant, sleep};

use crate::bed::Bed;

/// The time between two transfers.
const TRANSFER_PAUSE: Duration = Duration::from_millis(500);
/// The timeout of one replica move.
const MOVE_TIMEOUT: Duration = Duration::from_secs(30);

/// A random range, and the nodes that hold a replica of it.
async fn random_range(bed: &Bed, random: &mut SmallRng) -> Result<wire::RangeStatus> {
    let ranges = bed.target().any().admin().ranges("").await?;
    ranges.choose(random).cloned().context("the cluster has no ranges")
}

pub(super) async fn transfer_leaders(
    bed: &Bed,
    time: Duration,
    random: &mut SmallRng,
) -> Result<()> {
    let (until, admin) = (Instant::now() + time, bed.target().any().admin());
    while Instant::now() < until {
        let range = random_range(bed, random).await?;
        let others: Vec<u32> = range
            .replicas
            .iter()
            .map(|replica| replica.node)
            .filter(|node| *node != range.leader)
            .collect();
        if let Some(to) = others.choose(random) {
            // Ignore errors: a lagging replica rejects the transfer, but the next transfer may succeed.
            _ = admin.transfer_leader(RangeId(range.range_id), NodeId(*to)).await;
        }
        sleep(TRANSFER_PAUSE).await;
    }
    Ok(())
}

pub(super) async fn move_replicas(bed: &Bed, time: Duration, random: &mut SmallRng) -> Result<()> {
    let (until, admin) = (Instant::now() + time, bed.target().any().admin());
    while Instant::now() < until {
        let range = random_range(bed, random).await?;
        let holders: Vec<u32> = range.replicas.iter().map(|replica| replica.node).collect();
        let nodes = admin.nodes().await?;
        let free: Vec<u32> = nodes
            .iter()
            .filter(|node| node.live && !holders.contains(&node.node))
            .map(|node| node.node)
            .collect();
        if let (Some(from), Some(to)) = (holders.choose(random), free.choose(random)) {
            // Ignore errors: the range may already be changing.
            let range = RangeId(range.range_id);
            _ = admin.move_replica(range, NodeId(*from), NodeId(*to), MOVE_TIMEOUT).await;
        }
        sleep(TRANSFER_PAUSE).await;
    }
    Ok(())
}
