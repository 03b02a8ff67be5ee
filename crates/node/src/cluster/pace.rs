//! Samples the speed of this node, and compares it with the reports in its peers' pings. The rule is in
//! `latitude_placement::slowness`.

use std::sync::Arc;
use std::time::Duration;

use latitude_placement::slowness::{SAMPLE_INTERVAL, Slowness, Speed};
use latitude_types::NodeId;
use tokio::time::{Instant, sleep};

use super::Cluster;

/// An older report does not count. A slow node may receive no message for several seconds.
const REPORT_AGE_MAX: Duration = Duration::from_secs(10);

impl Cluster {
    /// Why this node is much slower than its peers, if it is.
    pub(crate) fn slowness(&self) -> Option<Slowness> {
        self.pace.lock().slowness()
    }

    /// Whether this process stalls so much that it cannot time the replies of its peers.
    pub(crate) fn is_starved(&self) -> bool {
        matches!(self.slowness(), Some(Slowness::Starved(_)))
    }

    /// A peer's recent report.
    pub(crate) fn pace_of(&self, node: NodeId) -> Option<Speed> {
        let (received, pace) = self.peers.state(node).pace?;
        (received.elapsed() <= REPORT_AGE_MAX).then_some(pace)
    }
}

/// Takes samples until the node stops.
pub(super) async fn run(cluster: Arc<Cluster>) {
    let host = &cluster.host;
    loop {
        let (began, stalled_before, written_before) =
            (Instant::now(), host.stalls.total(), host.engine.written_bytes());
        sleep(SAMPLE_INTERVAL).await;
        let seconds = began.elapsed().as_secs_f64();
        let stalled = host.stalls.total().saturating_sub(stalled_before);
        let written_kib = (host.engine.written_bytes() - written_before) / 1024;
        let sample = Speed {
            // Even an idle node syncs the bound of its clock about every 1.5 s.
            sync_ms: host.metrics.syncs.latest().as_millis().try_into().unwrap_or(u32::MAX),
            stalled_percent: ((100.0 * stalled.as_secs_f64() / seconds) as u32).min(100),
            written_kib_per_second: (written_kib as f64 / seconds) as u32,
        };
        let peers: Vec<_> =
            cluster.other_nodes().into_iter().filter_map(|node| cluster.pace_of(node)).collect();
        let before = cluster.slowness();
        cluster.pace.lock().observe(sample, &peers);
        match (before, cluster.slowness()) {
            (None, Some(cause)) => {
                tracing::warn!(%cause, "this node is much slower than its peers: transferring its leaderships")
            }
            (Some(_), None) => tracing::info!("this node is no longer much slower than its peers"),
            _ => {}
        }
    }
}
