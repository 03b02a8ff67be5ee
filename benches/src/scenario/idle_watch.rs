//! Measures whether a watch keeps idle ranges awake.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use clap::{Args, value_parser};
use latitude_client::wire::CreateKeyspaceRequest;
use serde_json::{Value as Json, json};
use tokio::time::{Instant, sleep, timeout};

use super::NODES;
use super::connection::KEYSPACE;
use super::turns::cpu;
use crate::cluster::{Subject, Wiring};
use crate::idle::await_stable_leaders;
use crate::report::{Column, Figures};
use crate::run::Progress;
use crate::scrape::totals;

pub(super) const HELP: &str = "\
The command measures a keyspace of idle ranges twice: without a watch, and from the moment that a watch of all its \
keys is established. A final put checks that the watch still works. All figures are sums over the three nodes. \
The 16 most recently used ranges that each node leads never become quiet.

  QUIET         replicas that send no heartbeats, at the start and at the end of the measurement
  REQUESTS/S    requests between nodes; FRAMES/S: the frames that carry them and their replies

Examples:
  latitude bench idle-watch --ranges 64";

const COLUMNS: &[Column] = &[
    ("RANGES", "/ranges", 0),
    ("WATCHES", "/watches", 0),
    ("REPLICAS", "/replicas", 0),
    ("QUIET AT START", "/quiet_replicas/start", 0),
    ("AT END", "/quiet_replicas/end", 0),
    ("REQUESTS/S", "/peer_requests_per_second", 1),
    ("FRAMES/S", "/peer_frames_per_second", 1),
    ("CPU % OF A CORE", "/cpu_percent", 1),
];

const METRICS: [&str; 4] = [
    "latitude_replicas",
    "latitude_quiet_replicas",
    "latitude_peer_requests_total",
    "latitude_peer_frames_total",
];
/// The timeout for the event of the final put.
const EVENT_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Args, Debug)]
pub struct IdleWatchArgs {
    /// Number of idle ranges
    #[arg(long, value_name = "COUNT", default_value_t = 1_000, value_parser = value_parser!(u32).range(1..=3_844))]
    ranges: u32,
    /// Duration of each measurement
    #[arg(long, value_name = "SECONDS", default_value_t = 20, value_parser = value_parser!(u64).range(1..=3_600))]
    seconds: u64,
    /// Parent directory for the temporary cluster's stores [default: the system's temporary directory]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

pub(super) async fn measure(
    args: &IdleWatchArgs,
    this: &Path,
    progress: Progress<'_>,
) -> Result<Figures> {
    let subject =
        Subject::start(this, String::new(), args.dir.as_ref(), NODES, Wiring::Direct).await?;
    let client = subject.creator();
    progress(&format!("creating {} ranges, and waiting for stable leaders", args.ranges));
    let request =
        CreateKeyspaceRequest { name: KEYSPACE.into(), ranges: args.ranges, ..Default::default() };
    client.admin().create_keyspace(request).await?;
    await_stable_leaders(&client).await?;
    progress("measuring without a watch");
    let unwatched = window(&subject, args, 0).await?;

    progress("measuring with a watch");
    let keyspace = client.keyspace(KEYSPACE);
    let mut watch = keyspace.watch("").await?;
    let event = async {
        while watch.next().await?.events.is_empty() {}
        anyhow::Ok(())
    };
    let watched = async {
        let row = window(&subject, args, 1).await?;
        keyspace.put("end", "").await?;
        Ok(row)
    };
    let both = async { tokio::try_join!(event, watched) };
    let both = timeout(Duration::from_secs(args.seconds) + EVENT_TIMEOUT, both).await;
    let ((), watched) = both.context("the watch did not report the final put")??;
    Ok(Figures { columns: COLUMNS, rows: vec![unwatched, watched] })
}

async fn window(subject: &Subject, args: &IdleWatchArgs, watches: u32) -> Result<Json> {
    let [_, quiet_before, requests_before, frames_before] =
        totals(&subject.addresses, METRICS).await?;
    // Read the CPU time between the scrapes, because a scrape visits every replica.
    let (begun, cpu_before) = (Instant::now(), cpu(subject).await?);
    sleep(Duration::from_secs(args.seconds)).await;
    let (seconds, cpu) =
        (begun.elapsed().as_secs_f64(), cpu(subject).await?.saturating_sub(cpu_before));
    let [replicas, quiet, requests, frames] = totals(&subject.addresses, METRICS).await?;
    Ok(json!({
        "kind": "idle_watch",
        "ranges": args.ranges,
        "watches": watches,
        "seconds": seconds,
        "replicas": replicas,
        "quiet_replicas": { "start": quiet_before, "end": quiet },
        "peer_requests_per_second": (requests - requests_before) as f64 / seconds,
        "peer_frames_per_second": (frames - frames_before) as f64 / seconds,
        "cpu_percent": cpu.as_secs_f64() / seconds * 100.0,
    }))
}
