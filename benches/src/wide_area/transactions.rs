//! Measures index queries beside writes, and orders on one counter. Requests come from each region in turn, at a
//! steady rate.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use anyhow::{Result, ensure};
use latitude_client::wire::{CreateKeyspaceRequest, ValueType};
use latitude_client::{
    Client, Commit, Error, Keyspace, Level, Operation, Scan, Transaction, TypedValue, View,
};
use serde_json::{Value as Json, json};
use tokio::time::Instant;

use super::costs::REGIONS;
use super::{TIMEOUT, WideArea, WideAreaPart};
use crate::closed_loop::Tally;
use crate::cluster::Subject;
use crate::idle::await_stable_leaders;
use crate::latency::percentiles;
use crate::report::{Column, Figures};
use crate::run::Progress;
use crate::scenario::steady;

/// The rate of queries, of the writes beside them, and of orders.
const PER_SECOND: u32 = 100;
/// An owner has about 20 issues, and every fifth write changes its list.
const ISSUES: u32 = 200;
const OWNERS: u32 = 10;
const QUERY_LIMIT: usize = 20;

/// The keyspaces of the issues and their index, with one range and with two.
const TRACKERS: [&str; 2] = ["tracker", "split-tracker"];
const SALES: &str = "sales";
const STOCK: &str = "stock";
const ITEM: &str = "item";
/// More than any run sells.
const FIRST_STOCK: i64 = 1_000_000_000;

const COLUMNS: &[Column] = &[
    ("100 A SECOND", "/operation", 0),
    ("RANGES", "/ranges", 0),
    ("SENT", "/sent", 0),
    ("SUCCEEDED", "/succeeded", 0),
    ("UNKNOWN", "/unknown", 0),
    ("WRONG", "/wrong", 0),
    ("P50 ms", "/latency_ms/p50", 0),
    ("P99", "/latency_ms/p99", 0),
    ("FAILED", "/errors", 0),
];

/// Creates the keyspaces, and measures the parts that were requested.
pub(super) async fn measure(
    subject: &Subject,
    wide: &WideArea,
    progress: Progress<'_>,
) -> Result<Figures> {
    let named = |name: &str| CreateKeyspaceRequest { name: name.into(), ..Default::default() };
    let creator = subject.creator();
    for request in [
        named(TRACKERS[0]),
        CreateKeyspaceRequest { split_at: vec!["issue".into()], ..named(TRACKERS[1]) },
        named(SALES),
        CreateKeyspaceRequest { r#type: ValueType::Counter as i32, ..named(STOCK) },
    ] {
        creator.admin().create_keyspace(request).await?;
    }
    await_stable_leaders(&creator).await?;
    let clients = Clients(REGIONS.map(|region| {
        let client = Client::builder().seeds(subject.addresses_from(region)).region(region);
        client.timeout(TIMEOUT).build().without_session()
    }));

    let mut rows = Vec::new();
    if wide.parts.contains(&WideAreaPart::Queries) {
        for (tracker, ranges) in TRACKERS.into_iter().zip(1..) {
            progress(&format!("far apart: index queries in {tracker}"));
            rows.extend(Box::pin(queries(&clients, tracker, ranges, wide.window)).await?);
        }
    }
    if wide.parts.contains(&WideAreaPart::Orders) {
        progress("far apart: orders on one counter");
        rows.push(Box::pin(orders(&clients, wide.window)).await?);
    }
    Ok(Figures { columns: COLUMNS, rows })
}

/// A client in each region.
struct Clients([Client; 3]);

impl Clients {
    fn keyspace(&self, request: u32, name: &str) -> Keyspace {
        self.0[request as usize % self.0.len()].keyspace(name)
    }
}

/// The results of the requests of one row.
#[derive(Default)]
struct Results {
    tally: RefCell<Tally>,
    /// The failed writes that may have been applied.
    unknown: Cell<u64>,
    wrong: Cell<u64>,
}

impl Results {
    /// Counts a request, which returns whether its result is right. A failure does not end the measurement.
    async fn count(&self, request: impl Future<Output = Result<bool, Error>>) -> Result<()> {
        let (started, result) = (Instant::now(), request.await);
        let mut tally = self.tally.borrow_mut();
        match result {
            Ok(is_right) => {
                tally.took.saturating_record(started.elapsed().as_micros() as u64);
                self.wrong.set(self.wrong.get() + u64::from(!is_right));
            }
            Err(error) => {
                *tally.errors.entry(error.reason.name()).or_default() += 1;
                self.unknown.set(self.unknown.get() + u64::from(error.may_have_applied()));
            }
        }
        Ok(())
    }

    fn row(&self, operation: &str, ranges: u32) -> Json {
        let Tally { took, errors } = &*self.tally.borrow();
        json!({
            "kind": "wide_area_transactions",
            "operation": operation,
            "ranges": ranges,
            "sent": took.len() + errors.values().sum::<u64>(),
            "succeeded": took.len(),
            "unknown": self.unknown.get(),
            "wrong": self.wrong.get(),
            "latency_ms": percentiles(took),
            "errors": errors,
        })
    }
}

/// Whether the request with a number is due within `window`.
fn within(window: Duration) -> impl Fn(u32) -> bool {
    move |number| u64::from(number / PER_SECOND) < window.as_secs()
}

/// Returns a row for the queries at each level, and one for the writes beside them.
async fn queries(
    clients: &Clients,
    tracker: &str,
    ranges: u32,
    window: Duration,
) -> Result<Vec<Json>> {
    let write = |number| Box::pin(assign(clients.keyspace(number, tracker), number));
    let create = |number| async move { anyhow::Ok(write(number).await.map(drop)?) };
    steady::send(PER_SECOND, |number| number < ISSUES, create).await?;

    let read = async {
        let mut rows = Vec::new();
        for level in [Level::Strict, Level::Sequential] {
            let results = Results::default();
            let query = |number| {
                results.count(Box::pin(async move {
                    let tracker = clients.keyspace(number, tracker).with_level(level);
                    tracker.read(|view| list(view, &tracker, number % OWNERS)).await
                }))
            };
            steady::send(PER_SECOND, within(window), query).await?;
            rows.push(results.row(&format!("{level} index query"), ranges));
        }
        anyhow::Ok(rows)
    };
    let writes = Results::default();
    let (mut rows, _) =
        steady::during(read, PER_SECOND, |number| writes.count(write(ISSUES + number))).await?;
    rows.push(writes.row("write beside those queries", ranges));
    Ok(rows)
}

/// Gives an issue to one of its two owners in turn. The index is right after any order of these writes.
async fn assign(tracker: Keyspace, number: u32) -> Result<bool, Error> {
    let (issue, turn) = (number % ISSUES, number / ISSUES);
    let [owner, previous] = [turn, turn + 1].map(|turn| (issue + turn % 2) % OWNERS);
    let row = format!("issue/{issue}");
    let writes = Transaction::new()
        .delete(format!("by-owner/{previous}/{issue}"))
        .put(format!("by-owner/{owner}/{issue}"), row.clone())
        .put(row, owner.to_string());
    Ok(tracker.commit(Commit::new().on(&tracker, writes)).await?.value.is_applied())
}

/// Reads the issues of an owner through the index. Returns whether there are some, and all belong to that owner.
async fn list(view: View, tracker: &Keyspace, owner: u32) -> Result<bool, Error> {
    let scan = Scan::prefix(format!("by-owner/{owner}/")).limit(QUERY_LIMIT);
    let entries = view.scan(tracker, scan).await?;
    let keys: Vec<_> = entries.iter().filter_map(|entry| entry.bytes().cloned()).collect();
    let issues = view.get_many(tracker, keys).await?;
    let expected = TypedValue::Register(Some(owner.to_string().into()));
    Ok(!issues.is_empty() && issues.iter().all(|issue| *issue == expected))
}

async fn orders(clients: &Clients, window: Duration) -> Result<Json> {
    let (sales, stock) = (clients.keyspace(0, SALES), clients.keyspace(0, STOCK));
    Box::pin(stock.add(ITEM, FIRST_STOCK)).await?;
    // These open the connections, and find the leaders.
    let first = REGIONS.len() as u32;
    for number in 0..first {
        ensure!(Box::pin(order(clients, number)).await?, "the first order was refused");
    }
    let results = Results::default();
    let request = |number| results.count(Box::pin(order(clients, first + number)));
    steady::send(PER_SECOND, within(window), request).await?;

    // An order with an unknown outcome may still commit between two reads.
    let (left, stored) = loop {
        let left = Box::pin(stock.counter(ITEM)).await?.value;
        let stored = Box::pin(sales.count(Scan::all())).await?.value;
        if Box::pin(stock.counter(ITEM)).await?.value == left {
            break (left, stored);
        }
    };
    let acknowledged = u64::from(first) + results.tally.borrow().took.len();
    let possible = stored.clamp(acknowledged, acknowledged + results.unknown.get());
    results.wrong.set((FIRST_STOCK - left).abs_diff(stored as i64) + possible.abs_diff(stored));
    Ok(results.row("order on one counter", 2))
}

/// Stores an order, and takes its item from the stock.
async fn order(clients: &Clients, number: u32) -> Result<bool, Error> {
    let (sales, stock) = (clients.keyspace(number, SALES), clients.keyspace(number, STOCK));
    let commit = Commit::new()
        .on(&sales, Transaction::new().put(format!("order/{number}"), ITEM))
        .on(&stock, Transaction::new().write(Operation::add_within(ITEM, -1, Some(0), None)));
    Ok(sales.commit(commit).await?.value.is_applied())
}
