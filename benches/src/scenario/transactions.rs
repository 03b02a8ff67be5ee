//! Measures transactions without and with contention.

mod shop;

use std::cell::Cell;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::{Args, ValueEnum, value_parser};
use latitude_client::wire::{CreateKeyspaceRequest, ValueType};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value as Json, json};
use tokio::time::Instant;

use self::shop::Shop;
use super::connection::{KEYSPACE, Node};
use super::turns::{Turn, TurnArgs};
use crate::closed_loop;
use crate::cluster::Subject;
use crate::report::{Column, Figures};
use crate::run::Progress;

pub(super) const HELP: &str = "\
A transfer reads two accounts in one request, and writes both if they are unchanged. Each client has its own two \
accounts, or all clients contend for ten. An order writes a new key and decrements one counter that all clients \
share. Latitude uses a bounded add for that, and etcd a read and a comparison. The totals are checked after each round.

  RANGES        the ranges of Latitude that each transaction writes
  ATTEMPTS      the mean number of attempts; for a transfer, of its reads
  MIN           the fewest transactions of one client
  SERVER        CPU time of all nodes per transaction

Examples:
  latitude bench transactions
  latitude bench transactions --binary latitude,/usr/bin/etcd --clients 16";

const COLUMNS: &[Column] = &[
    ("BINARY", "/binary", 0),
    ("ROUND", "/round", 0),
    ("WORKLOAD", "/workload", 0),
    ("RANGES", "/ranges", 0),
    ("COMMITS/S", "/operations_per_second", 0),
    ("P50", "/latency_ms/p50", 2),
    ("P99 ms", "/latency_ms/p99", 2),
    ("ATTEMPTS", "/attempts_mean", 2),
    ("MIN", "/by_client/min", 0),
    ("SERVER us", "/server_cpu_us_per_operation", 0),
];

/// A keyspace with the payers in one range and the payees in another, and a keyspace of counters.
const SPLIT: &str = "split";
const STOCK: &str = "stock";
/// The prefixes of the two accounts of a transfer.
const PAYER: &str = "from";
const PAYEE: &str = "to";
/// The number of payers, and of payees, under contention.
const HOT_ACCOUNTS: u32 = 5;

#[derive(Args, Debug)]
pub struct TransactionsArgs {
    /// Workloads to run
    #[arg(
        long,
        value_name = "NAME",
        value_delimiter = ',',
        default_value = "transfer,contended-transfer,order"
    )]
    workload: Vec<Workload>,
    /// Number of clients, each with one transaction in flight
    #[arg(long, value_name = "COUNT", default_value_t = 50, value_parser = value_parser!(u32).range(1..=128))]
    clients: u32,
    #[command(flatten)]
    turns: TurnArgs,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum Workload {
    Transfer,
    ContendedTransfer,
    Order,
}

/// Each workload with its name and its keyspace.
const WORKLOADS: [(Workload, &str, &str); 5] = [
    (Workload::Transfer, "transfer", KEYSPACE),
    (Workload::Transfer, "transfer", SPLIT),
    (Workload::ContendedTransfer, "contended transfer", KEYSPACE),
    (Workload::ContendedTransfer, "contended transfer", SPLIT),
    (Workload::Order, "order on one counter", STOCK),
];

pub(super) async fn measure(
    args: &TransactionsArgs,
    this: PathBuf,
    progress: Progress<'_>,
) -> Result<Figures> {
    let named = |name: &str| CreateKeyspaceRequest { name: name.into(), ..Default::default() };
    let keyspaces = [
        named(KEYSPACE),
        CreateKeyspaceRequest { split_at: vec![PAYEE.into()], ..named(SPLIT) },
        CreateKeyspaceRequest { r#type: ValueType::Counter as i32, ..named(STOCK) },
    ];
    let subjects = args.turns.start_with(this, &keyspaces, progress).await?;
    let mut rows = Vec::new();
    for round in 1..=args.turns.rounds {
        progress(&format!("round {round} of {}", args.turns.rounds));
        let chosen =
            WORKLOADS.into_iter().filter(|(workload, ..)| args.workload.contains(workload));
        for (workload, name, keyspace) in chosen {
            // etcd has no ranges.
            let applies = |subject: &&Subject| subject.peer().is_none() || keyspace != SPLIT;
            for subject in subjects.iter().filter(applies) {
                let mut row = Box::pin(turn(subject, args, workload, keyspace, progress)).await?;
                row["workload"] = json!(name);
                row["round"] = json!(round);
                if subject.peer().is_none() && keyspace != KEYSPACE {
                    row["ranges"] = json!(2);
                }
                rows.push(row);
            }
        }
    }
    Ok(Figures { columns: COLUMNS, rows })
}

async fn turn(
    subject: &Subject,
    args: &TransactionsArgs,
    workload: Workload,
    keyspace: &'static str,
    progress: Progress<'_>,
) -> Result<Json> {
    let connection = Node::all(subject).await?[0].connect()?;
    let shop =
        |seed: u64| Shop { connection: &connection, keyspace, rng: SmallRng::seed_from_u64(seed) };
    // One transaction opens the connections.
    transact(shop(0), workload, 0, 0).await?;
    let before = totals(&shop(0), args.clients).await?;

    let turn = Turn::begin(subject).await?;
    let end = Instant::now() + Duration::from_secs(args.turns.seconds.into());
    let (all_attempts, by_client) = (&Cell::new(0.0), &vec![Cell::new(0); args.clients as usize]);
    let request = |client: u32, number: u64| async move {
        let shop = shop((u64::from(client) << 32) | number);
        let attempts = transact(shop, workload, client, number).await?;
        all_attempts.set(all_attempts.get() + f64::from(attempts));
        by_client[client as usize].set(number + 1);
        Ok(())
    };
    let go_on = |number| number == 0 || Instant::now() < end;
    let took = closed_loop::send(args.clients, go_on, request).await?;
    let row = json!({
        "kind": "transactions",
        "clients": args.clients,
        "attempts_mean": all_attempts.get() / took.len() as f64,
        "by_client": { "min": by_client.iter().map(Cell::get).min() },
    });
    let row = turn.end(row, &took, progress).await?;

    let (after, count) = (totals(&shop(0), args.clients).await?, took.len() as i64);
    let received = if workload == Workload::Order { 0 } else { count };
    ensure!(
        after == [before[0] - count, before[1] + received],
        "{count} transactions changed the totals from {before:?} to {after:?}"
    );
    Ok(row)
}

/// Runs one transaction of a client. Returns the number of attempts.
async fn transact(mut shop: Shop<'_>, workload: Workload, client: u32, number: u64) -> Result<u32> {
    match workload {
        Workload::Transfer => shop.transfer(&[key(PAYER, client), key(PAYEE, client)]).await,
        Workload::ContendedTransfer => {
            let accounts =
                [PAYER, PAYEE].map(|side| key(side, shop.rng.random_range(0..HOT_ACCOUNTS)));
            shop.transfer(&accounts).await
        }
        // The stock counts as a payer.
        Workload::Order => shop.order(format!("order/{client}/{number}"), key(PAYER, 0)).await,
    }
}

/// The sums of all payers and of all payees.
async fn totals(shop: &Shop<'_>, clients: u32) -> Result<[i64; 2]> {
    let keys = |side: &str| -> Vec<String> {
        (0..clients.max(HOT_ACCOUNTS)).map(|index| key(side, index)).collect()
    };
    Ok([shop.total(&keys(PAYER)).await?, shop.total(&keys(PAYEE)).await?])
}

fn key(side: &str, index: u32) -> String {
    format!("{side}/{index}")
}
