//! A distant node is not a dead one, and a distant client's writes do not lose to earlier ones.

use std::time::Duration;

use anyhow::Result;
use futures::future::join_all;
use latitude_client::Client;
use latitude_testbed::{Link, LinkOptions};
use latitude_tests::fixture::{RunDir, turn};
use latitude_tests::single::Single;
use serde_json::json;

use super::{Sdk, all_passed, install_all, url};

#[tokio::test(flavor = "multi_thread")]
async fn every_sdk_connects_and_watches_at_a_round_trip_of_two_seconds() -> Result<()> {
    latitude_tests::needs!(SDKS);
    install_all().await?;
    let (_turn, dir) = (turn().await, RunDir::new("sdk-distance")?);
    let address = Single::free_address()?;
    let link = Link::open(LinkOptions::to(address)).await?;
    link.set_round_trip(Duration::from_secs(2));
    let advertise = format!("--advertise-from=far={}", link.address());
    let node = Single::start(&dir.path().join("store"), address, &[&advertise])?;
    node.serves().await?;
    let url = format!("{}?region=far", url(&[link.address()]));
    // The adapter connects first, but a Rust program usually begins with a request.
    let client = Client::builder().seeds([link.address().to_string()]).region("far").build();
    let keys = client.keyspace("default").with_timeout(Duration::from_secs(60));
    let (checks, first) =
        tokio::join!(join_all(Sdk::ALL.map(|sdk| check(sdk, &url))), keys.put("k", "v"));
    all_passed(checks)?;
    first?;
    drop(node);
    dir.discard();
    Ok(())
}

async fn check(sdk: Sdk, url: &str) -> Result<()> {
    let (adapter, key) = (sdk.connect(url).await?, sdk.own("key"));
    adapter.expect(json!({"op": "watch", "name": "w", "args": [key]}), json!(null)).await?;
    tokio::try_join!(
        adapter.expect(json!({"op": "put", "args": [key, "v"]}), json!({"applied": true})),
        adapter.expect(json!({"op": "next", "name": "w", "timeout": 30}), json!({"value": "v"})),
        adapter.expect(json!({"op": "take", "args": [key, 100, 1]}), json!({"allowed": true})),
    )?;
    Ok(())
}

/// A client's estimate of the clock lags by the way of a reply, so its births are below those of recent writes.
#[tokio::test(flavor = "multi_thread")]
async fn the_causal_write_of_a_distant_client_wins_over_an_earlier_one() -> Result<()> {
    latitude_tests::needs!(SDKS);
    install_all().await?;
    let (_turn, dir) = (turn().await, RunDir::new("sdk-later-write")?);
    let address = Single::free_address()?;
    let link = Link::open(LinkOptions::to(address)).await?;
    link.set_round_trip(Duration::from_millis(200));
    let advertise = format!("--advertise-from=far={}", link.address());
    let node = Single::start(&dir.path().join("store"), address, &[&advertise])?;
    node.serves().await?;
    let (near, url) = (node.client(), format!("{}?region=far", url(&[link.address()])));
    let check = async |sdk: Sdk| {
        let (adapter, key) = (sdk.connect(&url).await?, sdk.own("key"));
        for (op, args, value) in [
            ("put", json!([key, "new"]), json!("new")),
            ("batch", json!([[["put", key, "newer"]]]), json!("newer")),
            ("delete", json!([key]), json!(null)),
        ] {
            near.keyspace("default").put(&key, "old").await?;
            adapter.call(json!({"op": op, "args": args, "level": "causal"})).await?;
            adapter.expect(json!({"op": "get", "args": [key]}), json!({"value": value})).await?;
        }
        Ok(())
    };
    all_passed(join_all(Sdk::ALL.map(check)).await)?;
    drop(node);
    dir.discard();
    Ok(())
}
