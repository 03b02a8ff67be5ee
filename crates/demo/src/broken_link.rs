//! Cuts the link between two regions. Their nodes take a detour through the third, so strict writes continue.
//!
//! ```text
//!   eu ─── ✂ ─── us (the leaders)
//!     ╲         ╱
//!      ╰── ap ─╯
//! ```

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::{try_join, try_join_all};
use latitude_client::Level;
use latitude_client::wire::LinkStatus;
use latitude_testbed::{EU, US};
use tokio::time::{Instant, sleep};

use crate::latencies::Latencies;
use crate::ledger::{Write, put};
use crate::world::{Range, WAIT_MAX, World, round_robin};

/// Each region writes for at least this long, and at least once to each range.
const CUT_MIN: Duration = Duration::from_secs(6);
const POLL: Duration = Duration::from_millis(500);

/// The observations during the cut.
pub(crate) struct Detour {
    /// The latencies of the strict puts of each site.
    pub(crate) latencies: Vec<Latencies>,
    /// The link, as `admin status` describes it.
    pub(crate) status: String,
}

/// Cuts the link eu–us, writes in all regions, and heals the link.
///
/// # Errors
/// If a write fails, or the status names no detour.
pub(crate) async fn show(
    world: &World,
    ranges: &[Range],
    ledger: &mut Vec<Write>,
) -> Result<Detour> {
    let wan = world.cluster.wan().context("the cluster has no wide-area links")?;
    wan.partition(&[EU], &[US]);
    let writers = (0..world.sites.len()).map(|site| write_from(world, ranges, site));
    let reported = await_links(world, |links| {
        let detoured = links.iter().find(|link| link.broken && link.no_detour.is_none())?;
        Some(detoured.description.clone())
    });
    let result = try_join(try_join_all(writers), reported).await;
    wan.heal_all();
    let (by_site, status) = result?;
    let (latencies, writes): (Vec<_>, Vec<_>) = by_site.into_iter().unzip();
    ledger.extend(writes.into_iter().flatten());
    Ok(Detour { latencies, status })
}

/// Waits until no node uses a detour, which would distort later measurements. Returns the time that this took.
pub(crate) async fn await_return(world: &World) -> Result<Duration> {
    let started = Instant::now();
    await_links(world, |links| links.is_empty().then(|| started.elapsed())).await
}

async fn write_from(
    world: &World,
    ranges: &[Range],
    site: usize,
) -> Result<(Latencies, Vec<Write>)> {
    let (region, keyspace) = (&world.sites[site].region, world.sites[site].keyspace(Level::Strict));
    let (started, mut latencies, mut writes) = (Instant::now(), Latencies::default(), Vec::new());
    while started.elapsed() < CUT_MIN || writes.len() < ranges.len() {
        let turn = writes.len();
        let key = format!("{}#broken-link/{region}/{turn}", round_robin(ranges, turn).name);
        let (write, result) = put(&keyspace, Level::Strict, site, key, turn.to_string()).await;
        let answer =
            result.with_context(|| format!("a strict put in {region} failed during the cut"))?;
        latencies.add(answer.latency);
        writes.push(write);
    }
    Ok((latencies, writes))
}

/// Polls the status of the first node until `find` returns a result for its links.
async fn await_links<T>(world: &World, find: impl Fn(&[LinkStatus]) -> Option<T>) -> Result<T> {
    let (started, address) = (Instant::now(), world.process(0).address().to_string());
    loop {
        sleep(POLL).await;
        let status = world.sites[0].client.status_of(&address).await;
        let links = status.map(|status| status.health.unwrap_or_default().links);
        if let Some(found) = links.as_deref().ok().and_then(&find) {
            return Ok(found);
        }
        ensure!(
            started.elapsed() < WAIT_MAX,
            "after {WAIT_MAX:?}, the status has the links {links:?}"
        );
    }
}
