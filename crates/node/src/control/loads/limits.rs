//! The conditions for automatic splits that follow from the settings and the directory.

use latitude_directory::{Directory, NodeState, RangeRecord};
use latitude_types::KeySpan;

use crate::host::Host;

/// Whether a range of this size exceeds the size limit of its keyspace.
pub(crate) fn is_large(
    host: &Host,
    directory: &Directory,
    record: &RangeRecord,
    bytes: u64,
) -> bool {
    bytes > host.config.thresholds.bytes && {
        let nodes = directory.nodes().filter(|node| node.state == NodeState::Up).count();
        // Further ranges do not change the limit.
        let ranges = directory.ranges_in(record.keyspace, &KeySpan::all()).take(nodes).count();
        bytes > host.config.thresholds.size_limit(ranges, nodes)
    }
}

/// Why a range cannot split automatically now. `None` if it can.
pub(crate) fn why_no_split(
    host: &Host,
    directory: &Directory,
    record: &RangeRecord,
) -> Option<&'static str> {
    let is_changing = record.next().is_some() || !record.leaving().is_empty();
    why_no_splits(host, directory).or(is_changing.then_some("its replicas are changing"))
}

/// Why no range splits so that a half can get another leader or node. `None` if ranges do.
pub(crate) fn why_no_split_to_move(host: &Host, directory: &Directory) -> Option<&'static str> {
    let stays = (!host.config.rebalance).then_some("--rebalance is off, so no half would move");
    why_no_splits(host, directory).or(stays)
}

fn why_no_splits(host: &Host, directory: &Directory) -> Option<&'static str> {
    if !host.config.auto_split {
        Some("--auto-split is off")
    } else if directory.is_paused() {
        Some("the rebalancer is paused")
    } else {
        None
    }
}
