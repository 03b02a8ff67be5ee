//! The Rust SDK behind a link on which one value takes longer than any of its timeouts for silence.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::BoxFuture;
use latitude_client::{Client, Keyspace};
use latitude_rpc::net::{Connection, Incoming, Net, Tcp};
use latitude_testbed::{Bandwidth, Link, LinkOptions};
use latitude_tests::single::Single;

const VALUE_BYTES: usize = 600_000;
const TIMEOUT: Duration = Duration::from_secs(60);

/// A network on which every address leads to this one.
struct Through(String);

impl Net for Through {
    fn dial(&self, _: &str) -> BoxFuture<'static, io::Result<Connection>> {
        Tcp.dial(&self.0)
    }

    fn listen(&self, address: &str) -> BoxFuture<'static, io::Result<(String, Incoming)>> {
        Tcp.listen(address)
    }
}

/// Runs a transfer of one value over a slow link of its own.
async fn crosses_once(
    node: &Single,
    transfer: impl AsyncFnOnce(Keyspace) -> Result<()>,
) -> Result<()> {
    let link = Link::open(LinkOptions::to(node.address())).await?;
    link.set_bandwidth(Bandwidth::megabits(1));
    let net = Arc::new(Through(link.address().to_string()));
    let client =
        Client::builder().seeds([node.address().to_string()]).net(net).timeout(TIMEOUT).build();
    tokio::time::timeout(TIMEOUT, transfer(client.keyspace("default"))).await??;
    let crossed = link.counts().forth.delivered + link.counts().back.delivered;
    ensure!(crossed < VALUE_BYTES as u64 * 3 / 2, "{crossed} bytes crossed the link");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_value_crosses_a_slow_link_once() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let node = Single::start(&dir.path().join("store"), Single::free_address()?, &[])?;
    node.serves().await?;
    let value = vec![7_u8; VALUE_BYTES];
    node.client().keyspace("default").put("down", value.clone()).await?;
    let put = crosses_once(&node, async |keys: Keyspace| {
        keys.put("up", value.clone()).await?;
        Ok(())
    });
    let get = crosses_once(&node, async |keys: Keyspace| {
        ensure!(keys.get("down").await?.value.context("no value")?.bytes == value);
        Ok(())
    });
    let watch = crosses_once(&node, async |keys: Keyspace| {
        let mut watch = keys.watch_key("down").initial().await?;
        while !watch.next().await?.caught_up {}
        ensure!(watch.last_part_at().is_some());
        Ok(())
    });
    let (put, get, watch) = tokio::join!(put, get, watch);
    put.context("put").and(get.context("get")).and(watch.context("watch"))
}
