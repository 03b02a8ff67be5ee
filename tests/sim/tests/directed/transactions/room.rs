//! The writes that a full disk and a full keyspace accept.

mod effects;
mod hand_over;

use anyhow::{Result, ensure};
use latitude_client::wire::command::Operation;
use latitude_client::{Level, Reason, Transaction, wire};
use tokio::time::sleep;

use super::super::script::{SECOND, Script, command, layout, play, put, split_at};
use super::{Write, commit, ensure_refused, result, until_settled, write};

const LIMIT: u64 = 1000;

fn limited() -> wire::CreateKeyspaceRequest {
    wire::CreateKeyspaceRequest { max_size_bytes: LIMIT, ..split_at(&["m"]) }
}

fn delete(key: &str) -> wire::CommitWrite {
    write(Write::Delete(wire::Delete { key: key.to_owned().into(), ..Default::default() }))
}

fn put_of(key: &str, len: usize) -> wire::Put {
    wire::Put { key: key.to_owned().into(), value: vec![0; len].into(), ..Default::default() }
}

fn exists(key: &'static str) -> wire::CommitCondition {
    let expected = Some(wire::condition::Expected::Exists(true));
    let condition = Some(wire::Condition { key: key.into(), expected });
    wire::CommitCondition { condition, ..Default::default() }
}

/// Waits for a count, its report and the next poll, and then checks the size that each node knows.
async fn ensure_size(script: &Script, expected: u64) -> Result<()> {
    sleep(8 * SECOND).await;
    for node in script.on(|cluster| cluster.nodes()).await {
        let keyspaces = script.host.client_of(node).admin().keyspaces().await?;
        let sizes: Vec<_> = keyspaces.iter().filter_map(|keyspace| keyspace.size_bytes).collect();
        ensure!(sizes == [expected], "n{node} has {sizes:?}, not {expected}");
    }
    Ok(())
}

/// Writes 200 bytes in each of six keys. Neither range alone exceeds [`LIMIT`].
async fn fill(script: &Script) -> Result<()> {
    for key in ["a", "b", "c", "x", "y", "z"] {
        script.strict().put(key, vec![0; 199]).await?;
    }
    Ok(())
}

/// Runs transactions in one range and in two. They leave the keys "y" and "z".
async fn only_transactions_that_add_data_fail(script: &Script, reason: Reason) -> Result<()> {
    for key in ["d", "w"] {
        let writes = vec![delete("a"), write(Write::Put(put_of(key, 200)))];
        ensure_refused(&script.host.send(1, commit(writes)).await, reason)?;
    }
    for (checked, deleted) in [
        (["a", "b"], vec![]),
        (["a", "z"], vec![]),
        (["a", "b"], vec!["a"]),
        (["b", "z"], vec!["b", "x"]),
    ] {
        let (conditions, writes) =
            (checked.map(exists).into(), deleted.into_iter().map(delete).collect());
        let request =
            command(Level::Strict, Operation::Commit(wire::Commit { conditions, writes }));
        ensure!(result(script.host.send(1, request).await)?.applied, "{checked:?}");
    }
    script.strict().transact(Transaction::new().if_exists("c").delete("c")).await?;
    until_settled(script).await
}

#[test]
fn a_full_follower_coordinates_transactions_that_add_data() {
    play(layout(7, 3), split_at(&["m"]), async |script| {
        script.on(|cluster| cluster.set_free_space(1, 1 << 20)).await;
        sleep(5 * SECOND).await;
        for keys in [["a", "b"], ["c", "x"]] {
            let writes = keys
                .map(|key| write(Write::Put(wire::Put { key: key.into(), ..Default::default() })));
            ensure!(result(script.host.send(1, commit(writes.into())).await)?.applied);
        }
        until_settled(script).await
    });
}

#[test]
fn full_disks_accept_transactions_that_add_no_data() {
    play(layout(1, 3), split_at(&["m"]), async |script| {
        fill(script).await?;
        for node in 1..=3 {
            script.on(move |cluster| cluster.set_free_space(node, 1 << 20)).await;
        }
        sleep(4 * SECOND).await;
        only_transactions_that_add_data_fail(script, Reason::DiskFull).await
    });
}

#[test]
fn a_full_keyspace_accepts_writes_again_after_deletes() {
    play(layout(2, 4), limited(), async |script| {
        fill(script).await?;
        ensure_size(script, 1200).await?;
        script.split("y").await?;
        for _ in 0..10 {
            ensure_refused(
                &script.send(1, Level::Strict, put("k", "v")).await,
                Reason::ValueTooLarge,
            )?;
            sleep(SECOND / 2).await;
        }
        script.lead("a", script.nodes_of("a").await?[1]).await?;
        ensure_size(script, 1200).await?;
        let levels = [Level::Strict, Level::Sequential, Level::Causal, Level::Eventual];
        for (node, level) in (1..).zip(levels) {
            ensure_refused(&script.send(node, level, put("k", "v")).await, Reason::ValueTooLarge)?;
            script.at(level).delete("k").await?;
        }
        script.host.client.keyspace("default").put("k", "v").await?;
        only_transactions_that_add_data_fail(script, Reason::ValueTooLarge).await?;
        ensure_size(script, 400).await?;
        for (node, level) in (1..).zip(levels) {
            script.send(node, level, put("k", "v")).await?;
        }
        Ok(())
    });
}

#[test]
fn a_move_that_fits_reports_the_failure_of_the_range_that_pays_for_it() {
    play(layout(12, 5), limited(), async |script| {
        script.place("a", [1, 2, 3]).await?;
        script.place("x", [3, 4, 5]).await?;
        script.lead("x", 3).await?;
        fill(script).await?;
        ensure_size(script, 1200).await?;
        // The coordinator does not know yet that the range of x has no quorum.
        script.on(|cluster| (cluster.isolate(4), cluster.isolate(5))).await;
        let writes = vec![write(Write::Put(put_of("d", 199))), delete("x")];
        let reply = script.host.send(1, commit(writes)).await;
        let reason = reply.as_ref().err().map(|error| error.reason);
        ensure!(reason.is_some_and(|reason| reason != Reason::ValueTooLarge), "{reply:?}");
        Ok(())
    });
}

#[test]
fn an_isolated_node_uses_the_last_known_size_and_its_writes_are_folded() {
    play(layout(3, 3), limited(), async |script| {
        ensure_size(script, 0).await?;
        script.on(|cluster| cluster.isolate(3)).await;
        fill(script).await?;
        sleep(10 * SECOND).await;
        ensure_refused(&script.send(1, Level::Causal, put("k", "v")).await, Reason::ValueTooLarge)?;
        script.send(3, Level::Causal, put("k", "v")).await?;
        script.on(|cluster| cluster.heal()).await;
        sleep(5 * SECOND).await;
        ensure_size(script, 1202).await?;

        script.on(|cluster| cluster.isolate(3)).await;
        sleep(8 * SECOND).await;
        let sent = script.host.now();
        ensure_refused(&script.send(3, Level::Causal, put("l", "v")).await, Reason::ValueTooLarge)?;
        ensure!(script.host.now() - sent < SECOND / 5, "the write has waited");
        Ok(())
    });
}

#[test]
fn a_full_keyspace_renews_its_locks_and_expires_its_keys() {
    play(
        layout(4, 3),
        wire::CreateKeyspaceRequest { log_only: true, ..limited() },
        async |script| {
            let lock = script.strict().lock("job", 4 * SECOND).await?;
            script.strict().with_ttl(12 * SECOND).put("x", vec![0; LIMIT as usize]).await?;
            sleep(8 * SECOND).await;
            ensure_refused(
                &script.send(1, Level::Strict, put("k", "v")).await,
                Reason::ValueTooLarge,
            )?;
            sleep(14 * SECOND).await;
            script.strict().put("k", "v").await?;
            Ok(lock.release().await?)
        },
    );
}
