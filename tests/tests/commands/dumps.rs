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
            report.contains("--postgres-text") && notes.contains("--postgres-text"),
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

        let empty = r#"{"key":"YQ==","create_revision":2,"mod_revision":2}"#;
        for (more, warns) in [("", true), (r#",{"key":"Yg==","value":"MQ=="}"#, false)] {
            std::fs::write(cli.dir.join("etcd.json"), format!(r#"{{"kvs":[{empty}{more}]}}"#))?;
            let (_, notes) = cli.exits(0, "import etcd.json --rows kvs --base64 key,value").await?;
            ensure!(notes.contains("--keys-only") == warns, "{notes}");
        }

        let places = "{\"features\":[\n{\"id\":7,\"geometry\":null}\n]}\n";
        std::fs::write(cli.dir.join("places.geojson"), places)?;
        let (_, notes) = cli.exits(2, "import places.geojson").await?;
        ensure!(notes.contains("--rows features --key-column id"), "{notes}");

        for (dump, warns) in [("", true), (" \n", true), (r#"{"kvs":[]}"#, false)] {
            std::fs::write(cli.dir.join("none.json"), dump)?;
            let (_, notes) = cli.exits(0, "import none.json --rows kvs").await?;
            ensure!(notes.contains("warning: none.json is empty") == warns, "{dump:?}: {notes}");
        }
        Ok(())
    })
    .await
}
