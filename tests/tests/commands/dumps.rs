//! Imports the dumps of other databases.

use anyhow::{Result, ensure};

use super::with_node;

#[tokio::test(flavor = "multi_thread")]
async fn a_warning_names_the_flag_that_reads_a_table_of_postgres() -> Result<()> {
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
        Ok(())
    })
    .await
}
