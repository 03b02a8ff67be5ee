//! Loses a majority under load, during splits and moves, and compares the result with the acknowledged writes.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};
use futures::future::join_all;
use latitude_client::{Client, Level, NodeId};
use latitude_testbed::EU;
use latitude_tests::eventually;
use latitude_tests::single::Single;
use serde_json::Value;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use tokio::time::sleep;

use super::Site;

/// An acknowledged write of a new key, whose value is the key.
struct Write {
    key: String,
    level: Level,
    /// The node that accepted it.
    node: NodeId,
    /// Its commit timestamp, or for a local write the time of its reply, in Unix milliseconds.
    unix_ms: u64,
}

async fn write(client: Client, writer: usize, writes: &Mutex<Vec<Write>>) {
    let level = Level::ALL[writer % Level::ALL.len()];
    let keys = client.keyspace("keys").with_level(level);
    for (number, letter) in ('a'..='z').cycle().enumerate() {
        let key = format!("{letter}-{writer}-{number}");
        if let Ok(version) = keys.put(&key, key.clone()).await {
            let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
            let unix_ms =
                if level.writes_through_log() { version.value.time.unix_ms() } else { now };
            let node = version.receipt.expect("a reply has a receipt by default").node;
            writes.lock().expect("no writer panics").push(Write { key, level, node, unix_ms });
        }
        sleep(Duration::from_millis(5)).await;
    }
}

/// Splits and moves ranges without end. The calls fail once a majority is lost.
async fn reshape(site: &Site) {
    let admin = site.fixture.client(EU).admin();
    for key in "mgtdjqwbehknruxcfilopsvy".chars().map(String::from).cycle() {
        drop(admin.split_range("keys", &key).await);
        if let Ok((range, nodes)) = site.replicas("keys", &key).await
            && let Some(to) = site.ids.iter().find(|id| !nodes.contains(id))
        {
            drop(
                admin
                    .move_replica(range, NodeId(nodes[0]), NodeId(*to), Duration::from_millis(100))
                    .await,
            );
        }
        sleep(Duration::from_millis(150)).await;
    }
}

fn unix_ms(time: &Value) -> Result<u64> {
    let Some(time) = time.as_str() else { return Ok(0) };
    Ok((OffsetDateTime::parse(time, &Rfc3339)?.unix_timestamp_nanos() / 1_000_000) as u64)
}

/// The time before which the preview promises a write.
fn promised(preview: &Value, write: &Write) -> Result<u64> {
    let list = |name: &str| preview[name].as_array().with_context(|| format!("{name} is a list"));
    let has_key = |loss: &&Value| {
        loss["keyspace"] == "keys"
            && loss["start"].as_str() <= Some(&write.key)
            && loss["end"].as_str().is_none_or(|end| *write.key < *end)
    };
    let loss = list("losses")?.iter().find(has_key);
    let streams = list("local_writes")?.iter();
    let streams = streams
        .filter(|of| !write.level.writes_through_log() && of["node"] == write.node.to_string());
    let mut bounds = loss.into_iter().chain(streams);
    bounds.try_fold(u64::MAX, |least, bound| Ok(least.min(unix_ms(&bound["complete_to"])?)))
}

async fn recovers(name: &str, nodes: usize, survivors: &[u32]) -> Result<()> {
    let site = Site::start(name, nodes).await?;
    site.fixture.keyspace("keys", 1).await?;
    let writes = Mutex::new(Vec::new());
    let lost: Vec<_> = site.ids.iter().copied().filter(|id| !survivors.contains(id)).collect();
    let disaster = async {
        let began = tokio::time::Instant::now();
        eventually("the load and the splits are under way", async || {
            // The watermarks of streams are persisted once a second.
            ensure!(
                began.elapsed() > Duration::from_secs(3)
                    && writes.lock().expect("no writer panics").len() > 1_000
            );
            ensure!(site.fixture.ranges("keys").await?.len() > 5);
            Ok(())
        })
        .await?;
        site.kill(&lost).await?;
        site.kill(survivors).await
    };
    tokio::select! {
        _ = join_all((0..8).map(|writer| write(site.fixture.client(EU), writer, &writes))) => unreachable!(),
        () = reshape(&site) => unreachable!(),
        killed = disaster => killed?,
    }
    let preview = site.plan(survivors, "").await?;
    site.apply(survivors, " --accept-empty").await?;

    let cli = site.cli(survivors);
    let rows = cli.ok("export -k keys --level strict").await?;
    let values: BTreeMap<_, _> = rows.lines().filter_map(|row| row.split_once('\t')).collect();
    ensure!(values.iter().all(|(key, value)| key == value));
    let mut checked = [0, 0];
    for write in writes.into_inner()? {
        // A clock may be a little ahead of the wall clock.
        let margin_ms = if write.level.writes_through_log() { 0 } else { 20 };
        if write.unix_ms + margin_ms < promised(&preview, &write)? {
            ensure!(
                values.contains_key(&*write.key),
                "{} at {} is missing: {preview}",
                write.key,
                write.unix_ms
            );
            checked[usize::from(write.level.writes_through_log())] += 1;
        }
    }
    ensure!(checked.iter().all(|count| *count > 20), "{checked:?}: {preview}");

    // Every range serves every level, and gets its three voters back.
    for (letter, level) in ('a'..='z').zip(Level::ALL.into_iter().cycle()) {
        let keys = site.fixture.client(EU).keyspace("keys").with_level(level);
        keys.put(letter.to_string(), letter.to_string()).await?;
        ensure!(
            keys.with_level(Level::Strict).get(letter.to_string()).await?.value.is_some()
                || level == Level::Eventual
        );
    }
    let join = site.node(survivors[0]).address().to_string();
    let mut added = Vec::new();
    for number in survivors.len()..3 {
        let store = site.fixture.dir().join(format!("added{number}"));
        let flags = ["--join", &join, "--region", EU, "--round-trip-max", "20ms"];
        added.push(Single::start(&store, Single::free_address()?, &flags)?);
    }
    eventually("all three nodes have every range", async || {
        let ranges = site.fixture.ranges("").await?;
        ensure!(ranges.iter().all(|range| range.replicas.len() == 3), "{ranges:?}");
        Ok(())
    })
    .await?;
    cli.ok("admin status --wait 50s").await?;
    site.audit(survivors, "").await?;
    drop(added);
    site.fixture.passed();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn two_of_three_nodes_are_lost() -> Result<()> {
    recovers("recover-2-of-3", 3, &[2]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn three_of_five_nodes_are_lost() -> Result<()> {
    recovers("recover-3-of-5", 5, &[1, 4]).await
}
