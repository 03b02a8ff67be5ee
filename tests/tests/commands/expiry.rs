//! TTLs in writes, reads, exports and imports.

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;

use super::{Cli, with_node};

/// The remaining minutes of a key, rounded up, or `None` if it does not expire.
async fn minutes(cli: &Cli, key: &str, keyspace: &str) -> Result<Option<u64>> {
    let found = cli.json(&format!("ttl {key} -k {keyspace}")).await?;

    Ok(found["ttl_ms"].as_u64().map(|ms| ms.saturating_sub(1000).div_ceil(60_000)))
}

#[tokio::test(flavor = "multi_thread")]
async fn every_type_keeps_its_expiry_in_every_format() -> Result<()> {
    with_node("expiry-files", async |cli, _| {
        let round_trip = async |(name, write): (&str, &str)| {
            cli.ok(&format!("admin keyspace create {name} --type {name}")).await?;
            cli.ok(&format!("{} -k {name}", write.replace("KEY", "stays"))).await?;
            cli.ok(&format!("{} -k {name} --ttl 1h", write.replace("KEY", "goes"))).await?;
            let values = cli.ok(&format!("export -k {name} --no-expiry")).await?;
            for format in ["tsv", "jsonl", "csv"] {
                let (file, copy) = (format!("{name}.{format}"), format!("{name}-{format}"));
                cli.ok(&format!("export -k {name} --out {file}")).await?;
                cli.ok(&format!("admin keyspace create {copy} --type {name}")).await?;
                if format == "csv" {
                    // The expiry must also be set if the values are already equal.
                    cli.ok(&format!("import {file} -k {copy} --no-expiry")).await?;
                    ensure!(minutes(cli, "goes", &copy).await?.is_none(), "{copy}");
                }
                cli.ok(&format!("import {file} -k {copy}")).await?;
                let left = minutes(cli, "goes", &copy).await?;
                ensure!(matches!(left, Some(55..=61)), "{copy}: {left:?}");
                ensure!(minutes(cli, "stays", &copy).await?.is_none(), "{copy}");
                ensure!(
                    cli.ok(&format!("export -k {copy} --no-expiry")).await? == values,
                    "{copy}"
                );
            }
            Ok(())
        };
        let writes = [
            ("register", "put KEY =1"),
            ("siblings", "put KEY one"),
            ("counter", "add KEY 3"),
            ("set", "set add KEY milk"),
            ("map", "map put KEY city Lima"),
            ("flag", "flag enable KEY"),
        ];
        try_join_all(writes.map(round_trip)).await.map(drop)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_csv_export_gets_its_column_also_for_a_key_after_the_first_page() -> Result<()> {
    with_node("expiry-column", async |cli, _| {
        // Ten values fill more than one page.
        std::fs::write(cli.dir.join("value"), "v".repeat(1_000_000))?;
        for key in 0..10 {
            cli.ok(&format!("put {key} --file value")).await?;
        }
        cli.ok("put last 1 --ttl 1h").await?;
        ensure!(cli.json("export --out rows.csv").await?["rows"] == 11);
        let file = std::fs::read_to_string(cli.dir.join("rows.csv"))?;
        ensure!(file.starts_with("key,\"value\",expires_at\n0,v") && file.contains("v,\nlast,1,2"));
        let (_, err) = cli.exits(2, "export --format csv").await?;
        ensure!(err.contains("--with-expiry"), "{err}");
        ensure!(cli.ok("export --format csv --with-expiry").await? == file);
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_script_sees_an_expiry_only_in_json_or_on_request() -> Result<()> {
    with_node("expiry-reads", async |cli, _| {
        cli.ok("put a 1 --ttl 7d").await?;
        cli.ok("put b 2").await?;
        ensure!(cli.ok("get a").await? == "1\n");
        ensure!(cli.json("get b").await?.get("expires_at").is_none());
        cli.json("get a").await?["expires_at"].as_str().context("the expiry is missing")?;
        for line in ["get a b", "scan"] {
            ensure!(cli.ok(line).await? == "a\t1\nb\t2\n", "{line}");
            let shown = cli.ok(&format!("{line} --show-ttl")).await?;
            ensure!(shown == "a\t1\t(expires in 6 days)\nb\t2\n", "{shown}");
        }
        // One request holds 128 keys.
        for level in ["strict", "sequential", "causal"] {
            let get = format!("get {}missing --level {level}", "b ".repeat(128));
            let (out, err) = cli.exits(1, &get).await?;
            ensure!(out == "b\t2\n".repeat(128), "{out}");
            ensure!(err.contains("not found: missing"), "{err}");
            ensure!(err.contains("one by one") == (level == "causal"), "{level}: {err}");
        }
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_get_of_many_keys_shows_no_half_of_a_transaction() -> Result<()> {
    with_node("get-many", async |cli, _| {
        let transfer = "txn --in default --add from=-1 --add to=1";
        cli.ok(transfer).await?;
        cli.ok("put zero 0").await?;
        let get = format!("get from {}to", "zero ".repeat(1000));
        for _ in 0..10 {
            let (rows, _) = tokio::try_join!(cli.ok(&get), cli.ok(transfer))?;
            let values = rows.lines().filter_map(|row| row.split_once('\t')?.1.parse().ok());
            let values: Vec<i64> = values.collect();
            ensure!(values.len() == 1002 && values.iter().sum::<i64>() == 0, "{rows}");
        }
        Ok(())
    })
    .await
}
