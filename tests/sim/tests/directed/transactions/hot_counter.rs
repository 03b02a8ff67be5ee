//! Orders from three regions on one counter. Each also writes a key of its own in another range.

use super::*;

const TRIP: Duration = ms(150);

fn distant(seed: u64) -> Layout {
    let snapshots = Layout::small(seed).snapshots;
    Layout { far: (TRIP / 2, TRIP / 2), snapshots, ..regions(seed) }
}

/// Starts an order after each pause, at the nodes in turn. Returns their replies, and their longest time in a node.
async fn order(
    script: &Script,
    stock: &[&str],
    count: u32,
    pause: Duration,
) -> Result<(Vec<Sent>, Duration)> {
    let nodes = &[script.host.connect(1)?, script.host.connect(2)?, script.host.connect(3)?];
    join_all(nodes.iter().map(|send| send(command(Level::Strict, increment("h"))))).await;
    let orders = (0..count).map(|number| async move {
        sleep(pause * number).await;
        let writes = stock.iter().map(|key| add(key, -1)).chain([add(&format!("x{number}"), 1)]);
        let mut command = wire::Command { timeout_ms: 20_000, ..commit(writes.collect()) };
        command.set_receipt(wire::ReceiptDetail::Full);
        nodes[number as usize % nodes.len()](command).await
    });
    let replies = join_all(orders).await;
    let receipts = replies.iter().flatten().filter_map(|reply| reply.receipt.as_ref());
    let longest = receipts.map(|receipt| receipt.server_us).max().context("no receipt")?;
    Ok((replies, Duration::from_micros(longest)))
}

/// Counts the applied orders. Fails if an order has an error.
fn count_sold(replies: Vec<Sent>) -> Result<i64> {
    replies.into_iter().map(|sent| Ok(i64::from(result(sent)?.applied))).sum()
}

async fn count_rows(script: &Script) -> Result<i64> {
    let rows = latitude_client::Scan::prefix("x").snapshot();
    Ok(script.strict().scan_entries(rows).await?.value.entries.len() as i64)
}

async fn early_finishes(script: &Script) -> Result<u32> {
    let metrics = script.host.client.admin().diagnose(NodeId(1)).await?.metrics;
    let count =
        metrics.lines().find_map(|line| line.strip_prefix("latitude_early_finishes_total "));
    Ok(count.context("the metric is missing")?.parse()?)
}

#[test]
fn a_hundred_orders_a_second_sell_the_exact_stock_beside_other_requests() {
    play(distant(16), led_by_n1(), async |script| {
        warm_up(script).await?;
        script.strict().add("a", 268).await?;
        let others = async {
            sleep(SECOND).await;
            script.send(1, Level::Causal, increment("a")).await?;
            script.send(1, Level::Strict, increment("a")).await?;
            anyhow::Ok(script.strict().counter("a").await?.value)
        };
        let ((replies, longest), left) =
            futures::try_join!(Box::pin(order(script, &["a"], 300, ms(10))), Box::pin(others))?;
        let (sold, early) = (count_sold(replies)?, early_finishes(script).await?);
        eprintln!("{sold} sold, {early} early Finishes, longest order {longest:?}, read {left}");
        ensure!(longest < ms(1500) && left > 0);
        ensure!(sold == 270 && count_rows(script).await? == sold);
        ensure_sums(script, &[("a", 0)]).await
    });
}

/// The burst needs more slots than the range has, and more than 16 entries in flight.
#[test]
fn a_burst_of_orders_takes_a_few_round_trips() {
    play(distant(17), led_by_n1(), async |script| {
        warm_up(script).await?;
        script.strict().add("a", 140).await?;
        let (replies, longest) = order(script, &["a"], 140, Duration::ZERO).await?;
        eprintln!("longest order {longest:?}");
        ensure!(count_sold(replies)? == 140 && longest < 10 * TRIP);
        Ok(())
    });
}

#[test]
fn an_early_finish_needs_a_waiting_write() {
    play(distant(18), led_by_n1(), async move |script| {
        separate_leaders(script).await?;
        script.strict().add("a", 4).await?;
        ensure!(count_sold(order(script, &["a"], 4, SECOND).await?.0)? == 4);
        ensure!(early_finishes(script).await? == 0);
        Ok(())
    });
}

/// After the split, "a" votes yes and "c" votes no. A divided early Finish would take from "a".
#[test]
fn orders_stay_atomic_if_their_range_splits_or_loses_its_leader() {
    for (stock, splits) in [(10, true), (50, false)] {
        play(distant(19), led_by_n1(), async move |script| {
            result(script.host.send(1, commit(vec![add("a", 100), add("c", stock)])).await)?;
            let fault = async {
                script.until("orders overlap", |cluster| cluster.records(1).len() > 15).await?;
                if splits {
                    return script.split("b").await;
                }
                script.on(|cluster| cluster.crash(1, Crash::PowerLost)).await;
                sleep(3 * SECOND).await;
                script.on(|cluster| cluster.restart(1)).await;
                Ok(())
            };
            let orders = Box::pin(order(script, &["a", "c"], 60, ms(20)));
            let ((mut replies, longest), ()) = futures::try_join!(orders, Box::pin(fault))?;
            until_settled(script).await?;
            let errors: Vec<_> = replies.extract_if(.., |sent| sent.is_err()).collect();
            let is_unknown =
                |sent: &&Sent| sent.as_ref().is_err_and(|error| error.may_have_applied());
            let unknown = errors.iter().filter(is_unknown).count() as i64;
            let (sold, rows) = (count_sold(replies)?, count_rows(script).await?);
            eprintln!("{sold} sold, {unknown} unknown, {rows} rows, longest order {longest:?}");
            ensure!(sold >= 10 && (sold..=sold + unknown).contains(&rows), "{errors:?}");
            ensure_sums(script, &[("a", 100 - rows), ("c", stock - rows)]).await
        });
    }
}
