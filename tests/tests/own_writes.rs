//! A program always sees its own last write, at any combination of levels: with the SDK, with and without a
//! session, with single commands, and with bare gRPC.
//!
//! One keyspace has the default level strict. The other has causal, as keyspaces of earlier versions do. Each
//! write is followed at once by a strict read of the same key.

use std::path::Path;

use anyhow::{Result, ensure};
use bytes::Bytes;
use latitude_client::{CasOutcome, Client, Level, Session, wire};
use latitude_tests::cli::Cli;
use latitude_tests::raw::{Raw, command, get, put};
use latitude_tests::single::Single;
use wire::reply::Result as Reply;

const TIMES: u32 = 200;
const CAUSAL: &str = "causal";
const KEYSPACES: [(&str, Level); 2] = [("default", Level::Strict), (CAUSAL, Level::Causal)];

/// A cluster of one node with both keyspaces. Its store is removed with the directory.
async fn node() -> Result<(Single, tempfile::TempDir)> {
    let dir = tempfile::tempdir()?;
    let node = Single::start(&dir.path().join("store"), Single::free_address()?, &[])?;
    node.serves().await?;
    let request = wire::CreateKeyspaceRequest {
        name: CAUSAL.into(),
        default_level: wire::Level::Causal as i32,
        ..wire::CreateKeyspaceRequest::default()
    };
    node.client().admin().create_keyspace(request).await?;
    Ok((node, dir))
}

async fn never_missed(client: &Client) -> Result<()> {
    for (name, default) in KEYSPACES {
        let keyspace = client.keyspace(name);
        let strict = keyspace.clone().with_level(Level::Strict);
        for turn in 0..TIMES {
            let key = format!("k{}", turn % 3);
            let written = keyspace.put(&key, turn.to_string()).await?;
            let level = written.receipt.and_then(|receipt| receipt.level_given);
            ensure!(level == Some(default), "in {name} a put is {level:?}");
            let read = strict.get(&key).await?.value.map(|value| value.bytes);
            ensure!(read == Some(turn.to_string().into()), "in {name}, turn {turn}: {read:?}");
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_strict_read_sees_the_clients_last_write_at_the_default_level() -> Result<()> {
    let (node, _store) = node().await?;
    never_missed(&node.client()).await?;
    never_missed(&node.client().without_session()).await?;
    node.stop().await
}

/// Many tasks run at once, each operation uses another level than the one before, and no task names a session.
#[tokio::test(flavor = "multi_thread")]
async fn tasks_that_share_a_client_mix_levels_and_miss_nothing() -> Result<()> {
    let (node, _store) = node().await?;
    let client = node.client();
    let tasks = (0..8u32).map(|task| {
        let keyspace = client.clone().keyspace(CAUSAL);
        tokio::spawn(async move {
            // Alternate local and log writes of one key. Eventual reads are left out: they guarantee nothing.
            for turn in 0..TIMES {
                let writes = Level::ALL[turn as usize % 4];
                let reads = Level::ALL[(turn / 4) as usize % 3];
                let (key, value) = (format!("task {task}"), turn.to_string());
                keyspace.clone().with_level(writes).put(&key, value.clone()).await?;
                let read = keyspace.clone().with_level(reads).get(&key).await?.value;
                let read = read.map(|value| value.bytes);
                ensure!(read == Some(value.into()), "{writes} put, {reads} get: {read:?}");
            }
            Ok(())
        })
    });
    for task in futures::future::try_join_all(tasks).await? {
        task?;
    }
    let token = client.session().and_then(Session::token).unwrap_or_default();
    ensure!((1..400).contains(&token.len()), "the client's token has {} characters", token.len());
    node.stop().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_strict_get_sees_the_previous_commands_write_at_the_default_level() -> Result<()> {
    let (node, _store) = node().await?;
    let cli = Cli::new(&[node.address()], Path::new("."));
    for (name, _) in KEYSPACES {
        for turn in 0..TIMES {
            cli.ok(&format!("put k {turn} --keyspace {name}")).await?;
            let got = cli.ok(&format!("get k --keyspace {name} --level strict")).await?;
            ensure!(got == format!("{turn}\n"), "in {name}, turn {turn}: {got}");
        }
    }
    node.stop().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_grpc_client_without_a_session_reads_its_last_default_level_write() -> Result<()> {
    let (node, _store) = node().await?;
    let raw = Raw::to(node.address())?;
    for (name, default) in KEYSPACES {
        for turn in 0..TIMES {
            let value = Bytes::from(turn.to_string());
            let unspecified = wire::Level::Unspecified as i32;
            let put = command(name, put("k", value.clone()));
            let written = raw.execute(wire::Command { level: unspecified, ..put }).await?;
            let level = written.receipt.map(|receipt| receipt.level_given().as_str_name());
            let expected = match default {
                Level::Strict => wire::Level::Strict,
                _ => wire::Level::Causal,
            };
            ensure!(level == Some(expected.as_str_name()), "in {name} a put is {level:?}");
            let reads = [wire::Level::Strict, wire::Level::Sequential][turn as usize % 2] as i32;
            let got = wire::Command { level: reads, ..command(name, get("k")) };
            let read = match raw.execute(got).await?.result {
                Some(Reply::Get(got)) => got.value,
                other => anyhow::bail!("no answer to a get: {other:?}"),
            };
            ensure!(read == Some(value), "in {name}, turn {turn}: {read:?}");
        }
    }
    node.stop().await
}

/// The state that a condition is checked against must include the local write just before it.
#[tokio::test(flavor = "multi_thread")]
async fn a_condition_without_a_session_sees_the_last_local_write() -> Result<()> {
    let (node, _store) = node().await?;
    let raw = Raw::to(node.address())?;
    for turn in 0..TIMES {
        let put = wire::Command {
            level: wire::Level::Causal as i32,
            ..command(CAUSAL, put("k", turn.to_string()))
        };
        raw.execute(put).await?;
        let swap = latitude_tests::raw::swap("k", Some(&turn.to_string()), "swapped");
        match raw.execute(command(CAUSAL, swap)).await?.result {
            Some(Reply::CompareAndSet(swapped)) => ensure!(swapped.applied, "turn {turn}"),
            other => anyhow::bail!("no answer to a compare-and-set: {other:?}"),
        }
    }
    node.stop().await
}

/// Two workers share a node, and each has its own session.
#[tokio::test(flavor = "multi_thread")]
async fn a_condition_with_a_session_sees_the_local_write_of_another_client() -> Result<()> {
    let (node, _store) = node().await?;
    let (first, second) = (node.client().keyspace(CAUSAL), node.client().keyspace(CAUSAL));
    second.put("warm", "up").await?;
    for turn in 0..TIMES {
        let key = format!("k{turn}");
        first.put(&key, "first").await?;
        let outcome = second.put_if_absent(&key, "second").await?.value;
        ensure!(matches!(outcome, CasOutcome::Mismatch { .. }), "turn {turn}: {outcome:?}");
    }
    node.stop().await
}
