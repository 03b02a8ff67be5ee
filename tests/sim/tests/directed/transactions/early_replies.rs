//! A transaction between regions replies before its Finish, and its session misses nothing.

use bytes::Bytes;
use futures::StreamExt;
use latitude_client::wire::typed_value::Value;
use latitude_rpc::pb::peer::Class;
use latitude_sim::workload::KEYSPACE;

use super::super::script::{get, put};
use super::*;

/// A second keyspace with a voter in each region.
const OTHER: &str = "other";
/// The delay of a link that holds a Finish back.
const HELD: Duration = ms(500);

/// Plays a script in three regions. n1 leads both ranges, and the client is next to every node.
fn far_apart(
    seed: u64,
    value_type: wire::ValueType,
    script: impl AsyncFnOnce(&Script) -> Result<()> + 'static,
) {
    far_apart_in(equidistant(seed), value_type, script);
}

fn far_apart_in(
    mut layout: Layout,
    value_type: wire::ValueType,
    script: impl AsyncFnOnce(&Script) -> Result<()> + 'static,
) {
    layout.limits.leaders_kept_awake = 0;
    let keyspace = wire::CreateKeyspaceRequest { r#type: value_type as i32, ..led_by_n1() };
    play(layout, keyspace, async move |played| {
        played.host.client.admin().pause_rebalancer(true).await?;
        let client = played.host.name().clone();
        played.on(move |cluster| cluster.place_near_all_nodes(&client)).await;
        for key in ["a", "x"] {
            played.place(key, [1, 2, 3]).await?;
            played.lead(key, 1).await?;
            played.send(2, Level::Strict, get(key)).await?;
        }
        script(played).await
    });
}

fn with_counters(seed: u64, script: impl AsyncFnOnce(&Script) -> Result<()> + 'static) {
    far_apart(seed, wire::ValueType::Counter, script);
}

fn add_to_two() -> wire::Command {
    commit(vec![add("a", 1), add("x", 1)])
}

fn in_session(token: &Bytes, level: Level, operation: Operation) -> wire::Command {
    wire::Command { token: token.clone(), ..command(level, operation) }
}

fn got(reply: &wire::Reply) -> Result<&wire::GetResult> {
    match &reply.result {
        Some(wire::reply::Result::Get(got)) => Ok(got),
        other => bail!("{other:?} is not the result of a get"),
    }
}

fn sum(reply: &wire::Reply) -> Result<i64> {
    match got(reply)?.typed.as_ref().and_then(|typed| typed.value.as_ref()) {
        Some(Value::Counter(sum)) => Ok(*sum),
        _ => Ok(0),
    }
}

/// Commits at a node, and cuts that node off before the Finish has arrived anywhere.
async fn commit_and_cut(script: &Script, node: u32, command: wire::Command) -> Result<Bytes> {
    let reply = script.host.send(node, command).await?;
    script.on(move |cluster| cluster.isolate(node)).await;
    let is_open = move |cluster: &mut Cluster| {
        cluster.records(node).iter().any(|(_, record)| record.committed.is_none())
    };
    ensure!(script.on(is_open).await, "the reply has followed the Finish");
    ensure!(result(Ok(reply.clone()))?.applied);
    Ok(reply.token)
}

/// Commits at n2, whose Finish and decisions reach the leader late. n3 gets the decisions at once.
async fn commit_with_late_finish(script: &Script, command: wire::Command) -> Result<Bytes> {
    script.on(|cluster| cluster.delay(2, 1, HELD)).await;
    Ok(script.host.send(2, command).await?.token)
}

/// A read may fail where the commit has not arrived, but it must not return a lower sum.
async fn ensure_no_less(script: &Script, node: u32, read: wire::Command, least: i64) -> Result<()> {
    if let Ok(reply) = script.host.send(node, read).await {
        ensure!(sum(&reply)? >= least, "n{node} has returned {}", sum(&reply)?);
    }
    Ok(())
}

#[test]
fn a_session_reads_its_commit_and_writes_on_in_a_cut_just_after_the_reply() {
    with_counters(1, async |script| {
        let mut token = commit_and_cut(script, 2, add_to_two()).await?;
        for (expected, pause) in [(1, ms(0)), (2, 20 * SECOND), (3, ms(0))] {
            sleep(pause).await;
            for key in ["a", "x"] {
                let began = Instant::now();
                for (token, level) in [(&Bytes::new(), Level::Eventual), (&token, Level::Causal)] {
                    let read = script.host.send(2, in_session(token, level, get(key))).await?;
                    ensure!(sum(&read)? == expected, "{key} at {level:?} is {}", sum(&read)?);
                }
                let write = in_session(&token, Level::Causal, increment(key));
                token = script.host.send(2, write).await?.token;
                ensure!(
                    began.elapsed() < ROUND_TRIP,
                    "round {expected} has waited {:?}",
                    began.elapsed()
                );
            }
            if expected == 2 {
                // The decisions are durable.
                script.on(|cluster| cluster.crash(2, Crash::PowerLost)).await;
                script.on(|cluster| cluster.restart(2)).await;
                // Without peers, its start waits for the check of its clock.
                sleep(3 * SECOND).await;
                script.send(2, Level::Eventual, get("b")).await?;
            }
        }
        script.on(|cluster| cluster.heal()).await;
        until_settled(script).await?;
        script.until_quiet().await?;
        ensure_sums(script, &[("a", 4), ("x", 4)]).await
    });
}

#[test]
fn a_sequential_read_does_not_go_back_behind_a_decision() {
    with_counters(2, async |script| {
        let own = commit_and_cut(script, 2, add_to_two()).await?;
        for key in ["a", "x"] {
            let causal = script.send(2, Level::Causal, get(key)).await?.token;
            let eventual = script.send(2, Level::Eventual, get(key)).await?.token;
            for token in [&own, &causal, &eventual] {
                ensure_no_less(script, 2, in_session(token, Level::Sequential, get(key)), 1)
                    .await?;
            }
        }
        Ok(())
    });
}

#[test]
fn a_reader_of_a_decision_does_not_go_back_at_another_node() {
    with_counters(3, async |script| {
        commit_with_late_finish(script, add_to_two()).await?;
        let token = loop {
            let read = script.send(3, Level::Causal, get("a")).await?;
            if sum(&read)? == 1 {
                break read.token;
            }
        };
        let is_open =
            |cluster: &mut Cluster| cluster.records(1).iter().all(|(_, it)| it.committed.is_none());
        ensure!(script.on(is_open).await, "the Finish was not held back");
        for key in ["a", "x"] {
            ensure_no_less(script, 1, in_session(&token, Level::Causal, get(key)), 1).await?;
        }
        Ok(())
    });
}

#[test]
fn a_page_shows_no_later_write_of_the_session_without_the_commit() {
    with_counters(4, async |script| {
        // The later write goes through another node, whose stream and log are faster than the decision.
        let token = commit_with_late_finish(script, add_to_two()).await?;
        for (level, key) in [(Level::Causal, "b"), (Level::Strict, "c")] {
            script.host.send(3, in_session(&token, level, increment(key))).await?;
        }
        let scan = Operation::Scan(wire::Scan { end: Some("m".into()), ..wire::Scan::default() });
        loop {
            let reply = script.send(1, Level::Causal, scan.clone()).await?;
            let Some(wire::reply::Result::Scan(page)) = reply.result else { bail!("no page") };
            let keys: Vec<_> = page.rows.iter().map(|row| row.key.clone()).collect();
            let is_flagged = reply.receipt.is_some_and(|receipt| receipt.not_closed);
            ensure!(is_flagged || keys.first().is_none_or(|first| first == "a"), "{keys:?}");
            if keys.len() == 3 {
                return Ok(());
            }
        }
    });
}

#[test]
fn a_session_outlives_a_coordinator_that_has_sent_no_decision() {
    with_counters(5, async |script| {
        let token = commit_and_cut(script, 2, add_to_two()).await?;
        script.on(|cluster| cluster.crash(2, Crash::PowerLost)).await;
        ensure_no_less(script, 3, in_session(&token, Level::Causal, get("a")), 1).await?;
        until_settled(script).await?;

        let delete = Operation::Delete(wire::Delete { key: "c".into(), ..Default::default() });
        for (level, write) in [
            (Level::Strict, delete),
            (Level::Strict, increment("b")),
            (Level::Causal, increment("y")),
        ] {
            script.host.send(3, in_session(&token, level, write)).await?;
        }
        sleep(SECOND).await;
        // Other sessions inherit the dependency from those rows.
        for (token, key) in
            [(&token, "a"), (&token, "x"), (&Bytes::new(), "b"), (&Bytes::new(), "y")]
        {
            let read = script.host.send(1, in_session(token, Level::Causal, get(key))).await?;
            ensure!(sum(&read)? == 1, "{key} is {}", sum(&read)?);
        }
        Ok(())
    });
}

#[test]
fn a_stuck_transaction_of_the_same_coordinator_delays_no_session() {
    with_counters(6, async |script| {
        get_stuck(script).await?;
        let token = script.host.send(1, commit(vec![add("b", 1), add("y", 1)])).await?.token;
        let token =
            script.host.send(2, in_session(&token, Level::Causal, increment("b"))).await?.token;
        for node in [2, 1] {
            let read = script.host.send(node, in_session(&token, Level::Causal, get("b"))).await?;
            ensure!(sum(&read)? == 2);
        }
        Ok(())
    });
}

/// Plays a script with six nodes. [`OTHER`] is on the last three, outside the region of n3. The script gets its range.
fn with_other_nodes(seed: u64, script: impl AsyncFnOnce(&Script, RangeId) -> Result<()> + 'static) {
    let regions = ["ap", "eu", "us", "ap", "eu", "sa"].map(String::from).into();
    let layout = Layout { nodes: 6, regions, ..equidistant(seed).with_coarse_ticks() };
    far_apart_in(layout, wire::ValueType::Counter, async move |played| {
        let admin = played.host.client.admin();
        let (name, split_at) = (OTHER.into(), Vec::new());
        admin
            .create_keyspace(wire::CreateKeyspaceRequest { name, split_at, ..led_by_n1() })
            .await?;
        let status = admin.ranges(OTHER).await?.remove(0);
        let range = RangeId(status.range_id);
        let has = |node: &u32| status.replicas.iter().any(|replica| replica.node == *node);
        for (from, to) in (1..=3).filter(has).zip((4..=6).filter(|node| !has(node))) {
            ensure!(admin.move_replica(range, NodeId(from), NodeId(to), 60 * SECOND).await?.done);
        }
        admin.transfer_leader(range, NodeId(6)).await?;
        sleep(3 * SECOND).await;
        script(played, range).await
    });
}

/// Adds to "a", with a condition in [`OTHER`].
fn add_beside_other() -> wire::Command {
    let expected = Some(wire::condition::Expected::Exists(false));
    let condition = Some(wire::Condition { key: "k".into(), expected });
    let conditions =
        vec![wire::CommitCondition { keyspace: OTHER.into(), condition, ..Default::default() }];
    command(
        Level::Strict,
        Operation::Commit(wire::Commit { conditions, writes: vec![add("a", 1)] }),
    )
}

/// Takes the quorum of [`OTHER`], but not that of the meta range.
async fn stop_other(script: &Script) {
    script.on(|cluster| [5, 6].map(|node| cluster.crash(node, Crash::PowerLost))).await;
}

#[test]
fn the_fold_of_a_decision_finishes_a_transaction_whose_other_range_is_down() {
    with_other_nodes(7, async |script, _| {
        script.on(|cluster| cluster.delay_lane(3, 1, Class::Forward, 2 * HELD)).await;
        script.host.send(3, wire::Command { timeout_ms: 9_000, ..add_beside_other() }).await?;
        stop_other(script).await;
        sleep(3 * ROUND_TRIP).await;
        script.on(|cluster| cluster.isolate(3)).await;
        ensure_sums(script, &[("a", 1)]).await
    });
}

/// Leaves an acknowledged commit whose other vote is unavailable, and whose decision only n3 has.
async fn commit_that_only_n3_knows(script: &Script) -> Result<Bytes> {
    let token = commit_and_cut(script, 3, add_beside_other()).await?;
    stop_other(script).await;
    sleep(12 * SECOND).await;
    Ok(token)
}

#[test]
fn dropping_a_keyspace_aborts_no_acknowledged_commit() {
    with_other_nodes(8, async |script, range| {
        commit_that_only_n3_knows(script).await?;
        script.on(move |cluster| cluster.range_dropped(range)).await;
        script.host.client_of(1).admin().drop_keyspace(OTHER).await?;
        sleep(10 * SECOND).await;
        script.on(|cluster| cluster.heal()).await;
        ensure_sums(script, &[("a", 1)]).await
    });
}

#[test]
fn a_session_does_not_miss_a_commit_whose_decision_is_lost_with_its_node() {
    with_other_nodes(9, async |script, _| {
        let token = commit_that_only_n3_knows(script).await?;
        script.on(|cluster| cluster.crash(3, Crash::PowerLost)).await;
        script.host.client_of(1).admin().set_node(NodeId(3), wire::NodeState::Gone).await?;
        let read = in_session(&token, Level::Causal, get("a"));
        for _ in 0..6 {
            sleep(3 * SECOND).await;
            ensure_no_less(script, 2, read.clone(), 1).await?;
        }
        script.on(|cluster| [5, 6].map(|node| cluster.restart(node))).await;
        script.strict().with_timeout(30 * SECOND).counter("a").await?;
        ensure!(sum(&script.host.send(2, read).await?)? == 1);
        Ok(())
    });
}

#[test]
fn a_strict_read_sees_a_commit_that_a_fast_clock_has_decided() {
    with_other_nodes(10, async |script, _| {
        script.on(|cluster| cluster.skew(6, 200)).await;
        script.on(|cluster| cluster.delay(3, 1, HELD)).await;
        script.host.send(3, add_beside_other()).await?;
        let read = Operation::GetMany(wire::GetMany { keys: vec!["a".into(), "x".into()] });
        let reply = script.send(1, Level::Strict, read).await?;
        let Some(wire::reply::Result::GetMany(many)) = reply.result else { bail!("no keys") };
        ensure!(many.results[0].version.is_some(), "{many:?}");
        Ok(())
    });
}

#[test]
fn a_vote_that_one_region_could_lose_makes_the_reply_wait_for_the_finish() {
    with_counters(15, async |script| {
        create_lonely(script).await?;
        sleep(3 * SECOND).await;
        script.host.send(3, add_to_both(1)).await?;
        script.on(|cluster| cluster.crash(3, Crash::PowerLost)).await;
        ensure_sums(script, &[("a", 1)]).await
    });
}

#[test]
fn a_cut_just_after_a_commit_hides_no_later_write_within_its_region() {
    let layout = Layout { nodes: 5, ..equidistant(16).with_coarse_ticks() };
    let place = [("ap", 2), ("eu", 2), ("us", 1)]
        .map(|(region, replicas)| wire::RegionReplicas { region: region.into(), replicas });
    play(
        layout,
        wire::CreateKeyspaceRequest { place: place.into(), ..counters() },
        async |script| {
            let client = script.host.name().clone();
            script.on(move |cluster| cluster.place_near_all_nodes(&client)).await;
            script.lead("a", 1).await?;
            script.lead("x", 1).await?;
            warm_up(script).await?;
            script.host.send(2, add_to_two()).await?;
            // n5 is in the region of n2.
            for (inside, outside) in
                [2, 5].into_iter().flat_map(|it| [1, 3, 4].map(|other| (it, other)))
            {
                script.on(move |cluster| cluster.partition(inside, outside)).await;
            }
            script.send(2, Level::Causal, increment("b")).await?;
            sleep(SECOND).await;
            ensure!(sum(&script.send(5, Level::Causal, get("b")).await?)? == 1);
            Ok(())
        },
    );
}

#[test]
fn commits_stay_visible_through_elections_splits_seals_and_moves() {
    let layout = Layout { nodes: 4, ..equidistant(11).with_coarse_ticks() };
    play(layout, led_by_n1(), async |script| {
        let admin = script.host.client.admin();
        admin.pause_rebalancer(true).await?;
        let (is_done, commits) = (&std::cell::Cell::new(false), &std::cell::Cell::new(0));
        let changes = async {
            let [first, coordinator, third] = script.nodes_of("a").await?;
            let spare = 10 - first - coordinator - third;
            script.lead("a", third).await?;
            script.split("b").await?;
            let range = RangeId(script.range_of("a").await?.range_id);
            admin.seal(range, NodeId(coordinator), 30 * SECOND).await?;
            admin.admit(range, NodeId(coordinator), 30 * SECOND).await?;
            script.place("a", [spare, coordinator, third]).await?;
            script.lead("x", 2).await?;
            is_done.set(true);
            anyhow::Ok(())
        };
        let session = async {
            while !is_done.get() {
                let writes = commit(vec![add("a", 1), add("c", 1), add("x", 1)]);
                let writes = with_id(script, 1 + commits.get() as u8, writes);
                let node = 2 + commits.get() as u32 % 2;
                let sent =
                    script.host.send(node, wire::Command { timeout_ms: 20_000, ..writes }).await;
                if ensure_refused(&sent, Reason::Conflict).is_ok() {
                    continue;
                }
                let token = sent?.token;
                commits.set(commits.get() + 1);
                let reads = [1, 2, 3, 4].map(|node| ["a", "c", "x"].map(|key| (node, key)));
                let reads = reads.concat().into_iter().map(|(node, key)| {
                    ensure_no_less(
                        script,
                        node,
                        in_session(&token, Level::Causal, get(key)),
                        commits.get(),
                    )
                });
                join_all(reads).await.into_iter().collect::<Result<()>>()?;
            }
            anyhow::Ok(())
        };
        futures::try_join!(changes, session)?;
        ensure!(commits.get() > 3);
        until_settled(script).await?;
        ensure_sums(script, &["a", "c", "x"].map(|key| (key, commits.get()))).await
    });
}

fn put_two(ttl_ms: Option<u64>) -> wire::Command {
    let put = |key: &'static str| {
        write(Write::Put(wire::Put { key: key.into(), value: "new".into(), ..Default::default() }))
    };
    wire::Command { ttl_ms, ..commit(vec![put("a"), put("x")]) }
}

#[test]
fn a_decided_write_reaches_a_causal_watch_and_expires_in_a_cut() {
    far_apart(12, wire::ValueType::Register, async |script| {
        let level = Level::Causal.to_wire();
        let watch = wire::WatchRequest { keyspace: KEYSPACE.into(), level, ..Default::default() };
        let mut frames = script.host.watch(2, watch).await?;
        while !frames.next().await.context("the watch has ended")??.caught_up {}
        let token = commit_and_cut(script, 2, put_two(Some(2_000))).await?;
        let mut events = 0;
        while events < 2 {
            events +=
                timeout(SECOND, frames.next()).await?.context("the watch has ended")??.events.len();
        }
        for (pause, exists) in [(ms(0), true), (2 * SECOND, false)] {
            sleep(pause).await;
            let read = script.host.send(2, in_session(&token, Level::Causal, get("a"))).await?;
            ensure!(got(&read)?.value.is_some() == exists, "{read:?}");
        }
        Ok(())
    });
}

#[test]
fn a_put_after_the_reply_does_not_lose_to_the_commit() {
    far_apart(13, wire::ValueType::Register, async |script| {
        let early = with_id(script, 1, command(Level::Causal, put("a", "later")));
        commit_and_cut(script, 2, put_two(None)).await?;
        let sent = script.host.send(2, wire::Command { id_replaceable: true, ..early }).await;
        ensure_refused(&sent, Reason::IdBehind)?;
        script.send(2, Level::Causal, put("a", "later")).await?;
        script.on(|cluster| cluster.heal()).await;
        script.until_quiet().await?;
        let read = script.send(1, Level::Strict, get("a")).await?;
        ensure!(got(&read)?.value.as_ref().is_some_and(|value| value == "later"));
        Ok(())
    });
}

#[test]
fn a_local_remove_relies_on_the_decided_remove_that_it_has_seen() {
    far_apart(14, wire::ValueType::Set, async |script| {
        let remove =
            |key: &'static str| wire::SetRemove { key: key.into(), element: "milk".into() };
        script.strict().set_add("a", "milk").await?;
        sleep(SECOND).await;
        let both = ["a", "x"].map(|key| write(Write::SetRemove(remove(key))));
        commit_with_late_finish(script, commit(both.into())).await?;
        let has_milk = |read: &wire::Reply| {
            let value = got(read)?.typed.as_ref().and_then(|typed| typed.value.as_ref());
            anyhow::Ok(matches!(value, Some(Value::Set(set)) if !set.elements.is_empty()))
        };
        while has_milk(&script.send(3, Level::Eventual, get("a")).await?)? {}
        let token = script.send(3, Level::Eventual, Operation::SetRemove(remove("a"))).await?.token;
        let read = script.host.send(1, in_session(&token, Level::Causal, get("a"))).await?;
        ensure!(!has_milk(&read)?, "the element is back");
        Ok(())
    });
}
