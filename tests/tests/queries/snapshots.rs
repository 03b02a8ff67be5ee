//! Scans, aggregates and exports that are snapshots.

use std::cell::Cell;

use anyhow::{Result, ensure};
use latitude_client::{Entry, Keyspace, Level, Number, Reason, Reduce, Scan, Tx};
use latitude_tests::cli::Cli;
use latitude_tests::{Fixture, eventually};

use super::{fails, fill};
use crate::http_api::Api;

pub(super) async fn totals_are_exact_during_transfers(rows: &Keyspace) -> Result<()> {
    fill(rows, ["bank/a", "bank/z"]).await?;
    let (bank, is_done) = (Scan::prefix("bank/"), Cell::new(false));
    let transfer = |tx: Tx| async move {
        for (account, amount) in [("bank/a", -1), ("bank/z", 1)] {
            let balance: i64 = tx.get_json(rows, account).await?.unwrap_or_default();
            tx.put_json(rows, account, &(balance + amount))?;
        }
        Ok(())
    };
    // Returns whether both results are snapshots.
    let audit = async |level, scan: Scan| {
        let rows = rows.clone().with_level(level);
        let page = rows.scan_entries(scan.clone()).await?.value;
        let total = page.entries.iter().map(Entry::json::<i64>).sum::<Result<i64, _>>()?;
        ensure!(total == 200 || !page.snapshot, "{level}: {page:?}");
        let aggregate = rows.aggregate(scan, Reduce::count().sum("")).await?.value;
        ensure!(
            aggregate.sum == Number::Integer(200) || !aggregate.snapshot,
            "{level}: {aggregate:?}"
        );
        anyhow::Ok(page.snapshot && aggregate.snapshot)
    };
    let transfers = async {
        for _ in 0..30 {
            rows.transaction(transfer).await?;
        }
        is_done.set(true);
        anyhow::Ok(())
    };
    let audits = async {
        while !is_done.get() {
            audit(Level::Strict, bank.clone()).await?;
            ensure!(audit(Level::Strict, bank.clone().snapshot()).await?);
            ensure!(audit(Level::Sequential, bank.clone().reverse().snapshot()).await?);
        }
        Ok(())
    };
    tokio::try_join!(Box::pin(transfers), Box::pin(audits))?;
    ensure!(!audit(Level::Causal, bank.clone()).await?);
    // A slow node may return an ordinary page.
    eventually("a strict scan is a snapshot by default", async || {
        ensure!(audit(Level::Strict, bank.clone()).await?);
        Ok(())
    })
    .await
}

pub(super) async fn a_span_fits_or_fails(fixture: &Fixture, rows: &Keyspace) -> Result<()> {
    fill(rows, (0..=10_000).map(|row| format!("large/{row:05}"))).await?;
    let all = Scan::prefix("large/");
    let fitting = all.clone().after("large/00000");
    let page = rows.scan_entries(fitting.clone().snapshot()).await?.value;
    ensure!(page.entries.len() == 10_000 && page.snapshot && page.next.is_none());
    ensure!(rows.count(fitting.clone().snapshot()).await?.value == 10_000);
    ensure!(rows.scan(all.clone().snapshot().limit(3)).await?.value.rows.len() == 3);
    fails(rows.scan(all.clone().snapshot().limit(20_000)).await, Reason::BatchTooLarge, "")?;
    fails(rows.count(all.clone().snapshot()).await, Reason::BatchTooLarge, "")?;
    let page = rows.scan_entries(all.clone().limit(20_000)).await?.value;
    ensure!(page.entries.len() == 10_001 && !page.snapshot);
    let in_transaction = async |scan: &Scan| {
        rows.transaction(|tx| async move { tx.scan(rows, scan.clone()).await }).await
    };
    ensure!(in_transaction(&fitting).await?.len() == 10_000);
    fails(in_transaction(&all).await, Reason::BatchTooLarge, "10001 rows")?;

    let cli = Cli::new(&[fixture.cluster().node(0).address()], fixture.dir());
    for (command, is_snapshot) in [
        ("count bank/ --snapshot", true),
        ("count large/", true),
        ("export --prefix bank/ --out bank.tsv --snapshot", true),
        ("export --prefix large/ --out large.tsv", true),
        ("count large/ --level causal", false),
    ] {
        let result = cli.json(&format!("{command} -k rows")).await?;
        ensure!(result["snapshot"] == is_snapshot, "{command}: {result}");
    }
    let line = "scan --prefix bank/ --after bank/z --reverse --snapshot --receipt -k rows";
    let (out, err) = cli.exits(0, line).await?;
    ensure!(out == "bank/a\t70\n" && err.contains("snapshot        yes"), "{out}{err}");
    for (flags, stops_early) in
        [("large/ --snapshot", true), ("large/ -n 2", true), ("bank/", false)]
    {
        let (_, err) = cli.exits(0, &format!("scan --prefix {flags} -k rows")).await?;
        ensure!(err.contains("more keys may follow") == stops_early, "{flags}: {err}");
    }
    for (flags, is_snapshot) in [
        ("--all", true),
        ("--all --reverse --level sequential", true),
        ("--all --where >0", true),
        ("--all --level causal", false),
        ("--limit 10001", false),
    ] {
        let (out, err) =
            cli.exits(0, &format!("scan --prefix large/ {flags} --receipt -k rows")).await?;
        let (yes, no) = (err.contains("snapshot        yes"), err.contains("snapshot        no"));
        ensure!(
            out.lines().count() == 10_001 && (yes, no) == (is_snapshot, !is_snapshot),
            "{flags}: {err}"
        );
    }
    // A node keeps 64 moments, so a command must release its own if its reader has gone.
    for command in ["scan --all", "export"].repeat(33) {
        let (reader, writer) = std::io::pipe()?;
        drop(reader);
        let mut command =
            cli.command(&format!("{command} --prefix large/ --timeout 5s -k rows"))?;
        ensure!(command.stdout(writer).status().await?.success(), "{command:?}");
    }
    for command in ["scan --all", "export"] {
        let (out, err) =
            cli.exits(2, &format!("{command} --prefix large/ --snapshot -k rows")).await?;
        ensure!(out.is_empty() && err.contains("BATCH_TOO_LARGE"), "{command}: {err}");
    }

    let api = Api::new(fixture, 1, None)?;
    for (query, status, is_snapshot) in [
        ("prefix=bank/&snapshot=true&sum=", 200, "true"),
        ("prefix=bank/&level=causal", 200, "false"),
        ("prefix=bank/&snapshot=true&level=causal", 400, ""),
        ("prefix=large/&snapshot=true", 413, ""),
    ] {
        let reply = api.expect(status, &format!("GET /kv/rows?{query}"), &[]).await?;
        ensure!(reply.header("latitude-snapshot") == is_snapshot, "{query}: {reply:?}");
    }
    Ok(())
}
