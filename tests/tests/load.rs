//! Size and load decide where ranges split and where their replicas are placed, on real processes.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use latitude_client::Level;
use latitude_client::wire::{Heat, RangeStatus};
use latitude_testbed::{AP, EU, RoundTrips, US};
use latitude_tests::cli::Cli;
use latitude_tests::raw::http;
use latitude_tests::{Fixture, eventually};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio::time::sleep;

const FLAGS: &str = "--round-trip-max 100ms --split-size 10MiB --hot-rate 40 --load-window 2s";
/// The indexes of two nodes in the testbed.
const IN_US: usize = 2;
const IN_AP: usize = 3;

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(target_os = "linux"), ignore = "needs the CPU figures of /proc")]
async fn size_and_load_decide_where_ranges_split_and_live() -> Result<()> {
    let far = Duration::from_millis(20);
    let wan = RoundTrips::default().with(EU, US, far).with(US, AP, far).with(EU, AP, far);
    let fixture = Fixture::start("load", |builder| {
        builder.nodes_in(&[EU, EU, US, AP]).wan(wan).flags(FLAGS.split(' '))
    })
    .await?;
    readers_get_a_learner(&fixture).await?;
    the_leader_follows_a_hot_key_that_is_named_and_not_split(&fixture).await?;
    a_hot_spot_splits_only_manually_and_is_then_led_by_several_nodes(&fixture).await?;
    a_large_range_splits_and_spreads(&fixture).await?;
    until(&fixture, "read", "the learner has left", |ranges| ranges[0].replicas.len() == 1).await?;
    fixture.passed();
    Ok(())
}

async fn readers_get_a_learner(fixture: &Fixture) -> Result<()> {
    run(fixture, "admin keyspace create read --place eu=1 --follow-readers")?;
    let (read, ap) = (
        fixture.client(AP).keyspace("read").with_level(Level::Eventual),
        fixture.number(IN_AP).await?,
    );
    let is_near =
        |ranges: &[RangeStatus]| ranges[0].replicas.iter().any(|one| one.node == ap && one.learner);
    let check = async {
        let range = until(fixture, "read", "ap has a learner", is_near).await?[0].range_id;
        prints(fixture, &format!("admin explain-range r{range}"), "while ap has a high read rate")
            .await
    };
    under_load(1, async |_| Ok(read.get("k").await.map(drop)?), check).await
}

async fn the_leader_follows_a_hot_key_that_is_named_and_not_split(fixture: &Fixture) -> Result<()> {
    const KEY: &str = "the \"star\"";
    run(fixture, "admin keyspace create one --place eu=1,us=1,ap=1 --prefer follow-load")?;
    let refused = run(fixture, "admin keyspace set one --prefer mars")
        .err()
        .context("an unknown region was accepted")?;
    ensure!(refused.to_string().contains("prefer ap, eu, us"), "{refused}");
    let (client, us) = (fixture.client(US), fixture.number(IN_US).await?);
    let one = client.keyspace("one");
    let check = async {
        until(fixture, "one", "us leads", |ranges| ranges[0].leader == us).await?;
        eventually("the key has been hot for a whole window", async || {
            let load = client.admin().load("one", 0).await?;
            ensure!(load.range_count == 1 && load.ranges[0].heat() == Heat::OneKey, "{load:?}");
            let (_, metrics) = http(fixture.cluster().node(IN_US).address(), "/metrics").await?;
            ensure!(metrics.contains("key=\"the %22star%22\"}"), "{metrics}");
            Ok(())
        })
        .await?;
        prints(fixture, "admin hot", KEY).await?;
        prints(fixture, "top", KEY).await?;
        ensure!(!run(fixture, "top")?.contains('\x1b'), "a pipe gets plain text");
        run(fixture, "admin keyspace set one --prefer ap")?;
        let ap = fixture.number(IN_AP).await?;
        until(fixture, "one", "ap leads", |ranges| ranges.len() == 1 && ranges[0].leader == ap)
            .await
    };
    let key = |n: u64| if n.is_multiple_of(4) { (n % 1000).to_string() } else { KEY.into() };
    under_load(17, async |n| Ok(one.put(key(n), "v").await.map(drop)?), check).await.map(drop)
}

/// The nodes share one machine, so none of them can have CPU to spare while another is short of it.
async fn a_hot_spot_splits_only_manually_and_is_then_led_by_several_nodes(
    fixture: &Fixture,
) -> Result<()> {
    ensure!(fixture.keyspace("spot", 1).await?.ranges == 1);
    let spot = fixture.client(EU).keyspace("spot");
    let check = async {
        let range = until(fixture, "spot", "it has a range", |_| true).await?[0].range_id;
        // Only the reasons for not splitting a hot range show the CPU.
        prints(fixture, &format!("admin explain-range r{range}"), "cores used").await?;
        run(fixture, "admin range split hot/50 --keyspace spot")?;
        until(fixture, "spot", "two nodes lead the hot spot", |ranges| {
            let leaders = ranges.iter().map(|range| range.leader).filter(|node| *node != 0);
            leaders.collect::<BTreeSet<_>>().len() > 1
        })
        .await
    };
    let get = async |n| Ok(spot.get(format!("hot/{:02}", n * 37 % 100)).await.map(drop)?);
    let ranges = under_load(17, get, check).await?;
    ensure!(ranges.len() == 2, "{ranges:?}");
    Ok(())
}

async fn a_large_range_splits_and_spreads(fixture: &Fixture) -> Result<()> {
    run(fixture, "admin keyspace create large --place eu=1")?;
    let large = fixture.client(EU).keyspace("large");
    // Sizes are measured on disk, so write more than a write buffer of incompressible bytes.
    let value = |n| {
        let mut value = vec![0; 512 << 10];
        SmallRng::seed_from_u64(n).fill_bytes(&mut value);
        value
    };
    for n in 0..70 {
        large.put(format!("row/{n:02}"), value(n)).await?;
    }
    until(fixture, "large", "both nodes in eu have some of its ranges", |ranges| {
        let nodes: BTreeSet<_> = ranges.iter().map(|range| range.replicas[0].node).collect();
        (4..=6).contains(&ranges.len()) && nodes.len() == 2
    })
    .await?;
    for n in 0..70 {
        let read = large.get(format!("row/{n:02}")).await?.value;
        ensure!(read.is_some_and(|read| read.bytes == value(n)), "row {n}");
    }
    Ok(())
}

/// Runs `check` while clients send numbered requests, none of which may fail.
async fn under_load<T>(
    clients: u64,
    request: impl AsyncFn(u64) -> Result<()>,
    check: impl Future<Output = Result<T>>,
) -> Result<T> {
    let client = async |first: u64| {
        for n in (first..).step_by(clients as usize) {
            request(n).await?;
            sleep(Duration::from_millis(30 + n % 20)).await;
        }
        anyhow::Ok(())
    };
    tokio::select! {
        Err(error) = try_join_all((0..clients).map(|first| Box::pin(client(first)))) => Err(error),
        checked = Box::pin(check) => checked,
    }
}

async fn until(
    fixture: &Fixture,
    keyspace: &str,
    what: &str,
    holds: impl Fn(&[RangeStatus]) -> bool,
) -> Result<Vec<RangeStatus>> {
    let admin = fixture.client(EU).admin();
    eventually(what, async || {
        let ranges = admin.ranges(keyspace).await?;
        ensure!(holds(&ranges), "{ranges:?}");
        Ok(ranges)
    })
    .await
}

async fn prints(fixture: &Fixture, line: &str, words: &str) -> Result<()> {
    eventually(&format!("`{line}` prints {words}"), async || {
        let printed = run(fixture, line)?;
        ensure!(printed.contains(words), "{printed}");
        Ok(())
    })
    .await
}

/// Runs a command line that must succeed. Returns its stdout.
fn run(fixture: &Fixture, line: &str) -> Result<String> {
    let cli = Cli::new(&[fixture.cluster().node(0).address()], fixture.dir());
    let ended = tokio::task::block_in_place(|| cli.run_blocking(line, b""))?;
    ensure!(ended.status.success(), "{line}: {}", String::from_utf8_lossy(&ended.stderr));
    Ok(String::from_utf8(ended.stdout)?)
}
