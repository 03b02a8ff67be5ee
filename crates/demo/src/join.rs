//! Adds a node while clients write. The cluster moves a share of the replicas to it automatically.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use latitude_client::Level;
use tokio::time::{Instant, sleep};

use crate::latencies::Latencies;
use crate::ledger::{Write, put};
use crate::world::{Range, World};

/// The site whose region gets another node.
pub(crate) const NEIGHBOUR: usize = 0;
/// The site of the clients.
const WRITER: usize = 1;
/// How long the replicas may take to move.
const MOVED_WITHIN: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(500);

/// The measurements of a join.
pub(crate) struct Joined {
    /// The time from the start of the node until it had its share of the replicas.
    pub(crate) took: Duration,
    /// For each site: its index, and the number of its node's replicas before and after.
    pub(crate) replicas: Vec<(usize, u32, u32)>,
    pub(crate) writes: Vec<Write>,
    pub(crate) latencies: Latencies,
}

/// Starts the node, and waits until it holds as many replicas as its neighbour. One client writes to each range.
///
/// # Errors
/// If a write fails, or the replicas do not move.
pub(crate) async fn show(
    world: &mut World,
    ranges: &[Range],
    mut progress: impl FnMut(&str) -> std::io::Result<()>,
) -> Result<Joined> {
    let before = replicas(world).await?;
    let keyspace = world.sites[WRITER].keyspace(Level::Strict);
    let stop = AtomicBool::new(false);
    let writers = ranges.iter().map(|range| async {
        let (mut writes, mut latencies) = (Vec::new(), Vec::new());
        while !stop.load(Ordering::Relaxed) {
            let key = format!("{}#join/{}", range.zones[0].name, writes.len());
            let (write, result) = put(
                &keyspace,
                Level::Strict,
                WRITER,
                key.clone(),
                "written while a node joins".into(),
            )
            .await;
            let answer = result.with_context(|| format!("cannot write {key}"))?;
            latencies.push(answer.latency);
            writes.push(write);
        }
        Ok::<_, anyhow::Error>((writes, latencies))
    });
    let started = Instant::now();
    let watch = async {
        let result = add_and_rebalance(world, started, &mut progress).await;
        stop.store(true, Ordering::Relaxed);
        result
    };
    let (written, watched) = tokio::join!(try_join_all(writers), watch);
    let (after, took) = watched?;
    let mut joined =
        Joined { took, replicas: Vec::new(), writes: Vec::new(), latencies: Latencies::default() };
    for (writes, latencies) in written? {
        joined.writes.extend(writes);
        latencies.into_iter().for_each(|latency| joined.latencies.add(latency));
    }
    let rows = after.into_iter().enumerate();
    joined.replicas =
        rows.map(|(site, after)| (site, before.get(site).copied().unwrap_or(0), after)).collect();
    Ok(joined)
}

/// Starts the node and waits until it has its share of the replicas. Returns the number of replicas on each
/// node, and the elapsed time.
async fn add_and_rebalance(
    world: &mut World,
    started: Instant,
    progress: &mut impl FnMut(&str) -> std::io::Result<()>,
) -> Result<(Vec<u32>, Duration)> {
    progress("starting")?;
    let new = world.grow(NEIGHBOUR).await?;
    loop {
        let now = replicas(world).await?;
        let moves = world.sites[NEIGHBOUR].client.admin().moves().await?.moves;
        let in_flight = moves.iter().filter(|entry| entry.ended_unix_ms == 0).count();
        if in_flight == 0 && now[new].abs_diff(now[NEIGHBOUR]) <= 1 {
            return Ok((now, started.elapsed()));
        }
        ensure!(
            started.elapsed() < MOVED_WITHIN,
            "rebalancing timed out: the new node has {} replicas",
            now[new]
        );
        progress(&format!("the new node has {} replicas, and {in_flight} are moving", now[new]))?;
        sleep(POLL).await;
    }
}

/// The number of replicas of each site's node.
async fn replicas(world: &World) -> Result<Vec<u32>> {
    let nodes = world.sites[NEIGHBOUR].client.admin().nodes().await?;
    let count = |site: &crate::world::Site| {
        let node = nodes.iter().find(|node| node.node == site.node.0);
        node.map_or(0, |node| node.replicas)
    };
    Ok(world.sites.iter().map(count).collect())
}
