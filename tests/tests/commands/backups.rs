//! `latitude backup` and `latitude restore`.

mod bucket;
mod encrypted;
mod faulty_bucket;
mod history;
mod incomplete;
mod keyspaces;
mod links;
mod lives;
mod restores;
mod salvage;
mod settings;
mod slow;
mod transactions;

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use latitude_tests::eventually;
use latitude_tests::single::Single;
use rustix::process::Signal;
use serde_json::Value;

use super::{Cli, with_node};

/// Keyspaces of all types with all kinds of settings, and rows that are older than some of the settings.
const CONTENT: &str = "\
put plain hello
put due soon --ttl 3650d
admin range split m
admin keyspace create likes --type counter --split-at g,p --default-level causal --keep-deletes 2d
add post 41 -k likes
add zero 0 -k likes
add timed -7 -k likes --ttl 3650d
admin keyspace create carts --type set
set add ada bread -k carts
set add ada milk -k carts
admin keyspace create profiles --type map --group /
map put u/1 city Lima -k profiles
map put u/1 name Ada -k profiles
admin keyspace create switches --type flag
flag enable dark -k switches
flag enable beta -k switches
admin keyspace create drafts --type siblings
put doc one -k drafts
put doc other -k drafts
admin keyspace create sessions --log-only
put early longer-than-the-later-limit -k sessions
admin keyspace set sessions --ttl 3650d --value-limit 8
put late short -k sessions";

/// Changes every type after [`CONTENT`].
const CHANGES: &str = "\
put plain again --level eventual
delete due
add post 1 -k likes
delete timed -k likes --level strict
add timed -7 -k likes --level strict
set remove ada bread -k carts
map remove u/1 city -k profiles
flag disable beta -k switches
put doc third -k drafts
admin keyspace drop sessions --yes
admin keyspace create sessions
put fresh start -k sessions";

async fn run_all(cli: &Cli, lines: &str) -> Result<()> {
    for line in lines.lines() {
        cli.ok(line).await?;
    }
    Ok(())
}

/// Starts a new cluster in the same directory.
async fn new_cluster(cli: &Cli, name: &str) -> Result<(Cli, Single)> {
    let node = Single::start(&cli.dir.join(name), Single::free_address()?, &[])?;
    node.serves().await?;
    Ok((Cli::new(&[node.address()], &cli.dir), node))
}

/// The settings, range bounds and rows of all keyspaces. A restore moves an expiry by milliseconds, so a row only
/// shows whether it has one.
async fn content(cli: &Cli, node: &Single) -> Result<String> {
    let mut keyspaces = Vec::new();
    for keyspace in node.client().admin().export_keyspaces().await? {
        let settings = keyspace.settings.context("a keyspace has settings")?;
        let mut text = format!("{settings:?}\n");
        for line in cli
            .ok(&format!("export -k {} --level strict --format jsonl", settings.name))
            .await?
            .lines()
        {
            let mut row: Value = serde_json::from_str(line)?;
            row["expires_at"] = row["expires_at"].is_string().into();
            text += &format!("{row}\n");
        }
        keyspaces.push(text);
    }
    keyspaces.sort();
    Ok(keyspaces.concat())
}

fn files(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for entry in std::fs::read_dir(dir).into_iter().flatten() {
        paths.push(entry?.path());
    }
    paths.sort();
    Ok(paths)
}

fn moment(reply: &Value) -> Result<&str> {
    reply["moment"].as_str().context("the reply has a moment")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_cluster_gets_every_type_and_setting_of_each_moment() -> Result<()> {
    with_node("backup-types", async |cli, node| {
        run_all(cli, CONTENT).await?;
        run_all(cli, "put touched kept\nput persisted kept --ttl 3650d").await?;
        let first = cli.json("backup create place").await?;
        let before = content(cli, node).await?;
        ensure!(first["full"] == true && first["keyspaces"] == 7, "{first}");
        run_all(cli, CHANGES).await?;
        run_all(cli, "touch touched --ttl 3650d --level causal\npersist persisted").await?;
        cli.ok("set add ada jam tea -k carts --level causal").await?;
        let second = cli.json("backup create place").await?;
        let after = content(cli, node).await?;
        ensure!(second["full"] == false && before != after, "{second}");
        ensure!(cli.json("backup create place").await?["records"] == 0);
        cli.ok("backup verify place").await?;

        for (flags, expected) in
            [(format!(" --at {}", moment(&first)?), before), (String::new(), after)]
        {
            let (target, node) = new_cluster(cli, &format!("target{}", flags.len())).await?;
            target.ok(&format!("restore place{flags}")).await?;
            let restored = content(&target, &node).await?;
            ensure!(restored == expected, "{restored}\nis not\n{expected}");
            let (_, error) = target.exits(2, "restore place").await?;
            ensure!(error.contains("exists"), "{error}");
            let (_, error) = target.exits(2, "backup create place").await?;
            ensure!(error.contains("another cluster"), "{error}");
            ensure!(content(&target, &node).await? == expected);
        }

        let place = cli.dir.join("place");
        for path in
            [files(&place.join("data"))?, files(&place.join("manifests"))?, vec![place]].concat()
        {
            ensure!(path.metadata()?.permissions().mode() & 0o077 == 0, "{}", path.display());
        }
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dropped_keyspace_comes_back_from_its_last_moment() -> Result<()> {
    with_node("backup-dropped", async |cli, _| {
        run_all(
            cli,
            "admin keyspace create orders\nput a 1 -k orders\nput b 2 -k orders --ttl 3650d",
        )
        .await?;
        let mut follow = cli.spawn("backup follow place --every 300ms")?;
        ensure!(follow.line().await?.contains("full backup of 2 keyspaces"));
        cli.ok("admin keyspace drop orders --yes").await?;
        while !follow.line().await?.contains("of 1 keyspace:") {}

        let (_, error) = cli.exits(2, "restore place -k orders").await?;
        let at = error.trim().split_once("--at ").context(error.clone())?.1;
        let (_, notes) = cli
            .exits(1, &format!("restore place -k orders --as old --at {at} --no-expiry"))
            .await?;
        ensure!(notes.contains("incomplete: the keyspace \"orders\" was dropped"), "{notes}");
        ensure!(cli.ok("export -k old").await? == "a\t1\nb\t2\n");
        let keyspaces = cli.ok("admin keyspace list").await?;
        for (flags, wanted) in
            [("--as 1st", "invalid keyspace name"), ("--as far --place mars=1", "--place spread")]
        {
            let (_, error) = cli.exits(2, &format!("restore place -k default {flags}")).await?;
            ensure!(
                error.contains(wanted) && cli.ok("admin keyspace list").await? == keyspaces,
                "{error}"
            );
        }
        let (_, error) = cli.exits(2, "restore place --at 2024-01-02T00:00:00Z").await?;
        ensure!(
            error.contains("does not have the moment") && error.contains("use --at 20"),
            "{error}"
        );
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_keep_their_expiry_and_those_that_have_expired_stay_gone() -> Result<()> {
    with_node("backup-expired", async |cli, _| {
        run_all(
            cli,
            "put k lasting\nput hour v --ttl 1h\nbackup create place\nput k brief --ttl 4s\nbackup create place",
        )
        .await?;
        eventually("the key has expired", async || cli.exits(1, "get k").await).await?;
        cli.ok("restore place -k default --as later").await?;
        cli.exits(1, "get k -k later").await?;
        let left: u64 = cli.ok("ttl hour -k later").await?.trim().parse()?;
        ensure!((3000..3598).contains(&left), "{left} s are left");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_map_that_its_last_field_took_over_the_limit_is_restored() -> Result<()> {
    with_node("backup-large-map", async |cli, node| {
        cli.ok("admin keyspace create maps --type map").await?;
        let maps = node.client().keyspace("maps");
        for field in 0..41 {
            maps.map_put("k", format!("z{field}"), vec![1; 100_000]).await?;
        }
        maps.map_put("k", "a", vec![2; 1_000_000]).await?;
        run_all(cli, "backup create place\nrestore place -k maps --as copy").await?;
        ensure!(
            node.client().keyspace("copy").fields("k").await?.value
                == maps.fields("k").await?.value
        );
        Ok(())
    })
    .await
}

/// Writes rows for several steps of a backup. Returns them as `export` prints them.
async fn import_large(cli: &Cli) -> Result<String> {
    let rows: String =
        (0..1500).map(|row| format!("k{row:04}\t{}\n", format!("{row:08}").repeat(6000))).collect();
    std::fs::write(cli.dir.join("rows.tsv"), &rows)?;
    cli.ok("import rows.tsv").await?;
    Ok(rows)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_backup_and_a_killed_restore_continue() -> Result<()> {
    with_node("backup-killed", async |cli, node| {
        let rows = import_large(cli).await?;
        let backup = cli.spawn("backup create place")?;
        while !cli.dir.join("place/manifests/0000000001").exists() {
            tokio::task::yield_now().await;
        }
        backup.signal(Signal::KILL)?;
        let (_, error) = cli.exits(2, "restore place -k default --as copy").await?;
        ensure!(error.contains("unfinished"), "{error}");
        let second = cli.json("backup create place").await?;
        ensure!(second["full"] == true && second["records"].as_u64() < Some(1500), "{second}");

        let restore = cli.spawn("restore place -k default --as copy")?;
        let copy = node.client().keyspace("copy");
        while !copy.get("k0400").await.is_ok_and(|answer| answer.value.is_some()) {}
        restore.signal(Signal::KILL)?;
        let warns = async || {
            anyhow::Ok(cli.json("admin status").await?.to_string().contains("a restore is"))
        };
        ensure!(warns().await?);
        let (_, error) = cli.exits(2, "restore place -k default --as copy --no-expiry").await?;
        ensure!(error.contains("another restore"), "{error}");

        // The restore keeps its moment, and does not write its first file again.
        let first_row = copy.get("k0000").await?.value;
        cli.ok("put later 1").await?;
        let (_, notes) = cli.exits(1, "backup create place").await?;
        ensure!(notes.contains("a restore into the saved cluster was unfinished"), "{notes}");
        let restored = cli.json("restore place -k default --as copy").await?;
        ensure!(restored["moment"] == second["moment"], "{restored}");
        ensure!(
            cli.ok("export -k copy").await? == rows && copy.get("k0000").await?.value == first_row
        );
        eventually("the warning has gone", async || {
            ensure!(!warns().await?);
            Ok(())
        })
        .await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_names_a_damaged_file_and_continues_after_its_repair() -> Result<()> {
    with_node("backup-damaged", async |cli, _| {
        run_all(cli, "put a 1\nbackup create place\nput b 2\nbackup create place").await?;
        let path = files(&cli.dir.join("place/data"))?.pop().context("there is a data file")?;
        let (name, whole) =
            (path.file_name().context("it has a name")?.to_string_lossy(), std::fs::read(&path)?);
        for (content, begins) in
            [(whole[1..].to_vec(), false), (whole.iter().map(|byte| !byte).collect(), true)]
        {
            std::fs::write(&path, content)?;
            let (damaged, note) = cli.exits(2, "backup verify place").await?;
            ensure!(damaged.contains(&*name) && note.contains("is damaged"), "{damaged}{note}");
            let (_, error) =
                cli.exits(2, "restore place -k default --as copy --output json").await?;
            ensure!(error.contains("BACKUP_DAMAGED") && error.contains(&*name), "{error}");
            ensure!(cli.ok("admin keyspace list").await?.contains("copy") == begins);
        }
        std::fs::write(&path, whole)?;
        cli.ok("restore place -k default --as copy").await?;
        ensure!(cli.ok("export -k copy").await? == "a\t1\nb\t2\n");

        std::fs::remove_file(&path)?;
        ensure!(cli.exits(2, "backup create place").await?.1.contains("--full"));
        run_all(
            cli,
            "backup create place --full\nbackup prune place --keep 1ms\nbackup verify place",
        )
        .await
    })
    .await
}

/// `released/backup-1` has a full backup of [`CONTENT`] with users, and then [`CHANGES`]. It must never change.
/// Its keys expire in December 2036.
#[tokio::test(flavor = "multi_thread")]
async fn a_backup_of_format_1_is_restored_whole() -> Result<()> {
    with_node("backup-1", async |cli, node| {
        let sample = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/backup-1");
        std::os::unix::fs::symlink(sample, cli.dir.join("sample"))?;
        ensure!(cli.json("restore sample").await?["users"] == 1);
        let (expected, source) = new_cluster(cli, "source").await?;
        run_all(&expected, &[CONTENT, CHANGES].join("\n")).await?;
        // This waits for the causal and eventual writes.
        expected.ok("backup create place").await?;
        let (restored, expected) = (content(cli, node).await?, content(&expected, &source).await?);
        ensure!(restored == expected, "{restored}\nis not\n{expected}");
        let users = node.client().admin().users().await?.users;
        ensure!(users[0].name == "ada" && users[0].has_password && users[0].token_ids.len() == 1);
        Ok(())
    })
    .await
}

/// `released/backup-1-cleared` has the keys a, b, c, x, y and z in two ranges. Its second step was made after the cluster
/// had forgotten the deletes of a, c and z, so it clears both ranges.
#[tokio::test(flavor = "multi_thread")]
async fn keys_stay_deleted_whose_deletes_the_cluster_had_forgotten() -> Result<()> {
    with_node("backup-cleared", async |cli, _| {
        let sample = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/backup-1-cleared");
        std::os::unix::fs::symlink(sample, cli.dir.join("sample"))?;
        cli.ok("restore sample").await?;
        ensure!(cli.ok("export").await? == "b\tnew\nw\tnew\nx\told\ny\told\n");
        Ok(())
    })
    .await
}
