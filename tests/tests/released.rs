//! The stores of earlier releases open with the same content.
//!
//! `released/store-N` is the store of one node, written by the first release of format N. `store-splits` has ranges
//! that have split; its node was killed. `store-expiry` has TTLs, locks, transactions and keyspace options.
//! `store-folds` has ranges whose folds replace dependencies: those of `default` in its tables, and that of `late` in the
//! journal of its killed node.

mod cluster;
mod expiry;

use std::fs;
use std::path::Path;
use std::process::Output;

use anyhow::{Context, Result, ensure};
use latitude_tests::cli::Cli;
use latitude_tests::fixture::RunDir;
use latitude_tests::single::Single;

/// Rows of the keyspace `logonly` in `store-1`.
const LOG_ONLY_ROWS: usize = 2_000;

/// Runs the program in `dir` with a command line for a node.
fn latitude(dir: &Path, node: &Single, line: &str) -> Result<Output> {
    let (name, rest) = line.split_once(' ').unwrap_or((line, ""));
    let mut command = Cli::new(&[node.address()], dir).command(name)?.into_std();
    command.args(rest.split_terminator(' '));
    command.output().context("the program cannot be started")
}

fn copy(from: &Path, to: &Path) -> Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy(&entry.path(), &target)?;
        } else {
            fs::copy(entry.path(), target)?;
        }
    }
    Ok(())
}

/// Starts a node on a copy of a released store.
async fn start(dir: &RunDir, name: &str) -> Result<Single> {
    let store = dir.path().join("store");
    copy(&Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released").join(name), &store)?;
    let node = Single::start(&store, Single::free_address()?, &[])?;
    node.serves().await?;
    Ok(node)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_store_of_format_1_opens_with_the_same_content() -> Result<()> {
    let dir = RunDir::new("released-store")?;
    let node = start(&dir, "store-1").await?;

    let mut wrong = Vec::new();
    for level in ["strict", "causal"] {
        for (line, expected) in [
            ("get alpha", "1\n"),
            ("get gamma", "two words\n"),
            ("scan --keyspace reg", "a\t1\nh\t2\nq\t3\n"),
            ("scan --keyspace counter", "gone\t0\nlikes\t42\n"),
            ("scan --keyspace set", "cart\tmilk\n"),
            ("scan --keyspace map", "user\tcity=rome\tname=ada\n"),
            ("scan --keyspace flag", "dark\ton\n"),
            ("scan --keyspace siblings", "doc\tx\n"),
        ] {
            let line = format!("{line} --level {level}");
            let found = latitude(dir.path(), &node, &line)?;
            let text = String::from_utf8_lossy(&found.stdout);
            if text != expected {
                let stderr = String::from_utf8_lossy(&found.stderr);
                wrong.push(format!("{line}: {text:?} instead of {expected:?} {stderr}"));
            }
        }
    }
    ensure!(wrong.is_empty(), "{}", wrong.join("\n"));

    let exported =
        latitude(dir.path(), &node, "export --keyspace logonly --level strict --format jsonl")?;
    let expected: String = (0..LOG_ONLY_ROWS)
        .map(|row| {
            format!("{{\"key\":\"k{row:05}\",\"value\":\"{}\"}}\n", format!("v{row}-").repeat(20))
        })
        .collect();
    ensure!(exported.stdout == expected.as_bytes(), "the export of `logonly` differs");

    let written = latitude(dir.path(), &node, "put alpha 2 --level strict")?;
    ensure!(written.status.success(), "{}", String::from_utf8_lossy(&written.stderr));
    node.stop().await?;
    dir.discard();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_with_split_ranges_opens_and_splits_further() -> Result<()> {
    let dir = RunDir::new("released-splits")?;
    let node = start(&dir, "store-splits").await?;
    for (line, expected) in [
        ("scan --level strict", "a\t1\nh\t1\nx\t2\n"),
        ("scan --level causal --keyspace likes", "a\t2\nh\t2\nx\t5\n"),
        ("admin range split m", "r4 already starts at \"m\".\n"),
        ("admin range split r4", ""),
        ("admin range split t", "Split r4 of default: the new range r7 starts at \"t\".\n"),
        ("scan --level strict --reverse", "x\t2\nh\t1\na\t1\n"),
    ] {
        let found = latitude(dir.path(), &node, line)?;
        ensure!(found.stdout == expected.as_bytes(), "{line}: {found:?}");
    }
    node.stop().await?;
    dir.discard();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_whose_folds_replace_dependencies_opens_and_folds_further() -> Result<()> {
    let dir = RunDir::new("released-folds")?;
    let node = start(&dir, "store-folds").await?;
    for (line, expected) in [
        ("scan --level strict", Some("a\t2\nx\t2\n")),
        ("scan --level strict --keyspace late", Some("a\t2\n")),
        ("put x 3 --level causal --session mine", None),
        ("scan --level strict --session mine", Some("a\t2\nx\t3\n")),
    ] {
        let found = latitude(dir.path(), &node, line)?;
        let is_expected = expected.is_none_or(|expected| found.stdout == expected.as_bytes());
        ensure!(found.status.success() && is_expected, "{line}: {found:?}");
    }
    node.stop().await?;
    dir.discard();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_store_of_format_2_opens_with_the_same_content() -> Result<()> {
    check_journal("store-2", |key| key.repeat(400)).await
}

/// Both of its segments have packed values.
#[tokio::test(flavor = "multi_thread")]
async fn the_store_of_format_3_opens_with_the_same_content() -> Result<()> {
    check_journal("store-3", |key| (0..300).map(|at| format!("{key}{}", at * at)).collect()).await
}

/// Rows point into the first segment of the store's journal. The second one must be replayed: the node was killed.
async fn check_journal(store: &str, value: fn(&str) -> String) -> Result<()> {
    let dir = RunDir::new(&format!("released-{store}"))?;
    let node = start(&dir, store).await?;
    let expected = ["a", "b", "c", "d"].map(|key| format!("{key}\t{}\n", value(key))).concat();
    // The strict read waits until the log is applied. `d` is a causal write that may not be folded yet.
    for (line, expected) in
        [("get c --level strict", value("c") + "\n"), ("scan --level eventual", expected)]
    {
        let found = latitude(dir.path(), &node, line)?;
        ensure!(found.stdout == expected.as_bytes(), "{line}: {found:?}");
    }
    node.stop().await?;
    dir.discard();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drop_of_the_default_keyspace_is_refused_without_a_question() -> Result<()> {
    let dir = RunDir::new("released-default")?;
    let node = Single::start(&dir.path().join("store"), Single::free_address()?, &[])?;
    node.serves().await?;
    let done = latitude(dir.path(), &node, "admin keyspace drop default")?;
    let stderr = String::from_utf8_lossy(&done.stderr);
    ensure!(done.status.code() == Some(2) && stderr.contains("cannot be dropped"), "{done:?}");
    node.stop().await?;
    dir.discard();
    Ok(())
}
