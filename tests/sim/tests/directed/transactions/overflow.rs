//! Counters at the limits of 64 bits: no add passes them unnoticed, and no read returns a clamped sum.

use futures::TryStreamExt;
use latitude_sim::workload::KEYSPACE;

use super::*;
use crate::directed::script::get;

const LEVELS: [Level; 4] = [Level::Strict, Level::Sequential, Level::Causal, Level::Eventual];
const TWICE_MAX: &str = "18446744073709551614";

fn unbounded(key: &str, amount: i64) -> wire::CounterAdd {
    wire::CounterAdd { least: None, ..counter_add(key, amount) }
}

fn plain_add(key: &str, amount: i64) -> Operation {
    Operation::CounterAdd(unbounded(key, amount))
}

fn ensure_overflow(sent: &Sent, key: &str) -> Result<()> {
    ensure_refused(sent, Reason::Overflow)?;
    let names_key = |error: &latitude_client::Error| error.message.contains(&format!("{key:?}"));
    ensure!(sent.as_ref().is_err_and(names_key), "the error lacks {key}: {sent:?}");
    Ok(())
}

fn sum_of(sent: Sent) -> Result<Option<i64>> {
    match sent?.result {
        Some(wire::reply::Result::CounterAdd(add)) if add.applied => Ok(add.sum),
        other => bail!("{other:?} is not an applied add"),
    }
}

/// Adds the largest amount to "x" on both sides of a cut, and waits until both adds are folded.
async fn overflow_in_a_cut(script: &Script) -> Result<()> {
    script.on(|cluster| cluster.isolate(3)).await;
    for node in [1, 3] {
        script.send(node, Level::Causal, plain_add("x", i64::MAX)).await?;
    }
    script.on(Cluster::heal).await;
    sleep(5 * SECOND).await;
    Ok(())
}

#[test]
fn every_kind_of_add_is_rejected_at_the_limit_and_names_its_key() {
    let grouped = wire::CreateKeyspaceRequest { group_separator: "/".into(), ..counters() };
    play(layout(1, 3), grouped, async |script| {
        separate_leaders(script).await?;
        script.strict().add("x", i64::MAX - 5).await?;
        script.strict().add("y", i64::MIN).await?;
        script.strict().add("y/b", i64::MAX).await?;
        script.until_quiet().await?;
        let group =
            [add("y/a", 1), add("y/b", 1)].into_iter().filter_map(|item| item.write).collect();
        let group = Operation::Transact(wire::Transact { writes: group, ..Default::default() });
        let bounded = wire::CounterAdd { least: Some(0), ..unbounded("x", 6) };
        for node in [1, 2] {
            for level in LEVELS {
                ensure_overflow(&script.send(node, level, plain_add("x", 6)).await, "x")?;
                ensure_overflow(&script.send(node, level, plain_add("y", -1)).await, "y")?;
            }
            for (write, key) in
                [(group.clone(), "y/b"), (Operation::CounterAdd(bounded.clone()), "x")]
            {
                ensure_overflow(&script.send(node, Level::Strict, write).await, key)?;
            }
            for other in ["w", "a"] {
                let both = commit(vec![add(other, 1), add("x", 6)]);
                ensure_overflow(&script.host.send(node, both).await, "x")?;
            }
        }
        until_settled(script).await?;
        ensure_sums(script, &[("a", 0), ("w", 0), ("x", i64::MAX - 5), ("y", i64::MIN), ("y/a", 0)])
            .await
    });
}

#[test]
fn a_retry_gets_the_first_result_although_the_sum_has_changed() {
    play(layout(2, 3), counters(), async |script| {
        let local = with_id(script, 1, command(Level::Causal, plain_add("x", i64::MAX)));
        for _ in 0..2 {
            script.host.send(1, local.clone()).await?;
        }
        let logged = with_id(script, 2, command(Level::Strict, plain_add("x", 1)));
        ensure_overflow(&script.host.send(1, logged.clone()).await, "x")?;
        script.strict().reset("x").await?;
        ensure_overflow(&script.host.send(2, logged).await, "x")?;
        ensure_sums(script, &[("x", 0)]).await
    });
}

#[test]
fn after_concurrent_adds_reads_fail_and_a_watch_is_exact_until_an_add_repairs_the_sum() {
    play(layout(3, 3), counters(), async |script| {
        separate_leaders(script).await?;
        overflow_in_a_cut(script).await?;
        let many = Operation::GetMany(wire::GetMany { keys: vec!["h".into(), "x".into()] });
        let scan = |keys_only| wire::Scan { start: "m".into(), keys_only, ..Default::default() };
        let query = |keys_only, reduce| {
            let filter = vec![format!(">{}", i64::MAX)];
            Operation::Query(wire::Query { scan: Some(scan(keys_only)), filter, reduce })
        };
        let across = Operation::Scan(wire::Scan { snapshot: true, ..Default::default() });
        ensure_overflow(&script.send(1, Level::Strict, across).await, "x")?;
        let at_moment = command(Level::Strict, many.clone());
        let at_moment = wire::Command { moment: Some(Default::default()), ..at_moment };
        ensure_overflow(&script.host.send(1, at_moment).await, "x")?;
        for level in LEVELS {
            for read in [get("x"), many.clone(), Operation::Scan(scan(false)), query(false, None)] {
                ensure_overflow(&script.send(1, level, read).await, "x")?;
            }
            for read in [get("w"), Operation::Scan(scan(true)), query(true, None)] {
                script.send(1, level, read).await?;
            }
            let reduce = wire::Reduction { sum: Some(String::new()), ..Default::default() };
            let reply = script.send(1, level, query(false, Some(reduce))).await?;
            let Some(wire::reply::Result::Scan(page)) = reply.result else { bail!("{reply:?}") };
            let sum = page.aggregate.and_then(|aggregate| aggregate.sum?.kind);
            ensure!(sum == Some(wire::number::Kind::Integer(TWICE_MAX.into())), "{sum:?}");

            let (keyspace, start, level) = (KEYSPACE.into(), "x".into(), level.to_wire());
            let watch =
                wire::WatchRequest { keyspace, start, level, initial: true, ..Default::default() };
            let mut frames = script.host.watch(1, watch).await?;
            let value = loop {
                let frame = frames.try_next().await?.context("the watch has ended")?;
                if let Some(value) = frame.events.into_iter().find_map(|event| event.typed) {
                    break value;
                }
            };
            ensure!(value.exact_counter == TWICE_MAX, "{value:?}");
        }
        for level in LEVELS {
            ensure_overflow(&script.send(1, level, plain_add("x", 1)).await, "x")?;
            ensure!(sum_of(script.send(1, level, plain_add("x", -1)).await)?.is_none());
        }
        let repaired = sum_of(script.send(1, Level::Strict, plain_add("x", -i64::MAX)).await)?;
        ensure!(repaired == Some(i64::MAX - 4), "{repaired:?}");
        ensure_sums(script, &[("x", i64::MAX - 4)]).await
    });
}

/// A replica of release 0.6 would stop at an entry with a sum limit.
#[test]
fn adds_pass_the_limit_until_the_upgrade_is_finished() {
    play(Layout { founding_level: Some(9), ..layout(4, 3) }, counters(), async |script| {
        script.strict().add("x", i64::MAX).await?;
        script.send(1, Level::Strict, plain_add("x", 1)).await?;
        ensure!(result(script.host.send(1, commit(vec![add("a", 1), add("x", 1)])).await)?.applied);
        ensure_overflow(&script.send(1, Level::Strict, get("x")).await, "x")?;

        script.host.client.admin().finish_upgrade().await?;
        sleep(3 * SECOND).await;
        script.split("w").await?;
        ensure_overflow(&script.send(1, Level::Strict, plain_add("x", 1)).await, "x")?;
        script.strict().add("x", -2).await?;
        ensure_sums(script, &[("x", i64::MAX)]).await
    });
}
