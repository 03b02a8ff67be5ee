//! Snapshots and scans in transactions wait for the end of an upgrade. They never run without their protection.

use anyhow::{Context, Result, ensure};
use latitude_client::wire::CreateKeyspaceRequest;
use latitude_client::{Keyspace, Level, Reduce, Scan};
use latitude_tests::{Fixture, eventually};

use super::features::{client_at, ensure_not_enabled};

const KEYSPACE: &str = "scans";
/// One key in each range.
const KEYS: [&str; 2] = ["a", "z"];

/// Creates the keyspace. Every release can do that.
pub(super) async fn prepare(fixture: &Fixture) -> Result<()> {
    let (client, name, split_at) = (fixture.client("eu"), KEYSPACE.into(), vec!["m".into()]);
    let request = CreateKeyspaceRequest { name, split_at, ..Default::default() };
    client.admin().create_keyspace(request).await?;
    for key in KEYS {
        client.keyspace(KEYSPACE).with_level(Level::Strict).put(key, "old").await?;
    }
    Ok(())
}

/// Checks that each node, old or new, rejects the new calls and serves plain scans.
pub(super) async fn are_not_enabled(fixture: &Fixture) -> Result<()> {
    for (index, node) in fixture.cluster().nodes().iter().enumerate() {
        // Strict requests go to the leader, so each node leads in turn.
        let number = fixture.number(index).await?;
        for other in (1..=3).filter(|other| *other != number) {
            fixture.hand_over(KEYSPACE, other, number).await?;
        }
        let keys = client_at(node).keyspace(KEYSPACE);
        Box::pin(are_rejected(&keys)).await.with_context(|| format!("at {}", node.name()))?;
    }
    Ok(())
}

async fn are_rejected(keys: &Keyspace) -> Result<()> {
    for scan in [Scan::all(), Scan::prefix("a"), Scan::prefix("empty")] {
        for writes in [false, true] {
            ensure_not_enabled("a scan in a transaction", count_rows(keys, &scan, writes).await)?;
        }
    }
    for level in [Level::Strict, Level::Sequential] {
        let (keys, snapshot) = (keys.clone().with_level(level), Scan::all().snapshot());
        ensure_not_enabled("a snapshot", keys.scan(snapshot.clone()).await)?;
        ensure_not_enabled("its aggregate", keys.aggregate(snapshot, Reduce::count()).await)?;
        let rows = keys.scan(Scan::all()).await?.value.rows;
        let is_unchanged = rows.len() == KEYS.len() && rows.iter().all(|row| row.value == "old");
        ensure!(is_unchanged, "a plain scan at {level:?} returns {rows:?}");
    }
    Ok(())
}

/// Checks that the new calls work in each region.
pub(super) async fn work(fixture: &Fixture) -> Result<()> {
    for node in fixture.cluster().nodes() {
        let keys = client_at(node).keyspace(KEYSPACE);
        // A node needs a moment to learn of the new level.
        let served = eventually("the new scans are served", async || are_served(&keys).await);
        Box::pin(served).await?;
    }
    Ok(())
}

async fn are_served(keys: &Keyspace) -> Result<()> {
    for writes in [false, true] {
        ensure!(count_rows(keys, &Scan::all(), writes).await? == KEYS.len());
    }
    for level in [Level::Strict, Level::Sequential] {
        let (keys, snapshot) = (keys.clone().with_level(level), Scan::all().snapshot());
        let rows = keys.scan(snapshot.clone()).await?.value.rows;
        ensure!(rows.iter().map(|row| &row.value[..]).eq([b"new", b"old"]), "{rows:?}");
        ensure!(keys.aggregate(snapshot, Reduce::count()).await?.value.count == 2);
    }
    Ok(())
}

/// Scans in a transaction, which overwrites the first key if it `writes`.
async fn count_rows(keys: &Keyspace, scan: &Scan, writes: bool) -> latitude_client::Result<usize> {
    let transaction = keys.transaction(|tx| async move {
        let entries = tx.scan(keys, scan.clone()).await?;
        if writes {
            tx.put(keys, KEYS[0], "new");
        }
        Ok(entries.len())
    });
    Box::pin(transaction).await
}
