//! A strict or sequential scan reads several ranges in one round trip between regions.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use bytes::Bytes;
use futures::future::try_join_all;
use latitude_client::wire::command::Operation;
use latitude_client::{Level, Scan, Session, wire};
use tokio::time::sleep;

use super::script::{SECOND, Script, command, layout, play, put, quiet, regions, split_at};

pub(super) const ROUND_TRIP: Duration = Duration::from_millis(80);
/// Each is in a range of its own.
const KEYS: [&str; 3] = ["a", "m", "z"];

/// The ranges of [`KEYS`]. Their leaders stay on n1.
fn led_by_n1() -> wire::CreateKeyspaceRequest {
    let one_replica = |region: &str| wire::RegionReplicas { region: region.into(), replicas: 1 };
    let place = ["ap", "eu", "us"].map(one_replica).into();
    wire::CreateKeyspaceRequest {
        place,
        prefer: "ap".into(),
        compress: Some(false),
        ..split_at(&KEYS[1..])
    }
}

/// Writes `old` to [`KEYS`].
async fn fill(script: &Script) -> Result<()> {
    for key in KEYS {
        script.strict().put(key, "old").await?;
    }
    // No refresh of a closed timestamp is in flight after this.
    script.until_quiet().await.map(drop)
}

fn scan_all(level: Level) -> wire::Command {
    command(level, Operation::Scan(wire::Scan::default()))
}

pub(super) async fn page(script: &Script, node: u32, scan: wire::Command) -> Result<String> {
    page_text(&Box::pin(script.host.send(node, scan)).await?)
}

/// A page's rows or their count, the key at which it resumes, the spans of its marks, and whether it is a snapshot.
pub(super) fn page_text(reply: &wire::Reply) -> Result<String> {
    let Some(wire::reply::Result::Scan(page)) = reply.result.clone() else { bail!("{reply:?}") };
    let rows = page.rows.iter();
    let rows = rows.map(|row| format!("{}={}", row.key.escape_ascii(), row.value.escape_ascii()));
    let count = page.aggregate.map(|aggregate| aggregate.count.to_string());
    let resume = page.resume.map(|key| format!("..{}", key.escape_ascii()));
    let marks = page.marks.into_iter().map(|mark| {
        format!("[{},{})", mark.start.escape_ascii(), mark.end.unwrap_or_default().escape_ascii())
    });
    let snapshot = page.snapshot.then(|| "snapshot".to_string());
    Ok(rows.chain(count).chain(resume).chain(marks).chain(snapshot).collect::<Vec<_>>().join(" "))
}

/// A strict page whose second round finds a write that was not applied when that round began.
async fn page_beside(script: &Script, leader: u32, write: wire::Command) -> Result<String> {
    let write = async {
        sleep(ROUND_TRIP / 2).await;
        anyhow::Ok(script.host.send(leader, write).await?)
    };
    // Without a token, no timestamp orders the parts. Nor does one if the writer's clock is slow.
    let receipt = wire::ReceiptDetail::None as i32;
    let scan = wire::Command { receipt, ..scan_all(Level::Strict) };
    Ok(tokio::try_join!(page(script, leader, scan), write)?.0)
}

#[test]
fn idle_ranges_share_one_round_trip_up_to_the_limit_of_a_page() {
    let key = |range: usize| format!("{range:02}");
    let split_at = (1..66).map(|range| key(range).into()).collect();
    // A strict count takes a cut, which needs further round trips between leaders in several regions.
    let voter = |region: &str| wire::RegionReplicas { region: region.into(), replicas: 1 };
    let place = ["eu", "us", "ap"].map(voter).to_vec();
    let keyspace = wire::CreateKeyspaceRequest { split_at, place, ..Default::default() };
    play(regions(1), keyspace, async move |script| {
        let strict = &script.strict();
        try_join_all((0..66).map(|range| async move { strict.put(key(range), "v").await })).await?;
        for (level, ranges, rounds) in
            [(Level::Strict, 12, 1_u32), (Level::Sequential, 64, 1), (Level::Sequential, 66, 2)]
        {
            for counts in [false, true] {
                script.until_quiet().await?;
                // The session is ahead of every closed timestamp.
                let session = Session::new();
                let elsewhere = script.host.client.keyspace("default");
                elsewhere.with_session(session.clone()).put("k", "v").await?;
                let (keys, began) = (script.at(level).with_session(session), script.host.now());
                let scan = Scan::span(key(0), key(ranges));
                let rows = match counts {
                    true => keys.count(scan).await?.value as usize,
                    false => keys.scan(scan).await?.value.rows.len(),
                };
                let took = script.host.now() - began;
                ensure!(
                    rows == ranges && took < (rounds + 1) * ROUND_TRIP,
                    "{level}, counts {counts}: {rows} rows in {took:?}"
                );
            }
        }
        Ok(())
    });
}

#[test]
fn a_page_keeps_its_span_its_order_and_its_limits() {
    play(regions(2), split_at(&KEYS[1..]), async |script| {
        fill(script).await?;
        let all = wire::Scan::default;
        for level in [Level::Strict, Level::Sequential] {
            for (scan, expected) in [
                (all(), "a=old m=old z=old"),
                (wire::Scan { reverse: true, ..all() }, "z=old m=old a=old"),
                (wire::Scan { end: Some("z".into()), keys_only: true, ..all() }, "a= m="),
                (wire::Scan { limit: 2, ..all() }, "a=old m=old ..z"),
                (wire::Scan { limit: 2, reverse: true, ..all() }, "z=old m=old ..m"),
                (wire::Scan { max_bytes: 1, ..all() }, "a=old ..m"),
            ] {
                assert_eq!(page(script, 1, command(level, Operation::Scan(scan))).await?, expected);
            }
            let reduce = Some(wire::Reduction::default());
            let count = Operation::Query(wire::Query { reduce, ..Default::default() });
            assert_eq!(page(script, 1, command(level, count)).await?, "3");
        }
        let marked = || wire::Scan { report_marks: true, keys_only: true, ..all() };
        let full = || wire::Scan { full_page: true, ..all() };
        for (scan, expected) in [
            (marked(), "a= m= z= [,m) [m,z) [z,)"),
            (wire::Scan { start: "b".into(), end: Some("c".into()), ..marked() }, "[b,c)"),
            (wire::Scan { limit: 2, reverse: true, ..marked() }, "z= m= ..m [z,) [m,z)"),
            (wire::Scan { end: Some("z".into()), keys_only: true, ..full() }, "a= m= snapshot"),
            (wire::Scan { limit: 2, reverse: true, ..full() }, "z=old m=old ..m snapshot"),
            (wire::Scan { max_bytes: 5, ..full() }, "a=old m=old ..m\\x00 snapshot"),
        ] {
            let scan = command(Level::Strict, Operation::Scan(scan));
            assert_eq!(page(script, 1, scan).await?, expected);
        }
        Ok(())
    });
}

#[test]
fn within_one_region_a_short_scan_wakes_few_ranges() {
    play(layout(3, 3), split_at(&["m", "n", "o", "p", "q", "z"]), async |script| {
        fill(script).await?;
        script.strict().put("m2", "old").await?;
        for (limit, full_page) in [(1, true), (2, true), (2, false)] {
            let replicas = script.until_quiet().await?;
            let scan = Operation::Scan(wire::Scan { limit, full_page, ..Default::default() });
            let rows = page(script, 1, command(Level::Strict, scan)).await?.matches('=').count();
            let awake = replicas - script.on(quiet).await;
            ensure!(
                rows == limit as usize && awake <= 3 * rows,
                "{rows} rows wake {awake} replicas"
            );
        }
        Ok(())
    });
}

/// The range of z may have closed its timestamp before a write that precedes the one to m.
#[test]
fn a_strict_page_ends_after_a_range_with_a_newer_entry() {
    play(regions(4), led_by_n1(), async |script| {
        fill(script).await?;
        let write = command(Level::Strict, put("m", "new"));
        assert_eq!(page_beside(script, 1, write).await?, "a=old m=new ..z");
        Ok(())
    });
}

#[test]
fn a_strict_page_ends_before_a_due_key() {
    play(regions(5), led_by_n1(), async |script| {
        fill(script).await?;
        let write = wire::Command { ttl_ms: Some(1), ..command(Level::Strict, put("z", "due")) };
        assert_eq!(page_beside(script, 1, write).await?, "a=old m=old ..z");
        Ok(())
    });
}

#[test]
fn a_page_ends_before_a_replica_that_cannot_catch_up() {
    play(regions(6), led_by_n1(), async |script| {
        fill(script).await?;
        script.on(|cluster| cluster.throttle(1, 2, 20_000)).await;
        // It needs ten seconds to reach n2, on a connection of its own.
        let large =
            wire::Put { key: "z".into(), value: vec![0; 200_000].into(), ..Default::default() };
        let token = script.send(1, Level::Strict, Operation::Put(large)).await?.token;
        let sequential = || scan_all(Level::Sequential);
        for scan in [
            scan_all(Level::Strict),
            wire::Command { token, ..sequential() },
            wire::Command { max_staleness_ms: Some(500), ..sequential() },
        ] {
            assert_eq!(page(script, 2, scan).await?, "a=old m=old ..z");
        }
        assert_eq!(page(script, 2, sequential()).await?, "a=old m=old z=old", "it may be stale");
        Ok(())
    });
}

#[test]
fn a_page_ends_before_an_unfolded_write_of_its_session_or_its_node() {
    play(regions(7), led_by_n1(), async |script| {
        fill(script).await?;
        script.on(|cluster| cluster.delay(2, 1, SECOND / 2)).await;
        let token = script.send(2, Level::Causal, put("z", "new")).await?.token;
        for token in [token, Bytes::new()] {
            let scan = wire::Command { token, ..scan_all(Level::Sequential) };
            assert_eq!(page(script, 2, scan).await?, "a=old m=old ..z");
        }
        Ok(())
    });
}
