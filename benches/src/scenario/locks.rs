//! Measures how often a lock passes from one client to another.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::{Args, value_parser};
use futures::future::try_join_all;
use futures::stream::{FuturesUnordered, StreamExt};
use hdrhistogram::Histogram;
use serde_json::{Value as Json, json};
use tokio::sync::watch::Sender;
use tokio::time::{Instant, timeout};

use super::connection::{Locker, Node};
use super::turns::{Turn, TurnArgs};
use crate::cluster::Subject;
use crate::latency::histogram;
use crate::report::{Column, Figures};
use crate::run::Progress;

pub(super) const HELP: &str = "\
Each client has its own connection to the leader's node. It waits for the lock, releases it at once, and contends \
again when another client has it. So every acquisition is a hand-over. etcd's clients use its lock service, each \
with one lease.

  P50, P99      time from the sending of a release until the next client has the lock
  MIN, MAX      the fewest and the most hand-overs to one client
  SERVER        CPU time of all nodes per hand-over

Examples:
  latitude bench locks
  latitude bench locks --binary latitude,/usr/bin/etcd --clients 16";

const COLUMNS: &[Column] = &[
    ("BINARY", "/binary", 0),
    ("ROUND", "/round", 0),
    ("CLIENTS", "/clients", 0),
    ("HAND-OVERS/S", "/operations_per_second", 1),
    ("P50", "/latency_ms/p50", 2),
    ("P99 ms", "/latency_ms/p99", 2),
    ("MIN", "/by_client/min", 0),
    ("MAX", "/by_client/max", 0),
    ("SERVER us", "/server_cpu_us_per_operation", 0),
];

/// A round fails if it lasts this much longer than planned.
const OVERTIME: Duration = Duration::from_secs(60);

#[derive(Args, Debug)]
pub struct LocksArgs {
    /// Number of clients that contend for the lock
    #[arg(long, value_name = "COUNT", default_value_t = 4, value_parser = value_parser!(u32).range(2..=256))]
    clients: u32,
    #[command(flatten)]
    turns: TurnArgs,
}

pub(super) async fn measure(
    args: &LocksArgs,
    this: PathBuf,
    progress: Progress<'_>,
) -> Result<Figures> {
    let subjects = args.turns.start(this, true, progress).await?;
    let mut rows = Vec::new();
    for round in 1..=args.turns.rounds {
        progress(&format!("round {round} of {}", args.turns.rounds));
        for subject in &subjects {
            rows.push(turn(subject, args, round, progress).await?);
        }
    }
    Ok(Figures { columns: COLUMNS, rows })
}

/// The hand-overs so far.
struct Tally {
    /// The last holder, and the time at which it sent its release.
    last: Option<(usize, Instant)>,
    took: Histogram<u64>,
    by_client: Vec<u64>,
}

async fn turn(
    subject: &Subject,
    args: &LocksArgs,
    round: u32,
    progress: Progress<'_>,
) -> Result<Json> {
    let (nodes, name) = (Node::all(subject).await?, format!("round{round}"));
    let window = Duration::from_secs(args.turns.seconds.into());
    // The TTL outlasts the round, so neither system renews anything.
    let locker = async |client| {
        let locker = nodes[0].connect()?.locker(window + 2 * OVERTIME).await?;
        // Connect before the measurement.
        locker.lock(&format!("warm-up{client}")).await?.release().await?;
        anyhow::Ok(locker)
    };
    let lockers = try_join_all((0..args.clients).map(locker)).await?;

    let tally =
        Sender::new(Tally { last: None, took: histogram(), by_client: vec![0; lockers.len()] });
    let (turn, end) = (Turn::begin(subject).await?, Instant::now() + window);
    let clients = lockers.iter().enumerate();
    let mut clients: FuturesUnordered<_> =
        clients.map(|(client, locker)| contend(client, locker, &name, end, &tally)).collect();
    // The first hand-over after `end` completes the round.
    let first = timeout(window + OVERTIME, clients.next()).await;
    first.context("the lock was not handed over in time")?.transpose()?;
    drop(clients);

    let (took, by_client) = (tally.borrow().took.clone(), tally.borrow().by_client.clone());
    let row = json!({
        "kind": "locks",
        "workload": "hand-over",
        "round": round,
        "clients": args.clients,
        "by_client": { "min": by_client.iter().min(), "max": by_client.iter().max() },
    });
    turn.end(row, &took, progress).await
}

async fn contend(
    client: usize,
    locker: &Locker,
    name: &str,
    end: Instant,
    tally: &Sender<Tally>,
) -> Result<()> {
    let mut changes = tally.subscribe();
    loop {
        let held = locker.lock(name).await?;
        let now = Instant::now();
        tally.send_modify(|tally| {
            if let Some((_, released)) = tally.last.replace((client, now)) {
                tally.took.saturating_record((now - released).as_micros() as u64);
                tally.by_client[client] += 1;
            }
        });
        if now >= end && !tally.borrow().took.is_empty() {
            return Ok(());
        }
        held.release().await?;
        // Latitude's locks have no queue, so this client would usually win again.
        changes.wait_for(|tally| tally.last.is_some_and(|(holder, _)| holder != client)).await?;
    }
}
