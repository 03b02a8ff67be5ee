//! The rules of cuts, as `docs/internals/cuts.md` numbers them.

use std::cell::Cell;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use latitude_client::wire::command::Operation;
use latitude_client::{Level, NodeId, Scan, wire};
use latitude_sim::Cluster;
use latitude_sim::cluster::Crash;
use tokio::time::sleep;
use tokio::try_join;

use super::super::script::{SECOND, Script, get, layout, play, put, split_at};
use super::moments::Function;
use super::{
    DELAY, Nodes, TRANSFER, commit, expect, fill, get_many, is_locked, scan_from, sequential,
    strict, text,
};

/// Within the permitted offset.
const SKEW_MS: i64 = 240;
const LOW: [u32; 3] = [1, 2, 3];
const HIGH: [u32; 3] = [4, 5, 6];

/// Places the ranges of `a` and `x`, each with its leader first, and writes `old` to both keys.
async fn arrange(script: &Script, a: [u32; 3], x: [u32; 3]) -> Result<()> {
    for (key, nodes) in [("a", a), ("x", x)] {
        place_with_leader(script, key, nodes).await?;
        script.strict().put(key, "old").await?;
    }
    // A node relies on its list of leaders for a second.
    sleep(SECOND).await;
    Ok(())
}

/// Makes the first node the preferred leader, because the balancer would undo a transfer. That needs a spare node.
async fn place_with_leader(script: &Script, key: &str, nodes: [u32; 3]) -> Result<()> {
    let (range, wanted) = (script.range_of(key).await?, nodes[0]);
    let mut now = [0, 1, 2].map(|at| range.replicas[at].node);
    if let Some(at) = now.iter().position(|node| *node == wanted).filter(|at| *at > 0) {
        now[at] = (1..).find(|node| !now.contains(node)).context("no spare node")?;
        script.place(key, now).await?;
    }
    // A replica that moves keeps its rank.
    now[0] = wanted;
    script.place(key, now).await?;
    script.place(key, nodes).await?;
    sleep(3 * SECOND).await;
    let leader = script.range_of(key).await?.leader;
    ensure!(leader == wanted, "n{leader} leads {key}, and not n{wanted}");
    Ok(())
}

/// Messages carry clocks, so only a delay keeps the clocks of other nodes behind a fast one.
fn delay_all(cluster: &mut Cluster, from: &[u32], to: &[u32], delay: Duration) {
    for (from, to) in from.iter().flat_map(|from| to.iter().map(move |to| (*from, *to))) {
        cluster.delay(from, to, delay);
    }
}

/// The keys of the race. The first of each pair is in the first range.
const KEYS: [&str; 4] = ["a", "x", "b", "y"];

/// Reads [`KEYS`] in one of the ways that show one instant.
async fn read_numbers(script: &Script, node: u32, turn: usize) -> Result<[u64; 4]> {
    let client = script.host.client_behind(node);
    let keys = &client.keyspace(latitude_sim::workload::KEYSPACE).with_level(Level::Strict);
    let keys = &keys.clone().without_session().with_timeout(30 * SECOND);
    let entries = match turn % 5 {
        0 => keys.get_many(KEYS).await?.value.into_iter().flatten().collect(),
        1 => keys.scan_entries(Scan::all().snapshot()).await?.value.entries,
        2 => keys.scan_entries(Scan::all().reverse().snapshot()).await?.value.entries,
        3 => return read_pinned(script, node).await,
        _ => Box::pin(keys.read(|view| async move { view.scan(keys, Scan::all()).await })).await?,
    };
    let mut numbers = [0; 4];
    for (key, number) in KEYS.iter().zip(&mut numbers) {
        let entry = entries.iter().find(|entry| entry.key == key.as_bytes());
        *number = str::from_utf8(entry.and_then(|it| it.bytes()).context("no value")?)?.parse()?;
    }
    Ok(numbers)
}

/// Reads [`KEYS`] like an export, with one row in each page.
async fn read_pinned(script: &Script, node: u32) -> Result<[u64; 4]> {
    let (send, mut numbers) = (script.host.connect(node)?, [0; 4]);
    let (mut resume, mut pin) = (Some(Bytes::new()), Some(Bytes::new()));
    while let Some(start) = resume {
        let scan = Operation::Scan(wire::Scan { start, pin, limit: 1, ..Default::default() });
        let reply = send(wire::Command { timeout_ms: 30_000, ..strict(scan) }).await?;
        let Some(wire::reply::Result::Scan(page)) = reply.result else { bail!("{reply:?}") };
        for row in &page.rows {
            let index = KEYS.iter().position(|key| row.key == key.as_bytes());
            numbers[index.context("another key")?] = str::from_utf8(&row.value)?.parse()?;
        }
        (resume, pin) = (page.resume, Some(page.pin));
    }
    Ok(numbers)
}

/// One writer counts in `a` and `x`, without a session, and first at the fast clocks. Another sets `b` and `y` together.
/// Readers check that they see one instant of their call, also during a split and an election.
fn race(seed: u64, fast: [u32; 3], has_transactions: bool) {
    play(layout(seed, 6), split_at(&["m"]), async move |script| {
        arrange(script, LOW, HIGH).await?;
        commit(script, 1, &KEYS.map(|key| (key, "0"))).await?;
        let (slow, order) = if fast == LOW { (HIGH, [0, 1]) } else { (LOW, [1, 0]) };
        script.on(move |cluster| delay_all(cluster, &fast, &slow, SECOND / 10)).await;
        script.on(move |cluster| fast.map(|node| cluster.skew(node, SKEW_MS))).await;
        let (acknowledged, reads, is_done) = (&Cell::new([0; 4]), &Cell::new(0), &Cell::new(false));
        let acknowledge = |index: usize, number| {
            let mut numbers = acknowledged.get();
            numbers[index] = number;
            acknowledged.set(numbers);
        };
        let writer = Box::pin(async {
            // A client would carry the fast clock from one write to the next.
            let sends = [script.host.connect(LOW[0])?, script.host.connect(HIGH[0])?];
            for number in (1..).take_while(|_| !is_done.get()) {
                for index in order {
                    let (key, value) = (KEYS[index].into(), number.to_string().into());
                    let write = Operation::Put(wire::Put { key, value, ..Default::default() });
                    sends[index](strict(write)).await.context("a put")?;
                    acknowledge(index, number);
                }
            }
            anyhow::Ok(())
        });
        let transactions = Box::pin(async {
            for number in (1..).take_while(|_| has_transactions && !is_done.get()) {
                let (keys, value) = (&script.strict(), &Bytes::from(number.to_string()));
                let both = keys.transaction(|tx| async move {
                    KEYS[2..].iter().for_each(|key| tx.put(keys, *key, value.clone()));
                    Ok::<_, latitude_client::Error>(())
                });
                Box::pin(both).await?;
                (2..4).for_each(|index| acknowledge(index, number));
            }
            anyhow::Ok(())
        });
        let reader = async |node| {
            for turn in (0..).take_while(|_| !is_done.get()) {
                let before = acknowledged.get();
                let found = Box::pin(read_numbers(script, node, turn)).await?;
                let [first, second] = order.map(|index| found[index]);
                ensure!((second..=second + 1).contains(&first), "no instant has {found:?}");
                ensure!(found[2] == found[3], "{found:?} has half of a transaction");
                ensure!(found.iter().zip(before).all(|(n, min)| *n >= min), "{found:?} {before:?}");
                reads.set(reads.get() + 1);
            }
            anyhow::Ok(())
        };
        let faults = Box::pin(async {
            for step in 0..3 {
                let until = reads.get() + 8;
                while reads.get() < until {
                    sleep(SECOND / 10).await;
                }
                match step {
                    0 => script.split("p").await?,
                    1 => script.lead("x", HIGH[1]).await?,
                    _ => is_done.set(true),
                }
            }
            anyhow::Ok(())
        });
        try_join!(writer, transactions, Box::pin(reader(1)), Box::pin(reader(5)), faults)?;
        ensure!(acknowledged.get()[0] > 10, "the readers starve the writer");
        Ok(())
    });
}

/// Rules 1 and 2.
#[test]
fn reads_keep_the_order_of_writes_if_the_driver_has_the_fast_clock() {
    race(1, LOW, false);
}

/// Rules 1 and 7.
#[test]
fn reads_have_the_acknowledged_writes_if_the_driver_has_the_slow_clock() {
    race(2, HIGH, false);
}

/// Rule 5.
#[test]
fn reads_have_whole_transactions_despite_skewed_clocks() {
    race(3, HIGH, true);
}

/// Each write at the slow clocks has a lower timestamp than the write before it, unless a cut lies between them.
#[test]
fn the_time_of_a_backup_divides_the_writes_in_their_real_order() {
    play(layout(11, 6), split_at(&["m"]), async |script| {
        arrange(script, LOW, HIGH).await?;
        script.on(|cluster| delay_all(cluster, &LOW, &HIGH, SECOND / 10)).await;
        script.on(|cluster| LOW.map(|node| cluster.skew(node, SKEW_MS))).await;
        let keyspaces = script.host.client.admin().export_keyspaces().await?;
        let is_written = |it: &&wire::ExportedKeyspace| {
            it.settings.as_ref().is_some_and(|it| it.name == latitude_sim::workload::KEYSPACE)
        };
        let id = keyspaces.iter().find(is_written).context("no keyspace")?.keyspace_id;
        let is_done = &Cell::new(false);
        let writer = Box::pin(async {
            let sends = [script.host.connect(LOW[0])?, script.host.connect(HIGH[0])?];
            let mut times = Vec::new();
            for index in [0, 1].into_iter().cycle().take_while(|_| !is_done.get()) {
                let receipt = wire::ReceiptDetail::Full.into();
                let write = wire::Command { receipt, ..strict(put(KEYS[index], "v")) };
                times.push(sends[index](write).await?.receipt.context("no receipt")?.as_of);
            }
            anyhow::Ok(times)
        });
        let backups = Box::pin(async {
            let mut cuts = Vec::new();
            for turn in 0..6 {
                sleep(SECOND / 2).await;
                let client = script.host.client_behind([2, 5][turn % 2]);
                cuts.push(client.admin().cut(vec![id]).await?.context("no cut")?.0);
                match turn {
                    1 => script.split("p").await?,
                    3 => script.lead("x", HIGH[1]).await?,
                    _ => {}
                }
            }
            sleep(SECOND / 2).await;
            is_done.set(true);
            anyhow::Ok(cuts)
        });
        let (times, cuts) = try_join!(writer, backups)?;
        ensure!(!times.is_sorted(), "the clocks are not skewed");
        for cut in cuts {
            let are_after: Vec<_> = times.iter().map(|time| *time > cut).collect();
            ensure!(are_after.is_sorted() && !are_after[0] && are_after.contains(&true), "{cut}");
        }
        Ok(())
    });
}

/// A cut waits only for the leaders that a read requires, and all replies are later than usual here.
#[test]
fn a_function_runs_once_for_each_late_leader_at_most() {
    play(layout(12, 6), split_at(&["m"]), async |script| {
        arrange(script, LOW, HIGH).await?;
        script.split("p").await?;
        place_with_leader(script, "x", [5, 4, 6]).await?;
        let client = script.host.client_behind(1);
        let keys = &client.keyspace(latitude_sim::workload::KEYSPACE).with_level(Level::Strict);
        keys.get("a").await?;
        script.on(|cluster| delay_all(cluster, &HIGH, &LOW, SECOND / 20)).await;
        let runs = &Cell::new(0);
        let read = keys.read(|view| async move {
            runs.set(runs.get() + 1);
            for key in ["a", "n", "x"] {
                view.get(keys, key).await?;
            }
            Ok::<_, latitude_client::Error>(())
        });
        Box::pin(read).await?;
        ensure!((2..=3).contains(&runs.get()), "{} runs", runs.get());
        Ok(())
    });
}

/// Rule 2.
#[test]
fn a_driver_that_dies_blocks_no_write() {
    play(layout(4, 6), split_at(&["m"]), async |script| {
        arrange(script, LOW, HIGH).await?;
        script.on(|cluster| cluster.delay(4, 1, DELAY)).await;
        let read = script.send(1, Level::Strict, get_many(&["a", "x"]));
        let write = async {
            // The first attempt has no pause. The second one has paused node 4, whose reply is still in flight.
            sleep(5 * DELAY / 2).await;
            script.on(|cluster| cluster.crash(1, Crash::PowerLost)).await;
            let began = script.host.now();
            script.send(4, Level::Strict, put("x", "new")).await?;
            ensure!(script.host.now() - began < SECOND + DELAY);
            anyhow::Ok(())
        };
        tokio::join!(biased; Box::pin(read), Box::pin(write)).1?;
        script.on(Cluster::remove_all_delays).await;
        let read = script.strict().with_timeout(20 * SECOND).get_many(["a", "x"]).await?.value;
        ensure!(read[1].as_ref().and_then(|entry| entry.bytes()).is_some_and(|x| x == "new"));
        Ok(())
    });
}

/// Rule 3. The cut omits the slow leader of `x`, which then writes below its time, and hands over to a node of the cut.
#[test]
fn a_leader_that_was_elected_after_the_cut_costs_a_run() {
    play(layout(5, 5), split_at(&["m"]), async |script| {
        arrange(script, LOW, [4, 5, 1]).await?;
        script.on(|cluster| delay_all(cluster, &LOW, &[4, 5], DELAY)).await;
        // Only node 1 and its neighbours know its clock. A new connection would take too long.
        let slow = script.host.connect(4)?;
        slow(strict(get("x"))).await?;
        script.on(|cluster| cluster.skew(1, SKEW_MS)).await;
        let mut function = Function::new(script, 1, Level::Strict);
        function.get(&["a"], "old, exact").await?;
        script.send(1, Level::Strict, put("a", "new")).await?;
        slow(strict(put("x", "new"))).await?;
        script.on(Cluster::remove_all_delays).await;
        script.lead("x", 1).await?;
        let mut after_split = function.clone();
        function.get(&["x"], "again").await?;
        function.get(&["a", "x"], "new new, exact").await?;
        script.split("p").await?;
        after_split.get(&["x"], "again").await?;
        after_split.get(&["a", "x"], "new new, exact").await
    });
}

/// Rule 3.
#[test]
fn a_deposed_leader_confirms_no_cut() {
    play(layout(6, 4), split_at(&[]), async |script| {
        script.split("m").await?;
        arrange(script, LOW, LOW).await?;
        script.on(|cluster| cluster.pause(1)).await;
        while script.send(2, Level::Strict, put("x", "new")).await.is_err() {}
        script.on(|cluster| (cluster.isolate(1), cluster.resume(1))).await;
        if let Ok(reply) = script.send(1, Level::Strict, get_many(&["a", "x"])).await {
            assert_eq!(text(&reply), "old new");
        }
        script.on(Cluster::heal).await;
        script.until("the replicas are equal", |c| c.replicas_differ().is_none()).await?;
        expect(script, 1, strict(get_many(&["a", "x"])), "old new").await.map(drop)
    });
}

/// Rule 3. The leader does not know yet that it is cut off.
#[test]
fn a_leader_without_a_quorum_confirms_no_cut() {
    play(layout(13, 4), split_at(&[]), async |script| {
        script.split("m").await?;
        arrange(script, LOW, LOW).await?;
        script.on(|cluster| cluster.isolate(1)).await;
        let reply = script.send(1, Level::Strict, get_many(&["a", "x"])).await;
        ensure!(reply.is_err(), "{reply:?}");
        Ok(())
    });
}

/// Rule 7. The last cut is ahead of the reader's clock, so only its age shows that it is too old.
#[test]
fn a_read_shares_no_cut_from_before_its_arrival() {
    // Between near leaders, the driver awaits each cut before the next.
    let tick = Duration::from_millis(1);
    play(
        latitude_sim::Layout { tick, near: (tick, tick), ..layout(14, 3) },
        split_at(&["m"]),
        async |script| {
            let Nodes { a, x, coordinator: reader } = fill(script).await?;
            sleep(SECOND).await;
            script.on(move |cluster| delay_all(cluster, &[a, x], &[reader], DELAY)).await;
            script.on(move |cluster| [a, x].map(|node| cluster.skew(node, SKEW_MS))).await;
            expect(script, a, strict(get_many(&["a", "x"])), "old old").await?;
            script.send(a, Level::Strict, put("a", "new")).await?;
            let read = wire::Command { timeout_ms: 10_000, ..strict(get_many(&["a", "x"])) };
            expect(script, reader, read, "new old").await.map(drop)
        },
    );
}

/// Rule 4. One node leads both ranges, and `x` commits slowly.
#[test]
fn a_get_after_a_cut_has_the_entries_that_were_in_flight() {
    play(layout(7, 5), split_at(&["m"]), async |script| {
        arrange(script, LOW, [4, 5, 1]).await?;
        script.split("p").await?;
        place_with_leader(script, "x", [1, 4, 5]).await?;
        script.send(1, Level::Strict, put("x", "old")).await?;
        sleep(SECOND).await;
        script.on(|cluster| [4, 5].map(|node| cluster.slow_disk(node, DELAY))).await;
        let slow = async { Ok(script.send(1, Level::Strict, put("x", "new")).await?) };
        let others = Box::pin(async {
            sleep(SECOND / 20).await;
            let mut function = Function::new(script, 1, Level::Strict);
            function.get(&["a"], "old, exact").await?;
            script.send(1, Level::Strict, put("a", "new")).await?;
            // The function puts the write of `x` before that of `a`, which this get follows.
            expect(script, 1, strict(get("x")), "new").await?;
            function.get(&["x"], "new, exact").await
        });
        try_join!(Box::pin(slow), others).map(drop)
    });
}

/// Rule 5. A read of `a` pauses only its leader. The vote for `x` has a later time than that leader's clock.
#[test]
fn a_transaction_that_a_get_has_seen_is_not_hidden_by_a_vote_outside_the_cut() {
    play(layout(8, 6), split_at(&["m"]), async |script| {
        arrange(script, LOW, [6, 5, 4]).await?;
        script.split("p").await?;
        place_with_leader(script, "x", HIGH).await?;
        commit(script, 5, &[("a", "old"), ("x", "old")]).await?;
        sleep(SECOND).await;
        script.on(|cluster| cluster.delay(5, 4, DELAY)).await;
        let reads = Box::pin(async {
            script.until("a is locked", |cluster| is_locked(cluster, 1, "a")).await?;
            script.on(Cluster::remove_all_delays).await;
            script.on(|cluster| delay_all(cluster, &HIGH, &LOW, DELAY)).await;
            script.on(|cluster| cluster.skew(4, SKEW_MS)).await;
            while text(&script.send(4, Level::Strict, get("x")).await?) != "new" {}
            let read = wire::Command { timeout_ms: 10_000, ..strict(get_many(&["a"])) };
            expect(script, 1, read, "new").await
        });
        try_join!(Box::pin(commit(script, 5, TRANSFER)), reads).map(drop)
    });
}

/// The number of pauses on a node.
async fn pauses(script: &Script, node: u32) -> Result<u64> {
    let metrics = script.host.client.admin().diagnose(NodeId(node)).await?.metrics;
    let count = |line: &str| line.strip_prefix("latitude_cut_pause_seconds_count ")?.parse().ok();
    metrics.lines().find_map(count).context("the metric is missing")
}

#[test]
fn a_read_within_a_home_neither_pauses_nor_needs_another_region() {
    let home = |prefix: &'static str, region: &str| wire::Home {
        prefix: prefix.into(),
        region: region.into(),
        survive: wire::Survive::Zone.into(),
    };
    let homes = vec![home("e", "eu"), home("u", "us")];
    let keyspace = wire::CreateKeyspaceRequest { homes, ..split_at(&["e5"]) };
    let regions = ["eu", "eu", "eu", "us", "us", "us"].map(String::from).to_vec();
    let layout =
        latitude_sim::Layout { regions, distinct_zones: true, rebalance: true, ..layout(9, 6) };
    play(layout, keyspace, async |script| {
        let admin = script.host.client.admin();
        let keyspace = latitude_sim::workload::KEYSPACE;
        while admin.homes(keyspace).await?.iter().any(|home| !home.waits_for.is_empty()) {
            sleep(SECOND).await;
        }
        for key in ["e1", "e9", "u"] {
            script.strict().put(key, "v").await?;
        }
        let at_home = async || {
            let scan = wire::Scan { end: Some("f".into()), snapshot: true, ..scan_from("e") };
            expect(script, 1, strict(Operation::Scan(scan)), "e1=v e9=v").await?;
            expect(script, 2, strict(get_many(&["e1", "e9"])), "v v").await?;
            Function::new(script, 3, Level::Strict).get(&["e1", "e9"], "v v, exact").await
        };
        at_home().await?;
        let abroad = script.range_of("u").await?.leader;
        assert_eq!(pauses(script, abroad).await?, 0);
        expect(script, 1, strict(get_many(&["e1", "u"])), "v v").await?;
        ensure!(pauses(script, abroad).await? > 0);

        script.on(|cluster| HIGH.map(|node| cluster.isolate(node))).await;
        let began = script.host.now();
        at_home().await?;
        ensure!(script.host.now() - began < SECOND / 2, "{:?}", script.host.now() - began);
        Ok(())
    });
}

/// The busy range's last entry is ahead of the closed timestamp of the idle one.
#[test]
fn a_node_that_is_cut_off_reads_old_rows_at_sequential_in_both_orders_of_their_ranges() {
    for busy in ["b", "y"] {
        play(layout(10, 4), split_at(&["m"]), async move |script| {
            arrange(script, LOW, LOW).await?;
            sleep(4 * SECOND).await;
            script.strict().put(busy, "new").await?;
            script.until("the replicas are equal", |c| c.replicas_differ().is_none()).await?;
            script.on(|cluster| cluster.isolate(3)).await;
            let rows = |reverse| {
                let (start, end) = if busy == "b" { ("c", "z") } else { ("a", "y") };
                let scan = wire::Scan { end: Some(end.into()), reverse, ..scan_from(start) };
                sequential(Operation::Scan(wire::Scan { snapshot: true, ..scan }))
            };
            let (forward, backward) =
                if busy == "b" { ("x=old", "x=old") } else { ("a=old x=old", "x=old a=old") };
            let token = expect(script, 3, rows(false), forward).await?.token;
            let token =
                expect(script, 3, wire::Command { token, ..rows(true) }, backward).await?.token;
            for keys in [["a", "x"], ["x", "a"]] {
                let read = wire::Command { token: token.clone(), ..sequential(get_many(&keys)) };
                expect(script, 3, read, "old old").await?;
            }
            Ok(())
        });
    }
}
