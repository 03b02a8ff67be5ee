//! When a transaction keeps its id, when it gets a new one, and when its function runs again.

use anyhow::{Result, bail, ensure};
use latitude_rpc::pb::v1;
use latitude_rpc::pb::v1::Outcome::{NotApplied, Unknown};
use latitude_rpc::pb::v1::commit_result::Failed;
use serde_json::{Value, json};
use tonic::Code;

use super::recovery::in_every_sdk;
use super::{CLOCK, Operation, Scene, Sent, version};

impl Scene {
    /// Serves the joins and reads before the next commit, which must have this many writes.
    pub(super) async fn next_commit(&mut self, writes: usize) -> Result<Sent> {
        loop {
            let sent = self.next().await?;
            match &sent.command.operation {
                Some(Operation::Commit(commit)) if commit.writes.len() == writes => {
                    return Ok(sent);
                }
                Some(Operation::GetMany(_)) if sent.command.level() == v1::Level::Strict => {
                    let absent = v1::GetManyResult { results: vec![v1::GetResult::default()] };
                    sent.reply(CLOCK, "", v1::reply::Result::GetMany(absent));
                }
                Some(Operation::Join(_)) => sent.succeed(""),
                _ => bail!("expected a commit with {writes} writes: {:?}", sent.command),
            }
        }
    }
}

impl Sent {
    pub(super) fn decide(&self, failed: Option<Failed>) {
        let applied = failed.is_none();
        let result = v1::CommitResult { applied, version: applied.then(version), failed };
        self.reply(CLOCK, "", v1::reply::Result::Commit(result));
    }
}

/// A function with one read and one write.
fn purchase() -> Value {
    json!({"op": "transaction", "args": [["get", "orders", "k"], ["add", "stock", "k", -1]]})
}

fn failed(runs: u32, reason: &str, unknown: bool) -> Value {
    json!({"runs": runs, "result": {"error": reason, "unknown": unknown}})
}

async fn only_an_abort_gives_a_new_id(scene: &mut Scene) -> Result<()> {
    let call = scene.adapter.call(purchase());
    let first = scene.next_commit(1).await?;
    first.fail(Code::Unavailable, "NO_QUORUM", Unknown);
    for outcome in [Unknown, NotApplied] {
        let retry = scene.next_commit(1).await?;
        ensure!(retry.write()? == first.write()?, "a retry has a new id");
        retry.fail(Code::Unavailable, "CONFLICT", outcome);
    }
    let resent = scene.next_commit(1).await?;
    ensure!(resent.write()? != first.write()?, "an aborted id is sent again");
    resent.fail(Code::PermissionDenied, "PERMISSION_DENIED", NotApplied);
    scene.next_commit(0).await?.fail(Code::PermissionDenied, "PERMISSION_DENIED", NotApplied);
    let result = call.await?;
    ensure!(result == failed(1, "PERMISSION_DENIED", false), "{result}");
    Ok(())
}

async fn a_failed_bound_counts_only_if_the_reads_hold(scene: &mut Scene) -> Result<()> {
    let call = scene.adapter.call(purchase());
    for check in [Some(Failed::FailedCondition(0)), None] {
        scene.next_commit(1).await?.decide(Some(Failed::FailedBound(0)));
        scene.next_commit(0).await?.decide(check);
    }
    let result = call.await?;
    ensure!(result == failed(2, "OUT_OF_BOUNDS", false), "{result}");
    Ok(())
}

async fn a_refused_write_counts_only_if_the_reads_hold(scene: &mut Scene) -> Result<()> {
    let call = scene.adapter.call(purchase());
    for (may_be_stale, check) in [(true, Some(Failed::FailedCondition(0))), (false, None)] {
        let mut read = scene.next().await?;
        while matches!(read.command.operation, Some(Operation::Join(_))) {
            read.succeed("");
            read = scene.next().await?;
        }
        ensure!(read.command.may_be_stale == may_be_stale, "{:?}", read.command);
        let absent = v1::GetManyResult { results: vec![v1::GetResult::default()] };
        read.reply(CLOCK, "", v1::reply::Result::GetMany(absent));
        scene.next_commit(1).await?.fail(Code::InvalidArgument, "VALUE_TOO_LARGE", NotApplied);
        scene.next_commit(0).await?.decide(check);
    }
    let result = call.await?;
    ensure!(result == failed(2, "VALUE_TOO_LARGE", false), "{result}");
    Ok(())
}

async fn a_first_run_that_is_too_large_for_its_check_runs_again(scene: &mut Scene) -> Result<()> {
    let call = scene.adapter.call(purchase());
    for writes in [1, 0, 1, 0] {
        scene.next_commit(writes).await?.fail(Code::InvalidArgument, "BATCH_TOO_LARGE", NotApplied);
    }
    let result = call.await?;
    ensure!(result == failed(2, "BATCH_TOO_LARGE", false), "{result}");
    Ok(())
}

/// The nested transaction has one write, and the outer one has two. Those come first, because a function that has failed
/// without writes runs again at a moment, which this node cannot serve.
async fn nested_writes_wait_for_a_check_of_the_first_run(
    scene: &mut Scene,
    nest: &str,
) -> Result<()> {
    let steps = json!([
        ["get", "orders", "k"],
        ["put", "orders", "a", "v"],
        ["put", "orders", "b", "v"],
        [nest, "orders", "number", "1"]
    ]);
    let call = scene.adapter.call(json!({"op": "transaction", "args": steps}));
    // The second check is that of the function's error.
    for _ in 0..2 {
        scene.next_commit(0).await?.decide(Some(Failed::FailedCondition(0)));
    }
    for writes in [1, 2] {
        scene.next_commit(writes).await?.decide(None);
    }
    let result = call.await?;
    ensure!(result == json!({"runs": 2, "result": [null]}), "{result}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_leaves_a_first_run_until_its_reads_are_checked() -> Result<()> {
    latitude_tests::needs!(SDKS);
    in_every_sdk(async |mut scene| {
        a_refused_write_counts_only_if_the_reads_hold(&mut scene).await?;
        for nest in ["nest", "nest_repeatable"] {
            nested_writes_wait_for_a_check_of_the_first_run(&mut scene, nest).await?;
        }
        a_first_run_that_is_too_large_for_its_check_runs_again(&mut scene).await
    })
    .await
}

async fn a_function_without_writes_has_a_known_outcome(scene: &mut Scene) -> Result<()> {
    let call = scene.adapter.call(json!({"op": "transaction", "args": [["get", "orders", "k"]]}));
    scene.next_commit(0).await?.fail(Code::Internal, "INTERNAL", Unknown);
    let result = call.await?;
    ensure!(result == failed(1, "INTERNAL", false), "{result}");
    Ok(())
}

async fn an_unknown_outcome_ends_the_transaction(scene: &mut Scene) -> Result<()> {
    let call = scene.adapter.call(purchase());
    scene.next_commit(1).await?.fail(Code::FailedPrecondition, "ID_EXPIRED", Unknown);
    let result = tokio::select! {
        result = call => result?,
        _ = scene.next_commit(1) => bail!("the transaction continues after an unknown outcome"),
    };
    ensure!(result == failed(1, "ID_EXPIRED", true), "{result}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_is_applied_at_most_once() -> Result<()> {
    latitude_tests::needs!(SDKS);
    in_every_sdk(async |mut scene| {
        only_an_abort_gives_a_new_id(&mut scene).await?;
        a_failed_bound_counts_only_if_the_reads_hold(&mut scene).await?;
        a_function_without_writes_has_a_known_outcome(&mut scene).await?;
        an_unknown_outcome_ends_the_transaction(&mut scene).await
    })
    .await
}

/// The first attempt is aborted, and the second has no reply before the timeout.
#[tokio::test(flavor = "multi_thread")]
async fn an_unknown_outcome_is_not_reported_as_an_earlier_conflict() -> Result<()> {
    latitude_tests::needs!(SDKS);
    in_every_sdk(async |mut scene| {
        let commit =
            json!({"op": "commit", "args": [["orders", [], [["put", "k", "v"]]]], "timeout": 0.8});
        let (mut call, mut attempts) = (Box::pin(scene.adapter.call(commit)), Vec::new());
        let result = loop {
            tokio::select! {
                result = &mut call => break result?,
                sent = scene.next_commit(1) => attempts.push(sent?),
            }
            if let [first] = &attempts[..] {
                first.fail(Code::Unavailable, "CONFLICT", NotApplied);
            }
        };
        // A busy machine may have no time for a second attempt.
        ensure!(
            attempts.len() < 2 || (result["unknown"] == true && result["error"] != "CONFLICT"),
            "{result}"
        );
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_function_that_always_loses_ends_at_its_timeout() -> Result<()> {
    latitude_tests::needs!(SDKS);
    in_every_sdk(async |mut scene| {
        let mut call = purchase();
        call["keyspace"] = json!("orders");
        call["handle"] = json!({"timeout": 0.2});
        call["timeout"] = json!(0.2);
        let mut call = Box::pin(scene.adapter.call(call));
        let result = loop {
            tokio::select! {
                result = &mut call => break result?,
                commit = scene.next_commit(1) => commit?.decide(Some(Failed::FailedCondition(0))),
            }
        };
        ensure!(result["result"]["error"].is_string(), "{result}");
        Ok(())
    })
    .await
}
