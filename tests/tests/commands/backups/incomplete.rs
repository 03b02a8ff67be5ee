//! Backups that lack data, and counters that a restore cannot write exactly.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use latitude_testbed::{AP, EU, US};
use latitude_tests::eventually;
use latitude_tests::fixture::Fixture;
use serde_json::Value;

use super::super::{Cli, with_node};
use super::{new_cluster, run_all};

#[tokio::test(flavor = "multi_thread")]
async fn a_mistyped_keyspace_fails_a_backup_that_stays_usable() -> Result<()> {
    with_node("backup-mistyped", async |cli, _| {
        run_all(cli, "put k v\nadmin keyspace create orders").await?;
        for (code, line) in [
            (1, "backup create place -k default,ordres"),
            (1, "backup verify place"),
            (0, "backup list place"),
            (1, "restore place -k default --as copy --dry-run"),
            (1, "restore place -k default --as copy"),
        ] {
            let (_, notes) = cli.exits(code, line).await?;
            ensure!(notes.contains("incomplete: --keyspace named \"ordres\""), "{line}: {notes}");
        }
        let (intact, notes) = cli.exits(1, "backup verify place").await?;
        ensure!(intact.contains("intact") && notes.contains("usable, but"), "{intact}{notes}");
        // Damage outweighs a gap.
        let path = super::files(&cli.dir.join("place/data"))?.remove(0);
        let whole = std::fs::read(&path)?;
        std::fs::write(&path, &whole[1..])?;
        let (_, notes) = cli.exits(2, "backup verify place").await?;
        ensure!(notes.contains("is damaged") && !notes.contains("usable"), "{notes}");
        cli.exits(2, "backup verify place --output json").await?;
        std::fs::write(&path, whole)?;
        ensure!(cli.ok("export -k copy").await? == "k\tv\n");
        let recorded =
            async || anyhow::Ok(cli.json("admin status --wait 50s").await?["backups"][0].clone());
        let backup = recorded().await?;
        ensure!(backup["place"].is_string() && backup["moment"].is_null(), "{backup}");

        // A mistyped exclusion omits nothing.
        let complete = cli.json("backup create place --exclude ordres").await?;
        ensure!(complete["full"] == false, "{complete}");
        cli.ok("backup verify place").await?;

        let mut follow =
            cli.spawn("backup follow place -k default,ordres --every 100ms --output json")?;
        for _ in 0..2 {
            let saved: Value = serde_json::from_str(&follow.line().await?)?;
            ensure!(saved["incomplete"][0].is_string(), "{saved}");
        }
        // The age of the backup still counts from its last complete save.
        let backup = recorded().await?;
        ensure!(backup["moment"] == complete["moment"], "{backup}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn prune_keeps_the_last_chain_with_a_complete_save() -> Result<()> {
    with_node("backup-last-complete", async |cli, _| {
        run_all(cli, "put k v\nbackup create place\nbackup create place --full").await?;
        cli.exits(1, "backup create place --full -k default,ordres").await?;
        let (pruned, notes) = cli.exits(0, "backup prune place --keep 1ms").await?;
        ensure!(pruned.starts_with("1 chain ") && notes.contains("incomplete"), "{pruned}{notes}");
        cli.ok("backup create place").await?;
        ensure!(cli.json("backup prune place --keep 1ms").await?["chains"] == 1);
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn users_from_before_the_moment_are_restored_only_on_request() -> Result<()> {
    with_node("backup-old-users", async |cli, _| {
        run_all(cli, "admin user create ada\nbackup create place --users").await?;
        run_all(cli, "admin user drop ada\nbackup create place").await?;
        let (_, error) = cli.exits(2, "restore place").await?;
        ensure!(error.contains("--no-users"), "{error}");
        cli.ok("restore place --no-users").await?;
        ensure!(!cli.ok("admin user list").await?.contains("ada"));
        ensure!(cli.json("restore place --only-users").await?["users"] == 1);
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_closed_pipe_hides_no_exit_code() -> Result<()> {
    with_node("backup-pipe", async |cli, _| {
        std::fs::write(cli.dir.join("rows.tsv"), "no tab\n")?;
        for (code, line) in [
            (0, "backup create place"),
            (1, "backup create place -k default,ordres"),
            (1, "backup verify place --output json"),
            (2, "import rows.tsv"),
        ] {
            let (reader, writer) = std::io::pipe()?;
            drop(reader);
            let mut command = cli.command(line)?;
            let status = command.stdout(writer.try_clone()?).stderr(writer).status().await?;
            ensure!(status.code() == Some(code), "{line}: {status}");
        }
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_counter_at_the_limit_is_restored_without_an_error() -> Result<()> {
    with_node("restore-limit", async |cli, _| {
        cli.ok("admin keyspace create sums --type counter").await?;
        cli.ok(&format!("add high {} -k sums", i64::MAX)).await?;
        cli.ok(&format!("add low {} -k sums", i64::MIN)).await?;
        cli.ok("backup create place").await?;
        let (_, notes) = cli.exits(0, "restore place -k sums --as copy").await?;
        ensure!(notes.is_empty(), "{notes}");
        ensure!(cli.ok("export -k copy").await? == cli.ok("export -k sums").await?);
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_counter_beyond_64_bits_stops_no_backup_or_watch_and_fails_its_restore() -> Result<()> {
    let fixture = Fixture::three("backup-beyond", Duration::from_millis(2)).await?;
    let [eu, us] = [(0, EU), (1, US)].map(|(node, region)| {
        let cli = Cli::new(&[fixture.cluster().node(node).address()], fixture.dir());
        cli.with_env([("LATITUDE_REGION", region)])
    });
    run_all(&eu, "admin keyspace create sums --type counter\nadmin status --wait 1m").await?;
    for (node, cli) in [&eu, &us].into_iter().enumerate() {
        let node = fixture.number(node).await?;
        eventually("the node accepts causal writes", async || {
            let added = cli.json("add plain 0 -k sums --level causal --receipt full").await?;
            ensure!(added["receipt"]["node"] == node, "{added}");
            Ok(())
        })
        .await?;
    }
    // Neither origin sees the adds of the other.
    let wan = fixture.cluster().wan().context("the cluster has links")?;
    wan.partition(&[EU], &[US, AP]);
    for cli in [&eu, &us] {
        for (key, amount) in [("high", i64::MAX), ("low", i64::MIN), ("back", i64::MAX)] {
            cli.ok(&format!("add {key} {amount} -k sums --level eventual")).await?;
        }
    }
    wan.heal_all();
    eventually("all writes are saved", async || eu.ok("backup create place").await).await?;
    let (high, low) = (2 * i128::from(i64::MAX), 2 * i128::from(i64::MIN));

    let mut watch = eu.spawn("watch high -k sums --initial")?;
    while watch.line().await? != format!("put\thigh\t{high}") {}
    let mut watch = eu.spawn("watch low -k sums --initial --output json")?;
    while !watch.line().await?.contains(&format!(r#""value":"{low}""#)) {}
    let (_, error) = eu.exits(2, "export -k sums").await?;
    ensure!(error.contains("OVERFLOW") && error.contains("back"), "{error}");

    eu.feed(0, "import - --format tsv -k sums", format!("back\t{}\n", i64::MAX).as_bytes()).await?;
    eu.ok("backup create place").await?;
    let (target, _node) = new_cluster(&eu, "target").await?;
    for flags in [" --dry-run", ""] {
        let (_, notes) = target.exits(1, &format!("restore place --place spread{flags}")).await?;
        let is_named = |key, sum| notes.contains(&format!("{key} in sums had the sum {sum}"));
        ensure!(
            is_named("high", high) && is_named("low", low) && !notes.contains("back in"),
            "{notes}"
        );
    }
    let (max, min) = (i64::MAX, i64::MIN);
    let rows = target.ok("export -k sums").await?;
    ensure!(rows == format!("back\t{max}\nhigh\t{max}\nlow\t{min}\nplain\t0\n"), "{rows}");
    fixture.passed();
    Ok(())
}

/// `released/backup-1-gaps` has the keyspace `sums`. 0.6.0 wrote its first step, in which `old` is 5 above the largest
/// 64-bit integer. The second step lacks a mistyped keyspace. In it, `high` is 7 above that limit, and `full` is at it.
/// The sample must never change.
#[tokio::test(flavor = "multi_thread")]
async fn the_sample_with_gaps_names_them() -> Result<()> {
    with_node("backup-gaps", async |cli, _| {
        let sample = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/backup-1-gaps");
        std::os::unix::fs::symlink(sample, cli.dir.join("sample"))?;
        let (_, notes) = cli.exits(1, "restore sample -k sums").await?;
        for wanted in [
            "incomplete: --keyspace named \"ordres\"",
            "high in sums had the sum 9223372036854775814",
            "old in sums is at the 64-bit limit",
        ] {
            ensure!(notes.contains(wanted) && !notes.contains("full in"), "{notes}");
        }
        let rows = ["full", "high", "old"].map(|key| format!("{key}\t{}\n", i64::MAX));
        ensure!(cli.ok("export -k sums").await? == rows.concat());
        Ok(())
    })
    .await
}
