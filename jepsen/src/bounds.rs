//! Splits and merges the ranges of the workloads, beside the faults.

use std::cell::Cell;
use std::convert::Infallible;
use std::fmt;
use std::rc::Rc;
use std::time::Duration;

use latitude_client::wire;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::time::{sleep, timeout};

use crate::load::{Workload, random_account};
use crate::run::Plan;
use crate::target::{POLL, Target};

/// The time limit of a split or a merge. Either takes many round trips between regions.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The splits and merges that the cluster has confirmed.
#[derive(Default)]
pub(crate) struct Changes {
    splits: Cell<u32>,
    merges: Cell<u32>,
    /// Each [`Pause`] has a clone.
    pauses: Rc<()>,
}

/// No split or merge begins until this guard is dropped.
#[must_use]
pub(crate) struct Pause {
    _count: Rc<()>,
}

impl Changes {
    pub(crate) fn pause(&self) -> Pause {
        Pause { _count: Rc::clone(&self.pauses) }
    }

    /// Whether each kind of change in the plan has succeeded.
    pub(crate) fn cover(&self, plan: &Plan) -> bool {
        plan.split_every.is_none()
            || (self.splits.get() > 0 && (!plan.merges || self.merges.get() > 0))
    }

    /// Waits for `time`, and then for the end of all pauses.
    async fn turn(&self, time: Duration) {
        sleep(time).await;
        while Rc::strong_count(&self.pauses) > 1 {
            sleep(POLL).await;
        }
    }
}

impl fmt::Display for Changes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ranges were split, and {} pairs merged", self.splits.get(), self.merges.get())
    }
}

/// Splits ranges at random keys, and merges random neighbours in between. Either may fail, for example because a range has
/// no leader or is moving.
pub(crate) async fn change_bounds(target: &Target, plan: &Plan, done: &Changes) -> Infallible {
    let mut random = SmallRng::seed_from_u64(plan.seed);
    while let Some((pause, workload)) = plan.split_every.zip(plan.workloads.choose(&mut random)) {
        done.turn(pause / 2).await;
        let key = match workload {
            // The cluster must move such a split to the start of the account's group.
            Workload::Transfers if random.random() => random_account(&mut random).into_bytes(),
            _ => vec![random.random_range(b'0'..=b'z'), random.random_range(b'0'..=b'9')],
        };
        let split = timeout(TIMEOUT, target.any().admin().split_range(workload.name(), key)).await;
        let is_created = matches!(split, Ok(Ok(split)) if split.created);
        done.splits.set(done.splits.get() + u32::from(is_created));
        done.turn(pause / 2).await;
        if plan.merges {
            let merged = timeout(TIMEOUT, merge(target, workload.name(), &mut random)).await;
            done.merges.set(done.merges.get() + merged.ok().flatten().unwrap_or(0));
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
