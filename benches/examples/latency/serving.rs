//! Measures hedged reads, a count beside an export, and hits of the near cache.

use std::cell::Cell;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::{StreamExt, TryStreamExt};
use latitude_client::{Client, Keyspace, Level, Scan};
use latitude_testbed::Cluster;
use tokio::task::JoinSet;
use tokio::time::{Instant, interval, sleep};

const RANGES: usize = 8;

/// Starts a get every 2 ms while `work` runs, whether or not earlier ones have ended. Returns their 99th percentile.
async fn p99_during<T>(
    keys: &Keyspace,
    work: impl Future<Output = Result<T>>,
) -> Result<(Duration, T)> {
    let (mut gets, mut ticks, mut work) =
        (JoinSet::new(), interval(Duration::from_millis(2)), Box::pin(work));
    let result = loop {
        tokio::select! {
            result = &mut work => break result?,
            _ = ticks.tick() => {
                let keys = keys.clone();
                gets.spawn(async move { keys.get("flags/a").await.map(|answer| answer.latency) });
            }
        }
    };
    let mut times = gets.join_all().await.into_iter().collect::<Result<Vec<_>, _>>()?;
    times.sort_unstable();
    Ok((times[times.len() * 99 / 100], result))
}

async fn seconds(count: u64) -> Result<()> {
    sleep(Duration::from_secs(count)).await;
    Ok(())
}

async fn paused_replica(cluster: &Cluster, keys: &Keyspace) -> Result<Duration> {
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
fn gets_received(cluster: &Cluster) -> Result<f64> {
    let mut total = 0.0;
    for node in cluster.nodes() {
        let url = format!("http://{}/metrics", node.address());
        let page = Command::new("curl").args(["-sSf", "--noproxy", "*", &url]).output()?.stdout;
        let page = String::from_utf8(page)?;
        let gets = page
            .lines()
            .filter(|line| line.starts_with("latitude_requests_total{operation=\"get\""));
        total += gets.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum::<f64>();
    }
    Ok(total)
}

/// The requests for each get of a new client that has 2,000 in flight.
async fn overload(cluster: &Cluster, keys: &Keyspace) -> Result<f64> {
    let (before, done, began) = (gets_received(cluster)?, Cell::new(0), Instant::now());
    let read = async || {
        while began.elapsed() < Duration::from_secs(5) {
            keys.get("flags/a").await?;
            done.set(done.get() + 1);
        }
        anyhow::Ok(())
    };
    futures::future::try_join_all((0..2_000).map(|_| read())).await?;
    seconds(1).await?;
    Ok((gets_received(cluster)? - before) / f64::from(done.get()))
}

/// The mean time of a hit.
async fn cache_hit(keys: &Keyspace) -> Result<Duration> {
    let cached = keys.cached("flags/").await?;
    seconds(2).await?;
    let began = Instant::now();
    for _ in 0..200_000 {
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

/// Runs the program, and returns its time.
async fn timed(latitude: &str, line: String) -> Result<Duration> {
    let began = Instant::now();
    let mut child = Command::new(latitude)
        .args(line.split(' '))
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()?;
    loop {
        if let Some(status) = child.try_wait()? {
            ensure!(status.success(), "{line}: {status}");
            return Ok(began.elapsed());
        }
        sleep(Duration::from_millis(5)).await;
    }
}

pub(crate) async fn measure(
    cluster: Cluster,
    seeds: Vec<String>,
    latitude: String,
    rows: usize,
) -> Result<()> {
    let connect = |hedged| {
        let builder = Client::builder().seeds(&seeds).region("eu").timeout(Duration::from_secs(60));
        builder.hedged_reads(hedged).build().keyspace("default").with_level(Level::Causal)
    };
    let keys = connect(false);
    keys.clone().with_level(Level::Strict).put("flags/a", "on").await?;
    for hedged in [false, true] {
        let p99 = paused_replica(&cluster, &connect(hedged)).await?;
        println!("p99 of causal gets with a paused replica, hedged {hedged}: {p99:.1?}");
    }
    println!(
        "requests for each get under overload: {:.3}",
        overload(&cluster, &connect(true)).await?
    );
    println!("a hit of the near cache: {:.2?}", cache_hit(&connect(true)).await?);

    let (loader, key) =
        (connect(false).with_level(Level::Strict).without_session(), |row| format!("row/{row:09}"));
    for range in 1..RANGES {
        loader.client().admin().split_range("default", key(rows * range / RANGES)).await?;
    }
    let put = |row| {
        let filler: String = (0..62_u64)
            .map(|at| {
                format!("{:016x}", (row as u64 * 62 + at).wrapping_mul(0x9e37_79b9_7f4a_7c15))
            })
            .collect();
        loader.put(key(row), format!("\"{filler}\""))
    };
    futures::stream::iter(0..rows)
        .map(put)
        .buffer_unordered(1024)
        .try_for_each(async |_| Ok(()))
        .await?;
    ensure!(loader.count(Scan::prefix("row/")).await?.value == rows as u64);
    // Compactions of the load would distort the first round.
    seconds(15).await?;
    for _ in 0..3 {
        let (idle, ()) = p99_during(&keys, seconds(3)).await?;
        let (beside, count) =
            p99_during(&keys, timed(&latitude, format!("count --to {}", seeds[0]))).await?;
        let export =
            p99_during(&keys, timed(&latitude, format!("export --to {}", seeds[0]))).await?.1;
        println!(
            "count {count:.1?}, export {export:.1?}; p99 of gets {idle:.1?} alone, {beside:.1?} beside the count"
        );
    }
    Ok(())
}
