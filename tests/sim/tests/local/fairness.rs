//! Local writes and log writes of one range share its log, and neither kind starves the other. A fold is
//! limited in bytes, only a few are in flight at once, and all proposals wait in one queue.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use latitude_client::{Level, ReceiptDetail};
use latitude_sim::cluster::Pending;
use latitude_sim::workload::KEYSPACE;
use latitude_sim::{ClientHost, Cluster, Layout};

use crate::common::{WITHIN, run_near};
use crate::local::helpers::{KEYS, ONE_WAY, cluster_of, leader_of};

/// The number of clients that generate background load.
const BACKGROUND_CLIENTS: usize = 24;
/// Bytes of each value.
const SIZE: usize = 8 << 10;
/// The duration of the background load.
const LASTS: Duration = Duration::from_secs(4);
/// The number of measured operations, one after another.
const MEASURED: usize = 20;
/// The longest time allowed for a fold, besides one round trip.
const FOLDED_WITHIN: Duration = Duration::from_millis(250);

/// Starts the background clients in all regions. Each returns the number of its puts.
fn background(cluster: &mut Cluster, level: Level) -> Vec<Pending<Result<usize>>> {
    let until = cluster.now() + LASTS;
    let client = move |host: ClientHost| async move {
        let keyspace = host.client.keyspace(KEYSPACE).with_level(level);
        let mut done = 0;
        while host.now() < until {
            keyspace.put(format!("{}/{done}", KEYS[0]), vec![7; SIZE]).await?;
            done += 1;
        }
        Ok(done)
    };
    (0..BACKGROUND_CLIENTS).map(|_| cluster.start_client(WITHIN, client)).collect()
}

/// The total number of background puts. The clients must still be running, or the measurement had no load.
fn done(cluster: &mut Cluster, background: Vec<Pending<Result<usize>>>) -> usize {
    assert!(
        background.iter().all(|client| !client.is_ready()),
        "the background load ended before the measurement"
    );
    let deadline = cluster.now() + 2 * LASTS;
    while cluster.now() < deadline && !background.iter().all(Pending::is_ready) {
        cluster.step().unwrap();
    }
    background
        .into_iter()
        .map(|client| client.take().expect("the client has finished").unwrap())
        .sum()
}

/// The highest latency of some strict puts from near the leader.
async fn strict_puts(host: ClientHost) -> Result<Duration> {
    let strict = host.client.keyspace(KEYSPACE).with_level(Level::Strict);
    let mut longest = Duration::ZERO;
    // The first put finds the leader.
    strict.put(KEYS[0], "first").await?;
    for at in 0..MEASURED {
        let sent = host.now();
        strict.put(KEYS[0], format!("{at}")).await?;
        longest = longest.max(host.now() - sent);
    }
    Ok(longest)
}

/// The longest time until a causal put near the leader was folded.
async fn folds(host: ClientHost) -> Result<Duration> {
    let near = host.client.keyspace(KEYSPACE).with_level(Level::Causal);
    let near = near.with_receipt(ReceiptDetail::Full);
    let mut longest = Duration::ZERO;
    for at in 0..MEASURED {
        near.put(KEYS[0], format!("{at}")).await?;
        let taken = host.now();
        loop {
            let got = near.get(KEYS[0]).await?;
            if got.receipt.context("the reply has no receipt")?.unfolded.is_empty() {
                break;
            }
            ensure!(host.now() - taken < WITHIN / 2, "it is not folded");
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        longest = longest.max(host.now() - taken);
    }
    Ok(longest)
}

/// The highest latency near the leader, without and with background puts at this level, and the number of
/// those puts.
fn measured<F: Future<Output = Result<Duration>> + 'static>(
    seed: u64,
    level: Level,
    measure: impl Fn(ClientHost) -> F,
) -> (Duration, Duration, usize) {
    let mut cluster = cluster_of(Layout::coarse(seed));
    let leader = leader_of(&mut cluster, KEYSPACE, KEYS[0]);
    let alone = run_near(&mut cluster, leader, &measure);
    let background = background(&mut cluster, level);
    cluster.run_for(LASTS / 4).unwrap();
    let beside = run_near(&mut cluster, leader, &measure);
    let done = done(&mut cluster, background);
    assert!(done > 10 * BACKGROUND_CLIENTS, "too few background puts: {done}");
    (alone, beside, done)
}

#[test]
fn many_local_writes_do_not_starve_strict_writes() {
    let (alone, beside, done) = measured(73, Level::Causal, strict_puts);
    println!("{alone:?} alone, {beside:?} beside {done} local writes");
    assert!(beside <= alone + 2 * ONE_WAY, "{beside:?}, {alone:?} alone");
}

#[test]
fn many_strict_writes_do_not_starve_folds() {
    let (alone, beside, done) = measured(74, Level::Strict, folds);
    println!("folded within {alone:?} alone, {beside:?} beside {done} strict writes");
    assert!(beside <= FOLDED_WITHIN + 2 * ONE_WAY, "{beside:?}");
}
