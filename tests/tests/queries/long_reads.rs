//! An export and an HTTP aggregate of several pages show one moment.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use latitude_testbed::EU;
use latitude_tests::cli::Cli;
use latitude_tests::{Fixture, eventually};

use super::fill;
use crate::http_api::Api;

/// More than a page of an export, whose lines also fill a pipe.
const ROWS: usize = 10_500;

fn key(row: usize) -> String {
    format!("account/{row:05}")
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_keeps_its_moment_through_writes_a_split_and_a_restart() -> Result<()> {
    let fixture = Fixture::three("long-reads", Duration::from_millis(2)).await?;
    let client = fixture.client(EU);
    fixture.keyspace("rows", 1).await?;
    let rows = &client.keyspace("rows").with_timeout(Duration::from_secs(30));
    fill(rows, (0..ROWS).map(key)).await?;

    let nodes = fixture.cluster().nodes();
    let cli = Cli::new(&Vec::from_iter(nodes.iter().map(|node| node.address())), fixture.dir());
    let mut export = cli.spawn("export -k rows --timeout 30s")?;
    ensure!(export.line().await? == format!("{}\t100", key(0)));
    let api = Api::new(&fixture, 1, None)?;
    let sum = "GET /kv/rows?sum=&timeout=30s";
    let mut page = api.expect(200, sum, &[]).await?;

    rows.put(key(ROWS - 1), "0").await?;
    rows.delete(key(ROWS - 2)).await?;
    rows.put(key(ROWS), "7").await?;
    let split = async || Ok(client.admin().split_range("rows", key(ROWS - 100)).await?);
    eventually("the range splits", split).await?;
    nodes[0].kill9().await?;
    nodes[0].start().await?;

    let mut total = 0;
    loop {
        ensure!(page.header("latitude-snapshot") == "true", "{page:?}");
        let json = page.json();
        total += json["sum"].as_u64().context("the page has no sum")?;
        let Some(next) = json["next"].as_str() else { break };
        page = api.expect(200, &format!("{sum}&next={next}"), &[]).await?;
    }
    ensure!(total == 100 * ROWS as u64, "the sum is {total}");
    for row in 1..ROWS {
        let line = export.line().await?;
        ensure!(line == format!("{}\t100", key(row)), "{line}");
    }
    export.note(&format!("{ROWS} rows exported")).await?;
    export.exits(0).await?;
    fixture.passed();
    Ok(())
}
