//! Ordinary mistakes with an SDK end in an error or a warning. Each SDK's own fixture starts the nodes.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::FutureExt;
use latitude_client::testing::Node;
use latitude_client::{
    Commit, Error, Keyspace, Level, Reason, Session, Transaction, Tx, WriteTime,
};
use latitude_tests::cli::Cli;
use latitude_tests::fixture::{RunDir, TIMEOUT, binary, turn};
use tokio::process::Command;

use super::install::{self, SDKS, run};

pub(super) async fn passes(project: &Path, script: &str) -> Result<()> {
    let _turn = turn().await;
    let mut shell = Command::new("sh");
    run(shell.args(["-ec", script]).env("LATITUDE_BIN", binary()?).current_dir(project))
        .await
        .map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn python_reports_slips() -> Result<()> {
    latitude_tests::needs!(SDKS);
    passes(install::python().await?, "bin/python source/tests/slips.py").await
}

#[tokio::test(flavor = "multi_thread")]
async fn typescript_reports_slips() -> Result<()> {
    latitude_tests::needs!(SDKS);
    passes(install::typescript().await?, "node source/test/slips.mjs").await
}

#[tokio::test(flavor = "multi_thread")]
async fn go_reports_slips() -> Result<()> {
    latitude_tests::needs!(SDKS);
    install::go().await?;
    passes(Path::new(SDKS), "go -C go test -count=1 ./latitudetest").await
}

#[tokio::test]
async fn the_command_line_warns_that_it_ignores_aws_timeout() -> Result<()> {
    let dir = RunDir::new("aws-timeout")?;
    // A bucket without a name is refused before any request.
    for (place, value, warns) in [("s3://", "1s", true), ("s3://", "", false), (".", "1s", false)] {
        let cli = Cli::new(&[], dir.path()).with_env([("AWS_TIMEOUT", value)]);
        let notes = String::from_utf8(cli.run(&format!("backup list {place}"), b"").await?.stderr)?;
        ensure!(notes.contains("warning: AWS_TIMEOUT is ignored") == warns, "{notes}");
    }
    dir.discard();
    Ok(())
}

#[tokio::test]
async fn rust_reports_slips() -> Result<()> {
    let _turn = turn().await;
    let (node, foreign) = (Node::start(binary()?).await?, Node::start(binary()?).await?);
    let connect = |node: &Node| node.client().keyspace("default").with_timeout(TIMEOUT);
    let keys = &connect(&node);
    Box::pin(only_handles_of_the_cluster_work(keys, &connect(&node), &connect(&foreign))).await?;
    Box::pin(an_unfinished_function_fails(keys)).await?;
    Box::pin(nested_writes_are_not_repeated(keys)).await?;
    Box::pin(a_lost_transaction_names_the_key(keys)).await?;
    ensure!(keys.get("never").await?.value.is_none());

    let (logins, user) =
        (keys.clone().with_accept([Level::Causal]).with_level(Level::Causal), Session::new());
    let version = logins.clone().with_session(user.clone()).put("login", "ada").await?.value;
    ensure!(WriteTime::parse(&version.to_string()) == Some(version));
    let (key, ttl, before) = ("login", Duration::from_secs(1800), user.token());
    ensure!(logins.clone().with_session(user.fork()?).touch(key, ttl).await?.value);
    ensure!(user.token() == before && user.fork()?.token() == before);

    drop(node);
    ensure!(keys.clone().with_timeout(Duration::from_secs(1)).get("k").await.is_err());
    Ok(())
}

fn refused<T>(result: Result<T, Error>, words: &str) -> Result<()> {
    let error = result.err().with_context(|| format!("no error with {words:?}"))?;
    ensure!(error.reason == Reason::ArgumentInvalid && error.message.contains(words), "{error}");
    Ok(())
}

/// Appends an `x` in a transaction of its own.
async fn append(keys: &Keyspace, handle: &Keyspace, key: &str) -> Result<(), Error> {
    let function = |tx: Tx| async move {
        let old = tx.get(handle, key).await?.unwrap_or_default();
        tx.put(handle, key, "x".repeat(old.len() + 1));
        Ok(())
    };
    Box::pin(keys.transaction(function)).await
}

async fn only_handles_of_the_cluster_work(
    keys: &Keyspace,
    same: &Keyspace,
    foreign: &Keyspace,
) -> Result<()> {
    let commit = Commit::new().on(foreign, Transaction::new().put("never", "v"));
    refused(keys.commit(commit).await, "another cluster")?;
    refused(append(keys, foreign, "never").await, "another cluster")?;
    Ok(append(keys, same, "shared").await?)
}

async fn an_unfinished_function_fails(keys: &Keyspace) -> Result<()> {
    for has_begun in [true, false] {
        let function = |tx: Tx| async move {
            tx.put(keys, "never", "v");
            let keys = keys.clone();
            let mut read = Box::pin(async move { tx.get(&keys, "k").await });
            if has_begun {
                assert!(read.as_mut().now_or_never().is_none());
            }
            tokio::spawn(read);
            Ok(())
        };
        refused(Box::pin(keys.transaction(function)).await, "has returned")?;
    }
    let leaked = Box::pin(keys.transaction(|tx| async { Ok(tx) })).await?;
    refused(leaked.get(keys, "k").await, "has returned")
}

async fn nested_writes_are_not_repeated(keys: &Keyspace) -> Result<()> {
    let nest = |read: &'static str, nested: &'static str| {
        Box::pin(keys.transaction(move |tx| async move {
            tx.get(keys, read).await?;
            append(keys, keys, nested).await?;
            keys.put("hot", "v").await.map(drop)
        }))
    };
    refused(nest("never", "never").await, "the outer one has read")?;
    refused(nest("hot", "log").await, "`repeatable()`")?;
    nest("cold", "log").await?;
    ensure!(keys.get("log").await?.value.context("no log")?.bytes == "xx");
    Ok(())
}

async fn a_lost_transaction_names_the_key(keys: &Keyspace) -> Result<()> {
    let function = |tx: Tx| async move {
        tx.get_many(keys, ["warm", "hot"]).await?;
        tx.put(keys, "never", "v");
        keys.put("hot", "v").await.map(drop)
    };
    let hasty = keys.clone().with_timeout(Duration::from_secs(3));
    let error = Box::pin(hasty.transaction(function)).await.err().context("it commits")?;
    ensure!(error.message.contains("\"hot\" in keyspace"), "{error}");
    Ok(())
}
