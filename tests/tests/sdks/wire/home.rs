//! A client keeps its node for the calls that the node serves, and leaves a node that serves none.

use std::pin::pin;

use anyhow::{Result, ensure};
use latitude_rpc::pb::v1;
use latitude_rpc::pb::v1::Outcome::NotApplied;
use serde_json::{Value, json};
use tonic::Code;

use super::load::{ONE_NODE, side_by_side};
use super::{CLOCK, Operation, REGIONS, Scene, Sdk, Sent};

fn put(session: &str, level: &str) -> Value {
    json!({"op": "put", "args": ["k", "v"], "session": session, "level": level})
}

impl Scene {
    async fn begin_session(&self, name: &str) -> Result<()> {
        self.adapter.expect(json!({"op": "session", "session": name}), json!(null)).await.map(drop)
    }

    /// Rejects a write on its first connection, until it arrives on another one.
    async fn drive_away(&mut self, reason: &str) -> Result<Sent> {
        let mut sent = self.next_write().await?;
        let first = sent.connection;
        while sent.connection == first {
            sent.fail(Code::Unavailable, reason, NotApplied);
            sent = self.next_write().await?;
        }
        Ok(sent)
    }

    /// Answers all commands until a call has its result.
    pub(super) async fn answer_until(
        &mut self,
        call: impl Future<Output = Result<Value>>,
        answer: impl Fn(&Sent),
    ) -> Result<Value> {
        let mut call = pin!(call);
        loop {
            tokio::select! {
                result = &mut call => return result,
                sent = self.next() => answer(&sent?),
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stuck_call_takes_no_other_session_to_another_region() -> Result<()> {
    latitude_tests::needs!(SDKS);
    side_by_side(&REGIONS, async |mut scene| {
        for (stuck, reason, local) in
            [("causal", "REPLICA_BEHIND", "eventual"), ("strict", "NO_QUORUM", "causal")]
        {
            scene.begin_session("bob").await?;
            let call = scene.adapter.call(put("bob", stuck));
            scene.drive_away(reason).await?.succeed("");
            let result = scene.answer_until(call, |join| join.succeed("")).await?;
            ensure!(result["applied"] == true, "{result}");

            scene.begin_session("ada").await?;
            let call = scene.adapter.call(put("ada", local));
            let sent = scene.next_write().await?;
            ensure!(
                sent.region == "near",
                "the {local} write leaves after another session's {reason}"
            );
            sent.succeed("");
            ensure!(call.await?["applied"] == true);
        }
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_keeps_the_tokens_of_two_nodes() -> Result<()> {
    latitude_tests::needs!(SDKS);
    side_by_side(&REGIONS, async |mut scene| {
        // It merges tokens without a node.
        if scene.sdk == Sdk::Rust {
            return Ok(());
        }
        scene.begin_session("ada").await?;
        let strict = scene.adapter.call(put("ada", "strict"));
        let away = scene.drive_away("NO_QUORUM").await?;
        let causal = scene.adapter.call(put("ada", "causal"));
        // Like a real node, this one returns all tokens that a command has. A write adds its level.
        let serve = |sent: &Sent| {
            let (added, result) = match &sent.command.operation {
                Some(Operation::Join(join)) => {
                    (join.tokens.concat(), v1::reply::Result::Join(v1::JoinResult {}))
                }
                _ => (
                    sent.command.level().as_str_name().into(),
                    v1::reply::Result::Write(super::written()),
                ),
            };
            sent.reply(CLOCK, [&sent.command.token[..], &added[..]].concat(), result);
        };
        scene.answer_until(causal, serve).await?;
        serve(&away);
        scene.answer_until(strict, serve).await?;
        let _next = scene.adapter.call(put("ada", "causal"));
        let token = format!("{:?}", scene.next().await?.command.token);
        ensure!(token.contains("STRICT") && token.contains("CAUSAL"), "{token} lacks a write");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_fails_if_its_token_cannot_be_merged() -> Result<()> {
    latitude_tests::needs!(SDKS);
    side_by_side(&REGIONS, async |mut scene| {
        // It merges tokens without a node.
        if scene.sdk == Sdk::Rust {
            return Ok(());
        }
        scene.begin_session("ada").await?;
        let strict = scene.adapter.call(put("ada", "strict"));
        let away = scene.drive_away("NO_QUORUM").await?;
        let causal = scene.adapter.call(put("ada", "causal"));
        scene.answer_until(causal, |sent| sent.succeed("home")).await?;
        away.succeed("away");
        let refuse = |join: &Sent| join.fail(Code::Internal, "INTERNAL", NotApplied);
        let result = scene.answer_until(strict, refuse).await?;
        ensure!(result == json!({"error": "INTERNAL", "unknown": true}), "{result}");

        let _next = scene.adapter.call(put("ada", "causal"));
        let next = scene.next().await?.command;
        ensure!(next.id.is_some() && next.token == "home", "{next:?}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn with_one_address_a_client_reconnects_to_leave_a_node() -> Result<()> {
    latitude_tests::needs!(SDKS);
    side_by_side(&ONE_NODE, async |mut scene| {
        // It knows that this address is the node's own. `crates/client/tests/seeds.rs` gives it a balancer.
        if scene.sdk == Sdk::Rust {
            return Ok(());
        }
        for reason in ["SHUTTING_DOWN", "CLOCK_UNSYNCED"] {
            let call = scene.put(None);
            scene.drive_away(reason).await?.succeed("");
            ensure!(call.await?["applied"] == true);
        }
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_later_timeout_does_not_hide_a_blocked_session() -> Result<()> {
    latitude_tests::needs!(SDKS);
    side_by_side(&REGIONS, async |mut scene| {
        let get = scene
            .adapter
            .call(json!({"op": "get", "args": ["k"], "level": "causal", "timeout": 3}));
        scene.next().await?.fail(Code::Unavailable, "REPLICA_BEHIND", NotApplied);
        let result = get.await?;
        ensure!(result["error"] == "REPLICA_BEHIND", "{result}");
        Ok(())
    })
    .await
}
