//! Reads at one moment, and transactions. The prefixes `v20` and `v21` are the numbers of pitfalls in
//! `docs/internals/pitfalls.md`.

use std::sync::Arc;

use anyhow::{Result, bail};
use bytes::Bytes;
use latitude_client::wire::command::Operation as Command;
use latitude_client::{Level, Operation, Reason, TransactOutcome, Transaction, wire};
use latitude_sim::Cluster;
use tokio::time::sleep;

use super::script::{SECOND, Script, command, get, layout, play, put, split_at};

/// Reads `a` and `x` at node 1, at one moment.
async fn read_both(script: &Script) -> Result<Vec<Option<Bytes>>> {
    let keys = Command::GetMany(wire::GetMany { keys: vec!["a".into(), "x".into()] });
    match script.send(1, Level::Sequential, keys).await?.result {
        Some(wire::reply::Result::GetMany(many)) => {
            Ok(many.results.into_iter().map(|result| result.value).collect())
        }
        other => bail!("not the result of a GetMany: {other:?}"),
    }
}

/// Leaves node 1 with a stale replica of `a`. It reads `x` at node 4, which is up to date.
async fn let_one_range_lag(script: &Script) -> Result<()> {
    script.place("a", [1, 2, 3]).await?;
    script.place("x", [2, 3, 4]).await?;
    script.lead("a", 2).await?;
    script.lead("x", 4).await?;
    for key in ["a", "x"] {
        script.strict().put(key, "old").await?;
    }
    script.until("the replicas are equal", |c| c.replicas_differ().is_none()).await?;
    assert_eq!(read_both(script).await?, [Some("old".into()), Some("old".into())]);
    script.on(|cluster| (cluster.partition(1, 2), cluster.partition(1, 3))).await;
    script.strict().put("a", "new").await?;
    Ok(())
}

/// `x` has changed after `a`, so no read may combine it with the old `a`.
async fn assert_no_torn_read(script: &Script, x: Option<Bytes>) -> Result<()> {
    let current = [Some("new".into()), x];
    for key in ["a", "x"] {
        script.send(1, Level::Sequential, get(key)).await?;
    }
    if let Ok(values) = read_both(script).await {
        assert_eq!(values, current);
    }
    script.on(Cluster::heal).await;
    script.until("the replicas are equal", |c| c.replicas_differ().is_none()).await?;
    assert_eq!(read_both(script).await?, current);
    Ok(())
}

#[test]
fn v20_a_read_of_two_ranges_does_not_have_a_later_write_without_an_earlier_one() {
    play(layout(1, 4), split_at(&["m"]), async |script| {
        let_one_range_lag(script).await?;
        script.strict().put("x", "new").await?;
        assert_no_torn_read(script, Some("new".into())).await
    });
}

#[test]
fn v21_a_read_of_two_ranges_counts_a_dropped_tombstone_as_a_change() {
    let log_only = wire::CreateKeyspaceRequest { log_only: true, ..split_at(&["m"]) };
    play(layout(2, 4), log_only, async |script| {
        let_one_range_lag(script).await?;
        script.strict().delete("x").await?;
        script.age("x").await?;
        assert_eq!(script.rows(4).await.deleted, 0);
        assert_no_torn_read(script, None).await
    });
}

#[test]
fn a_strict_read_has_the_local_write_of_its_session_before_the_leader_has_it() {
    play(layout(1, 3), split_at(&["m"]), async |script| {
        let [leader, origin, _] = script.nodes_of("a").await?;
        script.on(move |cluster| cluster.delay(origin, leader, SECOND / 5)).await;
        let token = script.send(origin, Level::Causal, put("a", "own")).await?.token;
        let keys = Command::GetMany(wire::GetMany { keys: vec!["a".into()] });
        let read =
            script.host.send(leader, wire::Command { token, ..command(Level::Strict, keys) });
        let Some(wire::reply::Result::GetMany(many)) = read.await?.result else {
            bail!("no result")
        };
        assert_eq!(many.results[0].value, Some("own".into()));
        Ok(())
    });
}

fn grouped(of: wire::ValueType) -> wire::CreateKeyspaceRequest {
    wire::CreateKeyspaceRequest { group_separator: "/".into(), r#type: of as i32, ..split_at(&[]) }
}

#[test]
fn a_transaction_applies_once_although_its_replies_are_lost() {
    play(layout(3, 3), grouped(wire::ValueType::Counter), async |script| {
        let accounts = script.strict();
        let transfer =
            || Transaction::new().write(Operation::add("7/a", -3)).write(Operation::add("7/b", 3));
        accounts.transact(transfer()).await?;
        let [leader, ..] = script.nodes_of("7/a").await?;
        let client = Arc::clone(script.host.name());
        script.on(move |cluster| cluster.cut_hosts(&cluster.host(leader), &client)).await;
        let reconnect = async {
            sleep(SECOND / 2).await;
            let client = Arc::clone(script.host.name());
            script.on(move |c| (c.heal(), c.reset_hosts(&client, &c.host(leader)))).await;
        };
        let (retried, ()) = tokio::join!(biased; accounts.transact(transfer()), reconnect);
        let retried = retried?;
        assert!(retried.attempts > 1 && retried.value.is_applied(), "{retried:?}");
        assert_eq!(accounts.counter("7/a").await?.value, -6);
        assert_eq!(accounts.counter("7/b").await?.value, 6);
        Ok(())
    });
}

#[test]
fn a_group_stays_in_one_range_and_its_transactions_are_all_or_nothing() {
    play(layout(4, 3), grouped(wire::ValueType::Register), async |script| {
        let seats = script.strict();
        let book = |name: &'static str| {
            Transaction::new().if_absent("7/seat").put("7/last", name).put("7/seat", name)
        };
        // The split moves to the start of the group.
        script.split("7/m").await?;
        assert_eq!(script.range_of("7/seat").await?.start, "7/");
        assert!(seats.transact(book("anna")).await?.value.is_applied());
        let second = seats.transact(book("bob")).await?.value;
        assert!(matches!(second, TransactOutcome::Failed { condition: 0, .. }), "{second:?}");
        // Both groups are in one range.
        let refused =
            seats.transact(Transaction::new().delete("7/seat").put("8/seat", "anna")).await;
        assert_eq!(refused.unwrap_err().reason, Reason::NotOneGroup);
        let entries = seats.get_many(["7/last", "7/seat", "8/seat"]).await?.value;
        let names: Vec<_> = entries.iter().map(|entry| entry.as_ref()?.bytes().cloned()).collect();
        assert_eq!(names, [Some("anna".into()), Some("anna".into()), None]);
        Ok(())
    });
}

/// Reads the keys `g/100` to `g/227` at causal, at node 1, which is far from their replicas. Starts `meanwhile`
/// between the gets of the first key and of the last. Returns the values that exist, and `not_closed`.
async fn read_slowly(
    script: &Script,
    meanwhile: impl Future<Output = Result<()>>,
) -> Result<(Vec<Bytes>, bool)> {
    script.place("g/100", [2, 3, 4]).await?;
    script.on(|cluster| (2..=4).for_each(|node| cluster.delay(1, node, SECOND / 3))).await;
    sleep(10 * SECOND).await;
    let keys = (100..228).map(|number| format!("g/{number}").into()).collect();
    let mut read = command(Level::Causal, Command::GetMany(wire::GetMany { keys }));
    read.timeout_ms = 60_000;
    read.set_receipt(wire::ReceiptDetail::Short);
    let meanwhile = async {
        sleep(SECOND * 4 / 5).await;
        meanwhile.await
    };
    let (reply, written) = tokio::join!(biased; script.host.send(1, read), meanwhile);
    written?;
    let reply = reply?;
    let Some(wire::reply::Result::GetMany(many)) = reply.result else {
        bail!("not the result of a GetMany")
    };
    let values = many.results.into_iter().filter_map(|result| result.value).collect();
    Ok((values, reply.receipt.unwrap().not_closed))
}

#[test]
fn a_slow_causal_read_has_all_writes_of_a_transaction() {
    play(layout(5, 4), grouped(wire::ValueType::Register), async |script| {
        let write_both = async {
            script.on(|cluster| (2..=4).for_each(|node| cluster.hold(1, node))).await;
            script
                .strict()
                .transact(Transaction::new().put("g/100", "a").put("g/227", "z"))
                .await?;
            // Tokens omit the transaction once all replicas have reported it.
            sleep(5 * SECOND).await;
            script.on(Cluster::release_all).await;
            Ok(())
        };
        assert_eq!(
            Box::pin(read_slowly(script, write_both)).await?,
            (vec!["a".into(), "z".into()], false)
        );
        Ok(())
    });
}

#[test]
fn a_causal_read_is_not_closed_while_an_absent_key_keeps_changing() {
    play(layout(6, 4), grouped(wire::ValueType::Register), async |script| {
        let keep_deleting = async {
            for _ in 0..20 {
                script.strict().delete("g/150").await?;
                sleep(SECOND / 2).await;
            }
            Ok(())
        };
        assert_eq!(Box::pin(read_slowly(script, keep_deleting)).await?, (Vec::new(), true));
        Ok(())
    });
}
