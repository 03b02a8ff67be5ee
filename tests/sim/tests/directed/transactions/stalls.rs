//! The transactions of a coordinator with broken links meet those of a healthy node at the hot key "a".

use latitude_rpc::pb::peer::Class;

use super::spans::{commit_if, scanned};
use super::*;

/// The timeouts allow for round trips of 410 ms, so a node stays live for 3.3 s after its last reply.
fn patient(seed: u64) -> Layout {
    Layout { far: (ms(200), ms(200)), ..regions(seed) }
}

/// Gives all links a round trip of 40 ms, and the two ranges different leaders.
async fn set_up(script: &Script) -> Result<()> {
    for (a, b) in [(1, 2), (1, 3), (2, 3)] {
        script.on(move |cluster| cluster.set_latency(a, b, (ms(20), ms(20)))).await;
    }
    separate_leaders(script).await
}

fn unhurried(command: wire::Command) -> wire::Command {
    wire::Command { timeout_ms: 20_000, ..command }
}

fn order(number: u32) -> wire::Command {
    unhurried(commit(vec![add("a", 1), add(&format!("x{number}"), 1)]))
}

/// Commits an order at n1, once that node has a lock on the hot key. Returns its time in the node.
async fn order_behind_a_lock(script: &Script) -> Result<Duration> {
    script.until("the key is locked", |cluster| !cluster.records(1).is_empty()).await?;
    let mut command = order(1_000);
    command.set_receipt(wire::ReceiptDetail::Full);
    let reply = script.host.send(1, command).await?;
    let took = Duration::from_micros(reply.receipt.as_ref().context("no receipt")?.server_us);
    ensure!(result(Ok(reply))?.applied);
    Ok(took)
}

#[test]
fn the_late_prepares_of_a_node_that_returns_end_together() {
    play(patient(51), led_by_n1(), async |script| {
        set_up(script).await?;
        let send = script.host.connect(3)?;
        ensure!(result(send(order(0)).await)?.applied);
        until_settled(script).await?;
        script.on(|cluster| [1, 2].into_iter().for_each(|node| cluster.hold(3, node))).await;
        let failed = join_all((1..=30).map(|number| send(order(number)))).await;
        ensure!(failed.iter().all(Result::is_err), "{failed:?}");

        // Only the Prepares for the hot key arrive.
        script.on(|cluster| cluster.release(3, 1)).await;
        let took = order_behind_a_lock(script).await?;
        ensure!(took < SECOND, "the order took {took:?}");
        script.on(Cluster::release_all).await;
        until_settled(script).await?;
        ensure_sums(script, &[("a", 2), ("x1", 0), ("x30", 0)]).await
    });
}

/// n3 still sends its requests to the coordinator n2, which therefore waits for its vote for 3.3 s.
#[test]
fn a_waiter_ends_the_holder_as_its_votes_require_if_the_coordinator_gets_no_replies() {
    for has_voted in [false, true] {
        play(patient(52), led_by_n1(), async move |script| {
            set_up(script).await?;
            let lonely = create_lonely(script).await?;
            let send = script.host.connect(2)?;
            result(send(add_to_both(0)).await)?;
            until_settled(script).await?;
            script
                .on(move |cluster| match has_voted {
                    true => cluster.delay_lane(3, 2, Class::Forward, 3 * SECOND),
                    false => cluster.cut(2, 3),
                })
                .await;
            let waiter = async {
                if has_voted {
                    let has_vote = move |cluster: &mut Cluster| {
                        cluster.records(3).iter().any(|(range, _)| *range == lonely)
                    };
                    script.until("n3 has voted", has_vote).await?;
                    script.on(|cluster| cluster.cut(2, 3)).await;
                }
                order_behind_a_lock(script).await
            };
            let (sent, took) = join!(send(unhurried(add_to_both(10))), waiter);
            let took = took?;
            ensure!(took < 2 * SECOND, "the order took {took:?}");
            match has_voted {
                true => ensure!(result(sent)?.applied),
                false => {
                    ensure!(sent.as_ref().is_err_and(|error| !error.may_have_applied()), "{sent:?}")
                }
            }
            script.on(Cluster::remove_all_delays).await;
            script.on(Cluster::heal).await;
            until_settled(script).await?;
            let sum = if has_voted { 10 } else { 0 };
            ensure!(script.host.client.keyspace(LONELY).counter("k").await?.value == sum);
            ensure_sums(script, &[("a", sum + 1)]).await
        });
    }
}

#[test]
fn a_holder_whose_walk_takes_three_seconds_commits() {
    let mut layout = patient(53);
    layout.limits.short_span_rows_max = 0;
    play(layout, led_by_n1(), async |script| {
        set_up(script).await?;
        let span = scanned(script, "w", "x").await?;
        let (at_n2, at_n3) = (script.host.connect(2)?, script.host.connect(3)?);
        for send in [&at_n2, &at_n3] {
            send(command(Level::Strict, increment("h"))).await?;
        }
        for node in [1, 3] {
            script.on(move |cluster| cluster.delay_lane(2, node, Class::Raft, ms(3_500))).await;
        }
        // The walk at n2 waits for this write, which is in flight at its barrier.
        let earlier = at_n2(unhurried(command(Level::Strict, increment("n"))));
        let holder = async {
            sleep(ms(500)).await;
            at_n3(unhurried(commit_if(&[&span], vec![add("a", 10)]))).await
        };
        let repair = async {
            sleep(ms(400)).await;
            script.on(Cluster::remove_all_delays).await;
        };
        let (written, sent, took, ()) = join!(earlier, holder, order_behind_a_lock(script), repair);
        written?;
        let took = took?;
        ensure!(result(sent)?.applied && took > 2 * SECOND, "the waiter took {took:?}");
        ensure_sums(script, &[("a", 11)]).await
    });
}

#[test]
fn transfers_between_two_hot_keys_commit_after_seconds_in_their_queues() {
    play(equidistant(54).with_coarse_ticks(), led_by_n1(), async |script| {
        separate_leaders(script).await?;
        script.strict().add("a", 30).await?;
        let send = &script.host.connect(3)?;
        send(command(Level::Strict, increment("h"))).await?;
        let transfer = |number| async move {
            sleep(ms(12) * number).await;
            let began = Instant::now();
            let sent = send(unhurried(commit(vec![add("a", -1), add("x", 1)]))).await;
            ensure!(result(sent)?.applied);
            Ok(began.elapsed())
        };
        let times =
            join_all((0..30).map(transfer)).await.into_iter().collect::<Result<Vec<_>>>()?;
        ensure!(times.iter().any(|time| *time > 2 * SECOND), "none was overdue: {times:?}");
        ensure_sums(script, &[("a", 0), ("x", 30)]).await
    });
}
