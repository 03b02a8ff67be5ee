//! Lets the scrapes of a large cluster share one survey. Otherwise its cost would grow with the square of the nodes.

use std::time::Duration;

use latitude_rpc::pb::v1;
use tokio::time::timeout;

use super::{PROBE_AGE_MAX, REPORT_TIMEOUT, of_cluster};
use crate::control::Control;

/// In a cluster with at most this many nodes, each node runs its own surveys.
const UNSHARED_NODES_MAX: usize = 16;
/// The age limit of a shared result.
pub(crate) const AGE_MAX: Duration = Duration::from_secs(10);

/// The health of the cluster for `/metrics`. The reachable node with the lowest id runs the survey.
pub(crate) async fn for_scrape(control: &Control) -> Option<v1::ClusterHealth> {
    let (cluster, directory) = (&control.cluster, control.cluster.catalog.current());
    let nodes = || directory.nodes().map(|node| node.id);
    if nodes().count() <= UNSHARED_NODES_MAX {
        return of_cluster(control, PROBE_AGE_MAX).await;
    }
    let surveyor = nodes().find(|node| cluster.is_reachable(*node));
    if let Some(surveyor) = surveyor.filter(|node| cluster.node() != Ok(*node)) {
        // A survey waits for a silent node at most twice.
        let limit = 3 * (REPORT_TIMEOUT + 2 * cluster.peers.round_trip_max());
        if let Ok(Ok(health)) = timeout(limit, cluster.peers.survey(surveyor)).await {
            return Some(health);
        }
    }
    of_cluster(control, AGE_MAX).await
}
