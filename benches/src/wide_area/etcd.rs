//! Measures the costs of distance for etcd at its best: the leader is in the central region, and each client uses the
//! member in its own region.

use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use futures::future::try_join_all;
use latitude_testbed::US;

use super::costs::{
    Cost, Costs, IDLE_RANGES, RANGES, REGIONS, REPEATS, bytes_per_put, key, mean_ms,
};
use crate::cluster::new_dir;
use crate::peer::{DistantEtcd, Etcd};

pub(super) async fn measure(program: &Path, dir: Option<&PathBuf>) -> Result<Costs> {
    let dir = new_dir(dir)?;
    let cluster = DistantEtcd::start(program, dir.path(), &REGIONS).await?;
    let central = REGIONS.iter().position(|region| *region == US).expect("us is a region");
    cluster.move_leader(central).await?;
    let writer = cluster.client(central)?;
    try_join_all((0..IDLE_RANGES).map(|row| put(&writer, row))).await?;

    let mut costs = Costs::new();
    for region in 0..REGIONS.len() {
        let client = cluster.client(region)?;
        put(&client, 0).await?;
        let put_ms = mean_ms(REPEATS, async |row| put(&client, row).await).await?;
        let get_ms =
            mean_ms(REPEATS, async |row| Ok(client.get(key(row).as_bytes(), false).await?)).await?;
        let puts = |row: usize| [row, row + 1].map(|row| (key(row), "value".to_string())).to_vec();
        let commit_ms =
            mean_ms(REPEATS, async |row| Ok(client.commit(Vec::new(), puts(row)).await?)).await?;
        let strict_scan_ms = mean_ms(REPEATS, async |_| scan(&client, RANGES, false).await).await?;
        let local_scan_ms =
            mean_ms(REPEATS, async |_| scan(&client, IDLE_RANGES, true).await).await?;
        let bytes = bytes_per_put(&cluster.wan, async |key: String, value| {
            Ok(client.put(key.as_bytes(), value).await?)
        })
        .await?;
        let figures = [
            (Cost::Put, put_ms),
            (Cost::Get, get_ms),
            (Cost::PlacedPut, put_ms),
            (Cost::PlacedGet, get_ms),
            (Cost::CommitWithin, commit_ms),
            (Cost::CommitAcross, commit_ms),
            (Cost::StrictScan, strict_scan_ms),
            (Cost::IdleScan, local_scan_ms),
            (Cost::StrictBytes, bytes),
        ];
        costs.extend(figures.map(|(cost, figure)| ((cost, region), figure)));
    }
    Ok(costs)
}

async fn put(client: &Etcd, row: usize) -> Result<()> {
    Ok(client.put(key(row).as_bytes(), "value".into()).await?)
}

async fn scan(client: &Etcd, rows: usize, serializable: bool) -> Result<()> {
    let found = client.scan(key(0).as_bytes(), rows, serializable).await?;
    ensure!(found == rows, "a scan of etcd returned {found} of {rows} rows");
    Ok(())
}
