//! What the leader of a range does after each period: it splits a large or hot range, and hands a busy one over.

use std::sync::Arc;
use std::time::Duration;

use latitude_directory::{Directory, RangeRecord, SPLIT_LEVEL};
use latitude_placement::load::{Meter, Verdict};
use latitude_storage::middle_key;
use latitude_types::{Key, KeySpan, RangeId};

use super::report::bytes;
use crate::cluster::liveness::is_live;
use crate::control::split::split;
use crate::replica::handle::Replica;
use crate::shared::Shared;

#[derive(Clone, Copy, Debug)]
enum Cause {
    Size,
    Load,
}

/// Looks at the ranges led here, one at a time and for ever.
pub(super) async fn keep(shared: &Arc<Shared>) {
    loop {
        shared.meters.period_ended.notified().await;
        for handle in shared.all_ranges() {
            if handle.id() != RangeId::META && handle.leads() && !*shared.draining.borrow() {
                relieve(shared, &handle).await;
                tokio::task::coop::consume_budget().await;
            }
        }
    }
}

async fn relieve(shared: &Arc<Shared>, handle: &Replica) {
    let (range, directory) = (handle.id(), shared.catalog.current());
    let Some(record) = directory.range(range) else { return };
    let Some((at, cause)) = split_point(shared, &directory, record, handle) else {
        return hand_over(shared, &directory, record, handle).await;
    };
    match Box::pin(split(shared, range, at)).await {
        Ok(child) => {
            tracing::info!(%range, %child, ?cause, "a range has split by itself");
            match cause {
                Cause::Size => shared.metrics.heat.size_splits.inc(),
                Cause::Load => shared.metrics.heat.load_splits.inc(),
            };
        }
        Err(error) => tracing::debug!(%range, ?cause, %error, "a range has not split"),
    }
}

fn split_point(
    shared: &Shared,
    directory: &Directory,
    record: &RangeRecord,
    handle: &Replica,
) -> Option<(Key, Cause)> {
    let (thresholds, bytes) = (&shared.config.thresholds, bytes(shared, handle));
    let may_split = || why_no_split(shared, directory, record, bytes).is_none();
    match shared.meters.read(handle, |meter| meter.verdict(thresholds)) {
        Some(Verdict::SplitAt(at)) if may_split() => Some((at, Cause::Load)),
        _ if bytes > thresholds.bytes && may_split() => {
            let middle = middle_key(&*shared.engine, record.keyspace, &handle.group.span());
            let middle = middle.inspect_err(|error| {
                tracing::warn!(range = %record.id, %error, "a large range cannot be read to split it");
            });
            Some((middle.ok()??, Cause::Size))
        }
        _ => None,
    }
}

/// What keeps a large or hot range from splitting by itself, if anything does.
pub(crate) fn why_no_split(
    shared: &Shared,
    directory: &Directory,
    record: &RangeRecord,
    bytes: u64,
) -> Option<&'static str> {
    let thresholds = &shared.config.thresholds;
    let has_room = || {
        let ranges = directory.ranges_in(record.keyspace, &KeySpan::all()).count();
        thresholds.has_room(bytes, ranges, directory.nodes().count())
    };
    if !shared.config.auto_split {
        Some("--auto-split is off")
    } else if directory.level() < SPLIT_LEVEL {
        Some("not all nodes are known to run a version with splits")
    } else if directory.is_paused() {
        Some("the rebalancer is paused")
    } else if record.next().is_some() || !record.leaving().is_empty() {
        Some("its replicas are changing")
    } else if bytes <= thresholds.bytes && !has_room() {
        Some("more ranges would not help so few nodes")
    } else {
        None
    }
}

/// Hands a range that is busy, or whose keyspace says where to lead, to its preferred leader.
async fn hand_over(shared: &Shared, directory: &Directory, record: &RangeRecord, handle: &Replica) {
    let Some(&to) = record.voters.first().filter(|to| **to != handle.group.replica()) else {
        return;
    };
    let is_wanted = |meter: &Meter| meter.is_busy() || directory.prefer(record.keyspace).is_some();
    let is_origin = handle.group.origins().borrow().iter().any(|origin| origin.node == to.node);
    let offset = Duration::from_millis(shared.peers().clock_offset_ms(to.node).unsigned_abs());
    if shared.meters.read(handle, is_wanted) == Some(true)
        && record.next().is_none()
        && record.leaving().is_empty()
        && (is_origin || !handle.has_streams())
        && is_live(shared, to.node)
        && offset <= shared.config.max_clock_offset
        && !shared.leases.may_be_silent(to.node)
        && !handle.group.status().joint
        && let Err(error) = handle.group.hand_over(to).await
    {
        tracing::debug!(range = %record.id, %error, "leader not moved");
    }
}
