//! The commands of `delete_prefix`, and its result if one of them fails.

use anyhow::{Context, Result, bail, ensure};
use latitude_rpc::pb::v1;
use latitude_rpc::pb::v1::command::Operation;
use serde_json::json;
use tonic::Code;

use super::{CLOCK, Scene, Sdk, Sent};

/// The page of each command, the keys that it deletes, and the next page.
const PAGES: [(&str, u64, &str); 4] =
    [("", 0, "a"), ("a", 10_000, "b"), ("b", 0, "c"), ("c", 7, "")];

#[tokio::test(flavor = "multi_thread")]
async fn a_page_is_one_command_and_no_failure_is_lost() -> Result<()> {
    latitude_tests::needs!(SDKS);
    for sdk in Sdk::ALL {
        check(sdk).await.with_context(|| format!("{sdk:?}"))?;
    }
    Ok(())
}

async fn check(sdk: Sdk) -> Result<()> {
    let mut scene = Scene::with_nodes(sdk, None, &["near"]).await?;
    let denied = |unknown| json!({"error": "PERMISSION_DENIED", "unknown": unknown});
    for (refused, expected) in
        [(None, json!(10_007)), (Some("a"), denied(false)), (Some("b"), denied(true))]
    {
        let result = scene.adapter.call(json!({"op": "delete_prefix", "args": ["k"]}));
        for (page, deleted, next_page) in PAGES {
            let (sent, wire) = receive(&mut scene).await?;
            ensure!(wire.prefix == "k" && wire.page == page, "{wire:?} instead of {page:?}");
            ensure!(sent.command.level() == v1::Level::Strict, "{:?}", sent.command);
            ensure!(page.is_empty() || sent.command.id.is_some(), "{page:?} has no id");
            if refused == Some(page) {
                sent.fail(Code::PermissionDenied, "PERMISSION_DENIED", v1::Outcome::NotApplied);
                break;
            }
            let done = v1::DeletePrefixResult { deleted, next_page: next_page.into() };
            sent.reply(CLOCK, "", v1::reply::Result::DeletePrefix(done));
        }
        let result = result.await?;
        ensure!(result == expected, "{result} after refusing {refused:?}");
    }
    Ok(())
}

/// The command line must work while some nodes still run 0.6.0.
#[tokio::test(flavor = "multi_thread")]
async fn rust_deletes_key_by_key_at_a_node_that_lacks_the_command() -> Result<()> {
    let mut scene = Scene::with_nodes(Sdk::Rust, None, &["near"]).await?;
    let result = scene.adapter.call(json!({"op": "delete_prefix", "args": ["k"]}));
    let (sent, _) = receive(&mut scene).await?;
    sent.fail(Code::InvalidArgument, "MALFORMED", v1::Outcome::NotApplied);
    loop {
        let sent = scene.next().await?;
        match &sent.command.operation {
            Some(Operation::Scan(_)) => {
                let version = Some(super::version());
                let rows = vec![v1::Row { key: "k1".into(), version, ..Default::default() }];
                let page = v1::ScanResult { rows, ..Default::default() };
                sent.reply(CLOCK, "", v1::reply::Result::Scan(page));
            }
            Some(Operation::Get(_)) => {
                sent.reply(CLOCK, "", v1::reply::Result::Get(v1::GetResult::default()));
            }
            Some(Operation::Join(_)) => sent.succeed(""),
            Some(Operation::Delete(delete)) if delete.key == "k1" => break sent.succeed(""),
            other => bail!("unexpected {other:?}"),
        }
    }
    ensure!(result.await? == json!(1));
    Ok(())
}

async fn receive(scene: &mut Scene) -> Result<(Sent, v1::DeletePrefix)> {
    loop {
        let sent = scene.next().await?;
        match sent.command.operation.clone() {
            Some(Operation::DeletePrefix(wire)) => return Ok((sent, wire)),
            Some(Operation::Join(_)) => sent.succeed(""),
            other => bail!("unexpected {other:?}"),
        }
    }
}
