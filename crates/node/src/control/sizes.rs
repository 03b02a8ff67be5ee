//! Measures the ranges that this node leads in keyspaces with a size limit.
//!
//! The size on disk costs nothing to read, but has two errors. It lacks the rows in memory, which matters for a small
//! limit. And it includes deleted rows until a compaction, which may never come once writes are rejected. In these two
//! cases the leader [counts](count) the bytes of the existing keys and values. It always does if the keyspace keeps its
//! changes, because they do not count.

mod count;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use latitude_rpc::pb::peer::{HealthReport, RangeSize};
use latitude_types::{Epoch, KeySpan, KeyspaceId, NodeId, RangeId};
use parking_lot::Mutex;

use super::Control;
use super::loads::replica_bytes;
use crate::replica::handle::Replica;
use crate::replica::sizes::Usage;

/// Up to this limit, only counts decide the size.
const SMALL_LIMIT_MAX: u64 = 128 << 20;

/// The counts of this node.
#[derive(Default)]
pub(super) struct Counts {
    last: Mutex<BTreeMap<RangeId, Count>>,
    /// The keyspaces that a task is counting.
    running: Mutex<BTreeSet<KeyspaceId>>,
    /// Held for one step and its pause. So these tasks share one pace, and a large keyspace does not delay a small one.
    stepping: tokio::sync::Mutex<()>,
}

/// The state of a replica at one moment.
#[derive(Clone, Copy)]
struct Reading {
    epoch: Epoch,
    applied: u64,
    disk_bytes: u64,
}

impl Reading {
    fn take(control: &Control, handle: &Replica) -> Self {
        Self {
            epoch: handle.group.epoch(),
            applied: handle.group.applied_position().0.index,
            disk_bytes: replica_bytes(&control.kv, handle),
        }
    }
}

#[derive(Clone, Copy)]
struct Count {
    began: Reading,
    live_bytes: u64,
}

/// Measures the ranges that are led here, and sums them with those in the reports of the other nodes.
pub(super) fn refresh(control: &Arc<Control>, reports: &BTreeMap<NodeId, HealthReport>) {
    let (directory, sizes) = (control.cluster.catalog.current(), &control.replicas.sizes);
    let (mut own, mut counted, all) = (Vec::new(), BTreeSet::new(), KeySpan::all());
    for keyspace in directory.keyspaces() {
        let Some(limit) = keyspace.options.max_size else { continue };
        let is_only_counted = limit <= SMALL_LIMIT_MAX || keyspace.options.keep_changes.is_some();
        let needs_counts =
            is_only_counted || sizes.usage(keyspace).is_some_and(Usage::is_near_on_disk);
        let mut changed = Vec::new();
        for range in directory.ranges_in(keyspace.id, &all) {
            let Some(handle) = control.replicas.get(range.id).filter(Replica::leads) else {
                continue;
            };
            let Reading { epoch, applied, disk_bytes } = Reading::take(control, &handle);
            let count = control.counts.last.lock().get(&range.id).copied();
            let count = count.filter(|count| count.began.epoch == epoch);
            if let Some(bytes) = size(is_only_counted, disk_bytes, count) {
                own.push(RangeSize {
                    range_id: range.id.0,
                    epoch: epoch.0,
                    applied,
                    bytes,
                    disk_bytes,
                });
            }
            if needs_counts {
                counted.insert(range.id);
                if count.is_none_or(|count| count.began.applied != applied) {
                    changed.push(range.id);
                }
            }
        }
        if !changed.is_empty() && control.counts.running.lock().insert(keyspace.id) {
            control
                .host
                .tasks
                .spawn("size count", recount(Arc::clone(control), keyspace.id, changed));
        }
    }
    control.counts.last.lock().retain(|range, _| counted.contains(range));
    sizes.update(&directory, reports.values().flat_map(|report| &report.sizes).chain(&own));
    *sizes.own.lock() = own;
}

/// The size of a range that counts towards a limit. `None`: it is not known yet.
fn size(is_only_counted: bool, disk_bytes: u64, count: Option<Count>) -> Option<u64> {
    match count {
        _ if is_only_counted => count.map(|count| count.live_bytes),
        None => Some(disk_bytes),
        // The next count of a large keyspace may be far away, and an old one must not hide its growth.
        Some(Count { began, live_bytes }) => {
            Some(disk_bytes.min(live_bytes + disk_bytes.saturating_sub(began.disk_bytes)))
        }
    }
}

async fn recount(control: Arc<Control>, keyspace: KeyspaceId, ranges: Vec<RangeId>) {
    for range in ranges {
        let (began, keys, value_type) = match control.replicas.get(range).filter(Replica::leads) {
            Some(handle) => {
                (Reading::take(&control, &handle), handle.group.span(), handle.record.value_type)
            }
            None => continue,
        };
        match count::live_bytes(&control, keyspace, value_type, &keys).await {
            Ok(live_bytes) => {
                _ = control.counts.last.lock().insert(range, Count { began, live_bytes })
            }
            // The scrub reports damage.
            Err(error) => tracing::debug!(%range, %error, "cannot count the bytes of a range"),
        }
    }
    control.counts.running.lock().remove(&keyspace);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counted(live_bytes: u64, disk_bytes: u64) -> Option<Count> {
        Some(Count { began: Reading { epoch: Epoch(1), applied: 1, disk_bytes }, live_bytes })
    }

    #[test]
    fn a_small_limit_ignores_the_size_on_disk() {
        assert_eq!(size(true, 900, None), None);
        assert_eq!(size(true, 0, counted(500, 0)), Some(500));
        assert_eq!(size(true, 900, counted(500, 0)), Some(500));
    }

    #[test]
    fn under_a_large_limit_a_count_omits_deleted_rows_and_hides_no_growth() {
        assert_eq!(size(false, 900, None), Some(900));
        assert_eq!(size(false, 900, counted(500, 900)), Some(500));
        assert_eq!(size(false, 1000, counted(500, 900)), Some(600));
        assert_eq!(size(false, 900, counted(5000, 900)), Some(900));
    }
}
