//! The second run of a transaction sees the plain writes of its session, and keeps its moment beside other writes.
//! Each SDK's own fixture starts the node. `slips::go_reports_slips` runs the cases for Go.

use std::cell::Cell;
use std::time::Duration;

use anyhow::{Context, Result};
use bytes::Bytes;
use futures::FutureExt;
use latitude_client::testing::Node;
use latitude_client::{
    Commit, Error, Keyspace, Level, Operation, Scan, Session, Transaction, Tx, wire,
};
use latitude_tests::fixture::{TIMEOUT, binary, turn};
use tokio::time::sleep;

use super::install;
use super::slips::passes;

/// The runs of a transaction whose second run has kept its moment, or has been checked.
const KEPT: u32 = 2;
const CHECKED: u32 = 3;

#[tokio::test(flavor = "multi_thread")]
async fn python_sees_its_writes_in_a_second_run() -> Result<()> {
    latitude_tests::needs!(SDKS);
    passes(install::python().await?, "bin/python source/tests/own_writes.py").await
}

#[tokio::test(flavor = "multi_thread")]
async fn typescript_sees_its_writes_in_a_second_run() -> Result<()> {
    latitude_tests::needs!(SDKS);
    passes(install::typescript().await?, "node source/test/own-writes.mjs").await
}

#[tokio::test]
async fn rust_sees_its_writes_in_a_second_run() -> Result<()> {
    let _turn = turn().await;
    let node = Node::start(binary()?).await?;
    let client = node.client();
    let counters = wire::CreateKeyspaceRequest {
        name: "counters".into(),
        r#type: wire::ValueType::Counter.into(),
        ..Default::default()
    };
    Box::pin(client.admin().create_keyspace(counters)).await?;
    let [keys, counters] =
        ["default", "counters"].map(|name| client.keyspace(name).with_timeout(TIMEOUT));
    Box::pin(each_kind_of_write_is_seen(&keys)).await?;
    Box::pin(each_kind_of_read_sees_it(&keys, &counters)).await?;
    Box::pin(other_writes_keep_the_moment(&keys, &counters)).await
}

/// Runs a transaction whose first two runs conflict. Its second run awaits `write` and then `read`. Returns the result
/// of `read`, and the number of runs.
async fn second_run<T, W>(
    keys: &Keyspace,
    write: impl Future<Output = Result<W, Error>>,
    read: impl AsyncFnOnce(&Tx) -> Result<T, Error>,
) -> Result<(T, u32)> {
    let other = &keys.clone().with_session(Session::new());
    let (mut steps, mut runs, seen) = (Some((Box::pin(write), read)), 0, &Cell::new(None));
    let function = |tx: Tx| {
        runs += 1;
        let (conflicts, steps) = (runs <= 2, if runs == 2 { steps.take() } else { None });
        Box::pin(async move {
            tx.get_many(keys, ["hot"]).await?;
            if conflicts && keys.name() == "counters" {
                other.add("hot", 1).await?;
            } else if conflicts {
                other.put("hot", "v").await?;
            }
            if let Some((write, read)) = steps {
                let _may_hold_a_lock = write.await?;
                seen.set(Some(Box::pin(read(&tx)).await?));
            }
            Ok::<_, Error>(())
        })
    };
    Box::pin(keys.transaction(function)).await?;
    Ok((seen.take().context("there was no second run")?, runs))
}

async fn sees<W>(
    keys: &Keyspace,
    key: &str,
    write: impl Future<Output = Result<W, Error>>,
) -> Result<()> {
    let seen = Box::pin(second_run(keys, write, async |tx: &Tx| tx.get(keys, key).await)).await?;
    assert_eq!(seen, (Some(Bytes::from("v")), CHECKED), "{key}");
    Ok(())
}

async fn each_kind_of_write_is_seen(keys: &Keyspace) -> Result<()> {
    let other = &keys.clone().with_session(Session::new());
    let (causal, sessionless) =
        (keys.clone().with_level(Level::Causal), keys.clone().without_session());
    sees(keys, "put", keys.put_if_absent("put", "v").boxed_local()).await?;
    sees(keys, "causal", causal.put("causal", "v").boxed_local()).await?;
    sees(&sessionless, "alone", sessionless.put("alone", "v").boxed_local()).await?;

    let batch = keys.batch(vec![Operation::put("a", "v"), Operation::put("batch", "v")]);
    sees(keys, "batch", batch.map(Ok).boxed_local()).await?;
    let group = Transaction::new().if_absent("g/a").put("g/b", "v").put("g/c", "v");
    let commit = Commit::new().on(keys, group);
    sees(keys, "g/c", keys.commit(commit).boxed_local()).await?;
    let single = Transaction::new().put("transact", "v");
    sees(keys, "transact", keys.transact(single).boxed_local()).await?;

    let refused = async {
        other.put("taken", "v").await?;
        keys.put_if_absent("taken", "late").await
    };
    sees(keys, "taken", refused.boxed_local()).await?;
    let cancelled = async {
        let mut put = Box::pin(keys.put("cancelled", "v"));
        while other.get("cancelled").await?.value.is_none() && put.as_mut().now_or_never().is_none()
        {
            sleep(Duration::from_millis(100)).await;
        }
        Ok::<_, Error>(())
    };
    sees(keys, "cancelled", cancelled.boxed_local()).await?;

    let locks = &keys.client().locks().with_timeout(TIMEOUT);
    let _creates_keyspace = Box::pin(locks.try_lock("first", TIMEOUT)).await?;
    sees(locks, "job", locks.try_campaign("job", "v", TIMEOUT).boxed_local()).await
}

async fn each_kind_of_read_sees_it(keys: &Keyspace, counters: &Keyspace) -> Result<()> {
    let scan = async |tx: &Tx| tx.scan(keys, Scan::prefix("row/")).await.map(|rows| rows.len());
    assert_eq!(second_run(keys, keys.put("row/1", "v").boxed_local(), scan).await?, (1, CHECKED));
    let sum = async |tx: &Tx| tx.counter(counters, "sum").await;
    let add = counters.add("sum", 7).boxed_local();
    assert_eq!(second_run(counters, add, sum).await?, (7, CHECKED));
    // The run keeps the value of its first read, so it must be checked.
    let again = async |tx: &Tx| tx.get_many(keys, ["hot"]).await.map(drop);
    assert_eq!(second_run(keys, keys.put("hot", "v").boxed_local(), again).await?.1, CHECKED);
    Ok(())
}

async fn other_writes_keep_the_moment(keys: &Keyspace, counters: &Keyspace) -> Result<()> {
    let writes = async {
        // These exceed the memory of the run's record.
        let long = |n: u32| Operation::put(format!("log/{n:04000}"), "v");
        for result in keys.batch((0..300).map(long).collect()).await {
            result?;
        }
        keys.put("cold0", "v").await?;
        counters.add("cold", 1).await?;
        let checks = Transaction::new().if_absent("cold").put("checked", "v");
        keys.commit(Commit::new().on(keys, checks)).await?;
        keys.clone().with_session(Session::new()).put("cold", "v").await
    };
    let read = async |tx: &Tx| {
        let rows = tx.scan(keys, Scan::prefix("cold/")).await?;
        Ok::<_, Error>((tx.get(keys, "cold").await?, rows.len()))
    };
    assert_eq!(second_run(keys, writes.boxed_local(), read).await?, ((None, 0), KEPT));
    Ok(())
}
