//! Snapshots and scans in transactions work at every step of an upgrade.

use anyhow::{Context, Result, ensure};
use latitude_client::wire::CreateKeyspaceRequest;
use latitude_client::{Keyspace, Level, Reduce, Scan};
use latitude_tests::Fixture;

use super::features::client_at;

const KEYSPACE: &str = "scans";
/// One key in each range.
const KEYS: [&str; 2] = ["a", "z"];

/// Creates the keyspace.
pub(super) async fn prepare(fixture: &Fixture) -> Result<()> {
    let (client, name, split_at) = (fixture.client("eu"), KEYSPACE.into(), vec!["m".into()]);
    let request = CreateKeyspaceRequest { name, split_at, ..Default::default() };
    client.admin().create_keyspace(request).await?;
    for key in KEYS {
        client.keyspace(KEYSPACE).with_level(Level::Strict).put(key, "old").await?;
    }
    Ok(())
}

/// Checks that these calls work in each region.
pub(super) async fn work(fixture: &Fixture) -> Result<()> {
    for node in fixture.cluster().nodes() {
        let keys = client_at(node).keyspace(KEYSPACE);
        Box::pin(are_served(&keys)).await.with_context(|| format!("at {}", node.name()))?;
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
