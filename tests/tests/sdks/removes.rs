//! A causal remove takes another worker's acknowledged add, although a distant client's births lag the cluster's clock.

use std::time::Duration;

use anyhow::Result;
use futures::future::join_all;
use latitude_client::{Keyspace, Level};
use latitude_testbed::{Link, LinkOptions};
use latitude_tests::cli::Cli;
use latitude_tests::eventually;
use latitude_tests::fixture::{RunDir, TIMEOUT, turn};
use latitude_tests::single::Single;
use serde_json::json;

use super::{Sdk, all_passed, install_all, url};

/// A birth lags by half of this, which is far longer than a nearby add takes.
const ROUND_TRIP: Duration = Duration::from_millis(400);

#[tokio::test(flavor = "multi_thread")]
async fn every_sdk_removes_an_add_that_is_younger_than_the_birth_of_its_remove() -> Result<()> {
    latitude_tests::needs!(SDKS);
    install_all().await?;
    let (_turn, dir) = (turn().await, RunDir::new("sdk-removes")?);
    let addresses = [Single::free_address()?, Single::free_address()?, Single::free_address()?];
    let join = format!("--join={}", addresses.map(|address| address.to_string()).join(","));
    let (mut nodes, mut links) = (Vec::new(), Vec::new());
    for (index, address) in addresses.into_iter().enumerate() {
        let link = Link::open(LinkOptions::to(address)).await?;
        link.set_round_trip(ROUND_TRIP);
        let advertise = format!("--advertise-from=far={}", link.address());
        let store = dir.path().join(format!("store-{index}"));
        nodes.push(Single::start(&store, address, &[&join, &advertise])?);
        links.push(link);
    }
    let cli = Cli::new(&addresses[..1], dir.path());
    eventually("the cluster begins", async || cli.ok("init").await).await?;
    cli.ok("admin keyspace create jobs --type set --timeout 1m").await?;

    let far: Vec<_> = links.iter().map(Link::address).collect();
    let url = format!("{}/jobs?region=far", url(&far));
    let near = nodes[0].client().keyspace("jobs").with_level(Level::Causal).with_timeout(TIMEOUT);
    all_passed(join_all(Sdk::ALL.map(|sdk| check(sdk, &url, &near))).await)?;
    drop(nodes);
    dir.discard();
    Ok(())
}

async fn check(sdk: Sdk, url: &str, near: &Keyspace) -> Result<()> {
    let (adapter, key) = (sdk.connect(url).await?, sdk.own("key"));
    let add = json!({"op": "set_add", "args": [key, "kept"], "level": "causal"});
    adapter.expect(add, json!({})).await?;
    for level in ["causal", "eventual"] {
        near.set_add(&key, "job").await?;
        let remove = json!({"op": "set_remove", "args": [key, "job"], "level": level});
        adapter.expect(remove, json!({})).await?;
        let get = json!({"op": "get", "args": [key], "level": "causal"});
        adapter.expect(get, json!({"elements": ["kept"]})).await?;
    }
    Ok(())
}
