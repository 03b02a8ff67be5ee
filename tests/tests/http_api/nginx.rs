//! The nginx configuration of the guide, in a real nginx from conda-forge.

use anyhow::{Context, Result, ensure};
use latitude_testbed::{Binary, Process};
use latitude_tests::fixture::RunDir;
use latitude_tests::single::Single;
use latitude_tests::{eventually, tools};

use super::{Api, a_watch_resumes, single};

const GUIDE: &str = include_str!("../../../docs/guide/http.md");

#[tokio::test(flavor = "multi_thread")]
async fn the_configuration_of_the_guide_works() -> Result<()> {
    let Some(nginx) = tools::from_conda("nginx=1.31", "sbin/nginx")? else { return Ok(()) };
    let dir = RunDir::new("http-nginx")?;
    let (node, direct) = single(&dir, &["--http-api"]).await?;
    let address = Single::free_address()?;
    let block =
        GUIDE.split("```").find_map(|part| part.strip_prefix("nginx\n")).context("no block")?;
    let block = block
        .replace("127.0.0.1:7400;", &format!("{};", node.address()))
        .replace("127.0.0.1:8080;", &format!("{address};"));
    let paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .map(|name| format!("{name}_temp_path {name};"))
        .concat();
    // Only root reads `user`. Its default is a group that Debian lacks.
    let config = format!(
        "daemon off; user root; master_process off; pid nginx.pid; events {{}}
         http {{ access_log off; gzip on; gzip_types *; {paths} {block} }}"
    );
    std::fs::write(dir.path().join("nginx.conf"), config)?;
    let program =
        Binary::new(nginx).args(["-e", "stderr", "-c", "nginx.conf", "-p"]).args([dir.path()]);
    let mut proxy = Process::spawn(&program, &dir.path().join("nginx.log"))?;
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
