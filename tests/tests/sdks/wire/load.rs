//! A client waits for a slow node, leaves a stuck one, and bounds its commands in flight.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use anyhow::{Context, Result, bail, ensure};
use futures::future::{join_all, try_join_all};
use latitude_rpc::pb::v1;
use latitude_tests::fixture::turn;
use serde_json::json;
use tokio::time::{Duration, Instant, sleep, timeout};
use tonic::Code;

use super::{CLOCK, Operation, REGIONS, Scene, Sdk, has};
use crate::sdks::{all_passed, install, install_all};

pub(super) const ONE_NODE: [&str; 1] = ["near"];

/// Runs a check for all SDKs at the same time.
pub(super) async fn side_by_side(
    regions: &[&'static str],
    check: impl AsyncFn(Scene) -> Result<()>,
) -> Result<()> {
    install_all().await?;
    // A node that gets no CPU is silent, and clients rightly send their commands again.
    let _turn = turn().await;
    let start = |sdk| Scene::with_nodes(sdk, None, regions);
    let mut checks = Vec::new();
    for scene in try_join_all(Sdk::ALL.map(start)).await? {
        checks.push(check(scene));
    }
    all_passed(join_all(checks).await)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_node_gets_no_command_twice() -> Result<()> {
    latitude_tests::needs!(SDKS);
    // Longer than the attempt timeout and the probe timeout of every SDK together.
    const DELAY_MS: u32 = 4_000;
    side_by_side(&ONE_NODE, async |mut scene| {
        let put = scene.put(None);
        let write = scene.next().await?;
        let get = scene.adapter.call(json!({"op": "get", "args": ["k"]}));
        let read = scene.next().await?;
        sleep(Duration::from_millis(DELAY_MS.into())).await;
        ensure!(scene.sent.is_empty(), "a command was sent again");
        let timeout_ms = write.command.timeout_ms.min(read.command.timeout_ms);
        ensure!(timeout_ms > DELAY_MS, "a real node would have given up after {timeout_ms} ms");
        write.succeed("");
        read.reply(CLOCK, "", v1::reply::Result::Get(v1::GetResult::default()));
        ensure!(put.await?["applied"] == true && get.await?["exists"] == false);
        Ok(())
    })
    .await
}

/// With less than seven round trips between regions, a node would serve an ordinary page.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_has_the_time_for_a_full_page() -> Result<()> {
    latitude_tests::needs!(SDKS);
    side_by_side(&REGIONS, async |mut scene| {
        let _scan = scene.adapter.call(json!({"op": "scan", "args": ["k"], "level": "strict"}));
        let command = scene.next().await?.command;
        let is_full = matches!(&command.operation, Some(Operation::Scan(scan)) if scan.full_page);
        ensure!(is_full && command.timeout_ms >= 4_000, "{command:?}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_leaves_a_node_that_is_stuck_or_paused() -> Result<()> {
    latitude_tests::needs!(SDKS);
    for is_paused in [false, true] {
        side_by_side(&REGIONS, async |mut scene| {
            let put = scene.put(None);
            let first = scene.next().await?;
            first.is_paused.store(is_paused, Ordering::Relaxed);
            let second = scene.next().await?;
            ensure!(second.region != first.region, "the same node gets the command again");
            ensure!(second.write()? == first.write()?, "a retry has a new id");
            second.succeed("");
            ensure!(put.await?["applied"] == true);
            Ok(())
        })
        .await
        .with_context(|| format!("paused: {is_paused}"))?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_that_expires_in_a_full_queue_is_not_applied() -> Result<()> {
    latitude_tests::needs!(SDKS);
    const IN_FLIGHT_MAX: usize = 1024;
    const BATCHES: usize = 24;
    const BATCH_LEN: usize = 64;
    side_by_side(&ONE_NODE, async |mut scene| {
        // Fill the connection. With batches, a blocking client needs few threads.
        let mut batches = Vec::new();
        for batch in 0..BATCHES {
            let put = |number| json!(["put", format!("{batch}/{number}"), "v"]);
            let puts: Vec<_> = (0..BATCH_LEN).map(put).collect();
            batches.push(scene.adapter.call(json!({"op": "batch", "args": [puts]})));
        }
        let mut in_flight = Vec::new();
        while in_flight.len() < IN_FLIGHT_MAX / 2 {
            in_flight.push(scene.next().await?);
        }
        while let Ok(sent) = timeout(Duration::from_secs(2), scene.next()).await {
            in_flight.push(sent?);
            ensure!(in_flight.len() <= IN_FLIGHT_MAX, "too many commands are in flight");
        }

        let late = json!({"op": "put", "args": ["late", "v"], "timeout": 1});
        scene.adapter.expect(late, json!({"error": "TOO_MANY_REQUESTS", "unknown": false})).await?;

        // The queue drains. The last put would follow the refused one, if that were still queued.
        let (last, mut keys) = (scene.put(None), BTreeSet::new());
        while keys.len() <= BATCHES * BATCH_LEN {
            let sent = match in_flight.pop() {
                Some(sent) => sent,
                None => scene.next().await?,
            };
            let Some(Operation::Put(put)) = &sent.command.operation else {
                bail!("{:?} is not a put", sent.command);
            };
            ensure!(put.key != "late", "the refused write was sent");
            ensure!(keys.insert(put.key.to_vec()), "{:?} was sent again", put.key);
            sent.succeed("");
        }
        let applied = serde_json::Value::Array(vec![json!({"applied": true}); BATCH_LEN]);
        for results in try_join_all(batches).await? {
            ensure!(has(&results, &applied), "{results}");
        }
        ensure!(last.await?["applied"] == true);
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_after_overload_waits_for_the_hint() -> Result<()> {
    latitude_tests::needs!(SDKS);
    side_by_side(&ONE_NODE, async |mut scene| {
        let put = scene.put(None);
        let overload = v1::Error {
            code: Code::ResourceExhausted as i32,
            reason: "TOO_MANY_REQUESTS".into(),
            outcome: v1::Outcome::NotApplied as i32,
            retry_after_ms: 500,
            ..Default::default()
        };
        let (first, refused_at) = (scene.next().await?, Instant::now());
        first.reply(CLOCK, "", v1::reply::Result::Error(overload));
        scene.next().await?.succeed("");
        // The timers of Node.js can fire slightly early.
        ensure!(refused_at.elapsed() >= Duration::from_millis(490), "the retry is early");
        ensure!(put.await?["applied"] == true);
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_error_shows_whether_the_keyspace_is_full() -> Result<()> {
    latitude_tests::needs!(SDKS);
    side_by_side(&ONE_NODE, async |mut scene| {
        for (keyspace_full, is_unknown) in [(false, false), (true, false), (true, true)] {
            let put = scene.put(None);
            if is_unknown {
                scene.next().await?.fail(Code::Unavailable, "LEADER_CHANGED", v1::Outcome::Unknown);
            }
            let refusal = v1::Error {
                code: Code::InvalidArgument as i32,
                reason: "VALUE_TOO_LARGE".into(),
                outcome: v1::Outcome::NotApplied as i32,
                keyspace_full,
                ..Default::default()
            };
            scene.next().await?.reply(CLOCK, "", v1::reply::Result::Error(refusal));
            let result = put.await?;
            let shown = (result["keyspace_full"] == true, result["unknown"] == true);
            ensure!(shown == (keyspace_full, is_unknown), "{result}");
        }
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn typescript_passes_the_tests_of_its_queue_and_its_retries() -> Result<()> {
    latitude_tests::needs!(SDKS);
    install::shell(install::typescript().await?, "node source/test/load.mjs").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn python_passes_the_tests_of_its_queue_and_its_retries() -> Result<()> {
    latitude_tests::needs!(SDKS);
    install::shell(install::python().await?, "bin/python source/tests/load.py").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_short_wait_takes_a_free_lock_at_a_slow_node() -> Result<()> {
    latitude_tests::needs!(SDKS);
    side_by_side(&ONE_NODE, async |mut scene| {
        // Their callers limit a wait by cancelling it.
        if matches!(scene.sdk, Sdk::Go | Sdk::Rust) {
            return Ok(());
        }
        let lock = scene
            .adapter
            .call(json!({"op": "lock", "name": "a", "args": ["k"], "ttl": 60, "wait": 0.1}));
        let sent = scene.next().await?;
        sleep(Duration::from_millis(1500)).await;
        let granted = v1::LockResult { applied: true, fence: 7, valid_ms: 59_000 };
        sent.reply(CLOCK, "", v1::reply::Result::Lock(granted));
        let fence = lock.await?;
        ensure!(fence == 7, "{fence}");
        Ok(())
    })
    .await
}
