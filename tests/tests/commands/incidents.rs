//! `latitude admin settings`, `events` and `debug-bundle`.

use anyhow::{Result, ensure};
use latitude_rpc::pb::v1::latitude_client::LatitudeClient;
use latitude_tests::eventually;
use latitude_tests::fixture::{RunDir, turn};
use latitude_tests::raw::{self, Raw};
use latitude_tests::single::Single;
use tokio::process::Command;

use super::{Cli, with_node};

const TRACEPARENT: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

#[tokio::test(flavor = "multi_thread")]
async fn settings_change_without_a_restart_and_bad_ones_change_nothing() -> Result<()> {
    with_node("runtime-settings", async |cli, node| {
        let before = cli.json("admin settings").await?;
        for (flag, named) in [
            ("--log-level loud", "not a log level"),
            ("--replace-after 30ms", "1s to 24h"),
            ("--snapshot-bytes-per-second 1", "64KiB"),
            ("--node n9", "n9 is not a node"),
        ] {
            let (_, error) =
                cli.exits(2, &format!("admin settings --slow-request 9s {flag}")).await?;
            ensure!(error.contains(named), "{error}");
        }
        ensure!(cli.json("admin settings").await? == before);

        cli.ok("admin settings --log-level off").await?;
        cli.ok("admin settings --replace-after 7s").await?;
        let line =
            "admin settings --log-level info --slow-request 1ms --snapshot-bytes-per-second 1MiB";
        let after = cli.json(line).await?;
        ensure!(
            after["snapshot_bytes_per_second"] == 1 << 20 && after["replace_after_ms"] == 7000,
            "{after}"
        );
        let mut client = LatitudeClient::new(Raw::to(node.address())?.channel());
        let value = "private ".repeat(100_000);
        let log = eventually("a write is in the slow log", async || {
            let mut request =
                tonic::Request::new(raw::command("default", raw::put("private", value.clone())));
            request.metadata_mut().insert("traceparent", TRACEPARENT.parse()?);
            client.execute(request).await?;
            let log = node.output()?;
            ensure!(log.contains("slow request") && log.contains(TRACEPARENT), "{log}");
            Ok(log)
        })
        .await?;
        ensure!(!log.contains("private") && !log.contains("--replace-after 7000ms"), "{log}");
        let events = cli.ok("admin events --since 1h").await?;
        ensure!(
            events.contains("--replace-after 7000ms") && !events.contains(TRACEPARENT),
            "{events}"
        );
        ensure!(cli.ok("admin events --kind slow").await?.contains(TRACEPARENT));
        let first = cli.ok("admin debug-bundle").await?;
        ensure!(cli.ok("admin debug-bundle").await? != first, "a bundle is overwritten: {first}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_debug_bundle_has_no_values_or_hot_keys_and_needs_no_quorum() -> Result<()> {
    let _turn = turn().await;
    let dir = RunDir::new("debug-bundle")?;
    let addresses = [Single::free_address()?, Single::free_address()?, Single::free_address()?];
    let join = addresses.map(|address| address.to_string()).join(",");
    let flags = [
        "--join",
        &join,
        "--round-trip-max",
        "50ms",
        "--hot-rate",
        "10",
        "--load-window",
        "4s",
        "--auto-split=false",
    ];
    let start = |address: &std::net::SocketAddr| {
        Single::start(&dir.path().join(address.port().to_string()), *address, &flags)
    };
    let mut nodes = addresses.iter().map(start).collect::<Result<Vec<_>>>()?;
    let cli = Cli::new(&addresses[..1], dir.path());
    eventually("the cluster is initialized", async || cli.ok("init").await).await?;
    nodes[0].serves().await?;
    let keys = nodes[0].client().keyspace("default");
    keys.put("s3cret-key", "s3cret-value").await?;
    let unpack = async |name: &str| {
        let mut tar = Command::new("tar");
        let output = tar
            .args(["-xzOf", "latitude-debug.tar.gz", name])
            .current_dir(dir.path())
            .output()
            .await?;
        ensure!(output.status.success(), "{output:?}");
        anyhow::Ok(String::from_utf8(output.stdout)?)
    };

    let all = eventually("a complete bundle has a hot key", async || {
        for _ in 0..40 {
            keys.get("s3cret-key").await?;
        }
        cli.ok("admin debug-bundle latitude-debug.tar.gz").await?;
        let (all, missing) =
            (unpack("latitude-debug").await?, unpack("latitude-debug/missing.txt").await?);
        ensure!(
            missing.is_empty() && all.contains("hot_key_rate{keyspace=\"default\""),
            "{missing}"
        );
        Ok(all)
    })
    .await?;
    // The second form is base64.
    ensure!(
        !all.contains("s3cret") && !all.contains("czNjcmV0"),
        "the bundle has a key or a value"
    );
    ensure!(all.matches("\nlatitude_sync_seconds_count").count() == 3);

    nodes.truncate(1);
    eventually("a bundle has the surviving node", async || {
        let (_, notes) =
            cli.exits(0, "admin debug-bundle latitude-debug.tar.gz --timeout 3s").await?;
        let all = unpack("latitude-debug").await?;
        ensure!(notes.contains("no reply from") && all.contains("the node has started"), "{notes}");
        ensure!(all.matches("\nlatitude_sync_seconds_count").count() == 1, "{notes}");
        unpack("latitude-debug/ranges.jsonl").await
    })
    .await?;
    let (table, notes) = cli.exits(1, "admin settings --log-level warn").await?;
    ensure!(
        table.contains("warn") && notes.matches("no reply from").count() == 2,
        "{table}{notes}"
    );
    drop(nodes);
    dir.discard();
    Ok(())
}
