//! Kills the holder of a lock. A waiting process takes the lock over, and a third region watches.
//!
//! ```text
//!   eu   latitude elect ── holds ── kill -9
//!   us        latitude elect ── waits ──────── the TTL passes ── holds, with a higher fence
//!   ap   observer:      eu                                       us
//! ```

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use latitude_client::{Leader, Observer};
use latitude_testbed::{Binary, Process};
use tokio::time::{Instant, sleep, timeout};

use crate::world::{WAIT_MAX, World};

/// The name of the lock.
pub(crate) const LOCK: &str = "scheduler";
pub(crate) const TTL: &str = "5s";

/// The sites of the first holder, the second holder and the watcher.
const FIRST: usize = 0;
const SECOND: usize = 1;
const WATCHER: usize = 2;

const POLL: Duration = Duration::from_millis(20);

/// The results of the scene.
pub(crate) struct Takeover {
    /// The time, the client's region and the event.
    pub(crate) events: Vec<(Duration, String, String)>,
    /// The time from the kill until the watcher saw the second holder.
    pub(crate) took: Duration,
}

/// Runs two candidates, and kills the one that holds the lock.
///
/// # Errors
/// If the lock does not pass to the second candidate with a higher fence.
pub(crate) async fn show(
    world: &World,
    mut progress: impl FnMut(&str) -> std::io::Result<()>,
) -> Result<Takeover> {
    let region = |site: usize| world.sites[site].region.as_str();
    let started = Instant::now();
    let mut events = Vec::new();
    let mut record = |site: usize, event: String| {
        events.push((started.elapsed(), region(site).to_string(), event));
    };
    let seen = |site: usize, fence: u64| format!("sees {} with fence {fence}", region(site));
    let mut observer = world.sites[WATCHER].client.locks().observe(LOCK).await?;

    progress("taking the lock")?;
    let mut first = campaign(world, FIRST)?;
    let old = printed(&first, fence).await?;
    record(FIRST, format!("process {} holds the lock with fence {old}", first.pid()));
    expect_holder(&mut observer, region(FIRST), old).await?;
    record(WATCHER, seen(FIRST, old));

    let mut second = campaign(world, SECOND)?;
    printed(&second, |line| line.starts_with("waiting").then_some(())).await?;
    record(SECOND, format!("process {} waits for the lock", second.pid()));

    progress("waiting for the lock to expire")?;
    record(FIRST, format!("kill -9 {}", first.pid()));
    first.kill9().await?;
    let killed = Instant::now();
    let new = printed(&second, fence).await?;
    ensure!(new > old, "the second holder has the fence {new}, and the first had {old}");
    record(SECOND, format!("process {} holds the lock with fence {new}", second.pid()));
    expect_holder(&mut observer, region(SECOND), new).await?;
    record(WATCHER, seen(SECOND, new));
    let took = killed.elapsed();

    second.terminate()?;
    timeout(WAIT_MAX, second.wait()).await.context("the second holder does not exit")??;
    Ok(Takeover { events, took })
}

/// Starts a process that waits for the lock, stores its region in it, and holds it until a signal.
fn campaign(world: &World, site: usize) -> Result<Process> {
    let region = &world.sites[site].region;
    let seeds: Vec<String> =
        world.cluster.client_addresses(region).iter().map(ToString::to_string).collect();
    let elect = Binary::new(&world.program).args(["elect", LOCK, region, "--ttl", TTL]).args([
        "--region",
        region,
        "--to",
        &seeds.join(","),
    ]);
    Process::spawn(&elect, &world.cluster.dir().join(format!("elect-{region}.log")))
}

fn fence(line: &str) -> Option<u64> {
    line.parse().ok()
}

/// Waits until a process has printed a line that `parse` accepts.
async fn printed<T>(process: &Process, parse: impl Fn(&str) -> Option<T>) -> Result<T> {
    let started = Instant::now();
    loop {
        let output = fs::read_to_string(process.log())?;
        let mut whole_lines =
            output.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n'));
        if let Some(found) = whole_lines.find_map(&parse) {
            return Ok(found);
        }
        ensure!(
            started.elapsed() < WAIT_MAX,
            "`latitude elect` made no progress within {WAIT_MAX:?}. Its output:\n{output}"
        );
        sleep(POLL).await;
    }
}

/// Waits for the next holder, and checks that it is the expected one.
async fn expect_holder(observer: &mut Observer, region: &str, expected: u64) -> Result<()> {
    loop {
        let next = timeout(WAIT_MAX, observer.next()).await;
        let next = next.with_context(|| format!("the watcher did not see {region}"))??;
        if let Some(Leader { value, fence, .. }) = next {
            ensure!(
                value == region && fence == expected,
                "the watcher saw {value:?} with fence {fence} instead of {region} with fence {expected}"
            );
            return Ok(());
        }
    }
}
