//! The scrub finds damage that no request reads.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use latitude_client::Level;
use latitude_testbed::RoundTrips;
use latitude_tests::fixture::TIMEOUT;
use latitude_tests::{Fixture, eventually};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;

use crate::connections::metric;

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_with_a_damaged_table_is_rebuilt_once_without_a_read() -> Result<()> {
    let near = Duration::from_millis(2);
    let round_trips =
        RoundTrips::default().with("eu", "us", near).with("us", "ap", near).with("eu", "ap", near);
    let flags = ["--round-trip-max", "20ms", "--scrub-interval", "1s"];
    let fixture = Fixture::start("scrub", |builder| builder.wan(round_trips).flags(flags)).await?;
    let keyspace = fixture.client("eu").keyspace("default").with_level(Level::Strict);
    let mut random = SmallRng::seed_from_u64(1);
    for key in 0..50 {
        keyspace.put(format!("k{key:02}"), random.random::<[u8; 4096]>().to_vec()).await?;
    }
    fixture.target().replicas_equal("default", TIMEOUT).await?;
    let (node, number) = (fixture.cluster().node(2), fixture.number(2).await?);
    // A stop flushes the rows, and the next start may compact them.
    node.terminate(TIMEOUT).await?;
    node.restart(TIMEOUT).await?;
    fixture.live().await?;
    // The audit also shows that the table is intact.
    fixture.target().replicas_equal("default", TIMEOUT).await?;
    ensure!(metric(node.address(), "latitude_damaged_tables").await? == 0);

    let files = fs::read_dir(node.store().join("db"))?.flatten().map(|file| file.path());
    let tables = files.filter(|path| path.extension().is_some_and(|kind| kind == "sst"));
    let table = tables.max_by_key(|path| fs::metadata(path).map_or(0, |file| file.len()));
    let table = File::options().write(true).open(table.context("no table was flushed")?)?;
    table.write_all_at(b"damage", table.metadata()?.len() / 2)?;

    let is_rebuilt = async || {
        let ranges = fixture.ranges("default").await?;
        let own = ranges[0].replicas.iter().filter(|replica| replica.node == number);
        ensure!(own.map(|replica| replica.generation).eq([2]), "{ranges:?}");
        ensure!(metric(node.address(), "latitude_quarantined_replicas").await? == 0);
        Ok(())
    };
    eventually("the replica is rebuilt", is_rebuilt).await?;
    // The table remains, and another pass reads it.
    sleep(Duration::from_millis(1_500)).await;
    is_rebuilt().await?;
    ensure!(metric(node.address(), "latitude_damaged_tables").await? == 1);
    fixture.target().replicas_equal("default", TIMEOUT).await?;
    fixture.passed();
    Ok(())
}
