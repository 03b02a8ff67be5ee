//! The transactions of a coordinator with broken links meet those of a healthy node at a hot key.

use latitude_rpc::pb::peer::Class;

use super::spans::{commit_if, scanned};
use super::*;

/// The keyspace of the hot key. n1 leads it, and n2 the usual keyspace.
const HOT: &str = "hot";

/// The timeouts allow for round trips of 410 ms, so a node stays live for 3.3 s after its last reply.
fn patient(seed: u64) -> Layout {
    Layout { far: (ms(200), ms(200)), ..regions(seed) }
}

/// A keyspace whose leaders are on this node. A transfer would not last.
fn led_by(node: usize) -> wire::CreateKeyspaceRequest {
    let mut regions = ["ap", "eu", "us"];
    regions.swap(0, node - 1);
    wire::CreateKeyspaceRequest { place: place(&regions), ..counters() }
}

/// Gives all links a round trip of 40 ms, and creates [`HOT`].
async fn set_up(script: &Script) -> Result<()> {
    for (a, b) in [(1, 2), (1, 3), (2, 3)] {
        script.on(move |cluster| cluster.set_latency(a, b, (ms(20), ms(20)))).await;
    }
    let admin = script.host.client.admin();
    let hot = wire::CreateKeyspaceRequest { name: HOT.into(), split_at: Vec::new(), ..led_by(1) };
    admin.create_keyspace(hot).await?;
    sleep(3 * SECOND).await;
    for node in 1..=3 {
        result(script.host.send(node, commit(vec![add_to_hot(0), add("w", 0)])).await)?;
    }
    let leaders = [admin.ranges(HOT).await?[0].leader, script.range_of("x").await?.leader];
    ensure!(leaders == [1, 2], "the leaders are {leaders:?}");
    until_settled(script).await
}

fn add_to_hot(amount: i64) -> wire::CommitWrite {
    in_keyspace(HOT, add("k", amount))
}

async fn ensure_sum_in(script: &Script, keyspace: &str, expected: i64) -> Result<()> {
    let sum = script.host.client.keyspace(keyspace).counter("k").await?.value;
    ensure!(sum == expected, "{keyspace} has {sum}, not {expected}");
    Ok(())
}

fn unhurried(command: wire::Command) -> wire::Command {
    wire::Command { timeout_ms: 20_000, ..command }
}

fn order(number: u32) -> wire::Command {
    unhurried(commit(vec![add_to_hot(1), add(&format!("x{number}"), 1)]))
}

fn add_to_hot_and_lonely(amount: i64) -> wire::Command {
    unhurried(commit(vec![add_to_hot(amount), in_keyspace(LONELY, add("k", amount))]))
}

/// Commits a transaction at n1, once that node has a record. Returns its time in the node.
async fn commit_behind_a_lock(script: &Script, mut command: wire::Command) -> Result<Duration> {
    script.until("the key is locked", |cluster| !cluster.records(1).is_empty()).await?;
    command.set_receipt(wire::ReceiptDetail::Full);
    let reply = script.host.send(1, command).await?;
    let took = Duration::from_micros(reply.receipt.as_ref().context("no receipt")?.server_us);
    ensure!(result(Ok(reply))?.applied);
    Ok(took)
}

#[test]
fn the_late_prepares_of_a_node_that_returns_end_together() {
    play(patient(51), led_by(2), async |script| {
        set_up(script).await?;
        let send = script.host.connect(3)?;
        ensure!(result(send(order(0)).await)?.applied);
        until_settled(script).await?;
        script.on(|cluster| [1, 2].into_iter().for_each(|node| cluster.hold(3, node))).await;
        let failed = join_all((1..=30).map(|number| send(order(number)))).await;
        ensure!(failed.iter().all(Result::is_err), "{failed:?}");

        // Only the Prepares for the hot key arrive.
        script.on(|cluster| cluster.release(3, 1)).await;
        let took = commit_behind_a_lock(script, order(31)).await?;
        ensure!(took < SECOND, "the order took {took:?}");
        script.on(Cluster::release_all).await;
        until_settled(script).await?;
        ensure_sum_in(script, HOT, 2).await?;
        ensure_sums(script, &[("x1", 0), ("x30", 0)]).await
    });
}

/// n3 still sends its requests to the coordinator n2, which therefore keeps waiting for its vote.
#[test]
fn a_waiter_ends_the_holder_as_its_votes_require_if_the_coordinator_gets_no_replies() {
    for has_voted in [false, true] {
        play(patient(52), led_by(2), async move |script| {
            set_up(script).await?;
            let lonely = create_lonely(script).await?;
            let send = script.host.connect(2)?;
            result(send(add_to_hot_and_lonely(0)).await)?;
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
                commit_behind_a_lock(script, order(1)).await
            };
            let (sent, took) = join!(send(add_to_hot_and_lonely(10)), waiter);
            let took = took?;
            ensure!(took < 2 * SECOND, "the order took {took:?}; n3 has voted: {has_voted}");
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
            ensure_sum_in(script, LONELY, sum).await?;
            ensure_sum_in(script, HOT, sum + 1).await
        });
    }
}

#[test]
fn a_holder_whose_walk_takes_three_seconds_commits() {
    let mut layout = patient(53);
    layout.limits.short_span_rows_max = 0;
    play(layout, led_by(2), async |script| {
        set_up(script).await?;
        create_lonely(script).await?;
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
            at_n3(unhurried(commit_if(&[&span], vec![add_to_hot(10)]))).await
        };
        // It needs no range of n2, so only the lock delays it.
        let waiter = commit_behind_a_lock(script, add_to_hot_and_lonely(1));
        let repair = async {
            sleep(ms(400)).await;
            script.on(Cluster::remove_all_delays).await;
        };
        let (written, sent, took, ()) = join!(earlier, holder, waiter, repair);
        written?;
        let took = took?;
        ensure!(result(sent)?.applied && took > 2 * SECOND, "the waiter took {took:?}");
        ensure_sum_in(script, HOT, 11).await
    });
}

#[test]
fn transfers_between_two_hot_keys_commit_after_seconds_in_their_queues() {
    play(patient(54), led_by(2), async |script| {
        set_up(script).await?;
        let send = &script.host.connect(3)?;
        result(send(commit(vec![add_to_hot(70)])).await)?;
        let transfer = |number| async move {
            sleep(ms(5) * number).await;
            let began = Instant::now();
            let sent = send(unhurried(commit(vec![add_to_hot(-1), add("x", 1)]))).await;
            let took = began.elapsed();
            ensure!(result(sent).with_context(|| format!("{number}, after {took:?}"))?.applied);
            Ok(took)
        };
        let times =
            join_all((0..70).map(transfer)).await.into_iter().collect::<Result<Vec<_>>>()?;
        ensure!(times.iter().any(|time| *time > 2 * SECOND), "none was overdue: {times:?}");
        ensure_sum_in(script, HOT, 0).await?;
        ensure_sums(script, &[("x", 70)]).await
    });
}
