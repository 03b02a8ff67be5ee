//! After each metering period, splits large or hot ranges and transfers busy ones to their preferred leader.

use std::sync::Arc;
use std::time::Duration;

use latitude_directory::{Directory, RangeRecord, SPLIT_LEVEL};
use latitude_placement::load::{Meter, Verdict};
use latitude_storage::middle_key;
use latitude_types::{Key, KeySpan, RangeId};

use super::report::bytes;
use crate::control::split::split;
use crate::host::Host;
use crate::kv::Kv;
use crate::replica::handle::Replica;

#[derive(Clone, Copy, Debug)]
enum Cause {
    Size,
    Load,
}

/// Checks the ranges that this node leads, one at a time, until the node stops.
pub(crate) async fn run(kv: Arc<Kv>) {
    loop {
        kv.meters.period_ended.notified().await;
        for handle in kv.replicas.all() {
            if handle.id() != RangeId::META && handle.leads() && !kv.host.is_draining() {
                relieve(&kv, &handle).await;
                tokio::task::coop::consume_budget().await;
            }
        }
    }
}

async fn relieve(kv: &Kv, handle: &Replica) {
    let (range, directory) = (handle.id(), kv.cluster.catalog.current());
    let Some(record) = directory.range(range) else { return };
    let Some((at, cause)) = split_point(kv, &directory, record, handle) else {
        return hand_over(kv, &directory, record, handle).await;
    };
    match Box::pin(split(kv, range, at)).await {
        Ok(child) => {
            tracing::info!(%range, %child, ?cause, "split a range automatically");
            match cause {
                Cause::Size => kv.host.metrics.size_splits.inc(),
                Cause::Load => kv.host.metrics.load_splits.inc(),
            };
        }
        Err(error) => tracing::debug!(%range, ?cause, %error, "an automatic split failed"),
    }
}

fn split_point(
    kv: &Kv,
    directory: &Directory,
    record: &RangeRecord,
    handle: &Replica,
) -> Option<(Key, Cause)> {
    let (thresholds, bytes) = (&kv.host.config.thresholds, bytes(kv, handle));
    let may_split = || why_no_split(&kv.host, directory, record, bytes).is_none();
    match kv.meters.read(handle, |meter| meter.verdict(thresholds)) {
        Some(Verdict::SplitAt(at)) if may_split() => Some((at, Cause::Load)),
        _ if bytes > thresholds.bytes && may_split() => {
            let middle = middle_key(&*kv.host.engine, record.keyspace, &handle.group.span());
            let middle = middle.inspect_err(|error| {
                tracing::warn!(range = %record.id, %error, "cannot find the split key of a large range");
            });
            Some((middle.ok()??, Cause::Size))
        }
        _ => None,
    }
}

/// Why a large or hot range cannot split automatically. `None` if it can.
pub(crate) fn why_no_split(
    host: &Host,
    directory: &Directory,
    record: &RangeRecord,
    bytes: u64,
) -> Option<&'static str> {
    let thresholds = &host.config.thresholds;
    let has_room = || {
        let ranges = directory.ranges_in(record.keyspace, &KeySpan::all()).count();
        thresholds.may_split(bytes, ranges, directory.nodes().count())
    };
    if !host.config.auto_split {
        Some("--auto-split is off")
    } else if directory.level() < SPLIT_LEVEL {
        Some("not all nodes are known to run a version with splits")
    } else if directory.is_paused() {
        Some("the rebalancer is paused")
    } else if record.next().is_some() || !record.leaving().is_empty() {
        Some("its replicas are changing")
    } else if bytes <= thresholds.bytes && !has_room() {
        Some("the keyspace has enough ranges for this number of nodes")
    } else {
        None
    }
}

/// Transfers a range to its preferred leader, if it is busy or its keyspace has a leader preference.
async fn hand_over(kv: &Kv, directory: &Directory, record: &RangeRecord, handle: &Replica) {
    let Some(&to) = record.voters.first().filter(|to| **to != handle.group.replica()) else {
        return;
    };
    let is_wanted = |meter: &Meter| meter.is_busy() || directory.prefer(record.keyspace).is_some();
    let is_origin = handle.group.origins().borrow().iter().any(|origin| origin.node == to.node);
    let offset = Duration::from_millis(kv.cluster.peers.clock_offset_ms(to.node).unsigned_abs());
    if kv.meters.read(handle, is_wanted) == Some(true)
        && record.next().is_none()
        && record.leaving().is_empty()
        && (is_origin || !handle.has_streams())
        && kv.cluster.is_live(to.node)
        && offset <= kv.host.config.max_clock_offset
        && !kv.cluster.leases.may_be_silent(to.node)
        && !handle.group.status().joint
        && let Err(error) = handle.group.start_transfer(to).await
    {
        tracing::debug!(range = %record.id, %error, "leadership transfer failed");
    }
}
