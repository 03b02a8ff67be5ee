//! Limits over three nodes. Their periods are hours, so counts do not depend on the speed of the machine.
//!
//! A node that stalls loses its buckets, as the contract allows. So each exact count may be tried again, with a new
//! bucket.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use latitude_client::Reason::{
    ArgumentInvalid, KeyTooLong, PermissionDenied, RateLimited, Unauthenticated,
};
use latitude_client::{Keyspace, Level, Rate};
use latitude_rpc::pb::v1::latitude_client::LatitudeClient;
use latitude_rpc::{error_from_status, net};
use latitude_tests::fixture::TIMEOUT;
use latitude_tests::{eventually, raw};

use crate::users::{HOUR, Secured, keyspace, refused};

#[tokio::test(flavor = "multi_thread")]
async fn a_user_has_one_limit_on_all_nodes_and_replies_report_the_remainder() -> Result<()> {
    let it = Secured::start("quotas", &[]).await?;
    let root = keyspace(it.at(0, Some("root"))?).with_level(Level::Strict);
    root.put("k", vec![7; 40_000]).await?;
    let anonymous = keyspace(it.at(0, None)?);
    refused(anonymous.get("k").await, Unauthenticated, "LATITUDE_TOKEN")?;
    let made = it.root("admin user create anonymous --role app", "")?;
    ensure!(made.contains("100/s") && made.contains("1MiB/s"), "{made}");
    refused(anonymous.get("other").await, PermissionDenied, "anonymous")?;

    let mut nodes = Vec::new();
    for node in 0..3 {
        nodes.push(LatitudeClient::new(net::channel(
            Arc::new(it.tls(None)?),
            &it.address(node),
            TIMEOUT,
        )?));
    }
    let get = || raw::command("default", raw::get("k"));
    let mut minutes = 600;
    eventually("six operations are served, including forwarded ones", async || {
        minutes += 1;
        it.root(&format!("admin user set anonymous --rate 6/{minutes}m --bandwidth none"), "")?;
        for left in (0..6).rev() {
            let reply = nodes[left % 3].execute(get()).await?;
            let header = |name| {
                reply.metadata().get(format!("x-ratelimit-{name}"))?.to_str().ok()?.parse().ok()
            };
            let headers: [Option<usize>; 3] = ["limit", "remaining", "reset"].map(header);
            ensure!(
                headers[..2] == [Some(6), Some(left)] && headers[2] > Some(3600),
                "{headers:?}"
            );
        }
        for node in &mut nodes {
            let status = node.execute(get()).await.err().context("a seventh was served")?;
            let error = error_from_status(&status);
            ensure!(error.reason == RateLimited && error.retry_after > Some(HOUR), "{error:?}");
            ensure!(status.metadata().get("x-ratelimit-remaining").is_some_and(|left| left == "0"));
        }
        refused(anonymous.put("k", "v").await, RateLimited, "limit of operations")
    })
    .await?;
    ensure!(root.get("k").await?.value.is_some(), "other users go on");

    eventually("the bytes of answers count", async || {
        minutes += 1;
        it.root(&format!("admin user set anonymous --rate none --bandwidth 30000/{minutes}m"), "")?;
        root.put("k", vec![7; 40_000]).await?;
        nodes[1].execute(get()).await?;
        refused(anonymous.get("k").await, RateLimited, "limit of bytes")
    })
    .await?;

    // The SDK waits where its deadline allows that.
    it.root("admin user set anonymous --rate 50/s --burst 1 --bandwidth none", "")?;
    for _ in 0..10 {
        anonymous.put("k", "v").await?;
        anonymous.take_tokens("k", Rate::per_second(1, 1), 1).await?;
    }
    it.fixture.passed();
    Ok(())
}

/// Waits until the nodes, called in turn, allow exactly `expected` tokens of each of five new buckets of 12.
async fn allow(nodes: &[Keyspace], name: &str, expected: usize) -> Result<()> {
    let (rate, mut bucket) = (Rate::new(1, HOUR, 12)?, 0);
    eventually(name, async || {
        for _ in 0..5 {
            bucket += 1;
            let mut allowed = 0;
            for node in nodes.iter().cycle().take(30) {
                allowed += usize::from(
                    node.take_tokens(format!("{name}{bucket}"), rate, 1).await?.is_allowed(),
                );
            }
            ensure!(allowed == expected, "{allowed} were allowed");
        }
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn applications_share_a_bucket_and_a_node_that_is_cut_off_allows_its_part() -> Result<()> {
    let it = Secured::start("limits", &[]).await?;
    let nodes =
        (0..3).map(|node| Ok(keyspace(it.at(node, Some("root"))?))).collect::<Result<Vec<_>>>()?;
    allow(&nodes, "whole", 12).await?;
    let rate = Rate::new(1, Duration::from_secs(1), 2)?;
    refused(nodes[0].take_tokens("k", rate, 3).await, ArgumentInvalid, "cannot take 3")?;
    refused(nodes[0].take_tokens([7; 257], rate, 1).await, KeyTooLong, "256")?;

    let token = it.root("admin user create ada --role app --token", "")?;
    let take = || it.run("limit take k --rate 1/h", &[("LATITUDE_TOKEN", &token)], "");
    ensure!(take()? == (0, "allowed: 0 of 1 left".into(), String::new()));
    eventually("the command is refused", async || {
        let (code, out, _) = take()?;
        ensure!(code == 1 && out.starts_with("refused"), "{code}: {out}");
        Ok(())
    })
    .await?;

    let wan = it.fixture.cluster().wan().context("the cluster has no WAN links")?;
    wan.isolate(it.fixture.cluster().node(2).region());
    allow(&nodes[2..], "minority", 4).await?;
    allow(&nodes[..2], "majority", 12).await?;
    wan.heal_all();
    allow(&nodes, "healed", 12).await?;

    let both = keyspace(it.at(0, Some("root"))?.seeds([it.address(1)]));
    both.take_tokens("k", rate, 1).await?;
    it.fixture.cluster().node(0).kill9().await?;
    allow(&[both], "killed", 12).await?;
    it.fixture.passed();
    Ok(())
}
