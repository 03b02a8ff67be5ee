//! Clients that reach their node only through nginx.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Result, ensure};
use futures::future::{join_all, try_join_all};
use latitude_tests::cli::Cli;
use latitude_tests::eventually;
use latitude_tests::fixture::{RunDir, turn};
use latitude_tests::nginx::Nginx;
use latitude_tests::single::Single;
use serde_json::json;
use tokio::time::sleep;

use super::{Adapter, Sdk, all_passed, install_all, url};

const GUIDE: &str = include_str!("../../../docs/guide/grpc.md");
/// How long a node stays down. nginx then replies with an error page.
const DOWNTIME: Duration = Duration::from_secs(1);
/// The error in the log of nginx for a stream above `client_max_body_size`.
const TOO_LARGE: &str = "too large chunked body";

/// Starts a node that advertises the proxy to the region `outside`.
async fn start(dir: &RunDir, address: SocketAddr, proxy: SocketAddr) -> Result<Single> {
    let advertise = format!("--advertise-from=outside={proxy}");
    let node = Single::start(&dir.path().join("store"), address, &[&advertise])?;
    node.serves().await?;
    Ok(node)
}

async fn cli_behind(proxy: SocketAddr, dir: &RunDir) -> Result<Cli> {
    let cli = Cli::new(&[proxy], dir.path()).with_env([("LATITUDE_REGION", "outside")]);
    eventually("nginx serves", async || cli.ok("count row/").await).await?;
    Ok(cli)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_command_line_retries_the_errors_of_a_proxy() -> Result<()> {
    let Some(nginx) = Nginx::install()? else { return Ok(()) };
    let (_turn, dir) = (turn().await, RunDir::new("proxy-defaults")?);
    let (address, front) = (Single::free_address()?, Single::free_address()?);
    let node = start(&dir, address, front).await?;
    let defaults =
        format!("server {{ listen {front}; http2 on; location / {{ grpc_pass {address}; }} }}");
    let mut proxy = nginx.start(dir.path(), &defaults)?;
    let cli = cli_behind(front, &dir).await?;

    let rows: Vec<_> = (0..150).map(|row| format!("row/{row}\t{row:010000}\n")).collect();
    std::fs::write(dir.path().join("rows.tsv"), rows.concat())?;
    let report = cli.json("import rows.tsv --concurrency 16 --timeout 60s").await?;
    ensure!(report["written"] == rows.len(), "{report}");
    let log = std::fs::read_to_string(proxy.log())?;
    ensure!(log.contains(TOO_LARGE), "nginx has reset no stream: {log}");

    node.stop().await?;
    let error = String::from_utf8(cli.run("get row/0 --timeout 3s", b"").await?.stderr)?;
    ensure!(error.contains("UNREACHABLE") && error.contains("HTTP status 502"), "{error}");
    let (_, node) = tokio::try_join!(cli.ok("put later 1 --timeout 60s"), async {
        sleep(DOWNTIME).await;
        start(&dir, address, front).await
    })?;
    proxy.kill9().await?;
    drop(node);
    dir.discard();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn every_sdk_works_behind_the_nginx_of_the_guide() -> Result<()> {
    latitude_tests::needs!(SDKS);
    let Some(nginx) = Nginx::install()? else { return Ok(()) };
    install_all().await?;
    let (_turn, dir) = (turn().await, RunDir::new("proxy-guide")?);
    let (address, front) = (Single::free_address()?, Single::free_address()?);
    let node = start(&dir, address, front).await?;
    // The other two nodes are down.
    let block = Nginx::block_of(GUIDE)?
        .replace("10.0.0.1:7400", &address.to_string())
        .replace("10.0.0.2:7400", &Single::free_address()?.to_string())
        .replace("10.0.0.3:7400", &Single::free_address()?.to_string())
        .replace("127.0.0.1:8400", &front.to_string());
    let mut proxy = nginx.start(dir.path(), &block)?;
    cli_behind(front, &dir).await?;

    let url = format!("{}?region=outside", url(&[front]));
    let adapters = try_join_all(Sdk::ALL.map(|sdk| sdk.connect(&url))).await?;
    let each = || std::iter::zip(Sdk::ALL, &adapters);
    all_passed(join_all(each().map(|(sdk, adapter)| send_much_and_watch(sdk, adapter))).await)?;
    let log = std::fs::read_to_string(proxy.log())?;
    ensure!(!log.contains(TOO_LARGE), "{log}");

    node.stop().await?;
    let writes = join_all(each().map(|(sdk, adapter)| write_and_see(sdk, adapter, "after")));
    let (written, node) = tokio::join!(writes, async {
        sleep(DOWNTIME).await;
        start(&dir, address, front).await
    });
    let node = node?;
    all_passed(written)?;
    proxy.kill9().await?;
    drop(node);
    dir.discard();
    Ok(())
}

async fn send_much_and_watch(sdk: Sdk, adapter: &Adapter) -> Result<()> {
    let large =
        json!({"op": "put", "args": [sdk.own("large"), "v".repeat(600_000)], "timeout": 60});
    for _ in 0..2 {
        adapter.expect(large.clone(), json!({"applied": true})).await?;
    }
    let watch = json!({"op": "watch", "name": "w", "args": [sdk.own("key")]});
    adapter.expect(watch, json!(null)).await?;
    write_and_see(sdk, adapter, "before").await
}

async fn write_and_see(sdk: Sdk, adapter: &Adapter, value: &str) -> Result<()> {
    let put = json!({"op": "put", "args": [sdk.own("key"), value], "timeout": 60});
    adapter.expect(put, json!({"applied": true})).await?;
    let next = json!({"op": "next", "name": "w", "timeout": 60});
    adapter.expect(next, json!({"value": value})).await.map(drop)
}
