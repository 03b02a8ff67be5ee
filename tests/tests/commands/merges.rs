//! `admin keyspace merge` and `admin range merge`.

use anyhow::{Context, Result, ensure};

use super::{Single, with_node};

#[tokio::test(flavor = "multi_thread")]
async fn the_merge_commands_keep_every_row_also_across_a_restart() -> Result<()> {
    with_node("merges", async |cli, node| {
        cli.ok("admin keyspace create events --split-at b --split-at c --split-at d --split-at e")
            .await?;
        for (key, level) in [("a", "strict"), ("b", "causal"), ("e", "eventual")] {
            cli.ok(&format!("put {key} {level} --level {level} -k events")).await?;
        }
        let listed = cli.ok("admin ranges -k events --output json").await?;
        let first = listed.lines().next().context("the keyspace has no range")?;
        let first = &serde_json::from_str::<serde_json::Value>(first)?["range"];
        let explained = cli.ok(&format!("admin explain-range r{first}")).await?;
        ensure!(explained.contains("It does not merge with r"), "{explained}");

        let merged = cli.json(&format!("admin range merge r{first}")).await?;
        ensure!(merged["into"].as_u64() > first.as_u64(), "{merged}");
        let repeated = cli.ok(&format!("admin range merge r{first}")).await?;
        ensure!(repeated.contains("has already merged into"), "{repeated}");
        let preview = cli.ok("admin keyspace merge events --dry-run").await?;
        ensure!(preview == "Would merge the 4 ranges of events into 1.\n", "{preview}");
        let (done, _) = cli.exits(0, "admin keyspace merge events").await?;
        ensure!(done == "Merged the 4 ranges of events into 1.\n", "{done}");

        node.process().kill9().await?;
        *node = Single::start(&cli.dir.join("store"), node.address(), &[])?;
        node.serves().await?;
        let rows = cli.ok("scan -k events").await?;
        ensure!(rows == "a\tstrict\nb\tcausal\ne\teventual\n", "{rows}");
        let again = cli.ok("admin keyspace merge events").await?;
        ensure!(again == "Nothing to merge: events has one range.\n", "{again}");
        let (_, error) = cli.exits(2, "admin range merge r999").await?;
        ensure!(error.contains("there is no range r999"), "{error}");
        cli.ok("admin events --kind merge").await?;
        cli.ok("admin audit -k events").await.map(drop)
    })
    .await
}
