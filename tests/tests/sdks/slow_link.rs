//! A value that needs longer to cross a link than any SDK waits for a silent node crosses it once.

use anyhow::{Result, ensure};
use futures::future::{join_all, try_join_all};
use latitude_testbed::{Bandwidth, Link, LinkOptions, Way};
use latitude_tests::fixture::{RunDir, turn};
use latitude_tests::single::Single;
use serde_json::{Value, json};

use super::{Adapter, Sdk, all_passed, install_all, url};

const BANDWIDTH: Bandwidth = Bandwidth::megabits(1);
/// It crosses in 5.6 s. The longest liveness timeout is that of a watch, with 4 s.
const VALUE_LEN: usize = 700_000;

#[tokio::test(flavor = "multi_thread")]
async fn a_large_put_get_and_event_cross_a_slow_link_once() -> Result<()> {
    latitude_tests::needs!(SDKS);
    install_all().await?;
    let _turn = turn().await;
    let (dir, address) = (RunDir::new("sdk-slow-link")?, Single::free_address()?);
    let links = try_join_all(Sdk::ALL.map(|_| Link::open(LinkOptions::to(address)))).await?;
    // Each SDK has its own link and region, because the Rust SDK connects to the advertised address.
    let advertise = |(sdk, link): (&Sdk, &Link)| {
        format!("--advertise-from={}={}", sdk.own("at"), link.address())
    };
    let flags: Vec<_> = Sdk::ALL.iter().zip(&links).map(advertise).collect();
    let flags: Vec<_> = flags.iter().map(String::as_str).collect();
    let node = Single::start(&dir.path().join("store"), address, &flags)?;
    node.serves().await?;
    let checks = Sdk::ALL.into_iter().zip(&links).map(|(sdk, link)| check(sdk, link, &node));
    all_passed(join_all(checks).await)?;
    drop(node);
    dir.discard();
    Ok(())
}

async fn check(sdk: Sdk, link: &Link, node: &Single) -> Result<()> {
    let adapter =
        sdk.connect(&format!("{}?region={}", url(&[link.address()]), sdk.own("at"))).await?;
    let (key, watched, value) = (sdk.own("key"), sdk.own("watched"), "v".repeat(VALUE_LEN));
    link.set_bandwidth(BANDWIDTH);

    // One after the other, so that no transfer is a sign of life for another.
    let put = call(&adapter, json!({"op": "put", "args": [key, value]}));
    ensure!(crosses_once("put", link.forth(), put).await?["applied"] == true);

    let get = call(&adapter, json!({"op": "get", "args": [key]}));
    let found = crosses_once("get", link.back(), get).await?;
    ensure!(found["value"] == value, "the get returns another value");

    call(&adapter, json!({"op": "watch", "name": "w", "args": [watched]})).await?;
    let next = Box::pin(async {
        node.client().keyspace("default").put(watched.as_str(), value.clone()).await?;
        call(&adapter, json!({"op": "next", "name": "w", "timeout": 60})).await
    });
    let event = crosses_once("event", link.back(), next).await?;
    ensure!(event["value"] == value, "the watch does not report the value");
    Ok(())
}

/// Unlike [`Adapter::expect`], it keeps the large value out of its error.
async fn call(adapter: &Adapter, request: Value) -> Result<Value> {
    let operation = request["op"].clone();
    let result = adapter.call(request).await?;
    ensure!(result["error"].is_null(), "{operation} returned {result}");
    Ok(result)
}

async fn crosses_once(
    name: &str,
    way: &Way,
    transfer: impl Future<Output = Result<Value>>,
) -> Result<Value> {
    let before = way.counts().taken;
    let result = transfer.await?;
    let crossings = (way.counts().taken - before) as f64 / VALUE_LEN as f64;
    ensure!((1.0..1.3).contains(&crossings), "the {name} crossed {crossings:.2} times");
    Ok(result)
}
