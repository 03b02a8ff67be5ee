//! Pages that show several ranges at one moment.

use std::cell::Cell;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use futures::future::try_join_all;
use latitude_client::wire::command::Operation;
use latitude_client::{Level, Reason, wire};
use latitude_sim::Layout;
use tokio::time::sleep;
use tokio::try_join;

use super::read_ahead::{ROUND_TRIP, page, page_text};
use super::script::{SECOND, Script, command, layout, play, put, regions, split_at};

fn full() -> wire::Scan {
    wire::Scan { full_page: true, ..Default::default() }
}

fn snapshot() -> wire::Scan {
    wire::Scan { snapshot: true, ..Default::default() }
}

fn strict(scan: wire::Scan) -> wire::Command {
    command(Level::Strict, Operation::Scan(scan))
}

fn sequential(scan: wire::Scan) -> wire::Command {
    command(Level::Sequential, Operation::Scan(scan))
}

fn count(scan: wire::Scan) -> wire::Command {
    let (scan, reduce) = (Some(scan), Some(wire::Reduction::default()));
    command(Level::Strict, Operation::Query(wire::Query { scan, reduce, filter: Vec::new() }))
}

async fn result(script: &Script, node: u32, scan: wire::Command) -> Result<wire::ScanResult> {
    match Box::pin(script.host.send(node, scan)).await?.result {
        Some(wire::reply::Result::Scan(page)) => Ok(page),
        other => bail!("{other:?}"),
    }
}

async fn reason(script: &Script, node: u32, scan: wire::Command) -> Option<Reason> {
    script.host.send(node, scan).await.err().map(|error| error.reason)
}

fn key(number: usize) -> Bytes {
    format!("{number:05}").into()
}

/// Ranges that each have this many numbered keys.
fn numbered(ranges: usize, keys: usize) -> wire::CreateKeyspaceRequest {
    let split_at = (1..ranges).map(|range| key(range * keys)).collect();
    wire::CreateKeyspaceRequest { split_at, log_only: true, ..Default::default() }
}

fn counters(ranges: usize, keys: usize) -> wire::CreateKeyspaceRequest {
    let value_type = wire::ValueType::Counter.into();
    wire::CreateKeyspaceRequest { r#type: value_type, ..numbered(ranges, keys) }
}

/// A transaction that adds amounts to numbered counters.
fn add_all(amounts: impl IntoIterator<Item = (usize, i64)>) -> wire::Command {
    let write = |(number, amount)| {
        let add = wire::CounterAdd { key: key(number), amount, ..Default::default() };
        let operation = Some(wire::transact_write::Operation::CounterAdd(add));
        let write = Some(wire::TransactWrite { operation, ttl_ms: None });
        wire::CommitWrite { write, ..Default::default() }
    };
    let writes = amounts.into_iter().map(write).collect();
    command(Level::Strict, Operation::Commit(wire::Commit { writes, ..Default::default() }))
}

fn balances(page: &wire::ScanResult) -> Vec<i64> {
    let balance = |row: &wire::Row| match row.typed.as_ref()?.value {
        Some(wire::typed_value::Value::Counter(sum)) => Some(sum),
        _ => None,
    };
    page.rows.iter().filter_map(balance).collect()
}

fn check_bank(layout: Layout) {
    const WRITERS: usize = 4;
    play(layout, counters(12, 84), async |script| {
        script.host.send(1, add_all((0..1000).map(|account| (account, 100)))).await?;
        let (is_done, transfers) = (&Cell::new(false), &Cell::new(0));
        let writers = (0..WRITERS).map(|writer| async move {
            let (send, mut from) = (script.host.connect(1 + writer as u32 % 3)?, writer);
            sleep(writer as u32 * SECOND / 70).await;
            while !is_done.get() {
                from = (from + 37 * WRITERS) % 1000;
                send(add_all([(from, -1 << writer), ((from + 404) % 1000, 1 << writer)])).await?;
                transfers.set(transfers.get() + 1);
            }
            anyhow::Ok(())
        });
        let reader = Box::pin(async {
            for turn in 0..12 {
                let reverse = turn % 2 == 1;
                let scan = match turn / 4 {
                    0 => strict(wire::Scan { reverse, ..snapshot() }),
                    1 => strict(wire::Scan { reverse, ..full() }),
                    _ => sequential(wire::Scan { reverse, ..snapshot() }),
                };
                let page = result(script, 1 + turn % 3, scan).await?;
                let total: i64 = balances(&page).iter().sum();
                assert_eq!(
                    (page.snapshot, page.rows.len(), total),
                    (true, 1000, 100_000),
                    "{turn}"
                );
                assert!(page.rows.is_sorted_by(|row, next| (row.key > next.key) == reverse));
                assert_eq!(page.resume, None);
            }
            is_done.set(true);
            Ok(())
        });
        try_join!(try_join_all(writers), reader)?;
        ensure!(transfers.get() > 40, "only {} transfers", transfers.get());
        Ok(())
    });
}

#[test]
fn a_bank_has_its_total_during_transfers_at_nodes_that_lack_ranges() {
    check_bank(layout(1, 6));
}

#[test]
fn a_bank_has_its_total_during_transfers_between_regions() {
    check_bank(regions(2));
    check_bank(regions(3).with_leases());
}

#[test]
fn a_snapshot_has_ten_thousand_rows_or_its_limit_and_otherwise_fails() {
    play(layout(4, 3), counters(3, 5000), async |script| {
        for first in (0..10_000).step_by(1000) {
            script.host.send(1, add_all((first..first + 1000).map(|number| (number, 1)))).await?;
        }
        assert_eq!(result(script, 1, strict(snapshot())).await?.rows.len(), 10_000);
        assert_eq!(page(script, 1, count(snapshot())).await?, "10000 snapshot");
        let across = |scan| wire::Scan { start: key(4999), ..scan };
        assert_eq!(page(script, 1, count(across(full()))).await?, "2048 ..07046\\x00 snapshot");
        script.host.send(1, add_all([(10_000, 1)])).await?;
        for too_large in [
            strict(snapshot()),
            count(wire::Scan { limit: 1, ..snapshot() }),
            strict(wire::Scan { limit: 10_001, ..snapshot() }),
            strict(wire::Scan { limit: 3, max_bytes: 10, ..across(snapshot()) }),
        ] {
            assert_eq!(reason(script, 1, too_large).await, Some(Reason::BatchTooLarge));
        }
        let two = wire::Scan { limit: 2, ..across(snapshot()) };
        let filtered =
            wire::Query { scan: Some(two.clone()), filter: vec![">0".into()], reduce: None };
        for scan in [strict(two), command(Level::Strict, Operation::Query(filtered))] {
            assert_eq!(page(script, 1, scan).await?, "04999= 05000= ..05000\\x00 snapshot");
        }
        Ok(())
    });
}

/// Runs a test with the leaders of `a` and `x`. The first has a stale replica of `x`.
fn with_stale_replica(
    log_only: bool,
    test: impl AsyncFnOnce(&Script, u32, u32) -> Result<()> + 'static,
) {
    let keyspace = wire::CreateKeyspaceRequest { log_only, ..split_at(&["m"]) };
    play(layout(5, 3), keyspace, async move |script| {
        for key in ["a", "x"] {
            script.strict().put(key, "old").await?;
        }
        let (reader, writer) =
            (script.range_of("a").await?.leader, script.range_of("x").await?.leader);
        ensure!(reader != writer, "n{reader} leads both ranges");
        script.on(move |cluster| cluster.delay(writer, reader, SECOND / 5)).await;
        Box::pin(test(script, reader, writer)).await
    });
}

fn patient(command: wire::Command) -> wire::Command {
    wire::Command { timeout_ms: 10_000, ..command }
}

#[test]
fn a_stale_replica_gets_the_writes_from_before_the_scan_or_of_its_session() {
    with_stale_replica(false, async |script, reader, writer| {
        // The replica has all earlier entries.
        sleep(SECOND).await;
        script.send(writer, Level::Strict, put("x", "1")).await?;
        let scan = wire::Command { receipt: wire::ReceiptDetail::Full.into(), ..strict(full()) };
        let reply = script.host.send(reader, scan).await?;
        assert_eq!(page_text(&reply)?, "a=old x=1 snapshot");
        let receipt = reply.receipt.context("no receipt")?;
        ensure!(receipt.log.is_some() && receipt.staleness_ms == Some(0), "{receipt:?}");

        // The session comes from a page, and not from the write.
        script.send(writer, Level::Strict, put("x", "2")).await?;
        let token = script.host.send(writer, sequential(snapshot())).await?.token;
        let scan = wire::Command { token, ..sequential(snapshot()) };
        assert_eq!(page(script, reader, scan).await?, "a=old x=2 snapshot");

        let token = script.send(writer, Level::Strict, put("x", "3")).await?.token;
        let scan = wire::Command { token, ..sequential(snapshot()) };
        assert_eq!(page(script, reader, scan).await?, "a=old x=3 snapshot");
        Ok(())
    });
}

#[test]
fn a_page_replaces_the_rows_that_were_deleted_after_its_replica() {
    with_stale_replica(false, async |script, reader, writer| {
        for key in ["n", "o"] {
            script.strict().put(key, "old").await?;
        }
        sleep(SECOND).await;
        let delete = |key: &'static str| {
            let delete = wire::Delete { key: key.into(), ..Default::default() };
            script.send(writer, Level::Strict, Operation::Delete(delete))
        };
        try_join_all(["n", "o"].map(delete)).await?;
        let scan = strict(wire::Scan { limit: 2, ..snapshot() });
        assert_eq!(page(script, reader, scan).await?, "a=old x=old snapshot");
        Ok(())
    });
}

#[test]
fn a_page_has_the_child_of_a_split_that_its_replica_lacks() {
    with_stale_replica(false, async |script, reader, writer| {
        script.on(move |cluster| cluster.delay(writer, reader, SECOND / 5)).await;
        let has_split = async || {
            let scan = wire::Scan { start: "m".into(), ..Default::default() };
            let page = result(script, writer, command(Level::Eventual, Operation::Scan(scan)));
            anyhow::Ok(page.await?.resume.is_some())
        };
        let scan = Box::pin(async {
            while !has_split().await? {}
            script.send(writer, Level::Strict, put("x", "new")).await?;
            page(script, reader, patient(strict(snapshot()))).await
        });
        assert_eq!(try_join!(Box::pin(script.split("p")), scan)?.1, "a=old x=new snapshot");
        Ok(())
    });
}

#[test]
fn a_page_has_the_renewal_of_a_lock() {
    with_stale_replica(true, async |script, reader, writer| {
        let lock = wire::Lock { key: "z".into(), value: "held".into(), ttl_ms: 10_000 };
        let reply = script.send(writer, Level::Strict, Operation::Lock(lock)).await?;
        let Some(wire::reply::Result::Lock(lock)) = reply.result else { bail!("{reply:?}") };
        sleep(SECOND).await;
        let renewal = wire::RenewLock { key: "z".into(), fence: lock.fence, ttl_ms: 60_000 };
        script.send(writer, Level::Strict, Operation::RenewLock(renewal)).await?;
        let page = result(script, reader, strict(snapshot())).await?;
        ensure!(page.rows[2].expiry.is_some_and(|ttl| ttl.remaining_ms > 50_000), "{page:?}");
        Ok(())
    });
}

/// A new leader removes no key in the background for five seconds.
#[test]
fn a_strict_page_removes_a_due_register() {
    play(layout(6, 3), split_at(&["m"]), async |script| {
        let write = wire::Command { ttl_ms: Some(1), ..command(Level::Strict, put("x", "due")) };
        script.host.send(1, write).await?;
        assert_eq!(page(script, 1, sequential(snapshot())).await?, "x=due snapshot");
        assert_eq!(page(script, 1, strict(full())).await?, "snapshot");
        Ok(())
    });
}

#[test]
fn a_page_has_the_unfolded_writes_of_its_session_or_its_node() {
    play(layout(7, 3), split_at(&["m"]), async |script| {
        let leaders = [script.range_of("a").await?.leader, script.range_of("x").await?.leader];
        let origin = (1..=3).find(|node| !leaders.contains(node)).context("no third node")?;
        script.on(move |cluster| cluster.delay(origin, leaders[1], SECOND / 4)).await;
        for (value, has_session) in [("1", true), ("2", false)] {
            let token = script.send(origin, Level::Causal, put("x", value)).await?.token;
            let token = if has_session { token } else { Bytes::new() };
            let scan = patient(wire::Command { token, ..strict(full()) });
            assert_eq!(page(script, origin, scan).await?, format!("x={value} snapshot"));
        }
        Ok(())
    });
}

/// Each writer counts in the last range first. So no instant has a higher count in an earlier range.
#[test]
fn a_full_page_of_busy_ranges_is_a_snapshot_and_keeps_the_order_of_writes() {
    const WRITERS: usize = 8;
    play(layout(8, 3), counters(3, WRITERS), async |script| {
        script.host.send(1, add_all((0..3 * WRITERS).map(|number| (number, 1)))).await?;
        let last_leader = script.range_of("9").await?.leader;
        script.on(move |cluster| cluster.skew(last_leader, 200)).await;
        let is_done = &Cell::new(false);
        let writers = (0..WRITERS).map(|writer| async move {
            let send = script.host.connect(1)?;
            sleep(writer as u32 * SECOND / 70).await;
            for range in [2, 1, 0].into_iter().cycle().take_while(|_| !is_done.get()) {
                send(add_all([(range * WRITERS + writer, 1)])).await?;
            }
            anyhow::Ok(())
        });
        let reader = Box::pin(async {
            for _ in 0..8 {
                let page = result(script, 1, strict(full())).await?;
                let counts = balances(&page);
                let is_ordered = |writer| counts.iter().skip(writer).step_by(WRITERS).is_sorted();
                ensure!(counts.len() == 3 * WRITERS && (0..WRITERS).all(is_ordered), "{counts:?}");
                ensure!(page.snapshot);
            }
            is_done.set(true);
            Ok(())
        });
        try_join!(try_join_all(writers), reader).map(drop)
    });
}

#[test]
fn a_page_avoids_a_replica_that_is_cut_off_and_ends_before_a_range_without_a_quorum() {
    play(layout(9, 5), split_at(&["m"]), async |script| {
        for (key, nodes) in [("a", [1, 2, 3]), ("x", [5, 4, 1])] {
            script.place(key, nodes).await?;
            script.strict().put(key, "old").await?;
        }
        script.lead("a", 1).await?;
        script.lead("x", 5).await?;
        script.on(|cluster| cluster.partition(1, 5)).await;
        script.send(5, Level::Strict, put("x", "new")).await?;
        assert_eq!(page(script, 1, strict(full())).await?, "a=old x=new snapshot");

        script.on(|cluster| (cluster.isolate(4), cluster.isolate(5))).await;
        for limit in [3 * SECOND / 2, SECOND / 4] {
            let began = script.host.now();
            assert_eq!(page(script, 1, strict(full())).await?, "a=old ..m");
            ensure!(script.host.now() - began < limit, "{:?}", script.host.now() - began);
            // The node learns that the quorum is lost.
            sleep(5 * SECOND).await;
        }
        for node in [1, 2, 3] {
            assert_eq!(reason(script, node, strict(snapshot())).await, Some(Reason::NoQuorum));
        }
        let first = strict(wire::Scan { limit: 1, ..snapshot() });
        assert_eq!(page(script, 1, first).await?, "a=old ..m snapshot");
        Ok(())
    });
}

#[test]
fn with_leases_twelve_idle_ranges_take_one_round_trip() {
    // A quiet range has no lease.
    let limits = Layout::small(10).limits;
    // Leaders in several regions need further round trips for their cut.
    let voter = |region: &str| wire::RegionReplicas { region: region.into(), replicas: 1 };
    let place = ["eu", "us", "ap"].map(voter).to_vec();
    let keyspace = wire::CreateKeyspaceRequest { place, ..counters(12, 1) };
    play(Layout { limits, ..regions(10).with_leases() }, keyspace, async |script| {
        script.host.send(1, add_all((0..12).map(|number| (number, 1)))).await?;
        sleep(2 * SECOND).await;
        let leader = script.range_of("0").await?.leader;
        let scan = wire::Command { receipt: wire::ReceiptDetail::Full.into(), ..strict(full()) };
        // A leader first notes its clock in a read. Its lease covers the scan's moment only once a quorum has
        // acknowledged a later append, so the warm-up must last until the next heartbeat.
        for _ in 0..2 {
            ensure!(result(script, leader, scan.clone()).await?.rows.len() == 12);
        }
        let reply = script.host.send(leader, scan).await?;
        ensure!(page_text(&reply)?.ends_with("00011= snapshot"), "{reply:?}");
        let took = Duration::from_micros(reply.receipt.context("no receipt")?.server_us);
        ensure!(took < 3 * ROUND_TRIP / 2, "{took:?}");

        let hurried = wire::Command { timeout_ms: 400, ..strict(full()) };
        ensure!(!result(script, leader, hurried).await?.snapshot, "a short timeout has no reserve");
        Ok(())
    });
}

/// Six regions, so that each range is on other nodes than its neighbours.
#[test]
fn ranges_on_many_nodes_are_read_together_within_the_limits_of_the_page() {
    let regions = ["a", "b", "c", "d", "e", "f"].map(String::from).to_vec();
    play(Layout { regions, ..layout(12, 6) }, numbered(40, 4), async |script| {
        let (keys, value) = (script.strict(), vec![0; 100]);
        try_join_all((0..160).map(|number| keys.put(key(number), value.clone()))).await?;
        let node = script.range_of("0").await?.leader;
        let scan = wire::Command {
            receipt: wire::ReceiptDetail::Full.into(),
            ..patient(strict(snapshot()))
        };
        // The first scan opens the links.
        ensure!(result(script, node, scan.clone()).await?.rows.len() == 160);
        let took = Duration::from_micros(
            script.host.send(node, scan).await?.receipt.context("no receipt")?.server_us,
        );
        ensure!(took < 10 * ROUND_TRIP, "{took:?}");

        // With 7,000 bytes, a later run's share ends inside a range.
        for (reverse, limit, max_bytes, count) in
            [(false, 0, 7_000, 67), (true, 0, 7_000, 67), (false, 50, 0, 50)]
        {
            let scan = wire::Scan { reverse, limit, max_bytes, ..full() };
            let page = result(script, node, patient(strict(scan))).await?;
            let numbers = (0..count).map(|number| key(if reverse { 159 - number } else { number }));
            ensure!(
                page.snapshot && page.rows.iter().map(|row| row.key.clone()).eq(numbers),
                "{page:?}"
            );
        }
        Ok(())
    });
}

#[test]
fn at_most_five_requests_pass_299_empty_ranges() {
    play(layout(11, 3), numbered(300, 1), async |script| {
        script.strict().put(key(299), "v").await?;
        for (level, full_page, expected) in
            [(Level::Strict, true, 1), (Level::Strict, false, 5), (Level::Sequential, false, 5)]
        {
            let (mut requests, mut rows, mut resume) = (0, 0, Some(Bytes::new()));
            while let Some(start) = resume {
                let scan = wire::Scan { start, full_page, limit: 1, ..Default::default() };
                let page = result(script, 1, command(level, Operation::Scan(scan))).await?;
                (requests, rows, resume) = (requests + 1, rows + page.rows.len(), page.resume);
            }
            assert_eq!((requests, rows), (expected, 1), "{level}");
        }
        Ok(())
    });
}

#[test]
fn below_level_10_only_a_requested_snapshot_has_one_moment() {
    play(Layout { founding_level: Some(9), ..layout(13, 3) }, split_at(&["m"]), async |script| {
        for key in ["a", "x"] {
            script.strict().put(key, "v").await?;
        }
        assert_eq!(page(script, 1, strict(full())).await?, "a=v x=v");
        assert_eq!(page(script, 1, strict(snapshot())).await?, "a=v x=v snapshot");
        Ok(())
    });
}
