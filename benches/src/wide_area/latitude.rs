//! Measures the costs of distance for Latitude, from one region after another.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use latitude_client::wire::{CreateKeyspaceRequest, RegionReplicas};
use latitude_client::{Client, Commit, Keyspace, Level, Scan, Transaction, Tx};
use latitude_testbed::{AP, Binary, Cluster, EU, Process, US};
use tokio::time::{Instant, sleep, sleep_until};

use super::costs::{
    Cost, Costs, IDLE_RANGES, RANGES, REGIONS, REPEATS, bytes_per_put, key, mean_ms,
};
use crate::cluster::Subject;
use crate::run::Progress;

/// The keyspaces. Only [`PLACED`] has a placement.
const SPREAD: &str = "spread";
const PLACED: &str = "placed";
const IDLE: &str = "idle";
const ORDERS: &str = "orders";
const LOG_ONLY: &str = "log-only";

/// Replicas refresh the closed timestamp of a range for 10 s after its last use, and 6 s later it is quiet.
const QUIET_AFTER: Duration = Duration::from_secs(18);
/// The pause before a request that must not profit from the previous one.
const PAUSE: Duration = Duration::from_millis(500);
const TIMEOUT: Duration = Duration::from_secs(60);

/// Creates the keyspaces. Call it long before [`measure`], so that leaders have moved and ranges are quiet.
pub(super) async fn prepare(subject: &Subject) -> Result<()> {
    let client = subject.creator().without_session();
    let central = [US, EU, AP].map(|region| RegionReplicas { region: region.into(), replicas: 1 });
    for (name, ranges) in
        [(IDLE, IDLE_RANGES), (SPREAD, RANGES), (PLACED, RANGES), (ORDERS, 1), (LOG_ONLY, RANGES)]
    {
        let request = CreateKeyspaceRequest {
            name: name.into(),
            split_at: (1..ranges).map(|range| key(range).into()).collect(),
            place: if name == PLACED { central.to_vec() } else { Vec::new() },
            log_only: name == LOG_ONLY,
            ..Default::default()
        };
        client.admin().create_keyspace(request).await?;
        fill(&client.keyspace(name), ranges).await?;
    }
    Ok(())
}

pub(super) async fn measure(
    subject: &Subject,
    program: &Path,
    progress: Progress<'_>,
) -> Result<Costs> {
    let cluster = subject.cluster().context("the cluster is not a temporary one")?;
    let mut costs = Costs::new();
    let mut quiet_at = Instant::now();
    for (index, region) in REGIONS.into_iter().enumerate() {
        progress(&format!("far apart: strict requests, scans and traffic from {region}"));
        let seeds = subject.addresses_from(region);
        let client = Client::builder().seeds(&seeds).region(region).timeout(TIMEOUT).build();
        let mut figures = busy_ranges(&client).await?;
        figures.extend(commits(&client).await?);
        let line = format!(
            "put {} value --keyspace {SPREAD} --region {region} --to {}",
            key(0),
            seeds.join(",")
        );
        let command = Binary::new(program).args(line.split(' '));
        figures.push((
            Cost::NewProcess,
            mean_ms(REPEATS, async |_| run(&command, cluster).await).await?,
        ));
        figures.extend(traffic(&client, cluster).await?);
        sleep_until(quiet_at).await;
        figures.extend(idle_ranges(&client).await?);
        quiet_at = Instant::now() + QUIET_AFTER;
        costs.extend(figures.into_iter().map(|(cost, figure)| ((cost, index), figure)));
    }
    Ok(costs)
}

async fn busy_ranges(client: &Client) -> Result<Vec<(Cost, f64)>> {
    let mut figures = Vec::new();
    for (name, puts, gets) in
        [(PLACED, Cost::PlacedPut, Cost::PlacedGet), (SPREAD, Cost::Put, Cost::Get)]
    {
        let keyspace = client.keyspace(name);
        fill(&keyspace, RANGES).await?;
        figures.push((puts, mean_ms(RANGES, async |range| put(&keyspace, range).await).await?));
        figures.push((
            gets,
            mean_ms(RANGES, async |range| Ok(keyspace.get(key(range)).await?)).await?,
        ));
    }
    let keyspace = client.keyspace(SPREAD);
    figures
        .push((Cost::StrictScan, mean_ms(REPEATS, async |_| scan(&keyspace, RANGES).await).await?));
    Ok(figures)
}

async fn commits(client: &Client) -> Result<Vec<(Cost, f64)>> {
    let mut figures = Vec::new();
    for (cost, name) in [(Cost::CommitWithin, ORDERS), (Cost::CommitAcross, SPREAD)] {
        let keyspace = client.keyspace(name);
        // The first one finds the leaders.
        commit(&keyspace, 0).await?;
        let mean = mean_ms(RANGES / 2, async |pair| Ok(commit(&keyspace, pair).await?)).await?;
        figures.push((cost, mean));
    }
    for (cost, names) in [
        (Cost::Transfer, [SPREAD, SPREAD]),
        (Cost::TransferAcrossKeyspaces, [SPREAD, PLACED]),
        (Cost::LogOnlyTransfer, [LOG_ONLY, LOG_ONLY]),
    ] {
        let keyspaces = names.map(|name| client.keyspace(name));
        // This finds the leaders.
        fill(&keyspaces[1], RANGES).await?;
        let mean = mean_ms(RANGES / 2, async |pair| Ok(transfer(&keyspaces, pair).await?)).await?;
        figures.push((cost, mean));
    }
    Ok(figures)
}

/// Reads two adjacent rows, each in its keyspace, and writes them if they are unchanged.
async fn transfer(keyspaces: &[Keyspace; 2], pair: usize) -> latitude_client::Result<()> {
    let keys = &[key(2 * pair), key(2 * pair + 1)];
    let function = |tx: Tx| async move {
        let rows = || keyspaces.iter().zip(keys);
        try_join_all(rows().map(|(keyspace, key)| tx.get(keyspace, key))).await?;
        rows().for_each(|(keyspace, key)| tx.put(keyspace, key, "value"));
        Ok(())
    };
    Box::pin(keyspaces[0].transaction(function)).await
}

/// Writes two adjacent rows.
async fn commit(keyspace: &Keyspace, pair: usize) -> latitude_client::Result<()> {
    let puts = Transaction::new().put(key(2 * pair), "value").put(key(2 * pair + 1), "value");
    Box::pin(keyspace.commit(Commit::new().on(keyspace, puts))).await.map(drop)
}

async fn traffic(client: &Client, cluster: &Cluster) -> Result<Vec<(Cost, f64)>> {
    let wan = cluster.wan().context("the cluster has no links")?;
    let mut figures = Vec::new();
    for (cost, level) in [(Cost::StrictBytes, Level::Strict), (Cost::CausalBytes, Level::Causal)] {
        let orders = client.keyspace(ORDERS).with_level(level).without_session();
        figures.push((
            cost,
            bytes_per_put(wan, async |key: String, value| Ok(orders.put(key, value).await?))
                .await?,
        ));
    }
    Ok(figures)
}

/// The puts leave the session ahead of the other ranges, so the scan needs a new closed timestamp in each.
async fn idle_ranges(client: &Client) -> Result<[(Cost, f64); 2]> {
    let keyspace = client.keyspace(IDLE);
    let put_ms =
        mean_ms(REPEATS, async |turn| put(&keyspace, IDLE_RANGES - 1 - turn).await).await?;
    sleep(PAUSE).await;
    let keyspace = keyspace.with_level(Level::Sequential);
    let scan_ms = mean_ms(1, async |_| scan(&keyspace, IDLE_RANGES).await).await?;
    Ok([(Cost::QuietPut, put_ms), (Cost::IdleScan, scan_ms)])
}

/// Writes the row of each range, which also wakes the range and opens the client's connections.
async fn fill(keyspace: &Keyspace, ranges: usize) -> Result<()> {
    try_join_all((0..ranges).map(|range| put(keyspace, range))).await.map(drop)
}

async fn put(keyspace: &Keyspace, range: usize) -> Result<()> {
    Box::pin(keyspace.put(key(range), "value")).await?;
    Ok(())
}

async fn scan(keyspace: &Keyspace, rows: usize) -> Result<()> {
    let found = Box::pin(keyspace.scan(Scan::all())).await?.value.rows.len();
    ensure!(found == rows, "a scan returned {found} of {rows} rows");
    Ok(())
}

async fn run(command: &Binary, cluster: &Cluster) -> Result<()> {
    let log = cluster.dir().join("client.log");
    let status = Process::spawn(command, &log)?.wait().await?;
    ensure!(status.success(), "`latitude put` failed ({status}): {}", fs::read_to_string(&log)?);
    Ok(())
}
