//! Measures hedged reads, a count beside an export, and hits of the near cache.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::{StreamExt, TryStreamExt};
use latitude_client::{Client, Keyspace, Level, Scan};
use latitude_testbed::{Cluster, EU};
use serde_json::json;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep};

use crate::closed_loop;
use crate::latency::ms;
use crate::report::{Column, Figures};
use crate::scenario::backup::cost_of;
use crate::scenario::steady;
use crate::scrape::metrics;

const COLUMNS: &[Column] = &[("FIGURE", "/figure", 0), ("VALUE", "/value", 3)];
const RANGES: u64 = 8;
const GETS_PER_SECOND: u32 = 500;

async fn get(keys: &Keyspace) -> Result<()> {
    Ok(keys.get("flags/a").await.map(drop)?)
}

/// Sends gets while `work` runs. Returns their 99th percentile in milliseconds.
async fn p99_during<T>(keys: &Keyspace, work: impl Future<Output = Result<T>>) -> Result<(f64, T)> {
    let (result, took) = steady::during(work, GETS_PER_SECOND, |_| get(keys)).await?;
    Ok((ms(&took, 0.99), result))
}

async fn seconds(count: u64) -> Result<()> {
    sleep(Duration::from_secs(count)).await;
    Ok(())
}

async fn paused_replica(cluster: &Cluster, keys: &Keyspace) -> Result<f64> {
    p99_during(keys, seconds(3)).await?;
    let serving = keys.get("flags/a").await?.receipt.context("a reply has a receipt")?.node;
    for node in cluster.nodes() {
        if keys.client().status_of(&node.address().to_string()).await?.node == serving.0 {
            node.pause().await?;
            let (p99, ()) = p99_during(keys, seconds(3)).await?;
            node.resume().await?;
            cluster.live_within(Duration::from_secs(30)).await?;
            return Ok(p99);
        }
    }
    anyhow::bail!("no node is {serving}")
}

/// The gets that all nodes have received.
async fn gets_received(cluster: &Cluster) -> Result<f64> {
    let mut total = 0.0;
    for node in cluster.nodes() {
        let page = metrics(&node.address().to_string()).await?;
        let gets = page
            .lines()
            .filter(|line| line.starts_with("latitude_operations_total{operation=\"get\""));
        total += gets.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum::<f64>();
    }
    Ok(total)
}

/// The requests for each get of a new client that has 2,000 in flight.
async fn overload(cluster: &Cluster, keys: &Keyspace) -> Result<f64> {
    let (before, began) = (gets_received(cluster).await?, Instant::now());
    let took =
        closed_loop::send(2_000, |_| began.elapsed().as_secs() < 5, |_, _| get(keys)).await?;
    seconds(1).await?;
    Ok((gets_received(cluster).await? - before) / took.len() as f64)
}

/// The mean time of a hit.
async fn cache_hit(keys: &Keyspace) -> Result<Duration> {
    let cached = keys.cached("flags/").await?;
    seconds(2).await?;
    let began = Instant::now();
    for number in 0..200_000 {
        // A hit never yields, and the cache's watch needs this thread.
        if number % 1_000 == 0 {
            yield_now().await;
        }
        ensure!(cached.get("flags/a").await?.value.is_some());
    }
    let time = began.elapsed() / 200_000;
    ensure!(
        cached.cache_stats().is_some_and(|stats| stats.misses == 0),
        "{:?}",
        cached.cache_stats()
    );
    Ok(time)
}

pub(super) async fn measure(
    cluster: &Cluster,
    seeds: &[String],
    binary: &Path,
    rows: u64,
) -> Result<Figures> {
    let mut figures = Vec::new();
    let mut report = |figure: &str, value: f64| {
        figures.push(json!({ "kind": "serving", "figure": figure, "value": value }));
    };
    let connect = |hedged| {
        let builder = Client::builder().seeds(seeds).region(EU).timeout(Duration::from_secs(60));
        builder.hedged_reads(hedged).build().keyspace("default").with_level(Level::Causal)
    };
    let keys = connect(false);
    keys.clone().with_level(Level::Strict).put("flags/a", "on").await?;
    for hedged in [false, true] {
        let p99 = paused_replica(cluster, &connect(hedged)).await?;
        report(&format!("p99 of causal gets with a paused replica, hedged {hedged}, ms"), p99);
    }
    report("requests for each get under overload", overload(cluster, &connect(true)).await?);
    report("a hit of the near cache, us", cache_hit(&connect(true)).await?.as_secs_f64() * 1e6);

    let (loader, key) =
        (connect(false).with_level(Level::Strict).without_session(), |row| format!("row/{row:09}"));
    for range in 1..RANGES {
        loader.client().admin().split_range("default", key(rows * range / RANGES)).await?;
    }
    let put = |row: u64| {
        let filler: String = (0..62_u64)
            .map(|at| format!("{:016x}", (row * 62 + at).wrapping_mul(0x9e37_79b9_7f4a_7c15)))
            .collect();
        loader.put(key(row), format!("\"{filler}\""))
    };
    futures::stream::iter(0..rows)
        .map(put)
        .buffer_unordered(1024)
        .try_for_each(async |_| Ok(()))
        .await?;
    ensure!(loader.count(Scan::prefix("row/")).await?.value == rows);
    // Compactions of the load would distort the first round.
    seconds(15).await?;
    for _ in 0..3 {
        report("p99 of gets alone, ms", p99_during(&keys, seconds(3)).await?.0);
        for name in ["count", "export"] {
            let mut command = Command::new(binary);
            command.args([name, "--to", &seeds[0]]).env_clear();
            let (p99, cost) = p99_during(&keys, cost_of(&mut command)).await?;
            report(&format!("{name}, s"), cost.seconds);
            report(&format!("p99 of gets beside the {name}, ms"), p99);
        }
    }
    Ok(Figures { columns: COLUMNS, rows: figures })
}
