//! Reads, watches and folds beside an open transaction.
//!
//! The coordinator's messages to the leader of `x` are slow. So a transaction first locks only `a`, and then has
//! finished `a` while `x` is still locked.

mod cuts;
mod moments;
mod pins;

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use futures::StreamExt;
use latitude_client::wire::command::Operation;
use latitude_client::wire::transact_write::Operation as Write;
use latitude_client::{Level, Session, wire};
use latitude_rpc::ToWire;
use latitude_sim::workload::KEYSPACE;
use latitude_sim::{Cluster, Layout};
use tokio::time::sleep;
use tokio::try_join;

use super::script::{SECOND, Script, command, get, layout, play, put, regions, split_at};

const DELAY: Duration = Duration::from_millis(350);
/// Keys and their new values. An empty value deletes the key.
type Writes = [(&'static str, &'static str)];
const TRANSFER: &Writes = &[("a", "new"), ("x", "new")];

/// The leaders of `a` and `x`, and the third node.
#[derive(Clone, Copy)]
struct Nodes {
    a: u32,
    x: u32,
    coordinator: u32,
}

fn with_slow_link(layout: Layout, test: impl AsyncFnOnce(&Script, Nodes) -> Result<()> + 'static) {
    play(layout, split_at(&["m"]), async move |script| {
        let nodes = fill(script).await?;
        script.on(move |cluster| cluster.delay(nodes.coordinator, nodes.x, DELAY)).await;
        Box::pin(test(script, nodes)).await
    });
}

/// Writes `old` to both keys. The leaders stay where they are, because the balancer would undo a transfer.
async fn fill(script: &Script) -> Result<Nodes> {
    let (a, x) = (script.range_of("a").await?.leader, script.range_of("x").await?.leader);
    ensure!(a != x, "n{a} leads both ranges");
    let coordinator = (1..=3).find(|node| ![a, x].contains(node)).context("no third node")?;
    commit(script, coordinator, &[("a", "old"), ("x", "old")]).await?;
    sleep(SECOND / 2).await;
    Ok(Nodes { a, x, coordinator })
}

async fn commit(script: &Script, node: u32, writes: &Writes) -> Result<()> {
    let write = |&(key, value): &(&'static str, &'static str)| {
        let operation = match value {
            "" => Write::Delete(wire::Delete { key: key.into(), ..Default::default() }),
            _ => {
                Write::Put(wire::Put { key: key.into(), value: value.into(), ..Default::default() })
            }
        };
        let write = Some(wire::TransactWrite { operation: Some(operation), ttl_ms: None });
        wire::CommitWrite { write, ..Default::default() }
    };
    let commit = wire::Commit { writes: writes.iter().map(write).collect(), ..Default::default() };
    let reply =
        script.send(node, Level::Strict, Operation::Commit(commit)).await.context("commit")?;
    ensure!(
        matches!(&reply.result, Some(wire::reply::Result::Commit(result)) if result.applied),
        "{reply:?}"
    );
    Ok(())
}

fn is_locked(cluster: &Cluster, node: u32, key: &str) -> bool {
    let mut writes = cluster.records(node).into_iter().flat_map(|(_, record)| record.writes);
    writes.any(|write| write.key.as_bytes() == key.as_bytes())
}

/// Commits the writes, and starts `check` once the leader of `a` has finished that key but not `x`.
async fn half_finished(
    script: &Script,
    nodes: Nodes,
    writes: &Writes,
    check: impl AsyncFnOnce() -> Result<()>,
) -> Result<()> {
    let check = Box::pin(async {
        until_half_finished(script, nodes).await?;
        check().await
    });
    try_join!(Box::pin(commit(script, nodes.coordinator, writes)), check).map(drop)
}

async fn until_half_finished(script: &Script, nodes: Nodes) -> Result<()> {
    let is_half = move |cluster: &mut Cluster| {
        is_locked(cluster, nodes.a, "x") && !is_locked(cluster, nodes.a, "a")
    };
    script.until("only x is locked", is_half).await
}

fn get_many(keys: &[&'static str]) -> Operation {
    Operation::GetMany(wire::GetMany { keys: keys.iter().map(|key| Bytes::from(*key)).collect() })
}

fn scan_from(start: &'static str) -> wire::Scan {
    wire::Scan { start: start.into(), ..Default::default() }
}

fn scan_first_range() -> Operation {
    Operation::Scan(wire::Scan { end: Some("m".into()), ..Default::default() })
}

/// The values of a reply. A page also has its keys, and the key at which it resumes.
fn text(reply: &wire::Reply) -> String {
    let value = |got: &wire::GetResult| {
        got.value.as_ref().map_or("none".into(), |value| value.escape_ascii().to_string())
    };
    let words: Vec<String> = match &reply.result {
        Some(wire::reply::Result::Get(got)) => vec![value(got)],
        Some(wire::reply::Result::GetMany(many)) => many.results.iter().map(value).collect(),
        Some(wire::reply::Result::Scan(page)) => {
            let rows = page
                .rows
                .iter()
                .map(|row| format!("{}={}", row.key.escape_ascii(), row.value.escape_ascii()));
            let resume = page.resume.iter().map(|key| format!("..{}", key.escape_ascii()));
            rows.chain(resume).collect()
        }
        other => vec![format!("{other:?}")],
    };
    words.join(" ")
}

async fn expect(
    script: &Script,
    node: u32,
    read: wire::Command,
    expected: &str,
) -> Result<wire::Reply> {
    let what = format!("{:?} at n{node}: {:?}", read.level(), read.operation);
    let reply = Box::pin(script.host.send(node, read)).await.context(what.clone())?;
    ensure!(text(&reply) == expected, "{what} returns `{}`, not `{expected}`", text(&reply));
    Ok(reply)
}

fn strict(operation: Operation) -> wire::Command {
    command(Level::Strict, operation)
}

fn sequential(operation: Operation) -> wire::Command {
    command(Level::Sequential, operation)
}

#[test]
fn after_one_write_was_read_a_strict_read_or_that_session_sees_the_other() {
    with_slow_link(layout(1, 3), async |script, nodes| {
        half_finished(script, nodes, TRANSFER, async || {
            let token = expect(script, nodes.a, strict(get("a")), "new").await?.token;
            let reads = [
                (nodes.x, strict(get("x")), "new"),
                (nodes.x, strict(Operation::Scan(scan_from("m"))), "x=new"),
                (nodes.a, strict(get_many(&["x", "y"])), "new none"),
                (nodes.a, wire::Command { token: token.clone(), ..sequential(get("x")) }, "new"),
                (
                    nodes.a,
                    wire::Command { max_staleness_ms: Some(400), ..sequential(get("x")) },
                    "new",
                ),
                // These do not wait.
                (nodes.a, sequential(get("x")), "old"),
                (nodes.a, wire::Command { token, ..command(Level::Causal, get("x")) }, "old"),
                (nodes.a, command(Level::Eventual, get("x")), "old"),
            ];
            expect_all(script, reads).await
        })
        .await
    });
}

async fn expect_all(
    script: &Script,
    reads: impl IntoIterator<Item = (u32, wire::Command, &'static str)>,
) -> Result<()> {
    let reads =
        reads.into_iter().map(|(node, read, expected)| expect(script, node, read, expected));
    futures::future::try_join_all(reads).await.map(drop)
}

#[test]
fn a_strict_read_at_a_follower_waits_too() {
    with_slow_link(regions(2), async |script, nodes| {
        half_finished(script, nodes, TRANSFER, async || {
            let reply = expect(script, nodes.a, strict(get("x")), "new").await?;
            assert_eq!(reply.receipt.map(|receipt| receipt.node), Some(nodes.a));
            Ok(())
        })
        .await
    });
}

#[test]
fn a_read_of_several_keys_has_both_writes_with_one_time() {
    with_slow_link(layout(3, 3), async |script, nodes| {
        half_finished(script, nodes, TRANSFER, async || {
            // The range of x passes the moment of the read, but its lock is older.
            script.send(nodes.x, Level::Strict, put("y", "later")).await?;
            sleep(DELAY / 5).await;
            let reply =
                expect(script, nodes.a, sequential(get_many(&["a", "x"])), "new new").await?;
            let Some(wire::reply::Result::GetMany(many)) = reply.result else { bail!("no values") };
            assert_eq!(many.results[0].changed, many.results[1].changed);
            Ok(())
        })
        .await
    });
}

#[test]
fn both_writes_have_one_time_at_a_node_that_lacks_one_range() {
    play(layout(15, 4), split_at(&["m"]), async |script| {
        script.place("a", [1, 2, 3]).await?;
        script.place("x", [2, 3, 4]).await?;
        commit(script, 2, TRANSFER).await?;
        let reply = expect(script, 1, strict(get_many(&["a", "x"])), "new new").await?;
        let Some(wire::reply::Result::GetMany(many)) = reply.result else { bail!("no values") };
        assert_eq!(many.results[0].changed, many.results[1].changed);
        Ok(())
    });
}

#[test]
fn a_read_that_waits_omits_a_transaction_from_after_its_moment() {
    with_slow_link(layout(4, 3), async |script, nodes| {
        let read = Box::pin(async {
            script.until("a is locked", move |cluster| is_locked(cluster, nodes.a, "a")).await?;
            script.send(nodes.a, Level::Strict, put("b", "new")).await?;
            expect_all(
                script,
                [
                    (nodes.a, sequential(get_many(&["a", "b"])), "old new"),
                    (nodes.a, sequential(scan_first_range()), "a=old b=new"),
                ],
            )
            .await
        });
        try_join!(commit(script, nodes.coordinator, TRANSFER), read).map(drop)
    });
}

#[test]
fn a_page_with_a_later_row_gets_the_writes_of_the_transaction() {
    with_slow_link(layout(5, 3), async |script, nodes| {
        script.strict().put("v", "old").await?;
        let writes = [("a", "new"), ("u", "new"), ("v", ""), ("w", "new"), ("x", "new")];
        half_finished(script, nodes, &writes, async || {
            script.send(nodes.x, Level::Strict, put("y", "later")).await?;
            let all = || scan_from("m");
            let pages = [
                (all(), "u=new w=new x=new y=later"),
                (wire::Scan { keys_only: true, ..all() }, "u= w= x= y="),
                (wire::Scan { limit: 3, ..all() }, "u=new w=new x=new ..x\\x00"),
                (wire::Scan { limit: 3, reverse: true, ..all() }, "y=later x=new w=new ..w"),
            ];
            expect_all(
                script,
                pages.map(|(scan, rows)| (nodes.x, sequential(Operation::Scan(scan)), rows)),
            )
            .await
        })
        .await
    });
}

#[test]
fn a_session_depends_on_the_writes_that_were_added_to_its_page() {
    with_slow_link(layout(16, 3), async |script, nodes| {
        half_finished(script, nodes, TRANSFER, async || {
            let token = script.send(nodes.x, Level::Strict, put("y", "later")).await?.token;
            expect(script, nodes.a, wire::Command { token, ..sequential(get("y")) }, "later")
                .await?;
            script.on(move |cluster| cluster.delay(nodes.x, nodes.a, DELAY / 3)).await;
            let page = sequential(Operation::Scan(scan_from("m")));
            let token = expect(script, nodes.x, page, "x=new y=later").await?.token;
            let lags = script.on(move |cluster| is_locked(cluster, nodes.a, "x")).await;
            ensure!(lags, "the follower does not lag");
            let read = wire::Command { token, ..command(Level::Causal, get("x")) };
            expect(script, nodes.a, read, "new").await.map(drop)
        })
        .await
    });
}

#[test]
fn a_page_is_read_again_if_its_keys_change_by_megabytes_during_its_wait() {
    with_slow_link(layout(13, 3), async |script, nodes| {
        half_finished(script, nodes, TRANSFER, async || {
            script.send(nodes.x, Level::Strict, put("y", "later")).await?;
            let write = |_| async {
                sleep(DELAY / 10).await;
                let value = vec![0; 60 << 10].into();
                let large = wire::Put { key: "z".into(), value, ..Default::default() };
                anyhow::Ok(script.send(nodes.x, Level::Strict, Operation::Put(large)).await?)
            };
            let keys =
                sequential(Operation::Scan(wire::Scan { keys_only: true, ..scan_from("m") }));
            let writes = futures::future::try_join_all((0..40).map(write));
            try_join!(expect(script, nodes.x, keys, "x= y= z="), writes).map(drop)
        })
        .await
    });
}

#[test]
fn a_scan_ends_although_its_span_always_has_a_lock() {
    with_slow_link(layout(6, 3), async |script, nodes| {
        let writer = |writes: &'static Writes, offset: Duration| {
            Box::pin(async move {
                sleep(offset).await;
                for _ in 0..7 {
                    commit(script, nodes.coordinator, writes).await?;
                }
                anyhow::Ok(())
            })
        };
        let scan = async {
            sleep(SECOND).await;
            expect(script, nodes.a, strict(scan_first_range()), "a=new b=new c=new").await
        };
        try_join!(
            writer(TRANSFER, Duration::ZERO),
            writer(&[("b", "new"), ("y", "new")], 2 * DELAY / 3),
            writer(&[("c", "new"), ("z", "new")], 4 * DELAY / 3),
            scan,
        )
        .map(drop)
    });
}

#[test]
fn a_page_does_not_read_ahead_into_the_other_half_of_a_transaction() {
    play(regions(7), split_at(&["m"]), async |script| {
        let nodes = fill(script).await?;
        let scan = || sequential(Operation::Scan(scan_from("")));
        // The third node does not even have the lock of a.
        script.on(move |cluster| cluster.hold(nodes.a, nodes.coordinator)).await;
        commit(script, nodes.x, TRANSFER).await?;
        script
            .until("x is finished", move |cluster| !is_locked(cluster, nodes.coordinator, "x"))
            .await?;
        expect(script, nodes.coordinator, scan(), "a=old ..m").await?;
        script.on(Cluster::release_all).await;
        sleep(2 * SECOND).await;
        expect(script, nodes.coordinator, scan(), "a=new x=new").await.map(drop)
    });
}

#[test]
fn a_full_page_waits_for_the_other_half_of_a_transaction() {
    with_slow_link(layout(21, 3), async |script, nodes| {
        half_finished(script, nodes, TRANSFER, async || {
            let snapshot = Operation::Scan(wire::Scan { snapshot: true, ..Default::default() });
            let full = Operation::Scan(wire::Scan { full_page: true, ..Default::default() });
            let scans = [sequential(snapshot), strict(full)];
            expect_all(script, scans.map(|scan| (nodes.a, scan, "a=new x=new"))).await
        })
        .await
    });
}

/// The page begins in an idle range, so its moment is older than the lock.
#[test]
fn a_strict_page_does_not_read_ahead_into_a_lock() {
    play(regions(7), split_at(&["m"]), async |script| {
        let nodes = fill(script).await?;
        script.split("b").await?;
        sleep(SECOND).await;
        let scan = || strict(Operation::Scan(scan_from("b")));
        expect(script, nodes.a, scan(), "x=old").await?;
        script.on(move |cluster| cluster.delay(nodes.coordinator, nodes.x, 2 * DELAY)).await;
        half_finished(script, nodes, TRANSFER, async || {
            let snapshot = strict(Operation::Scan(wire::Scan { snapshot: true, ..scan_from("b") }));
            expect_all(script, [(nodes.a, scan(), "..m"), (nodes.a, snapshot, "x=new")]).await
        })
        .await
    });
}

#[test]
fn a_replica_between_the_commit_time_and_the_finish_does_not_serve_the_old_value() {
    with_slow_link(layout(8, 3), async |script, nodes| {
        half_finished(script, nodes, TRANSFER, async || {
            let token = script.send(nodes.x, Level::Strict, put("y", "later")).await?.token;
            expect(script, nodes.a, wire::Command { token, ..sequential(get("y")) }, "later")
                .await?;
            script.on(move |cluster| cluster.delay(nodes.x, nodes.a, DELAY / 2)).await;
            Ok(())
        })
        .await?;
        let read = || command(Level::Causal, get("x"));
        let token = expect(script, nodes.x, read(), "new").await?.token;
        ensure!(
            script.on(move |cluster| is_locked(cluster, nodes.a, "x")).await,
            "the follower does not lag"
        );
        expect(script, nodes.a, wire::Command { token, ..read() }, "new").await.map(drop)
    });
}

/// A backup is such a watch, and a restore takes its events up to a time.
#[test]
fn a_barrier_has_both_writes_with_one_time() {
    with_slow_link(layout(9, 3), async |script, nodes| {
        half_finished(script, nodes, TRANSFER, async || {
            let request = wire::WatchRequest {
                keyspace: KEYSPACE.into(),
                level: Level::Sequential.to_wire(),
                initial: true,
                barrier: true,
                ..Default::default()
            };
            let mut frames = script.host.watch(nodes.a, request).await?;
            let (mut last, mut complete_to) = (BTreeMap::new(), 0);
            while complete_to == 0 {
                let frame = frames.next().await.context("the watch has ended")??;
                complete_to = frame.complete_to;
                last.extend(
                    frame.events.into_iter().map(|event| (event.key, (event.value, event.changed))),
                );
            }
            let [a, x] = ["a", "x"].map(|key| &last[key.as_bytes()]);
            ensure!(
                a == x && a.0 == "new" && a.1 <= complete_to,
                "{last:?}, complete to {complete_to}"
            );
            Ok(())
        })
        .await
    });
}

/// Leaves a transaction open that has locked `a`. The ranges of `m` and `x` have lost their quorums before their votes.
fn with_stuck_transaction(seed: u64, test: impl AsyncFnOnce(&Script) -> Result<()> + 'static) {
    play(layout(seed, 6), split_at(&["m", "x"]), async move |script| {
        let places = [("a", [1, 2, 3]), ("m", [5, 4, 1]), ("x", [5, 4, 3])];
        for (key, nodes) in places {
            script.place(key, nodes).await?;
        }
        for (key, [leader, ..]) in places {
            script.lead(key, leader).await?;
        }
        script.on(|cluster| (3..=5).for_each(|node| cluster.isolate(node))).await;
        let open = Box::pin(commit(script, 1, &[("a", "new"), ("m", "new"), ("x", "new")]));
        tokio::select! {
            biased;
            ended = open => bail!("the transaction has ended: {ended:?}"),
            locked = script.until("a is locked", |cluster| is_locked(cluster, 2, "a")) => locked?,
        }
        Box::pin(test(script)).await
    });
}

#[test]
fn a_barrier_passes_a_stuck_transaction_only_on_request_and_names_it() {
    with_stuck_transaction(31, async |script| {
        let locked_at = script.host.now();
        script.send(1, Level::Strict, put("b", "later")).await?;
        let barrier = async |node, pass_stuck_transactions| {
            let request = wire::WatchRequest {
                keyspace: KEYSPACE.into(),
                end: Some("m".into()),
                level: Level::Sequential.to_wire(),
                initial: true,
                barrier: true,
                pass_stuck_transactions,
                ..Default::default()
            };
            let (mut frames, mut events) = (script.host.watch(node, request).await?, Vec::new());
            for _ in 0..12 {
                let mut frame = frames.next().await.context("the watch has ended")??;
                events.append(&mut frame.events);
                if frame.complete_to > 0 {
                    return Ok(Some(wire::WatchFrame { events, ..frame }));
                }
            }
            anyhow::Ok(None)
        };
        // n6 polls the replica of another node.
        for node in [1, 6] {
            let frame = barrier(node, true).await?.context("the barrier waits")?;
            ensure!(script.host.now() - locked_at > 4 * SECOND, "it has passed a new lock");
            let ([later], [passed]) = (&frame.events[..], &frame.passed[..]) else {
                bail!("{frame:?}")
            };
            ensure!(later.key == "b" && later.changed <= frame.complete_to, "{frame:?}");
            ensure!(
                passed.keyspace_ids.len() == 3 && passed.locked == [0] && passed.writes,
                "{passed:?}"
            );
        }
        ensure!(barrier(1, false).await?.is_none(), "a plain barrier has passed the lock");
        Ok(())
    });
}

/// Otherwise a backup without the range of `x` could neither include the transaction nor omit it.
#[test]
fn a_range_that_returns_without_a_vote_ends_the_transaction_while_another_is_down() {
    with_stuck_transaction(32, async |script| {
        sleep(30 * SECOND).await;
        ensure!(script.on(|cluster| is_locked(cluster, 1, "a")).await, "the transaction has ended");
        let return_n4 = |cluster: &mut Cluster| {
            cluster.heal();
            cluster.isolate(3);
            cluster.isolate(5);
        };
        script.on(return_n4).await;
        script.until("a is unlocked", |cluster| !is_locked(cluster, 1, "a")).await
    });
}

#[test]
fn the_initial_rows_of_a_watch_have_the_other_write_that_its_session_needs() {
    with_slow_link(layout(18, 3), async |script, nodes| {
        // The wait for the session reads only the first row.
        for key in ["n", "o"] {
            script.send(nodes.x, Level::Strict, put(key, "old")).await?;
        }
        half_finished(script, nodes, TRANSFER, async || {
            let request = wire::WatchRequest {
                keyspace: KEYSPACE.into(),
                start: "m".into(),
                level: Level::Sequential.to_wire(),
                initial: true,
                token: expect(script, nodes.a, strict(get("a")), "new").await?.token,
                ..Default::default()
            };
            let mut frames = script.host.watch(nodes.a, request).await?;
            loop {
                let frame = frames.next().await.context("the watch has ended")??;
                if let Some(event) = frame.events.iter().find(|event| event.key == "x") {
                    ensure!(event.value == "new", "{event:?}");
                    return Ok(());
                }
            }
        })
        .await
    });
}

#[test]
fn a_near_cache_misses_for_a_session_that_has_seen_the_other_write() {
    with_slow_link(layout(10, 3), async |script, nodes| {
        let keys = script.at(Level::Sequential).with_session(Session::new());
        let cached = keys.cached("x").await?;
        sleep(SECOND).await;
        cached.get("x").await?;
        assert_eq!(cached.cache_stats().map(|stats| stats.hits), Some(1));
        half_finished(script, nodes, TRANSFER, async || {
            keys.clone().with_level(Level::Strict).get("a").await?;
            // The cache renews its complete time.
            sleep(DELAY * 2 / 3).await;
            let entry = cached.get_entry("x").await?.value.context("x is missing")?;
            assert_eq!(entry.bytes(), Some(&Bytes::from("new")));
            Ok(())
        })
        .await
    });
}

#[test]
fn a_stuck_lock_stops_only_folds_and_strong_reads_of_its_key() {
    play(layout(11, 5), split_at(&["m"]), async |script| {
        script.place("a", [1, 2, 3]).await?;
        script.place("x", [3, 4, 5]).await?;
        commit(script, 1, &[("a", "old"), ("x", "old")]).await?;
        // The coordinator does not know yet that the range of x has no quorum.
        script.on(|cluster| (cluster.isolate(4), cluster.isolate(5))).await;
        ensure!(commit(script, 1, TRANSFER).await.is_err());
        script.until("a is locked", |cluster| is_locked(cluster, 1, "a")).await?;
        sleep(2 * SECOND).await;
        let [leader, follower, _] = script.nodes_of("a").await?;

        let began = script.host.now();
        for key in ["b", "a", "c"] {
            script.send(follower, Level::Causal, put(key, "local")).await?;
        }
        let all = || get_many(&["a", "b", "c"]);
        expect(script, follower, command(Level::Causal, all()), "local local local").await?;
        ensure!(script.host.now() - began < SECOND / 2, "causal requests have waited");

        sleep(SECOND).await;
        expect(script, leader, strict(get_many(&["0", "b"])), "none local").await?;
        // The write to "c" waits behind the lock. A moment needs it, because all replicas have had it before.
        expect(script, leader, strict(get("c")), "none").await?;
        let error = script.send(leader, Level::Strict, get_many(&["b", "c"])).await.unwrap_err();
        ensure!(error.message.contains("waits for a lock of transaction"), "{error}");
        let before = log_index(script, leader).await?;
        let error = script.send(leader, Level::Strict, get("a")).await.unwrap_err();
        ensure!(error.message.contains("locked by an open transaction"), "{error}");
        let entries = log_index(script, leader).await? - before;
        ensure!(entries < 10, "the leader has proposed {entries} entries at the lock");
        for node in [leader, follower] {
            ensure_local_levels_pass(script, node, "a").await?;
        }

        script.on(Cluster::heal).await;
        script.until("a is unlocked", move |cluster| !is_locked(cluster, leader, "a")).await?;
        sleep(SECOND).await;
        expect(script, leader, strict(get("c")), "local").await.map(drop)
    });
}

#[test]
fn a_region_that_is_cut_off_with_a_lock_serves_causal_and_eventual_requests() {
    with_slow_link(regions(14), async |script, nodes| {
        let cut_off = Box::pin(async {
            until_half_finished(script, nodes).await?;
            script.on(move |cluster| cluster.isolate(nodes.a)).await;
            anyhow::Ok(())
        });
        // The coordinator may miss the reply to a Finish.
        tokio::join!(Box::pin(commit(script, nodes.coordinator, TRANSFER)), cut_off).1?;
        // `x` is still locked there, but its decision has arrived.
        for level in [Level::Causal, Level::Eventual] {
            expect(script, nodes.a, command(level, get_many(&["a", "x"])), "new new").await?;
        }
        ensure_local_levels_pass(script, nodes.a, "x").await?;
        // The node now knows that it is cut off, and has tried to settle the transaction.
        sleep(10 * SECOND).await;
        ensure_local_levels_pass(script, nodes.a, "x").await?;

        script.on(|cluster| (cluster.heal(), cluster.remove_all_delays())).await;
        sleep(10 * SECOND).await;
        expect(script, nodes.a, strict(get_many(&["a", "x"])), "new eventual").await.map(drop)
    });
}

/// Checks that a node writes and reads a locked key at causal and eventual without waiting.
async fn ensure_local_levels_pass(script: &Script, node: u32, key: &'static str) -> Result<()> {
    for (level, value) in [(Level::Causal, "causal"), (Level::Eventual, "eventual")] {
        let scan = wire::Scan { end: Some(format!("{key}0").into()), ..scan_from(key) };
        let mut token = Bytes::new();
        for operation in [put(key, value), get(key), get_many(&[key]), Operation::Scan(scan)] {
            let is_write = matches!(operation, Operation::Put(_));
            let mut request = wire::Command { token, ..command(level, operation) };
            request.set_receipt(wire::ReceiptDetail::Full);
            let reply = Box::pin(script.host.send(node, request)).await?;
            let receipt = reply.receipt.as_ref().context("no receipt")?;
            ensure!(receipt.node == node && receipt.server_us <= 20_000, "{reply:?}");
            ensure!(is_write || text(&reply).ends_with(value), "{reply:?}");
            token = reply.token;
        }
    }
    ensure!(script.on(move |cluster| is_locked(cluster, node, key)).await, "{key} is not locked");
    Ok(())
}

/// The last entry of the range of `a`.
pub(super) async fn log_index(script: &Script, leader: u32) -> Result<u64> {
    let read = wire::Command { receipt: wire::ReceiptDetail::Full as i32, ..strict(get("b")) };
    let receipt = script.host.send(leader, read).await?.receipt;
    Ok(receipt.and_then(|receipt| receipt.log).context("no log position")?.index)
}

/// The writes to `b` keep a fold in flight all the time.
#[test]
fn a_busy_range_proposes_a_stopped_fold_again() {
    play(regions(12), split_at(&["m"]), async |script| {
        let nodes = fill(script).await?;
        let write = |node: u32, key: &'static str| async move {
            let send = &script.host.connect(node)?;
            let puts = (0..200).map(|number: u32| async move {
                sleep(number * SECOND / 50).await;
                send(command(Level::Causal, put(key, "local"))).await
            });
            anyhow::Ok(futures::future::try_join_all(puts).await?.len())
        };
        let check = Box::pin(async {
            sleep(SECOND).await;
            commit(script, nodes.coordinator, TRANSFER).await?;
            script.send(nodes.x, Level::Causal, put("c", "local")).await?;
            sleep(SECOND).await;
            expect(script, nodes.a, strict(get("c")), "local").await
        });
        try_join!(write(nodes.x, "a"), write(nodes.coordinator, "b"), check).map(drop)
    });
}

#[test]
fn a_strict_read_of_a_due_key_waits_for_the_condition_that_has_locked_it() {
    with_slow_link(layout(20, 3), async |script, nodes| {
        let before = log_index(script, nodes.a).await?;
        let ttl_ms = Some(DELAY.as_millis() as u64 / 2);
        script.host.send(nodes.a, wire::Command { ttl_ms, ..strict(put("a", "due")) }).await?;
        let exists = |key: &'static str| {
            let expected = Some(wire::condition::Expected::Exists(true));
            let condition = Some(wire::Condition { key: key.into(), expected });
            wire::CommitCondition { condition, ..Default::default() }
        };
        let check = wire::Commit { conditions: vec![exists("a"), exists("x")], writes: Vec::new() };
        // This node also has a replica of x, which stays locked for longer.
        let is_shared = move |cluster: &mut Cluster| {
            let mut shared =
                cluster.records(nodes.a).into_iter().flat_map(|(_, record)| record.shared);
            shared.any(|key| key.as_bytes() == b"a")
        };
        let read = Box::pin(async {
            sleep(DELAY * 3 / 4).await;
            ensure!(script.on(is_shared).await, "the condition has not locked its key");
            expect(script, nodes.a, strict(get("a")), "none").await?;
            ensure!(!script.on(is_shared).await, "a locked key has expired");
            anyhow::Ok(())
        });
        let checked =
            Box::pin(script.send(nodes.coordinator, Level::Strict, Operation::Commit(check)));
        let (checked, read) = tokio::join!(checked, read);
        checked?;
        read?;
        let entries = log_index(script, nodes.a).await? - before;
        ensure!(entries < 8, "the read has retried the expiry: {entries} entries");
        Ok(())
    });
}
