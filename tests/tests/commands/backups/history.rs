//! Restores at random moments, compared with the recorded history of a cluster under faults.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use latitude_client::{Keyspace, Level, NodeId, RangeId, Timestamp};
use latitude_testbed::EU;
use latitude_tests::fixture::TIMEOUT;
use latitude_tests::{Fixture, eventually};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use tokio::time::sleep;

use super::super::{Cli, Running};

const KEYSPACES: [&str; 2] = ["left", "right"];
const FOLLOW: &str = "backup follow place --every 400ms";

/// An acknowledged write: its commit timestamp, key, and value or deletion.
type Write = (Timestamp, String, Option<String>);

/// Writes the keys of one writer until `stop`. A retry keeps the id of its write, so every outcome is known.
async fn write(keyspace: Keyspace, writer: u64, stop: &AtomicBool) -> Result<Vec<Write>> {
    let (mut rng, mut writes) = (StdRng::seed_from_u64(writer), Vec::new());
    while !stop.load(Ordering::Relaxed) {
        let key = format!("{}{writer}", rng.random_range('a'..='z'));
        let value = rng.random_bool(0.7).then(|| writes.len().to_string());
        let version = match &value {
            Some(value) => keyspace.put(&key, value.clone()).await?.value,
            None => keyspace.delete(&key).await?.value,
        };
        writes.push((version.time, key, value));
        sleep(Duration::from_millis(5)).await;
    }
    Ok(writes)
}

/// The rows after all writes up to the end of a millisecond, as `export` prints them.
fn rows_at(writes: &[Write], unix_ms: u64) -> String {
    let visible = writes.iter().filter(|(time, ..)| time.unix_ms() <= unix_ms);
    let last: BTreeMap<_, _> = visible.map(|(_, key, value)| (key, value)).collect();
    last.into_iter()
        .filter_map(|(key, value)| Some(format!("{key}\t{}\n", value.as_ref()?)))
        .collect()
}

/// Waits for three saves after those that have been printed.
async fn saves(follow: &mut Running) -> Result<()> {
    while let Ok(line) = tokio::time::timeout(Duration::from_millis(50), follow.line()).await {
        line?;
    }
    for _ in 0..3 {
        follow.line().await?;
    }
    Ok(())
}

async fn faults(fixture: &Fixture, cli: &Cli) -> Result<()> {
    let admin = fixture.client(EU).admin();
    let mut follow = cli.spawn(FOLLOW)?;
    saves(&mut follow).await?;
    for (keyspace, key) in [("left", "h"), ("right", "m"), ("left", "t")] {
        admin.split_range(keyspace, key).await?;
    }
    saves(&mut follow).await?;

    let range = admin.ranges("left").await?.pop().context("there is a range")?;
    let has = |node: &u32| range.replicas.iter().any(|replica| replica.node == *node);
    let to = (1..=4).find(|node| !has(node)).context("one node has no replica")?;
    let (id, from) = (RangeId(range.range_id), NodeId(range.replicas[0].node));
    let moved = async || Ok(admin.move_replica(id, from, NodeId(to), TIMEOUT).await?);
    ensure!(eventually("the range moves", moved).await?.done);
    saves(&mut follow).await?;

    for node in &fixture.cluster().nodes()[..2] {
        node.kill9().await?;
        saves(&mut follow).await?;
        node.start().await?;
        fixture.live().await?;
    }
    drop(follow);
    admin.split_range("right", "e").await?;
    saves(&mut cli.spawn(FOLLOW)?).await
}

#[tokio::test(flavor = "multi_thread")]
async fn every_listed_moment_equals_the_history_despite_splits_moves_and_kills() -> Result<()> {
    let fixture = Fixture::start("backup-history", |builder| {
        builder.nodes_in(&[EU; 4]).without_wan().flags(["--round-trip-max", "20ms"])
    })
    .await?;
    let (client, stop) = (fixture.client(EU), AtomicBool::new(false));
    let cli = Cli::new(&fixture.cluster().client_addresses(EU), fixture.dir());
    client.admin().pause_rebalancer(true).await?;
    for name in KEYSPACES {
        fixture.keyspace(name, 1).await?;
    }
    let writers = KEYSPACES.map(|name| {
        let keyspace = client.keyspace(name).with_level(Level::Strict);
        try_join_all((0..3).map(|writer| write(keyspace.clone(), writer, &stop)))
    });
    let faults = async {
        let result = faults(&fixture, &cli).await;
        stop.store(true, Ordering::Relaxed);
        result
    };
    let (histories, ()) = futures::try_join!(try_join_all(writers), faults)?;

    let listed = cli.json("backup list place").await?;
    let unix_ms = |time: &serde_json::Value| {
        let time = OffsetDateTime::parse(time.as_str().context("a time is text")?, &Rfc3339)?;
        anyhow::Ok((time.unix_timestamp_nanos() / 1_000_000) as u64)
    };
    let (mut rng, mut moments, mut covered_ms) = (StdRng::seed_from_u64(1), Vec::new(), 0);
    for interval in listed["moments"].as_array().context("the chain has moments")? {
        // An interval may end within its last millisecond.
        let (from, to) = (unix_ms(&interval["from"])?, unix_ms(&interval["to"])?);
        if from < to {
            moments.extend([from, to - 1, rng.random_range(from..to), rng.random_range(from..to)]);
            covered_ms += to - from;
        }
    }
    ensure!(covered_ms > 2_000, "{listed}");
    for (number, unix_ms) in moments.into_iter().enumerate().take(16) {
        let at = OffsetDateTime::from_unix_timestamp_nanos(i128::from(unix_ms) * 1_000_000)?
            .format(&Rfc3339)?;
        for (name, history) in KEYSPACES.iter().zip(&histories) {
            let restore = format!("restore place -k {name} --as {name}{number} --at {at}");
            let output = cli.run(&restore, b"").await?;
            // The saves are incomplete while a node is down, but they have every strict write.
            let is_incomplete = String::from_utf8_lossy(&output.stderr).contains("incomplete: ");
            ensure!(
                output.status.code() == Some(i32::from(is_incomplete)),
                "{restore}: {output:?}"
            );
            let restored = cli.ok(&format!("export -k {name}{number}")).await?;
            let expected = rows_at(&history.concat(), unix_ms);
            ensure!(
                restored == expected,
                "{name} at {at}:\n{restored}\nis not\n{expected}\n{listed}"
            );
        }
    }
    fixture.passed();
    Ok(())
}
