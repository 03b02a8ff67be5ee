//! Updates a node's record when the node starts with another address, region or zone.
//!
//! The record also has the node's state, which an operator may have changed while the node was down. The node's own
//! directory may not show that, and may stay behind until its peers know the new address. So the node reads the record
//! from the meta range, and replaces it only if it has not changed since.

use std::sync::Arc;
use std::time::Duration;

use latitude_directory::{NodeRecord, key};
use latitude_types::{Error, NodeId, Reason};
use tokio::time::{Instant, sleep};

use crate::bootstrap::decode_node;
use crate::moves;
use crate::shared::Shared;

/// The pause after a failed attempt.
const AGAIN_AFTER: Duration = Duration::from_millis(500);
/// How long one read waits for a leader of the meta range.
const READ_WITHIN: Duration = Duration::from_secs(30);

/// Ends once the record is right, or the node stops.
pub(crate) async fn run(shared: Arc<Shared>) {
    shared.stop.run_until_cancelled(announce(&shared)).await;
}

async fn announce(shared: &Arc<Shared>) {
    let Ok(node) = shared.node() else { return };
    let known = shared.catalog.wait_for(|directory| {
        // Its own record, from the meta range and not from the founding.
        (directory.version() > 0).then(|| directory.node(node).cloned()).flatten()
    });
    if moved_here(shared, &known.await).is_none() {
        return;
    }
    // A copy of the store must not lead the others away from the original.
    if shared.catalog.current().nodes().count() > 1 {
        shared.lives.are_let_in().await;
    }
    while let Err(error) = update(shared, node).await {
        tracing::warn!(%error, "the cluster does not know this node's new place yet");
        sleep(AGAIN_AFTER).await;
    }
    tracing::info!(address = shared.address.default, "the cluster knows this node's new place");
}

async fn update(shared: &Arc<Shared>, node: NodeId) -> Result<(), Error> {
    let stored = moves::get(shared, &key::node(node), Instant::now() + READ_WITHIN).await?;
    let missing = || Error::new(Reason::Internal, "the meta range has no record of this node");
    let known = decode_node(&stored.ok_or_else(missing)?)?;
    match moved_here(shared, &known) {
        Some(moved) => moves::write_node(shared, &known, &moved).await,
        None => Ok(()),
    }
}

/// The record with this node's present place. `None`: it has that place already.
fn moved_here(shared: &Shared, known: &NodeRecord) -> Option<NodeRecord> {
    let moved = NodeRecord {
        region: shared.config.region.clone(),
        zone: shared.config.zone.clone(),
        address: shared.address.clone(),
        ..known.clone()
    };
    (moved != *known).then_some(moved)
}
