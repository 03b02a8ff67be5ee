//! Measures whether a client that floods one keyspace hurts the clients of other keyspaces.
//!
//! ```text
//!   main thread:     light clients, lock holders  │ idle │ beside the flood │ after it │
//!   flood's thread:  flood                               │ start, --seconds │
//! ```
//!
//! Each flood gets a new cluster, so that it inherits no compactions.

mod flood;
mod light;
mod verdict;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use clap::{Args, ValueEnum, value_parser};
use futures::FutureExt;
use latitude_client::Client;
use latitude_client::wire::{CreateKeyspaceRequest, RangeStatus, RegionReplicas};
use serde_json::{Value as Json, json};
use tokio::time::{Instant, sleep, timeout};

use self::flood::{Flood, Sizes};
use self::light::LightClients;
use self::verdict::Evidence;
use super::NODES;
use super::lock_probe::{Holders, LOCK_TTL, LockProbe, LockReport};
use super::turns::cpu;
use crate::cluster::{Subject, Wiring};
use crate::report::{Column, Figures};
use crate::run::Progress;
use crate::scrape::totals;

pub(super) const HELP: &str = "\
Each flood loads one keyspace of a new cluster. Beside it, each node leads two other keyspaces. In one, a light \
client sends strict and causal puts and gets, one at a time. In the other, a client holds a lock with a TTL of 5 s. \
These clients share no thread and no connection with the flood. They are measured before the flood, beside it, and \
for up to 5 s after it.

  OK/S          successful operations of the flood per second; for watchers, events
  CORES         CPU usage of all nodes beside the flood; IDLE CORES: before it
  P50, P99      latency of the light clients beside the flood; IDLE P50: before it
  DELAY         the most that a light request took longer than its client's idle median for that kind of request
  FAILED        light requests that failed; FLOOD FAILED: those of the flood, by reason
  PROMISE       kept: DELAY is at most 500 ms, no light request failed, no lock was lost, and no election occurred. \
Otherwise broken. It is untested if no operation of the flood succeeded, or CORES is below IDLE CORES + 0.25

With --output json, each row also has the longest renewal of a lock, and the slowest light request with its stages.

Examples:
  latitude bench neighbours
  latitude bench neighbours --wide-area
  latitude bench neighbours --floods large-set --elements 50000 --in-flight 1000";

const COLUMNS: &[Column] = &[
    ("FLOOD", "/flood", 0),
    ("OK/S", "/operations_per_second", 0),
    ("CORES", "/node_cores/flood", 2),
    ("IDLE CORES", "/node_cores/idle", 2),
    ("IDLE P50", "/light/idle_ms/p50", 1),
    ("P50", "/light/flood_ms/p50", 1),
    ("P99", "/light/flood_ms/p99", 1),
    ("DELAY ms", "/light/delay_ms", 0),
    ("FAILED", "/light/failed", 0),
    ("LOCKS LOST", "/locks_lost", 0),
    ("ELECTIONS", "/elections", 0),
    ("PROMISE", "/promise", 0),
    ("FLOOD FAILED", "/errors", 0),
];

const ELECTIONS: [&str; 1] = ["latitude_elections_total"];
/// The timeout for all ranges to get their preferred leader, and the pause between two checks.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(120);
const SETTLE_PAUSE: Duration = Duration::from_millis(100);

#[derive(Args, Debug)]
pub struct NeighboursArgs {
    /// Floods to measure [default: all]
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    floods: Vec<Flood>,
    /// Duration of each flood
    #[arg(long, value_name = "SECONDS", default_value_t = 10, value_parser = value_parser!(u64).range(1..=3_600))]
    seconds: u64,
    #[command(flatten)]
    sizes: Sizes,
    /// Put the nodes into three simulated regions, with round trips of 80, 150 and 220 ms
    #[arg(long)]
    wide_area: bool,
    /// Build of Latitude that the nodes run [default: this program]
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// Parent directory for the temporary cluster's stores [default: the system's temporary directory]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

pub(super) async fn measure(
    args: &NeighboursArgs,
    this: &Path,
    progress: Progress<'_>,
) -> Result<Figures> {
    let floods = if args.floods.is_empty() { Flood::value_variants() } else { &args.floods };
    let binary = args.binary.as_deref().unwrap_or(this);
    let wiring = if args.wide_area { Wiring::Published } else { Wiring::Direct };
    let mut rows = Vec::new();
    for &flood in floods {
        progress(&format!("{flood}: starting the nodes"));
        let subject =
            Subject::start(binary, String::new(), args.dir.as_ref(), NODES, wiring).await?;
        // A node that a flood has killed is a result, and the other floods are still of interest.
        let measured = Box::pin(beside(flood, &subject, args, progress)).await;
        let mut row = measured.unwrap_or_else(|error| {
            progress(&format!("{flood} failed: {error:#}"));
            json!({ "promise": "failed", "failure": format!("{error:#}") })
        });
        row["kind"] = json!("neighbours");
        row["flood"] = json!(flood.to_string());
        row["wide_area"] = json!(args.wide_area);
        rows.push(row);
    }
    Ok(Figures { columns: COLUMNS, rows })
}

/// Measures the other clients before, beside and after one flood.
async fn beside(
    flood: Flood,
    subject: &Subject,
    args: &NeighboursArgs,
    progress: Progress<'_>,
) -> Result<Json> {
    let creator = subject.creator();
    create_keyspaces(&creator, &subject.regions, flood.keyspace(args.sizes)).await?;
    flood.preload(&creator, args.sizes).await.context("cannot write the flood's data")?;

    let client = |region: &str| subject.client_in(region).build();
    let (mut keyspaces, mut holders) = (Vec::new(), Vec::new());
    for (region, next) in subject.regions.iter().zip(subject.regions.iter().cycle().skip(1)) {
        // Its causal puts must reach a leader on another node, in the same stream as those of a flood.
        keyspaces.push(client(region).keyspace(format!("light-{next}")));
        holders.push(client(region).keyspace(format!("locks-{region}")));
    }
    let locks = LockProbe::hold(holders, "holder", Holders::Here).await?;
    let light = LightClients::connect(keyspaces).await?;
    let window = Duration::from_secs(args.seconds);
    // An overload can cost a lock just as it ends, and that shows within one TTL.
    let rest = || sleep(window.min(LOCK_TTL)).map(Ok);

    let [elections_before] = totals(&subject.addresses, ELECTIONS).await?;
    let (idle, idled) = light.during(with_cores(subject, rest())).await;
    let ((), idle_cores) = idled?;

    progress(&format!("{flood}: flooding"));
    let flooding = with_cores(subject, flood.run(subject, args.sizes, window));
    let (loaded, flooded) = light.during(flooding).await;
    let (mut row, cores) = flooded?;
    let (after, rested) = light.during(rest()).await;
    rested?;

    let LockReport { lost: locks_lost, longest_renewal_ms } = locks.report();
    let [elections] = totals(&subject.addresses, ELECTIONS).await?;
    let compared = light::compare(&idle, &loaded, &after)?;
    let evidence = Evidence {
        delay: compared.delay,
        failed: compared.failed,
        locks_lost,
        elections: elections - elections_before,
        flood_succeeded: row["operations_per_second"].as_f64() > Some(0.0),
        cores,
        idle_cores,
    };
    row["seconds"] = json!(args.seconds);
    row["node_cores"] = json!({ "idle": idle_cores, "flood": cores });
    row["light"] = compared.figures;
    row["locks_lost"] = json!(locks_lost);
    row["longest_renewal_ms"] = json!(longest_renewal_ms);
    row["elections"] = json!(evidence.elections);
    row["promise"] = json!(evidence.verdict());
    if row["promise"] == "untested" {
        progress(&format!(
            "{flood}: untested, because the flood failed or hardly loaded the nodes: stop other programs, or raise \
             --in-flight"
        ));
    }
    Ok(row)
}

/// Creates the flood's keyspace, and two that each node leads, so that a stall of any node shows.
async fn create_keyspaces(
    creator: &Client,
    regions: &[String],
    flooded: CreateKeyspaceRequest,
) -> Result<()> {
    // A leader that moves on purpose would count as an election.
    creator.admin().pause_rebalancer(true).await?;
    let mut requests = vec![flooded];
    for (first, region) in regions.iter().enumerate() {
        let voters = regions.iter().cycle().skip(first).take(regions.len());
        let place: Vec<_> =
            voters.map(|region| RegionReplicas { region: region.clone(), replicas: 1 }).collect();
        for (kind, log_only) in [("light", false), ("locks", true)] {
            let (name, place) = (format!("{kind}-{region}"), place.clone());
            requests.push(CreateKeyspaceRequest { name, place, log_only, ..Default::default() });
        }
    }
    for request in requests {
        creator.admin().create_keyspace(request).await?;
    }

    let is_settled = |range: &RangeStatus| {
        range.replicas.first().is_some_and(|preferred| preferred.node == range.leader)
    };
    let settled = async {
        while !creator.admin().ranges("").await?.iter().all(is_settled) {
            sleep(SETTLE_PAUSE).await;
        }
        Ok(())
    };
    timeout(SETTLE_TIMEOUT, settled).await.context("some ranges lack their preferred leader")?
}

/// Returns the result of `work`, and the number of cores that the nodes used meanwhile.
async fn with_cores<T>(
    subject: &Subject,
    work: impl Future<Output = Result<T>>,
) -> Result<(T, f64)> {
    let (begun, before) = (Instant::now(), cpu(subject).await?);
    let result = work.await;
    // This reports a node that has exited, which explains more than the error of `work`.
    let used = cpu(subject).await?.saturating_sub(before);
    Ok((result?, used.as_secs_f64() / begun.elapsed().as_secs_f64()))
}
