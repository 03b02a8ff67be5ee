//! `admin purge` on the files of a real store.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};

use super::{Single, with_node};

/// LZ4 replaces only repeats, so the first copy in each block of a table is plain.
const SECRET: &str = "q7Zk2WvX9pLm4RtB8nYc";

fn files_with(directory: &Path, text: &str) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            found.extend(files_with(&path, text)?);
        } else if fs::read(&path)
            .unwrap_or_default()
            .windows(text.len())
            .any(|it| it == text.as_bytes())
        {
            found.push(path);
        }
    }
    Ok(found)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_purge_names_its_obstacle_outlasts_a_kill_and_leaves_no_file_with_old_data() -> Result<()>
{
    with_node("purges", async |cli, node| {
        let store = cli.dir.join("store");
        cli.exits(2, "admin purge --status").await?;
        cli.exits(2, "admin purge --keyspace missing").await?;
        cli.ok("admin keyspace create kept --keep-changes 24h").await?;
        cli.ok("admin keyspace create gone").await?;
        cli.ok(&format!("admin range split {SECRET}1 -k gone")).await?;
        cli.ok(&format!("put {SECRET}2 {SECRET}3 --ttl 30d -k gone")).await?;
        for (key, flags) in [("a", "-k kept"), ("b", "--level causal")] {
            cli.ok(&format!("put {key} {SECRET}4 {flags}")).await?;
            cli.ok(&format!("put {key} new {flags}")).await?;
        }
        cli.exits(0, "admin keyspace drop gone --yes").await?;
        fs::write(store.join("notes.txt"), SECRET)?;
        cli.exits(3, "admin purge --wait 0s").await?;
        let mut error = String::new();
        for _ in 0..30 {
            error = cli.exits(3, "admin purge --status --wait 2s").await?.1;
            if error.contains("notes.txt") {
                break;
            }
        }
        ensure!(error.contains("notes.txt may have deleted data"), "{error}");
        fs::remove_file(store.join("notes.txt"))?;
        ensure!(!files_with(&store, SECRET)?.is_empty());

        node.process().kill9().await?;
        *node = Single::start(&store, node.address(), &[])?;
        node.serves().await?;
        let (done, _) = cli.exits(0, "admin purge --status --wait 50s").await?;
        ensure!(done.starts_with("1 store holds nothing that was deleted before 20"), "{done}");
        let found = files_with(&store, SECRET)?;
        ensure!(found.is_empty(), "{found:?}");
        ensure!(cli.json("admin purge --status").await?["stores"] == 1);
        ensure!(cli.ok("get a -k kept").await? + &cli.ok("get b").await? == "new\nnew\n");
        Ok(())
    })
    .await
}
