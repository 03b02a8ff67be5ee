//! The origins that an expired value waits for.
//!
//! A value of another type than register is dropped only after all writes from before its expiry are folded, because
//! each may extend it. The wait for an unreachable origin ends when its replica has been replaced. Meanwhile the value
//! is hidden, unless the cluster has the feature level of release 0.6.

use std::sync::Arc;

use latitude_range::{OriginState, ValueType};
use latitude_types::{NodeId, OriginTimestamps, RangeId, Timestamp};

use crate::kv::Kv;
use crate::replica::handle::Replica;

/// The origins of a range, sorted by their effect on an expiry.
#[derive(Default)]
pub(super) struct Origins {
    pub(super) must_fold: OriginTimestamps,
    /// These keep the value from being dropped.
    pub(super) unreachable: Vec<NodeId>,
    pub(super) replaced: Vec<NodeId>,
}

impl Origins {
    pub(super) fn for_expiry(kv: &Kv, handle: &Replica, expires: Timestamp) -> Self {
        let mut sorted = Self::default();
        if handle.record.value_type == ValueType::Register {
            return sorted;
        }
        let origins = Arc::clone(&handle.group.origins().borrow());
        for origin in origins.iter().filter(|origin| origin.state != OriginState::Sealed) {
            if origin.folded >= expires || kv.cluster.is_live(origin.node) {
                sorted.must_fold.advance(origin.node, expires);
            } else if is_replaced(kv, handle.id(), origin.node) {
                sorted.replaced.push(origin.node);
            } else {
                sorted.unreachable.push(origin.node);
            }
        }
        sorted
    }
}

/// A replica that merely moves away is not replaced while its node is briefly unreachable.
fn is_replaced(kv: &Kv, range: RangeId, node: NodeId) -> bool {
    let directory = kv.cluster.catalog.current();
    kv.cluster.is_lost(node, kv.host.settings.replace_after.get())
        && directory.range(range).is_some_and(|record| {
            record.voters.iter().chain(&record.learners).all(|replica| replica.node != node)
        })
}
