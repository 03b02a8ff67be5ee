//! One link is cut, and all ranges keep their quorums.

use super::*;

fn only_on_n1() -> wire::CreateKeyspaceRequest {
    wire::CreateKeyspaceRequest { place: place(&["ap"]), ..counters() }
}

#[test]
fn a_third_node_relays_the_steps_that_unlock_the_keys() {
    // One cut loses a Prepare, and the other its vote.
    for (cuts, sum) in [(&[(1, 3), (3, 1)][..], 0), (&[(1, 3)], 0), (&[(3, 1)], 1)] {
        play(regions(12), only_on_n1(), async move |script| {
            create_lonely(script).await?;
            let send = script.host.connect(1)?;
            result(send(add_to_both(0)).await)?;
            until_settled(script).await?;
            let began = Instant::now();
            script.on(move |cluster| cuts.iter().for_each(|cut| cluster.cut(cut.0, cut.1))).await;
            let sent = send(wire::Command { timeout_ms: 300, ..add_to_both(1) }).await;
            ensure!(sent.as_ref().is_err_and(|error| error.may_have_applied()), "{sent:?}");
            until_settled(script).await?;
            ensure!(began.elapsed() < 10 * SECOND, "it took {:?}", began.elapsed());
            ensure!(script.host.client.keyspace(LONELY).counter("k").await?.value == sum);
            ensure_sums(script, &[("a", sum)]).await
        });
    }
}

#[test]
fn a_stuck_transaction_ends_when_its_range_returns_behind_a_cut_link() {
    play(regions(13), only_on_n1(), async |script| {
        get_stuck(script).await?;
        // An attempt to settle it has failed by now.
        sleep(8 * SECOND).await;
        script.on(|cluster| cluster.partition(1, 3)).await;
        script.on(|cluster| cluster.restart(3)).await;
        until_settled(script).await?;
        ensure_sums(script, &[("a", 0)]).await
    });
}

#[test]
fn a_follower_that_is_cut_from_its_leader_commits_and_settles_its_stale_record_once() {
    play(regions(14), led_by_n1(), async |script| {
        warm_up(script).await?;
        let both = || wire::Command { timeout_ms: 8_000, ..commit(vec![add("a", 1), add("x", 1)]) };
        script.on(|cluster| cluster.delay(3, 1, ms(100))).await;
        let cut = async {
            script.until("n3 has a record", |cluster| !cluster.records(3).is_empty()).await?;
            script.on(|cluster| cluster.partition(1, 3)).await;
            anyhow::Ok(())
        };
        let (sent, cut) = join!(script.host.send(3, both()), cut);
        cut?;
        ensure!(result(sent)?.applied);
        sleep(20 * SECOND).await;
        ensure!(script.on(|cluster| !cluster.records(3).is_empty()).await, "n3 has caught up");

        // The other follower relays a Prepare too.
        ensure!(result(script.host.send(3, both()).await)?.applied);

        script.on(Cluster::heal).await;
        until_settled(script).await?;
        let metrics = script.host.client.admin().diagnose(NodeId(3)).await?.metrics;
        let settled: Vec<_> = metrics.lines().filter(|line| line.contains("settled")).collect();
        ensure!(settled.iter().any(|line| line.ends_with("_total 1")), "{settled:?}");
        ensure_sums(script, &[("a", 2), ("x", 2)]).await
    });
}
