//! Transactions and updates commit beside steady local writes to their keys, and those writes are still folded.

use std::cell::{Cell, RefCell};

use latitude_client::{Client, Keyspace, Session};
use latitude_sim::workload::KEYSPACE;
use tokio::time::Instant;

use super::*;

/// The time for which a function works after each read.
const WORK: Duration = Duration::from_millis(50);
/// The first run conflicts. A read at the leader can then still need a write that is in flight.
const RUNS_MAX: u32 = 3;
/// The second run begins a postponement of folds, which a later run cannot extend.
const POSTPONEMENT: Duration = SECOND;

/// Runs `work` while a session puts "b", "c" and "x" at causal, every few milliseconds.
async fn beside_writes<T>(writer: &Keyspace, work: impl Future<Output = Result<T>>) -> Result<T> {
    let writer = writer.clone().with_level(Level::Causal);
    let write = async {
        for count in 0.. {
            writer.put(["b", "c", "x"][count % 3], count.to_string()).await?;
        }
        bail!("the writes have ended")
    };
    let work = async {
        sleep(SECOND / 2).await;
        work.await
    };
    tokio::select! {
        biased;
        failed = write => failed,
        result = Box::pin(work) => result,
    }
}

/// Reads keys one after the other, and writes a report. Returns the number of runs, except for a third run that
/// has outlasted the postponement and failed.
async fn report(keys: &Keyspace, read: &[&str], written: &str) -> Result<u32> {
    let starts = &RefCell::new(Vec::new());
    let committed = keys.transaction(|tx| async move {
        starts.borrow_mut().push(Instant::now());
        for key in read {
            tx.get(keys, key).await?;
            sleep(WORK).await;
        }
        tx.put(keys, written, "a report");
        Ok(())
    });
    Box::pin(committed).await?;
    let starts = starts.take();
    let was_late = matches!(starts[..], [_, second, _, fourth] if fourth - second > POSTPONEMENT);
    Ok(u32::try_from(starts.len())? - u32::from(was_late))
}

fn strict(client: &Client) -> Keyspace {
    client.keyspace(KEYSPACE).with_level(Level::Strict)
}

async fn near_all_nodes(script: &Script) {
    let client = script.host.name().clone();
    script.on(move |cluster| cluster.place_near_all_nodes(&client)).await;
}

#[test]
fn a_transaction_commits_beside_steady_local_writes() {
    play(regions(21), registers(), async |script| {
        near_all_nodes(script).await;
        let clients = [1, 2, 3].map(|node| script.host.client_behind(node));
        let session_at = |node: usize| strict(&clients[node - 1]).with_session(Session::new());
        for (writer, node) in [(1, 1), (2, 2), (3, 1)] {
            let (writer, keys) = (session_at(writer), session_at(node));
            let reports = async {
                for (read, written) in [(&["b"][..], "d"), (&["b", "c"], "b"), (&["b", "x"], "y")] {
                    let runs = report(&keys, read, written).await?;
                    ensure!((2..=RUNS_MAX).contains(&runs), "{read:?} took {runs} runs at n{node}");
                }
                Ok(())
            };
            beside_writes(&writer, reports).await?;
        }
        Ok(())
    });
}

#[test]
fn a_transaction_and_an_update_commit_beside_the_writes_of_their_own_session() {
    play(regions(22), registers(), async |script| {
        near_all_nodes(script).await;
        let keys = strict(&script.host.client_behind(1));
        let calls = async {
            ensure!(report(&keys, &["b"], "y").await? <= RUNS_MAX);
            split_and_elect(script, "b").await?;
            let mut runs = 0;
            let update = keys.try_update("b", |_| {
                runs += 1;
                async {
                    sleep(WORK).await;
                    anyhow::Ok(Some("updated".into()))
                }
            });
            Box::pin(update).await?;
            ensure!((2..=RUNS_MAX + 1).contains(&runs), "the update took {runs} runs");
            Ok(())
        };
        beside_writes(&keys, calls).await
    });
}

#[test]
fn a_function_that_reads_a_key_again_sees_its_own_local_write_in_the_end() {
    play(regions(23), registers(), async |script| {
        let keys = &strict(&script.host.client_behind(1));
        let (causal, runs) = (&keys.clone().with_level(Level::Causal), &Cell::new(0));
        let found = keys.transaction(|tx| async move {
            runs.set(runs.get() + 1);
            tx.get(keys, "b").await?;
            if runs.get() <= 2 {
                causal.put("b", runs.get().to_string()).await?;
            }
            tx.put(keys, "d", "a report");
            tx.get(keys, "b").await
        });
        ensure!(Box::pin(found).await?.is_some_and(|value| value == "2"));
        Ok(())
    });
}

#[test]
fn calls_that_never_commit_delay_a_fold_by_a_second_at_most() {
    play(regions(24), registers(), async |script| {
        near_all_nodes(script).await;
        script.send(2, Level::Causal, put("b", "recent")).await?;
        let send = script.host.connect(1)?;
        let postpone = |contended_call| {
            send(wire::Command { contended_call, ..command(Level::Strict, get("a")) })
        };
        sleep(SECOND / 2).await;
        postpone(1).await?;
        script.send(2, Level::Causal, put("c", "late")).await?;
        let began = script.host.now();
        for call in 2.. {
            postpone(call).await?;
            if finds_key(&script.send(1, Level::Strict, get("c")).await?)? {
                break;
            }
            ensure!(script.host.now() - began < 2 * SECOND, "the write is not folded");
        }
        ensure!(script.host.now() - began > SECOND / 2, "the fold was not postponed");
        Ok(())
    });
}
