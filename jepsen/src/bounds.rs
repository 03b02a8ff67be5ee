//! Splits and merges the ranges of the workloads, beside the faults.

use std::convert::Infallible;
use std::fmt;
use std::time::Duration;

use latitude_client::wire;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::time::{sleep, timeout};

use crate::load::{Workload, random_account};
use crate::run::Plan;
use crate::target::Target;

/// The time limit of a split or a merge. Either takes many round trips between regions.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The splits and merges that the cluster has confirmed.
#[derive(Default)]
pub(crate) struct Changes {
    splits: u32,
    merges: u32,
}

impl fmt::Display for Changes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ranges were split, and {} pairs merged", self.splits, self.merges)
    }
}

/// Splits ranges at random keys, and merges random neighbours in between. Either may fail, for example because a range has
/// no leader or is moving.
pub(crate) async fn change_bounds(target: &Target, plan: &Plan, done: &mut Changes) -> Infallible {
    let mut random = SmallRng::seed_from_u64(plan.seed);
    while let Some((pause, workload)) = plan.split_every.zip(plan.workloads.choose(&mut random)) {
        sleep(pause / 2).await;
        let key = match workload {
            // The cluster must move such a split to the start of the account's group.
            Workload::Transfers if random.random() => random_account(&mut random).into_bytes(),
            _ => vec![random.random_range(b'0'..=b'z'), random.random_range(b'0'..=b'9')],
        };
        let split = timeout(TIMEOUT, target.any().admin().split_range(workload.name(), key)).await;
        done.splits += u32::from(matches!(split, Ok(Ok(split)) if split.created));
        sleep(pause / 2).await;
        if plan.merges {
            let merged = timeout(TIMEOUT, merge(target, workload.name(), &mut random)).await;
            done.merges += merged.ok().flatten().unwrap_or(0);
        }
    }
    std::future::pending().await
}

/// Merges a random range with the next one. Returns the number of merges.
async fn merge(target: &Target, keyspace: &str, random: &mut SmallRng) -> Option<u32> {
    let admin = target.any().admin();
    let mut ranges = admin.ranges(keyspace).await.ok()?;
    ranges.retain(|range| range.end.is_some());
    let range_id = ranges.choose(random)?.range_id;
    let request = wire::MergeRangesRequest { range_id, ..Default::default() };
    Some(admin.merge_ranges(request).await.ok()?.merged)
}
