//! Long numbers keep their digits from the stored value to the output.

use anyhow::{Result, ensure};
use latitude_tests::eventually;

use super::with_node;

#[tokio::test(flavor = "multi_thread")]
async fn long_integers_are_filtered_and_aggregated_exactly_or_rejected() -> Result<()> {
    with_node("numbers", async |cli, _| {
        for last in 1..=3 {
            cli.ok(&format!(r#"put s/{last} {{"id":8944500102198304820{last}}}"#)).await?;
        }
        ensure!(cli.ok("count s/ --where /id=89445001021983048202").await? == "1\n");
        let text = cli.ok("aggregate s/ --sum /id --top 1 --by /id").await?;
        ensure!(
            text == "count\t3\nsum\t268335003065949144606\ntop\ts/3\t89445001021983048203\n",
            "{text}"
        );
        ensure!(cli.json("aggregate s/ --min /id").await?["min"] == "89445001021983048201");

        // The sum overflows in the client if the rows are in two ranges, and otherwise on the node.
        cli.ok("admin keyspace create two").await?;
        eventually("the range splits", async || cli.ok("admin range split b --keyspace two").await)
            .await?;
        for keyspace in ["default", "two"] {
            for key in ["a", "b"] {
                cli.ok(&format!("put {key} {} -k {keyspace}", i128::MAX)).await?;
            }
            let (_, error) = cli.exits(2, &format!("aggregate --sum= -k {keyspace}")).await?;
            ensure!(error.contains("128-bit"), "{error}");
        }
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_filter_reports_numbers_that_are_text() -> Result<()> {
    with_node("text-numbers", async |cli, _| {
        cli.ok(r#"put a {"total":"120"}"#).await?;
        cli.ok(r#"put b {"total":120}"#).await?;
        for command in ["count", "scan"] {
            let (_, notes) = cli.exits(0, &format!("{command} --where /total>100")).await?;
            ensure!(
                notes.contains("could not compare 1 row") && notes.contains("have text"),
                "{notes}"
            );
            let (_, notes) =
                cli.exits(0, &format!("{command} --end b --where /total>1,000")).await?;
            ensure!(notes.contains("compared as text") && !notes.contains("could not"), "{notes}");
        }
        ensure!(cli.json("count --where /total>100").await?["incomparable"] == 1);
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sum_of_floats_is_finite_or_rejected() -> Result<()> {
    with_node("floats", async |cli, _| {
        cli.ok("admin keyspace create two --split-at b").await?;
        for keyspace in ["default", "two"] {
            for key in ["a", "b"] {
                cli.ok(&format!("put {key} 1e308 -k {keyspace}")).await?;
            }
            for flags in ["", " --partial", " --output json"] {
                let line = format!("aggregate --sum= -k {keyspace}{flags}");
                let (out, error) = cli.exits(2, &line).await?;
                ensure!(out.is_empty() && error.contains("OVERFLOW"), "{line}: {out}{error}");
            }
        }
        cli.ok("put huge 1e999").await?;
        let (_, error) = cli.exits(2, "aggregate h --max=").await?;
        ensure!(error.contains("huge"), "{error}");
        Ok(())
    })
    .await
}
