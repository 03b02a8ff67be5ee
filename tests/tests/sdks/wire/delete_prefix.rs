//! The round trips of `delete_prefix`, and its result if one of two concurrent requests fails.

use std::collections::BTreeSet;

use anyhow::{Context, Result, bail, ensure};
use latitude_rpc::pb::v1;
use latitude_rpc::pb::v1::command::Operation;
use serde_json::json;
use tonic::Code;

use super::{CLOCK, Scene, Sdk, Sent, version};

const PAGE: usize = 256;
const KEYS: usize = 3 * PAGE;

/// The scans, gets and deletes that are in flight together.
type Round = [usize; 3];

/// Each page costs one round trip. The first scan and the one get for the type add two.
const ROUNDS: [Round; 5] = [[1, 0, 0], [1, 1, 0], [0, 0, PAGE], [1, 0, PAGE], [0, 0, PAGE]];

#[tokio::test(flavor = "multi_thread")]
async fn a_page_costs_one_round_trip_and_no_failure_is_lost() -> Result<()> {
    latitude_tests::needs!(SDKS);
    for sdk in Sdk::ALL {
        check(sdk).await.with_context(|| format!("{sdk:?}"))?;
    }
    Ok(())
}

async fn check(sdk: Sdk) -> Result<()> {
    let mut scene = Scene::with_nodes(sdk, None, &["near"]).await?;
    let unfinished = json!({"error": "PERMISSION_DENIED", "unknown": true});
    for (rounds, refused, expected) in [
        (5, "", json!(KEYS)),
        // The second page is still deleted in full.
        (4, "scan k512", unfinished.clone()),
        // The third page was read, but is not deleted.
        (4, "delete k300", unfinished),
        (2, "get k000", json!({"error": "PERMISSION_DENIED", "unknown": false})),
    ] {
        let result = scene.adapter.call(json!({"op": "delete_prefix", "args": ["k"]}));
        for round in &ROUNDS[..rounds] {
            let sent = receive(&mut scene, *round).await;
            for (name, sent) in sent.with_context(|| format!("the round {round:?}"))? {
                match name == refused {
                    true => sent.fail(
                        Code::PermissionDenied,
                        "PERMISSION_DENIED",
                        v1::Outcome::NotApplied,
                    ),
                    false => serve(&sent),
                }
            }
        }
        let result = result.await?;
        ensure!(result == expected, "{result} after refusing {refused:?}");
    }
    Ok(())
}

/// Receives the commands of a round and replies to none, so a client that sends them in series never completes it.
async fn receive(scene: &mut Scene, round: Round) -> Result<Vec<(String, Sent)>> {
    let (mut received, mut names, mut counts) = (Vec::new(), BTreeSet::new(), Round::default());
    while counts != round {
        let sent = scene.next().await?;
        let (kind, verb, key) = match &sent.command.operation {
            Some(Operation::Scan(scan)) => (0, "scan", &scan.start),
            Some(Operation::Get(get)) => (1, "get", &get.key),
            Some(Operation::Delete(delete)) => (2, "delete", &delete.key),
            Some(Operation::Join(_)) => {
                sent.succeed("");
                continue;
            }
            other => bail!("unexpected {other:?}"),
        };
        let name = format!("{verb} {}", key.escape_ascii());
        ensure!(verb == "get" || sent.command.deleted_prefix_len == 1, "{name} lacks the prefix");
        // A retry is the same request.
        counts[kind] += usize::from(names.insert(name.clone()));
        ensure!(counts[kind] <= round[kind], "unexpected {name}");
        received.push((name, sent));
    }
    Ok(received)
}

/// Replies as a node with the registers `k000` to `k767`.
fn serve(sent: &Sent) {
    let result = match &sent.command.operation {
        Some(Operation::Scan(scan)) => {
            let keys = (0..KEYS).map(|index| bytes::Bytes::from(format!("k{index:03}")));
            let mut keys = keys.filter(|key| *key >= scan.start);
            let row = |key| v1::Row { key, version: Some(version()), ..Default::default() };
            let rows = keys.by_ref().take(scan.limit as usize).map(row).collect();
            v1::reply::Result::Scan(v1::ScanResult {
                rows,
                resume: keys.next(),
                ..Default::default()
            })
        }
        Some(Operation::Get(_)) => v1::reply::Result::Get(v1::GetResult::default()),
        _ => return sent.succeed(""),
    };
    sent.reply(CLOCK, "", result);
}
