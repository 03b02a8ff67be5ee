//! A client gives up its own session with an error, and no call of that session continues in the next one.

use std::pin::pin;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use futures::future::try_join_all;
use latitude_rpc::pb::v1;
use latitude_rpc::pb::v1::Outcome::{NotApplied, Unknown};
use latitude_rpc::pb::v1::commit_result::Failed;
use latitude_rpc::pb::v1::reply::Result as Answer;
use serde_json::{Value, json};
use tokio::time::Instant;
use tonic::Code;

use super::load::ONE_NODE;
use super::{CLOCK, Operation, Scene, Sdk, Sent, version};

const OLD: &str = "old";

fn reset(unknown: bool) -> Value {
    json!({"error": "SESSION_RESET", "unknown": unknown})
}

impl Sent {
    fn reject_token(&self) {
        self.fail(Code::InvalidArgument, "TOKEN_FOREIGN", NotApplied);
    }

    /// Replies so that the call needs another request.
    fn prolong(&self) {
        let page = v1::ScanResult { resume: Some("k1".into()), ..Default::default() };
        let answer = match self.command.operation {
            Some(Operation::Scan(_) | Operation::Query(_)) => Answer::Scan(page),
            Some(Operation::Get(_)) => Answer::Get(Default::default()),
            Some(Operation::CompareAndSet(_)) => Answer::CompareAndSet(Default::default()),
            Some(Operation::Lock(_)) => Answer::Lock(Default::default()),
            Some(Operation::GetMany(_)) => {
                Answer::GetMany(v1::GetManyResult { results: vec![Default::default()] })
            }
            Some(Operation::DeletePrefix(_)) => {
                Answer::DeletePrefix(v1::DeletePrefixResult { deleted: 0, next_page: "p".into() })
            }
            Some(Operation::Commit(_)) => return self.decide(Some(Failed::FailedCondition(0))),
            _ => return self.succeed(OLD),
        };
        self.reply(CLOCK, OLD, answer);
    }
}

impl Scene {
    /// Checks that the client's own session is new and works, and gives it a token.
    async fn use_new_session(&mut self) -> Result<()> {
        let mut put = pin!(self.put(None));
        loop {
            let sent = tokio::select! {
                result = &mut put => bail!("a call after the reset returns {:?}", result?),
                sent = self.next() => sent?,
            };
            // Other commands were in flight at the reset.
            if sent.command.token.is_empty() {
                ensure!(matches!(sent.command.operation, Some(Operation::Put(_))));
                sent.succeed(OLD);
                ensure!(put.await?["applied"] == true);
                return Ok(());
            }
        }
    }

    /// Prolongs a call until it ends. It must send nothing in the new session.
    async fn finish_in_old_session(
        &mut self,
        call: impl Future<Output = Result<Value>>,
    ) -> Result<Value> {
        let mut call = pin!(call);
        loop {
            let sent = tokio::select! {
                result = &mut call => return result,
                sent = self.next() => sent?,
            };
            ensure!(sent.command.token == OLD, "the new session has {:?}", sent.command);
            sent.prolong();
        }
    }
}

async fn calls_in_flight_fail_and_keep_their_outcomes(scene: &mut Scene) -> Result<()> {
    let mut writes = Vec::new();
    for _ in 0..4 {
        writes.push((scene.put(None), scene.next().await?));
    }
    let ends: [(fn(&Sent), _); 4] = [
        (Sent::reject_token, false),
        (|sent| sent.fail(Code::Unavailable, "NO_QUORUM", NotApplied), false),
        (|sent| sent.fail(Code::Unavailable, "NO_QUORUM", Unknown), true),
        (|sent| sent.succeed(OLD), true),
    ];
    for ((put, sent), (end, unknown)) in writes.into_iter().zip(ends) {
        end(&sent);
        let result = scene.finish_in_old_session(put).await?;
        ensure!(result == reset(unknown), "{result}");
    }
    scene.use_new_session().await
}

/// Another call resets the session just after the reply to a request.
async fn a_call_with_several_requests_stays_in_its_session(scene: &mut Scene) -> Result<()> {
    for call in [
        json!({"op": "scan", "args": ["k"]}),
        json!({"op": "count", "args": ["k"]}),
        json!({"op": "update", "args": ["k", "v"]}),
        json!({"op": "delete_prefix", "args": ["k"]}),
        json!({"op": "lock", "name": "a", "args": ["k"], "ttl": 60}),
        json!({"op": "transaction", "args": [["append", "rows", "k", "v"]]}),
    ] {
        let other = scene.put(None);
        let rejected = scene.next().await?;
        let long = scene.adapter.call(call.clone());
        // After the last reply, a call that repeats its requests has a long pause.
        for _ in 0..10 {
            scene.next().await?.prolong();
        }
        rejected.reject_token();
        ensure!(other.await? == reset(false));
        let result = scene.finish_in_old_session(long).await.with_context(|| call.to_string())?;
        ensure!(result.get("result").unwrap_or(&result)["error"] == "SESSION_RESET", "{result}");
        scene.use_new_session().await?;
    }
    Ok(())
}

async fn a_function_fails_although_it_catches_the_error(scene: &mut Scene) -> Result<()> {
    for op in ["transaction", "read"] {
        let steps = json!([["try_get", "rows", "a"], ["get", "rows", "b"]]);
        let call = scene.adapter.call(json!({"op": op, "args": steps}));
        scene.next().await?.reject_token();
        let result = scene.finish_in_old_session(call).await?;
        ensure!(result == json!({"runs": 1, "result": reset(false)}), "{op}: {result}");
        scene.use_new_session().await?;
    }
    Ok(())
}

/// At most 256 operations of a batch are in flight together.
async fn the_rest_of_a_batch_is_not_sent(scene: &mut Scene) -> Result<()> {
    let puts: Vec<_> = (0..600).map(|key| json!(["put", key.to_string(), "v"])).collect();
    let call = scene.adapter.call(json!({"op": "batch", "args": [puts]}));
    scene.next().await?.reject_token();
    let results = scene.finish_in_old_session(call).await?;
    ensure!(results[599] == reset(false), "{}", results[599]);
    scene.use_new_session().await
}

async fn the_next_call_reports_the_reset_by_an_unlock(scene: &mut Scene) -> Result<()> {
    let lock = scene.adapter.call(json!({"op": "lock", "name": "a", "args": ["k"], "ttl": 600}));
    let held = v1::LockResult { applied: true, fence: version().time, valid_ms: 599_000 };
    scene.next().await?.reply(CLOCK, OLD, Answer::Lock(held));
    lock.await?;
    let release = scene.adapter.call(json!({"op": "release", "name": "a"}));
    scene.next().await?.reject_token();
    let again = scene.next().await?;
    ensure!(again.command.token.is_empty(), "{:?}", again.command);
    again.reply(CLOCK, "", Answer::Lock(held));
    release.await?;
    let get = scene.adapter.call(json!({"op": "get", "args": ["k"]}));
    ensure!(scene.finish_in_old_session(get).await? == reset(false));
    scene.use_new_session().await
}

async fn check_rejected_tokens(sdk: Sdk) -> Result<()> {
    let mut scene = Scene::with_nodes(sdk, None, &ONE_NODE).await?;
    scene.use_new_session().await?;
    calls_in_flight_fail_and_keep_their_outcomes(&mut scene).await?;
    a_call_with_several_requests_stays_in_its_session(&mut scene).await?;
    a_function_fails_although_it_catches_the_error(&mut scene).await?;
    the_next_call_reports_the_reset_by_an_unlock(&mut scene).await?;
    the_rest_of_a_batch_is_not_sent(&mut scene).await
}

#[tokio::test(flavor = "multi_thread")]
async fn every_call_of_a_rejected_session_fails() -> Result<()> {
    latitude_tests::needs!(SDKS);
    for sdk in Sdk::THIN {
        check_rejected_tokens(sdk).await.with_context(|| format!("{sdk:?}"))?;
    }
    Ok(())
}

async fn a_blocked_session_is_reset_although_other_keyspaces_serve(sdk: Sdk) -> Result<()> {
    let mut scene = Scene::start(sdk, None).await?;
    scene.use_new_session().await?;
    scene.open_watch("blocked").await?;
    let began = Instant::now();
    while began.elapsed() < Duration::from_secs(90) {
        for keyspace in ["blocked", "other"] {
            let put =
                json!({"op": "put", "args": ["k", "v"], "keyspace": keyspace, "timeout": 0.5});
            let put = scene.adapter.call(put);
            let answer = |sent: &Sent| match &*sent.command.keyspace {
                "blocked" => sent.fail(Code::Unavailable, "REPLICA_BEHIND", NotApplied),
                _ => sent.succeed(OLD),
            };
            if scene.answer_until(put, answer).await?["error"] == "SESSION_RESET" {
                ensure!(began.elapsed() >= Duration::from_secs(30), "{sdk:?} resets early");
                scene.use_new_session().await?;
                let event = scene.next_event().await?;
                ensure!(event == reset(false), "a stalled watch of {sdk:?} yields {event}");
                return Ok(());
            }
        }
    }
    bail!("{sdk:?} reports no reset")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_clients_own_session_is_reset_after_30_s() -> Result<()> {
    latitude_tests::needs!(SDKS);
    let checks = Sdk::THIN.map(a_blocked_session_is_reset_although_other_keyspaces_serve);
    try_join_all(checks).await.map(drop)
}
