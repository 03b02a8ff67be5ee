//! The number of folds when local writes spread over many ranges.

use std::time::Duration;

use futures::future::try_join_all;
use latitude_client::{Level, wire};
use latitude_sim::{Cluster, Layout};

use crate::common::run_near;

const KEYSPACE: &str = "spread";
/// Folds of a range are then 48 ms apart.
const RANGES: u32 = 24;
/// The number of writes to each range, 10 ms apart.
const WRITES: u64 = 40;
/// The most folds of a range that the spacing allows for those writes, with a margin for the first and the last.
const SPACED: u64 = WRITES * 10 / 48 + 4;

/// Writes values of `size` bytes to all ranges. Returns the average number of log entries that a range needed.
fn folds_per_range(layout: Layout, size: usize) -> u64 {
    let mut cluster = Cluster::new(layout);
    cluster.init().unwrap();
    run_near(&mut cluster, 1, move |host| async move {
        let request = wire::CreateKeyspaceRequest {
            name: KEYSPACE.into(),
            ranges: RANGES,
            ..wire::CreateKeyspaceRequest::default()
        };
        host.client.admin().create_keyspace(request).await?;
        tokio::time::sleep(Duration::from_secs(3)).await;
        let before = host.client.admin().ranges(KEYSPACE).await?;
        let key = |range: &wire::RangeStatus, at: u64| [&range.start[..], &[0, at as u8]].concat();
        let causal = &host.client.without_session().keyspace(KEYSPACE).with_level(Level::Causal);
        causal.get("route").await?;
        let writes = before.iter().flat_map(|range| (0..WRITES).map(move |at| (range, at)));
        try_join_all(writes.map(|(range, at)| async move {
            tokio::time::sleep(Duration::from_millis(10 * at)).await;
            causal.put(key(range, at), vec![7; size]).await
        }))
        .await?;
        tokio::time::sleep(Duration::from_millis(500)).await;
        let after = host.client.admin().ranges(KEYSPACE).await?;
        // Without a session, a strict read requests no fold.
        let strict = causal.clone().with_level(Level::Strict);
        for range in &after {
            assert!(strict.get(key(range, WRITES - 1)).await?.value.is_some(), "not folded");
        }
        let entries = |ranges: &[wire::RangeStatus]| -> u64 {
            ranges.iter().map(|range| range.applied_index).sum()
        };
        Ok((entries(&after) - entries(&before)) / u64::from(RANGES))
    })
}

#[test]
fn many_ranges_with_deltas_space_their_folds() {
    let folds = folds_per_range(Layout::small(71), 10);
    assert!((2..=SPACED).contains(&folds), "{folds}");
}

#[test]
fn a_range_near_its_quota_does_not_space_its_folds() {
    let mut layout = Layout::small(72);
    layout.limits.unfolded_bytes_max = 16 << 10;
    let folds = folds_per_range(layout, 2 << 10);
    assert!(folds > SPACED, "{folds}");
}
