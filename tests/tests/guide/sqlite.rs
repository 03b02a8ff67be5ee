//! Runs the handler and the command of `docs/guide/sqlite.md` through a crash of the consumer and a reset.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use latitude_tests::fixture::turn;

use super::shell::Shell;
use super::{ROOT, run_page};

const PAGE: &str = "docs/guide/sqlite.md";
const HANDLER: &str = "-- python3 handler.py";

/// Kills the runner after the handler has committed its fourth event, so that the next runner repeats that event.
const CRASH: &str = "tee -a delivered | python3 handler.py
[ $(wc -l < delivered) -lt 4 ] || kill -KILL $(cat runner.pid)";

/// Prints the rows of a query as `latitude scan` does.
const QUERY: &str = "import sqlite3, sys
for row in sqlite3.connect('orders.db').execute(sys.argv[1]):
    print(*row, sep='\\t')";

/// The last command waits for the expiry.
const WRITES: &str = "latitude put o/1 paid && latitude put o/1 shipped \
    && latitude put o/2 new && latitude put o/2 paid && latitude delete o/2 \
    && latitude put o/3 new && latitude put o/4 held --ttl 1s \
    && latitude watch --key o/4 --since 1m --count 2";

const CHANGES: &str = "\
o/1 put new paid
o/1 put paid shipped
o/2 put None new
o/2 put new paid
o/2 delete paid None
o/3 put None new
o/4 put None held
o/4 expire held None
";

/// Makes changes that are not kept.
const GAP: &str = "latitude admin keyspace set orders --keep-changes none \
    && latitude delete o/1 && latitude put o/5 new \
    && latitude admin keyspace set orders --keep-changes 24h";

#[tokio::test(flavor = "multi_thread")]
async fn the_table_equals_the_keyspace_after_a_crash_and_a_reset() -> Result<()> {
    latitude_tests::needs!(SDKS);
    let _turn = turn().await;
    let mut shell = Shell::start().await?;
    run_page(PAGE, &mut shell).await?;
    let page = fs::read_to_string(Path::new(ROOT).join(PAGE))?;
    let command = block(&page, "sh")?.trim().strip_suffix(HANDLER).context("another handler")?;
    let consume = format!("{command} --until-idle {HANDLER}");
    let crash = format!("echo $$ > runner.pid; exec {command} --batch-size 2 -- sh crash.sh");
    let handler = block(&page, "python")?;
    let files =
        [("handler.py", handler), ("query.py", QUERY), ("crash.sh", CRASH), ("run.sh", &crash)];
    for (name, text) in files {
        fs::write(shell.home().join(name), text)?;
    }
    shell.run("export LATITUDE_KEYSPACE=orders").await?;
    shell.run(&consume).await?;
    check(&mut shell, "").await?;

    shell.run(WRITES).await?;
    shell.run("sh run.sh; test $? = 137").await?;
    let applied = changes(&mut shell).await?;
    ensure!(CHANGES.starts_with(&applied) && applied != CHANGES, "not in mid-run:\n{applied}");
    // This saves the wait for the lock of the dead runner.
    shell.run("latitude delete sqlite/lock -k consumers").await?;
    shell.run(&consume).await?;
    check(&mut shell, CHANGES).await?;

    shell.run(GAP).await?;
    shell.run(&consume).await?;
    check(&mut shell, CHANGES).await?;
    shell.passed();
    Ok(())
}

/// The first block of a page in this language.
fn block<'a>(page: &'a str, language: &str) -> Result<&'a str> {
    let (_, rest) = page.split_once(&format!("```{language}\n")).context("a block is missing")?;
    Ok(rest.split_once("```").context("a block is not closed")?.0)
}

async fn changes(shell: &mut Shell) -> Result<String> {
    let query = "python3 query.py 'SELECT key, event, old, new FROM changes ORDER BY rowid'";
    Ok(shell.run(query).await?.replace('\t', " "))
}

/// Compares the table `orders` with the keyspace, and the table `changes` with `expected`.
async fn check(shell: &mut Shell, expected: &str) -> Result<()> {
    let table = shell.run("python3 query.py 'SELECT * FROM orders ORDER BY key'").await?;
    let keyspace = shell.run("latitude scan --prefix o/").await?;
    ensure!(table == keyspace, "the table:\n{table}the keyspace:\n{keyspace}");
    let recorded = changes(shell).await?;
    ensure!(recorded == expected, "{recorded}");
    Ok(())
}
