//! Updates a node's record when the node starts with another address, region or zone.
//!
//! The record also has the node's state, which an operator may have changed while the node was down. The node's own
//! directory may not show that, and may stay behind until its peers know the new address. So the node reads the record
//! from the meta range, and replaces it only if it has not changed since.

use std::sync::Arc;
use std::time::Duration;

use latitude_directory::{Directory, NodeRecord, key};
use latitude_types::{Error, NodeId, Reason};
use tokio::time::{Instant, sleep};

use crate::control::bootstrap::decode_node;
use crate::host::Host;
use crate::kv::{Kv, meta};

/// The pause after a failed attempt.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// How long one read waits for a leader of the meta range.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// Keeps the record up to date until the node stops.
pub(crate) async fn run(kv: Arc<Kv>) {
    let Ok(node) = kv.cluster.node() else { return };
    // Wait for a directory from the meta range. The initial one only lists the founders.
    kv.cluster.catalog.wait_for(|directory| (directory.version() > 0).then_some(())).await;
    let is_wrong = |directory: &Arc<Directory>| {
        directory.node(node).is_some_and(|known| moved_here(&kv.host, known).is_some())
    };
    // One check is not enough: the directory may still lack an address that the node announced before its
    // last start.
    let mut directories = kv.cluster.catalog.watch();
    while directories.wait_for(is_wrong).await.is_ok() {
        announce(&kv, node).await;
        if directories.wait_for(|directory| !is_wrong(directory)).await.is_err() {
            return;
        }
    }
}

async fn announce(kv: &Kv, node: NodeId) {
    // A copy of the store must not redirect peers away from the original.
    if kv.cluster.catalog.current().nodes().count() > 1 {
        kv.cluster.incarnations.wait_until_accepted().await;
    }
    while let Err(error) = update(kv, node).await {
        tracing::warn!(%error, "cannot update this node's address, region and zone in the directory: retrying");
        sleep(RETRY_INTERVAL).await;
    }
    tracing::info!(
        address = kv.host.address.default,
        "updated this node's address, region and zone in the directory"
    );
}

async fn update(kv: &Kv, node: NodeId) -> Result<(), Error> {
    let stored = meta::get(kv, &key::node(node), Instant::now() + READ_TIMEOUT).await?;
    let missing = || Error::new(Reason::Internal, "the meta range has no record of this node");
    let known = decode_node(&stored.ok_or_else(missing)?)?;
    match moved_here(&kv.host, &known) {
        Some(moved) => meta::replace(kv, Some(&known), &moved).await,
        None => Ok(()),
    }
}

/// The record with this node's current address, region and zone. `None` if they are unchanged.
fn moved_here(host: &Host, known: &NodeRecord) -> Option<NodeRecord> {
    let moved = NodeRecord {
        region: host.config.region.clone(),
        zone: host.config.zone.clone(),
        address: host.address.clone(),
        ..known.clone()
    };
    (moved != *known).then_some(moved)
}
