//! How a client chooses its node among its addresses.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use serde_json::json;
use tokio::time::{Instant, sleep};
use tonic::Status;

use super::load::side_by_side;
use super::{Scene, Sdk};
use crate::sdks::install;

/// How long a search waits for a better node.
const CHOICE: Duration = Duration::from_millis(500);
/// The reply of the remote node comes after a client has chosen the near one.
const REMOTE_DELAY: Duration = Duration::from_millis(100);
const NEVER: Duration = Duration::from_secs(3600);

impl Scene {
    /// Breaks the stream of a write. Returns the regions that it leaves and reaches, and the time in between.
    async fn break_stream(&mut self) -> Result<([&'static str; 2], Duration)> {
        let put = self.put(None);
        let (first, began) = (self.next_write().await?, Instant::now());
        drop(first.replies.send(Err(Status::internal("a proxy has reset the stream"))));
        let second = self.next_write().await?;
        let elapsed = began.elapsed();
        ensure!(second.write()? == first.write()?, "a retry has a new id");
        second.succeed("");
        ensure!(put.await?["applied"] == true);
        Ok(([first.region, second.region], elapsed))
    }
}

/// A client that waits for the silent node never moves within `CHOICE`, so one such move suffices. A slow machine
/// only needs more rounds.
#[tokio::test(flavor = "multi_thread")]
async fn a_client_waits_for_no_address_that_it_knows_to_be_distant() -> Result<()> {
    latitude_tests::needs!(SDKS);
    side_by_side(&["remote", "far", "near"], async |mut scene| {
        // It knows the regions from its routes.
        if scene.sdk == Sdk::Rust {
            return Ok(());
        }
        let mut is_near = true;
        for _ in 0..60 {
            scene.remote_delay.send_replace(if is_near { NEVER } else { REMOTE_DELAY });
            let ([from, to], elapsed) = scene.break_stream().await?;
            if is_near && [from, to] == ["near", "far"] && elapsed < CHOICE {
                return Ok(());
            }
            is_near = to == "near";
            sleep(3 * REMOTE_DELAY).await;
        }
        bail!("the client always waits for the remote node")
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_refuses_a_node_of_an_older_release() -> Result<()> {
    latitude_tests::needs!(SDKS);
    side_by_side(&["old", "far"], async |mut scene| {
        let ([from, to], _) = scene.break_stream().await?;
        ensure!([from, to] == ["far"; 2], "the client moves from {from} to {to}");

        let alone = Scene::unconnected(scene.sdk, None, &["old"]).await?;
        let failure = alone.adapter.call(json!({"op": "connect", "timeout": 3})).await?;
        let message = failure["message"].as_str().unwrap_or_default();
        ensure!(message.contains("127.0.0.1:") && message.contains("0.6.0 or later"), "{failure}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn python_passes_a_balancer_and_spreads() -> Result<()> {
    latitude_tests::needs!(SDKS);
    let project = install::python().await?;
    install::shell(project, "bin/python source/tests/connections.py").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn typescript_passes_a_balancer_and_spreads() -> Result<()> {
    latitude_tests::needs!(SDKS);
    let project = install::typescript().await?;
    install::shell(project, "node source/test/connections.mjs").await.map(drop)
}
