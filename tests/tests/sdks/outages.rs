//! Clients whose only node stops, returns, is replaced by a new cluster, or leaves its cluster.

use std::time::Duration;

use anyhow::{Result, ensure};
use futures::future::{join_all, try_join_all};
use latitude_client::NodeId;
use latitude_rpc::pb::v1;
use latitude_rpc::pb::v1::latitude_client::LatitudeClient;
use latitude_testbed::{AP, EU, US};
use latitude_tests::fixture::{RunDir, turn};
use latitude_tests::single::Single;
use latitude_tests::{Fixture, eventually};
use serde_json::{Value, json};
use tokio::time::sleep;
use tonic::transport::Endpoint;

use super::{Adapter, Sdk, all_passed, install_all, url};

/// The clients' timeout. A busy machine may exceed it, so the calls that prepare a check are repeated.
const CALL_SECONDS: u64 = 2;

/// Makes a call in every SDK until it returns null.
async fn prepare(adapters: &[Adapter], call: Value) -> Result<()> {
    for adapter in adapters {
        eventually("the call succeeds", async || adapter.expect(call.clone(), json!(null)).await)
            .await?;
    }
    Ok(())
}

async fn all_fail(adapters: &[Adapter], call: Value, reason: &str) -> Result<()> {
    let calls =
        adapters.iter().map(|adapter| adapter.expect(call.clone(), json!({"error": reason})));
    all_passed(join_all(calls).await.into_iter().map(|result| result.map(drop)).collect())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_wait_outlasts_an_outage_and_a_watch_ends_with_its_cluster() -> Result<()> {
    latitude_tests::needs!(SDKS);
    install_all().await?;
    let (_turn, dir) = (turn().await, RunDir::new("sdk-outage")?);
    let address = Single::free_address()?;
    let start = |store: &str| Single::start(&dir.path().join(store), address, &[]);
    let (node, url) = (start("old")?, url(&[address]));
    node.serves().await?;
    let adapters = try_join_all(Sdk::ALL.map(|sdk| sdk.start(&url, None))).await?;
    prepare(&adapters, json!({"op": "connect", "timeout": CALL_SECONDS})).await?;
    prepare(&adapters, json!({"op": "watch", "name": "w"})).await?;

    node.stop().await?;
    let waits: Vec<_> = std::iter::zip(Sdk::ALL, &adapters)
        .map(|(sdk, adapter)| {
            (sdk, adapter.call(json!({"op": "lock", "name": "a", "args": [sdk.own("job")]})))
        })
        .collect();
    let impatient = json!({"op": "lock", "name": "b", "args": ["other"], "wait": 0.5});
    all_fail(&adapters, impatient, "DEADLINE_EXCEEDED").await?;
    sleep(Duration::from_secs(CALL_SECONDS)).await;
    let node = start("old")?;
    for (sdk, wait) in waits {
        let fence = wait.await?;
        ensure!(fence.is_u64(), "{sdk:?} ends its wait with {fence}");
    }

    let leader = json!({"op": "leader", "name": "o"});
    prepare(&adapters, json!({"op": "observe", "name": "o", "args": ["free"]})).await?;
    prepare(&adapters, leader.clone()).await?;
    node.stop().await?;
    let node = start("new")?;
    all_fail(&adapters, json!({"op": "next", "name": "w", "timeout": 50}), "POSITION_FOREIGN")
        .await?;
    all_fail(&adapters, leader, "POSITION_FOREIGN").await?;
    drop(node);
    dir.discard();
    Ok(())
}

/// A load balancer keeps such a stream open, so only this error makes its client reconnect.
#[tokio::test(flavor = "multi_thread")]
async fn a_decommissioned_node_rejects_the_commands_of_an_open_stream() -> Result<()> {
    let fixture = Fixture::start("sdk-left", |builder| {
        builder.nodes_in(&[EU, US, AP, AP]).without_wan().flags(["--round-trip-max", "20ms"])
    })
    .await?;
    let endpoint =
        Endpoint::from_shared(format!("http://{}", fixture.cluster().node(3).address()))?;
    let (commands, frames) = futures::channel::mpsc::unbounded::<v1::CommandFrame>();
    let mut client = LatitudeClient::new(endpoint.connect().await?);
    let mut replies = client.stream(frames).await?.into_inner();

    let (admin, node) = (fixture.client(EU).admin(), NodeId(fixture.number(3).await?));
    eventually("the node begins to leave", async || {
        Ok(admin.set_node(node, v1::NodeState::Leaving).await?)
    })
    .await?;
    eventually("the node rejects a command", async || {
        let operation = Some(v1::command::Operation::Join(v1::Join::default()));
        commands.unbounded_send(vec![v1::Command { operation, ..Default::default() }].into())?;
        let frame = format!("{:?}", replies.message().await?);
        ensure!(frame.contains("SHUTTING_DOWN"), "{frame}");
        Ok(())
    })
    .await?;
    fixture.passed();
    Ok(())
}
