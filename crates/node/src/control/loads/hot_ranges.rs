//! After each metering period, splits large or hot ranges.

use std::sync::Arc;

use latitude_placement::load::Verdict;
use latitude_placement::plan::{Cluster, Limits, is_cpu_bound, plan, split_gain};
use latitude_range::Reader;
use latitude_storage::{middle_key, shortest_bound};
use latitude_types::{Key, RangeId};
use tokio::time::Instant;

use super::Loads;
use super::limits::{is_large, why_no_split, why_no_split_to_move};
use super::report::{bytes, verdict};
use crate::control::planner::view;
use crate::control::split::split;
use crate::control::{Control, groups};
use crate::kv::Kv;
use crate::replica::handle::Replica;

/// During a purge, a split waits if this many rows without a value follow its key.
const DELETED_ROWS_MAX: usize = 100_000;

#[derive(Clone, Copy, Debug)]
enum Cause {
    Size,
    Load,
    /// The range is too large for a move.
    Move,
}

/// The ranges led here whose split depends on the reports of other nodes.
#[derive(Default)]
struct Candidates {
    /// The hot ranges that CPU limits, each with the key that halves its load.
    hot: Vec<(RangeId, Key)>,
    /// The ranges that may be too large for a move.
    divisible: Vec<RangeId>,
}

/// Checks the ranges that this node leads, one at a time, until the node stops.
pub(crate) async fn run(control: Arc<Control>) {
    let (kv, mut planned) = (&*control.kv, Instant::now());
    loop {
        kv.meters.period_ended.notified().await;
        let mut candidates = Candidates::default();
        for handle in kv.replicas.all() {
            if handle.id() != RangeId::META && handle.leads() && !kv.host.is_draining() {
                relieve(kv, &handle, &mut candidates).await;
                tokio::task::coop::consume_budget().await;
            }
        }
        // A plan needs a report from every node, so each node makes at most one per window.
        match planned.elapsed() < kv.host.config.thresholds.window {
            true => candidates.divisible.clear(),
            false => planned = Instant::now(),
        }
        split_candidate(&control, candidates).await;
    }
}

async fn relieve(kv: &Kv, handle: &Replica, candidates: &mut Candidates) {
    let (range, directory) = (handle.id(), kv.cluster.catalog.current());
    let Some(record) = directory.range(range) else { return };
    if why_no_split(&kv.host, &directory, record).is_none() {
        let bytes = bytes(kv, handle);
        if is_large(&kv.host, &directory, record, bytes) {
            if let Some(at) = middle(kv, handle) {
                return split_at(kv, range, at, Cause::Size).await;
            }
        } else if bytes > kv.host.config.thresholds.bytes {
            candidates.divisible.push(range);
        }
        candidates.hot.extend(load_key(kv, handle).map(|at| (range, at)));
    }
}

/// Splits at most one candidate, because a split outdates the reports.
async fn split_candidate(control: &Control, Candidates { hot, divisible }: Candidates) {
    let kv = &*control.kv;
    if (hot.is_empty() && divisible.is_empty())
        || why_no_split_to_move(&kv.host, &kv.cluster.catalog.current()).is_some()
    {
        return;
    }
    let Ok(own) = kv.cluster.node() else { return };
    let loads = Loads::collect(kv).await;
    let cluster = view::cluster(control, &kv.cluster.catalog.current(), &loads);
    let gains = |id: &RangeId| {
        let range = cluster.ranges.get(id);
        range
            .is_some_and(|range| split_gain(&cluster, range, own, loads.applying(own, *id)).is_ok())
    };
    if let Some((range, at)) = hot.into_iter().find(|(range, _)| gains(range)) {
        split_at(kv, range, at, Cause::Load).await;
    } else if let Some(range) = too_large_to_move(&cluster, &divisible)
        && let Some(at) = kv.replicas.get(range).and_then(|handle| middle(kv, &handle))
    {
        split_at(kv, range, at, Cause::Move).await;
    }
}

/// The range that the plan splits, if it is among these. All nodes compute the same plan from the same reports.
fn too_large_to_move(cluster: &Cluster, ranges: &[RangeId]) -> Option<RangeId> {
    if ranges.is_empty() {
        return None;
    }
    Some(plan(cluster, &Limits::default()).split?.range).filter(|range| ranges.contains(range))
}

/// The key that halves the requests of a hot range, if CPU limits the range.
fn load_key(kv: &Kv, handle: &Replica) -> Option<Key> {
    let cpu = kv.host.cpu.lock().mean()?;
    kv.meters.read(handle, |meter| match verdict(kv, handle.id(), meter) {
        Verdict::SplitAt(at) if is_cpu_bound(&cpu, meter.applying()) => Some(at),
        _ => None,
    })?
}

/// The key that halves the bytes of a range, or the start of its group. `None` if the range starts there too.
fn middle(kv: &Kv, handle: &Replica) -> Option<Key> {
    let middle = middle_key(&*kv.host.engine, handle.record.keyspace, &handle.group.span());
    let middle = middle.inspect_err(|error| {
        tracing::warn!(range = %handle.id(), %error, "cannot find the split key of a large range");
    });
    let middle = middle.ok()??;
    match groups::of(&kv.cluster.catalog.current(), &handle.record) {
        Some(groups) => Some(groups::first_key(groups, &middle))
            .filter(|at| at.as_bytes() > handle.group.span().start()),
        // Every node learns the bounds of all ranges, so they should reveal little.
        None => {
            shortest_bound(&*kv.host.engine, handle.record.keyspace, &handle.group.span(), middle)
                .ok()
        }
    }
}

/// A purge checks the bounds only once, so a later one must begin an existing key.
fn allowed_bound(kv: &Kv, range: RangeId, at: Key) -> Option<Key> {
    let (directory, mut first) = (kv.cluster.catalog.current(), None);
    if directory.purges().running.is_none() {
        return Some(at);
    }
    let engine = &*kv.host.engine;
    engine.block(&mut || {
        first = Reader::new(range, engine)
            .and_then(|base| base.first_existing(&at, DELETED_ROWS_MAX))
            .ok();
    });
    let first = first??;
    Some(match groups::of(&directory, directory.range(range)?) {
        _ if first.as_bytes().starts_with(at.as_bytes()) => at,
        Some(groups) => groups::first_key(groups, &first),
        None => first.shortest_after(&at),
    })
}

async fn split_at(kv: &Kv, range: RangeId, at: Key, cause: Cause) {
    let Some(at) = allowed_bound(kv, range, at) else { return };
    match Box::pin(split(kv, range, at)).await {
        Ok(child) => {
            tracing::info!(%range, %child, ?cause, "split a range automatically");
            match cause {
                Cause::Size | Cause::Move => kv.host.metrics.size_splits.inc(),
                Cause::Load => kv.host.metrics.load_splits.inc(),
            };
        }
        Err(error) => tracing::debug!(%range, ?cause, %error, "an automatic split failed"),
    }
}
