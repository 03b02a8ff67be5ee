//! Measures how fast many keys expire, and how much that slows other puts to the same range.
//!
//! ```text
//!   │ sample │ write the keys, count them │ before │ the keys are due, one after another │ late │
//!                                         └──────── other puts at a steady rate ────────────────┘
//! ```
//!
//! The TTLs are chosen before the keys are written, so a sample of writes estimates how long that takes.

use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use clap::{Args, value_parser};
use futures::{StreamExt, TryStreamExt, stream};
use latitude_client::wire::CreateKeyspaceRequest;
use latitude_client::{Keyspace, Level, Scan};
use rand::SeedableRng;
use rand::rngs::SmallRng;
use serde_json::json;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::connection::KEYSPACE;
use super::{NODES, steady};
use crate::cluster::{Subject, Wiring};
use crate::keys::key;
use crate::latency::{ms, percentiles};
use crate::load::Values;
use crate::report::{Column, Figures};
use crate::run::Progress;
use crate::scrape::totals;

pub(super) const HELP: &str = "\
The command writes keys to one range, with TTLs that end evenly spread over --seconds. Other strict puts go to the \
same range at a steady rate. Only sequential reads check the keys, because a strict read expires a due key itself.

  STORED        keys that a scan found before the first was due
  GONE AFTER    time from the end of the last TTL to the end of the first scan that found no key
  P99 BEFORE    latency of the other puts before the first key was due; DURING: until the last was gone
  STORE MiB     tables and journal of the average node. Disk space returns only with later compactions

Examples:
  latitude bench expiry
  latitude bench expiry --keys 100000 --seconds 10";

const COLUMNS: &[Column] = &[
    ("KEYS", "/keys", 0),
    ("STORED", "/stored", 0),
    ("GONE AFTER s", "/gone_after_seconds", 1),
    ("P99 BEFORE", "/put_ms_before/p99", 2),
    ("DURING ms", "/put_ms_during/p99", 2),
    ("RATIO", "/p99_ratio", 2),
    ("STORE MiB BEFORE", "/store_mib/before", 0),
    ("AFTER", "/store_mib/after", 0),
];

const EXPIRING: &str = "expiring/";
const OTHER: &str = "other/";
/// The number of writes in flight while the keys are written.
const WRITERS: usize = 256;
/// The sample has this many times fewer keys.
const SAMPLE_DIVISOR: u32 = 10;
/// The sample's keys cost as much to write as the expiring ones, but outlast the run.
const SAMPLE_TTL: Duration = Duration::from_secs(30 * 86_400);
/// Writing the keys may take this many times longer than the sample suggests, and [`SLACK`] more.
const MARGIN: f64 = 1.5;
const SLACK: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The run fails if keys remain this long after the last TTL has ended.
const LATE_MAX: Duration = Duration::from_secs(600);

#[derive(Args, Debug)]
pub struct ExpiryArgs {
    /// Number of keys that expire
    #[arg(long, value_name = "COUNT", default_value_t = 1_000_000, value_parser = value_parser!(u32).range(1..=100_000_000))]
    keys: u32,
    /// Length of the period in which all keys expire
    #[arg(long, value_name = "SECONDS", default_value_t = 60, value_parser = value_parser!(u64).range(1..=3_600))]
    seconds: u64,
    /// Other puts per second
    #[arg(long, value_name = "COUNT", default_value_t = 200, value_parser = value_parser!(u32).range(1..=10_000))]
    rate: u32,
    /// Size of each value
    #[arg(long, value_name = "BYTES", default_value_t = 100, value_parser = value_parser!(u32).range(..=100_000))]
    value_size: u32,
    /// Parent directory for the temporary cluster's stores [default: the system's temporary directory]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

impl ExpiryArgs {
    async fn put(&self, keyspace: Keyspace, prefix: &str, index: u32) -> Result<()> {
        let mut rng = SmallRng::seed_from_u64(index.into());
        let value = Values::new(self.value_size as usize).next(&mut rng);
        Ok(keyspace.put(name(prefix, index), value).await.map(drop)?)
    }
}

pub(super) async fn measure(
    args: &ExpiryArgs,
    this: &Path,
    progress: Progress<'_>,
) -> Result<Figures> {
    let subject =
        Subject::start(this, String::new(), args.dir.as_ref(), NODES, Wiring::Direct).await?;
    let request = CreateKeyspaceRequest { name: KEYSPACE.into(), ..Default::default() };
    subject.creator().admin().create_keyspace(request).await?;
    let keyspace = subject.creator().keyspace(KEYSPACE).without_session();
    let store_mib = async || {
        let [bytes] = totals(&subject.addresses, ["latitude_store_bytes"]).await?;
        anyhow::Ok(bytes as f64 / NODES as f64 / f64::from(1 << 20))
    };
    let lasting = |index| args.put(keyspace.clone().with_ttl(SAMPLE_TTL), OTHER, index);
    // The first write waits for a leader, which must not count for the estimate.
    lasting(0).await?;

    let (begun, sample) = (Instant::now(), args.keys.div_ceil(SAMPLE_DIVISOR));
    write(sample, lasting).await?;
    let allowed = begun.elapsed().mul_f64(MARGIN * f64::from(SAMPLE_DIVISOR)) + SLACK;
    let period = Duration::from_secs(args.seconds);
    let first_due = Instant::now() + allowed + period / 2;
    progress(&format!(
        "writing {} keys; the first is due in {} s",
        args.keys,
        (allowed + period / 2).as_secs()
    ));
    write(args.keys, |index| {
        let due = first_due + period * (index + 1) / args.keys;
        let ttl = (due - Instant::now()).max(Duration::from_millis(1));
        args.put(keyspace.clone().with_ttl(ttl), EXPIRING, index)
    })
    .await?;
    // This scan is strict, because a follower may still lack the last keys. None is due yet.
    let (stored, store_before) = (count(&keyspace).await?, store_mib().await?);
    ensure!(
        Instant::now() + period / 4 < first_due,
        "writing the keys took much longer than a sample suggested: run again on a quiet machine"
    );

    progress("measuring puts before the keys are due");
    sleep_until(first_due - period / 2).await;
    let overwrite = |number| args.put(keyspace.clone(), OTHER, number % sample);
    let before = steady::send(args.rate, |_| Instant::now() < first_due, overwrite).await?;
    progress("measuring puts while the keys expire");
    let (reader, last_gone) = (keyspace.clone().with_level(Level::Sequential), Cell::new(false));
    let gone = async {
        sleep_until(first_due + period).await;
        let late = timeout(LATE_MAX, await_gone(&reader, args.keys - 1, &last_gone)).await;
        late.with_context(|| format!("keys remain {LATE_MAX:?} after the last TTL has ended"))??;
        Ok((first_due + period).elapsed())
    };
    let (during, late) =
        tokio::try_join!(steady::send(args.rate, |_| !last_gone.get(), overwrite), gone)?;

    let row = json!({
        "kind": "expiry",
        "keys": args.keys,
        "stored": stored,
        "seconds": args.seconds,
        "gone_after_seconds": late.as_secs_f64(),
        "puts_before": before.len(),
        "puts_during": during.len(),
        "put_ms_before": percentiles(&before),
        "put_ms_during": percentiles(&during),
        "p99_ratio": ms(&during, 0.99) / ms(&before, 0.99),
        "store_mib": { "before": store_before, "after": store_mib().await? },
    });
    Ok(Figures { columns: COLUMNS, rows: vec![row] })
}

fn name(prefix: &str, index: u32) -> Bytes {
    [prefix.as_bytes(), &key(index.into())].concat().into()
}

async fn write<F: Future<Output = Result<()>>>(keys: u32, put: impl Fn(u32) -> F) -> Result<()> {
    stream::iter(0..keys).map(Ok).try_for_each_concurrent(WRITERS, put).await
}

/// Waits until no expiring key remains. A scan passes every tombstone, and would slow the other puts. So this
/// first waits for the key that is due last, and sets `last_gone` to stop those puts.
async fn await_gone(reader: &Keyspace, last: u32, last_gone: &Cell<bool>) -> Result<()> {
    while reader.get(name(EXPIRING, last)).await?.value.is_some() {
        sleep(POLL_INTERVAL).await;
    }
    last_gone.set(true);
    while count(reader).await? > 0 {
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Counts the expiring keys.
async fn count(keyspace: &Keyspace) -> Result<usize> {
    let (mut count, mut next) = (0, Some(Scan::prefix(EXPIRING).keys_only().limit(10_000)));
    while let Some(scan) = next {
        let page = keyspace.scan(scan).await?.value;
        (count, next) = (count + page.rows.len(), page.next);
    }
    Ok(count)
}
