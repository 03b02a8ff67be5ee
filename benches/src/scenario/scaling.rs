//! Measures whether the work of each node falls as nodes are added.

use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use bytes::Bytes;
use clap::{Args, value_parser};
use latitude_client::wire::CreateKeyspaceRequest;
use latitude_client::{Keyspace, Level};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value as Json, json};
use tokio::time::{Instant, sleep};

use super::connection::KEYSPACE;
use super::steady;
use crate::closed_loop;
use crate::cluster::{Subject, Wiring};
use crate::connection::Connection;
use crate::idle::await_stable_leaders;
use crate::keys::Keys;
use crate::load::{Common, Values, preload};
use crate::report::{Column, Figures};
use crate::run::Progress;
use crate::scrape::totals;

pub(super) const HELP: &str = "\
The command starts one temporary cluster after the other, and measures each for about a minute. It has one range \
for each node, and values of 1,000 bytes. All nodes share this machine, so the figures \
are CPU times and not a throughput: the node that spends most on an operation would limit a real cluster. The \
`full` load has --clients for each node, and saturates the machine, so each node gets less traffic and smaller \
batches in a larger cluster. The `steady` load has the same low --rate in all clusters, so that batches and \
the sharing of cores do not differ.

  BUSIEST       CPU time of the busiest node for one operation of the cluster
  GAIN          the first cluster's BUSIEST divided by this one's; ideally, the ratio of their nodes
  ALL           CPU time of all nodes for one operation
  IDLE          the part of ALL that they also use without requests
  FRAMES        batches of messages between nodes, for one operation

Examples:
  latitude bench scaling
  latitude bench scaling --nodes 3,30 --connections 3";

const COLUMNS: &[Column] = &[
    ("WORKLOAD", "/workload", 0),
    ("LOAD", "/load", 0),
    ("NODES", "/nodes", 0),
    ("OPS/S", "/operations_per_second", 0),
    ("BUSIEST us", "/busiest_cpu_us_per_operation", 1),
    ("GAIN", "/gain", 2),
    ("ALL us", "/server_cpu_us_per_operation", 1),
    ("IDLE us", "/idle_cpu_us_per_operation", 1),
    ("FRAMES", "/peer_frames_per_operation", 2),
];

/// Each workload's name and level, and whether it writes.
const WORKLOADS: [(&str, Level, bool); 3] = [
    ("strict put", Level::Strict, true),
    ("causal put", Level::Causal, true),
    ("strict get", Level::Strict, false),
];
const KEYS: u64 = 3_000;
const VALUE_LEN: usize = 1_000;
/// The time for the folds and the followers' applies that a load leaves behind.
const SETTLE: Duration = Duration::from_millis(500);

#[derive(Args, Debug)]
pub struct ScalingArgs {
    /// Numbers of nodes to compare
    #[arg(long, value_name = "COUNTS", default_value = "3,6,12", value_delimiter = ',', value_parser = value_parser!(u32).range(3..=64))]
    nodes: Vec<u32>,
    /// Clients of the full load for each node, each with one request in flight
    #[arg(long, value_name = "COUNT", default_value_t = 64, value_parser = value_parser!(u32).range(1..=1_024))]
    clients: u32,
    /// Requests per second of the steady load
    #[arg(long, value_name = "COUNT", default_value_t = 1_000, value_parser = value_parser!(u32).range(1..=100_000))]
    rate: u32,
    /// SDK clients that carry all requests, each connected to every node [default: one for each node]
    #[arg(long, value_name = "COUNT", value_parser = value_parser!(u32).range(1..=1_024))]
    connections: Option<u32>,
    /// Duration of each measurement
    #[arg(long, value_name = "SECONDS", default_value_t = 5, value_parser = value_parser!(u64).range(1..=3_600))]
    seconds: u64,
    /// The build of Latitude to measure [default: this program]
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// Parent directory for the temporary cluster's stores [default: the system's temporary directory]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

pub(super) async fn measure(
    args: &ScalingArgs,
    this: &Path,
    progress: Progress<'_>,
) -> Result<Figures> {
    let mut clusters = Vec::new();
    // One cluster at a time, because the idle traffic of one would disturb the others.
    for nodes in &args.nodes {
        progress(&format!("measuring {nodes} nodes"));
        clusters.push(
            Box::pin(measure_cluster(args, args.binary.as_deref().unwrap_or(this), *nodes)).await?,
        );
    }
    Ok(Figures { columns: COLUMNS, rows: with_gains(&clusters) })
}

/// Orders the rows of all clusters by their load, and compares each with that of the first cluster.
fn with_gains(clusters: &[Vec<Json>]) -> Vec<Json> {
    let busiest = |row: &Json| row["busiest_cpu_us_per_operation"].as_f64().unwrap_or(f64::NAN);
    let mut rows = Vec::new();
    for (index, first) in clusters.first().into_iter().flatten().enumerate() {
        for mut row in clusters.iter().map(|rows| rows[index].clone()) {
            row["gain"] = json!(busiest(first) / busiest(&row));
            rows.push(row);
        }
    }
    rows
}

async fn measure_cluster(args: &ScalingArgs, binary: &Path, nodes: u32) -> Result<Vec<Json>> {
    let subject =
        Subject::start(binary, String::new(), args.dir.as_ref(), nodes as usize, Wiring::Direct)
            .await?;
    let common = Arc::new(Common { keys: Keys::new(KEYS), values: Values::new(VALUE_LEN) });
    let connections = connect(&subject, args.connections.unwrap_or(nodes), &common).await?;
    let window = Duration::from_secs(args.seconds);
    let idle = Used::during(&subject, async {
        sleep(window).await;
        Ok(0)
    });
    let idle = idle.await?;

    let (mut rows, rng) = (Vec::new(), RefCell::new(SmallRng::seed_from_u64(0)));
    for (workload, level, writes) in WORKLOADS {
        let keyspaces: Vec<_> =
            connections.iter().map(|keyspace| keyspace.clone().with_level(level)).collect();
        let request = |client: u32| {
            let (keyspace, rng) =
                (&keyspaces[client as usize % keyspaces.len()], &mut *rng.borrow_mut());
            send(
                keyspace,
                common.keys.get(rng.random_range(0..KEYS)),
                writes.then(|| common.values.next(rng)),
            )
        };
        let full = async {
            let end = Instant::now() + window;
            let go_on = |_| Instant::now() < end;
            Ok(closed_loop::send(args.clients * nodes, go_on, |client, _| request(client))
                .await?
                .len())
        };
        let full = Used::during(&subject, full).await?;
        let go_on = |number| u64::from(number) < u64::from(args.rate) * args.seconds;
        let steady = Used::during(&subject, async {
            Ok(steady::send(args.rate, go_on, &request).await?.len())
        })
        .await?;
        rows.extend(
            [("full", full), ("steady", steady)]
                .map(|(load, used)| used.row(workload, load, &idle)),
        );
    }
    Ok(rows)
}

/// Creates and fills the keyspace. The clients are in the regions of the nodes, in turn.
async fn connect(subject: &Subject, count: u32, common: &Arc<Common>) -> Result<Vec<Keyspace>> {
    let (admin, ranges) = (subject.creator(), subject.addresses.len() as u32);
    admin
        .admin()
        .create_keyspace(CreateKeyspaceRequest {
            name: KEYSPACE.into(),
            ranges,
            ..Default::default()
        })
        .await?;
    await_stable_leaders(&admin).await?;
    let keyspaces = subject.regions.iter().cycle().take(count as usize).map(|region| {
        subject
            .client()
            .seeds(&subject.addresses)
            .region(region)
            .build()
            .without_session()
            .keyspace(KEYSPACE)
    });
    let keyspaces: Vec<_> = keyspaces.collect();
    preload(common, &Vec::from_iter(keyspaces.iter().cloned().map(Connection::Latitude)), 0)
        .await?;
    Ok(keyspaces)
}

async fn send(keyspace: &Keyspace, key: &[u8], value: Option<Bytes>) -> Result<()> {
    match value {
        Some(value) => drop(keyspace.put(key, value).await?),
        None => drop(keyspace.get(key).await?.value.context("a preloaded key is missing")?),
    }
    Ok(())
}

/// The resources that the nodes have used for a load.
struct Used {
    operations: f64,
    seconds: f64,
    /// The CPU time of each node, in seconds.
    cpu: Vec<f64>,
    frames: f64,
}

impl Used {
    /// Runs a load, which returns its number of operations.
    async fn during(subject: &Subject, load: impl Future<Output = Result<u64>>) -> Result<Self> {
        let frames = async || {
            anyhow::Ok(totals(&subject.addresses, ["latitude_peer_frames_total"]).await?[0])
        };
        sleep(SETTLE).await;
        // Read the CPU time between the scrapes, because a scrape surveys the cluster.
        let frames_before = frames().await?;
        let (before, begun) = (subject.usages().await?.unwrap_or_default(), Instant::now());
        let operations = Box::pin(load).await? as f64;
        let (seconds, after) =
            (begun.elapsed().as_secs_f64(), subject.usages().await?.unwrap_or_default());
        let cpu = before
            .iter()
            .zip(after)
            .map(|(before, after)| after.cpu.saturating_sub(before.cpu).as_secs_f64());
        Ok(Self {
            operations,
            seconds,
            cpu: cpu.collect(),
            frames: (frames().await? - frames_before) as f64,
        })
    }

    fn row(&self, workload: &str, load: &str, idle: &Self) -> Json {
        let per_operation = |seconds: f64| seconds * 1e6 / self.operations;
        json!({
            "kind": "scaling",
            "workload": workload,
            "load": load,
            "nodes": self.cpu.len(),
            "operations": self.operations as u64,
            "operations_per_second": self.operations / self.seconds,
            "busiest_cpu_us_per_operation": per_operation(self.cpu.iter().copied().fold(0.0, f64::max)),
            "server_cpu_us_per_operation": per_operation(self.cpu.iter().sum()),
            "idle_cpu_us_per_operation": per_operation(idle.cpu.iter().sum::<f64>() / idle.seconds * self.seconds),
            "peer_frames_per_operation": self.frames / self.operations,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_gain_compares_the_busiest_nodes_under_the_same_load() {
        let idle = Used { operations: 0.0, seconds: 2.0, cpu: vec![0.25; 2], frames: 0.0 };
        let row = |load, cpu: &[f64]| {
            Used { operations: 1e3, seconds: 4.0, cpu: cpu.to_vec(), frames: 0.0 }
                .row("put", load, &idle)
        };
        let small = vec![row("full", &[3.0, 1.0]), row("steady", &[1.0, 2.0])];
        let large = vec![row("full", &[1.0; 4]), row("steady", &[0.5, 1.0, 0.5, 0.5])];
        let rows = with_gains(&[small, large]);
        assert_eq!(
            Json::from_iter(rows.iter().map(|row| row["gain"].clone())),
            json!([1.0, 3.0, 1.0, 2.0])
        );
        assert_eq!(rows[0]["server_cpu_us_per_operation"], 4_000.0);
        assert_eq!(rows[0]["idle_cpu_us_per_operation"], 1_000.0);
    }
}
