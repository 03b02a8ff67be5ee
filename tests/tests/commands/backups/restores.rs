//! Restores of large values, locks, consumers and homes, refused restores, and the runbook.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use latitude_client::{Edit, Level, Reason};
use latitude_tests::eventually;
use latitude_tests::fixture::Fixture;
use latitude_tests::single::Single;

use super::super::{Cli, with_node};
use super::{content, new_cluster, run_all};

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_and_a_lock_name_a_full_disk() -> Result<()> {
    with_node("restore-full", async |cli, _| {
        run_all(cli, "put k v\nbackup create place").await?;
        let flags = ["--free-space-floor", "900000GiB"];
        let node = Single::start(&cli.dir.join("full"), Single::free_address()?, &flags)?;
        let target = Cli::new(&[node.address()], &cli.dir);
        for line in ["restore place --timeout 2s", "lock job --wait 1s --timeout 60s -- true"] {
            eventually("the error names the disk", async || {
                let (_, error) = target.exits(3, line).await?;
                ensure!(error.contains("disk"), "{line}: {error}");
                Ok(())
            })
            .await?;
        }
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn collections_above_the_size_limit_are_restored_whole() -> Result<()> {
    with_node("backup-oversized", async |cli, node| {
        let client = node.client();
        let strict = |name: &str| client.keyspace(name).with_level(Level::Strict);
        for (kind, count, len) in
            [("set", 90_000usize, 0), ("map", 6, 1_000_000), ("siblings", 150, 30_000)]
        {
            cli.ok(&format!("admin keyspace create {kind} --type {kind}")).await?;
            let name =
                |index: usize| if kind == "siblings" { String::new() } else { index.to_string() };
            let parts: Vec<(Bytes, Bytes)> =
                (0..count).map(|index| (name(index).into(), vec![7u8; len].into())).collect();
            let error = strict(kind).edit("k", Edit::load(&parts, false)).await.err();
            ensure!(
                error.as_ref().is_some_and(|error| error.reason == Reason::BatchTooLarge),
                "{error:?}"
            );
            for half in parts.chunks(count / 2) {
                strict(kind).edit("k", Edit::load(half, true)).await?;
            }
            run_all(cli, &format!("backup create place\nrestore place -k {kind} --as {kind}2"))
                .await?;
        }
        ensure!(strict("set2").size("k").await?.value == 90_000);
        let fields = strict("map2").fields("k").await?.value;
        ensure!(fields.len() == 6 && fields == strict("map").fields("k").await?.value);
        ensure!(strict("map2").map_put("k", "more", "v").await.is_err(), "the limit is gone");

        let siblings = strict("siblings2").siblings("k").await?.value;
        ensure!(siblings.values.len() == 150);
        strict("siblings2").delete_siblings("k", siblings.context).await?;
        ensure!(strict("siblings2").siblings("k").await?.value.values.is_empty());
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_brings_back_no_lock_and_its_consumers_can_rescan() -> Result<()> {
    with_node("backup-locks", async |cli, node| {
        run_all(
            cli,
            "put o/1 v\nconsume mail o/ --from-start --until-idle -- cat\ndelete o/1\nput o/2 v",
        )
        .await?;
        let (client, hour) = (node.client(), Duration::from_secs(3600));
        let _job = client.keyspace("locks").lock("job", hour).await?;
        let _runner = client.keyspace("consumers").lock("mail/lock", hour).await?;
        cli.ok("backup create place").await?;

        let (target, _node) = new_cluster(cli, "target").await?;
        let (_, notes) = target.exits(0, "restore place").await?;
        target.exits(1, "get job -k locks").await?;
        target.exits(1, "get mail/lock -k consumers").await?;
        ensure!(notes.contains("--on-reset rescan: mail"), "{notes}");
        let events = target.ok("consume mail o/ --until-idle --on-reset rescan -- cat").await?;
        ensure!(events.contains("\"reset\"") && events.contains("o/2"), "{events}");
        Ok(())
    })
    .await
}

/// `released/backup-1-homes` has the keyspace `users` with a key, and a home in the region `us`. It must never change.
fn link_sample_with_homes(cli: &Cli) -> Result<()> {
    let sample = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/backup-1-homes");
    Ok(std::os::unix::fs::symlink(sample, cli.dir.join("sample"))?)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_restore_and_a_dry_run_change_nothing() -> Result<()> {
    with_node("backup-refused", async |cli, node| {
        link_sample_with_homes(cli)?;
        let before = content(cli, node).await?;
        for (code, flags) in [(2, ""), (2, " --dry-run"), (0, " --dry-run --place spread")] {
            let (out, error) = cli.exits(code, &format!("restore sample{flags}")).await?;
            ensure!(
                out.contains("would restore") || error.contains("--place spread"),
                "{out}{error}"
            );
            ensure!(
                content(cli, node).await? == before,
                "`restore{flags}` has changed the cluster"
            );
        }
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sample_with_homes_is_restored_whole() -> Result<()> {
    let fixture = Fixture::three("backup-homes", Duration::from_millis(2)).await?;
    let cli = Cli::new(&[fixture.cluster().node(0).address()], fixture.dir());
    link_sample_with_homes(&cli)?;
    cli.ok("restore sample").await?;
    let home = cli.json("admin keyspace home users").await?;
    ensure!(
        home["prefix"] == "acme/" && home["region"] == "us" && home["survive"] == "region",
        "{home}"
    );
    ensure!(cli.ok("export -k users").await? == "acme/1\tada\n");
    fixture.passed();
    Ok(())
}

/// The commands below a heading, without `start` and `init`, which the test does itself, and without addresses.
fn commands_below(page: &str, heading: &str) -> Result<String> {
    let section = page.split_once(heading).context("the heading is missing")?.1;
    let lines = section.lines().take_while(|line| !line.starts_with("##"));
    let commands = lines
        .filter_map(|line| line.trim_start_matches("$ ").strip_prefix("latitude "))
        .filter(|line| !line.starts_with("start") && !line.starts_with("init"))
        .filter_map(|line| line.split(" --to").next());
    Ok(commands.collect::<Vec<_>>().join("\n"))
}

#[tokio::test(flavor = "multi_thread")]
async fn the_runbook_restores_a_cluster_that_was_deployed_by_the_manual() -> Result<()> {
    let deployment = include_str!("../../../../docs/operating/deployment.md");
    let backup = include_str!("../../../../docs/operating/backup.md");
    let step_3 = commands_below(deployment, "### 3. Initialize the cluster")?;
    with_node("backup-runbook", async |cli, node| {
        cli.ok("certs init").await?;
        run_all(cli, &step_3).await?;
        run_all(cli, &commands_below(deployment, "### 4. Create users")?).await?;
        run_all(cli, &commands_below(backup, "## Create a backup")?).await?;

        let (target, restored) = new_cluster(cli, "target").await?;
        run_all(&target, &step_3).await?;
        run_all(&target, &commands_below(backup, "## Restore a cluster")?).await?;
        ensure!(content(&target, &restored).await? == content(cli, node).await?);
        ensure!(target.ok("admin user list").await?.contains("prometheus"));
        Ok(())
    })
    .await
}
