//! The requests of functions: their moments, their order, and the rows that they need.

use anyhow::{Result, bail, ensure};
use bytes::Bytes;
use latitude_rpc::pb::v1;
use latitude_rpc::pb::v1::commit_result::Failed;
use serde_json::{Value, json};
use tonic::Code;

use super::recovery::in_every_sdk;
use super::{CLOCK, Operation, Scene, Sent, version};

/// The ways in which a node answers a read at a moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Echo {
    Exact,
    Inexact,
    RunAgain,
    /// The reply to an ordinary read.
    Absent,
}

impl Scene {
    /// Serves the joins before the next read, which must have this moment.
    async fn next_read(&mut self, moment: Option<&'static str>) -> Result<Sent> {
        loop {
            let sent = self.next().await?;
            match sent.command.operation {
                Some(Operation::Join(_)) => sent.succeed(""),
                Some(Operation::GetMany(_) | Operation::Scan(_))
                    if sent.command.moment == moment.map(Bytes::from) =>
                {
                    return Ok(sent);
                }
                _ => bail!("expected a read at {moment:?}: {:?}", sent.command),
            }
        }
    }
}

impl Sent {
    /// Answers a GetMany with absent keys, and a scan with the one row `k`.
    fn echo(&self, echo: Echo, moment: &'static str) {
        let result = match &self.command.operation {
            Some(Operation::GetMany(many)) => v1::reply::Result::GetMany(v1::GetManyResult {
                results: vec![v1::GetResult::default(); many.keys.len()],
            }),
            _ => v1::reply::Result::Scan(v1::ScanResult {
                rows: vec![v1::Row {
                    key: "k".into(),
                    value: "v".into(),
                    version: Some(version()),
                    ..Default::default()
                }],
                marks: vec![v1::SpanMark { mark: CLOCK, keyspace_id: 1, ..Default::default() }],
                ..Default::default()
            }),
        };
        let (run_again, exact) = (echo == Echo::RunAgain, echo == Echo::Exact);
        let moment = (echo != Echo::Absent).then(|| v1::MomentReply {
            moment: moment.into(),
            run_again,
            exact,
        });
        let reply = v1::Reply {
            tag: self.command.tag,
            clock: CLOCK,
            moment,
            result: Some(result),
            ..Default::default()
        };
        drop(self.replies.send(Ok(v1::ReplyFrame { replies: vec![reply], ..Default::default() })));
    }
}

async fn returns(
    call: impl Future<Output = Result<Value>>,
    runs: u32,
    result: Value,
) -> Result<()> {
    let found = call.await?;
    ensure!(
        found == json!({"runs": runs, "result": result}),
        "{found} is not {result} after {runs} runs"
    );
    Ok(())
}

async fn keys_are_fetched_in_parallel_once_the_moment_is_known(scene: &mut Scene) -> Result<()> {
    let keys: Vec<_> = (0..257).map(|key| key.to_string()).collect();
    let steps = json!([["get_many", "rows", keys]]);
    let call = scene.adapter.call(json!({"op": "read", "args": steps, "level": "sequential"}));
    scene.next_read(Some("")).await?.echo(Echo::Inexact, "a");
    for sent in [scene.next_read(Some("a")).await?, scene.next_read(Some("a")).await?] {
        ensure!(sent.command.level() == v1::Level::Sequential);
        sent.echo(Echo::Inexact, "a");
    }
    returns(call, 1, json!([257])).await?;

    let call = scene.adapter.call(json!({"op": "transaction", "args": steps}));
    for sent in
        [scene.next_read(None).await?, scene.next_read(None).await?, scene.next_read(None).await?]
    {
        sent.echo(Echo::Absent, "");
    }
    scene.next_commit(0).await?.decide(None);
    returns(call, 1, json!([257])).await
}

async fn a_run_is_discarded_although_it_catches_the_error(scene: &mut Scene) -> Result<()> {
    let steps = json!([["get", "rows", "a"], ["try_get", "rows", "b"], ["try_get", "rows", "c"]]);
    let call = scene.adapter.call(json!({"op": "read", "args": steps}));
    scene.next_read(Some("")).await?.echo(Echo::Exact, "a");
    scene.next_read(Some("a")).await?.echo(Echo::RunAgain, "b");
    for _ in 0..3 {
        scene.next_read(Some("b")).await?.echo(Echo::Inexact, "b");
    }
    returns(call, 2, json!([null])).await
}

async fn only_an_exact_run_without_writes_skips_the_check(scene: &mut Scene) -> Result<()> {
    let echoes = [Echo::Exact, Echo::Inexact, Echo::RunAgain];
    for (echo, writes) in echoes.map(|echo| (echo, 0)).into_iter().chain([(Echo::Exact, 1)]) {
        let steps = [json!(["get", "rows", "a"]), json!(["put_later", "rows", "a", "v"])];
        let call = scene.adapter.call(json!({"op": "transaction", "args": &steps[..=writes]}));
        scene.next_commit(0).await?.decide(Some(Failed::FailedCondition(0)));
        scene.next_read(Some("")).await?.echo(echo, "a");
        if echo == Echo::RunAgain {
            scene.next_read(None).await?.echo(Echo::Absent, "");
        }
        if (echo, writes) != (Echo::Exact, 0) {
            scene.next_commit(writes).await?.decide(None);
        }
        returns(call, 2, json!([null])).await?;
    }
    Ok(())
}

async fn a_scanned_value_is_not_read_again(scene: &mut Scene) -> Result<()> {
    let steps = json!([["scan", "rows", "", {}], ["get", "rows", "k"]]);
    let call = scene.adapter.call(json!({"op": "read", "args": steps}));
    scene.next_read(Some("")).await?.echo(Echo::Exact, "a");
    returns(call, 1, json!(["k=v", "v"])).await
}

async fn buffered_puts_do_not_enlarge_a_scan(scene: &mut Scene) -> Result<()> {
    let steps =
        json!([["put", "rows", "l", "v"], ["scan", "rows", "", {"limit": 1, "reverse": true}]]);
    let call = scene.adapter.call(json!({"op": "transaction", "args": steps}));
    let sent = scene.next_read(None).await?;
    ensure!(
        matches!(&sent.command.operation, Some(Operation::Scan(scan)) if scan.limit == 1),
        "{:?}",
        sent.command
    );
    sent.fail(Code::PermissionDenied, "PERMISSION_DENIED", v1::Outcome::NotApplied);
    call.await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_function_reads_at_one_moment_or_is_checked() -> Result<()> {
    latitude_tests::needs!(SDKS);
    in_every_sdk(async |mut scene| {
        Box::pin(keys_are_fetched_in_parallel_once_the_moment_is_known(&mut scene)).await?;
        a_run_is_discarded_although_it_catches_the_error(&mut scene).await?;
        only_an_exact_run_without_writes_skips_the_check(&mut scene).await?;
        a_scanned_value_is_not_read_again(&mut scene).await?;
        buffered_puts_do_not_enlarge_a_scan(&mut scene).await
    })
    .await
}
