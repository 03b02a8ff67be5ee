//! The node's open replicas.

pub(crate) mod catalog_sync;
pub(crate) mod closed_timestamps;
pub(crate) mod handle;
pub(crate) mod proposer;
pub(crate) mod quarantine;
pub(crate) mod quiescence;
pub(crate) mod single_flight;
pub(crate) mod stored;

use latitude_types::RangeId;

use crate::shared::Shared;

/// Stops a replica if it is open, and keeps its rows.
pub(crate) async fn close(shared: &Shared, range: RangeId) {
    let handle = shared.ranges.write().remove(&range);
    shared.registry.remove(range);
    if let Some(handle) = handle {
        handle.stop().await;
    }
}
