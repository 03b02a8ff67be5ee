//! Imports the dumps of other databases.

use anyhow::{Result, ensure};

use super::with_node;

#[tokio::test(flavor = "multi_thread")]
async fn warnings_name_the_flags_that_matter_for_a_dump() -> Result<()> {
    with_node("dumps", async |cli, _| {
        std::fs::write(cli.dir.join("people.dat"), "id\tcity\n1\tOld\\nTown\n2\t\\N\n\\.\n")?;
        let (report, notes) =
            cli.exits(2, "import people.dat --format tsv --key-column id").await?;
        ensure!(
            report.starts_with("0 rows written") && report.contains("--postgres-text"),
            "{report}{notes}"
        );

        let import = "import people.dat --postgres-text --key-column id";
        let (_, notes) = cli.exits(0, import).await?;
        ensure!(!notes.contains("warning"), "{notes}");
        ensure!(cli.ok("get 2").await? == "{\"id\":\"2\",\"city\":null}\n");

        cli.ok("admin keyspace create maps --type map").await?;
        cli.ok(&format!("{import} -k maps")).await?;
        ensure!(cli.ok("get 2 -k maps").await? == "id\t2\n");

        cli.exits(2, &format!("{import} --value city --rejects bad.dat")).await?;
        ensure!(cli.ok("get 1 --raw").await? == "Old\nTown");
        ensure!(std::fs::read_to_string(cli.dir.join("bad.dat"))? == "id\tcity\n2\t\\N\n");

        let places = "{\"features\":[\n{\"id\":7,\"geometry\":null}\n]}\n";
        std::fs::write(cli.dir.join("places.geojson"), places)?;
        let (_, notes) = cli.exits(2, "import places.geojson").await?;
        ensure!(notes.contains("--rows features --key-column id"), "{notes}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_title_of_a_spreadsheet_does_not_become_a_key() -> Result<()> {
    with_node("dumps-title", async |cli, _| {
        for title in ["Staff list\t\t\r\n\t\t\r\n", "\u{feff}Staff list\r\n"] {
            let file = format!("{title}id\tname\tcity\r\n1\tAnna\tRome\r\n");
            std::fs::write(cli.dir.join("staff.tsv"), file)?;
            let (_, notes) = cli.exits(2, "import staff.tsv").await?;
            ensure!(notes.contains("title") && notes.contains("--key-column"), "{notes}");
            ensure!(cli.ok("scan --keys-only").await?.is_empty());

            cli.ok("import staff.tsv --key-column id --value name").await?;
            ensure!(cli.ok("scan").await? == "1\tAnna\n");
            cli.ok("delete 1").await?;
        }
        Ok(())
    })
    .await
}

const ETCD: &str = "import - --format json --rows kvs --base64 key,value";

/// A row of etcd with these other fields.
fn row(key: &str, fields: &str) -> String {
    format!(r#"{{"key":"{key}","create_revision":2,"mod_revision":2{fields}}}"#)
}

fn dump(rows: &[String]) -> Vec<u8> {
    format!(r#"{{"kvs":[{}]}}"#, rows.join(",\n")).into()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dump_of_keys_only_fails_before_any_write() -> Result<()> {
    with_node("dumps-keys", async |cli, _| {
        cli.ok("put a kept").await?;
        let (empty, full) = (row("YQ==", ""), row("Yg==", r#","value":"MQ==""#));
        let mut many: Vec<_> = (1..10_000).map(|key| row(&format!("{key:04}"), "")).collect();
        many.extend([empty.clone(), full.clone()]);
        let projected = r#"{"key":"YQ==","value":null}"#.to_string();
        for rows in [&[empty.clone()][..], &[projected], &many] {
            for flags in ["", " --on-error continue --no-expiry"] {
                let (_, error) = cli.feed(2, &format!("{ETCD}{flags}"), &dump(rows)).await?;
                ensure!(
                    error.contains("--keys-only") && error.contains("--empty-values"),
                    "{error}"
                );
                ensure!(cli.ok("export").await? == "a\tkept\n");
            }
        }
        cli.feed(0, ETCD, &dump(&[empty.clone(), full, row("Yw==", "")])).await?;
        ensure!(cli.ok("export").await? == "a\t\nb\t1\nc\t\n");

        cli.ok("put a kept").await?;
        cli.feed(0, &format!("{ETCD} --empty-values"), &dump(&[empty])).await?;
        ensure!(cli.ok("get a --raw").await?.is_empty());
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_with_a_lease_is_stored_only_on_request() -> Result<()> {
    with_node("dumps-lease", async |cli, _| {
        let file = dump(&[row("YQ==", ""), row("Yg==", r#","value":"MQ==","lease":7"#)]);
        for (flags, code, rows) in
            [("", 2, ""), (" --on-error continue", 2, "a\t\n"), (" --no-expiry", 0, "a\t\nb\t1\n")]
        {
            let (report, _) = cli.feed(code, &format!("{ETCD}{flags}"), &file).await?;
            ensure!(report.contains("--no-expiry") == (code == 2), "{report}");
            ensure!(cli.ok("export").await? == rows, "{flags}");
        }
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_file_and_one_page_of_a_dump_do_not_succeed() -> Result<()> {
    with_node("dumps-short", async |cli, _| {
        let page = format!(r#"{{"kvs":[{}],"more":true}}"#, row("YQ==", r#","value":"MQ==""#));
        let (_, notes) = cli.feed(1, ETCD, page.as_bytes()).await?;
        ensure!(notes.contains("has more rows") && cli.ok("get a").await? == "1\n", "{notes}");
        for (flags, file, code) in [
            ("--rows kvs", "", 2),
            ("--rows kvs", " \n", 2),
            ("--object", "", 2),
            ("--base64 value", "\n", 2),
            ("--rows kvs", r#"{"kvs":[]}"#, 0),
            ("--rows Item --untag dynamodb --key-column id", "", 0),
            ("--untag mongodb --key-column _id", "", 0),
        ] {
            let line = format!("import - --format json {flags}");
            let (_, notes) = cli.feed(code, &line, file.as_bytes()).await?;
            ensure!(notes.contains("stdin is empty") == (code == 2), "{line}: {notes}");
        }
        Ok(())
    })
    .await
}
