//! Backups in a real S3 server on loopback: SeaweedFS, from conda-forge.

use std::path::Path;

use anyhow::{Result, ensure};
use latitude_testbed::{Bandwidth, Binary, Link, LinkOptions, Process};
use latitude_tests::eventually;
use latitude_tests::single::Single;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::super::{Cli, with_node};
use super::{CHANGES, CONTENT, content, new_cluster, run_all};

const PACKAGE: &str = "seaweedfs=4.18";
/// The login of the test's own server.
const KEYS: [(&str, &str); 2] =
    [("AWS_ACCESS_KEY_ID", "test"), ("AWS_SECRET_ACCESS_KEY", "test-only")];

/// Starts the server with the bucket `backups`, and all its ports on loopback. Returns its endpoint.
async fn start(weed: &Path, dir: &Path) -> Result<(Process, String)> {
    let data = dir.join("seaweedfs");
    std::fs::create_dir(&data)?;
    let mut server =
        Binary::new(weed).args(["server", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-s3"]);
    server = server.args([
        "-s3.port.iceberg=0",
        "-master.telemetry=false",
        "-master.volumeSizeLimitMB=64",
    ]);
    server = server.args([format!("-dir={}", data.display())]);
    let mut addresses = Vec::new();
    for part in ["master", "volume", "filer", "s3"] {
        let (http, grpc) = (Single::free_address()?, Single::free_address()?.port());
        server = server
            .args([format!("-{part}.port={}", http.port()), format!("-{part}.port.grpc={grpc}")]);
        addresses.push(http);
    }
    for (name, value) in KEYS.into_iter().chain([("AWS_EC2_METADATA_DISABLED", "true")]) {
        server = server.env(name, value);
    }
    let process = Process::spawn(&server, &dir.join("seaweedfs.log"))?;
    // A bucket is a folder of the filer.
    eventually("the filer has created the bucket", async || {
        let (mut stream, mut reply) = (TcpStream::connect(addresses[2]).await?, String::new());
        stream.write_all(b"POST /buckets/backups/ HTTP/1.0\r\nContent-Length: 0\r\n\r\n").await?;
        stream.read_to_string(&mut reply).await?;
        ensure!(reply.starts_with("HTTP/1.0 201"), "{reply}");
        Ok(())
    })
    .await?;
    Ok((process, format!("http://{}", addresses[3])))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_comes_back_through_a_bucket() -> Result<()> {
    let Some(weed) = latitude_tests::tools::from_conda(PACKAGE, "bin/weed")? else { return Ok(()) };
    with_node("backup-bucket", async |cli, node| {
        let (_server, endpoint) = start(&weed, &cli.dir).await?;
        let with_bucket = |cli: &Cli, secret: &str| {
            // If a defect made the program request credentials, it would ask the test's server.
            let endpoints = [("AWS_ENDPOINT", &*endpoint), ("AWS_METADATA_ENDPOINT", &*endpoint)];
            let keys = [KEYS[0], (KEYS[1].0, secret)].into_iter().filter(|_| !secret.is_empty());
            cli.with_env(keys.chain(endpoints).chain([("AWS_ALLOW_HTTP", "true")]))
        };
        let (_, error) = with_bucket(cli, "").exits(2, "backup create s3://backups/prod").await?;
        ensure!(error.contains("--instance-credentials"), "{error}");

        let source = with_bucket(cli, KEYS[1].1);
        run_all(&source, CONTENT).await?;
        eventually("the server has started", async || {
            source.ok("backup create s3://backups/prod").await
        })
        .await?;
        source.ok("backup create s3://backups/prod --full").await?;
        run_all(&source, CHANGES).await?;
        source.ok("backup create s3://backups/prod").await?;
        ensure!(source.json("backup prune s3://backups/prod --keep 1ms").await?["chains"] == 1);
        source.ok("backup verify s3://backups/prod").await?;
        ensure!(source.exits(2, "backup list s3://backups/pro").await?.1.contains("no backup"));
        with_bucket(cli, "wrong").exits(3, "backup list s3://backups/prod").await?;

        let (target, restored) = new_cluster(cli, "target").await?;
        with_bucket(&target, KEYS[1].1).ok("restore s3://backups/prod").await?;
        ensure!(content(&target, &restored).await? == content(cli, node).await?);
        Box::pin(a_slow_bucket_is_not_a_dead_one(cli, node, &endpoint)).await
    })
    .await
}

/// An upload of 8 s outlasts its `--timeout`, and fails when the server goes silent.
async fn a_slow_bucket_is_not_a_dead_one(cli: &Cli, node: &Single, endpoint: &str) -> Result<()> {
    let link = Link::open(LinkOptions::to(endpoint.trim_start_matches("http://").parse()?)).await?;
    link.set_bandwidth(Bandwidth::megabits(1));
    let endpoint = format!("http://{}", link.address());
    let settings = [
        ("AWS_ENDPOINT", &*endpoint),
        ("AWS_METADATA_ENDPOINT", &*endpoint),
        ("AWS_ALLOW_HTTP", "true"),
        // The library's limit for a whole request must have no effect.
        ("AWS_TIMEOUT", "1s"),
    ];
    let cli = cli.with_env(KEYS.into_iter().chain(settings));
    let mut noise = vec![0; 1_000_000];
    SmallRng::seed_from_u64(1).fill_bytes(&mut noise);
    node.client().keyspace("default").put("noise", noise).await?;
    cli.ok("backup create s3://backups/slow --timeout 5s").await?;
    let sent = link.counts().forth.delivered;
    ensure!(sent < 1_200_000, "the file was sent again: {sent} bytes");
    link.back().set_bandwidth(Bandwidth::megabits(4));
    cli.ok("backup verify s3://backups/slow").await?;

    let mut backup = cli.spawn("backup create s3://backups/dead --timeout 3s")?;
    eventually("the upload has begun", async || {
        ensure!(link.counts().forth.delivered > sent + 100_000);
        Ok(())
    })
    .await?;
    link.cut();
    backup.note("cannot write data/").await?;
    backup.exits(3).await
}
