//! Workloads beyond the sizes of pages and batches, which no setting shrinks.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, ensure};
use latitude_client::{Event, Keyspace, Level, Operation, Scan, wire};
use latitude_sim::{Cluster, Layout};

use super::helpers::{cluster_of, create};
use crate::common::run_near;

const KEYSPACE: &str = "large";
/// More than the 4,096 deltas that an overlay leaves unindexed, and than any batch of rows.
const ROWS: usize = 4_200;
/// The rows together exceed 1 MiB, the largest batch of bytes.
const VALUE: &[u8] = &[b'v'; 256];

fn cluster(seed: u64) -> Cluster {
    cluster_of(Layout { tick: Duration::from_millis(8), ..Layout::three_regions(seed) })
}

fn key(row: usize) -> String {
    format!("{row:04}")
}

async fn write_all(keyspace: &Keyspace, rows: usize) -> Result<()> {
    let puts = (0..rows).map(|row| Operation::put(key(row), VALUE));
    keyspace.batch(puts.collect()).await.into_iter().try_for_each(|put| Ok(put.map(drop)?))
}

/// Checks that a count, a scan and a watch find every row.
async fn read_all(keyspace: &Keyspace, rows: usize) -> Result<()> {
    let count = keyspace.count(Scan::all()).await?.value;
    ensure!(count == rows as u64, "the count is {count}");

    let (mut scanned, mut next) = (Vec::new(), Some(Scan::all()));
    while let Some(scan) = next {
        let page = keyspace.scan(scan).await?.value;
        scanned.extend(page.rows.into_iter().map(|row| row.key));
        next = page.next;
    }
    ensure!(
        scanned == (0..rows).map(key).collect::<Vec<_>>(),
        "the scan has {} rows",
        scanned.len()
    );

    let mut watch = keyspace.watch("").initial().await?;
    let mut missing = BTreeSet::from_iter(scanned);
    while !missing.is_empty() {
        for event in watch.next().await?.events {
            if let Event::Put { entry, .. } = event {
                missing.remove(&entry.key);
            }
        }
    }
    Ok(())
}

#[test]
fn a_backlog_of_many_batches_is_readable_in_its_cut_and_everywhere_after_it() {
    let mut cluster = cluster(541);
    create(&mut cluster, KEYSPACE, wire::ValueType::Register);
    cluster.isolate(3);
    run_near(&mut cluster, 3, |host| async move {
        let keyspace = host.client.keyspace(KEYSPACE).with_level(Level::Causal);
        write_all(&keyspace, ROWS).await?;
        read_all(&keyspace, ROWS).await
    });
    cluster.heal();
    // Long enough for the folded deltas to be deleted.
    cluster.run_for(Duration::from_secs(25)).unwrap();
    for (node, level) in [(1, Level::Strict), (2, Level::Causal), (3, Level::Eventual)] {
        run_near(&mut cluster, node, |host| async move {
            read_all(&host.client.keyspace(KEYSPACE).with_level(level), ROWS).await
        });
    }
    assert!(cluster.replicas_differ().is_none());
}

#[test]
fn a_burst_of_many_entries_is_applied_and_expires() {
    const TTL: Duration = Duration::from_secs(15);
    let mut cluster = cluster(542);
    create(&mut cluster, KEYSPACE, wire::ValueType::Register);
    run_near(&mut cluster, 1, |host| async move {
        let keyspace = host.client.keyspace(KEYSPACE).with_level(Level::Sequential);
        write_all(&keyspace.clone().with_ttl(TTL), ROWS).await?;
        read_all(&keyspace, ROWS).await?;
        tokio::time::sleep(TTL + Duration::from_secs(5)).await;
        read_all(&keyspace, 0).await
    });
}

#[test]
fn every_level_reads_more_ranges_than_a_node_reads_at_once() {
    const RANGES: usize = 40;
    run_near(&mut cluster(543), 1, |host| async move {
        let request = wire::CreateKeyspaceRequest {
            name: KEYSPACE.into(),
            split_at: (1..RANGES).map(|row| key(row).into()).collect(),
            ..wire::CreateKeyspaceRequest::default()
        };
        host.client.admin().create_keyspace(request).await?;
        write_all(&host.client.keyspace(KEYSPACE), RANGES).await?;
        for level in [Level::Causal, Level::Sequential, Level::Strict, Level::Eventual] {
            let keyspace = host.client.keyspace(KEYSPACE).with_level(level);
            let entries = keyspace.get_many((0..RANGES).map(key)).await?.value;
            ensure!(entries.iter().flatten().count() == RANGES, "{level}: {entries:?}");
            read_all(&keyspace, RANGES).await?;
        }
        Ok(())
    });
}
