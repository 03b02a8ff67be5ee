//! Measures the resource usage of nodes with many idle ranges.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use clap::ValueEnum;
use latitude_client::Client;
use latitude_client::wire::{CreateKeyspaceRequest, RangeStatus};
use latitude_testbed::Cluster;
use tokio::time::{Instant, sleep, sleep_until};

use crate::closed_loop;
use crate::cluster::{Subject, Wiring};
use crate::report::IdleRow;
use crate::run::{Idle, Progress};
use crate::scenario::steady;
use crate::target::TemporaryClusters;

/// Larger counts are spread over several keyspaces, so that creating one does not time out on a busy machine.
const KEYSPACE_RANGES_MAX: u32 = 250;
/// Creating hundreds of ranges takes a while.
const CREATE_TIMEOUT: Duration = Duration::from_secs(120);
/// The measurement starts when no leader has changed for this long.
const STABLE_FOR: Duration = Duration::from_secs(10);
/// The timeout for leaders to become stable.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The clients that saturate a range.
const CLIENTS: u32 = 64;

/// The strict puts to one range beside the idle ones.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
#[expect(missing_docs, reason = "clap would repeat the comments in the help of the flag")]
pub enum Beside {
    Nothing,
    Trickle,
    Flood,
}

impl Beside {
    /// Writes to the default keyspace for the length of a window. Returns the number of puts.
    async fn run(self, client: &Client, window: Duration) -> Result<u64> {
        let (keyspace, end) = (&client.keyspace("default"), Instant::now() + window);
        let put = |key: u32| async move {
            Box::pin(keyspace.put(format!("key{key}"), "value")).await?;
            anyhow::Ok(())
        };
        let latencies = match self {
            Self::Nothing => return Ok(0),
            Self::Trickle => {
                steady::send(1, |number| u64::from(number) < window.as_secs(), put).await
            }
            Self::Flood => {
                closed_loop::send(CLIENTS, |_| Instant::now() < end, |key, _| put(key)).await
            }
        };
        Ok(latencies?.len())
    }
}

/// Starts a cluster with `ranges` additional ranges, and measures it beside each load.
pub(crate) async fn measure(
    clusters: &TemporaryClusters,
    idle: &Idle,
    ranges: u32,
    progress: Progress<'_>,
) -> Result<Vec<IdleRow>> {
    let binary = clusters.binaries.first().context("no binary was given")?;
    let dir = clusters.dir.as_ref();
    let subject =
        Subject::start(binary, String::new(), dir, clusters.nodes, Wiring::Counted).await?;
    let client = Client::builder().seeds(&subject.addresses).timeout(CREATE_TIMEOUT).build();
    for first in (0..ranges).step_by(KEYSPACE_RANGES_MAX as usize) {
        let (name, ranges) = (format!("idle{first}"), KEYSPACE_RANGES_MAX.min(ranges - first));
        let request = CreateKeyspaceRequest { name, ranges, ..Default::default() };
        client.admin().create_keyspace(request).await.map_err(|error| anyhow!("{error}"))?;
    }
    progress(&format!("{ranges} ranges: waiting for stable leaders"));
    let led = await_stable_leaders(&client).await?;
    let mut rows = Vec::new();
    for beside in &idle.beside {
        progress(&format!("{ranges} ranges: measuring for {} s", idle.window.as_secs()));
        let row = Box::pin(measure_window(&subject, &client, *beside, idle.window)).await?;
        rows.push(IdleRow { ranges, total_ranges: led, ..row });
    }
    if let Some(last) = rows.last_mut() {
        last.failover = kill_one(&subject).await?;
    }
    Ok(rows)
}

/// Measures the nodes during one load. The caller adds the counts of ranges.
async fn measure_window(
    subject: &Subject,
    client: &Client,
    beside: Beside,
    window: Duration,
) -> Result<IdleRow> {
    let read = || async {
        subject.usages().await?.context("cannot read the resource usage of an external cluster")
    };
    let (before, sent_before) = (read().await?, subject.bytes_sent().unwrap_or_default());
    let started = Instant::now();
    let puts = beside.run(client, window).await?;
    sleep_until(started + window).await;
    let seconds = started.elapsed().as_secs_f64();
    let (after, sent_after) = (read().await?, subject.bytes_sent().unwrap_or_default());

    let cpu = before.iter().zip(&after);
    let sent = sent_before.iter().zip(&sent_after);
    Ok(IdleRow {
        ranges: 0,
        total_ranges: 0,
        puts_per_second: puts as f64 / seconds,
        seconds,
        cpu_percent: cpu
            .map(|(before, after)| {
                after.cpu.saturating_sub(before.cpu).as_secs_f64() / seconds * 100.0
            })
            .collect(),
        resident: after.iter().map(|usage| usage.resident).collect(),
        sent_per_second: sent.map(|(before, after)| (after - before) as f64 / seconds).collect(),
        failover: None,
    })
}

/// Kills the last node, and returns the time until the first node reports a live leader for every range.
/// Returns `None` unless there are exactly three nodes and each leads a range: with more nodes, the first
/// does not hold every range.
async fn kill_one(subject: &Subject) -> Result<Option<Duration>> {
    let Some([first, _, last]) = subject.cluster().map(Cluster::nodes) else { return Ok(None) };
    let client =
        Client::builder().seeds([first.address().to_string()]).timeout(CREATE_TIMEOUT).build();
    let leaders = async || {
        let ranges = client.admin().ranges("").await.map_err(|error| anyhow!("{error}"))?;
        anyhow::Ok(ranges.iter().map(|range| range.leader).collect::<BTreeSet<_>>())
    };
    let before = leaders().await?;
    if before.len() < 3 {
        return Ok(None);
    }
    let killed = Instant::now();
    last.kill9().await?;
    loop {
        sleep(Duration::from_millis(200)).await;
        let now = leaders().await?;
        if now.len() < 3 && !now.contains(&0) {
            return Ok(Some(killed.elapsed()));
        }
        ensure!(
            killed.elapsed() < SETTLE_TIMEOUT,
            "some ranges still have no leader {SETTLE_TIMEOUT:?} after a node was killed"
        );
    }
}

/// Waits until every range has had the same leader for [`STABLE_FOR`]. Returns the number of ranges.
pub(crate) async fn await_stable_leaders(client: &Client) -> Result<usize> {
    let deadline = Instant::now() + SETTLE_TIMEOUT;
    let mut seen: Vec<(u64, u32, u64)> = Vec::new();
    let mut since = Instant::now();
    loop {
        let ranges = client.admin().ranges("").await.map_err(|error| anyhow!("{error}"))?;
        let now: Vec<_> = ranges.iter().map(leadership).collect();
        let all_led = now.iter().all(|(_, leader, _)| *leader != 0);
        if !all_led || now != seen {
            (seen, since) = (now, Instant::now());
        } else if since.elapsed() >= STABLE_FOR {
            return Ok(seen.len());
        }
        let leaderless = seen.iter().filter(|(_, leader, _)| *leader == 0).count();
        ensure!(
            Instant::now() < deadline,
            "leaders did not become stable within {SETTLE_TIMEOUT:?}; {leaderless} ranges have no leader"
        );
        sleep(POLL_INTERVAL).await;
    }
}

fn leadership(range: &RangeStatus) -> (u64, u32, u64) {
    (range.range_id, range.leader, range.term)
}
