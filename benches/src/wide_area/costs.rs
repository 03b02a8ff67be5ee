//! The costs of distance that both databases are measured for, their limits, and the requests that measure them.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Result;
use bytes::Bytes;
use futures::future::try_join_all;
use latitude_testbed::{AP, EU, RoundTrips, US, Wan};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value as Json, json};
use tokio::time::{Instant, sleep};

use crate::report::{Column, Figures};

/// In the order of the nodes.
pub(super) const REGIONS: [&str; 3] = [EU, US, AP];
/// The ranges of a keyspace for strict requests, and of the idle keyspace. Each has one row.
pub(super) const RANGES: usize = 12;
pub(super) const IDLE_RANGES: usize = 64;
/// The repetitions of a request that does not go to each range in turn.
pub(super) const REPEATS: usize = 3;

/// A latency meets its target within this many milliseconds, which allow for disks and processing.
const TOLERANCE_MS: f64 = 35.0;
const DOCUMENT_LEN: usize = 1000;
const DOCUMENTS: u32 = 300;
const DOCUMENT_INTERVAL: Duration = Duration::from_millis(5);
/// The time for the last writes to be folded and to reach the farthest replica.
const DRAIN: Duration = Duration::from_secs(1);

const COLUMNS: &[Column] = &[
    ("MEAN COST OF", "/operation", 0),
    ("FROM", "/region", 0),
    ("UNIT", "/unit", 0),
    ("LATITUDE", "/latitude", 0),
    ("ETCD", "/etcd", 0),
    ("LIMIT", "/limit", 0),
    ("TARGET", "/target", 0),
    ("RESULT", "/result", 0),
];

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Cost {
    Put,
    Get,
    PlacedPut,
    PlacedGet,
    QuietPut,
    NewProcess,
    CommitWithin,
    CommitAcross,
    Transfer,
    TransferAcrossKeyspaces,
    LogOnlyTransfer,
    StrictScan,
    IdleScan,
    StrictBytes,
    CausalBytes,
}

impl Cost {
    fn name(self) -> &'static str {
        match self {
            Self::Put => "strict put, 12 ranges",
            Self::Get => "strict get, 12 ranges",
            Self::PlacedPut => "strict put, leaders placed in us",
            Self::PlacedGet => "strict get, leaders placed in us",
            Self::QuietPut => "first strict put to a quiet range",
            Self::NewProcess => "strict put by a new process",
            Self::CommitWithin => "commit within a range",
            Self::CommitAcross => "commit across two ranges",
            Self::Transfer => "whole transfer across two ranges",
            Self::TransferAcrossKeyspaces => "whole transfer across two keyspaces",
            Self::LogOnlyTransfer => "whole transfer in a log-only keyspace",
            Self::StrictScan => "strict scan of 12 ranges",
            Self::IdleScan => "sequential scan of 64 idle ranges",
            Self::StrictBytes => "strict put of 1 kB of JSON",
            Self::CausalBytes => "causal put of 1 kB of JSON",
        }
    }
}

/// The figures of one database, by cost and by the index of the client's region.
pub(super) type Costs = BTreeMap<(Cost, usize), f64>;

/// Puts each figure of Latitude beside that of etcd, its physical limit and its target.
pub(super) fn compare(latitude: &Costs, etcd: &Costs) -> Figures {
    let rows = latitude.iter().map(|(&(cost, region), &figure)| {
        let nearest = nearest_ms(REGIONS[region]);
        let (unit, limit, target, tolerance) = match cost {
            Cost::StrictBytes | Cost::CausalBytes => {
                ("bytes", None, 2.0 * DOCUMENT_LEN as f64, 0.0)
            }
            Cost::LogOnlyTransfer => ("ms", Some(nearest), 2.0 * nearest, TOLERANCE_MS),
            _ => ("ms", Some(nearest), nearest, TOLERANCE_MS),
        };
        json!({
            "kind": "wide_area_cost",
            "operation": cost.name(),
            "region": REGIONS[region],
            "unit": unit,
            "latitude": figure,
            "etcd": etcd.get(&(cost, region)),
            "limit": limit,
            "target": target,
            "result": if figure <= target + tolerance { "met" } else { "missed" },
        })
    });
    Figures { columns: COLUMNS, rows: rows.collect() }
}

/// The round trip to the nearest other region.
fn nearest_ms(region: &str) -> f64 {
    let others = REGIONS.into_iter().filter(|other| *other != region);
    let nearest = others.map(|other| RoundTrips::published().between(region, other)).min();
    nearest.unwrap_or_default().as_millis() as f64
}

/// The first key of a range.
pub(super) fn key(range: usize) -> String {
    format!("row/{range:02}")
}

/// Sends `count` requests one after another, and returns their mean latency in milliseconds.
pub(super) async fn mean_ms<T>(
    count: usize,
    request: impl AsyncFn(usize) -> Result<T>,
) -> Result<f64> {
    let started = Instant::now();
    for index in 0..count {
        request(index).await?;
    }
    Ok(started.elapsed().as_secs_f64() * 1e3 / count as f64)
}

/// Writes documents at a steady rate. Returns the bytes between all regions per document, heartbeats included.
pub(super) async fn bytes_per_put<T>(
    wan: &Wan,
    put: impl AsyncFn(String, Bytes) -> Result<T>,
) -> Result<f64> {
    let crossed = || -> u64 {
        let pairs = REGIONS.into_iter().flat_map(|from| REGIONS.map(|to| (from, to)));
        pairs.map(|(from, to)| wan.counts(from, to).taken).sum()
    };
    let before = crossed();
    // Each call needs another seed: a compressor would recognize the documents of an earlier call.
    let mut rng = SmallRng::seed_from_u64(before);
    let puts = (0..DOCUMENTS).map(|index| {
        let (put, value) = (&put, document(&mut rng));
        async move {
            sleep(DOCUMENT_INTERVAL * index).await;
            put(format!("order/{before}/{index}"), value).await
        }
    });
    try_join_all(puts).await?;
    sleep(DRAIN).await;
    Ok((crossed() - before) as f64 / f64::from(DOCUMENTS))
}

/// An order of about [`DOCUMENT_LEN`] bytes. Its field names repeat, and its ids and numbers are random.
fn document(rng: &mut SmallRng) -> Bytes {
    let items = (0..9).map(|_| {
        json!({
            "product": format!("{:016x}", rng.random::<u64>()),
            "quantity": rng.random_range(1..10_u32),
            "price_cents": rng.random_range(1_000..100_000_u32),
            "added_at": rng.random_range(1_700_000_000..1_800_000_000_u32),
            "in_stock": rng.random::<bool>(),
        })
    });
    let items: Json = items.collect();
    let customer = format!("{:032x}", rng.random::<u128>());
    json!({ "customer": customer, "status": "paid", "items": items }).to_string().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_figure_is_judged_by_the_target_of_its_region() {
        let latitude = Costs::from([((Cost::Put, 0), 116.0), ((Cost::LogOnlyTransfer, 2), 335.0)]);
        let rows = compare(&latitude, &Costs::from([((Cost::Put, 0), 160.0)])).rows;
        let judged = |row: &Json| json!([row["etcd"], row["limit"], row["target"], row["result"]]);
        assert_eq!(judged(&rows[0]), json!([160.0, 80.0, 80.0, "missed"]));
        assert_eq!(judged(&rows[1]), json!([null, 150.0, 300.0, "met"]));
    }

    #[test]
    fn a_document_has_about_a_kilobyte() {
        let len = document(&mut SmallRng::seed_from_u64(0)).len();
        assert!(len.abs_diff(DOCUMENT_LEN) < 30, "{len}");
    }
}
