//! A node that is overloaded or out of space refuses HTTP writes, and applies none that it refused.

use anyhow::{Result, ensure};
use futures::future::try_join_all;
use latitude_tests::eventually;
use latitude_tests::fixture::{RunDir, TIMEOUT};
use latitude_tests::single::Single;
use reqwest::Client;

use super::{Api, Reply};

fn ensure_refused(reply: &Reply, reason: &str) -> Result<()> {
    let body = reply.json();
    ensure!(body["reason"] == reason && body["outcome"] == "NOT_APPLIED", "{reply:?}");
    ensure!(reply.status == 429 && reply.header("retry-after").parse::<u32>().is_ok(), "{reply:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn overload_and_a_full_disk_refuse_writes_with_retry_after() -> Result<()> {
    let dir = RunDir::new("http-refusals")?;
    let (store, address) = (dir.path().join("store"), Single::free_address()?);
    let client = Client::builder().no_proxy().tls_certs_only(None).pool_max_idle_per_host(0);
    let api =
        Api { client: client.timeout(TIMEOUT).build()?, root: format!("http://{address}/v1") };

    let node = Single::start(&store, address, &["--max-requests-in-flight", "1"])?;
    node.serves().await?;
    eventually("a put succeeds", async || api.json("PUT /kv/default/kept v").await).await?;
    let puts: Vec<_> = (0..100).map(|key| format!("PUT /kv/default/{key} v")).collect();
    let replies = try_join_all(puts.iter().map(|put| api.send(put, &[]))).await?;
    ensure!(replies.iter().any(|reply| reply.status != 200), "no put was refused");
    node.stop().await?;

    let node = Single::start(&store, address, &["--free-space-floor", "100TiB"])?;
    node.serves().await?;
    eventually("a put is refused", async || {
        ensure_refused(&api.send("PUT /kv/default/kept v", &[]).await?, "DISK_FULL")
    })
    .await?;
    for (key, reply) in replies.iter().enumerate() {
        if reply.status != 200 {
            ensure_refused(reply, "TOO_MANY_REQUESTS")?;
        }
        let status = if reply.status == 200 { 200 } else { 404 };
        api.expect(status, &format!("GET /kv/default/{key}"), &[]).await?;
    }
    api.expect(200, "DELETE /kv/default/kept", &[]).await?;
    node.stop().await?;
    dir.discard();
    Ok(())
}
