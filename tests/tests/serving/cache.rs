//! The near cache keeps the guarantees of each level.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use latitude_checker::Recorder;
use latitude_checker::history::{Extras, MicroOp, Value as Read, Version};
use latitude_client::{Answer, Keyspace, Level, Reason, Scan, Session, WriteTime};
use latitude_jepsen::Workload;
use latitude_jepsen::judge::{Finding, judge, worst};
use latitude_testbed::{AP, EU, US};
use latitude_tests::fixture::regions;
use latitude_tests::{Fixture, eventually};
use latitude_types::Writer;
use tokio::time::{Instant, sleep};

fn is_hit<T>(answer: &Answer<T>) -> bool {
    answer.receipt.as_ref().is_some_and(|receipt| receipt.is_cached())
}

/// Reads until the cache serves the key. Every answer must have the expected value.
async fn hits_with(cached: &Keyspace, key: &str, expected: Option<&str>) -> Result<()> {
    for _ in 0..10_000 {
        let answer = cached.get(key).await?;
        ensure!(
            answer.value.as_ref().map(|value| &value.bytes[..]) == expected.map(str::as_bytes),
            "{answer:?}"
        );
        if is_hit(&answer) {
            return Ok(());
        }
        sleep(Duration::from_millis(3)).await;
    }
    anyhow::bail!("{key} never hits: {:?}", cached.cache_stats())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_never_hits_on_a_value_that_it_has_replaced() -> Result<()> {
    let fixture = Fixture::three("cache", Duration::from_millis(20)).await?;
    let keys = fixture.client(EU).keyspace("default").with_level(Level::Causal);
    keys.put("f/a", "0").await?;
    fixture.client(EU).admin().split_range("default", "f/m").await?;
    let cached = keys.cached_within("f/", 100_000).await?;
    hits_with(&cached, "f/a", Some("0")).await?;
    for (round, level) in
        [Level::Causal, Level::Strict, Level::Causal, Level::Causal].into_iter().enumerate()
    {
        let value = round.to_string();
        cached.clone().with_level(level).put("f/z", value.clone()).await?;
        hits_with(&cached, "f/z", Some(&value)).await?;
    }
    cached.delete("f/a").await?;
    hits_with(&cached.clone().with_level(Level::Sequential), "f/a", None).await?;
    let page = eventually("a scan hits", async || {
        Some(cached.scan(Scan::prefix("f/")).await?).filter(is_hit).context("a miss")
    });
    ensure!(page.await?.value.rows.iter().map(|row| &row.key).eq(["f/z"]));
    ensure!(
        !is_hit(&cached.clone().with_level(Level::Strict).get("f/z").await?)
            && !is_hit(&cached.get("g").await?)
    );

    // The log goes on without ap, so only ap's watermark shows that the cache lacks this write.
    let (session, wan) =
        (Session::new(), fixture.cluster().wan().context("the cluster has links")?);
    let in_ap = fixture
        .client(AP)
        .keyspace("default")
        .with_level(Level::Causal)
        .with_session(session.clone());
    in_ap.put("warm", "up").await?;
    wan.isolate(AP);
    in_ap.put("f/z", "cut off").await?;
    let moved = cached.clone().with_session(session);
    let (hasty, began) = (moved.clone().with_timeout(Duration::from_millis(100)), Instant::now());
    while began.elapsed() < Duration::from_secs(5) {
        let answer = hasty.get("f/z").await;
        ensure!(answer.is_err(), "{answer:?}");
    }
    let eventual = cached.clone().with_level(Level::Eventual);
    eventually("a stale cache misses", async || {
        Some(eventual.get("f/z").await?).filter(|it| !is_hit(it)).context("a hit")
    })
    .await?;
    wan.heal_all();
    hits_with(&moved, "f/z", Some("cut off")).await?;

    keys.put("f/large", vec![0; 100_000]).await?;
    let ended = eventually("the cache ends", async || {
        cached.cache_stats().and_then(|it| it.ended).context("it runs")
    })
    .await?;
    ensure!(ended.reason == Reason::ValueTooLarge && !is_hit(&eventual.get("f/z").await?));
    ensure!(
        keys.cached_within("f/", 100_000)
            .await
            .is_err_and(|error| error.reason == Reason::ValueTooLarge)
    );
    fixture.passed();
    Ok(())
}

fn version(of: WriteTime) -> Version {
    Version(match of.writer {
        Writer::Node(node) => vec![of.time.0, 1, node.0.into(), of.sequence],
        Writer::Client(client) => {
            let id = u128::from_be_bytes(client.0);
            vec![of.time.0, 0, (id >> 64) as u64, id as u64, of.sequence]
        }
    })
}

/// One session, which reads much and writes rarely, so that it often hits.
async fn session(
    cached: Keyspace,
    (task, level): (i64, Level),
    recorder: &Recorder<Vec<u8>>,
    (began, is_over): (Instant, &AtomicBool),
) -> Result<()> {
    let keys = cached.with_session(Session::new()).with_timeout(Duration::from_secs(2));
    let (mut process, now) = (recorder.process(), || began.elapsed().as_nanos() as u64);
    let extras = Extras { level: Some(level.name().into()), ..Extras::default() };
    for number in (0..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
        let (key, value) = (format!("k{}", (number + task + number / 7) % 4), number * 100 + task);
        let is_write = number % (40 + 13 * task) == task;
        let op = if is_write {
            MicroOp::Write { key: key.clone(), value }
        } else {
            MicroOp::Read { key: key.clone(), value: Read::Absent }
        };
        recorder.invoke(process, now(), vec![op.clone()], extras.clone())?;
        let done = match is_write {
            true => keys.put(&key, value.to_string()).await.map(|put| (op, Some(put.value))),
            false => keys.get(&key).await.map(|got| {
                let number =
                    got.value.as_ref().and_then(|it| str::from_utf8(&it.bytes).ok()?.parse().ok());
                (
                    MicroOp::Read { key, value: number.map_or(Read::Absent, Read::Integer) },
                    got.value.map(|it| it.version),
                )
            }),
        };
        match done {
            Ok((op, at)) => {
                _ = recorder.ok(
                    process,
                    now(),
                    vec![op],
                    Extras { version: at.map(version), ..extras.clone() },
                )?
            }
            Err(error) if error.may_have_applied() => {
                process = recorder.info(process, now(), extras.clone())?
            }
            Err(_) => _ = recorder.fail(process, now(), extras.clone())?,
        }
        sleep(Duration::from_millis(15)).await;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_causal_and_sequential_checkers_pass_with_caches_during_partitions() -> Result<()> {
    let fixture = Fixture::three("cache-histories", Duration::from_millis(20)).await?;
    let wan = fixture.cluster().wan().context("the cluster has links")?;
    let mut runs = Vec::new();
    for (level, workload) in
        [(Level::Causal, Workload::Causal), (Level::Sequential, Workload::Register)]
    {
        fixture.keyspace(level.name(), 1).await?;
        let split = async || Ok(fixture.client(EU).admin().split_range(level.name(), "k2").await?);
        eventually("the range splits", split).await?;
        let cached = async |region| {
            fixture.client(region).keyspace(level.name()).with_level(level).cached("k").await
        };
        runs.push((
            level,
            workload,
            try_join_all(regions().map(cached)).await?,
            Recorder::new(Vec::new()),
        ));
    }
    let (began, is_over) = (Instant::now(), AtomicBool::new(false));
    let mut sessions = Vec::new();
    for (level, _, caches, recorder) in &runs {
        for (task, cached) in (0..6).zip(caches.iter().cycle()) {
            sessions.push(session(cached.clone(), (task, *level), recorder, (began, &is_over)));
        }
    }
    let hits = || {
        runs.iter()
            .flat_map(|run| &run.2)
            .map(|cached| cached.cache_stats().map_or(0, |stats| stats.hits))
    };
    let all_hit = async || {
        let before: Vec<_> = hits().collect();
        let more = async || {
            hits()
                .zip(&before)
                .all(|(now, before)| now > before + 30)
                .then_some(())
                .context("few hits")
        };
        eventually("every cache serves reads", more).await
    };
    let faults = async {
        for region in [AP, US] {
            all_hit().await?;
            wan.isolate(region);
            sleep(Duration::from_secs(4)).await;
            wan.heal_all();
        }
        all_hit().await?;
        is_over.store(true, Ordering::Relaxed);
        Ok(())
    };
    tokio::try_join!(try_join_all(sessions), faults)?;
    for (level, workload, _, recorder) in &runs {
        // These two need final reads, which say nothing about a cache.
        let mut checks = judge(&recorder.history(), *workload);
        checks.retain(|check| !["durability", "convergence"].contains(&check.name));
        ensure!(checks.iter().any(|check| check.name == level.name()), "{checks:?}");
        ensure!(*worst(&checks) == Finding::Holds, "{level}: {}", worst(&checks));
    }
    fixture.passed();
    Ok(())
}
