//! Faults of a node's machine: syncs that fail or take long, and a clock that runs fast or slow.

use std::time::Duration;

use anyhow::{Context, Result};
use latitude_testbed::{Defects, Node, Syncs};
use rand::RngExt;
use rand::rngs::SmallRng;

use super::processes::{SKEW_MS_MAX, node_by_name, random_node, restart};
use crate::bed::Bed;

/// The time that each sync of a slow disk takes.
const SYNC_TIME: Duration = Duration::from_secs(2);
/// The timeout for a node to exit after a failed sync.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);
/// The range of clock drift, in parts per million.
const DRIFT_PPM: std::ops::RangeInclusive<i64> = 10_000..=50_000;

pub(super) fn defects(node: &Node) -> Result<&Defects> {
    node.defects().context("the node runs without the preload library")
}

/// Sets the sync behaviour of all nodes.
pub(super) fn set_syncs(bed: &Bed, syncs: Syncs) -> Result<()> {
    bed.cluster.nodes().iter().try_for_each(|node| defects(node)?.set_syncs(syncs))
}

pub(super) fn fail_syncs(bed: &Bed, random: &mut SmallRng) -> Result<Vec<String>> {
    let node = random_node(bed, random);
    defects(node)?.set_syncs(Syncs::Fail)?;
    Ok(vec![node.name().to_owned()])
}

/// Ends [`fail_syncs`]. The node must have exited. If it has a dedicated disk, its unsynced data is
/// discarded.
pub(super) async fn replace_disks(bed: &Bed, nodes: &[String]) -> Result<()> {
    for name in nodes {
        let node = node_by_name(bed, name)?;
        node.ended(EXIT_TIMEOUT).await.context("the node did not exit after a failed sync")?;
        if node.disk().is_some() {
            let at = bed.cluster.nodes().iter().position(|other| other.name() == name);
            bed.cluster.lose_power(&[at.context("the node is not in the cluster")?]).await?;
        }
        defects(node)?.set_syncs(Syncs::Made)?;
    }
    restart(bed, nodes).await
}

pub(super) fn slow_syncs(bed: &Bed, random: &mut SmallRng) -> Result<Vec<String>> {
    let node = random_node(bed, random);
    defects(node)?.set_sync_time(SYNC_TIME)?;
    Ok(vec![node.name().to_owned()])
}

/// Ends [`slow_syncs`].
pub(super) fn restore_sync_speed(bed: &Bed, nodes: &[String]) -> Result<()> {
    nodes
        .iter()
        .try_for_each(|name| defects(node_by_name(bed, name)?)?.set_sync_time(Duration::ZERO))
}

pub(super) fn drift(bed: &Bed, random: &mut SmallRng) -> Result<Vec<String>> {
    let node = random_node(bed, random);
    let ppm = random.random_range(DRIFT_PPM);
    defects(node)?.set_drift(if random.random_bool(0.5) { ppm } else { -ppm })?;
    Ok(vec![node.name().to_owned()])
}

pub(super) fn jump(bed: &Bed, random: &mut SmallRng) -> Result<Vec<String>> {
    let node = random_node(bed, random);
    defects(node)?.set_clock_offset(random.random_range(-SKEW_MS_MAX..=SKEW_MS_MAX))?;
    Ok(vec![node.name().to_owned()])
}

/// Ends [`drift`] and [`jump`]: the clock jumps back to the correct time.
pub(super) fn reset_clocks(bed: &Bed, nodes: &[String]) -> Result<()> {
    nodes.iter().try_for_each(|name| {
        let defects = defects(node_by_name(bed, name)?)?;
        defects.set_clock_offset(0)?;
        defects.set_drift(0)
    })
}
