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
        let nodes: Vec<_> = directory.nodes().filter(|node| node.state == NodeState::Up).collect();
        // Further ranges do not change the limit.
        let all = KeySpan::all();
        let ranges: Vec<_> = directory.ranges_in(record.keyspace, &all).take(nodes.len()).collect();
        let holders = nodes
            .iter()
            .filter(|node| ranges.iter().any(|range| range.replica_on(node.id).is_some()));
        bytes > host.config.thresholds.size_limit(holders.count().max(ranges.len()), nodes.len())
    }
}

/// Why a range cannot split automatically now. `None` if it can.
pub(crate) fn why_no_split(
    host: &Host,
    directory: &Directory,
    record: &RangeRecord,
) -> Option<&'static str> {
    let is_changing = record.next().is_some() || !record.leaving().is_empty();
    why_no_splits(host, directory)
        .or(is_changing.then_some("its replicas are changing"))
        .or(record.merging().map(|_| "it is merging"))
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
