//! The flag of a causal result that may lack a cause.

use anyhow::{Result, ensure};
use latitude_consistency::Token;
use latitude_rpc::ToWire;
use latitude_rpc::pb::v1;
use latitude_rpc::pb::v1::Level::{Causal, Strict};
use latitude_types::{Aggregate, ClusterId, ClusterIdentity};
use serde_json::json;

use super::{CLOCK, Scene, Sent, version};

pub(super) async fn the_flag_reaches_the_caller(scene: &mut Scene) -> Result<()> {
    for not_closed in [false, true] {
        let read =
            scene.adapter.call(json!({"op": "get_many", "args": [["a", "b"]], "level": "causal"}));
        let many = v1::GetManyResult { results: vec![v1::GetResult::default(); 2] };
        reply(&scene.next().await?, v1::reply::Result::GetMany(many), (Causal, not_closed));
        ensure!(read.await?[1]["receipt"]["not_closed"] == not_closed, "get_many drops the flag");
    }
    // The level and the flag of each page, and the flag of the whole.
    for (pages, not_closed) in [
        (&[(Causal, false)][..], false),
        (&[(Causal, true)], true),
        (&[(Causal, true), (Strict, false)], true),
        (&[(Strict, false), (Causal, false)], true),
        (&[(Strict, false), (Strict, false)], false),
    ] {
        let last_row = format!("/{}/receipt/not_closed", pages.len() - 1);
        for (op, field) in [("scan", last_row.as_str()), ("aggregate", "/not_closed")] {
            let read = scene
                .adapter
                .call(json!({"op": op, "args": [""], "level": "strict", "accept": ["causal"]}));
            for (index, served) in pages.iter().enumerate() {
                reply(&scene.next().await?, page(index, pages.len()), *served);
            }
            let result = read.await?;
            ensure!(
                result.pointer(field) == Some(&json!(not_closed)),
                "{op} of {pages:?}: {result}"
            );
        }
    }
    Ok(())
}

/// One of `count` pages, with a row and an aggregate.
fn page(index: usize, count: usize) -> v1::reply::Result {
    let row =
        v1::Row { key: index.to_string().into(), version: Some(version()), ..Default::default() };
    v1::reply::Result::Scan(v1::ScanResult {
        rows: vec![row],
        aggregate: Some(Aggregate::default().to_wire()),
        resume: (index + 1 < count).then(|| (index + 1).to_string().into()),
        ..Default::default()
    })
}

fn reply(sent: &Sent, result: v1::reply::Result, (level, not_closed): (v1::Level, bool)) {
    let receipt = v1::Receipt { level_given: level.into(), not_closed, ..Default::default() };
    reply_with(sent, result, receipt);
}

pub(super) fn reply_with(sent: &Sent, result: v1::reply::Result, receipt: v1::Receipt) {
    let (tag, result, receipt) = (sent.command.tag, Some(result), Some(receipt));
    let token =
        Token::new(ClusterIdentity { id: ClusterId([7; 16]), incarnation: 0 }).encode().into();
    let reply = v1::Reply { tag, clock: CLOCK, token, result, receipt, moment: None };
    drop(sent.replies.send(Ok(v1::ReplyFrame { replies: vec![reply], ..Default::default() })));
}
