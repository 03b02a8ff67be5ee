//! The floods: their keyspaces, their data and their requests. Each is a closed loop on a thread of its own.

use std::cell::Cell;
use std::time::Duration;
use std::{fmt, thread};

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use clap::{Args, ValueEnum, value_parser};
use futures::{StreamExt, TryStreamExt, stream};
use latitude_client::wire::{CreateKeyspaceRequest, ValueType};
use latitude_client::{Builder, Client, Edit, Keyspace, Level, Scan, Tx, Watch};
use rand::SeedableRng;
use rand::rngs::SmallRng;
use serde_json::{Value as Json, json};
use tokio::runtime;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use crate::closed_loop::{ClosedLoop, Outcome};
use crate::cluster::Subject;
use crate::connection::Failure;
use crate::keys::{key, mix};
use crate::latency::percentiles;
use crate::load::Values;
use crate::scenario::NODES;
use crate::scenario::connection::KEYSPACE;
use crate::scrape::totals;

/// The number of keys that small puts overwrite.
const KEYS: u64 = 100_000;
const VALUE_LEN: usize = 1_000;
const LARGE_VALUE_LEN: usize = 1 << 20;
/// Values are slices of this many random bytes, so that the flood's thread spends no time on them.
const POOL_LEN: usize = 4 << 20;
/// The key of the large set.
const SET: &str = "set";
/// The number of keys that all watchers watch.
const WATCHED_KEYS: u64 = 10;
/// The number of rows that are written at once before a flood, and of watches that are opened at once.
const SETUP_IN_FLIGHT: usize = 256;
/// The pause of a worker after a failure.
const FAILURE_PAUSE: Duration = Duration::from_millis(10);

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(super) enum Flood {
    /// 3,000 strict puts of 1,000 bytes in flight
    StrictPuts,
    /// 3,000 causal puts of 1,000 bytes in flight
    CausalPuts,
    /// 1,000 transactions in flight, which each read and write two keys
    Transactions,
    /// 500 adds to one set in flight, half strict and half causal
    LargeSet,
    /// 128 scans in flight, which each filter a third of the rows
    Scans,
    /// 64 strict puts and gets of 1 MiB in flight
    LargeValues,
    /// Watchers of the same ten keys, with 4 strict puts in flight
    Watchers,
}

#[derive(Args, Clone, Copy, Debug)]
pub(super) struct Sizes {
    /// Number of operations that each flood has in flight [default: depends on the flood]
    #[arg(long, value_name = "COUNT", value_parser = value_parser!(u32).range(1..=10_000))]
    in_flight: Option<u32>,
    /// Number of ranges for puts, transactions and large values
    #[arg(long, value_name = "COUNT", default_value_t = 64, value_parser = value_parser!(u32).range(1..=3_844))]
    ranges: u32,
    /// Number of elements in the large set
    #[arg(long, value_name = "COUNT", default_value_t = 20_000, value_parser = value_parser!(u64).range(1..=50_000))]
    elements: u64,
    /// Number of rows for the scans, with 1,000 bytes of JSON each
    #[arg(long, value_name = "COUNT", default_value_t = 30_000, value_parser = value_parser!(u64).range(1..=10_000_000))]
    rows: u64,
    /// Number of watchers, spread over the nodes
    #[arg(long, value_name = "COUNT", default_value_t = 10_000, value_parser = value_parser!(u32).range(1..=25_000))]
    watchers: u32,
}

impl fmt::Display for Flood {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().expect("no flood is hidden").get_name())
    }
}

impl Flood {
    fn in_flight(self, sizes: Sizes) -> u64 {
        let default = match self {
            Self::StrictPuts | Self::CausalPuts => 3_000,
            Self::Transactions => 1_000,
            Self::LargeSet => 500,
            Self::Scans => 128,
            Self::LargeValues => 64,
            Self::Watchers => 4,
        };
        sizes.in_flight.map_or(default, u64::from)
    }

    /// The settings of the keyspace that it floods.
    pub(super) fn keyspace(self, sizes: Sizes) -> CreateKeyspaceRequest {
        let mut request = CreateKeyspaceRequest { name: KEYSPACE.into(), ..Default::default() };
        match self {
            Self::StrictPuts | Self::CausalPuts | Self::Transactions | Self::LargeValues => {
                request.ranges = sizes.ranges;
            }
            Self::LargeSet => request.r#type = ValueType::Set as i32,
            Self::Scans => request.split_at = (1..NODES as u64).map(|n| folder(n).into()).collect(),
            Self::Watchers => {}
        }
        request
    }

    /// Writes the data that must exist before the flood.
    pub(super) async fn preload(self, client: &Client, sizes: Sizes) -> Result<()> {
        let keyspace = &client.keyspace(KEYSPACE).without_session();
        match self {
            Self::LargeSet => {
                for first in (0..sizes.elements).step_by(Edit::CHANGES_MAX) {
                    let numbers = (first..sizes.elements).take(Edit::CHANGES_MAX);
                    let edit = numbers.map(element).fold(Edit::new(), Edit::set_add);
                    keyspace.edit(SET, edit).await?;
                }
            }
            Self::Scans => {
                let put = async |number: u64| {
                    let row = format!(r#"{{"text":"{:x<970}","number":{number}}}"#, "");
                    keyspace.put(format!("{}{number}", folder(number)), row).await.map(drop)
                };
                let numbers = stream::iter(0..sizes.rows).map(Ok);
                numbers.try_for_each_concurrent(SETUP_IN_FLIGHT, put).await?;
            }
            _ => {}
        }
        Ok(())
    }

    /// Prepares the values at once. The future floods the cluster for `window`, and returns the flood's own figures.
    /// Its clients then vanish, with their requests still in flight.
    pub(super) fn run(
        self,
        subject: &Subject,
        sizes: Sizes,
        window: Duration,
    ) -> impl Future<Output = Result<Json>> {
        let pool = Values::new(POOL_LEN).next(&mut SmallRng::seed_from_u64(0));
        let builders: Vec<_> =
            subject.regions.iter().map(|region| subject.client_in(region)).collect();
        let addresses = subject.addresses.clone();
        on_own_thread(async move || {
            // A client belongs to the runtime that first uses it.
            let connect = |builder: &Builder| builder.clone().build().without_session();
            let keyspace = connect(&builders[0]).keyspace(KEYSPACE);
            let workers = Workers { flood: self, sizes, keyspace, pool };
            if self != Self::Watchers {
                return Ok(workers.run(window).await);
            }
            // A client watches at the node of its region.
            let clients: Vec<_> = builders.iter().map(connect).collect();
            let watches = open_watches(&clients, sizes.watchers).await?;
            let [open] = totals(&addresses, ["latitude_watches"]).await?;
            let mut row = count_events(watches, workers.run(window), window).await?;
            row["watches_at_nodes"] = json!(open);
            Ok(row)
        })
    }
}

/// The workers of a flood. They share one client.
struct Workers {
    flood: Flood,
    sizes: Sizes,
    keyspace: Keyspace,
    pool: Bytes,
}

impl Workers {
    async fn run(&self, window: Duration) -> Json {
        let in_flight = self.flood.in_flight(self.sizes);
        let closed_loop = ClosedLoop::new(Instant::now(), FAILURE_PAUSE);
        let workers = (0..in_flight).map(|worker| move |done| Some(self.send(worker, done)));
        tokio::select! {
            () = closed_loop.run(workers) => {}
            () = sleep(window) => {}
        }
        let tally = closed_loop.tally();
        json!({
            "in_flight": in_flight,
            "operations_per_second": tally.took.len() as f64 / window.as_secs_f64(),
            "latency_ms": (!tally.took.is_empty()).then(|| percentiles(&tally.took)),
            "errors": tally.errors,
        })
    }

    /// Sends the next operation of a worker that has had `done` successes.
    async fn send(&self, worker: u64, done: u64) -> Outcome {
        Box::pin(self.operate(worker, done)).await.map_err(|failure| failure.reason)
    }

    async fn operate(&self, worker: u64, done: u64) -> Result<(), Failure> {
        let random = mix(mix(worker) ^ done);
        let is_causal =
            self.flood == Flood::CausalPuts || self.flood == Flood::LargeSet && worker % 2 == 1;
        let level = if is_causal { Level::Causal } else { Level::Strict };
        let keyspace = &self.keyspace.clone().with_level(level);
        let value = |len: usize| self.pool.slice(random as usize % (POOL_LEN - len)..).slice(..len);
        match self.flood {
            Flood::StrictPuts | Flood::CausalPuts => {
                keyspace.put(key(random % KEYS), value(VALUE_LEN)).await?;
            }
            Flood::Transactions => {
                // Each worker has its own keys, because conflicts would make the workers pause.
                let keys = [key(2 * worker), key(2 * worker + 1)];
                let overwrite = |tx: Tx| async move {
                    tx.get_many(keyspace, keys).await?;
                    for key in keys {
                        tx.put(keyspace, key, value(VALUE_LEN));
                    }
                    Ok(())
                };
                keyspace.transaction(overwrite).await?;
            }
            Flood::LargeSet => {
                // An add of an existing element rewrites the set too, and the set never reaches its limit.
                keyspace.set_add(SET, element(random % self.sizes.elements)).await?;
            }
            Flood::Scans => {
                let number = random % self.sizes.rows;
                let scan = Scan::prefix(folder(number)).filter(format!("/number={number}"));
                let (mut next, mut found) = (Some(scan), 0);
                while let Some(scan) = next {
                    let page = keyspace.scan(scan).await?.value;
                    (next, found) = (page.next, found + page.rows.len());
                }
                check(found == 1)?;
            }
            Flood::LargeValues if done.is_multiple_of(2) => {
                keyspace.put(key(worker), value(LARGE_VALUE_LEN)).await?;
            }
            Flood::LargeValues => check(keyspace.get(key(worker)).await?.value.is_some())?,
            Flood::Watchers => {
                keyspace.put(key(random % WATCHED_KEYS), value(100)).await?;
            }
        }
        Ok(())
    }
}

/// Fails a read that did not find its row, because it may have cost the nodes nothing.
fn check(is_expected: bool) -> Result<(), Failure> {
    let wrong = || Failure { reason: "WRONG_RESULT", message: String::new() };
    is_expected.then_some(()).ok_or_else(wrong)
}

fn element(number: u64) -> String {
    format!("{number:08}")
}

/// The prefix of a row's key. Each prefix has a range of its own.
fn folder(number: u64) -> String {
    format!("{}/", number % NODES as u64)
}

async fn open_watches(clients: &[Client], count: u32) -> Result<Vec<Watch>> {
    let clients = stream::iter(clients.iter().cycle().take(count as usize));
    let watches = clients.map(|client| client.keyspace(KEYSPACE).watch("").into_future());
    watches.buffer_unordered(SETUP_IN_FLIGHT).try_collect().await.context("cannot open a watch")
}

/// Reads all watches until `writers` have ended. In the writers' figures, it replaces their rate by that of events.
async fn count_events(
    watches: Vec<Watch>,
    writers: impl Future<Output = Json>,
    window: Duration,
) -> Result<Json> {
    let events = vec![Cell::new(0); watches.len()];
    let read = async |(mut watch, events): (Watch, &Cell<usize>)| -> Result<()> {
        loop {
            let changes = watch.next().await.context("a watch failed")?;
            events.set(events.get() + changes.events.len());
        }
    };
    let readers = stream::iter(watches.into_iter().zip(&events)).map(Ok);
    let mut row = tokio::select! {
        row = writers => row,
        Err(error) = readers.try_for_each_concurrent(None, read) => return Err(error),
    };
    let total: usize = events.iter().map(Cell::get).sum();
    row["puts_per_second"] = row["operations_per_second"].take();
    row["operations_per_second"] = json!(total as f64 / window.as_secs_f64());
    row["watches_with_events"] = json!(events.iter().filter(|events| events.get() > 0).count());
    Ok(row)
}

/// Runs `work` on a new thread and runtime, so that its tasks delay no other client. All of them end with `work`, or
/// when the caller stops waiting.
async fn on_own_thread(work: impl AsyncFnOnce() -> Result<Json> + Send + 'static) -> Result<Json> {
    let (mut sender, receiver) = oneshot::channel();
    let run = move || {
        let work_or_stop = async {
            tokio::select! {
                result = Box::pin(work()) => result,
                () = sender.closed() => bail!("the flood was stopped"),
            }
        };
        let runtime = runtime::Builder::new_current_thread().enable_all().build();
        let result = runtime.map_err(Into::into).and_then(|runtime| runtime.block_on(work_or_stop));
        drop(sender.send(result));
    };
    thread::Builder::new().name("flood".into()).spawn(run).context("cannot start a thread")?;
    receiver.await.context("the flood's thread has panicked")?
}
