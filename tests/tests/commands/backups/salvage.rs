//! `latitude salvage`.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use latitude_testbed::EU;
use latitude_tests::fixture::TIMEOUT;
use latitude_tests::single::Single;
use latitude_tests::{Fixture, eventually};

use super::super::{Cli, with_node};
use super::{CHANGES, CONTENT, content, files, new_cluster, run_all};

/// Flips a bit in each file of a folder that contains a text.
fn flip(folder: &Path, text: &[u8]) -> Result<()> {
    let mut flipped = 0;
    for path in files(folder)? {
        let mut bytes = std::fs::read(&path)?;
        if let Some(at) = bytes.windows(text.len()).position(|window| window == text) {
            bytes[at] ^= 1;
            std::fs::write(path, bytes)?;
            flipped += 1;
        }
    }
    ensure!(flipped > 0, "no file in {} has the text", folder.display());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_store_gives_every_type_and_setting() -> Result<()> {
    with_node("salvage-types", async |cli, node| {
        run_all(cli, CONTENT).await?;
        run_all(cli, CHANGES).await?;
        let (_, error) = cli.exits(2, "salvage store --out place").await?;
        ensure!(error.contains("stop its node first"), "{error}");
        let expected = content(cli, node).await?;
        node.process().kill9().await?;

        let saved = cli.ok("salvage store --out place --users").await?;
        ensure!(saved.contains("saved 3 rows of likes"), "{saved}");
        cli.exits(2, "salvage store --out place").await?;
        cli.exits(2, "salvage store --out store/place").await?;
        cli.exits(2, "salvage place --out other").await?;
        let (new, new_node) = new_cluster(cli, "new").await?;
        new.ok("restore place").await?;
        let restored = content(&new, &new_node).await?;
        ensure!(restored == expected, "{restored}\nis not\n{expected}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_node_with_a_flipped_bit_gives_its_other_rows_and_can_be_recovered() -> Result<()>
{
    with_node("salvage-flipped", async |cli, node| {
        let rows: String = (1_000..2_000).map(|number| format!("k{number}\tv\n")).collect();
        std::fs::write(cli.dir.join("rows.tsv"), &rows)?;
        run_all(cli, "import rows.tsv\nput last NEEDLE").await?;
        node.process().kill9().await?;
        flip(&cli.dir.join("store/journal"), b"NEEDLE")?;

        let (_, notes) = cli.exits(1, "salvage store --out place").await?;
        ensure!(notes.contains("incomplete: the journal"), "{notes}");
        let (new, _new_node) = new_cluster(cli, "new").await?;
        let (_, notes) = new.exits(1, "restore place").await?;
        ensure!(notes.contains("incomplete: the journal"), "{notes}");
        ensure!(new.ok("export --prefix k").await? == rows);

        let _node = Single::start(&cli.dir.join("store"), node.address(), &["--recover"])?;
        let plan = eventually("the node plans", async || cli.json("recover plan --out plan").await)
            .await?;
        ensure!(plan["losses"][0]["keyspace"] == "default", "{plan}");
        cli.ok("recover apply plan --accept-loss").await?;
        cli.ok("admin status --wait 50s").await?;
        ensure!(cli.ok("export --prefix k").await? == rows);
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_block_is_named_by_its_keys() -> Result<()> {
    with_node("salvage-block", async |cli, _| {
        // The values do not compress, and are too large for one block.
        let value = |number: u64| {
            (1..160)
                .map(|part| format!("{:016x}", (number * part).wrapping_mul(0x9e37_79b9_7f4a_7c15)))
                .collect::<String>()
        };
        let rows: String =
            (1_000..1_200).map(|number| format!("k{number}\t{}\n", value(number))).collect();
        std::fs::write(cli.dir.join("rows.tsv"), &rows)?;
        let (old, node) = new_cluster(cli, "old").await?;
        old.ok("import rows.tsv").await?;
        node.stop().await?;
        let tables = files(&cli.dir.join("old/db"))?
            .into_iter()
            .filter(|path| path.extension().is_some_and(|of| of == "sst"));
        let mut damaged = None;
        for table in tables {
            let mut bytes = std::fs::read(&table)?;
            if bytes.len() > 50_000 && bytes.windows(4).any(|window| window == b"base") {
                let middle = bytes.len() / 2;
                bytes[middle] ^= 1;
                damaged = Some(std::fs::write(table, bytes)?);
            }
        }
        damaged.context("a table has the rows")?;

        let (_, notes) = cli.exits(1, "salvage old --out place").await?;
        let mut quoted = notes.split('"').skip(1).step_by(2);
        let (after, before) = quoted.next().zip(quoted.next()).with_context(|| notes.clone())?;
        cli.exits(1, "restore place").await?;
        let outside =
            rows.split_inclusive('\n').filter(|row| &row[..5] <= after || &row[..5] >= before);
        let expected: String = outside.collect();
        ensure!(expected.lines().count() >= 190 && cli.ok("export").await? == expected, "{notes}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_are_saved_without_the_records_of_their_ranges() -> Result<()> {
    with_node("salvage-orphans", async |cli, _| {
        let (old, node) = new_cluster(cli, "old").await?;
        let rows: String = (1_000..4_000).map(|number| format!("k{number}\tv\n")).collect();
        std::fs::write(cli.dir.join("rows.tsv"), &rows)?;
        run_all(&old, "import rows.tsv\nadmin keyspace create likes --type counter\nadd post 7 -k likes --level strict").await?;
        node.stop().await?;
        // The first block of a table has the lowest keys: the records of ranges, and the directory.
        for table in files(&cli.dir.join("old/db"))? {
            let mut bytes = std::fs::read(&table)?;
            if table.extension().is_some_and(|of| of == "sst") && bytes.windows(4).any(|of| of == b"base") {
                bytes[30] ^= 1;
                std::fs::write(table, bytes)?;
            }
        }
        cli.exits(1, "salvage old --out place").await?;
        cli.exits(1, "restore place").await?;
        ensure!(cli.ok("get post -k recovered-16").await? == "7\n");
        ensure!(cli.ok("get k3999").await? == "v\n");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_last_store_of_three_gives_its_unfolded_local_writes() -> Result<()> {
    let fixture = Fixture::three("salvage-last", Duration::ZERO).await?;
    let nodes = fixture.cluster().nodes();
    let cli = Cli::new(&fixture.cluster().client_addresses(EU)[..1], fixture.dir());
    run_all(&cli, "admin keyspace create likes --type counter\nadd post 1 -k likes --level causal\nadd post 10 -k likes --level strict").await?;
    cli.ok("get post -k likes --level strict").await?;
    cli.ok("admin status --wait 50s").await?;
    for node in &nodes[1..] {
        node.kill9().await?;
    }
    cli.ok("add post 100 -k likes --level eventual").await?;
    nodes[0].terminate(TIMEOUT).await?;

    cli.ok(&format!("salvage {} --out place", nodes[0].store().display())).await?;
    let (new, node) = new_cluster(&cli, "new").await?;
    new.ok("restore place").await?;
    ensure!(new.ok("get post -k likes").await? == "111\n");
    drop(node);
    fixture.passed();
    Ok(())
}
