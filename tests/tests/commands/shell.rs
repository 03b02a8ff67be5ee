//! Ctrl-C in the interactive shell.

use std::fmt::Write;

use anyhow::Result;
use latitude_tests::eventually;
use latitude_tests::fixture::{RunDir, TIMEOUT, binary};
use tokio::net::TcpListener;
use tokio::process::Command;
use tokio::time::timeout;

use super::{Cli, Running, next_line, with_node};

const CTRL_C: &str = "\x03";

/// Starts a shell on a pseudo-terminal. All its output arrives on stdout.
async fn shell(cli: &Cli) -> Result<Running> {
    let line = format!("exec \"$PROGRAM\" shell --to {}", cli.to);
    let mut command = Command::new("script");
    command.args(["--quiet", "--flush", "--return", "--command", &line, "/dev/null"]);
    command.env_clear().env("PATH", std::env::var("PATH")?);
    command.env("PROGRAM", binary()?.canonicalize()?).current_dir(&cli.dir).kill_on_drop(true);
    let mut shell = Running::spawn(command)?;
    next_line(&mut shell.out, "Type `help`").await?;
    Ok(shell)
}

/// Types `keys`, and waits for a line that contains `reply`.
async fn press(shell: &mut Running, keys: &str, reply: &str) -> Result<()> {
    shell.send(keys).await?;
    next_line(&mut shell.out, reply).await.map(drop)
}

async fn quit(mut shell: Running) -> Result<()> {
    shell.send("quit\n").await?;
    shell.exits(0).await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(target_os = "linux"), ignore = "needs `script` of util-linux")]
async fn an_interrupted_deletion_of_a_prefix_prints_its_count() -> Result<()> {
    let dir = RunDir::new("shell-delete")?;
    let silent = TcpListener::bind("127.0.0.1:0").await?;
    let mut shell = shell(&Cli::new(&[silent.local_addr()?], dir.path())).await?;
    shell.send("delete --prefix p/ --yes --timeout 10m\n").await?;
    let _connection = timeout(TIMEOUT, silent.accept()).await??;
    press(&mut shell, CTRL_C, "interrupted: 0 keys deleted so far").await?;
    quit(shell).await?;
    dir.discard();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(target_os = "linux"), ignore = "needs `script` of util-linux")]
async fn an_interrupted_import_prints_its_summary() -> Result<()> {
    with_node("shell-import", async |cli, _| {
        let mut rows = String::new();
        for number in 0..1_000_000 {
            writeln!(rows, "k{number}\tv")?;
        }
        std::fs::write(cli.dir.join("rows.tsv"), rows)?;
        let mut shell = shell(cli).await?;
        shell.send("import rows.tsv\n").await?;
        eventually("the import has begun", async || cli.ok("get k10").await).await?;
        press(&mut shell, CTRL_C, " written").await?;
        next_line(&mut shell.out, "interrupted: rows in flight").await?;
        quit(shell).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(target_os = "linux"), ignore = "needs `script` of util-linux")]
async fn a_cancelled_question_changes_nothing_and_leaves_the_next_line_to_the_shell() -> Result<()>
{
    with_node("shell-question", async |cli, _| {
        cli.ok("admin keyspace create users").await?;
        cli.ok("put p/1 survivor").await?;
        let mut shell = shell(cli).await?;
        let delete = ("delete --prefix p/\n", "[y/N]");
        let remove = ("admin keyspace drop users\n", "all its keys. Type users to confirm:");
        for (line, question) in [delete, remove, ("admin node forget n1\n", "to confirm:")] {
            press(&mut shell, line, question).await?;
            press(&mut shell, CTRL_C, "cancelled: nothing was changed").await?;
            press(&mut shell, "get p/1\n", "survivor").await?;
        }
        for ((line, question), answer, result) in
            [(delete, "y\n", "1 key deleted"), (remove, "users\n", "Dropped keyspace users")]
        {
            press(&mut shell, line, question).await?;
            press(&mut shell, answer, result).await?;
        }
        quit(shell).await
    })
    .await
}
