//! `latitude watch`.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use latitude_tests::Fixture;
use latitude_tests::fixture::TIMEOUT;
use rustix::process::Signal;
use serde_json::Value;

use super::{Cli, Running, with_node};

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_continues_at_another_node_and_from_its_position() -> Result<()> {
    let fixture = Fixture::three("watch", Duration::from_millis(2)).await?;
    let nodes: Vec<_> = fixture.cluster().nodes().iter().map(|node| node.address()).collect();
    let (at_first, at_others) =
        (Cli::new(&nodes[..1], fixture.dir()), Cli::new(&nodes[1..], fixture.dir()));
    let put = async |key_and_value: &str| {
        at_others.ok(&format!("put {key_and_value} --timeout 60s")).await
    };
    put("o/1 one").await?;
    let mut watch = at_first.spawn("watch o/ --initial --position-file position --timeout 60s")?;
    ensure!(watch.line().await? == "put\to/1\tone");
    fixture.cluster().node(0).kill9().await?;
    put("other key").await?;
    put("o/2 \x1b[2J").await?;
    let line = watch.line().await?;
    ensure!(line == "put\to/2\t\\x1b[2J", "{line}");
    watch.signal(Signal::INT)?;
    watch.exits(0).await?;
    let position = watch.note("position: ").await?.replace("position: ", "");

    at_others.ok("delete o/1").await?;
    for from in [format!("--from {position}"), "--initial --position-file position".to_string()] {
        let events = at_others.ok(&format!("watch o/ {from} --count 1")).await?;
        ensure!(events == "delete\to/1\n", "{from}: {events}");
    }
    put("o/3 three").await?;
    let event = at_others.json("watch o/ --position-file position --count 1").await?;
    ensure!(event["event"] == "put" && event["value"] == "three", "{event}");
    let position = event["position"].as_str().context("the last event has a position")?;
    ensure!(at_others.ok(&format!("watch o/ --from {position} --no-follow")).await?.is_empty());
    fixture.passed();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_closed_pipe_ends_a_watch_quietly_and_its_event_comes_again() -> Result<()> {
    with_node("watch-pipe", async |cli, _| {
        cli.ok("put k one").await?;
        let mut watch = cli.spawn("watch --key k --initial --position-file position")?;
        ensure!(watch.line().await? == "put\tk\tone");
        let Running { mut child, out, mut err } = watch;
        drop(out);
        cli.ok("put k two").await?;
        ensure!(tokio::time::timeout(TIMEOUT, child.wait()).await??.success());
        while let Some(line) = err.next_line().await? {
            ensure!(line.starts_with("waiting:"), "{line}");
        }
        let event: Value = cli.json("watch --key k --position-file position --count 1").await?;
        ensure!(event["value"] == "two", "{event}");

        std::fs::write(cli.dir.join("position"), "damaged")?;
        let (_, err) = cli.exits(2, "watch --key k --position-file position").await?;
        ensure!(err.contains("POSITION_INVALID"), "{err}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn every_change_is_printed_with_its_old_value_and_a_restore_keeps_only_the_setting()
-> Result<()> {
    with_node("every-change", async |cli, _| {
        cli.ok("admin keyspace create orders --keep-changes 1h").await?;
        cli.ok("admin keyspace create tags --type set --keep-changes 1h").await?;
        for line in ["put o new", "put o paid", "delete o", "put p new"] {
            cli.ok(&format!("{line} -k orders")).await?;
        }
        let past = cli.ok("watch --key o -k orders --since 10m --no-follow").await?;
        ensure!(
            past == "put\to\tnew\nold\to\tnew\nput\to\tpaid\nold\to\tpaid\ndelete\to\n",
            "{past}"
        );
        for line in ["set add t x y", "set remove t x"] {
            cli.ok(&format!("{line} -k tags")).await?;
        }
        let lines = cli.ok("watch t -k tags --since 10m --no-follow --output json").await?;
        let removal: Value = serde_json::from_str(lines.lines().last().context("no event")?)?;
        ensure!(removal["partial"] == true && removal["old"]["value"][0] == "x", "{removal}");
        let (_, error) = cli.exits(2, "watch o --every-change --no-follow").await?;
        ensure!(error.contains("keyspace set default --keep-changes"), "{error}");

        cli.exits(0, "backup create place").await?;
        cli.ok("admin keyspace drop orders --yes").await?;
        cli.exits(0, "restore place --keyspace orders").await?;
        let restored = cli.ok("watch p -k orders --since 10m --no-follow").await?;
        ensure!(
            restored.starts_with("reset\t") && restored.ends_with("put\tp\tnew\n"),
            "{restored}"
        );
        Ok(())
    })
    .await
}
