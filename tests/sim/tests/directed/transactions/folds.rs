//! The reports of a lock that stops the folds of other keys.

use super::super::script::get;
use super::*;

#[test]
fn errors_and_the_list_of_deltas_name_the_transaction_that_stops_a_fold() {
    play(regions(16), led_by_n1(), async |script| {
        get_stuck(script).await?;
        let admin = script.host.client.admin();
        let id = admin.transactions().await?.transactions.pop().context("none is open")?.id;
        // Makes a causal write, and then another request of its session.
        let after_write = async |node, key, level, operation| {
            let token = script.send(node, Level::Causal, increment(key)).await?.token;
            script.host.send(node, wire::Command { token, ..command(level, operation) }).await
        };
        after_write(2, "b", Level::Strict, get("b")).await?;
        script.send(2, Level::Causal, increment("a")).await?;

        for (level, operation, reason) in [
            (Level::Strict, get("b"), Reason::NotFolded),
            (Level::Sequential, get("b"), Reason::NotFolded),
            (Level::Strict, increment("b"), Reason::TooManyRequests),
        ] {
            let error = after_write(2, "b", level, operation).await.err().context("no error")?;
            ensure!(error.reason == reason && error.message.contains(&id), "{level:?}: {error}");
        }
        // Other origins and other ranges are not affected.
        after_write(1, "c", Level::Strict, get("c")).await?;
        after_write(2, "x", Level::Strict, get("x")).await?;

        let range = script.range_of("a").await?.range_id;
        for node in admin.nodes().await?.iter().filter(|node| node.node != 3) {
            let listed = script.host.client.deltas_at(&node.address, "").await?.deltas;
            let stopped = listed.iter().filter(|row| row.transaction == id);
            ensure!(stopped.map(|row| (row.range_id, row.origin)).eq([(range, 2)]), "{listed:?}");
        }
        Ok(())
    });
}
