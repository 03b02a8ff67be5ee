//! The memory of filters and aggregates.

use anyhow::{Context, Result, ensure};

use super::with_node;

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc")]
async fn a_document_of_many_small_arrays_needs_no_more_memory_than_a_few_copies() -> Result<()> {
    with_node("filter-memory", async |cli, node| {
        cli.ok("admin keyspace create shapes --value-limit 8MiB").await?;
        let document = format!(r#"{{"id":1,"points":[{}[1,2]]}}"#, "[1,2],".repeat(1_000_000));
        node.client().keyspace("shapes").put("k", document).await?;
        let path = format!("/proc/{}/status", node.process().pid());
        let peak_mib = || -> Result<usize> {
            let status = std::fs::read_to_string(&path)?;
            let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
            Ok(peak.context("no VmHWM")?.trim_end_matches("kB").trim().parse::<usize>()? >> 10)
        };
        let before = peak_mib()?;
        for query in
            ["count k --where /id=1", "count k --where !=7", "aggregate k --sum /points/1000000/0"]
        {
            let result = cli.ok(&format!("{query} -k shapes --timeout 50s")).await?;
            ensure!(result.split_whitespace().last() == Some("1"), "{query}: {result}");
        }
        let after = peak_mib()?;
        ensure!(after < before + 100, "the peak rose from {before} to {after} MiB");
        Ok(())
    })
    .await
}
