//! Measures client latency while a cluster grows from three nodes to six.
//!
//! ```text
//!   peak of a closed loop ─▶ 40 % of it, open loop: ── quiet ──│── three nodes join, replicas move ──│── quiet ──
//! ```
//!
//! The open loop sends each request on schedule, however slow the replies are, and measures latency from the
//! scheduled time.

use std::sync::Arc;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};
use latitude_client::wire::CreateKeyspaceRequest;
use latitude_client::{Client, Keyspace, Level};
use latitude_testbed::Cluster;
use tokio::time::{Instant, sleep, sleep_until};

const RANGES: u32 = 12;
const CLIENTS: u64 = 64;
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

/// Measures the peak throughput with closed-loop clients, in puts per second.
async fn peak(keyspace: &Keyspace) -> Result<u64> {
    let done = Arc::new(AtomicU64::new(0));
    let until = Instant::now() + PEAK_DURATION;
    let clients = (0..CLIENTS).map(|client| {
        let (keyspace, done) = (keyspace.clone(), Arc::clone(&done));
        tokio::spawn(async move {
            let mut number = client;
            while Instant::now() < until {
                keyspace.put(key(number), VALUE.to_vec()).await?;
                number += CLIENTS;
                done.fetch_add(1, Ordering::Relaxed);
            }
            Ok::<_, latitude_client::Error>(())
        })
    });
    for client in clients.collect::<Vec<_>>() {
        client.await??;
    }
    Ok(done.load(Ordering::Relaxed) / PEAK_DURATION.as_secs())
}

/// Sends `rate` requests per second until the task is dropped.
async fn send(keyspace: Keyspace, rate: u64, began: Instant, sent: Arc<Mutex<Vec<Sent>>>) {
    for number in 0.. {
        let due = began + Duration::from_micros(number * 1_000_000 / rate);
        sleep_until(due).await;
        let (keyspace, sent) = (keyspace.clone(), Arc::clone(&sent));
        tokio::spawn(async move {
            let answer = if number % 2 == 0 {
                keyspace.put(key(number), VALUE.to_vec()).await.map(drop)
            } else {
                keyspace.get(key(number)).await.map(drop)
            };
            let latency = answer.is_ok().then(|| due.elapsed());
            sent.lock().expect("the lock is not poisoned").push(((due - began).as_secs(), latency));
        });
    }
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

pub(crate) async fn measure(mut cluster: Cluster, client: Client) -> Result<()> {
    let request =
        CreateKeyspaceRequest { name: "grow".into(), ranges: RANGES, ..Default::default() };
    client.admin().create_keyspace(request).await?;
    let keyspace = client.keyspace("grow").with_level(Level::Strict);
    let peak = peak(&keyspace).await?;
    let rate = peak * LOAD / 100;
    println!("peak {peak} strict puts/s; open loop: {rate} requests/s, half of them gets");

    let sent = Arc::new(Mutex::new(Vec::new()));
    let began = Instant::now();
    let sending = tokio::spawn(send(keyspace, rate.max(1), began, Arc::clone(&sent)));
    sleep(QUIET).await;
    let joined = began.elapsed().as_secs();
    for _ in 0..3 {
        cluster.add_node("eu").await?;
    }
    let mut moving = Instant::now();
    while moving.elapsed() < SETTLED_AFTER {
        let moves = client.admin().moves().await?.moves;
        if moves.iter().any(|one| one.ended_unix_ms == 0) {
            moving = Instant::now();
        }
        sleep(Duration::from_millis(500)).await;
    }
    let rested = (moving - began).as_secs();
    sending.abort();
    sleep(Duration::from_secs(2)).await;
    let sent = std::mem::take(&mut *sent.lock().expect("the lock is not poisoned"));
    let nodes = client.admin().nodes().await?;
    let replicas: Vec<_> = nodes.iter().map(|node| node.replicas).collect();
    println!(
        "three nodes joined after {joined} s, the last replica moved after {rested} s: {replicas:?} replicas"
    );
    let (quiet, ..) = summarize(&sent, 2..joined);
    for (name, seconds) in [("quiet", 2..joined), ("growing", joined..rested)] {
        let (p99, goodput, failed) = summarize(&sent, seconds);
        println!(
            "{name:8} p99 {:6.1} ms ({:.1} ×), goodput at least {:.1} % in each second, {failed} failed",
            p99.as_secs_f64() * 1e3,
            p99.as_secs_f64() / quiet.as_secs_f64(),
            goodput * 100.0,
        );
    }
    ensure!(sent.iter().all(|(_, latency)| latency.is_some()), "a request failed");
    Ok(())
}
