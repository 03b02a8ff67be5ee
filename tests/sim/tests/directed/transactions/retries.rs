//! Retries of a committed transaction, after one of its keyspaces was dropped and created again.

use super::*;

/// Takes one from a counter in [`LONELY`], and adds it to "a".
fn order(script: &Script, client: u8) -> wire::Command {
    with_id(script, client, commit(vec![in_keyspace(LONELY, add("k", -1)), add("a", 1)]))
}

#[test]
fn a_no_from_a_recreated_keyspace_does_not_deny_an_earlier_commit() {
    play(regions(15), led_by_n1(), async |script| {
        let range = create_lonely(script).await?;
        script.host.client.keyspace(LONELY).add("k", 1).await?;
        // At n3, the vote of its own keyspace arrives first.
        let (send, committed) = (script.host.connect(3)?, order(script, 1));
        ensure!(result(send(committed.clone()).await)?.applied);
        until_settled(script).await?;
        script.on(move |cluster| cluster.range_dropped(range)).await;
        script.host.client.admin().drop_keyspace(LONELY).await?;
        create_lonely(script).await?;
        sleep(3 * SECOND).await;

        for node in [3, 2, 1] {
            ensure_refused(&script.host.send(node, committed.clone()).await, Reason::IdReused)?;
        }
        let failed = result(send(order(script, 2)).await)?.failed;
        ensure!(failed == Some(Failed::FailedBound(0)), "{failed:?}");
        ensure_sums(script, &[("a", 1)]).await?;

        // The only keyspace that knows of the commit is silent.
        script.on(|cluster| [1, 2].into_iter().for_each(|node| cluster.partition(node, 3))).await;
        let retry = wire::Command { timeout_ms: 500, ..committed };
        ensure_refused(&send(retry).await, Reason::DeadlineExceeded)
    });
}
