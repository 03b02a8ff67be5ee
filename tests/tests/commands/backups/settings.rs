//! Restores of settings that could stop them.

use anyhow::{Result, ensure};
use latitude_tests::eventually;
use latitude_tests::single::Single;

use super::super::with_node;
use super::run_all;

#[tokio::test(flavor = "multi_thread")]
async fn a_keyspace_above_its_size_limit_is_restored_whole_and_keeps_the_limit() -> Result<()> {
    with_node("restore-max-size", async |cli, node| {
        // A count needs two steps for these rows.
        for key in ["a", "b", "c"] {
            node.client().keyspace("default").put(key, vec![b'v'; 600_000 - 1]).await?;
        }
        cli.exits(2, "admin keyspace set default --max-size 0").await?;
        run_all(cli, "admin keyspace set default --max-size 1MiB\nbackup create place").await?;
        cli.ok("restore place -k default --as copy").await?;
        eventually("the copy is full", async || {
            let list = cli.ok("admin keyspace list").await?;
            ensure!(list.contains("copy: size 1 MiB, max size 1MiB, full"), "{list}");
            Ok(())
        })
        .await?;
        let (_, error) = cli.exits(2, "put k v -k copy").await?;
        ensure!(error.contains("\"copy\" is full") && !error.contains("--value-limit"), "{error}");
        cli.ok("admin keyspace set copy --max-size 2MiB").await?;
        let warnings = node.client().admin().status().await?.warnings.concat();
        ensure!(
            warnings.contains("\"copy\" is nearly full, with 1800000 of 2097152"),
            "{warnings}"
        );
        run_all(cli, "put k v -k copy\nadmin keyspace set default --max-size none\nput k v").await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retired_region_stops_a_restore_only_if_a_placement_needs_it() -> Result<()> {
    with_node("restore-retired", async |cli, node| {
        node.process().kill9().await?;
        *node = Single::found(&cli.dir.join("store"), node.address(), &[]).await?;
        let flags = ["--region", "ap", "--join", &node.address().to_string()];
        let _retiring = Single::start(&cli.dir.join("ap"), Single::free_address()?, &flags)?;
        eventually("the region has a node", async || {
            cli.ok("admin keyspace create placed --place ap=1 --prefer ap --if-not-exists").await
        })
        .await?;
        run_all(cli, "admin keyspace set default --prefer ap\nput k v\nbackup create place")
            .await?;
        run_all(cli, "admin keyspace drop placed --yes\nadmin node decommission n2").await?;
        eventually("the status names the preference", async || {
            let warnings = node.client().admin().status().await?.warnings.concat();
            ensure!(warnings.contains("\"default\" names the region ap in --prefer"), "{warnings}");
            Ok(())
        })
        .await?;

        let (_, notes) = cli.exits(0, "restore place -k default --as copy").await?;
        ensure!(notes.contains("\"copy\" is restored without --prefer ap"), "{notes}");
        ensure!(cli.ok("export -k copy").await? == "k\tv\n");
        let (_, error) = cli.exits(2, "restore place -k placed").await?;
        ensure!(error.contains("\"placed\"") && error.contains("--place"), "{error}");
        Ok(())
    })
    .await
}
