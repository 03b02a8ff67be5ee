//! A client recovers from a reused id, a wrong reading of the clock, and a node without room.

use anyhow::{Context, Result, ensure};
use latitude_rpc::pb::v1;
use latitude_rpc::pb::v1::Outcome::{NotApplied, Unknown};
use serde_json::json;
use tokio::time::{Duration, Instant, sleep};
use tonic::Code;

use super::{CLOCK, SECOND, Scene, Sdk, Sent, written};
use crate::sdks::install;

impl Scene {
    /// Serves the joins before the next write.
    pub(super) async fn next_write(&mut self) -> Result<Sent> {
        loop {
            let sent = self.next().await?;
            if sent.command.id.is_some() {
                return Ok(sent);
            }
            sent.succeed("");
        }
    }

    /// Serves a join with this clock, and returns the write that follows it.
    async fn write_after_reading(&mut self, clock: u64) -> Result<Sent> {
        let join = self.next().await?;
        ensure!(join.command.id.is_none(), "{:?} does not read the clock", self.sdk);
        join.reply(clock, "", v1::reply::Result::Join(v1::JoinResult {}));
        let sent = self.next().await?;
        ensure!(sent.id()?.birth > clock, "{:?} keeps its old clock", self.sdk);
        Ok(sent)
    }

    /// Serves a put with this clock in the reply, and returns its id.
    async fn put_at(&mut self, clock: u64) -> Result<v1::OperationId> {
        let put = self.put(None);
        let sent = self.next_write().await?;
        sent.reply(clock, "", v1::reply::Result::Write(written()));
        ensure!(put.await?["applied"] == true);
        sent.id()
    }
}

pub(super) async fn in_every_sdk(check: impl AsyncFn(Scene) -> Result<()>) -> Result<()> {
    for sdk in Sdk::ALL {
        check(Scene::start(sdk, None).await?).await.with_context(|| format!("{sdk:?}"))?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reused_id_is_reported_and_replaced() -> Result<()> {
    latitude_tests::needs!(SDKS);
    in_every_sdk(async |mut scene| {
        let put = scene.put(None);
        let sent = scene.next_write().await?;
        sent.fail(Code::FailedPrecondition, "ID_REUSED", NotApplied);
        ensure!(put.await? == json!({"error": "ID_REUSED", "unknown": false}));
        ensure!(scene.put_at(CLOCK).await?.client != sent.id()?.client);
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn births_advance_after_a_reply_with_an_old_clock() -> Result<()> {
    latitude_tests::needs!(SDKS);
    in_every_sdk(async |mut scene| {
        let first = scene.put_at(CLOCK - 60 * SECOND).await?;
        let since = Instant::now();
        sleep(Duration::from_millis(200)).await;
        let passed = since.elapsed().as_millis() as u64 * SECOND / 1000;
        ensure!(scene.put_at(CLOCK).await?.birth > first.birth + passed / 2);
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_succeeds_after_a_reply_with_a_clock_that_is_ahead() -> Result<()> {
    latitude_tests::needs!(SDKS);
    in_every_sdk(async |mut scene| {
        // The Rust SDK ignores a larger jump.
        let ahead = if scene.sdk == Sdk::Rust { SECOND } else { 3_600 * SECOND };
        let first = scene.put_at(CLOCK + ahead).await?;
        let put = scene.put(None);
        let mut sent = scene.next_write().await?;
        while sent.id()?.client == first.client {
            sent.fail(Code::InvalidArgument, "ID_FROM_FUTURE", NotApplied);
            sent = scene.next_write().await?;
        }
        ensure!((CLOCK..CLOCK + ahead).contains(&sent.id()?.birth));
        sent.succeed("");
        ensure!(put.await?["applied"] == true);
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn no_error_of_a_clock_replaces_the_id_of_a_write_that_may_be_applied() -> Result<()> {
    latitude_tests::needs!(SDKS);
    in_every_sdk(async |mut scene| {
        let mut put = std::pin::pin!(scene.put(None));
        let first = scene.next_write().await?;
        first.fail(Code::Unavailable, "CLOCK_UNSYNCED", Unknown);
        let result = loop {
            let sent = tokio::select! {
                result = &mut put => break result?,
                sent = scene.next_write() => sent?,
            };
            ensure!(sent.write()? == first.write()?, "a retry has a new id");
            sent.fail(Code::InvalidArgument, "ID_FROM_FUTURE", NotApplied);
        };
        ensure!(result == json!({"error": "ID_FROM_FUTURE", "unknown": true}), "{result}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_reads_the_clock_after_an_expired_id() -> Result<()> {
    latitude_tests::needs!(SDKS);
    // The outcomes of the rejected attempts of one write.
    let cases: [&[v1::Outcome]; 2] = [&[Unknown], &[NotApplied, NotApplied]];
    for sdk in Sdk::THIN {
        let (mut scene, mut clock) = (Scene::start(sdk, None).await?, CLOCK);
        let mut put = scene.put(None);
        let mut sent = scene.next_write().await?;
        for outcomes in cases {
            for (attempt, &outcome) in outcomes.iter().enumerate() {
                sent.fail(Code::FailedPrecondition, "ID_EXPIRED", outcome);
                if attempt + 1 == outcomes.len() {
                    let expected = json!({"error": "ID_EXPIRED", "unknown": outcome == Unknown});
                    ensure!(put.await? == expected, "{sdk:?}");
                    put = scene.put(None);
                }
                clock += 3_600 * SECOND;
                sent = scene.write_after_reading(clock).await?;
            }
        }
        sent.succeed("");
        ensure!(put.await?["applied"] == true, "{sdk:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_expired_id_is_not_replaced_after_an_attempt_that_may_be_applied() -> Result<()> {
    latitude_tests::needs!(SDKS);
    in_every_sdk(async |mut scene| {
        let put = scene.put(None);
        scene.next_write().await?.fail(Code::Unavailable, "NO_QUORUM", Unknown);
        scene.next_write().await?.fail(Code::FailedPrecondition, "ID_EXPIRED", NotApplied);
        ensure!(put.await? == json!({"error": "ID_EXPIRED", "unknown": true}));
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_local_write_leaves_a_node_without_room() -> Result<()> {
    latitude_tests::needs!(SDKS);
    for (level, reason) in [("causal", "DISK_FULL"), ("eventual", "UNFOLDED_QUOTA")] {
        in_every_sdk(async |mut scene| {
            let put = scene.adapter.call(json!({"op": "put", "args": ["k", "v"], "level": level}));
            let first = scene.next_write().await?;
            first.fail(Code::ResourceExhausted, reason, NotApplied);
            let second = scene.next_write().await?;
            ensure!(second.region != first.region, "the client stays after {reason}");
            ensure!(second.write()? == first.write()?, "a retry has a new id");
            second.succeed("");
            ensure!(put.await?["applied"] == true);
            Ok(())
        })
        .await?;
    }
    Ok(())
}

/// The Rust and Go SDKs have the same cases as unit tests.
#[tokio::test(flavor = "multi_thread")]
async fn python_and_typescript_pass_the_tests_of_their_clocks() -> Result<()> {
    latitude_tests::needs!(SDKS);
    install::shell(install::python().await?, "bin/python source/tests/clock.py").await?;
    install::shell(install::typescript().await?, "node source/test/clock.mjs").await.map(drop)
}
