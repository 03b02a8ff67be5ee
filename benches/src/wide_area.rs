//! Measures requests between distant regions: local ones against nodes side by side, strict ones against their limits.
//!
//! ```text
//!   three nodes, links without delay ─▶ local put and get, in each region ───┐
//!   three nodes, 80, 150 and 220 ms apart ─▶ the same ───────────────────────┴─▶ p50 and p99 side by side
//!                       ├─▶ strict requests, scans and traffic, beside their limits and etcd
//!                       └─▶ time until writes are folded; a strict get right after a causal put; lengths of tokens
//! ```
//!
//! Clients send one request after another, so that latencies do not include queueing. Only [`transactions`] come at a
//! steady rate, in a cluster of their own.

mod costs;
mod etcd;
mod latitude;
mod transactions;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use bytes::Bytes;
use clap::ValueEnum;
use futures::future::try_join_all;
use latitude_client::wire::CreateKeyspaceRequest;
use latitude_client::{Client, Keyspace, Level, ReceiptDetail, Session};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep, sleep_until};

use self::costs::Costs;
use crate::cluster::{Subject, Wiring};
use crate::idle::await_stable_leaders;
use crate::keys::Keys;
use crate::latency::{histogram, ms};
use crate::peer::Peer;
use crate::report::Figures;
use crate::run::Progress;
use crate::scrape::{self, Buckets};
use crate::target::TemporaryClusters;

const KEYSPACE: &str = "wide";
const RANGES: u32 = 16;
/// Creating the ranges takes a while.
const CREATE_TIMEOUT: Duration = Duration::from_secs(120);
const TIMEOUT: Duration = Duration::from_secs(10);
/// The number of keys per client.
const KEYS: u32 = 500;
/// Writes per second in each region while the fold delay is measured.
const FOLDS_PER_SECOND: u32 = 50;
/// How long the fold delay is measured.
const FOLD_DURATION: Duration = Duration::from_secs(6);
/// The number of strict reads, each right after a causal write of its session.
const STRICT_READS: usize = 16;
/// The number of measured sessions per region, and of operations per session.
const SESSIONS: u32 = 2;
const SESSION_OPERATIONS: u32 = 40;
/// The pause between two operations of such a session.
const THINK_TIME: Duration = Duration::from_millis(100);

/// The options of the wide-area measurement.
#[derive(Clone, Debug)]
pub struct WideArea {
    /// The number of operations of each kind per client.
    pub operations: u32,
    /// The parts to measure.
    pub parts: Vec<WideAreaPart>,
    /// The duration of each row of queries or orders.
    pub window: Duration,
}

/// A part of the wide-area measurement.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
#[expect(missing_docs, reason = "clap would repeat the comments in the help of the flag")]
pub enum WideAreaPart {
    Requests,
    Queries,
    Orders,
}

/// The results of one region.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct WideAreaRow {
    pub(crate) region: String,
    /// For each operation: its name, p50 and p99 side by side, and p50 and p99 far apart, in milliseconds.
    pub(crate) near: Vec<(String, [f64; 2], [f64; 2])>,
    /// The time from a write's origin timestamp until its origin has applied the fold: p50 and p99 in
    /// milliseconds, rounded up to bucket bounds.
    pub(crate) folded: [f64; 2],
    /// The longest round trip to another region, in milliseconds.
    pub(crate) round_trip: f64,
    /// p50 of a strict get in a session without writes, and right after the session's own causal put.
    pub(crate) strict: [f64; 2],
    /// The median and maximum length of the tokens of sessions that use all four levels, in base64
    /// characters.
    pub(crate) token: [u64; 2],
}

/// Starts the clusters, one after the other, and measures them.
pub(crate) async fn measure(
    clusters: &TemporaryClusters,
    wide: &WideArea,
    seed: u64,
    progress: Progress<'_>,
) -> Result<(Vec<WideAreaRow>, Vec<Figures>)> {
    let (etcd, others): (Vec<_>, Vec<_>) =
        clusters.binaries.iter().partition(|binary| Peer::of(binary) == Some(Peer::Etcd));
    let binary = *others
        .first()
        .context("--wide-area needs a build of Latitude: use --binary latitude,etcd")?;
    let (mut rows, mut tables) = (Vec::new(), Vec::new());
    if wide.parts.contains(&WideAreaPart::Requests) {
        let etcd = etcd.first().copied();
        let (regions, costs) =
            Box::pin(requests(clusters, binary, etcd, wide, seed, progress)).await?;
        (rows, tables) = (regions, vec![costs]);
    }
    if wide.parts.iter().any(|part| *part != WideAreaPart::Requests) {
        let apart =
            Subject::start(binary, String::new(), clusters.dir.as_ref(), 3, Wiring::Published)
                .await?;
        tables.push(Box::pin(transactions::measure(&apart, wide, progress)).await?);
    }
    Ok((rows, tables))
}

async fn requests(
    clusters: &TemporaryClusters,
    binary: &Path,
    etcd: Option<&PathBuf>,
    wide: &WideArea,
    seed: u64,
    progress: Progress<'_>,
) -> Result<(Vec<WideAreaRow>, Figures)> {
    let etcd_costs = match etcd {
        Some(program) => {
            progress("far apart: etcd");
            Box::pin(etcd::measure(program, clusters.dir.as_ref())).await?
        }
        None => Costs::new(),
    };

    let start = |wiring| Subject::start(binary, String::new(), clusters.dir.as_ref(), 3, wiring);
    let together = start(Wiring::Counted).await?;
    progress("side by side: waiting for stable leaders");
    let clients = prepare(&together).await?;
    let mut side_by_side = Vec::new();
    for client in &clients {
        progress(&format!("side by side: {}", client.region));
        side_by_side.push(near(client, wide, seed).await?);
    }
    drop((clients, together));

    let apart = start(Wiring::Published).await?;
    progress("far apart: waiting for stable leaders");
    Box::pin(latitude::prepare(&apart)).await?;
    let clients = prepare(&apart).await?;
    let mut rows = Vec::new();
    for (client, side_by_side) in clients.iter().zip(side_by_side) {
        progress(&format!("far apart: {}", client.region));
        let far = near(client, wide, seed).await?;
        let near = side_by_side.into_iter().zip(far);
        rows.push(WideAreaRow {
            region: client.region.clone(),
            near: near.map(|((name, near), (_, far))| (name, near, far)).collect(),
            folded: [0.0; 2],
            round_trip: apart.round_trip_max(&client.region).as_secs_f64() * 1e3,
            strict: [0.0; 2],
            token: [0; 2],
        });
    }
    progress("far apart: measuring the fold delay");
    for (row, folded) in rows.iter_mut().zip(folded(&clients).await?) {
        row.folded = folded;
    }
    progress("far apart: sessions");
    let sessions =
        clients.iter().zip(0..).map(|(client, turn)| strict(client, turn * STRICT_READS));
    for (row, strict) in rows.iter_mut().zip(try_join_all(sessions).await?) {
        row.strict = strict;
    }
    progress("far apart: tokens");
    let of_sessions = clients.iter().enumerate().map(|(at, client)| {
        let clients = &clients;
        async move { tokens(client, clients, seed ^ at as u64).await }
    });
    for (row, token) in rows.iter_mut().zip(try_join_all(of_sessions).await?) {
        row.token = token;
    }
    let latitude_costs = Box::pin(latitude::measure(&apart, binary, progress)).await?;
    Ok((rows, costs::compare(&latitude_costs, &etcd_costs)))
}

/// A client in a region.
struct RegionClient {
    region: String,
    /// The address of the region's node, for scraping metrics.
    node: String,
    keyspace: Keyspace,
    keys: Arc<Keys>,
}

impl RegionClient {
    /// Returns the key with this index.
    fn key(&self, index: u32) -> Bytes {
        Bytes::copy_from_slice(self.keys.get(u64::from(index % KEYS)))
    }
}

async fn prepare(subject: &Subject) -> Result<Vec<RegionClient>> {
    let admin = Client::builder().seeds(&subject.addresses).timeout(CREATE_TIMEOUT).build();
    let request =
        CreateKeyspaceRequest { name: KEYSPACE.into(), ranges: RANGES, ..Default::default() };
    admin.admin().create_keyspace(request).await.map_err(|error| anyhow!("{error}"))?;
    await_stable_leaders(&admin).await?;
    let keys = Arc::new(Keys::new(u64::from(KEYS)));
    let nodes = subject.regions.iter().zip(&subject.addresses);
    let clients = nodes.map(|(region, node)| {
        let seeds = subject.addresses_from(region);
        let client = Client::builder().seeds(&seeds).region(region).timeout(TIMEOUT);
        // A hedged read could be served in another region, which would end the run.
        let client = client.hedged_reads(false).build();
        let keyspace =
            client.keyspace(KEYSPACE).with_receipt(ReceiptDetail::Short).without_session();
        RegionClient {
            region: region.clone(),
            node: node.clone(),
            keyspace,
            keys: Arc::clone(&keys),
        }
    });
    let clients: Vec<_> = clients.collect();
    for client in &clients {
        // Warm up: open connections, learn routes and create origins.
        try_join_all((0..KEYS).map(|index| client.keyspace.put(client.key(index), "first")))
            .await?;
    }
    Ok(clients)
}

/// Runs one operation after another. Returns p50 and p99 of each kind, in milliseconds.
async fn near(
    client: &RegionClient,
    wide: &WideArea,
    seed: u64,
) -> Result<Vec<(String, [f64; 2])>> {
    let mut rng = SmallRng::seed_from_u64(seed);
    let mut rows = Vec::new();
    for (name, level, writes) in [
        ("causal put", Level::Causal, true),
        ("causal get", Level::Causal, false),
        ("eventual get", Level::Eventual, false),
    ] {
        let keyspace = client.keyspace.clone().with_level(level).with_session(Session::new());
        let mut took = histogram();
        for _ in 0..wide.operations {
            let key = client.key(rng.random_range(0..KEYS));
            let started = Instant::now();
            let by = match writes {
                true => keyspace.put(key, "near").await.map(|answer| answer.receipt),
                false => keyspace.get(key).await.map(|answer| answer.receipt),
            };
            took.saturating_record(started.elapsed().as_micros() as u64);
            let by = by.map_err(|error| anyhow!("{name}: {error}"))?;
            let by = by.map(|receipt| receipt.region).unwrap_or_default();
            ensure!(by == client.region, "a {name} from {} was served in {by:?}", client.region);
        }
        rows.push((name.to_string(), [ms(&took, 0.5), ms(&took, 0.99)]));
    }
    Ok(rows)
}

/// Writes steadily in every region at once, and measures the time until the writes of each region are folded.
async fn folded(clients: &[RegionClient]) -> Result<Vec<[f64; 2]>> {
    let counted = || async {
        let buckets = clients.iter().map(|client| scrape::folded(&client.node));
        try_join_all(buckets).await
    };
    let before: Vec<Buckets> = counted().await?;
    let begun = Instant::now();
    let writers = clients.iter().map(|client| async move {
        let keyspace = client.keyspace.clone().with_level(Level::Causal);
        let mut count = 0;
        while begun.elapsed() < FOLD_DURATION {
            let put = keyspace.put(client.key(count), "to be folded").await;
            put.map_err(|error| anyhow!("{error}"))?;
            count += 1;
            sleep_until(begun + Duration::from_secs(1) * count / FOLDS_PER_SECOND).await;
        }
        Ok::<_, anyhow::Error>(u64::from(count))
    });
    let written = try_join_all(writers).await?;
    // Wait until the last writes are folded too.
    sleep(Duration::from_secs(3)).await;
    let after = counted().await?;
    let rows = before.iter().zip(after).zip(written).map(|((before, after), written)| {
        let folded = after.since(before);
        ensure!(
            folded.count() >= written,
            "only {} of {written} writes were folded within 3 s",
            folded.count()
        );
        Ok([folded.quantile(0.5) * 1e3, folded.quantile(0.99) * 1e3])
    });
    rows.collect()
}

/// p50 of a strict get in a session without writes, and of one right after the session's own causal put. It uses
/// the keys from `first_key` on.
async fn strict(client: &RegionClient, first_key: usize) -> Result<[f64; 2]> {
    let (mut alone, mut after) = (histogram(), histogram());
    let mut all_seen = true;
    for at in 0..STRICT_READS {
        let key = client.key((first_key + at) as u32);
        for (writes, took) in [(false, &mut alone), (true, &mut after)] {
            let session = client.keyspace.clone().with_session(Session::new());
            let value = format!("{at}");
            if writes {
                let near = session.clone().with_level(Level::Causal);
                near.put(key.clone(), value.clone()).await.map_err(|error| anyhow!("{error}"))?;
            }
            let started = Instant::now();
            let got = session.with_level(Level::Strict).get(key.clone()).await;
            took.saturating_record(started.elapsed().as_micros() as u64);
            let got = got.map_err(|error| anyhow!("{error}"))?.value;
            all_seen &= !writes || got.is_some_and(|got| got.bytes == value.as_bytes());
        }
        sleep(THINK_TIME).await;
    }
    ensure!(all_seen, "a session did not see its own write");
    Ok([ms(&alone, 0.5), ms(&after, 0.5)])
}

/// Runs sessions that read and write at all levels, and send a third of their operations to a random region.
/// Returns the median and maximum token length.
async fn tokens(home: &RegionClient, all: &[RegionClient], seed: u64) -> Result<[u64; 2]> {
    let mut rng = SmallRng::seed_from_u64(seed);
    let mut lengths = BTreeMap::<u64, u64>::new();
    for _ in 0..SESSIONS {
        let session = Session::new();
        for _ in 0..SESSION_OPERATIONS {
            let at = if rng.random_ratio(1, 3) { all.choose(&mut rng) } else { None };
            let at = at.unwrap_or(home);
            let level = *Level::ALL.choose(&mut rng).expect("there are levels");
            let keyspace = at.keyspace.clone().with_level(level).with_session(session.clone());
            let key = home.key(rng.random_range(0..KEYS));
            let done = match rng.random_ratio(1, 2) {
                true => keyspace.put(key, "by a session").await.map(drop),
                false => keyspace.get(key).await.map(drop),
            };
            done.map_err(|error| anyhow!("{level}: {error}"))?;
            let token = session.token().context("the session has no token after an operation")?;
            *lengths.entry(token.len() as u64).or_default() += 1;
            sleep(THINK_TIME).await;
        }
    }
    let half = lengths.values().sum::<u64>() / 2;
    let mut below = 0;
    let median = lengths.iter().find(|(_, count)| {
        below += **count;
        below > half
    });
    let largest = lengths.last_key_value().map_or(0, |(length, _)| *length);
    Ok([median.map_or(0, |(length, _)| *length), largest])
}
