//! The first run of a function reads without a round, and nothing stale leaves it.

use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, resume_unwind};

use bytes::Bytes;
use futures::FutureExt;
use latitude_client::{Error, Keyspace, Tx};
use latitude_rpc::pb::peer::Class;
use latitude_sim::workload::KEYSPACE;

use super::super::script::put;
use super::*;

const ONE_WAY: Duration = ms(50);
const LAG: Duration = ms(400);

/// Plays a script with the ranges of `a` and `z`. It gets the node near the client, and the distant leader.
fn between_regions(seed: u64, script: impl AsyncFnOnce(&Script, u32, u32) -> Result<()> + 'static) {
    let layout = Layout { far: (ONE_WAY, ONE_WAY), ..regions(seed) };
    play(layout, split_at(&["m"]), async move |played| {
        let [near, leader, _] = played.nearest_first().await;
        played.host.client.admin().pause_rebalancer(true).await?;
        for key in ["a", "z"] {
            played.lead(key, leader).await?;
            played.strict().put(key, "old").await?;
        }
        sleep(SECOND).await;
        script(played, near, leader).await
    });
}

/// Appends to `a` and `z`. Returns the value of `a` in each run, and how long the first read took.
async fn append(keyspace: &Keyspace) -> Result<(Vec<Bytes>, Duration)> {
    let runs = &RefCell::new(Vec::new());
    let function = |tx: Tx| async move {
        let began = Instant::now();
        tx.get_many(keyspace, ["a", "z"]).await?;
        let value = tx.get(keyspace, "a").await?.unwrap_or_default();
        for key in ["a", "z"] {
            tx.put(keyspace, key, [&value[..], b"+"].concat());
        }
        runs.borrow_mut().push((value, began.elapsed()));
        Ok(())
    };
    keyspace.transaction(function).await?;
    let took = runs.borrow()[0].1;
    Ok((runs.take().into_iter().map(|(value, _)| value).collect(), took))
}

/// Writes `a` through the leader, while the near node gets no entries for a while.
async fn overtake(script: &Script, near: u32, leader: u32) -> Result<wire::Reply> {
    let client = script.host.name().clone();
    script.on(move |cluster| cluster.place_near_all_nodes(&client)).await;
    script.on(move |cluster| cluster.delay_lane(leader, near, Class::Raft, LAG)).await;
    Ok(script.send(leader, Level::Strict, put("a", "new")).await?)
}

async fn read_first(script: &Script, node: u32, token: Bytes) -> Result<Option<Bytes>> {
    let read = Operation::GetMany(wire::GetMany { keys: vec!["a".into()] });
    let read = wire::Command { may_be_stale: true, token, ..command(Level::Strict, read) };
    match script.host.send(node, read).await?.result {
        Some(wire::reply::Result::GetMany(got)) => Ok(got.results[0].value.clone()),
        other => bail!("{other:?} is not the result of a read"),
    }
}

#[test]
fn successive_transactions_of_a_session_read_without_a_round_and_run_once() {
    between_regions(1, async |script, _, _| {
        let keyspace = script.host.client.keyspace(KEYSPACE);
        for expected in ["old", "old+", "old++"] {
            let (began, (runs, took)) = (Instant::now(), append(&keyspace).await?);
            ensure!(runs == [expected] && took < ONE_WAY, "{runs:?} after {took:?}");
            ensure!(began.elapsed() < 4 * ONE_WAY, "all of it took {:?}", began.elapsed());
        }
        Ok(())
    });
}

#[test]
fn a_stale_value_costs_one_more_run_and_loses_no_write() {
    between_regions(2, async |script, near, leader| {
        overtake(script, near, leader).await?;
        let (runs, _) = append(&script.strict()).await?;
        ensure!(runs == ["old", "new"], "{runs:?}");
        Ok(())
    });
}

#[test]
fn a_function_without_writes_passes_on_no_stale_result_or_error() {
    for fails in [false, true] {
        between_regions(3, async move |script, near, leader| {
            overtake(script, near, leader).await?;
            let (keyspace, runs) = (&script.strict(), &RefCell::new(0));
            let function = |tx: Tx| async move {
                *runs.borrow_mut() += 1;
                match tx.get(keyspace, "a").await?.unwrap_or_default() {
                    value if fails && value == "old" => Err(Error::new(Reason::Internal, "stale")),
                    value => Ok(value),
                }
            };
            ensure!(keyspace.transaction(function).await? == "new" && *runs.borrow() >= 2);
            Ok(())
        });
    }
}

#[test]
fn only_a_panic_with_current_values_reaches_the_caller() {
    between_regions(3, async |script, near, leader| {
        overtake(script, near, leader).await?;
        let keyspace = &script.strict();
        let function = |tx: Tx| async move {
            match tx.get(keyspace, "a").await? {
                // Unlike `panic!`, this skips the simulation's panic hook.
                Some(value) => resume_unwind(Box::new(value)),
                None => Ok(()),
            }
        };
        let ended = AssertUnwindSafe(keyspace.transaction(function)).catch_unwind().await;
        let value = ended.err().and_then(|panic| panic.downcast::<Bytes>().ok());
        ensure!(value.is_some_and(|value| *value == "new"));
        Ok(())
    });
}

#[test]
fn a_replica_that_lacks_an_entry_of_the_session_reads_strictly() {
    between_regions(4, async |script, near, leader| {
        let written = overtake(script, near, leader).await?;
        ensure!(read_first(script, near, Bytes::new()).await?.is_some_and(|value| value == "old"));
        ensure!(read_first(script, near, written.token).await?.is_some_and(|value| value == "new"));
        Ok(())
    });
}

#[test]
fn a_first_run_sees_the_unfolded_writes_of_its_session_and_of_its_node() {
    between_regions(5, async |script, near, leader| {
        script.on(move |cluster| cluster.delay_lane(near, leader, Class::Stream, ms(150))).await;
        let own = script.host.client.keyspace(KEYSPACE);
        for (writer, value) in [(own.clone(), "own"), (script.strict(), "other")] {
            writer.with_level(Level::Causal).put("a", value).await?;
            let (runs, _) = append(&own).await?;
            ensure!(runs == [value], "{runs:?}");
        }
        Ok(())
    });
}

#[test]
fn a_first_run_returns_no_key_that_is_due() {
    between_regions(6, async |script, near, leader| {
        script.strict().with_ttl(SECOND).put("a", "brief").await?;
        script.on(move |cluster| cluster.delay_lane(leader, near, Class::Raft, LAG)).await;
        sleep(SECOND).await;
        ensure!(read_first(script, near, Bytes::new()).await?.is_none());
        Ok(())
    });
}

#[test]
fn a_first_run_sees_the_last_renewal_of_a_lock() {
    let layout = Layout { far: (ONE_WAY, ONE_WAY), ..regions(8) };
    play(layout, wire::CreateKeyspaceRequest { log_only: true, ..split_at(&[]) }, async |script| {
        let [near, leader, _] = script.nearest_first().await;
        script.lead("a", leader).await?;
        // A renewal through the near node would reach its replica before the leader's.
        let at_leader = script.host.client_of(leader).keyspace(KEYSPACE);
        let _lock = at_leader.try_lock("a", 6 * SECOND).await?.context("it is held")?;
        let client = script.host.name().clone();
        script.on(move |cluster| cluster.place_near_all_nodes(&client)).await;
        script.on(move |cluster| cluster.delay_lane(leader, near, Class::Raft, LAG)).await;
        let expiry = async |node, may_be_stale| {
            let read = Operation::GetMany(wire::GetMany { keys: vec!["a".into()] });
            let read = wire::Command { may_be_stale, ..command(Level::Strict, read) };
            match script.host.send(node, read).await?.result {
                Some(wire::reply::Result::GetMany(got)) => {
                    Ok(got.results[0].expiry.context("the lock has ended")?.at_unix_ms)
                }
                other => bail!("{other:?} is not the result of a read"),
            }
        };
        // The leader applies a renewal while the near node still waits for its entry.
        let first = expiry(leader, false).await?;
        while expiry(leader, false).await? == first {}
        ensure!(expiry(near, true).await? > first);
        Ok(())
    });
}

#[test]
fn in_a_region_that_is_cut_off_a_transaction_fails_with_a_known_outcome() {
    between_regions(7, async |script, near, _| {
        script.on(move |cluster| cluster.isolate(near)).await;
        sleep(10 * SECOND).await;
        let error = read_first(script, near, Bytes::new()).await.err().context("it has read")?;
        ensure!(error.downcast::<Error>()?.reason == Reason::NoQuorum);
        Ok(())
    });
}
