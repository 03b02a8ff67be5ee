//! The nginx configuration of the guide, in a real nginx from conda-forge.

use anyhow::{Result, ensure};
use latitude_tests::eventually;
use latitude_tests::fixture::RunDir;
use latitude_tests::nginx::Nginx;
use latitude_tests::single::Single;

use super::{Api, a_watch_resumes, single};

const GUIDE: &str = include_str!("../../../docs/guide/http.md");

#[tokio::test(flavor = "multi_thread")]
async fn the_configuration_of_the_guide_works() -> Result<()> {
    let Some(nginx) = Nginx::install()? else { return Ok(()) };
    let dir = RunDir::new("http-nginx")?;
    let (node, direct) = single(&dir, &["--http-api"]).await?;
    let address = Single::free_address()?;
    let block = Nginx::block_of(GUIDE)?
        .replace("127.0.0.1:7400;", &format!("{};", node.address()))
        .replace("127.0.0.1:8080;", &format!("{address};"));
    let mut proxy = nginx.start(dir.path(), &format!("gzip on; gzip_types *; {block}"))?;
    let api = Api::at(address)?;
    eventually("nginx serves", async || api.new_key().await).await?;

    // The body is above the default limit of nginx, and the key would not survive a normalized path.
    let (path, value) = ("/kv/default/a//b%2F..%2Fc", "v".repeat(1 << 20));
    api.json(&format!(r#"POST {path} {{"put":"{value}"}}"#)).await?;
    ensure!(direct.expect(200, &format!("GET {path}"), &[]).await?.body == value);
    let compressed =
        api.expect(200, &format!("GET {path}"), &[("accept-encoding", "gzip")]).await?;
    ensure!(compressed.header("etag").starts_with("W/"));
    api.expect(200, &format!("DELETE {path}"), &[("if-match", compressed.header("etag"))]).await?;
    api.expect(404, &format!("GET {path}"), &[("long", &"x".repeat(20_000))]).await?;
    api.expect(421, &format!("GET {path}"), &[("host", "other.test")]).await?;
    a_watch_resumes(&api, &api).await?;
    proxy.kill9().await?;
    node.stop().await?;
    dir.discard();
    Ok(())
}
