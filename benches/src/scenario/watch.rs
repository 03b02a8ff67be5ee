//! Measures the time from the sending of a put until watchers receive its event.

mod watcher;

use std::cell::RefCell;
use std::ops::Range;
use std::path::PathBuf;
use std::thread::available_parallelism;
use std::time::Duration;

use anyhow::{Context, Result};
use bytes::Bytes;
use clap::{Args, value_parser};
use futures::{StreamExt, TryStreamExt, stream};
use hdrhistogram::Histogram;
use serde_json::{Value as Json, json};
use tokio::time::{Instant, sleep};

use self::watcher::{Source, Watcher};
use super::connection::Node;
use super::turns::{self, Turn, TurnArgs};
use super::{NODES, steady};
use crate::cluster::Subject;
use crate::latency::histogram;
use crate::process::Usage;
use crate::report::{Column, Figures};
use crate::run::Progress;

pub(super) const HELP: &str = "\
On a temporary cluster, a client puts values of 100 bytes to ten keys at a steady rate. Each round has three cases: one watcher at the \
leader's node, one at a follower's, and --watchers spread over all three nodes and 30 connections. All \
clients share one thread, so with many watchers the latency includes their own queue. etcd's watches are bare gRPC \
streams, so compare them with --bare, on a quiet machine, and at a rate at which CORES is below half of its cores.

  EXPECTED      puts times watchers
  RECEIVED      events that arrived, at the latest 30 s after the last put
  MERGED        events that may stand for several changes
  P50, P99      time from the sending of a put to its event
  SERVER        CPU time of all nodes per event, including the puts
  CORES         cores that the nodes and the clients used together
  CLIENT        whether the watchers use the SDK or bare streams

Examples:
  latitude bench watch
  latitude bench watch --watchers 100 --rate 1000
  latitude bench watch --binary latitude,/usr/bin/etcd --cases many --bare --rate 20";

const COLUMNS: &[Column] = &[
    ("BINARY", "/binary", 0),
    ("CASE", "/workload", 0),
    ("ROUND", "/round", 0),
    ("WATCHERS", "/watchers", 0),
    ("EXPECTED", "/expected", 0),
    ("RECEIVED", "/operations", 0),
    ("MERGED", "/merged", 0),
    ("P50", "/latency_ms/p50", 2),
    ("P99 ms", "/latency_ms/p99", 2),
    ("SERVER us", "/server_cpu_us_per_operation", 0),
    ("CORES", "/busy_cores", 2),
    ("CLIENT", "/client", 0),
];

/// Few keys, so that a watcher that falls behind misses changes, and the counts show it.
const KEYS: u32 = 10;
const VALUE_LEN: usize = 100;
const CONNECTIONS_PER_NODE: usize = 10;
/// How long watchers may lag behind the last put.
const GRACE: Duration = Duration::from_secs(30);

#[derive(Args, Debug)]
pub struct WatchArgs {
    /// Cases to measure
    #[arg(long, value_name = "NAME", value_delimiter = ',', default_value = "leader,follower,many", value_parser = ["leader", "follower", "many"])]
    cases: Vec<String>,
    /// Number of watchers in the case with many
    #[arg(long, value_name = "COUNT", default_value_t = 1_000, value_parser = value_parser!(u32).range(1..=10_000))]
    watchers: u32,
    /// Puts per second
    #[arg(long, value_name = "COUNT", default_value_t = 100, value_parser = value_parser!(u32).range(1..=10_000))]
    rate: u32,
    /// Read Latitude's watches as bare gRPC streams, instead of through its SDK
    #[arg(long)]
    bare: bool,
    #[command(flatten)]
    turns: TurnArgs,
}

/// The nodes that watchers connect to, as indexes into [`Node::all`], and the number of watchers.
struct Case {
    name: &'static str,
    nodes: Range<usize>,
    watchers: u32,
}

pub(super) async fn measure(
    args: &WatchArgs,
    this: PathBuf,
    progress: Progress<'_>,
) -> Result<Figures> {
    let subjects = args.turns.start(this, false, progress).await?;
    let cases = [
        Case { name: "leader", nodes: 0..1, watchers: 1 },
        Case { name: "follower", nodes: 1..2, watchers: 1 },
        Case { name: "many", nodes: 0..NODES, watchers: args.watchers },
    ];
    let mut rows = Vec::new();
    for round in 1..=args.turns.rounds {
        for case in cases.iter().filter(|case| args.cases.iter().any(|name| name == case.name)) {
            progress(&format!("round {round} of {}: {}", args.turns.rounds, case.name));
            for subject in &subjects {
                rows.push(turn(subject, args, case, round, progress).await?);
            }
        }
    }
    Ok(Figures { columns: COLUMNS, rows })
}

/// The latencies of all events, and the number of merged ones.
struct Tally {
    took: Histogram<u64>,
    merged: u64,
}

async fn turn(
    subject: &Subject,
    args: &WatchArgs,
    case: &Case,
    round: u32,
    progress: Progress<'_>,
) -> Result<Json> {
    let (nodes, folder) = (Node::all(subject).await?, format!("{}{round}", case.name));
    let writer = nodes[0].connect()?;
    // Connect before the measurement.
    writer.put("warm-up".into(), Bytes::new()).await?;
    let places =
        nodes[case.nodes.clone()].iter().cycle().take(case.nodes.len() * CONNECTIONS_PER_NODE);
    let connections =
        places.map(|node| Source::open(node, args.bare)).collect::<Result<Vec<_>>>()?;
    let watchers = stream::iter(connections.iter().cycle().take(case.watchers as usize));
    let watchers =
        watchers.map(|connection| connection.watch(&folder)).buffer_unordered(connections.len());
    let watchers: Vec<_> = watchers.try_collect().await?;

    let turn = Turn::begin(subject).await?;
    let (cpu_before, begun) = (cpu(subject).await?, Instant::now());
    let tally = RefCell::new(Tally { took: histogram(), merged: 0 });
    let puts = args.rate * args.turns.seconds;
    let write = async {
        let put = |number| {
            let mut value = (begun.elapsed().as_micros() as u64).to_be_bytes().to_vec();
            value.resize(VALUE_LEN, 0);
            writer.put(format!("{folder}/{}", number % KEYS), value.into())
        };
        steady::send(args.rate, |number| number < puts, put).await?;
        // The empty value ends the watchers. Its key sorts last, so it is also the last of merged events.
        writer.put(format!("{folder}/end"), Bytes::new()).await?;
        sleep(GRACE).await;
        anyhow::Ok(())
    };
    let read = stream::iter(watchers)
        .map(Ok)
        .try_for_each_concurrent(None, |watcher| read(watcher, begun, &tally));
    tokio::select! {
        done = write => done?,
        done = read => done?,
    }

    let busy_cores =
        cpu(subject).await?.saturating_sub(cpu_before).div_duration_f64(begun.elapsed());
    let cores = available_parallelism()?.get();
    if busy_cores > cores as f64 / 2.0 {
        progress(
            "warning: more than half of the cores were busy, which adds latency: lower --rate",
        );
    }
    let Tally { took, merged } = tally.into_inner();
    let row = json!({
        "kind": "watch",
        "workload": case.name,
        "round": round,
        "watchers": case.watchers,
        "expected": u64::from(puts) * u64::from(case.watchers),
        "merged": merged,
        "client": connections[0].client(),
        "busy_cores": busy_cores,
        "cores": cores,
    });
    turn.end(row, &took, progress).await
}

/// The CPU time of the nodes and of this process so far.
async fn cpu(subject: &Subject) -> Result<Duration> {
    Ok(turns::cpu(subject).await? + Usage::own()?.cpu)
}

/// Counts events until one has an empty value. The others begin with the microseconds from `begun` to their put.
async fn read(mut watcher: Watcher, begun: Instant, tally: &RefCell<Tally>) -> Result<()> {
    loop {
        let puts = watcher.next().await.context("a watch failed")?;
        let (now, mut tally) = (begun.elapsed().as_micros() as u64, tally.borrow_mut());
        for (value, merged) in puts {
            let Some(sent) = value.first_chunk() else { return Ok(()) };
            tally.took.saturating_record(now.saturating_sub(u64::from_be_bytes(*sent)));
            tally.merged += u64::from(merged);
        }
    }
}
