//! Finds the neighbours that have been small and quiet for long enough, and starts their merges.

use std::collections::BTreeMap;
use std::sync::Arc;

use latitude_directory::{Directory, RangeRecord};
use latitude_placement::plan::{Bound, Cluster, Demand, Judge, Limits, Pair, Plan, plan_merges};
use latitude_types::{Error, KeySpan, KeyspaceId, RangeId};
use tokio::time::Instant;

use super::{begin_all, view};
use crate::control::Control;
use crate::control::loads::Loads;
use crate::control::merge::{merge_all, why_unavailable};
use crate::host::Host;
use crate::kv::Kv;

/// The most automatic merges at a time.
const CONCURRENT_MAX: usize = 16;
/// The most requested merges in one round.
const ROUND_MAX: usize = 32;

/// A range and its right neighbour, if it has one.
pub(crate) fn pair_of(directory: &Directory, left: &RangeRecord) -> Option<Pair> {
    let right = directory.next_range(left)?;
    let bound = if directory.home_of(left) != directory.home_of(right) {
        Bound::Home
    } else if directory.keeps_start(right) {
        Bound::Kept
    } else {
        Bound::Automatic
    };
    Some(Pair { left: left.id, right: right.id, bound })
}

/// All neighbours of a keyspace, in key order.
pub(crate) fn pairs_of(directory: &Directory, keyspace: KeyspaceId) -> Vec<Pair> {
    directory
        .ranges_in(keyspace, &KeySpan::all())
        .filter_map(|left| pair_of(directory, left))
        .collect()
}

/// Why no range merges automatically. `None` if ranges do.
pub(crate) fn why_no_merges(host: &Host, directory: &Directory) -> Option<&'static str> {
    if !host.config.auto_merge {
        Some("--auto-merge is off")
    } else if !host.config.rebalance || directory.is_paused() {
        Some("the rebalancer is off or paused")
    } else {
        why_unavailable(directory)
    }
}

/// The cluster, for merges that an operator or a purge has requested.
pub(crate) async fn on_demand(control: &Control, directory: &Directory) -> Cluster {
    let mut cluster = view::cluster(control, directory, &Loads::collect(&control.kv).await);
    // A cooldown protects a range from the rebalancer, not from its operator.
    for (id, range) in &mut cluster.ranges {
        range.in_cooldown = directory.range(*id).is_some_and(|record| record.merging().is_some());
    }
    cluster
}

/// Starts the next moves of the due pairs, and merges those that are on the same nodes. Returns the result of each merge.
pub(crate) async fn run_round(
    control: &Control,
    directory: &Directory,
    cluster: &Cluster,
) -> Result<Vec<Result<RangeId, Error>>, Error> {
    let Plan { next, mut merges, .. } = plan_merges(cluster, &Limits::default());
    begin_all(&control.kv, directory, next).await;
    merges.truncate(ROUND_MAX);
    if merges.is_empty() { Ok(Vec::new()) } else { Box::pin(merge_all(&control.kv, &merges)).await }
}

/// The time since which each pair has met all conditions, in every round of this planner.
#[derive(Default)]
pub(super) struct Candidates(BTreeMap<Pair, Instant>);

impl Candidates {
    /// Observes the cluster, and returns the pairs that are due.
    pub(super) fn due(
        &mut self,
        host: &Host,
        directory: &Directory,
        cluster: &Cluster,
    ) -> Vec<Pair> {
        let (judge, before, now) =
            (Judge::new(cluster), std::mem::take(&mut self.0), Instant::now());
        if why_no_merges(host, directory).is_some() {
            return Vec::new();
        }
        let pairs = directory.keyspaces().flat_map(|keyspace| pairs_of(directory, keyspace.id));
        let fit: Vec<_> =
            pairs.filter(|pair| judge.check(pair, Demand::Automatic).is_ok()).collect();
        self.0 = fit.iter().map(|pair| (*pair, before.get(pair).copied().unwrap_or(now))).collect();
        let is_due = |pair: &Pair| now - self.0[pair] >= host.config.thresholds.cooldown();
        judge.choose(fit.into_iter().filter(is_due), Demand::Automatic)
    }
}

/// Starts merges in the background, so that they delay no repair.
pub(super) fn start(kv: &Arc<Kv>, directory: &Directory, mut pairs: Vec<Pair>) {
    let running = directory.ranges().filter(|range| range.merging().is_some()).count() / 2;
    pairs.truncate(CONCURRENT_MAX.saturating_sub(running));
    if pairs.is_empty() {
        return;
    }
    let owned = Arc::clone(kv);
    kv.host.tasks.spawn("merges", async move {
        let results =
            Box::pin(merge_all(&owned, &pairs)).await.unwrap_or_else(|error| vec![Err(error)]);
        for error in results.into_iter().filter_map(Result::err) {
            tracing::debug!(%error, "an automatic merge failed");
        }
    });
}
