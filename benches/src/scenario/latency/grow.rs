//! Measures client latency while a cluster grows from three nodes to six.
//!
//! ```text
//!   peak of a closed loop ─▶ 40 % of it, open loop: ── quiet ──│── three nodes join, replicas move ──│── quiet ──
//! ```

use std::cell::RefCell;
use std::time::Duration;

use anyhow::Result;
use latitude_client::wire::CreateKeyspaceRequest;
use latitude_client::{Client, Level};
use latitude_testbed::{Cluster, EU};
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::closed_loop;
use crate::report::{Column, Figures};
use crate::run::Progress;
use crate::scenario::steady;

const COLUMNS: &[Column] = &[
    ("PHASE", "/phase", 0),
    ("P99 ms", "/p99_ms", 1),
    ("RATIO", "/p99_ratio", 1),
    ("GOODPUT %", "/goodput_percent", 1),
    ("FAILED", "/failed", 0),
];
const RANGES: u32 = 12;
const CLIENTS: u32 = 64;
const KEYS: u64 = 10_000;
const VALUE: [u8; 1000] = [7; 1000];
/// The open loop's rate, in percent of the peak.
const LOAD: u64 = 40;
const PEAK_DURATION: Duration = Duration::from_secs(8);
const QUIET: Duration = Duration::from_secs(15);
/// Rebalancing counts as finished when no replica has moved for this long.
const SETTLED_AFTER: Duration = Duration::from_secs(25);

/// The second in which a request was due, and its latency (`None` if it failed).
type Sent = (u64, Option<Duration>);

fn key(number: u64) -> String {
    // Spread the keys over the ranges, which divide letters and digits evenly.
    let first = char::from(b'a' + (number % 26) as u8);
    format!("{first}{:06}", number * 7_919 % KEYS)
}

/// Returns the p99 latency, the lowest goodput of any second, and the number of failures. Goodput is the
/// fraction of requests that succeeded within one second.
fn summarize(sent: &[Sent], seconds: std::ops::Range<u64>) -> (Duration, f64, usize) {
    let within: Vec<_> = sent.iter().filter(|(at, _)| seconds.contains(at)).collect();
    let mut latencies: Vec<_> = within.iter().filter_map(|(_, latency)| *latency).collect();
    latencies.sort_unstable();
    let p99 = latencies.get(latencies.len() * 99 / 100).copied().unwrap_or_default();
    let goodput = seconds.map(|second| {
        let of_second = within.iter().filter(|(at, _)| *at == second);
        let is_good = |latency: &Option<Duration>| latency.is_some_and(|l| l.as_secs() < 1);
        let good = of_second.clone().filter(|(_, latency)| is_good(latency)).count();
        good as f64 / of_second.count().max(1) as f64
    });
    (p99, goodput.fold(1.0, f64::min), within.len() - latencies.len())
}

/// Adds the nodes. Returns the seconds from `began` until the first joined, and until the last replica moved.
async fn grow(cluster: &mut Cluster, client: &Client, began: Instant) -> Result<(u64, u64)> {
    sleep(QUIET).await;
    let joined = began.elapsed().as_secs();
    for _ in 0..3 {
        cluster.add_node(EU).await?;
    }
    let mut moving = Instant::now();
    while moving.elapsed() < SETTLED_AFTER {
        let moves = client.admin().moves().await?.moves;
        if moves.iter().any(|one| one.ended_unix_ms == 0) {
            moving = Instant::now();
        }
        sleep(Duration::from_millis(500)).await;
    }
    Ok((joined, (moving - began).as_secs()))
}

pub(super) async fn measure(
    cluster: &mut Cluster,
    client: &Client,
    progress: Progress<'_>,
) -> Result<Figures> {
    let request =
        CreateKeyspaceRequest { name: "grow".into(), ranges: RANGES, ..Default::default() };
    client.admin().create_keyspace(request).await?;
    let keyspace = &client.keyspace("grow").with_level(Level::Strict);
    let put = |number| async move {
        anyhow::Ok(keyspace.put(key(number), VALUE.to_vec()).await.map(drop)?)
    };
    let end = Instant::now() + PEAK_DURATION;
    let write = |client: u32, done: u64| put(done * u64::from(CLIENTS) + u64::from(client));
    let took = closed_loop::send(CLIENTS, |_| Instant::now() < end, write).await?;
    let peak = took.len() / PEAK_DURATION.as_secs();
    let rate = (peak * LOAD / 100).max(1) as u32;
    progress(&format!("peak {peak} strict puts/s; sending {rate} requests/s, half of them gets"));

    let (sent, began) = (&RefCell::new(Vec::<Sent>::new()), Instant::now());
    let request = |number: u32| async move {
        let has_succeeded = match number % 2 {
            0 => put(number.into()).await.is_ok(),
            _ => keyspace.get(key(number.into())).await.is_ok(),
        };
        let due = Duration::from_secs(number.into()) / rate;
        sent.borrow_mut().push((due.as_secs(), has_succeeded.then(|| (began + due).elapsed())));
        Ok(())
    };
    let growth = Box::pin(grow(cluster, client, began));
    let ((joined, rested), _) = steady::during(growth, rate, request).await?;
    let replicas: Vec<_> = client.admin().nodes().await?.iter().map(|node| node.replicas).collect();
    progress(&format!(
        "the nodes joined at {joined} s, and had {replicas:?} replicas at {rested} s"
    ));

    let sent = sent.take();
    let (quiet, ..) = summarize(&sent, 2..joined);
    let mut rows = [("quiet", 2..joined), ("growing", joined..rested)].map(|(phase, seconds)| {
        let (p99, goodput, failed) = summarize(&sent, seconds);
        json!({
            "kind": "grow", "phase": phase, "goodput_percent": goodput * 100.0, "failed": failed,
            "p99_ms": p99.as_secs_f64() * 1e3, "p99_ratio": p99.div_duration_f64(quiet),
        })
    });
    if sent.iter().any(|(_, latency)| latency.is_none()) {
        progress("a request failed");
        rows[1]["failure"] = json!("a request failed");
    }
    Ok(Figures { columns: COLUMNS, rows: rows.into() })
}
