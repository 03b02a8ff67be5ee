//! Backups of dropped and omitted keyspaces, and through a tunnel.

use anyhow::{Context, Result, ensure};
use latitude_tests::eventually;
use latitude_tests::single::Single;
use rustix::process::Signal;
use serde_json::{Value, json};

use super::super::{Cli, with_node};
use super::{files, moment, new_cluster, run_all};

#[tokio::test(flavor = "multi_thread")]
async fn a_drop_loses_no_followed_write_even_if_its_name_is_used_again() -> Result<()> {
    with_node("backup-followed", async |cli, _| {
        cli.ok("admin keyspace create orders").await?;
        let mut follow = cli.spawn("backup follow place --every 1h --output json")?;
        follow.line().await?;
        run_all(cli, "put k kept -k orders\nput k kept").await?;
        // This gives a time of the cluster's clock, and the first backup receives the writes meanwhile.
        let before = cli.json("backup create clock").await?;
        cli.ok("put k later").await?;
        follow.signal(Signal::STOP)?;
        run_all(
            cli,
            "admin keyspace drop orders --yes\nadmin keyspace create orders\nput new 1 -k orders",
        )
        .await?;
        follow.signal(Signal::CONT)?;
        let saved: Value = serde_json::from_str(&follow.line().await?)?;
        ensure!(saved["keyspaces"] == 2, "{saved}");
        for name in ["orders", "default"] {
            let restore =
                format!("restore place -k {name} --as old-{name} --at {}", moment(&before)?);
            let (_, notes) = cli.exits(i32::from(name == "orders"), &restore).await?;
            ensure!(notes.contains("was dropped") == (name == "orders"), "{name}: {notes}");
            ensure!(cli.ok(&format!("export -k old-{name}")).await? == "k\tkept\n");
        }
        cli.ok("restore place -k orders --as newest").await?;
        ensure!(cli.ok("export -k newest").await? == "new\t1\n");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_omitted_keyspace_is_named_keeps_its_last_copy_and_returns_without_deleted_keys()
-> Result<()> {
    with_node("backup-omitted", async |cli, _| {
        run_all(
            cli,
            "admin keyspace create far\nput a 1 -k far\nput b 2 -k far\nbackup create place",
        )
        .await?;
        ensure!(cli.json("backup create place --exclude far").await?["keyspaces"] == 1);
        let (target, _node) = new_cluster(cli, "target").await?;
        let (_, notes) = target.exits(0, "restore place").await?;
        let at = notes.lines().find_map(|line| line.split_once("--at ")).context(notes.clone())?.1;
        target.ok(&format!("restore place -k far --at {at}")).await?;

        run_all(cli, "delete a -k far\nbackup create place\nrestore place -k far --as copy")
            .await?;
        ensure!(cli.ok("export -k copy").await? == "b\t2\n");

        cli.exits(2, "backup create place --keyspace misspelt").await?;
        cli.ok("backup create place --full --keyspace default").await?;
        ensure!(cli.json("backup prune place --keep 1ms").await?["chains"] == 0);
        cli.ok("backup create place").await?;
        let data = files(&cli.dir.join("place/data"))?;
        ensure!(cli.json("backup prune place --keep 1ms --dry-run").await?["chains"] == 1);
        ensure!(files(&cli.dir.join("place/data"))? == data);
        ensure!(cli.json("backup prune place --keep 1ms").await?["chains"] == 1);
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_confirms_local_writes_without_the_advertised_address() -> Result<()> {
    let (dir, unused) = (tempfile::tempdir()?, latitude_testbed::Port::draw()?);
    let flags = ["--advertise", &unused.address().to_string()];
    let node = Single::start(&dir.path().join("store"), Single::free_address()?, &flags)?;
    let cli = Cli::new(&[node.address()], dir.path());
    eventually("the node serves", async || cli.ok("put k v --level causal").await).await?;
    let saved = cli.json("backup create place").await?;
    ensure!(saved["unconfirmed_nodes"] == json!([]) && saved["records"] == 1, "{saved}");
    Ok(())
}
