//! Faults that make a leader sick. It keeps its heartbeats, so only a handover helps its ranges.

use std::time::Duration;

use anyhow::Result;
use tokio::time::{Instant, sleep};

use super::defects::defects;
use super::processes::{START_TIMEOUT, node_by_name};
use crate::bed::Bed;
use crate::handover::leader;

const SYNC_TIME: Duration = Duration::from_secs(1);
/// A starved node alternates between these two times. A stop is too short for an election.
const STOPPED: Duration = Duration::from_millis(600);
const RUNNING: Duration = Duration::from_millis(100);
/// More free space than a disk has.
const FLOOR: &str = "1000000GiB";

pub(super) async fn slow_syncs(bed: &Bed) -> Result<Vec<String>> {
    let node = leader(bed).await?;
    defects(node)?.set_sync_time(SYNC_TIME)?;
    Ok(vec![node.name().to_owned()])
}

/// Unlike a disk that is really full, this never stops the node, so it could get its leaders back.
pub(super) async fn raise_floor(bed: &Bed) -> Result<Vec<String>> {
    let node = leader(bed).await?;
    node.restart_with(&["--free-space-floor", FLOOR], START_TIMEOUT).await?;
    Ok(vec![node.name().to_owned()])
}

/// Starves a node for `time`, and leaves it running.
pub(super) async fn starve(bed: &Bed, name: &str, time: Duration) -> Result<()> {
    let (node, until) = (node_by_name(bed, name)?, Instant::now() + time);
    while Instant::now() < until {
        node.pause().await?;
        sleep(STOPPED).await;
        node.resume().await?;
        sleep(RUNNING).await;
    }
    Ok(())
}
