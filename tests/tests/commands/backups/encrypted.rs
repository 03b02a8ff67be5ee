//! Backups that are encrypted to a public key.

use std::fs;

use anyhow::{Result, ensure};

use super::super::with_node;
use super::{files, new_cluster, run_all};

/// Keys for tests only. Each private key is one repeated byte.
const PUBLIC: &str = "age1zvkyg2lqzraa2lnjvqej32nkuu0ues2s82hzrye869xeexvn73equnujwj";
const PRIVATE: &str = "AGE-SECRET-KEY-1GFPYYSJZGFPYYSJZGFPYYSJZGFPYYSJZGFPYYSJZGFPYYSJZGFPQ4EGAEX";
const OTHER: &str = "AGE-SECRET-KEY-1GDP5XS6RGDP5XS6RGDP5XS6RGDP5XS6RGDP5XS6RGDP5XS6RGDPSST380Y";

#[tokio::test(flavor = "multi_thread")]
async fn only_the_private_key_restores_an_encrypted_backup() -> Result<()> {
    with_node("backup-encrypted", async |cli, _| {
        fs::write(cli.dir.join("right"), format!("# a comment\n{PRIVATE}\n"))?;
        fs::write(cli.dir.join("wrong"), OTHER)?;
        let create = format!("backup create place --users --encrypt-to {PUBLIC}");
        run_all(cli, "put a confidential\nadmin user create confidential").await?;
        run_all(cli, &format!("{create}\n{create} --full\nput b 2\n{create}")).await?;
        ensure!(cli.json("backup prune place --keep 1ms").await?["chains"] == 1);
        let place = cli.dir.join("place");
        for path in [files(&place.join("data"))?, files(&place.join("manifests"))?].concat() {
            ensure!(
                !String::from_utf8_lossy(&fs::read(&path)?).contains("confidential"),
                "{path:?}"
            );
        }
        run_all(
            cli,
            "backup list place\nbackup verify place\nbackup verify place --identity right",
        )
        .await?;

        let keyspaces = cli.ok("admin keyspace list").await?;
        for (line, wanted) in [
            ("backup create place", "last chain is encrypted"),
            ("backup create place --allow-unencrypted", "with --full --allow-unencrypted"),
            (&format!("backup create place --encrypt-to {PRIVATE}"), "needs a public key"),
            (&format!("restore place --identity {PRIVATE}"), "takes a file"),
            ("backup verify place --identity wrong", "wrong key"),
            ("restore place -k default --as copy --identity wrong", "wrong key"),
            ("restore place -k default --as copy", "with --identity"),
        ] {
            let (_, error) = cli.exits(2, line).await?;
            ensure!(error.contains(wanted) && !error.contains(PRIVATE), "{line}: {error}");
        }
        ensure!(cli.ok("admin keyspace list").await? == keyspaces);

        let (target, _node) = new_cluster(cli, "target").await?;
        ensure!(
            target.json("restore place --identity wrong --identity right").await?["users"] == 1
        );
        ensure!(target.ok("export").await? == "a\tconfidential\nb\t2\n");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn plain_rows_beside_encrypted_ones_need_a_flag() -> Result<()> {
    with_node("backup-plain", async |cli, _| {
        let is_refused = async |line| {
            let before = files(&cli.dir.join("place/data"))?;
            let (_, error) = cli.exits(2, line).await?;
            ensure!(error.contains("--allow-unencrypted"), "{line}: {error}");
            ensure!(files(&cli.dir.join("place/data"))? == before, "{line}");
            Ok(())
        };
        run_all(cli, &format!("put a 1\nbackup create place --encrypt-to {PUBLIC}")).await?;
        is_refused("backup create place --full").await?;
        is_refused("backup follow place --full").await?;
        cli.ok("backup create place --full --allow-unencrypted").await?;
        is_refused("backup create place").await?;
        let listed = cli.ok("backup list place --output json").await?;
        let encrypted = listed.lines().map(|chain| chain.contains(r#""encrypted":true"#));
        ensure!(encrypted.eq([true, false]), "{listed}");
        ensure!(cli.ok("backup list place").await?.contains("KEYSPACES  ENCRYPTED\n"));
        cli.ok("backup create plain").await?;
        ensure!(cli.ok("backup list plain").await?.contains("USERS  KEYSPACES\n"));
        fs::write(cli.dir.join("place/manifests/0000000001"), "damaged")?;
        is_refused("backup create place --full").await
    })
    .await
}

/// `released/backup-2` has two steps and a user, encrypted to [`PUBLIC`]. It must never change.
#[tokio::test(flavor = "multi_thread")]
async fn a_backup_of_format_2_is_restored_whole() -> Result<()> {
    with_node("backup-2", async |cli, _| {
        let sample = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/backup-2");
        std::os::unix::fs::symlink(sample, cli.dir.join("sample"))?;
        fs::write(cli.dir.join("key"), PRIVATE)?;
        ensure!(cli.json("restore sample --identity key").await?["users"] == 1);
        ensure!(cli.ok("export").await? == "a\t1\nb\t2\n");
        Ok(())
    })
    .await
}
