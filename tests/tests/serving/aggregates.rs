//! Aggregates and filtered scans equal a full scan, during splits and with keys that expire.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use latitude_client::{Keyspace, Level, Number, Operation, Reduce, Scan};
use latitude_testbed::EU;
use latitude_tests::eventually;
use tokio::time::sleep;

use super::one_region;

/// More than two pages.
const ROWS: i128 = 5_000;

fn key(row: i128) -> String {
    format!("o/{row:04}")
}

/// Every tenth row has no total.
fn total(row: i128) -> Option<i128> {
    (row % 10 != 0).then_some(row * 7_919 % 1_000 - 100)
}

async fn keys_of(keys: &Keyspace, scan: Scan) -> Result<Vec<Bytes>> {
    let (mut found, mut next) = (Vec::new(), Some(scan));
    while let Some(scan) = next {
        let page = keys.scan(scan).await?.value;
        found.extend(page.rows.into_iter().map(|row| row.key));
        next = page.next;
    }
    Ok(found)
}

async fn compare(keys: &Keyspace) -> Result<()> {
    let mut matches: Vec<_> =
        (0..ROWS).filter_map(|row| Some((key(row), total(row).filter(|it| *it > 0)?))).collect();
    let scan = Scan::prefix("o/").filter("/total>0");
    let names = || matches.iter().map(|(key, _)| key);
    ensure!(keys_of(keys, scan.clone().limit(700)).await?.iter().eq(names()));
    ensure!(
        keys_of(keys, scan.clone().limit(700).reverse().keys_only())
            .await?
            .iter()
            .eq(names().rev())
    );
    let reduce = Reduce::count().sum("/total").min("/total").max("/total").top(9, "/total");
    let found = keys.aggregate(scan, reduce).await?.value;
    matches.sort_by_key(|(key, total)| (-total, key.clone()));
    let top = matches
        .iter()
        .take(9)
        .map(|(key, total)| (key.clone().into_bytes(), Number::Integer(*total)));
    ensure!((found.count, found.skipped) == (matches.len() as u64, ROWS as u64 / 10), "{found:?}");
    ensure!(
        found.sum == Number::Integer(matches.iter().map(|(_, total)| total).sum()),
        "{found:?}"
    );
    ensure!(found.min == matches.last().map(|(_, total)| Number::Integer(*total)), "{found:?}");
    ensure!(found.max == Some(found.top[0].1) && found.top.iter().cloned().eq(top), "{found:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn results_equal_those_of_a_scan_during_splits_and_a_lost_range_is_named() -> Result<()> {
    let fixture = one_region("aggregates").await?;
    let client = fixture.client(EU);
    let keys = client.keyspace("default").with_level(Level::Strict);
    let put = |row| {
        Operation::put(
            key(row),
            total(row).map_or("{}".into(), |total| format!(r#"{{"total":{total}}}"#)),
        )
    };
    for rows in Vec::from_iter(0..ROWS).chunks(500) {
        keys.batch(rows.iter().copied().map(put).collect())
            .await
            .into_iter()
            .try_for_each(|put| put.map(drop))?;
    }
    keys.clone().with_ttl(Duration::from_millis(1)).put("due", "1").await?;
    sleep(Duration::from_millis(5)).await;
    ensure!(keys.count(Scan::prefix("due")).await?.value == 0, "a key that is due was counted");
    // Local writes count before they are folded.
    let causal = keys.clone().with_level(Level::Causal);
    causal.put("local", "1").await?;
    ensure!(causal.count(Scan::prefix("local")).await?.value == 1);
    for (level, row) in
        Level::ALL.into_iter().cycle().zip([4_500, 300, 2_500, 4_000, 1_000, 3_000, 2_000, 3_500])
    {
        let split = async || Ok(client.admin().split_range("default", key(row)).await?);
        let at_level = keys.clone().with_level(level);
        tokio::try_join!(eventually("the range splits", split), compare(&at_level))
            .with_context(|| level.to_string())?;
    }

    for node in &fixture.cluster().nodes()[1..] {
        node.kill9().await?;
    }
    let (scan, hasty) =
        (Scan::span(key(300), key(1_000)), keys.with_timeout(Duration::from_secs(1)));
    let error = eventually("the quorum is lost", async || {
        hasty.count(scan.clone()).await.err().context("it counts")
    })
    .await?;
    ensure!(error.message.starts_with(r#"the keys from "o/0300" to "o/1000""#), "{error}");
    let (rest, missing) = hasty.aggregate_partial(scan.clone(), Reduce::count()).await?.value;
    ensure!(rest.count == 0 && missing.len() == 1 && missing[0].start == key(300), "{missing:?}");
    ensure!(
        hasty
            .with_level(Level::Eventual)
            .with_timeout(Duration::from_secs(30))
            .count(scan)
            .await?
            .value
            == 700
    );
    fixture.passed();
    Ok(())
}
